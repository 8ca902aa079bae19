//! A limit on the memory or the number of background tasks, which admits them in the order of their arrival.

use std::collections::VecDeque;
use std::sync::Arc;

use futures_channel::oneshot;
use parking_lot::Mutex;

/// An amount that tasks share.
pub(crate) struct Budget {
    state: Mutex<State>,
}

struct State {
    total: u64,
    used: u64,
    /// Bounded by the tasks: one of a kind for each partition, or the schema requests in flight.
    waiting: VecDeque<(u64, oneshot::Sender<()>)>,
}

/// A part of a budget. Dropping it returns that part.
pub(crate) struct Permit {
    budget: Arc<Budget>,
    amount: u64,
}

impl Budget {
    pub(crate) fn new(total: u64) -> Arc<Self> {
        Arc::new(Self { state: Mutex::new(State { total, used: 0, waiting: VecDeque::new() }) })
    }

    /// Changes the total, which must stay at least the amount of any waiting task. Permits remain valid.
    pub(crate) fn resize(&self, total: u64) {
        self.state.lock().total = total;
        self.admit(0);
    }

    /// Waits for an amount, or for the whole budget if that is less. Only a shutdown may drop the future.
    pub(crate) async fn acquire(self: &Arc<Self>, amount: u64) -> Permit {
        let (amount, (sender, receiver)) = (amount.min(self.state.lock().total), oneshot::channel());
        self.state.lock().waiting.push_back((amount, sender));
        self.admit(0);
        let _cancelled = receiver.await;
        Permit { budget: Arc::clone(self), amount }
    }

    /// Takes an amount if it is free and no task waits.
    pub(crate) fn try_acquire(self: &Arc<Self>, amount: u64) -> Option<Permit> {
        let mut state = self.state.lock();
        state.used =
            state.used.checked_add(amount).filter(|used| *used <= state.total && state.waiting.is_empty())?;
        Some(Permit { budget: Arc::clone(self), amount })
    }

    fn admit(&self, returned: u64) {
        let State { total, used, waiting } = &mut *self.state.lock();
        *used -= returned;
        while let Some((amount, sender)) =
            waiting.pop_front_if(|(amount, _)| *amount <= total.saturating_sub(*used))
        {
            *used += amount;
            // Dropping the sender wakes the task.
            drop(sender);
        }
    }
}

impl Permit {
    /// Takes the same amount again, if it is free and no task waits.
    pub(crate) fn try_clone(&self) -> Option<Self> {
        self.budget.try_acquire(self.amount)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.budget.admit(self.amount);
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn small_request_does_not_overtake_a_large_one() {
        let budget = Budget::new(10);
        let first = budget.acquire(6).now_or_never().unwrap();
        let (mut large, mut small) = (Box::pin(budget.acquire(99)), Box::pin(budget.acquire(1)));
        assert!(large.as_mut().now_or_never().is_none() && small.as_mut().now_or_never().is_none());
        assert!(budget.try_acquire(1).is_none());
        drop(first);
        let large = large.now_or_never().unwrap();
        assert!(small.as_mut().now_or_never().is_none());
        drop(large);
        assert!(small.now_or_never().is_some());
    }
}
