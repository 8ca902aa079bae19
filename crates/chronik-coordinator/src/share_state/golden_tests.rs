//! Compares the records of `__share_group_state` with those that Kafka writes (`tests/golden`).

use super::records::{read, record};
use crate::group::golden;

#[test]
fn records_are_read_and_written_as_kafka_writes_them() {
    for name in ["share-state-snapshot", "share-state-update", "share-state-tombstone"] {
        let (id, change) = read(&golden(name)).unwrap().unwrap();
        assert_eq!((&*id.group, id.index), ("grüße", 7));
        assert_eq!(record(&id, &change), golden(name), "{name}");
    }
}
