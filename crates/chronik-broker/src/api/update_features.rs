//! `UpdateFeatures` (key 57, versions 0–2): changes finalized feature levels atomically (KIP-584).

use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{
    Command, FINALIZE_ADVICE, METADATA_VERSION, MetadataImage, ProposeError, SUPPORTED_FEATURES,
    SetFeatureLevel, SupportedFeature,
};
use chronik_protocol::messages::update_features_request::FeatureUpdateKey;
use chronik_protocol::messages::update_features_response::UpdatableFeatureResult;
use chronik_protocol::messages::{UpdateFeaturesRequest, UpdateFeaturesResponse};
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

use super::fixed_features::FIXED_FEATURES;
use super::outcomes::Outcomes;
use super::upgrade;

/// The upgrade type that can only raise a level. The other types can also lower it.
const UPGRADE: i8 = 1;
/// The highest upgrade type.
const UNSAFE_DOWNGRADE: i8 = 3;
/// The first version without per-feature results.
const SINGLE_RESULT_FROM: i16 = 2;
/// The levels of `metadata.version` that changed Kafka's metadata. Kafka refuses a downgrade below one that it has reached.
const METADATA_CHANGES: [i16; 10] = [8, 11, 13, 14, 15, 17, 23, 30, 32, 33];

/// The handler of this API.
pub(super) struct UpdateFeatures;

impl Api for UpdateFeatures {
    type Request = UpdateFeaturesRequest;
    type Response = UpdateFeaturesResponse;

    const VERSIONS: (i16, i16) = (0, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(
        _request: UpdateFeaturesRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<UpdateFeaturesResponse> {
        let error_message = Some(text.to_owned());
        Some(UpdateFeaturesResponse { error_code: error.code(), error_message, ..Default::default() })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: UpdateFeaturesRequest) {
        let (version, timeout_ms) = (context.version(), request.timeout_ms);
        let names: Vec<String> =
            request.feature_updates.iter().map(|update| update.feature.clone()).collect();
        let respond = move |context: RequestContext, mut outcomes: Vec<Option<Result<(), ApiError>>>| {
            let timed_out =
                || Err(ApiError::new(ErrorCode::RequestTimedOut, "The feature update timed out."));
            let response = match outcomes.pop().flatten().unwrap_or_else(timed_out) {
                Ok(()) if version < SINGLE_RESULT_FROM => {
                    let result = |feature| UpdatableFeatureResult { feature, ..Default::default() };
                    UpdateFeaturesResponse {
                        results: names.into_iter().map(result).collect(),
                        ..Default::default()
                    }
                }
                Ok(()) => UpdateFeaturesResponse::default(),
                Err(rejection) => UpdateFeaturesResponse {
                    error_code: rejection.code.code(),
                    error_message: Some(rejection.message),
                    ..Default::default()
                },
            };
            context.reply(&response);
        };
        let outcomes = Outcomes::new(broker, context, 1, Box::new(respond));
        let pending = outcomes.clone();
        let (cluster, planner) = (Arc::clone(&broker.cluster), Arc::clone(broker));
        broker.cluster.with_fresh_image(move |image| match image {
            Ok(image) => {
                let plan =
                    move |image: &MetadataImage, _is_last| match plan(&planner, image, version, &request) {
                        Ok(commands) => Planned { commands, outcome: Ok(()) },
                        Err(rejection) => Planned { commands: Vec::new(), outcome: Err(rejection) },
                    };
                let done = move |outcome: Result<Result<(), ApiError>, ProposeError>| {
                    pending.set(0, outcome.unwrap_or_else(|error| Err(ApiError::from(&error))));
                };
                cluster.propose_planned(None, &image, Box::new(plan), Box::new(done));
            }
            Err(error) => pending.set(0, Err(ApiError::from(&error))),
        });
        outcomes.wait(timeout_ms);
    }
}

fn plan(
    broker: &Broker,
    image: &MetadataImage,
    version: i16,
    request: &UpdateFeaturesRequest,
) -> Result<Vec<Command>, ApiError> {
    let mut commands = Vec::new();
    let is_for_release = request.feature_updates.iter().any(|update| update.feature == METADATA_VERSION.name);
    // As in Kafka, the order of the request does not decide which of several errors is reported.
    let mut updates: Vec<&FeatureUpdateKey> = request.feature_updates.iter().collect();
    updates.sort_by(|one, other| one.feature.cmp(&other.feature));
    for update in updates {
        // `upgrade --release-version` names the levels of that release. Chronik may have begun above them.
        let is_reached = |feature: &SupportedFeature| {
            feature.name == update.feature
                && (1..image.feature_level(feature)).contains(&update.max_version_level)
        };
        if is_for_release && !may_lower(version, update) && SUPPORTED_FEATURES.iter().any(is_reached) {
            continue;
        }
        let command = plan_one(broker, image, version, update).map_err(|reason| {
            let message = format!(
                "The update failed for all features since the following feature had an error: {reason}"
            );
            ApiError::new(ErrorCode::InvalidUpdateVersion, message)
        })?;
        commands.extend(command);
    }
    Ok(if request.validate_only { Vec::new() } else { commands })
}

fn may_lower(version: i16, update: &FeatureUpdateKey) -> bool {
    if version == 0 { update.allow_downgrade } else { update.upgrade_type != UPGRADE }
}

/// Returns the command for one update, or `None` if the update changes nothing that is stored.
fn plan_one(
    broker: &Broker,
    image: &MetadataImage,
    version: i16,
    update: &FeatureUpdateKey,
) -> Result<Option<Command>, String> {
    let (name, level) = (&update.feature, update.max_version_level);
    let invalid = |reason: &str| format!("Invalid update version {level} for feature {name}. {reason}");
    if version > 0 && !(UPGRADE..=UNSAFE_DOWNGRADE).contains(&update.upgrade_type) {
        return Err(invalid("The controller does not support the given upgrade type."));
    }
    if level < 0 {
        return Err(invalid("A feature version cannot be less than 0."));
    }
    if name == upgrade::FORMAT_FEATURE {
        return upgrade::plan(broker, image, level.unsigned_abs().into()).map_err(|cause| invalid(&cause));
    }
    if name == METADATA_VERSION.name && level == image.feature_level(&METADATA_VERSION) {
        return Ok(None);
    }
    let feature = SUPPORTED_FEATURES.iter().chain([&METADATA_VERSION]).find(|feature| feature.name == *name);
    let Some(feature) = feature else {
        return match FIXED_FEATURES.iter().find(|fixed| fixed.name == *name) {
            Some(fixed) if fixed.level == level => Ok(None),
            Some(fixed) => {
                Err(invalid(&format!("Brokers support only version {}. {}", fixed.level, fixed.reason)))
            }
            None => Err(invalid("No broker supports this feature.")),
        };
    };
    if image.format_version() < feature.format_version {
        return Err(invalid(&format!("The cluster's data format lacks this feature. {FINALIZE_ADVICE}.")));
    }
    if !(feature.min_level..=feature.max_level).contains(&level) {
        let range = format!("Brokers support versions {} to {}.", feature.min_level, feature.max_level);
        return Err(invalid(&range));
    }
    if level < image.feature_level(feature) && !may_lower(version, update) {
        return Err(invalid(
            "Can't downgrade the version of this feature without setting the upgrade type to either safe or unsafe downgrade.",
        ));
    }
    let current = image.feature_level(feature);
    if name == METADATA_VERSION.name && METADATA_CHANGES.iter().any(|it| level < *it && *it <= current) {
        return Err(format!(
            "Unsupported metadata.version downgrade from {current} to {level}. Refusing to perform the requested \
             downgrade because it might delete metadata information."
        ));
    }
    Ok(Some(SetFeatureLevel::new(name.clone(), level).into()))
}
