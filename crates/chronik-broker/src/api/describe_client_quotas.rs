//! `DescribeClientQuotas` (key 48, versions 0–1): the quotas of whom a filter names (KIP-546). One that makes no sense is refused as by
//! Kafka, so that a mistake does not pass for "no quotas".

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::Refusal;
use chronik_protocol::messages::describe_client_quotas_request::ComponentData;
use chronik_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use chronik_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use chronik_security::{QuotaEntity, QuotaName};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// An address, which goes together with no other type.
pub(super) const IP: &str = "ip";
/// A user, without the kind of principal.
pub(super) const USER: &str = "user";
/// The id that clients give themselves.
pub(super) const CLIENT_ID: &str = "client-id";
/// What quotas can be set for.
const ENTITY_TYPES: [&str; 3] = [IP, USER, CLIENT_ID];

/// A filter for the entity of this name.
const MATCH_EXACT: i8 = 0;
/// A filter for the default of all entities of a type.
const MATCH_DEFAULT: i8 = 1;
/// A filter for all entities of a type.
const MATCH_SPECIFIED: i8 = 2;

/// How much of a name that makes no sense is repeated to the client.
const NAME_SHOWN_CHARS_MAX: usize = 249;

/// The row of this API.
pub(super) struct DescribeClientQuotas;

impl Api for DescribeClientQuotas {
    type Request = DescribeClientQuotasRequest;
    type Response = DescribeClientQuotasResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::DescribeConfigs, resource: Resource::Cluster });

    fn refused(
        _request: DescribeClientQuotasRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<DescribeClientQuotasResponse> {
        Some(DescribeClientQuotasResponse {
            error_code: error.code(),
            error_message: Some(text.to_owned()),
            entries: None,
            ..Default::default()
        })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeClientQuotasRequest) {
        if let Err(Refusal { code, message }) = check(&request.components) {
            context.reply(&DescribeClientQuotasResponse {
                error_code: code.code(),
                error_message: Some(message),
                entries: None,
                ..Default::default()
            });
            return;
        }
        let known = broker.cluster.metadata.image();
        // Tools show what they have just set, and may ask another node for that. Without a quorum they hear what is known here.
        broker.cluster.with_fresh_image(move |image| {
            let image = image.unwrap_or(known);
            let found = image.all_client_quotas().filter(|(entity, _)| matches(entity, &request));
            let entries = found.map(|(entity, quotas)| EntryData {
                entity: parts_of(entity)
                    .map(|(kind, name)| EntityData {
                        entity_type: kind.to_owned(),
                        entity_name: name.name().map(str::to_owned),
                    })
                    .collect(),
                values: quotas
                    .iter()
                    .map(|(key, value)| ValueData { key: key.clone(), value: *value })
                    .collect(),
            });
            let entries = Some(entries.collect());
            context.reply(&DescribeClientQuotasResponse {
                entries,
                error_message: None,
                ..Default::default()
            });
        });
    }
}

/// The parts of an entity, with Kafka's names of their types.
pub(super) fn parts_of(entity: &QuotaEntity) -> impl Iterator<Item = (&'static str, &QuotaName)> {
    let parts = [(USER, &entity.user), (CLIENT_ID, &entity.client_id), (IP, &entity.ip)];
    parts.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?)))
}

/// Whether a filter means an entity: each of its components does, and where it is strict there is nothing else to the entity.
fn matches(entity: &QuotaEntity, request: &DescribeClientQuotasRequest) -> bool {
    let is_met = |component: &ComponentData| {
        let part = parts_of(entity).find(|(kind, _)| *kind == component.entity_type);
        part.is_some_and(|(_, name)| {
            component.match_type == MATCH_SPECIFIED || name.name() == component.r#match.as_deref()
        })
    };
    request.components.iter().all(is_met)
        && (!request.strict || parts_of(entity).count() == request.components.len())
}

fn check(components: &[ComponentData]) -> Result<(), Refusal> {
    let invalid = |message: String| Err(Refusal::new(ErrorCode::InvalidRequest, message));
    let mut types = BTreeSet::new();
    for component in components {
        let entity_type: String = component.entity_type.chars().take(NAME_SHOWN_CHARS_MAX).collect();
        if entity_type.is_empty() {
            return invalid("Invalid empty entity type.".to_owned());
        }
        if !types.insert(component.entity_type.as_str()) {
            return invalid(format!("Entity type {entity_type} cannot appear more than once in the filter."));
        }
        if !ENTITY_TYPES.contains(&component.entity_type.as_str()) {
            return Err(Refusal::new(
                ErrorCode::UnsupportedVersion,
                format!("Unsupported entity type {entity_type}"),
            ));
        }
        match (component.match_type, &component.r#match) {
            (MATCH_EXACT, Some(_)) | (MATCH_DEFAULT | MATCH_SPECIFIED, None) => {}
            (MATCH_EXACT, None) => {
                return invalid(
                    "Request specified MATCH_TYPE_EXACT, but set match string to null.".to_owned(),
                );
            }
            (MATCH_DEFAULT | MATCH_SPECIFIED, Some(_)) => {
                let name = if component.match_type == MATCH_DEFAULT { "DEFAULT" } else { "SPECIFIED" };
                return invalid(format!(
                    "Request specified MATCH_TYPE_{name}, but also specified a match string."
                ));
            }
            (other, _) => return invalid(format!("Unknown match type {other}")),
        }
    }
    if types.contains(IP) && types.len() > 1 {
        return invalid(
            "Invalid entity filter component combination. IP filter component should not be used with user or clientId \
             filter component."
                .to_owned(),
        );
    }
    Ok(())
}
