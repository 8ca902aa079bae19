//! The records of `__share_group_state`, in Kafka's format.

use bytes::Bytes;
use chronik_protocol::messages::{
    Message, ShareSnapshotKey, ShareSnapshotValue, ShareUpdateKey, ShareUpdateValue, share_snapshot_value,
    share_update_value,
};
use chronik_protocol::wire::{DecodeError, Reader};
use chronik_share::{NO_EPOCH, NO_START_OFFSET, SharePartitionId, ShareState, StateBatch, convert_batches};
use chronik_types::{Now, TimestampMs};

use crate::group::encode;
use crate::runtime::Record;

/// Why a record of `__share_group_state` could not be read.
#[derive(Debug, thiserror::Error)]
#[error("reading a record of __share_group_state")]
pub struct ShareReplayError(#[from] DecodeError);

/// The state of a share partition: its last snapshot, with the later updates applied.
#[derive(Clone, Debug)]
pub(crate) struct Stored {
    pub(super) state: ShareState,
    pub(super) snapshot_epoch: i32,
    /// The number of updates since the snapshot.
    pub(super) update_count: u32,
    /// When this coordinator last committed an update, or else the time of the initialization. It is not stored.
    pub(super) updated_at: TimestampMs,
    create_timestamp: i64,
    write_timestamp: i64,
}

/// The changes since the last record. Its state epoch is not stored.
#[derive(Clone, Debug)]
pub(crate) struct Update {
    pub(super) snapshot_epoch: i32,
    pub(super) state: ShareState,
}

/// The contents of a record.
#[derive(Clone, Debug)]
pub(crate) enum Change {
    Snapshot(Stored),
    Update(Update),
    Delete,
}

impl Stored {
    /// The state after an initialization. It keeps the leader epoch, so a deposed leader stays fenced.
    pub(super) fn initial(now: Now, before: Option<&Self>, state_epoch: i32, start_offset: i64) -> Self {
        let state = ShareState {
            state_epoch,
            leader_epoch: before.map_or(NO_EPOCH, |stored| stored.state.leader_epoch),
            start_offset,
            complete_count: if start_offset == NO_START_OFFSET { -1 } else { 0 },
            batches: Vec::new(),
        };
        let snapshot_epoch = before.map_or(0, |stored| stored.snapshot_epoch.wrapping_add(1));
        let timestamp = now.wall.get();
        Self {
            state,
            snapshot_epoch,
            update_count: 0,
            updated_at: now.wall,
            create_timestamp: timestamp,
            write_timestamp: timestamp,
        }
    }

    pub(super) fn update(&mut self, update: &ShareState) {
        self.state.merge(update);
        self.update_count = self.update_count.saturating_add(1);
    }

    pub(super) fn into_next_snapshot(self, now: Now) -> Self {
        let snapshot_epoch = self.snapshot_epoch.wrapping_add(1);
        Self { snapshot_epoch, update_count: 0, write_timestamp: now.wall.get(), ..self }
    }
}

pub(super) fn record(id: &SharePartitionId, change: &Change) -> Record {
    let (key_type, value) = match change {
        Change::Snapshot(Stored { state, snapshot_epoch, create_timestamp, write_timestamp, .. }) => {
            let value = ShareSnapshotValue {
                snapshot_epoch: *snapshot_epoch,
                state_epoch: state.state_epoch,
                leader_epoch: state.leader_epoch,
                start_offset: state.start_offset,
                delivery_complete_count: state.complete_count,
                create_timestamp: *create_timestamp,
                write_timestamp: *write_timestamp,
                state_batches: convert_batches!(&state.batches => share_snapshot_value::StateBatch),
            };
            (ShareSnapshotKey::RECORD_TYPE, Some(encode(0, &value, 0)))
        }
        Change::Update(Update { snapshot_epoch, state }) => {
            let value = ShareUpdateValue {
                snapshot_epoch: *snapshot_epoch,
                leader_epoch: state.leader_epoch,
                start_offset: state.start_offset,
                delivery_complete_count: state.complete_count,
                state_batches: convert_batches!(&state.batches => share_update_value::StateBatch),
            };
            (ShareUpdateKey::RECORD_TYPE, Some(encode(0, &value, 0)))
        }
        Change::Delete => (ShareSnapshotKey::RECORD_TYPE, None),
    };
    // Both types of key have the same fields.
    let key = ShareSnapshotKey { group_id: id.group.to_string(), topic_id: id.topic_id, partition: id.index };
    Record { key: encode(key_type, &key, 0), value }
}

/// Returns `None` for a type of record that a later version has written.
pub(super) fn read(record: &Record) -> Result<Option<(SharePartitionId, Change)>, ShareReplayError> {
    let mut reader = Reader::new(&record.key);
    let key_type = reader.i16()?;
    let change = match (key_type, &record.value) {
        (ShareSnapshotKey::RECORD_TYPE, None) => Change::Delete,
        (ShareSnapshotKey::RECORD_TYPE, Some(value)) => {
            let value: ShareSnapshotValue = read_value(value)?;
            let mut state = ShareState {
                state_epoch: value.state_epoch,
                leader_epoch: NO_EPOCH,
                ..ShareState::UNINITIALIZED
            };
            // Merging puts the batches in order, whatever the record holds.
            state.merge(&ShareState {
                state_epoch: value.state_epoch,
                leader_epoch: value.leader_epoch,
                start_offset: value.start_offset,
                complete_count: value.delivery_complete_count,
                batches: convert_batches!(&value.state_batches => StateBatch),
            });
            let ShareSnapshotValue { snapshot_epoch, create_timestamp, write_timestamp, .. } = value;
            Change::Snapshot(Stored {
                state,
                snapshot_epoch,
                update_count: 0,
                updated_at: TimestampMs(create_timestamp),
                create_timestamp,
                write_timestamp,
            })
        }
        (ShareUpdateKey::RECORD_TYPE, Some(value)) => {
            let value: ShareUpdateValue = read_value(value)?;
            let state = ShareState {
                state_epoch: NO_EPOCH,
                leader_epoch: value.leader_epoch,
                start_offset: value.start_offset,
                complete_count: value.delivery_complete_count,
                batches: convert_batches!(&value.state_batches => StateBatch),
            };
            Change::Update(Update { snapshot_epoch: value.snapshot_epoch, state })
        }
        _ => return Ok(None),
    };
    let key = ShareSnapshotKey::decode(&mut reader, 0)?;
    Ok(Some((
        SharePartitionId { group: key.group_id.into(), topic_id: key.topic_id, index: key.partition },
        change,
    )))
}

fn read_value<M: Message>(value: &Bytes) -> Result<M, DecodeError> {
    let mut reader = Reader::new(value);
    let version = reader.i16()?;
    M::decode(&mut reader, version)
}
