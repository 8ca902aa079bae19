//! The record keys of consumer groups, share groups and streams groups, in Kafka's format.

use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::{ConsumerGroupMemberMetadataKey, ConsumerGroupMetadataKey, Message};
use chronik_protocol::wire::Reader;

use super::GroupType;
use crate::group::records::{ReplayError, encode};

/// The key of a record, without the group id. Tombstones are written in this order, which Kafka's replay requires.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Key {
    /// The record of a classic group, which a conversion writes together with the others.
    Classic,
    Current(Arc<str>),
    Target(Arc<str>),
    TargetEpoch,
    Member(Arc<str>),
    /// Only consumer groups have it.
    Regex(Arc<str>),
    /// The partitions of a share group that have state, or the topology of a streams group. For a consumer group, only
    /// Kafka 4.0 has written values.
    Topics,
    Epoch,
}

impl Key {
    pub(crate) fn of_member(id: &Arc<str>) -> [Self; 3] {
        [Self::Member, Self::Target, Self::Current].map(|key| key(Arc::clone(id)))
    }

    /// The position of a value in a batch. As in Kafka, a member precedes its assignments, and targets their epoch.
    pub(super) fn value_order(&self) -> u8 {
        match self {
            Self::Member(_) => 0,
            Self::Regex(_) | Self::Topics => 1,
            Self::Epoch => 2,
            Self::Target(_) => 3,
            Self::TargetEpoch => 4,
            Self::Current(_) | Self::Classic => 5,
        }
    }
}

/// A key of one type of group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct TypedKey(pub(crate) GroupType, pub(crate) Key);

const CLASSIC_TYPE: i16 = 2;
const REGEX_TYPE: i16 = 16;

/// Kafka's record types for `Epoch`, `Topics`, `Member`, `TargetEpoch`, `Target` and `Current`.
const fn record_types(group_type: GroupType) -> [i16; 6] {
    match group_type {
        GroupType::Consumer => [3, 4, 5, 6, 7, 8],
        GroupType::Share => [11, 15, 10, 12, 13, 14],
        GroupType::Streams => [17, 23, 19, 20, 21, 22],
    }
}

impl TypedKey {
    /// Every key is the group id, and for some types one more string.
    pub(crate) fn encode(&self, group_id: &str) -> Bytes {
        let [epoch, topics, member, target_epoch, target, current] = record_types(self.0);
        let (key_type, name) = match &self.1 {
            Key::Classic => (CLASSIC_TYPE, None),
            Key::Epoch => (epoch, None),
            Key::Topics => (topics, None),
            Key::Member(id) => (member, Some(id)),
            Key::TargetEpoch => (target_epoch, None),
            Key::Target(id) => (target, Some(id)),
            Key::Current(id) => (current, Some(id)),
            Key::Regex(regex) => (REGEX_TYPE, Some(regex)),
        };
        let group_id = group_id.to_owned();
        match name {
            Some(name) => {
                encode(key_type, &ConsumerGroupMemberMetadataKey { group_id, member_id: name.to_string() }, 0)
            }
            None => encode(key_type, &ConsumerGroupMetadataKey { group_id }, 0),
        }
    }

    /// Reads the group id and the key after `key_type`. Returns `None` for an unknown type.
    pub(crate) fn read(
        key_type: i16,
        reader: &mut Reader<'_>,
    ) -> Result<Option<(Arc<str>, Self)>, ReplayError> {
        let position_in = |group_type| {
            Some((group_type, record_types(group_type).iter().position(|known| *known == key_type)?))
        };
        let found =
            [GroupType::Consumer, GroupType::Share, GroupType::Streams].into_iter().find_map(position_in);
        let unnamed =
            |reader, key| ConsumerGroupMetadataKey::decode(reader, 0).map(|read| (read.group_id, key));
        let named = |reader, key: fn(Arc<str>) -> Key| {
            ConsumerGroupMemberMetadataKey::decode(reader, 0)
                .map(|read| (read.group_id, key(read.member_id.into())))
        };
        let (group_type, read) = match found {
            Some((group_type, 0)) => (group_type, unnamed(reader, Key::Epoch)),
            Some((group_type, 1)) => (group_type, unnamed(reader, Key::Topics)),
            Some((group_type, 2)) => (group_type, named(reader, Key::Member)),
            Some((group_type, 3)) => (group_type, unnamed(reader, Key::TargetEpoch)),
            Some((group_type, 4)) => (group_type, named(reader, Key::Target)),
            Some((group_type, _)) => (group_type, named(reader, Key::Current)),
            None if key_type == REGEX_TYPE => (GroupType::Consumer, named(reader, Key::Regex)),
            None => return Ok(None),
        };
        read.map(|(id, key)| Some((id.into(), Self(group_type, key)))).map_err(ReplayError::Key)
    }
}
