//! Explains why a broker config cannot be changed at run time.

use super::{UpdateMode, kafka_broker_config, listener};

/// Kafka's message, followed by the remedy for those configs that Kafka would change.
pub(super) fn refusal(names: &[String]) -> String {
    let is_dynamic_in_kafka = |name: &&str| {
        listener::split(name).is_some()
            || kafka_broker_config(name).is_some_and(|kafka| kafka.update_mode != UpdateMode::ReadOnly)
    };
    let names_plugin =
        |name: &&str| name.ends_with("ssl.provider") || name.rsplit('.').next() == Some("class");
    let (plugins, fixed): (Vec<&str>, Vec<&str>) =
        names.iter().map(String::as_str).filter(is_dynamic_in_kafka).partition(names_plugin);
    let mut sentences = vec![format!("Cannot update these configs dynamically: [{}]", names.join(", "))];
    if !fixed.is_empty() {
        sentences.push(format!(
            "Chronik reads {} only at startup; change the node's settings, and restart it",
            fixed.join(", ")
        ));
    }
    if !plugins.is_empty() {
        sentences.push(format!("Chronik cannot run Java plugins; leave out {}", plugins.join(", ")));
    }
    sentences.join(". ")
}
