//! The options of `produce` and `replay` that choose the partitions of keys.

use chronik_admin::Partitioner;
use clap::Args;

use crate::output::warn;
use crate::session::Session;

/// How records are partitioned by key.
#[derive(Clone, Copy, Debug, Args)]
pub(super) struct Partitioning {
    /// Partition by key, even if a JSON record or a dead letter specifies a partition.
    #[arg(long)]
    pub(super) by_key: bool,
    /// Hash keys with murmur2, as Java and kafka-python do, or with crc32, as librdkafka does. [default: murmur2]
    #[arg(long, value_name = "murmur2|crc32")]
    partitioner: Option<Partitioner>,
}

impl Partitioning {
    /// Returns the partitioner that the option or the client properties choose.
    pub(super) fn partitioner(self, session: &Session) -> Option<Partitioner> {
        self.partitioner.or_else(|| {
            let name = session.target.defaults.partitioner.as_deref()?;
            // Kafka 4 has removed this class.
            if name == "org.apache.kafka.clients.producer.internals.DefaultPartitioner" {
                return Some(Partitioner::Murmur2);
            }
            let known = name.parse::<Partitioner>().ok();
            warn(known.is_none().then(|| {
                format!(
                    "the partitioner {name} of the client properties is not supported, so keys are partitioned with \
                     murmur2; choose one with --partitioner"
                )
            }));
            known
        })
    }
}
