//! Brings the outcomes of a shard's writes to its coordinator. It knows no log, so tests can search its interleavings.
//!
//! An outcome arrives on any thread, even on one that holds the shard's lock. So it is queued, and every thread calls
//! [`Outcomes::deliver`] after queuing one, and after releasing that lock.

use crate::sync::Mutex;

/// The state under a shard's lock.
pub(super) trait Recipient {
    /// Changes with every load and unload. Write ids restart with each coordinator, so this keeps an earlier
    /// coordinator's outcomes from matching the current one's writes.
    fn generation(&self) -> u64;
}

/// The outcomes that are not delivered yet, each with its generation. Bounded by the limit on pending writes.
pub(super) struct Outcomes<O>(Mutex<Vec<(u64, O)>>);

impl<O> Outcomes<O> {
    pub(super) fn new() -> Self {
        Self(Mutex::new(Vec::new()))
    }

    pub(super) fn push(&self, generation: u64, outcome: O) {
        self.0.lock().push((generation, outcome));
    }

    /// Calls `apply` for each current outcome, and then `finish` without the lock. Returns if another thread has the lock.
    pub(super) fn deliver<S: Recipient, W: Default>(
        &self,
        state: &Mutex<S>,
        apply: impl Fn(&mut S, O, &mut W),
        finish: impl Fn(W),
    ) {
        while !self.0.lock().is_empty() {
            let Some(mut state) = state.try_lock() else { return };
            let (outcomes, mut deferred) = (std::mem::take(&mut *self.0.lock()), W::default());
            for (generation, outcome) in outcomes {
                if generation == state.generation() {
                    apply(&mut state, outcome, &mut deferred);
                }
            }
            drop(state);
            finish(deferred);
        }
    }
}
