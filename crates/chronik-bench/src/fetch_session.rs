//! A consumer's fetch session with one leader, so that a request names only the partitions that have changed (KIP-227).

use std::collections::BTreeSet;

/// The epoch that starts a session. With an id, it also ends that session.
const FULL_EPOCH: i32 = 0;

#[derive(Debug, Default)]
pub(crate) struct FetchSession {
    partitions: BTreeSet<usize>,
    /// The session's id, or 0 if the leader has not granted one.
    id: i32,
    epoch: i32,
    /// Whether the leader's session has these partitions.
    is_current: bool,
    /// The partitions whose position may differ from the one that the leader knows.
    changed: Vec<usize>,
    /// The last partition that had records. A full request starts after it, so that no partition starves.
    last_served: usize,
}

/// The session id, the epoch and the partitions of a request.
pub(crate) type Fetch = (i32, i32, Vec<usize>);

impl FetchSession {
    pub(crate) fn assign(&mut self, partitions: BTreeSet<usize>) {
        self.is_current &= partitions == self.partitions;
        self.partitions = partitions;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    pub(crate) fn next_fetch(&mut self) -> Fetch {
        let changed = std::mem::take(&mut self.changed);
        if std::mem::replace(&mut self.is_current, true) && self.id != 0 {
            self.epoch = self.epoch.checked_add(1).unwrap_or(1);
            return (self.id, self.epoch, changed);
        }
        self.epoch = FULL_EPOCH;
        let rotated =
            self.partitions.range(self.last_served + 1..).chain(self.partitions.range(..=self.last_served));
        (self.id, FULL_EPOCH, rotated.copied().collect())
    }

    /// Notes a response, and the partitions that had records in it.
    pub(crate) fn accept(&mut self, id: i32, mut served: Vec<usize>) {
        // A throttled response is empty, and may omit the id.
        if self.epoch == FULL_EPOCH {
            self.id = id;
        }
        served.retain(|partition| self.partitions.contains(partition));
        self.last_served = served.last().copied().unwrap_or(self.last_served);
        self.changed = served;
    }

    /// Makes the next request a full one.
    pub(crate) const fn restart(&mut self) {
        self.is_current = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn session() -> FetchSession {
        let mut session = FetchSession::default();
        session.assign((1..=3).collect());
        assert_eq!(session.next_fetch(), (0, 0, vec![1, 2, 3]));
        session
    }

    #[test]
    fn requests_name_only_the_changed_partitions_until_the_assignment_changes() {
        let mut session = session();
        session.accept(77, vec![2]);
        session.assign((1..=3).collect());
        assert_eq!(session.next_fetch(), (77, 1, vec![2]));
        session.assign((1..=2).collect());
        session.accept(77, vec![3]);
        assert_eq!(session.next_fetch(), (77, 0, vec![1, 2]));
        session.accept(78, Vec::new());
        assert_eq!(session.next_fetch(), (78, 1, Vec::new()));
    }

    #[test]
    fn without_a_session_each_request_starts_after_the_last_partition_that_was_served() {
        let mut session = session();
        session.accept(0, vec![1, 2]);
        assert_eq!(session.next_fetch(), (0, 0, vec![3, 1, 2]));
    }
}
