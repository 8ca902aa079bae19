//! `AlterClientQuotas` (key 49, versions 0–1): sets and removes quotas of users, client ids and IP addresses (KIP-546).
//! An invalid entity does not affect the others.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{Command, MetadataImage, SetClientQuota};
use chronik_protocol::messages::alter_client_quotas_request::{EntryData, OpData};
use chronik_protocol::messages::alter_client_quotas_response::{EntityData, EntryData as EntryResult};
use chronik_protocol::messages::{AlterClientQuotasRequest, AlterClientQuotasResponse};
use chronik_security::{CONNECTION_RATE, QuotaEntity, QuotaKind, QuotaName};
use chronik_types::ErrorCode;

use super::acl_codes::check_format;
use super::describe_client_quotas::{CLIENT_ID, IP, USER, parts_of};
use super::planned_change;
use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

/// The maximum number of entities per request.
const ENTITIES_MAX: usize = 10_000;
/// The largest byte rate. Kafka stores byte rates as 64-bit integers.
const BYTE_RATE_MAX: f64 = 9_223_372_036_854_775_807.0;

/// The handler of this API.
pub(super) struct AlterClientQuotas;

/// An entity and its new quota values. `None` removes a quota.
type QuotaChange = (QuotaEntity, BTreeMap<String, Option<f64>>);

impl Api for AlterClientQuotas {
    type Request = AlterClientQuotasRequest;
    type Response = AlterClientQuotasResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::AlterConfigs, resource: Resource::Cluster });

    fn rejected(
        request: AlterClientQuotasRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<AlterClientQuotasResponse> {
        Some(reject_all(request.entries, &ApiError::new(error, text)))
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: AlterClientQuotasRequest) {
        if ENTITIES_MAX < request.entries.len() {
            let message = format!("A request may contain at most {ENTITIES_MAX} entities.");
            let rejection = ApiError::new(ErrorCode::PolicyViolation, message);
            context.reply(&reject_all(request.entries, &rejection));
            return;
        }
        let (mut seen, image) = (BTreeSet::new(), broker.cluster.metadata.image());
        let wanted: Vec<Result<QuotaChange, ApiError>> = request
            .entries
            .iter()
            .map(|entry| {
                let wanted = read(entry, &image)?;
                if seen.insert(wanted.0.clone()) {
                    Ok(wanted)
                } else {
                    Err(invalid("Ignoring duplicate entity".to_owned()))
                }
            })
            .collect();
        let (entries, validate_only) = (request.entries, request.validate_only);
        let plan = move |image: &MetadataImage| plan(image, &wanted, validate_only);
        let audited = |(lines, _): &Outcome| lines.clone();
        planned_change::run(broker, context, plan, audited, move |context, outcome| {
            let response = match outcome {
                Ok((_, results)) => {
                    let results = entries.into_iter().zip(results);
                    let entries = results.map(|(entry, result)| to_result(entry, result.err().as_ref()));
                    AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
                }
                Err(rejection) => reject_all(entries, &rejection),
            };
            context.reply(&response);
        });
    }
}

/// The audit log lines, and the result for each entity.
type Outcome = (Vec<String>, Vec<Result<(), ApiError>>);

fn plan(
    image: &MetadataImage,
    wanted: &[Result<QuotaChange, ApiError>],
    validate_only: bool,
) -> Planned<Outcome> {
    let mut results: Vec<Result<(), ApiError>> =
        wanted.iter().map(|wanted| wanted.as_ref().map(|_| ()).map_err(Clone::clone)).collect();
    if let Err(rejection) = check_format(image) {
        results.fill(Err(rejection));
        return Planned { commands: Vec::new(), outcome: (Vec::new(), results) };
    }
    let (mut commands, mut lines) = (Vec::new(), Vec::new());
    for (entity, changes) in wanted.iter().flatten().filter(|_| !validate_only) {
        let present = image.client_quotas(entity);
        for (key, value) in changes {
            if present.and_then(|present| present.get(key)) == value.as_ref() {
                continue;
            }
            commands.push(Command::from(SetClientQuota::new(entity, key.clone(), *value)));
            let description: Vec<String> = parts_of(entity)
                .map(|(kind, name)| format!("{kind} {}", name.name().unwrap_or("<default>")))
                .collect();
            let description = description.join(", ");
            lines.push(match value {
                Some(value) => format!("Set the quota {key} of {description} to {value}"),
                None => format!("Removed the quota {key} of {description}"),
            });
        }
    }
    Planned { commands, outcome: (lines, results) }
}

fn invalid(message: String) -> ApiError {
    ApiError::new(ErrorCode::InvalidRequest, message)
}

/// Validates an entry. An import may have stored its entity under a name that is invalid for a new one.
pub(super) fn read(entry: &EntryData, image: &MetadataImage) -> Result<QuotaChange, ApiError> {
    if entry.entity.is_empty() {
        return Err(invalid("Invalid empty client quota entity".to_owned()));
    }
    let mut entity = QuotaEntity::default();
    for part in &entry.entity {
        let slot = match part.entity_type.as_str() {
            USER => &mut entity.user,
            CLIENT_ID => &mut entity.client_id,
            IP => &mut entity.ip,
            other => return Err(invalid(format!("Unhandled client quota entity type: {other}"))),
        };
        let kind = &part.entity_type;
        if slot.replace(QuotaName::from(part.entity_name.as_deref())).is_some() {
            return Err(invalid(format!("Invalid client quota entity, duplicate entity entry {kind}")));
        }
    }
    let is_stored = image.client_quotas(&entity).is_some();
    if !is_stored && let Some(part) = entry.entity.iter().find(|it| it.entity_name.as_deref() == Some("")) {
        return Err(invalid(format!("Empty {} not supported", part.entity_type)));
    }
    // Only the canonical form of an address has an effect, so any other can only be removed.
    let is_removal = is_stored && entry.ops.iter().all(|op| op.remove);
    if let Some(ip) = entity.ip.as_mut().filter(|_| !is_removal) {
        if entity.user.is_some() || entity.client_id.is_some() {
            let message =
                "Invalid quota entity combination, IP entity should not be combined with User or ClientId";
            return Err(invalid(message.to_owned()));
        }
        if let Some(name) = ip.name() {
            let address: IpAddr = name.parse().map_err(|_| invalid(format!("{name} is not a valid IP.")))?;
            *ip = QuotaName::Named(address.to_canonical().to_string().into());
        }
    }
    let mut changes = BTreeMap::new();
    for op in &entry.ops {
        check(entity.ip.is_some(), op)?;
        if changes.insert(op.key.clone(), (!op.remove).then_some(op.value)).is_some() {
            return Err(invalid(format!("Duplicate quota key {}", op.key)));
        }
    }
    Ok((entity, changes))
}

/// Validates a quota's key and value. Byte and connection rates must be integers.
fn check(is_ip_entity: bool, op: &OpData) -> Result<(), ApiError> {
    let OpData { key, value, .. } = op;
    let kind = QuotaKind::ALL.into_iter().find(|kind| kind.key() == key);
    let max = match kind {
        _ if is_ip_entity && key == CONNECTION_RATE => Some(f64::from(i32::MAX)),
        Some(QuotaKind::Produce | QuotaKind::Fetch) if !is_ip_entity => Some(BYTE_RATE_MAX),
        Some(QuotaKind::Request | QuotaKind::Mutation) if !is_ip_entity => None,
        Some(_) | None => return Err(invalid(format!("Invalid configuration key {key}"))),
    };
    if op.remove {
        return Ok(());
    }
    if !value.is_finite() || *value <= 0.0 {
        return Err(invalid(format!("Quota {key} must be greater than 0")));
    }
    match max {
        Some(max) if max < *value => Err(invalid(format!("Proposed value for {key} is too large"))),
        Some(_) if value.fract().abs() > 1e-6 => Err(invalid(format!("{key} cannot be a fractional value."))),
        Some(_) | None => Ok(()),
    }
}

fn reject_all(entries: Vec<EntryData>, rejection: &ApiError) -> AlterClientQuotasResponse {
    let entries = entries.into_iter().map(|entry| to_result(entry, Some(rejection))).collect();
    AlterClientQuotasResponse { entries, ..Default::default() }
}

fn to_result(entry: EntryData, rejection: Option<&ApiError>) -> EntryResult {
    let part = |part: chronik_protocol::messages::alter_client_quotas_request::EntityData| EntityData {
        entity_type: part.entity_type,
        entity_name: part.entity_name,
    };
    EntryResult {
        error_code: rejection.map_or(0, |rejection| rejection.code.code()),
        error_message: rejection.map(|rejection| rejection.message.clone()),
        entity: entry.entity.into_iter().map(part).collect(),
    }
}
