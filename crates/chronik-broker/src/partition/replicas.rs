//! A partition's replication state, and the requests that wait for replication.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use chronik_log::{AppendError, Appended};
use chronik_replication::{Leader, Role};
use chronik_types::{ErrorCode, LeaderEpoch, Now, Offset, PartitionEpoch};

use super::AppendDone;

/// The maximum number of uncommitted appends whose sizes are tracked. Beyond it the newest share one entry, so a fetch
/// with a large `min_bytes` may wake slightly early or late.
const UNCOMMITTED_SIZES_MAX: usize = 1024;

/// The maximum number of appends that wait for replication. They accumulate if clients time out before the replicas
/// catch up.
const COMMITTING_MAX: usize = 100_000;

/// The maximum number of `DeleteRecords` requests that wait for a partition's replicas.
const TRIMMING_MAX: usize = 1_000;

/// An append that is in the log, and is acknowledged once it is committed.
pub(super) struct Committing {
    pub(super) appended: Appended,
    pub(super) done: AppendDone,
}

/// Called once with the low watermark when it reaches the requested offset, or with an error.
pub(crate) type TrimmedDone = Box<dyn FnOnce(Result<Offset, ErrorCode>) + Send>;

/// A request that waits until no live replica has records below an offset.
pub(super) struct Trimming {
    pub(super) before: Offset,
    pub(super) done: TrimmedDone,
}

/// How an ISR proposal failed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum FailedProposal {
    /// The state machine rejected it. That happened after all earlier attempts, so none of them can take effect later.
    Refused,
    /// No Raft leader accepted it, but an earlier attempt may still take effect.
    NotAccepted,
    /// The outcome is unknown, and the ISR change may still be applied.
    Unknown,
}

/// The partition state that replication changes, under one lock.
#[derive(Default)]
pub(super) struct Replicas {
    /// Only `Partition::apply` passes events to it, because that publishes its view.
    pub(super) role: Role,
    /// Keyed by the high watermark that completes the append, then by arrival. Bounded by the requests in flight on all
    /// connections.
    committing: BTreeMap<(Offset, u64), Committing>,
    next_serial: u64,
    /// The end offset and size in bytes of each uncommitted append.
    uncommitted: VecDeque<(Offset, u64)>,
    /// The first offsets of the appends that are being synced. The leader's own log counts only up to the lowest.
    syncing: BTreeSet<Offset>,
    /// The end offset of all completed writes.
    written_end: Offset,
    /// The requests that wait for the low watermark. They accumulate if clients time out before the replicas follow.
    trimming: VecDeque<Trimming>,
    /// The partition epoch of an ISR proposal with an unknown outcome, until it is proposed again.
    pub(super) unknown_proposal: Option<PartitionEpoch>,
    /// The latest partition epoch for which a proposal had an unknown outcome.
    unknown_epoch: Option<PartitionEpoch>,
}

impl Replicas {
    /// The leader's state, if this broker leads.
    pub(super) fn leader(&mut self) -> Option<&mut Leader> {
        self.role.leader()
    }

    /// Whether this broker leads, in this epoch.
    pub(super) fn leads_in(&self, epoch: LeaderEpoch) -> bool {
        self.role.view().leads_in(epoch)
    }

    /// Clears the previous role's state, and returns its waiting appends.
    pub(super) fn begin_role(&mut self, log_end_offset: Offset) -> Vec<Committing> {
        self.uncommitted.clear();
        self.syncing.clear();
        self.written_end = log_end_offset;
        self.unknown_proposal = None;
        self.unknown_epoch = None;
        self.take_all()
    }

    /// Records a failed proposal for `partition_epoch`. Returns whether it or an earlier attempt may still take effect
    /// (KIP-497). If so, the old and the new ISR both count, and the proposal must be repeated.
    pub(super) fn may_take_effect(
        &mut self,
        partition_epoch: PartitionEpoch,
        outcome: FailedProposal,
    ) -> bool {
        if outcome == FailedProposal::Unknown {
            self.unknown_epoch = self.unknown_epoch.max(Some(partition_epoch));
        }
        let may = outcome != FailedProposal::Refused && self.unknown_epoch == Some(partition_epoch);
        if may {
            self.unknown_proposal = Some(partition_epoch);
        }
        may
    }

    /// Adds a request that waits for the low watermark. Over the limit, returns the oldest, whose client has long timed
    /// out.
    #[must_use]
    pub(super) fn wait_for_trim(&mut self, trimming: Trimming) -> Option<Trimming> {
        self.trimming.push_back(trimming);
        if TRIMMING_MAX < self.trimming.len() { self.trimming.pop_front() } else { None }
    }

    /// Removes and returns the requests that `low_watermark` satisfies.
    pub(super) fn take_trimmed(&mut self, low_watermark: Offset) -> Vec<Trimming> {
        let (done, rest): (Vec<_>, Vec<_>) = std::mem::take(&mut self.trimming)
            .into_iter()
            .partition(|waiting| waiting.before <= low_watermark);
        self.trimming = rest.into();
        done
    }

    /// Returns whether any request waits for the low watermark.
    pub(super) fn is_trimming(&self) -> bool {
        !self.trimming.is_empty()
    }

    /// Removes and returns all requests that wait for the low watermark.
    pub(super) fn take_all_trimming(&mut self) -> Vec<Trimming> {
        std::mem::take(&mut self.trimming).into()
    }

    /// Removes and returns all waiting appends.
    pub(super) fn take_all(&mut self) -> Vec<Committing> {
        std::mem::take(&mut self.committing).into_values().collect()
    }

    /// Records a write up to `end`. If it waits for a sync, `syncing_from` is its first offset.
    pub(super) fn wrote(&mut self, end: Offset, bytes: u64, syncing_from: Option<Offset>) {
        self.written_end = self.written_end.max(end);
        self.syncing.extend(syncing_from);
        let is_full = self.uncommitted.len() == UNCOMMITTED_SIZES_MAX;
        match self.uncommitted.back_mut() {
            Some((last_end, last_bytes)) if is_full => {
                *last_end = end;
                *last_bytes = last_bytes.saturating_add(bytes);
            }
            Some(_) | None => self.uncommitted.push_back((end, bytes)),
        }
    }

    /// Records that the sync of the append at `from` has finished.
    pub(super) fn synced(&mut self, from: Offset) {
        self.syncing.remove(&from);
    }

    /// Returns the offset up to which the leader's own log counts toward the high watermark.
    pub(super) fn counted_end(&self) -> Offset {
        self.syncing.first().copied().unwrap_or(self.written_end).min(self.written_end)
    }

    /// Adds an append that waits for its commit. Over the limit, returns the append with the lowest offset, to be
    /// failed with an unknown outcome. Its client has long timed out.
    #[must_use]
    pub(super) fn wait(&mut self, committing: Committing) -> Option<Committing> {
        let key = (committing.appended.last_offset.next(), self.next_serial);
        self.next_serial = self.next_serial.wrapping_add(1);
        self.committing.insert(key, committing);
        let is_full = COMMITTING_MAX < self.committing.len();
        is_full.then(|| self.committing.pop_first()).flatten().map(|(_, oldest)| oldest)
    }

    /// Removes and returns the appends that `high_watermark` commits.
    pub(super) fn take_committed(&mut self, high_watermark: Offset) -> Vec<Committing> {
        let mut committed = Vec::new();
        while let Some(first) = self.committing.first_entry().filter(|first| first.key().0 <= high_watermark)
        {
            committed.push(first.remove());
        }
        committed
    }

    /// Removes the sizes of the appends that `high_watermark` commits, and returns their sum in bytes.
    pub(super) fn take_sizes(&mut self, high_watermark: Offset) -> u64 {
        let mut total = 0_u64;
        while self.uncommitted.front().is_some_and(|(end, _)| *end <= high_watermark) {
            if let Some((_, bytes)) = self.uncommitted.pop_front() {
                total = total.saturating_add(bytes);
            }
        }
        total
    }
}

/// Returns the error for a batch that was not written because the leader was deposed.
pub(super) fn deposed(epoch: LeaderEpoch, latest_epoch: LeaderEpoch) -> AppendError {
    AppendError::LeaderEpochRegressed { epoch, latest_epoch }
}

/// Returns the error for a batch that is in the log, but whose commit this broker no longer awaits. A deposed leader
/// must fail every waiting append.
pub(super) fn undecided(appended: &Appended) -> AppendError {
    AppendError::CommitUnknown { last_offset: appended.last_offset }
}

/// Fails the requests that waited for this broker as leader, so that their clients look for the new one.
pub(super) fn fail(now: Now, waiting: Vec<Committing>, trimming: Vec<Trimming>) {
    for Committing { appended, done } in waiting {
        done(now, Err(undecided(&appended)));
    }
    for Trimming { done, .. } in trimming {
        done(Err(ErrorCode::NotLeaderOrFollower));
    }
}

#[cfg(test)]
mod tests {
    use chronik_types::TimestampMs;

    use super::*;

    fn committing(last_offset: i64) -> Committing {
        let appended = Appended {
            first_offset: Offset(last_offset),
            last_offset: Offset(last_offset),
            log_append_time: TimestampMs::NONE,
            log_start_offset: Offset(0),
            is_duplicate: false,
            sync_up_to: None,
        };
        Committing { appended, done: Box::new(|_, _| ()) }
    }

    #[test]
    fn appends_are_returned_in_order_once_committed() {
        let mut replicas = Replicas::default();
        for last_offset in [4, 1, 4, 9] {
            assert!(replicas.wait(committing(last_offset)).is_none());
        }
        assert_eq!(replicas.take_committed(Offset(1)).len(), 0);
        assert_eq!(replicas.take_committed(Offset(5)).len(), 3);
        assert_eq!(replicas.begin_role(Offset(10)).len(), 1);
    }

    #[test]
    fn counted_end_stops_at_a_sync_in_flight() {
        let mut replicas = Replicas::default();
        replicas.wrote(Offset(3), 30, None);
        replicas.wrote(Offset(5), 20, Some(Offset(3)));
        replicas.wrote(Offset(9), 40, None);
        assert_eq!(replicas.counted_end(), Offset(3));
        replicas.synced(Offset(3));
        assert_eq!(replicas.counted_end(), Offset(9));
        assert_eq!(replicas.take_sizes(Offset(5)), 50);
        assert_eq!(replicas.take_sizes(Offset(9)), 40);
    }

    #[test]
    fn sizes_are_kept_in_bounded_memory() {
        let mut replicas = Replicas::default();
        let count = i64::try_from(UNCOMMITTED_SIZES_MAX).unwrap() + 100;
        for end in 1..=count {
            replicas.wrote(Offset(end), 1, None);
        }
        assert_eq!(replicas.uncommitted.len(), UNCOMMITTED_SIZES_MAX);
        assert_eq!(replicas.take_sizes(Offset(count)), u64::try_from(count).unwrap());
    }
}
