//! Newtypes for ids, offsets and epochs.

use std::fmt;

macro_rules! number {
    ($(#[$doc:meta])* $name:ident($inner:ty)) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(pub $inner);

        impl $name {
            /// The raw integer used on the wire and on disk.
            #[inline]
            pub const fn get(self) -> $inner {
                self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }

        impl From<$inner> for $name {
            fn from(value: $inner) -> Self {
                Self(value)
            }
        }
    };
}

number! {
    /// A node of the cluster, 0 to 2147483647 (Kafka's broker id).
    NodeId(i32)
}
number! {
    /// The number of a partition within its topic, from 0.
    PartitionIndex(i32)
}
number! {
    /// The position of a record in a partition, from 0.
    Offset(i64)
}
number! {
    /// The leader epoch of a partition. It increases with each leader change and is stored in every batch (KIP-101).
    LeaderEpoch(i32)
}
number! {
    /// The version of a partition's state in the metadata log. It increases with each change (KIP-497).
    PartitionEpoch(i32)
}
number! {
    /// One registration of a broker with the controller (KIP-631).
    BrokerEpoch(i64)
}
number! {
    /// An idempotent or transactional producer (KIP-98).
    ProducerId(i64)
}
number! {
    /// One incarnation of a producer id (KIP-98).
    ProducerEpoch(i16)
}
number! {
    /// A Raft term (Raft, section 5.1).
    Term(u64)
}
number! {
    /// The position of an entry in the Raft log (Raft, section 5.3).
    LogIndex(u64)
}

impl Offset {
    /// The first offset of every log.
    pub const ZERO: Self = Self(0);

    /// Adds `count` to the offset. Returns `None` on overflow.
    #[inline]
    pub const fn checked_add(self, count: i64) -> Option<Self> {
        match self.0.checked_add(count) {
            Some(sum) => Some(Self(sum)),
            None => None,
        }
    }

    /// The next offset, saturating at the maximum.
    #[inline]
    #[must_use]
    pub const fn next(self) -> Self {
        Self(self.0.saturating_add(1))
    }
}

impl LeaderEpoch {
    /// Kafka's sentinel for an unknown epoch.
    pub const NONE: Self = Self(-1);
}

impl ProducerId {
    /// Kafka's sentinel for a batch without a producer id.
    pub const NONE: Self = Self(-1);
}

impl ProducerEpoch {
    /// Kafka's sentinel for a batch without a producer epoch.
    pub const NONE: Self = Self(-1);
}
