//! Compares the records of share groups and streams groups with those that Kafka writes (`tests/golden`).

use bytes::Bytes;
use chronik_protocol::wire::Reader;
use chronik_types::{Now, Offset};

use super::key::TypedKey;
use crate::group::golden;
use crate::{Coordinator as _, GroupConfig, GroupCoordinator, Record, ReplayError};

const NAMES: [&str; 15] = [
    "share-member",
    "share-member-bare",
    "share-epoch",
    "share-target-epoch",
    "share-target",
    "share-current",
    "share-partitions",
    "streams-member",
    "streams-member-bare",
    "streams-epoch",
    "streams-target-epoch",
    "streams-target",
    "streams-current",
    "streams-current-bare",
    "streams-topology",
];

fn replay(record: &Record) -> Result<GroupCoordinator, ReplayError> {
    let mut coordinator = GroupCoordinator::new(GroupConfig::default(), 1);
    coordinator.replay(Offset(0), None, record).map(|()| coordinator)
}

#[test]
fn records_are_read_and_written_as_kafka_writes_them() {
    for name in NAMES {
        let record = golden(name);
        let mut reader = Reader::new(&record.key);
        let (id, key) = TypedKey::read(reader.i16().unwrap(), &mut reader).unwrap().unwrap();
        let coordinator = replay(&record).unwrap();
        let group = coordinator.modern.get(&id).unwrap();
        assert!(name.starts_with(group.group_type().name()), "{name}");
        assert_eq!(Record { key: key.encode(&id), value: group.value_of(&key.1) }, record, "{name}");
    }
}

#[test]
fn truncated_records_are_errors_and_flipped_bits_do_not_panic() {
    for Record { key, value } in NAMES.map(golden) {
        let value = value.unwrap();
        let read = |key: Bytes, value: Bytes| replay(&Record { key, value: Some(value) });
        assert!((0..key.len()).all(|length| read(key.slice(..length), value.clone()).is_err()));
        assert!((0..value.len()).all(|length| read(key.clone(), value.slice(..length)).is_err()));
        for at in 0..value.len() * 8 {
            let mut flipped = value.to_vec();
            flipped[at / 8] ^= 1 << (at % 8);
            if let Ok(mut coordinator) = read(key.clone(), flipped.into()) {
                drop(coordinator.loaded(Now::default()));
                drop(coordinator.describe_streams_group("grüße"));
            }
        }
    }
}
