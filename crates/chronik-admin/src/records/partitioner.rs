//! Maps keys to partitions as the common clients do.

use std::fmt;
use std::str::FromStr;

use chronik_client::partition_of_key;

/// The hash that selects the partition of a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Partitioner {
    /// The default of the Java producer, kafka-python and aiokafka.
    #[default]
    Murmur2,
    /// The default of librdkafka, and so of confluent-kafka and kcat.
    Crc32,
}

impl Partitioner {
    pub(super) const ALL: [Self; 2] = [Self::Murmur2, Self::Crc32];

    /// Returns the partition of a key, or `None` if the record can go to any partition.
    pub(super) fn partition(self, key: Option<&[u8]>, partition_count: usize) -> Option<i32> {
        match (self, key?) {
            (Self::Murmur2, key) => partition_of_key(key, i32::try_from(partition_count).ok()?),
            // librdkafka treats an empty key like a missing one.
            (Self::Crc32, []) => None,
            (Self::Crc32, key) => {
                let mut crc = flate2::Crc::new();
                crc.update(key);
                i32::try_from(crc.sum().checked_rem(u32::try_from(partition_count).ok()?)?).ok()
            }
        }
    }
}

impl FromStr for Partitioner {
    type Err = String;

    /// Also accepts the values of librdkafka's property `partitioner`.
    fn from_str(text: &str) -> Result<Self, String> {
        match text.to_ascii_lowercase().as_str() {
            "murmur2" | "murmur2_random" => Ok(Self::Murmur2),
            "crc32" | "consistent" | "consistent_random" => Ok(Self::Crc32),
            _ => Err("expected murmur2, as in Java, or crc32, as in librdkafka".to_owned()),
        }
    }
}

impl fmt::Display for Partitioner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Murmur2 => "murmur2",
            Self::Crc32 => "crc32",
        })
    }
}
