//! Produce and fetch traffic, as in Kafka's `BrokerTopicMetrics`: in total and by topic.

use std::fmt;

use chronik_broker::Traffic;

use super::NodeSources;
use super::exposition::Exposition;
use super::rows::{Omitted, SeriesLimits};

/// Name, help and value of each family.
type Family = (&'static str, &'static str, fn(&Traffic) -> u64);

const FAMILIES: [Family; 8] = [
    ("messagesin", "Records accepted as the leader.", |traffic| traffic.messages_in),
    ("bytesin", "Bytes of record batches accepted as the leader.", |traffic| traffic.bytes_in),
    ("bytesout", "Bytes of record batches sent to consumers.", |traffic| traffic.bytes_out),
    ("bytesrejected", "Bytes of batches that exceeded max.message.bytes.", |traffic| traffic.bytes_rejected),
    ("totalproducerequests", "Append attempts, one for each partition of a produce request.", |traffic| {
        traffic.produce_requests
    }),
    ("failedproducerequests", "Append attempts that failed unexpectedly.", |traffic| {
        traffic.failed_produce_requests
    }),
    ("totalfetchrequests", "Partition reads for consumers and followers.", |traffic| traffic.fetch_requests),
    ("failedfetchrequests", "Partition reads that failed unexpectedly.", |traffic| {
        traffic.failed_fetch_requests
    }),
];

/// The families that Kafka does not report by topic.
const TOTALS: [Family; 2] = [
    ("replicationbytesin", "Bytes of record batches received from leaders.", |traffic| {
        traffic.replication_bytes_in
    }),
    ("replicationbytesout", "Bytes of record batches sent to followers.", |traffic| {
        traffic.replication_bytes_out
    }),
];

pub(super) fn collect(
    into: &mut Exposition<'_>,
    node: &NodeSources,
    limits: &SeriesLimits,
    omitted: &mut Omitted,
) -> fmt::Result {
    let traffic = node.broker.partitions.traffic();
    omitted.add("topic", traffic.topics.len().saturating_sub(limits.topics_max));
    for (name, help, value) in TOTALS {
        into.counter(&format!("kafka_server_brokertopicmetrics_{name}"), help, value(&traffic.total))?;
    }
    for (name, help, value) in FAMILIES {
        into.counters(&format!("kafka_server_brokertopicmetrics_{name}"), help, |sample| {
            sample(&[], value(&traffic.total))?;
            for (topic, traffic) in traffic.topics.iter().take(limits.topics_max) {
                sample(&[("topic", topic)], value(traffic))?;
            }
            Ok(())
        })?;
    }
    Ok(())
}
