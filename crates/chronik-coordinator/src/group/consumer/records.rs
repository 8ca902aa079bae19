//! The records of consumer groups in `__consumer_offsets`, in Kafka's format.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::consumer_group_current_member_assignment_value::TopicPartitions;
use chronik_protocol::messages::consumer_group_member_metadata_value::{
    ClassicMemberMetadata, ClassicProtocol,
};
use chronik_protocol::messages::consumer_group_target_assignment_member_value::TopicPartition;
use chronik_protocol::messages::{
    ConsumerGroupCurrentMemberAssignmentValue, ConsumerGroupMemberMetadataValue, ConsumerGroupMetadataValue,
    ConsumerGroupRegularExpressionValue, ConsumerGroupTargetAssignmentMemberValue,
    ConsumerGroupTargetAssignmentMetadataValue,
};

use super::ConsumerGroup;
use super::member::{ClassicMetadata, Current, Held, MemberState, Metadata, by_topic};
use super::regexes::Resolution;
use crate::group::classic::Protocol;
use crate::group::modern::key::Key;
use crate::group::records::{ReplayError, read_value, value};

const KIND: &str = "consumer group";

impl ConsumerGroup {
    /// The current value of a key, or `None` if its record is a tombstone.
    pub(super) fn encode_value(&self, key: &Key) -> Option<Bytes> {
        Some(match key {
            Key::Classic | Key::Topics => return None,
            Key::Epoch => {
                value(&ConsumerGroupMetadataValue { epoch: self.epoch, metadata_hash: self.metadata_hash })
            }
            Key::TargetEpoch => value(&ConsumerGroupTargetAssignmentMetadataValue {
                assignment_epoch: self.assignment_epoch,
                assignment_timestamp: self.assignment_timestamp,
            }),
            Key::Member(id) => value(&metadata_value(&self.members.get(id)?.metadata)),
            Key::Target(id) => {
                let topics = self.members.get(id)?.target.iter().map(|(topic_id, indexes)| TopicPartition {
                    topic_id: *topic_id,
                    partitions: indexes.iter().copied().collect(),
                });
                value(&ConsumerGroupTargetAssignmentMemberValue { topic_partitions: topics.collect() })
            }
            Key::Current(id) => value(&current_value(&self.members.get(id)?.current)),
            Key::Regex(regex) => {
                let resolution = self.resolutions.get(regex)?;
                value(&ConsumerGroupRegularExpressionValue {
                    topics: resolution.topics.iter().map(ToString::to_string).collect(),
                    version: resolution.version.cast_signed(),
                    timestamp: resolution.timestamp,
                })
            }
        })
    }

    pub(super) fn apply_value(&mut self, key: &Key, bytes: &Bytes) -> Result<(), ReplayError> {
        match key {
            Key::Classic | Key::Topics => {}
            Key::Epoch => {
                let read: ConsumerGroupMetadataValue = read_value(bytes, &self.id, KIND)?;
                (self.epoch, self.metadata_hash) = (read.epoch, read.metadata_hash);
            }
            Key::TargetEpoch => {
                let read: ConsumerGroupTargetAssignmentMetadataValue = read_value(bytes, &self.id, KIND)?;
                self.assignment_epoch = read.assignment_epoch;
                self.assignment_timestamp = read.assignment_timestamp;
            }
            Key::Member(id) => {
                let metadata = read_metadata(read_value(bytes, &self.id, KIND)?);
                self.ensure_member(id);
                self.set_metadata(id, metadata);
            }
            Key::Target(id) => {
                let read: ConsumerGroupTargetAssignmentMemberValue = read_value(bytes, &self.id, KIND)?;
                let topics = read.topic_partitions.iter();
                let target = by_topic(
                    topics.flat_map(|topic| topic.partitions.iter().map(|at| (topic.topic_id, *at))),
                );
                self.ensure_member(id);
                self.set_target(id, target);
            }
            Key::Current(id) => {
                let current = read_current(&read_value(bytes, &self.id, KIND)?);
                self.ensure_member(id);
                self.set_current(id, current);
            }
            Key::Regex(regex) => {
                let read: ConsumerGroupRegularExpressionValue = read_value(bytes, &self.id, KIND)?;
                let topics = read.topics.into_iter().map(Arc::from).collect();
                let resolution = Resolution::new(topics, read.version.cast_unsigned(), read.timestamp);
                self.resolutions.insert(Arc::clone(regex), resolution);
            }
        }
        Ok(())
    }

    pub(super) fn apply_tombstone(&mut self, key: &Key) {
        match key {
            Key::Classic | Key::Topics | Key::Epoch | Key::TargetEpoch => {}
            Key::Member(id) => drop(self.take_member(id)),
            Key::Target(id) => self.set_target(id, by_topic([])),
            Key::Current(id) => self.set_current(id, Current::default()),
            Key::Regex(regex) => drop(self.resolutions.remove(regex)),
        }
    }
}

/// Names every field: in this schema, the default of a nullable field is not null.
fn metadata_value(metadata: &Metadata) -> ConsumerGroupMemberMetadataValue {
    let protocol = |protocol: &Protocol| ClassicProtocol {
        name: protocol.name.clone(),
        metadata: protocol.metadata.clone(),
    };
    ConsumerGroupMemberMetadataValue {
        instance_id: metadata.instance_id.as_deref().map(str::to_owned),
        rack_id: metadata.rack_id.clone(),
        client_id: metadata.client_id.clone(),
        client_host: metadata.client_host.clone(),
        subscribed_topic_names: metadata.topics.iter().map(ToString::to_string).collect(),
        subscribed_topic_regex: Some(metadata.regex.as_deref().unwrap_or_default().to_owned()),
        rebalance_timeout_ms: metadata.rebalance_timeout_ms,
        server_assignor: metadata.assignor.as_deref().map(str::to_owned),
        classic_member_metadata: metadata.classic.as_ref().map(|classic| ClassicMemberMetadata {
            session_timeout_ms: classic.session_timeout_ms,
            supported_protocols: classic.protocols.iter().map(protocol).collect(),
        }),
    }
}

fn read_metadata(value: ConsumerGroupMemberMetadataValue) -> Metadata {
    let non_empty = |text: Option<String>| text.filter(|text| !text.is_empty());
    // Copied, so that a member does not keep the log chunk alive.
    let protocol = |read: ClassicProtocol| Protocol {
        name: read.name,
        metadata: Bytes::copy_from_slice(&read.metadata),
    };
    // A record without the tagged field decodes as a classic member without protocols.
    let classic = value.classic_member_metadata.filter(|classic| !classic.supported_protocols.is_empty());
    Metadata {
        instance_id: non_empty(value.instance_id).map(Arc::from),
        rack_id: non_empty(value.rack_id),
        client_id: value.client_id,
        client_host: value.client_host,
        topics: Arc::new(value.subscribed_topic_names.into_iter().map(Arc::from).collect()),
        regex: non_empty(value.subscribed_topic_regex).map(Arc::from),
        rebalance_timeout_ms: value.rebalance_timeout_ms,
        assignor: non_empty(value.server_assignor).map(Arc::from),
        classic: classic.map(|classic| ClassicMetadata {
            session_timeout_ms: classic.session_timeout_ms,
            protocols: classic.supported_protocols.into_iter().map(protocol).collect(),
        }),
    }
}

fn current_value(current: &Current) -> ConsumerGroupCurrentMemberAssignmentValue {
    let topics = |held: &Held| {
        let topic = |(topic_id, indexes): (_, BTreeSet<i32>)| TopicPartitions {
            topic_id,
            assignment_epochs: indexes.iter().map(|index| held.get(&(topic_id, *index)).copied()).collect(),
            partitions: indexes.into_iter().collect(),
        };
        by_topic(held.keys().copied()).into_iter().map(topic).collect()
    };
    ConsumerGroupCurrentMemberAssignmentValue {
        member_epoch: current.epoch,
        previous_member_epoch: current.previous_epoch,
        state: match current.state {
            MemberState::Stable => 0,
            MemberState::Unrevoked => 1,
            MemberState::Unreleased => 2,
            MemberState::Unknown => 127,
        },
        assigned_partitions: topics(&current.assigned),
        partitions_pending_revocation: topics(&current.revoking),
    }
}

fn read_current(value: &ConsumerGroupCurrentMemberAssignmentValue) -> Current {
    let held = |topics: &[TopicPartitions]| {
        let mut held = Held::new();
        for topic in topics {
            // Kafka before 4.3 wrote no assignment epochs.
            let epochs = topic.assignment_epochs.as_ref().filter(|all| all.len() == topic.partitions.len());
            for (at, index) in topic.partitions.iter().enumerate() {
                let epoch = epochs.and_then(|epochs| epochs.get(at)).copied();
                held.insert((topic.topic_id, *index), epoch.unwrap_or(value.member_epoch.max(0)));
            }
        }
        held
    };
    Current {
        epoch: value.member_epoch,
        previous_epoch: value.previous_member_epoch,
        state: match value.state {
            0 => MemberState::Stable,
            1 => MemberState::Unrevoked,
            2 => MemberState::Unreleased,
            _ => MemberState::Unknown,
        },
        assigned: held(&value.assigned_partitions),
        revoking: held(&value.partitions_pending_revocation),
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::wire::Reader;

    use super::*;
    use crate::group::modern::ModernGroup as _;
    use crate::group::modern::key::TypedKey;
    use crate::group::records::tests::golden;
    use crate::{Coordinator as _, GroupConfig, GroupCoordinator, Record};

    const VALUES: [&str; 8] = [
        "consumer-member",
        "consumer-member-bare",
        "consumer-member-classic",
        "consumer-regex",
        "consumer-epoch",
        "consumer-target",
        "consumer-target-epoch",
        "consumer-current",
    ];

    fn replay(record: &Record) -> Result<GroupCoordinator, ReplayError> {
        let mut coordinator = GroupCoordinator::new(GroupConfig::default(), 1);
        coordinator.replay(chronik_types::Offset(0), None, record).map(|()| coordinator)
    }

    /// Detects this bug: a member record omits a null field, so the member is read as a classic one.
    #[test]
    fn records_are_read_and_written_as_kafka_writes_them() {
        for name in VALUES {
            let record = golden(name);
            let mut reader = Reader::new(&record.key);
            let (id, key) = TypedKey::read(reader.i16().unwrap(), &mut reader).unwrap().unwrap();
            let group = &replay(&record).unwrap().modern.consumer[&id];
            assert_eq!(Record { key: key.encode(&id), value: group.value_of(&key.1) }, record, "{name}");
        }
    }

    #[test]
    fn deletion_writes_kafkas_tombstones_in_kafkas_order() {
        let mut coordinator = replay(&golden("consumer-member")).unwrap();
        coordinator.replay(chronik_types::Offset(1), None, &golden("consumer-regex")).unwrap();
        let expected: Vec<_> = (0..7).map(|at| golden(&format!("consumer-tombstone-{at}"))).collect();
        assert_eq!(coordinator.modern.consumer["grüße"].tombstones(), expected);
    }

    #[test]
    fn truncated_records_are_errors_and_flipped_bits_do_not_panic() {
        for Record { key, value } in VALUES.map(golden) {
            let value = value.unwrap();
            let read = |key: Bytes, value: Bytes| replay(&Record { key, value: Some(value) });
            assert!((0..key.len()).all(|length| read(key.slice(..length), value.clone()).is_err()));
            assert!((0..value.len()).all(|length| read(key.clone(), value.slice(..length)).is_err()));
            for at in 0..value.len() * 8 {
                let mut flipped = value.to_vec();
                flipped[at / 8] ^= 1 << (at % 8);
                if let Ok(mut coordinator) = read(key.clone(), flipped.into()) {
                    drop(coordinator.loaded(chronik_types::Now::default()));
                }
            }
        }
    }
}
