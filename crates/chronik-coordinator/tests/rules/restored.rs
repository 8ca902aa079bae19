//! Offsets that were committed before the cluster was restored from a backup.

use std::sync::Arc;

use chronik_coordinator::{
    Catalog, Coordinator as _, GroupConfig, GroupCoordinator, GroupOverrides, GroupType, SharedCatalog,
};
use chronik_types::{ErrorCode, Offset, TopicId};

use crate::common::{Commit, Harness};

/// The partitions of `t0` ended at offset 100 in the latest restore, and at 50 in the one before.
struct Restored;

impl Catalog for Restored {
    fn version(&self) -> u64 {
        0
    }

    fn topic(&self, name: &str) -> Option<(TopicId, i32)> {
        (name == "t0").then_some((TopicId(1), 4))
    }

    fn topic_name(&self, _id: TopicId) -> Option<Arc<str>> {
        None
    }

    fn overrides(&self, _group_type: GroupType, _group_id: &str) -> GroupOverrides {
        GroupOverrides::default()
    }

    fn lowest_restored_end(&self, _topic_id: TopicId, _index: i32, restore_count: usize) -> i64 {
        if restore_count == 1 { 100 } else { 50 }
    }
}

#[test]
fn offset_is_limited_by_every_restore_after_its_commit() {
    let mut harness = Harness::new();
    let mut ends = Vec::new();
    for (topic, partition, offset) in
        [("t0", 0, 150), ("t0", 1, 150), ("t0", 2, 70), ("t1", 0, 5), ("t0", 3, 150)]
    {
        assert_eq!(
            harness.commit(&Commit { topic, partition, offset, ..Commit::default() }),
            ErrorCode::None
        );
        ends.push(i64::try_from(harness.log.len()).unwrap());
    }
    let config = GroupConfig { catalog: SharedCatalog::new(Arc::new(Restored)), ..GroupConfig::default() };
    harness.coordinator = GroupCoordinator::new(config, 1);
    harness.coordinator.set_restored_ends(&[ends[3], ends[0]]);
    for (offset, record) in (0..).map(Offset).zip(&harness.log) {
        harness.coordinator.replay(offset, None, record).unwrap();
    }
    assert!(harness.coordinator.loaded(harness.now).is_empty());
    assert_eq!([0, 1, 2, 3].map(|partition| harness.fetched("g", "t0", partition)), [50, 100, 70, 150]);
    assert_eq!(harness.fetched("g", "t1", 0), -1, "the topic was not restored");
}
