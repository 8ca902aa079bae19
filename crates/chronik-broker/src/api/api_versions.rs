//! `ApiVersions` (key 18, versions 0–5): lists the APIs and versions that this broker supports (KIP-35, KIP-511).
//!
//! A request with an unsupported version gets a version 0 response with `UNSUPPORTED_VERSION` and only this API's
//! version range, so that a newer client can retry with a common version.

use std::sync::Arc;

use chronik_metadata::{
    LINK_FORMAT, LINK_OPTIONS_FORMAT, METADATA_VERSION, MetadataImage, SUPPORTED_FEATURES, TABLE_FORMAT,
};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame;
use chronik_protocol::messages::api_versions_response_v5::{
    ApiVersion, FinalizedFeatureKey, SupportedFeatureKey,
};
use chronik_protocol::messages::{ApiVersionsRequestV5, ApiVersionsResponseV5};
use chronik_types::ErrorCode;

use crate::api::entry::Api;
use crate::broker::Broker;
use crate::cluster::UsedId;
use crate::context::RequestContext;
use crate::reply::{Reply, Responder, Response};

use super::fixed_features::FIXED_FEATURES;
use super::upgrade::format_feature;
use super::{API_SPECS, ApiSpec, is_served};

/// The first version whose clients can parse a supported range that starts at 0 (KAFKA-17492).
const LEVEL_ZERO_FROM: i16 = 4;

/// The handler of this API.
pub(super) struct ApiVersions;

impl Api for ApiVersions {
    type Request = ApiVersionsRequestV5;
    type Response = ApiVersionsResponseV5;

    const VERSIONS: (i16, i16) = (0, 5);
    const RUNS_CONCURRENTLY: bool = true;

    #[cfg(test)]
    fn sample() -> ApiVersionsRequestV5 {
        let (client_software_name, client_software_version) = ("tests".to_owned(), "1".to_owned());
        ApiVersionsRequestV5 { client_software_name, client_software_version, ..Default::default() }
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ApiVersionsRequestV5) {
        let mut response = ApiVersionsResponseV5::default();
        if let Err(error) = check(broker, &context, &request) {
            response.error_code = error.code();
            context.reply(&response);
            return;
        }
        let client_id = context.header.client_id.as_deref().unwrap_or_default();
        context.connection.set_client_info(
            client_id,
            &request.client_software_name,
            &request.client_software_version,
        );
        // As in Kafka, clients that have nothing to push do not even ask.
        let has_telemetry = broker.telemetry.is_offered_to(&context.connection);
        let is_listed = |spec: &ApiSpec| {
            let is_telemetry =
                [ApiKey::GetTelemetrySubscriptions, ApiKey::PushTelemetry].contains(&spec.api_key);
            is_served(&context.connection, spec.api_key) && (has_telemetry || !is_telemetry)
        };
        response.api_keys = API_SPECS.iter().copied().filter(is_listed).map(entry).collect();
        let image = broker.cluster.metadata.image();
        let has_registry =
            is_served(&context.connection, ApiKey::SchemaRegistry) && broker.registry.is_enabled(&image);
        add_features(&image, has_registry, &context, &mut response);
        context.reply(&response);
    }
}

/// Validates the request. From version 5, a client may name the broker that it expects at this address (KIP-1242).
fn check(broker: &Broker, context: &RequestContext, request: &ApiVersionsRequestV5) -> Result<(), ErrorCode> {
    let software = [&request.client_software_name, &request.client_software_version];
    if 3 <= context.version() && !software.into_iter().all(|field| is_valid_software_field(field))
        || request.cluster_id.is_some() != (request.node_id != -1)
    {
        return Err(ErrorCode::InvalidRequest);
    }
    let Some(expected) = request.cluster_id.as_deref() else { return Ok(()) };
    let image = broker.cluster.metadata.image();
    if image.cluster_id() != Some(expected) {
        if image.cluster_id().is_some()
            && context.connection.is_authenticated(broker.cluster.clock.now().monotonic)
        {
            broker.cluster.check_issued(&image, UsedId::OtherCluster, context.connection.peer);
        }
    } else if request.node_id == broker.cluster.node_id().get() {
        return Ok(());
    }
    Err(ErrorCode::RebootstrapRequired)
}

/// Adds the supported and finalized feature levels. Like Kafka, omits features that are finalized at level 0.
fn add_features(
    image: &MetadataImage,
    has_registry: bool,
    context: &RequestContext,
    response: &mut ApiVersionsResponseV5,
) {
    response.finalized_features_epoch = i64::try_from(image.features_changed_at().get()).unwrap_or(i64::MAX);
    let adjustable = SUPPORTED_FEATURES
        .iter()
        .chain([&METADATA_VERSION])
        .map(|feature| (feature.name, feature.min_level, feature.max_level, image.feature_level(feature)));
    let fixed =
        FIXED_FEATURES.iter().map(|feature| (feature.name, feature.level, feature.level, feature.level));
    let link_level = 1 + i16::from(LINK_OPTIONS_FORMAT <= image.format_version());
    let links = (LINK_FORMAT <= image.format_version()).then_some(("chronik.link.version", 1, 2, link_level));
    let registry = has_registry.then_some(("chronik.schema.version", 1, 1, 1));
    // Keys 32004 to 32009. They store nothing new, so each node announces them in any format.
    let admin =
        is_served(&context.connection, ApiKey::DescribeBuilds).then_some(("chronik.admin.version", 1, 1, 1));
    // Level 2 adds the columns to DescribeTables, and stores nothing new.
    let tables = (admin.is_some() && TABLE_FORMAT <= image.format_version()).then_some((
        "chronik.table.version",
        1,
        2,
        2,
    ));
    let set_aside = admin.and(Some(("chronik.set.aside.version", 1, 1, 1)));
    let standings = admin.and(Some(("chronik.standing.version", 1, 1, 1)));
    let sessions = Some(("chronik.session.version", 1, 1, 1));
    let health = admin.and(Some(("chronik.health.version", 1, 1, 1)));
    let own =
        [links, registry, admin, tables, set_aside, standings, sessions, health, Some(format_feature(image))];
    for (name, min_version, max_version, level) in adjustable.chain(fixed).chain(own.into_iter().flatten()) {
        if 0 < min_version || LEVEL_ZERO_FROM <= context.version() {
            let name = name.to_owned();
            response.supported_features.push(SupportedFeatureKey { name, min_version, max_version });
        }
        if 0 < level {
            response.finalized_features.push(FinalizedFeatureKey {
                name: name.to_owned(),
                max_version_level: level,
                min_version_level: level,
            });
        }
    }
}

/// Responds to a request with an unsupported version.
pub(super) fn reject_version(broker: &Broker, correlation_id: i32, responder: Responder) {
    let mut response =
        ApiVersionsResponseV5 { error_code: ErrorCode::UnsupportedVersion.code(), ..Default::default() };
    response.api_keys =
        API_SPECS.iter().filter(|spec| spec.api_key == ApiKey::ApiVersions).copied().map(entry).collect();
    broker
        .requests
        .of_this_thread()
        .count_errors(ApiKey::ApiVersions.key(), |count| count(response.error_code));
    match frame::encode_response(correlation_id, &response, 0) {
        Ok(bytes) => responder(Reply::Response(Response::from(bytes))),
        Err(error) => responder(Reply::Close(error.to_string())),
    }
}

fn entry(spec: ApiSpec) -> ApiVersion {
    ApiVersion { api_key: spec.api_key.key(), min_version: spec.min_version, max_version: spec.max_version }
}

/// Applies Kafka's rule for client software names and versions: alphanumeric, with dots and dashes allowed inside.
fn is_valid_software_field(field: &str) -> bool {
    let is_inner = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'.';
    let is_end = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_alphanumeric());
    field.bytes().all(is_inner) && is_end(field.bytes().next()) && is_end(field.bytes().last())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn software_fields_follow_kafkas_pattern() {
        for good in ["a", "apache-kafka-java", "4.3.1", "a-b.c"] {
            assert!(is_valid_software_field(good), "{good}");
        }
        for bad in ["", "-a", "a-", "a b", ".", "é"] {
            assert!(!is_valid_software_field(bad), "{bad}");
        }
    }
}
