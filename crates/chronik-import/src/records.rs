//! Decodes the records of Kafka's metadata log, up to the versions of Kafka 4.4. Only the fields that the import needs
//! are kept. The schemas are in Kafka's `metadata/src/main/resources/common/metadata`.

use std::fmt;
use std::net::IpAddr;

use bytes::Bytes;
use chronik_metadata::{AclMessage, QuotaEntityMessage, QuotaNameMessage, SetScramCredential};
use chronik_protocol::wire::{DecodeError, Reader};
use chronik_types::TopicId;

/// The version of the frame around each record.
const FRAME_VERSION: u32 = 1;
/// In a `PartitionChangeRecord`, the leader that means "unchanged".
const NO_LEADER_CHANGE: i32 = -2;

/// Each type's number, name and newest version.
const TYPES: [(u32, &str, u32); 27] = [
    (0, "RegisterBroker", 4),
    (1, "UnregisterBroker", 0),
    (2, "Topic", 0),
    (3, "Partition", 2),
    (4, "Config", 0),
    (5, "PartitionChange", 2),
    (7, "FenceBroker", 0),
    (8, "UnfenceBroker", 0),
    (9, "RemoveTopic", 0),
    (10, "DelegationToken", 0),
    (11, "UserScramCredential", 0),
    (12, "FeatureLevel", 0),
    (14, "ClientQuota", 0),
    (15, "ProducerIds", 0),
    (17, "BrokerRegistrationChange", 3),
    (18, "AccessControlEntry", 0),
    (19, "RemoveAccessControlEntry", 0),
    (20, "NoOp", 0),
    (21, "ZkMigrationState", 0),
    (22, "RemoveUserScramCredential", 0),
    (23, "BeginTransaction", 0),
    (24, "EndTransaction", 0),
    (25, "AbortTransaction", 0),
    (26, "RemoveDelegationToken", 0),
    (27, "RegisterController", 0),
    (28, "ClearElr", 0),
    (29, "UnregisterController", 0),
];

/// A broker's registration.
#[derive(Debug)]
pub(crate) struct Broker {
    pub(crate) incarnation: TopicId,
    pub(crate) log_dir_count: usize,
    /// The newest `metadata.version` that its release supports.
    pub(crate) metadata_version_max: Option<i16>,
}

/// A partition. The ISR does not matter, because the only replica has all records.
#[derive(Debug)]
pub(crate) struct Partition {
    pub(crate) replicas: Vec<i32>,
    pub(crate) directories: Vec<TopicId>,
    pub(crate) leader_epoch: i32,
}

/// The changed fields of a partition.
#[derive(Debug, Default)]
pub(crate) struct PartitionChange {
    pub(crate) replicas: Option<Vec<i32>>,
    pub(crate) directories: Option<Vec<TopicId>>,
    pub(crate) is_election: bool,
}

/// A delegation token. Kafka stores no HMAC.
#[derive(Debug)]
pub(crate) struct Token {
    pub(crate) owner: String,
    pub(crate) requester: String,
    pub(crate) renewers: Vec<String>,
    pub(crate) issued_at_ms: i64,
    pub(crate) renewable_until_ms: i64,
    pub(crate) expires_at_ms: i64,
    pub(crate) id: String,
}

/// The entity of a quota: the name of each entity type, or `None` for its default.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct QuotaEntity(Vec<(String, Option<String>)>);

impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let part = |(kind, name): &(String, Option<String>)| {
            format!("{kind} {}", name.as_deref().unwrap_or("<default>"))
        };
        f.write_str(&self.0.iter().map(part).collect::<Vec<_>>().join(" and "))
    }
}

impl QuotaEntity {
    /// Returns `None` if one of the types is unknown, or if a host name stands for an IP address.
    pub(crate) fn to_message(&self) -> Option<QuotaEntityMessage> {
        let mut message = QuotaEntityMessage::default();
        for (kind, name) in &self.0 {
            let field = match kind.as_str() {
                "user" => &mut message.user,
                "client-id" => &mut message.client_id,
                "ip" => &mut message.ip,
                _ => return None,
            };
            let name = match name {
                Some(address) if kind == "ip" => {
                    Some(address.parse::<IpAddr>().ok()?.to_canonical().to_string())
                }
                Some(_) | None => name.clone(),
            };
            *field = Some(QuotaNameMessage { name });
        }
        Some(message)
    }
}

/// One record. In a pair of a key and an option, `None` removes the key.
#[derive(Debug)]
pub(crate) enum Record {
    Broker(i32, Option<Broker>),
    Controller {
        id: i32,
        is_registered: bool,
    },
    Topic(TopicId, Option<String>),
    Partition(i32, TopicId, Partition),
    PartitionChange(i32, TopicId, PartitionChange),
    Config {
        resource: (i8, String),
        key: String,
        value: Option<String>,
    },
    Token(String, Option<Token>),
    Credential((String, i8), Option<SetScramCredential>),
    Feature(String, i16),
    Quota((QuotaEntity, String), Option<f64>),
    NextProducerId(i64),
    Acl(TopicId, Option<AclMessage>),
    ZkMigrationState(i8),
    BeginTransaction,
    EndTransaction,
    AbortTransaction,
    /// A record that has no effect on the import.
    Skipped,
    /// A type or version from a newer Kafka, with its description.
    Unknown(String),
}

/// Decodes the value of a record.
pub(crate) fn decode(value: &[u8]) -> Result<Record, DecodeError> {
    let bytes = Bytes::copy_from_slice(value);
    let r = &mut Reader::new(&bytes);
    let frame = r.unsigned_varint()?;
    if frame != FRAME_VERSION {
        return Ok(Record::Unknown(format!("frame version {frame}")));
    }
    let (kind, version) = (r.unsigned_varint()?, r.unsigned_varint()?);
    match TYPES.iter().find(|(number, ..)| *number == kind) {
        None => return Ok(Record::Unknown(format!("type {kind}"))),
        Some((_, name, newest)) if *newest < version => {
            return Ok(Record::Unknown(format!("{name}Record version {version}")));
        }
        Some(_) => {}
    }
    Ok(match kind {
        0 => Record::Broker(r.i32()?, Some(broker(r, version)?)),
        1 => Record::Broker(r.i32()?, None),
        2 => {
            let name = string(r)?;
            Record::Topic(r.uuid()?, Some(name))
        }
        3 => Record::Partition(r.i32()?, r.uuid()?, partition(r, version)?),
        4 => Record::Config { resource: (r.i8()?, string(r)?), key: string(r)?, value: nullable(r)? },
        5 => Record::PartitionChange(r.i32()?, r.uuid()?, partition_change(r)?),
        9 => Record::Topic(r.uuid()?, None),
        10 => token(r)?,
        11 => credential(r)?,
        12 => Record::Feature(string(r)?, r.i16()?),
        14 => quota(r)?,
        15 => {
            let _broker = (r.i32()?, r.i64()?);
            Record::NextProducerId(r.i64()?)
        }
        18 => Record::Acl(r.uuid()?, Some(acl(r)?)),
        19 => Record::Acl(r.uuid()?, None),
        21 => Record::ZkMigrationState(r.i8()?),
        22 => Record::Credential((string(r)?, r.i8()?), None),
        23 => Record::BeginTransaction,
        24 => Record::EndTransaction,
        25 => Record::AbortTransaction,
        26 => Record::Token(string(r)?, None),
        27 | 29 => Record::Controller { id: r.i32()?, is_registered: kind == 27 },
        _ => Record::Skipped,
    })
}

/// Decodes the ids in a `VotersRecord`, the control record of a dynamic quorum.
pub(crate) fn decode_voters(value: &[u8]) -> Result<Vec<i32>, DecodeError> {
    let bytes = Bytes::copy_from_slice(value);
    let r = &mut Reader::new(&bytes);
    let _version = r.i16()?;
    structs(r, |r| {
        let (id, _directory) = (r.i32()?, r.uuid()?);
        let _endpoints = structs(r, |r| Ok((string(r)?, string(r)?, r.u16()?)))?;
        let _kraft_versions = (r.i16()?, r.i16()?, r.skip_tags()?);
        Ok(id)
    })
}

fn string(r: &mut Reader<'_>) -> Result<String, DecodeError> {
    r.string(true)
}

fn nullable(r: &mut Reader<'_>) -> Result<Option<String>, DecodeError> {
    r.string_opt(true, true)
}

/// Reads an array of structs, and skips their tagged fields.
fn structs<'a, T>(
    r: &mut Reader<'a>,
    read: impl Fn(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Vec<T>, DecodeError> {
    r.array(true, 1, |r| read(r).and_then(|item| r.skip_tags().map(|()| item)))
}

fn broker(r: &mut Reader<'_>, version: u32) -> Result<Broker, DecodeError> {
    if 2 <= version {
        let _is_migrating = r.bool()?;
    }
    let (incarnation, _epoch) = (r.uuid()?, r.i64()?);
    let _endpoints = structs(r, |r| Ok((string(r)?, string(r)?, r.u16()?, r.i16()?)))?;
    let features = structs(r, |r| Ok((string(r)?, r.i16()?, r.i16()?)))?;
    let (_rack, _is_fenced) = (nullable(r)?, r.bool()?);
    if 1 <= version {
        let _is_in_controlled_shutdown = r.bool()?;
    }
    let mut log_dir_count = 0;
    r.tags(|r, tag| {
        if tag == 0 {
            log_dir_count = r.array(true, 16, Reader::uuid)?.len();
        }
        Ok(tag == 0)
    })?;
    let metadata_version_max = features.iter().find(|it| it.0 == "metadata.version").map(|it| it.2);
    Ok(Broker { incarnation, log_dir_count, metadata_version_max })
}

fn partition(r: &mut Reader<'_>, version: u32) -> Result<Partition, DecodeError> {
    let mut nodes = || r.array(true, 4, Reader::i32);
    let (replicas, _isr, _removing, _adding) = (nodes()?, nodes()?, nodes()?, nodes()?);
    let (_leader, leader_epoch, _partition_epoch) = (r.i32()?, r.i32()?, r.i32()?);
    let directories = if version == 0 { Vec::new() } else { r.array(true, 16, Reader::uuid)? };
    Ok(Partition { replicas, directories, leader_epoch })
}

fn partition_change(r: &mut Reader<'_>) -> Result<PartitionChange, DecodeError> {
    let mut change = PartitionChange::default();
    r.tags(|r, tag| {
        match tag {
            1 => change.is_election = r.i32()? != NO_LEADER_CHANGE,
            2 => change.replicas = r.array_opt(true, true, 4, Reader::i32)?,
            8 => change.directories = r.array_opt(true, true, 16, Reader::uuid)?,
            _ => return Ok(false),
        }
        Ok(true)
    })?;
    Ok(change)
}

fn token(r: &mut Reader<'_>) -> Result<Record, DecodeError> {
    let token = Token {
        owner: string(r)?,
        requester: string(r)?,
        renewers: r.array(true, 1, string)?,
        issued_at_ms: r.i64()?,
        renewable_until_ms: r.i64()?,
        expires_at_ms: r.i64()?,
        id: string(r)?,
    };
    Ok(Record::Token(token.id.clone(), Some(token)))
}

fn credential(r: &mut Reader<'_>) -> Result<Record, DecodeError> {
    let (user, mechanism) = (string(r)?, r.i8()?);
    let credential = SetScramCredential {
        user: user.clone(),
        mechanism: mechanism.into(),
        salt: r.bytes(true)?.to_vec(),
        stored_key: r.bytes(true)?.to_vec(),
        server_key: r.bytes(true)?.to_vec(),
        iterations: r.u32()?,
    };
    Ok(Record::Credential((user, mechanism), Some(credential)))
}

fn quota(r: &mut Reader<'_>) -> Result<Record, DecodeError> {
    let mut entity = structs(r, |r| Ok((string(r)?, nullable(r)?)))?;
    // Kafka writes the components in any order.
    entity.sort();
    let (key, value, is_removal) = (string(r)?, r.f64()?, r.bool()?);
    Ok(Record::Quota((QuotaEntity(entity), key), (!is_removal).then_some(value)))
}

fn acl(r: &mut Reader<'_>) -> Result<AclMessage, DecodeError> {
    Ok(AclMessage {
        resource_type: r.i8()?.into(),
        name: string(r)?,
        pattern_type: r.i8()?.into(),
        principal: string(r)?,
        host: string(r)?,
        operation: r.i8()?.into(),
        permission: r.i8()?.into(),
    })
}
