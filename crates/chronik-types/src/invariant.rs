//! Assertions of a node's own state, which release builds check too (ADR 107).
//!
//! Any other panic in a request closes one connection. A violated invariant ends the server's process instead, before a
//! lock is released. Never assert anything that bytes from a socket or a disk can make false.

use std::fmt;

/// The start of the panic's message.
const PREFIX: &str = "Violated invariant ";

/// Panics unless a condition holds. The first argument is the invariant's id in `docs/ARCHITECTURE.md`.
#[macro_export]
macro_rules! invariant {
    ($id:literal, $holds:expr, $($details:tt)+) => {
        if !$holds {
            $crate::invariant::violated($id, format_args!($($details)+))
        }
    };
}

#[doc(hidden)]
#[cold]
#[track_caller]
pub fn violated(id: &str, details: fmt::Arguments<'_>) -> ! {
    panic!("{PREFIX}{id}: {details}")
}

/// Whether a panic with this message comes from [`invariant!`](crate::invariant!).
pub fn is_violation(message: &str) -> bool {
    message.starts_with(PREFIX)
}
