//! Ignores harmful config values that earlier versions stored, and warns of stored values that do not apply.
//!
//! Earlier versions accepted some dynamic broker configs that Kafka rejects, so they may be in an upgraded cluster's
//! metadata log. `log.retention.ms=0` would empty every topic, and `max.connections.per.ip=0` would block all
//! connections, including the one needed to undo it. Such a value is treated as unset, with a warning.

use std::borrow::Cow;
use std::sync::Arc;

use chronik_metadata::{ConfigMap, ConfigResource, MetadataImage};
use chronik_types::NodeId;

use super::is_read_by_controller;

/// The configs for which a stored 0 is ignored.
const HARMFUL_AT_ZERO: [&str; 2] = ["log.retention.ms", "max.connections.per.ip"];

pub(super) fn is_harmful(name: &str, value: &str) -> bool {
    HARMFUL_AT_ZERO.contains(&name) && value == "0"
}

/// A resource's configs without the harmful values.
pub(super) fn without_harmful(image: &MetadataImage, resource: &ConfigResource) -> Arc<ConfigMap> {
    let Some(configs) = image.configs(resource) else { return Arc::default() };
    if !configs.iter().any(|(name, value)| is_harmful(name, value)) {
        return Arc::clone(configs);
    }
    let kept = configs.iter().filter(|(name, value)| !is_harmful(name, value));
    Arc::new(kept.map(|(name, value)| (name.clone(), value.clone())).collect())
}

/// The warnings for the values that this broker ignores, always or while it is not the controller.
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
                "Ignoring the harmful stored value {value} for config {name} of {shown}; remove it with \
                 kafka-configs.sh --alter --delete-config {name}"
            ));
        }
    }
    let own = image.configs(&ConfigResource::Broker(node_id)).into_iter().flat_map(|configs| configs.keys());
    warnings.extend(own.filter(|name| is_read_by_controller(name)).map(|name| {
        format!(
            "The config {name} of broker {node_id} applies only while that broker is the controller, and then to \
             the whole cluster; remove it with 'chronik config unset {name} --node {node_id}'"
        )
    }));
    warnings
}
