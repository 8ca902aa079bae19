//! Protects the topic that the schema registry owns from Kafka clients and from a link's overrides.

use chronik_metadata::{MetadataImage, SCHEMA_REGISTRY_MANAGED};
use chronik_types::ErrorCode;

use super::remote_rules::{BACKUP_ENABLE, SKIP_LOST};
use super::topic::RECORD_BYTES_MAX;
use super::{
    BrokerConfigs, ConfigRequest, DEAD_LETTER_TOPIC_ENABLE, PlannedConfigs, TopicOverrides, UPLOAD_FIRST,
    is_condition, resource_type,
};
use crate::api_error::ApiError;
use crate::roles::{TopicOperation, check};

/// The configs that could lose schemas or block their writes, each with the only value that it may be changed to.
pub(super) const PROTECTED: &[(&str, Option<&str>)] = &[
    ("cleanup.policy", Some("compact")),
    (DEAD_LETTER_TOPIC_ENABLE, Some("false")),
    ("flush.messages", Some("1")),
    (RECORD_BYTES_MAX, None),
    ("max.message.bytes", None),
    (BACKUP_ENABLE, Some("true")),
    (SKIP_LOST, Some("false")),
    (UPLOAD_FIRST, Some("true")),
    ("unclean.leader.election.enable", Some("false")),
];

/// Rejects the configs of a client's new topic, or of a link, if they claim a topic for the registry.
pub fn check_unmanaged(configs: &TopicOverrides) -> Result<(), ApiError> {
    if is_managed(configs) { Err(adoption_rejection()) } else { Ok(()) }
}

fn adoption_rejection() -> ApiError {
    let message = format!(
        "Cannot set {SCHEMA_REGISTRY_MANAGED}=true, because only the schema registry sets it. Omit the config; to hand \
         its topic to the registry, run `chronik schema adopt`."
    );
    ApiError::new(ErrorCode::PolicyViolation, message)
}

pub(super) fn is_managed(configs: &TopicOverrides) -> bool {
    configs.get(SCHEMA_REGISTRY_MANAGED).is_some_and(|value| value == "true")
}

/// Whether a config of a managed topic may be changed to this value. Without a value, a broker's default would apply.
pub(crate) fn is_safe_change(name: &str, value: Option<&str>) -> bool {
    name != SCHEMA_REGISTRY_MANAGED
        && PROTECTED.iter().all(|(protected, safe)| *protected != name || safe.is_some() && *safe == value)
}

impl BrokerConfigs {
    /// Like [`Self::plan`], for a Kafka client, which may neither claim a topic for the registry nor make a change
    /// that the topic's roles refuse.
    pub fn plan_for_client(
        &self,
        image: &MetadataImage,
        kind: i8,
        name: &str,
        wanted: &ConfigRequest,
    ) -> Result<PlannedConfigs, ApiError> {
        let plan = self.plan(image, kind, name, wanted)?;
        if let (resource_type::TOPIC, PlannedConfigs::Changes(changes)) = (kind, &plan) {
            for change in changes.iter().filter(|it| !is_condition(it)) {
                let (key, value) = (change.key.as_str(), change.value.as_deref());
                check(image, name, TopicOperation::SetConfig(key, value))?;
                if (key, value) == (SCHEMA_REGISTRY_MANAGED, Some("true")) {
                    return Err(adoption_rejection());
                }
            }
        }
        Ok(plan)
    }
}
