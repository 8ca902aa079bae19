//! The locks of the protocols that `tests/interleavings` compiles against Shuttle's locks instead.

pub(crate) use chronik_log::IoMutex;
pub(crate) use parking_lot::Mutex;
