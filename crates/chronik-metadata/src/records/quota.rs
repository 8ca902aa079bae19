//! Client quota records. The broker interprets the keys.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_security::{QuotaEntity, QuotaName};
use chronik_types::LogIndex;
use prost::Message;
use rpds::RedBlackTreeMapSync;

use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::{SnapshotError, inconsistent};

/// The quotas of one entity, by Kafka's names such as `producer_byte_rate`.
pub type QuotaMap = BTreeMap<String, f64>;

/// One component of a quota entity.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct QuotaNameMessage {
    /// The name; absent for the default.
    #[prost(string, optional, tag = "1")]
    pub name: Option<String>,
}

/// The entity that a quota applies to. An absent component matches anything.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct QuotaEntityMessage {
    /// The user.
    #[prost(message, optional, tag = "1")]
    pub user: Option<QuotaNameMessage>,
    /// The client id.
    #[prost(message, optional, tag = "2")]
    pub client_id: Option<QuotaNameMessage>,
    /// The address.
    #[prost(message, optional, tag = "3")]
    pub ip: Option<QuotaNameMessage>,
}

impl QuotaEntityMessage {
    fn of(entity: &QuotaEntity) -> Self {
        let part = |name: &Option<QuotaName>| {
            name.as_ref().map(|name| QuotaNameMessage { name: name.name().map(str::to_owned) })
        };
        Self { user: part(&entity.user), client_id: part(&entity.client_id), ip: part(&entity.ip) }
    }

    fn entity(&self) -> QuotaEntity {
        let part =
            |name: &Option<QuotaNameMessage>| name.as_ref().map(|name| QuotaName::from(name.name.as_deref()));
        QuotaEntity { user: part(&self.user), client_id: part(&self.client_id), ip: part(&self.ip) }
    }
}

/// Sets or removes one quota.
#[derive(Clone, PartialEq, Message)]
pub struct SetClientQuota {
    /// The entity.
    #[prost(message, optional, tag = "1")]
    pub entity: Option<QuotaEntityMessage>,
    /// Its name, such as `producer_byte_rate`.
    #[prost(string, tag = "2")]
    pub key: String,
    /// Its value; absent to remove it.
    #[prost(double, optional, tag = "3")]
    pub value: Option<f64>,
}

impl SetClientQuota {
    /// Sets a quota, or removes it if `value` is `None`.
    pub fn new(entity: &QuotaEntity, key: impl Into<String>, value: Option<f64>) -> Self {
        Self { entity: Some(QuotaEntityMessage::of(entity)), key: key.into(), value }
    }
}

fn is_quota(entity: &QuotaEntity, key: &str, value: f64) -> bool {
    entity.is_valid() && !key.is_empty() && value.is_finite() && 0.0 < value
}

impl Record for SetClientQuota {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let entity = self.entity.as_ref().map_or_default(QuotaEntityMessage::entity);
        if !is_quota(&entity, &self.key, self.value.unwrap_or(1.0)) {
            return Err(CommandError::InvalidQuota { key: self.key.clone() });
        }
        let index = draft.next.applied_index;
        let section = &mut draft.next.sections.quotas;
        let mut quotas = section.by_entity.get(&entity).cloned().unwrap_or_default();
        match self.value {
            Some(value) => Arc::make_mut(&mut quotas).insert(self.key.clone(), value),
            None => Arc::make_mut(&mut quotas).remove(&self.key),
        };
        if quotas.is_empty() {
            section.by_entity.remove_mut(&entity);
        } else {
            section.by_entity.insert_mut(entity, quotas);
        }
        section.changed_at = index;
        Ok(CommandOutput::Done)
    }
}

/// The quota section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Quotas {
    /// Has no empty maps.
    by_entity: RedBlackTreeMapSync<QuotaEntity, Arc<QuotaMap>>,
    /// The index of the last entry that changed a quota.
    changed_at: LogIndex,
}

impl MetadataImage {
    /// The quotas of exactly this entity.
    pub fn client_quotas(&self, entity: &QuotaEntity) -> Option<&Arc<QuotaMap>> {
        self.sections.quotas.by_entity.get(entity)
    }

    /// All quotas, in order.
    pub fn all_client_quotas(&self) -> impl Iterator<Item = (&QuotaEntity, &Arc<QuotaMap>)> {
        self.sections.quotas.by_entity.iter()
    }

    /// The index of the last entry that changed a quota.
    pub fn client_quotas_changed_at(&self) -> LogIndex {
        self.sections.quotas.changed_at
    }
}

#[derive(Clone, PartialEq, Message)]
struct EntityQuotasMessage {
    #[prost(message, optional, tag = "1")]
    entity: Option<QuotaEntityMessage>,
    #[prost(btree_map = "string, double", tag = "2")]
    quotas: QuotaMap,
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct QuotasMessage {
    #[prost(message, repeated, tag = "18")]
    quotas: Vec<EntityQuotasMessage>,
    #[prost(uint64, tag = "19")]
    changed_at: u64,
}

impl Section for Quotas {
    type Message = QuotasMessage;

    fn to_message(&self) -> QuotasMessage {
        let quotas = self.by_entity.iter().map(|(entity, quotas)| EntityQuotasMessage {
            entity: Some(QuotaEntityMessage::of(entity)),
            quotas: QuotaMap::clone(quotas),
        });
        QuotasMessage { quotas: quotas.collect(), changed_at: self.changed_at.get() }
    }

    fn from_message(message: QuotasMessage) -> Result<Self, SnapshotError> {
        let mut by_entity = RedBlackTreeMapSync::default();
        for EntityQuotasMessage { entity, quotas } in message.quotas {
            let entity = entity.as_ref().map_or_default(QuotaEntityMessage::entity);
            if quotas.is_empty() || !quotas.iter().all(|(key, value)| is_quota(&entity, key, *value)) {
                return Err(inconsistent(format!("invalid quotas {quotas:?} for {entity:?}")));
            }
            by_entity.insert_mut(entity, Arc::new(quotas));
        }
        Ok(Self { by_entity, changed_at: LogIndex(message.changed_at) })
    }
}
