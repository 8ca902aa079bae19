//! Checks beforehand that a topic accepts the records of a replay.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchOptions, Compression};
use chronik_schema::Frame;
use chronik_types::TimestampMs;

use crate::error::AdminError;
use crate::layout::Partition;
use crate::links::mirror_links;
use crate::permissions::topic_operations;
use crate::records::producer::{encode, target_layout};
use crate::records::topic_rules::TopicRules;
use crate::records::{NewRecord, Partitioner};
use crate::schemas::Part;

/// A topic that a replay writes to.
#[derive(Debug)]
pub(super) struct Target {
    /// `None` if the user may not read the configs.
    rules: Option<TopicRules>,
    /// A record that its producer has compressed may fit only in that form.
    pub(super) compression: Compression,
    pub(super) partition_count: usize,
    /// The partitions that accept no records now, and why.
    pub(super) unavailable: BTreeMap<i32, String>,
}

impl Target {
    fn new(topic: &str, rules: Option<TopicRules>, partitions: &[Partition]) -> Self {
        let min_in_sync = rules.as_ref().map_or(0, |rules| rules.min_in_sync);
        let unavailable = partitions.iter().filter_map(|partition| {
            let cause = if partition.leader.is_none() {
                "has no leader"
            } else if partition.in_sync.len() < min_in_sync.min(partition.replicas.len()) {
                "has fewer in-sync replicas than min.insync.replicas"
            } else {
                return None;
            };
            Some((partition.index, format!("{topic}-{} {cause}", partition.index)))
        });
        Self {
            rules,
            compression: Compression::None,
            partition_count: partitions.len(),
            unavailable: unavailable.collect(),
        }
    }

    /// Fails if the topic accepts no records from the user.
    pub(super) fn open(client: &Client, topic: &str, deadline: Deadline) -> Result<Self, AdminError> {
        let layout = target_layout(client, topic, deadline)?;
        let operation = format!("cannot write to {topic}");
        let operations = topic_operations(client, [topic], deadline).remove(topic).unwrap_or_default();
        if !operations.may_write() {
            let reason = "the user needs WRITE on the topic (TOPIC_AUTHORIZATION_FAILED)".to_owned();
            return Err(AdminError::NotPermitted { operation, reason });
        }
        let rules = operations
            .may_describe_configs()
            .then(|| TopicRules::fetch(client, topic, deadline).ok())
            .flatten();
        let mirrors = mirror_links(client, layout.nodes.iter().map(|node| node.id), deadline);
        let reason = if let Some(link) = mirrors.get(topic) {
            format!("it is a read-only mirror of link {link}; promote it, or replay on the source cluster")
        } else if layout.topics.values().any(|it| it.is_internal)
            || rules.as_ref().is_some_and(|it| it.is_managed)
        {
            "only the cluster writes to it; name another target topic (--to)".to_owned()
        } else {
            let partitions = layout.topics.get(topic).map_or(&[][..], |it| it.partitions.as_slice());
            return Ok(Self::new(topic, rules, partitions));
        };
        Err(AdminError::Rejected { operation, reason })
    }

    /// Whether only the broker can tell if it accepts a record.
    pub(super) fn may_reject(&self) -> bool {
        self.rules.as_ref().is_none_or(|rules| !rules.validated.is_empty())
    }

    /// Returns why the partition of a record is unavailable. A record without a partition or a key can go to any.
    pub(super) fn outage(&self, record: &NewRecord, partitioner: Partitioner) -> Option<&String> {
        match record.partition.or_else(|| partitioner.partition(record.key.as_deref(), self.partition_count))
        {
            Some(partition) => self.unavailable.get(&partition),
            None => self.unavailable.values().next(),
        }
    }

    /// Returns why the topic would reject a record.
    pub(super) fn check(&mut self, record: &NewRecord) -> Result<(), String> {
        let Some(rules) = &self.rules else { return Ok(()) };
        if rules.is_compacted && record.key.is_none() {
            return Err("is compacted, and the record has no key".to_owned());
        }
        for part in &rules.validated {
            let bytes = if *part == Part::Key { &record.key } else { &record.value };
            let header = record.headers.iter().rfind(|(name, _)| **name == *part.header().as_bytes());
            let header = header.and_then(|(_, value)| value.as_deref());
            if let Some(Err(cause)) = bytes.as_deref().map(|bytes| Frame::parse(header, bytes)) {
                return Err(format!("requires a schema for the {}, but {cause}", part.name()));
            }
        }
        let Some(limit) =
            rules.batch_bytes_max.filter(|limit| record.size_bytes() + BATCH_HEADER_BYTES > *limit)
        else {
            return Ok(());
        };
        let fits = |compression| {
            let options = BatchOptions { compression, ..BatchOptions::default() };
            encode(options, std::slice::from_ref(record), TimestampMs(0))
                .is_ok_and(|batch| batch.len() <= limit)
        };
        if !fits(self.compression) {
            if !fits(Compression::Gzip) {
                return Err(format!("has max.message.bytes={limit}, which the record exceeds"));
            }
            self.compression = Compression::Gzip;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn target(name: &str, value: &str) -> Target {
        let rules = TopicRules::read(|wanted| (wanted == name).then(|| value.to_owned()));
        Target::new("t", Some(rules), &[])
    }

    fn record(value: &[u8]) -> NewRecord {
        NewRecord { value: Some(Bytes::copy_from_slice(value)), ..NewRecord::default() }
    }

    #[test]
    fn records_that_the_configs_exclude_fail_the_check() {
        assert!(target("cleanup.policy", "compact").check(&record(b"v")).unwrap_err().contains("no key"));
        let mut validating = target("confluent.value.schema.validation", "true");
        assert!(validating.check(&record(b"plain")).unwrap_err().contains("requires a schema for the value"));
        assert_eq!((validating.check(&record(b"\0\0\0\0\x01\x02")), validating.may_reject()), (Ok(()), true));
    }

    #[test]
    fn only_records_that_can_reach_an_unavailable_partition_have_an_outage() {
        let keyed = NewRecord { key: Some(Bytes::from_static(b"k")), ..record(b"v") };
        let partitioner = Partitioner::Crc32;
        let own = partitioner.partition(keyed.key.as_deref(), 2).unwrap();
        let healthy =
            Partition { leader: Some(1), replicas: vec![1, 2], in_sync: vec![1, 2], ..Partition::default() };
        for broken in
            [Partition { leader: None, ..healthy.clone() }, Partition { in_sync: vec![1], ..healthy.clone() }]
        {
            for index in 0..2 {
                let partitions = [
                    Partition { index, ..broken.clone() },
                    Partition { index: 1 - index, ..healthy.clone() },
                ];
                let found = Target::new("t", target("min.insync.replicas", "3").rules, &partitions);
                assert_eq!(found.outage(&keyed, partitioner).is_some(), index == own);
                let placed = NewRecord { partition: Some(1 - own), ..keyed.clone() };
                assert_eq!(found.outage(&placed, partitioner).is_some(), index != own);
                assert!(
                    found.outage(&record(b"v"), partitioner).unwrap().starts_with(&format!("t-{index} has"))
                );
            }
        }
    }

    #[test]
    fn large_record_is_compressed_if_only_that_fits() {
        let mut small = target("max.message.bytes", "200");
        assert_eq!((small.check(&record(&[0; 120])), small.compression), (Ok(()), Compression::None));
        assert_eq!((small.check(&record(&[0; 2_000])), small.compression), (Ok(()), Compression::Gzip));
        let varied: Vec<u8> = (0..=255).collect();
        assert!(small.check(&record(&varied)).unwrap_err().contains("max.message.bytes=200"));
    }
}
