//! The `configs` check: finds dynamic broker settings that are stored, but have no effect, and access settings that
//! differ among the nodes.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};

use super::{Finding, access_settings};
use crate::configs::{BrokerSettings, Resource, Source, ignored_reason};
use crate::probe::{Operations, is_chronik};
use crate::text::shell_quote;

pub(crate) const CHECK: &str = "configs";
/// The maximum number of findings.
const FINDINGS_MAX: usize = 50;

/// Returns `None` if no node describes its settings, unless the user has named the check.
pub(crate) fn check(
    client: &Client,
    operations: Operations,
    settings: &LazyCell<BrokerSettings, impl FnOnce() -> BrokerSettings>,
    is_named: bool,
    deadline: Deadline,
) -> Option<Vec<Finding>> {
    // A denied request would be written to the audit log.
    if !is_named && !operations.may_describe_configs() {
        return None;
    }
    match is_chronik(client, deadline) {
        Ok(is_chronik) if !settings.0.is_empty() => Some(findings(settings, is_chronik)),
        Ok(_) | Err(_) => is_named.then(|| {
            let sentence =
                "no node has described its settings; this requires DESCRIBE_CONFIGS on the cluster";
            vec![Finding::warning(CHECK, sentence)]
        }),
    }
}

fn findings(settings: &BrokerSettings, is_chronik: bool) -> Vec<Finding> {
    let mut stored = BTreeMap::new();
    for (node, configs) in &settings.0 {
        for config in configs.iter().filter(|it| matches!(it.source, Source::Node | Source::Cluster)) {
            let node = (config.source == Source::Node).then_some(*node);
            stored.insert((config.name.as_str(), node), config.value.as_deref().unwrap_or_default());
        }
    }
    let findings = stored.into_iter().filter_map(|((name, node), value)| {
        let resource = node.map_or(Resource::AllNodes, Resource::Node).display_name();
        let sentence = |reason: &str| format!("{name} is set for {resource}, but has no effect: {reason}");
        let unknown = settings.unknown(name).filter(|it| is_chronik || !it.may_be_of_plugin);
        let finding = match unknown.map(|it| it.reason).or_else(|| settings.unknown_listener(name)) {
            Some(reason) => Finding::warning(CHECK, sentence(&reason)),
            None => Finding::note(CHECK, sentence(ignored_reason(name, value).filter(|_| is_chronik)?)),
        };
        let option = node.map_or_default(|node| format!(" --node {node}"));
        Some(finding.advise(format!("chronik config unset {}{option}", shell_quote(name))))
    });
    access_settings::check(settings).into_iter().chain(findings).take(FINDINGS_MAX).collect()
}
