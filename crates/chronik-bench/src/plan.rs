//! What a run does.

use std::time::Duration;

use chronik_protocol::records::Compression;

use crate::measure::Window;

/// The most producers, and the most consumers. Each has its threads and buffers.
pub const CLIENTS_MAX: usize = 64;
/// The most partitions of a new topic. The verifier has an entry for each pair of a partition and a producer.
pub const PARTITIONS_MAX: usize = 100_000;
/// The highest rate, in records per second.
pub const RATE_MAX: u64 = 1_000_000_000;
/// The largest record value, and the largest batch. A producer's buffer holds several.
pub const RECORD_BYTES_MAX: usize = 8 * 1024 * 1024;

/// The load, and how long to measure it.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The number of producers.
    pub producer_count: usize,
    /// The number of consumers, which share the partitions.
    pub consumer_count: usize,
    /// The size of each record's value.
    pub record_bytes: usize,
    /// The limit of a batch's uncompressed size.
    pub batch_bytes: usize,
    /// How long a batch waits for further records.
    pub linger: Duration,
    /// The codec.
    pub compression: Compression,
    /// The records per second of all producers together, or `None` to find the highest sustained rate.
    pub rate: Option<u64>,
    /// The bytes for which the consumers pause before the measurement, or 0.
    pub backlog_bytes: u64,
    /// The time at the same rate before the measurement.
    pub warm_up: Duration,
    /// The time of the measurement.
    pub duration: Duration,
    /// The timeout of a request.
    pub timeout: Duration,
    /// The time without progress after which the run fails.
    pub stall_max: Duration,
}

impl Plan {
    pub(crate) fn window(&self, rate: u64) -> Window {
        let record_bytes = self.record_bytes as u64;
        let backlog_count = self.backlog_bytes.div_ceil(record_bytes);
        Window { rate, record_bytes, warm_up: self.warm_up, backlog_count, duration: self.duration }
    }
}

/// The topic to write to.
#[derive(Clone, Debug)]
pub enum Destination {
    /// A topic that the run creates and deletes. It must not exist.
    Temporary {
        /// The name, or `None` for a random one.
        name: Option<String>,
        /// The number of partitions.
        partition_count: usize,
        /// The replication factor, or `None` for one replica on each node, up to three.
        replica_count: Option<i16>,
        /// The topic configs.
        configs: Vec<(String, Option<String>)>,
    },
    /// An existing topic, which keeps the records.
    Existing(String),
}
