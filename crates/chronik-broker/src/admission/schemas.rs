//! Checks the schemas of a queue's head on the payload worker, which catches up with the registry once before it rejects
//! an id.

use std::sync::Arc;

use chronik_registry::State;
use chronik_types::Now;

use super::{Admissions, Batch, Key, Waiting};
use crate::schema_validation::{Verdict, check};

impl Admissions {
    /// Each batch is a job of its own, or several if it takes long, so that senders take turns.
    pub(super) fn check_schemas(self: &Arc<Self>, head: Waiting) {
        Job {
            admissions: Arc::clone(self),
            key: head.batch.key(),
            head: Some(head),
            checked: 0,
            is_over: false,
        }
        .submit(None);
    }
}

/// The check of one batch. If it is dropped early, by a panic or a stopped worker, it fails the whole queue.
struct Job {
    admissions: Arc<Admissions>,
    key: Key,
    head: Option<Waiting>,
    /// The number of the head's records that earlier turns have accepted.
    checked: i32,
    /// Whether the queue has been passed on or removed.
    is_over: bool,
}

impl Job {
    fn now(&self) -> Now {
        self.admissions.partitions.cluster.clock.now()
    }

    /// `current` is the registry's state after a catch-up.
    fn submit(self, current: Option<Arc<State>>) {
        let registry = Arc::clone(&self.admissions.registry);
        registry.run_payload_job(Box::new(move || self.run(current)));
    }

    fn run(mut self, current: Option<Arc<State>>) {
        let (registry, is_current) = (&self.admissions.registry, current.is_some());
        let state = current.unwrap_or_else(|| registry.state());
        if let Some(Waiting { batch: Batch { partition, rules: Some(rules), records, .. }, .. }) =
            &mut self.head
            && let Some(Ok(batch)) = records
        {
            match check(partition, rules, (&state, &registry.cache), batch, self.checked, is_current) {
                Verdict::Valid => {}
                // A retry of a batch that is in the log gets its offset, whatever the rules are now.
                Verdict::Invalid(error) => {
                    *records = records.take().map(|it| it?.reject_unless_duplicate(error));
                }
                Verdict::Unknown => return self.catch_up(),
                Verdict::Paused(checked) => {
                    self.checked = checked;
                    return self.submit(is_current.then_some(state));
                }
            }
        }
        let next = self.head.take().and_then(|head| self.admissions.complete(self.now(), head));
        self.is_over = true;
        self.admissions.advance(self.now(), next);
    }

    fn catch_up(mut self) {
        if let Err(full) = self.admissions.queues.await_registry(&self.key) {
            return self.fail(&full);
        }
        Arc::clone(&self.admissions.registry).catch_up(Box::new(move |state| match state {
            Ok(state) => self.submit(Some(state)),
            Err(cause) => self.fail(&format_args!("the schema registry is unavailable: {cause}")),
        }));
    }

    /// Fails all batches. The producer retries the head, so those behind it must not be appended.
    fn fail(&mut self, cause: &dyn std::fmt::Display) {
        if std::mem::replace(&mut self.is_over, true) {
            return;
        }
        let mut next = self.head.take().or_else(|| self.admissions.queues.next(&self.key));
        while let Some(mut head) = next {
            head.batch.fail(cause);
            next = self.admissions.complete(self.now(), head);
        }
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        self.fail(&"their check was interrupted; try again, and see the broker's log");
    }
}
