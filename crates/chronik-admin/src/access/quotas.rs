//! Lists and changes client quotas.

use std::collections::BTreeMap;
use std::fmt;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use chronik_protocol::messages::{AlterClientQuotasRequest, DescribeClientQuotasRequest};
use serde::{Deserialize, Serialize};

use super::{check_cluster_response, is_same_name};
use crate::changes::send_to_controller;
use crate::error::AdminError;

/// The kind of name that a quota applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum QuotaEntityType {
    /// A user principal.
    User,
    /// A client id.
    ClientId,
    /// An IP address.
    Ip,
}

impl QuotaEntityType {
    /// Returns the name in Kafka's protocol.
    pub const fn name(self) -> &'static str {
        match self {
            Self::User => "user",
            Self::ClientId => "client-id",
            Self::Ip => "ip",
        }
    }

    /// Parses the protocol's name, or that of `kafka-configs.sh`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let types = [(Self::User, "users"), (Self::ClientId, "clients"), (Self::Ip, "ips")];
        let found = types.iter().find(|(kind, plural)| is_same_name(kind.name(), text) || *plural == text);
        found
            .map(|(kind, _)| *kind)
            .ok_or_else(|| format!("unknown entity type '{text}'; expected users, clients or ips"))
    }
}

/// The clients that a quota applies to: a name per entity type, or `None` for that type's default.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct QuotaEntity(pub BTreeMap<QuotaEntityType, Option<String>>);

impl QuotaEntity {
    pub(crate) fn alteration(&self, changes: &BTreeMap<String, Option<f64>>) -> EntryData {
        let parts = self.0.iter().map(|(kind, name)| EntityData {
            entity_type: kind.name().to_owned(),
            entity_name: name.clone(),
        });
        let ops = changes.iter().map(|(key, value)| OpData {
            key: key.clone(),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
        });
        EntryData { entity: parts.collect(), ops: ops.collect() }
    }
}

impl fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let parts = self.0.iter().map(|(kind, name)| match name {
            Some(name) => format!("{} {name}", kind.name()),
            None => format!("default {}", kind.name()),
        });
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

/// The quotas of one entity.
#[derive(Clone, Debug, Serialize)]
pub struct Quota {
    /// The entity.
    pub entity: QuotaEntity,
    /// The limits by Kafka's key, such as `producer_byte_rate`.
    pub values: BTreeMap<String, f64>,
}

/// Returns all quotas, sorted by entity.
pub fn list_quotas(client: &Client, deadline: Deadline) -> Result<Vec<Quota>, AdminError> {
    let request = DescribeClientQuotasRequest { components: Vec::new(), strict: false };
    let response = client.any(&request, deadline)?;
    let message = response.error_message.as_deref();
    check_cluster_response("cannot list quotas", "DESCRIBE_CONFIGS", response.error_code, message)?;
    let mut quotas = Vec::new();
    for entry in response.entries.unwrap_or_default() {
        let parts = entry.entity.into_iter().map(|part| {
            Ok((QuotaEntityType::parse(&part.entity_type).map_err(AdminError::Invalid)?, part.entity_name))
        });
        let entity = QuotaEntity(parts.collect::<Result<_, AdminError>>()?);
        quotas
            .push(Quota { entity, values: entry.values.into_iter().map(|it| (it.key, it.value)).collect() });
    }
    quotas.sort_by(|left, right| left.entity.cmp(&right.entity));
    Ok(quotas)
}

/// Sets an entity's quotas, and removes those whose value is `None`. With `validate_only`, nothing changes.
pub fn alter_quotas(
    client: &Client,
    entity: &QuotaEntity,
    changes: &BTreeMap<String, Option<f64>>,
    validate_only: bool,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let entries = vec![entity.alteration(changes)];
    let response =
        send_to_controller(client, &AlterClientQuotasRequest { entries, validate_only }, deadline)?;
    response.entries.iter().try_for_each(|entry| {
        let operation = format!("cannot change the quotas of {entity}");
        check_cluster_response(operation, "ALTER_CONFIGS", entry.error_code, entry.error_message.as_deref())
    })
}
