//! Values that are stored and do harm.
//!
//! Earlier versions took broker configs at run time that Kafka refuses. They may lie in the metadata log of a cluster that is
//! upgraded, where `log.retention.ms=0` would empty every topic and `max.connections.per.ip=0` would let nobody connect, not
//! even to take it back. Such a value is passed over, as if it were not set, and the log says so.

use std::borrow::Cow;
use std::sync::Arc;

use chronik_metadata::{ConfigMap, ConfigResource, MetadataImage};
use chronik_types::NodeId;

/// Configs of which 0 is stored where it was accepted, and means ruin.
const HARMFUL_AT_ZERO: [&str; 2] = ["log.retention.ms", "max.connections.per.ip"];

fn is_harmful(name: &str, value: &str) -> bool {
    HARMFUL_AT_ZERO.contains(&name) && value == "0"
}

/// What is set on a resource, without what does harm.
pub(super) fn harmless(image: &MetadataImage, resource: &ConfigResource) -> Arc<ConfigMap> {
    let Some(configs) = image.configs(resource) else { return Arc::default() };
    if !configs.iter().any(|(name, value)| is_harmful(name, value)) {
        return Arc::clone(configs);
    }
    let kept = configs.iter().filter(|(name, value)| !is_harmful(name, value));
    Arc::new(kept.map(|(name, value)| (name.clone(), value.clone())).collect())
}

/// What is passed over on this broker, in sentences for the log.
pub(super) fn warnings(image: &MetadataImage, node_id: NodeId) -> Vec<String> {
    let resources = [
        (ConfigResource::Broker(node_id), Cow::from(format!("broker {node_id}"))),
        (ConfigResource::BrokerDefault, Cow::from("all brokers")),
    ];
    let mut warnings = Vec::new();
    for (resource, shown) in &resources {
        let configs = image.configs(resource).into_iter().flat_map(|configs| configs.iter());
        for (name, value) in configs.filter(|(name, value)| is_harmful(name, value)) {
            warnings.push(format!(
                "Config {name} of {shown} is stored as {value}, which would do harm, and is passed over; remove it with \
                 kafka-configs.sh --alter --delete-config {name}"
            ));
        }
    }
    warnings
}
