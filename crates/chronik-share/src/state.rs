//! The stored state of a share partition, and the requests that read and change it.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use chronik_types::TopicId;

/// The start offset until a leader has chosen one.
pub const NO_START_OFFSET: i64 = -1;
/// An epoch that is unknown.
pub const NO_EPOCH: i32 = -1;

/// One partition, as one share group consumes it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SharePartitionId {
    /// The share group.
    pub group: Arc<str>,
    /// The topic.
    pub topic_id: TopicId,
    /// The partition.
    pub index: i32,
}

impl SharePartitionId {
    /// Parses the `Display` format. The group id may contain colons.
    pub fn parse(key: &str) -> Option<Self> {
        let mut parts = key.rsplitn(3, ':');
        let (index, topic_id) = (parts.next()?.parse().ok()?, TopicId::parse(parts.next()?)?);
        let group = parts.next().filter(|group| !group.trim().is_empty())?;
        Some(Self { group: group.into(), topic_id, index })
    }
}

/// Kafka's coordinator key, which also selects the partition of `__share_group_state`.
impl fmt::Display for SharePartitionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}", self.group, self.topic_id, self.index)
    }
}

/// Consecutive offsets with the same state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateBatch {
    /// The first offset.
    pub first_offset: i64,
    /// The last offset, inclusive.
    pub last_offset: i64,
    /// One of the constants of this type.
    pub delivery_state: i8,
    /// How often the records were delivered.
    pub delivery_count: i16,
}

impl StateBatch {
    /// The records may be delivered.
    pub const AVAILABLE: i8 = 0;
    /// A member has accepted the records.
    pub const ACKNOWLEDGED: i8 = 2;
    /// The records are being written to the dead-letter queue.
    pub const ARCHIVING: i8 = 3;
    /// The records are not delivered again, although no member has accepted them.
    pub const ARCHIVED: i8 = 4;

    /// Appends the batch to sorted batches, or extends the last one.
    pub(crate) fn append_to(self, batches: &mut Vec<Self>) {
        match batches.last_mut() {
            Some(last) if last.last_offset + 1 == self.first_offset && last.rank() == self.rank() => {
                last.last_offset = self.last_offset;
            }
            Some(_) | None => batches.push(self),
        }
    }

    /// Of two batches for an offset, the one with the higher rank is the later one.
    fn rank(self) -> (i16, i8) {
        (self.delivery_count, self.delivery_state)
    }
}

/// Copies state batches into another struct with the same fields. Each message of the protocol has its own.
#[macro_export]
macro_rules! convert_batches {
    ($batches:expr => $($target:ident)::+) => {
        IntoIterator::into_iter($batches)
            .map(|batch| $($target)::+ {
                first_offset: batch.first_offset,
                last_offset: batch.last_offset,
                delivery_state: batch.delivery_state,
                delivery_count: batch.delivery_count,
            })
            .collect()
    };
}

/// The durable state of a share partition, or the changes to it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ShareState {
    /// Rises when the group coordinator resets the state.
    pub state_epoch: i32,
    /// The epoch of the last leader that has read the state, or the partition's leader epoch at a later reset.
    pub leader_epoch: i32,
    /// All earlier records are done.
    pub start_offset: i64,
    /// The number of acknowledged or archived records from the start offset on, or −1 if it is unknown.
    pub complete_count: i32,
    /// The states of offsets from the start offset on. Other offsets have not been delivered.
    pub batches: Vec<StateBatch>,
}

impl ShareState {
    /// The summary of a partition that has no state.
    pub const UNINITIALIZED: Self = Self {
        state_epoch: 0,
        leader_epoch: 0,
        start_offset: NO_START_OFFSET,
        complete_count: -1,
        batches: Vec::new(),
    };

    /// The state without its batches.
    #[must_use]
    pub fn summary(&self) -> Self {
        Self { batches: Vec::new(), ..*self }
    }

    /// The number of records below `end_offset` that are not done, if it is known.
    pub fn lag(&self, end_offset: i64) -> Option<i64> {
        let is_known = self.start_offset != NO_START_OFFSET && 0 <= self.complete_count;
        is_known.then(|| {
            end_offset.saturating_sub(self.start_offset).saturating_sub(self.complete_count.into()).max(0)
        })
    }

    /// Forgets the offsets from `end_offset` on, whose records are lost.
    pub fn truncate_to(&mut self, end_offset: i64) {
        if end_offset <= self.start_offset {
            (self.start_offset, self.complete_count) = (end_offset, 0);
        } else if self.batches.iter().any(|batch| end_offset <= batch.last_offset) {
            self.complete_count = -1;
        }
        self.batches.retain(|batch| batch.first_offset < end_offset);
        for batch in &mut self.batches {
            batch.last_offset = batch.last_offset.min(end_offset.saturating_sub(1));
        }
    }

    /// Applies changes. The resulting batches are sorted and disjoint, and do not depend on the order of the changes.
    pub fn merge(&mut self, changes: &Self) {
        self.start_offset = self.start_offset.max(changes.start_offset);
        self.leader_epoch = self.leader_epoch.max(changes.leader_epoch);
        self.complete_count = changes.complete_count;
        // Each batch opens its rank at its first offset, and closes it after its last.
        let mut edges = Vec::with_capacity(2 * (self.batches.len() + changes.batches.len()));
        for batch in self.batches.iter().chain(&changes.batches) {
            let (first, end) =
                (batch.first_offset.max(self.start_offset).max(0), batch.last_offset.saturating_add(1));
            if first < end {
                edges.extend([(first, 1, batch.rank()), (end, -1, batch.rank())]);
            }
        }
        edges.sort_unstable();
        self.batches.clear();
        let (mut open, mut first_offset) = (BTreeMap::<(i16, i8), i32>::new(), 0);
        for (offset, step, rank) in edges {
            if let Some((&(delivery_count, delivery_state), _)) =
                open.last_key_value().filter(|_| first_offset < offset)
            {
                StateBatch { first_offset, last_offset: offset - 1, delivery_state, delivery_count }
                    .append_to(&mut self.batches);
            }
            first_offset = offset;
            let count = open.entry(rank).or_default();
            *count += step;
            if *count == 0 {
                open.remove(&rank);
            }
        }
    }
}

/// A request to the share coordinator about one share partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StateRequest {
    /// Creates or resets the state.
    Initialize {
        /// The group epoch.
        state_epoch: i32,
        /// The start offset, or [`NO_START_OFFSET`].
        start_offset: i64,
    },
    /// Returns the state, and fences earlier leaders.
    Read {
        /// The reader's leader epoch.
        leader_epoch: i32,
    },
    /// Stores a leader's changes.
    Write(ShareState),
    /// Like `Write`, but fenced unless the writer's leader epoch has read this state. A group that is deleted and created
    /// again reuses its state epochs, so they do not tell the two states apart. Chronik's leaders send this.
    WriteAfterRead(ShareState),
    /// Forgets the offsets whose records the partition has lost, unless the stored epochs differ from these.
    Truncate {
        /// The stored state epoch.
        state_epoch: i32,
        /// The stored leader epoch.
        leader_epoch: i32,
        /// The end of that leader epoch in the log.
        end_offset: i64,
    },
    /// Deletes the state.
    Delete,
    /// Returns the state without its batches.
    Summarize,
}

impl StateRequest {
    /// The request as it is sent to another node. `Truncate` has no API, and becomes a write with a state epoch of
    /// −2 − N, which earlier releases reject as invalid.
    pub fn for_node(&self) -> Cow<'_, Self> {
        let &Self::Truncate { state_epoch, leader_epoch, end_offset } = self else {
            return Cow::Borrowed(self);
        };
        Cow::Owned(Self::Write(ShareState {
            state_epoch: (NO_EPOCH - 1).saturating_sub(state_epoch),
            leader_epoch,
            start_offset: end_offset,
            ..ShareState::default()
        }))
    }

    /// The meaning of a write that another node has sent.
    pub fn written_by_node(state: ShareState) -> Self {
        let ShareState { state_epoch, leader_epoch, start_offset: end_offset, .. } = state;
        if state_epoch < NO_EPOCH {
            Self::Truncate { state_epoch: NO_EPOCH - 1 - state_epoch, leader_epoch, end_offset }
        } else {
            Self::WriteAfterRead(state)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn state(start_offset: i64, batches: &[(i64, i64, i8, i16)]) -> ShareState {
        let batch = |&(first_offset, last_offset, delivery_state, delivery_count)| StateBatch {
            first_offset,
            last_offset,
            delivery_state,
            delivery_count,
        };
        ShareState { start_offset, batches: batches.iter().map(batch).collect(), ..ShareState::default() }
    }

    #[test]
    fn truncation_forgets_the_lost_offsets() {
        let truncated = |end_offset| {
            let mut state = state(5, &[(6, 9, 2, 1), (12, 14, 0, 1)]);
            state.truncate_to(end_offset);
            state
        };
        assert_eq!(truncated(3), state(3, &[]));
        assert_eq!(truncated(8), ShareState { complete_count: -1, ..state(5, &[(6, 7, 2, 1)]) });
        assert_eq!(truncated(15), state(5, &[(6, 9, 2, 1), (12, 14, 0, 1)]));
    }

    #[test]
    fn the_later_delivery_wins_in_either_order() {
        let (first, second) =
            (state(0, &[(0, 9, 0, 1), (12, 14, 2, 1)]), state(2, &[(4, 5, 2, 1), (9, 13, 0, 2)]));
        let expected = state(2, &[(2, 3, 0, 1), (4, 5, 2, 1), (6, 8, 0, 1), (9, 13, 0, 2), (14, 14, 2, 1)]);
        for (mut merged, changes) in [(first.clone(), &second), (second.clone(), &first)] {
            merged.merge(changes);
            assert_eq!(merged, expected);
        }
    }

    #[test]
    fn neighbours_are_joined_and_invalid_ranges_are_dropped() {
        let mut merged = state(0, &[(0, 4, 2, 1)]);
        merged.merge(&state(
            -1,
            &[(5, 9, 2, 1), (30, 20, 2, 1), (i64::MIN, -1, 2, 1), (i64::MAX, i64::MAX, 2, 1)],
        ));
        assert_eq!(merged, state(0, &[(0, 9, 2, 1)]));
    }

    #[test]
    fn a_key_round_trips_with_colons_in_the_group_id() {
        let id = SharePartitionId { group: "a:b".into(), topic_id: TopicId(7), index: 3 };
        assert_eq!(SharePartitionId::parse(&id.to_string()), Some(id));
        for malformed in ["", "g", "g:x:1", ":AAAAAAAAAAAAAAAAAAAABw:1", "g:AAAAAAAAAAAAAAAAAAAABw:x"] {
            assert_eq!(SharePartitionId::parse(malformed), None, "{malformed}");
        }
    }
}
