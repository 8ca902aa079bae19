//! `DescribeClientQuotas` (key 48, versions 0–1): returns the quotas of the entities that match a filter (KIP-546).
//! Like Kafka, the broker rejects an invalid filter, so that a mistake does not look like "no quotas".

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_protocol::messages::describe_client_quotas_request::ComponentData;
use chronik_protocol::messages::describe_client_quotas_response::{EntityData, EntryData, ValueData};
use chronik_protocol::messages::{DescribeClientQuotasRequest, DescribeClientQuotasResponse};
use chronik_security::{QuotaEntity, QuotaName};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;

/// The entity type for IP addresses. It cannot be combined with other types.
pub(super) const IP: &str = "ip";
/// The entity type for user names, without the principal type.
pub(super) const USER: &str = "user";
/// The entity type for client ids.
pub(super) const CLIENT_ID: &str = "client-id";
/// All entity types.
const ENTITY_TYPES: [&str; 3] = [IP, USER, CLIENT_ID];

/// Matches the entity with the given name.
const MATCH_EXACT: i8 = 0;
/// Matches the default entity of a type.
const MATCH_DEFAULT: i8 = 1;
/// Matches all entities of a type.
const MATCH_SPECIFIED: i8 = 2;

/// The maximum number of characters of an invalid name that an error message repeats.
const NAME_SHOWN_CHARS_MAX: usize = 249;

/// The handler of this API.
pub(super) struct DescribeClientQuotas;

impl Api for DescribeClientQuotas {
    type Request = DescribeClientQuotasRequest;
    type Response = DescribeClientQuotasResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::DescribeConfigs, resource: Resource::Cluster });

    fn rejected(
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
        if let Err(ApiError { code, message }) = check(&request.components) {
            context.reply(&DescribeClientQuotasResponse {
                error_code: code.code(),
                error_message: Some(message),
                entries: None,
                ..Default::default()
            });
            return;
        }
        let known = broker.cluster.metadata.image();
        // A tool may list quotas that it just set through another node. Without a quorum, use the local image.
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

/// Returns the components of an entity, with Kafka's type names.
pub(super) fn parts_of(entity: &QuotaEntity) -> impl Iterator<Item = (&'static str, &QuotaName)> {
    let parts = [(USER, &entity.user), (CLIENT_ID, &entity.client_id), (IP, &entity.ip)];
    parts.into_iter().filter_map(|(kind, name)| Some((kind, name.as_ref()?)))
}

/// Returns whether an entity matches all components of the filter. A strict filter also requires that the entity has no
/// other components.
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

fn check(components: &[ComponentData]) -> Result<(), ApiError> {
    let invalid = |message: String| Err(ApiError::new(ErrorCode::InvalidRequest, message));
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
            return Err(ApiError::new(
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
