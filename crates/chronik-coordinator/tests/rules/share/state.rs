//! The share coordinator: fencing, snapshots and pruning.

use std::collections::{BTreeSet, VecDeque};

use chronik_coordinator::{
    Effects, Prune, Record, RequestId, ShareCoordinator, ShareCoordinatorConfig, StateResult, Write,
};
use chronik_share::{SharePartitionId, ShareState, StateBatch};
use chronik_types::{Now, Offset};

use super::*;

const PRUNE_MS: u64 = 300_000;

/// A share coordinator and its log, which starts at `log_start`.
struct Shard {
    coordinator: ShareCoordinator,
    config: ShareCoordinatorConfig,
    catalog: Arc<TestCatalog>,
    now: Now,
    log: Vec<Record>,
    log_start: usize,
    appended: VecDeque<Write>,
    responses: Vec<StateResult>,
}

fn offset(position: usize) -> Offset {
    Offset(position.try_into().unwrap())
}

fn write(leader_epoch: i32, start_offset: i64, acknowledged: &[i64]) -> StateRequest {
    let batch = |&offset| StateBatch {
        first_offset: offset,
        last_offset: offset,
        delivery_state: StateBatch::ACKNOWLEDGED,
        delivery_count: 1,
    };
    let batches: Vec<_> = acknowledged.iter().map(batch).collect();
    StateRequest::Write(ShareState { state_epoch: 1, leader_epoch, start_offset, complete_count: 0, batches })
}

impl Shard {
    /// Both partitions are initialized in state epoch 1.
    fn new() -> Self {
        let (catalog, topics) = TestCatalog::new();
        let config = ShareCoordinatorConfig {
            settings: Settings {
                share_coordinator_snapshot_update_records_per_snapshot: 3,
                ..Settings::default()
            }
            .into(),
            catalog: topics,
        };
        let coordinator = ShareCoordinator::new(config.clone(), 0);
        let (log, appended, responses) = Default::default();
        let mut shard = Self {
            coordinator,
            config,
            catalog,
            now: Now::default(),
            log,
            log_start: 0,
            appended,
            responses,
        };
        shard.reload();
        for index in [0, 1] {
            shard.call(index, &initialize(1, -1)).unwrap();
        }
        shard
    }

    fn reload(&mut self) {
        self.coordinator = ShareCoordinator::new(self.config.clone(), 0);
        for (position, record) in self.log.iter().enumerate().skip(self.log_start) {
            self.coordinator.replay(offset(position), None, record).unwrap();
        }
        let effects = self.coordinator.loaded(self.now);
        self.execute(effects);
        self.commit_all();
    }

    fn execute(&mut self, effects: Effects<StateResult>) {
        self.appended.extend(effects.writes);
        self.responses.extend(effects.completions.into_iter().map(|completion| completion.response));
        for Prune(before) in self.coordinator.take_external_actions() {
            self.log_start = before.get().try_into().unwrap();
        }
    }

    fn commit_all(&mut self) {
        while let Some(write) = self.appended.pop_front() {
            let effects = self.coordinator.committed(self.now, write.id, offset(self.log.len()));
            self.log.extend_from_slice(write.records());
            self.execute(effects);
        }
    }

    fn send(&mut self, index: i32, request: &StateRequest) {
        let id = SharePartitionId { group: "g".into(), topic_id: T0, index };
        let effects = self.coordinator.handle(self.now, RequestId(0), &id, request);
        self.execute(effects);
    }

    fn call(&mut self, index: i32, request: &StateRequest) -> StateResult {
        self.send(index, request);
        self.commit_all();
        self.responses.pop().unwrap()
    }

    /// The start offset and the acknowledged offsets of partition 0.
    fn read(&mut self, leader_epoch: i32) -> Result<(i64, Vec<i64>), ErrorCode> {
        let state = self.call(0, &StateRequest::Read { leader_epoch })?;
        Ok((
            state.start_offset,
            state.batches.iter().flat_map(|batch| batch.first_offset..=batch.last_offset).collect(),
        ))
    }

    fn prune(&mut self) {
        self.now.monotonic = self.now.monotonic.plus_ms(PRUNE_MS);
        let effects = self.coordinator.poll(self.now);
        self.execute(effects);
        self.commit_all();
    }
}

/// Detects this bug: a delayed state write moves a share partition's start offset back.
#[test]
fn a_late_write_does_not_lower_the_start_offset() {
    let mut shard = Shard::new();
    shard.call(0, &write(0, 10, &[12])).unwrap();
    shard.call(0, &write(0, 5, &[7, 14])).unwrap();
    shard.reload();
    assert_eq!(shard.read(0), Ok((10, vec![12, 14])));
}

/// Detects this bug: a former leader still accepts acknowledgements, or the new one skips their records.
#[test]
fn a_read_fences_earlier_leaders_before_it_is_committed_and_sees_their_writes() {
    let mut shard = Shard::new();
    shard.send(0, &write(1, 3, &[]));
    shard.send(0, &StateRequest::Read { leader_epoch: 2 });
    shard.send(0, &write(1, 9, &[]));
    assert_eq!(std::mem::take(&mut shard.responses), [Err(ErrorCode::FencedLeaderEpoch)]);
    shard.commit_all();
    assert_eq!(shard.responses.pop().unwrap().unwrap().start_offset, 3);
    shard.reload();
    assert_eq!(shard.read(1), Err(ErrorCode::FencedLeaderEpoch));
}

#[test]
fn a_failed_write_fails_the_responses_that_have_seen_it() {
    let mut shard = Shard::new();
    shard.send(0, &write(0, 3, &[]));
    shard.send(0, &StateRequest::Read { leader_epoch: 2 });
    let failed = shard.appended.pop_front().unwrap();
    let effects = shard.coordinator.failed(shard.now, failed.id, ErrorCode::NotEnoughReplicas);
    shard.execute(effects);
    assert_eq!(
        shard.responses,
        [Err(ErrorCode::CoordinatorNotAvailable), Err(ErrorCode::CoordinatorNotAvailable)]
    );
}

#[test]
fn a_repeated_initialization_keeps_the_state_and_a_reset_fences_its_writers() {
    let mut shard = Shard::new();
    shard.call(0, &write(0, 10, &[12])).unwrap();
    shard.call(0, &initialize(1, -1)).unwrap();
    assert_eq!(shard.read(0), Ok((10, vec![12])));
    shard.call(0, &initialize(2, 4)).unwrap();
    assert_eq!(shard.call(0, &write(0, 20, &[])), Err(ErrorCode::FencedStateEpoch));
    assert_eq!(shard.read(0), Ok((4, Vec::new())));
}

#[test]
fn pruning_keeps_every_state_and_an_idle_partition_does_not_hold_back_the_log() {
    let mut shard = Shard::new();
    shard.call(1, &write(0, 77, &[])).unwrap();
    for round in 0..10 {
        for step in 0..5 {
            shard.call(0, &write(0, 10 * round, &[10 * round + step + 1])).unwrap();
        }
        shard.prune();
    }
    assert!(shard.log.len() - shard.log_start < 20, "{} of {}", shard.log_start, shard.log.len());
    (0..3).for_each(|_| shard.prune());
    let length = shard.log.len();
    (0..3).for_each(|_| shard.prune());
    assert_eq!(shard.log.len(), length, "an idle shard writes nothing");
    shard.reload();
    assert_eq!(shard.read(0), Ok((90, vec![91, 92, 93, 94, 95])));
    assert_eq!(shard.call(1, &StateRequest::Summarize).unwrap().start_offset, 77);
}

#[test]
fn the_state_of_a_deleted_topic_is_deleted_now_or_by_the_next_coordinator() {
    for is_reported in [true, false] {
        let mut shard = Shard::new();
        shard.catalog.set("t0", None);
        if is_reported {
            let effects = shard.coordinator.topics_deleted(shard.now, &BTreeSet::from(["t0".to_owned()]));
            shard.execute(effects);
            shard.commit_all();
        } else {
            shard.reload();
        }
        assert_eq!(shard.coordinator.summaries(), []);
    }
}

#[test]
fn damaged_records_do_not_panic() {
    let mut shard = Shard::new();
    shard.call(0, &write(0, 10, &[12, 15])).unwrap();
    for Record { key, value } in shard.log.clone() {
        let value = value.unwrap();
        for bit in 0..value.len() * 8 {
            let mut flipped = value.to_vec();
            flipped[bit / 8] ^= 1 << (bit % 8);
            drop(shard.coordinator.replay(
                Offset(9),
                None,
                &Record { key: key.clone(), value: Some(flipped.into()) },
            ));
        }
        let truncated = |length| Record { key: key.clone(), value: Some(value.slice(..length)) };
        assert!(
            (0..value.len())
                .all(|length| shard.coordinator.replay(Offset(9), None, &truncated(length)).is_err())
        );
    }
}

#[test]
fn a_late_duplicate_of_the_initialization_of_an_added_partition_discards_nothing() {
    let mut shard = Shard::new();
    shard.call(0, &write(0, 10, &[12])).unwrap();
    shard.call(0, &initialize(1, 0)).unwrap();
    assert_eq!(shard.read(0), Ok((10, vec![12])));
    shard.call(0, &initialize(2, 0)).unwrap();
    assert_eq!(shard.read(0), Ok((0, Vec::new())));
}

#[test]
fn the_snapshot_epoch_wraps_while_writes_are_in_flight() {
    let mut shard = Shard::new();
    // The epoch follows the version.
    let value = shard.log[0].value.as_mut().unwrap();
    *value = [&value[..2], &i32::MAX.to_be_bytes(), &value[6..]].concat().into();
    shard.reload();
    for offset in 1..=5 {
        shard.send(0, &write(0, 0, &[offset]));
    }
    shard.commit_all();
    assert!(shard.responses.len() == 5 && shard.responses.iter().all(Result::is_ok));
    assert_eq!(shard.log.last().unwrap().value.as_ref().unwrap()[2..6], i32::MIN.to_be_bytes());
    shard.prune();
    shard.reload();
    assert_eq!(shard.read(0), Ok((0, vec![1, 2, 3, 4, 5])));
}

/// Metrics list the partitions in use first, so the snapshots that pruning renews must not count.
#[test]
fn summaries_have_the_time_of_the_last_update() {
    let mut shard = Shard::new();
    shard.now.wall.0 = 1_000;
    shard.call(1, &write(0, 0, &[])).unwrap();
    shard.call(1, &write(0, 5, &[])).unwrap();
    shard.now.wall.0 = 2_000;
    shard.prune();
    shard.prune();
    let times: Vec<_> = shard.coordinator.summaries().iter().map(|(.., at)| at.get()).collect();
    assert_eq!(times, [0, 1_000]);
}
