//! Decides how a follower handles one partition of a fetch response: append, truncate, restart the log or back off.

use chronik_types::{ErrorCode, LeaderEpoch, Offset};

/// The backoff after an error that the follower cannot resolve (Kafka's `replica.fetch.backoff.ms`). Typically the
/// leader has stepped down, and a metadata update will name the new one.
pub const BACKOFF_MS: u64 = 100;

/// The backoff if the leader does not know the follower's leader epoch yet. It is short because all nodes learn of a
/// new leader at about the same time, usually within a millisecond, and producers wait until the followers fetch.
pub const UNKNOWN_EPOCH_BACKOFF_MS: u64 = 2;

/// The backoff after a storage error on the leader or the follower.
pub const STORAGE_BACKOFF_MS: u64 = 1_000;

/// The last stable offset that a leader sends to followers while it awaits records that its log has lost. Followers
/// have no other use for that field.
pub const LEADER_HAS_GAPS: Offset = Offset(-2);

/// The log start offset that a follower reports while it fetches at a hole, after which its log continues at `hole_end`.
/// It is below −1, so that a leader of an earlier release deletes nothing because of it.
pub fn encode_hole_end(hole_end: Offset) -> Offset {
    Offset((-2_i64).saturating_sub(hole_end.get()))
}

/// The inverse of [`encode_hole_end`]. `None` for an ordinary log start offset.
pub fn decode_hole_end(log_start_offset: Offset) -> Option<Offset> {
    (log_start_offset.get() < -1).then(|| encode_hole_end(log_start_offset))
}

/// The end of a leader epoch: the start offset of the next epoch, or the log end offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EpochEnd {
    /// The epoch.
    pub leader_epoch: LeaderEpoch,
    /// One past its last record.
    pub end_offset: Offset,
}

/// The view of the follower's log that [`next_step`] needs.
pub trait LocalLog {
    /// The log end offset.
    fn log_end_offset(&self) -> Offset;
    /// The log start offset.
    fn log_start_offset(&self) -> Offset;
    /// The largest epoch in the log that is at most `leader_epoch`, with its end offset. `None` if there is no such
    /// epoch.
    fn epoch_end(&self, leader_epoch: LeaderEpoch) -> Option<EpochEnd>;
    /// The epoch of the last record.
    fn last_record_epoch(&self) -> Option<LeaderEpoch>;
}

/// One partition of the leader's fetch response, without the records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderResponse {
    /// The partition's error code.
    pub error: ErrorCode,
    /// The leader's log start offset, or −1 if it is not given.
    pub log_start_offset: Offset,
    /// The diverging epoch (KIP-595, Fetch version 12): the largest epoch in the leader's log that is at most the
    /// follower's last fetched epoch, with its end offset on the leader.
    pub diverging: Option<EpochEnd>,
}

/// The follower's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Append the records verbatim. Adopt the leader's log start offset and its high watermark, capped at the log end
    /// offset.
    Append,
    /// Truncate the log to this offset and fetch again.
    TruncateTo(Offset),
    /// Discard the whole log and restart it at this offset.
    StartAt(Offset),
    /// Fetch again after a delay.
    Wait {
        /// Milliseconds.
        delay_ms: u64,
    },
}

/// Decides how to handle the response to a fetch from `fetched_from`. If that is no longer the log end offset, the
/// response is stale and is ignored.
pub fn next_step(log: &dyn LocalLog, fetched_from: Offset, response: &LeaderResponse) -> Step {
    let end = log.log_end_offset();
    if fetched_from != end {
        return Step::Wait { delay_ms: 0 };
    }
    if response.error == ErrorCode::OffsetOutOfRange {
        // The leader compares epochs first. So either its log starts beyond the end of this one, or this one is empty
        // and starts beyond the leader's end.
        if response.log_start_offset < Offset::ZERO || response.log_start_offset == end {
            return Step::Wait { delay_ms: BACKOFF_MS };
        }
        if end < response.log_start_offset || log.log_start_offset() == end {
            return Step::StartAt(response.log_start_offset);
        }
        // Otherwise the leader does not know the last fetched epoch, because no leader ever had it. Records of earlier
        // epochs may still be valid.
        let before = log.last_record_epoch().and_then(|epoch| epoch.get().checked_sub(1)).map(LeaderEpoch);
        return match before.and_then(|epoch| log.epoch_end(epoch)) {
            Some(before) if log.log_start_offset() < before.end_offset => Step::TruncateTo(before.end_offset),
            Some(_) | None => Step::StartAt(response.log_start_offset),
        };
    }
    if !response.error.is_none() {
        return Step::Wait { delay_ms: backoff_ms(response.error) };
    }
    let Some(theirs) = response.diverging else { return Step::Append };
    // KIP-279: find the largest epoch that both logs have, and truncate to the smaller of its end offsets. Repeat until
    // the logs agree. This log may have skipped an epoch, so one round is not always enough.
    let target = match log.epoch_end(theirs.leader_epoch) {
        Some(ours) => ours.end_offset.min(theirs.end_offset),
        // All local records have later epochs, from leaders that the current leader never followed.
        None => theirs.end_offset.min(log.log_start_offset()),
    };
    // Truncating to the log end offset is not a no-op: it removes an empty epoch that starts there.
    if target < log.log_start_offset() { Step::StartAt(theirs.end_offset) } else { Step::TruncateTo(target) }
}

/// The backoff after a partition's error in a fetch response, in milliseconds.
pub fn backoff_ms(error: ErrorCode) -> u64 {
    if matches!(error, ErrorCode::KafkaStorageError | ErrorCode::CorruptMessage) {
        STORAGE_BACKOFF_MS
    } else if error == ErrorCode::UnknownLeaderEpoch {
        UNKNOWN_EPOCH_BACKOFF_MS
    } else {
        BACKOFF_MS
    }
}

/// The follower's high watermark: the leader's, capped at the local log end offset. A follower never truncates to it.
pub fn high_watermark(leaders: Offset, log_end_offset: Offset) -> Offset {
    leaders.min(log_end_offset)
}

#[cfg(test)]
mod tests;
