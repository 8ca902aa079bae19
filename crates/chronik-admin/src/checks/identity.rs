//! The `identity` check: each node should reach its identity providers, and its settings should fit their tokens.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use chronik_client::{Client, Deadline, HttpAnswer};
use serde::Deserialize;

use super::{Finding, Subject};
use crate::configs::{BrokerSettings, Config, Source};
use crate::http_port::get_from_others;
use crate::probe::{Operations, is_chronik};
use crate::text::abbreviated_list;

pub(crate) const CHECK: &str = "identity";

/// The response of a node.
#[derive(Deserialize)]
struct Report {
    problems: Vec<Problem>,
}

#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct Problem {
    sentence: String,
    advice: String,
}

/// Returns `None` if no node is known to use an identity provider, unless the user has named the check.
pub(crate) fn check(
    client: &Client,
    operations: Operations,
    settings: &LazyCell<BrokerSettings, impl FnOnce() -> BrokerSettings>,
    is_named: bool,
    deadline: Deadline,
) -> Option<Vec<Finding>> {
    // A denied request would be written to the audit log.
    let applies = is_named
        || operations.may_describe_configs()
            && is_chronik(client, deadline).is_ok_and(|is_chronik| is_chronik)
            && settings.0.values().flatten().any(names_provider);
    if !applies {
        return None;
    }
    let (mut nodes_by_problem, mut unchecked) = (BTreeMap::<Problem, Vec<i32>>::new(), None);
    for (node, response) in get_from_others(client, None, "/identity", deadline) {
        match response.map_err(|error| error.to_string()).and_then(|it| parse(node, &it)) {
            Ok(problems) => {
                for problem in problems {
                    nodes_by_problem.entry(problem).or_default().push(node);
                }
            }
            Err(reason) => unchecked = unchecked.or(Some(reason)),
        }
    }
    let findings = nodes_by_problem.into_iter().map(|(Problem { sentence, advice }, nodes)| {
        let noun = if nodes.len() == 1 { "node" } else { "nodes" };
        let finding = Finding::warning(CHECK, format!("on {noun} {}, {sentence}", abbreviated_list(&nodes)));
        Finding { about: nodes.first().copied().map(Subject::Node), ..finding.advise(advice) }
    });
    let note = |reason| {
        Finding::note(CHECK, format!("the identity provider is not checked on every node: {reason}"))
    };
    Some(findings.chain(unchecked.map(note)).collect())
}

/// The options of Strimzi's validator are not described, but its mechanism is.
fn names_provider(config: &Config) -> bool {
    let is_named = |ending: &str| config.name.ends_with(ending) && config.source != Source::Default;
    is_named("console.oidc.issuer.url")
        || is_named("sasl.oauthbearer.jwks.endpoint.url")
        || is_named("sasl.enabled.mechanisms")
            && config.value.as_ref().is_some_and(|it| it.contains("OAUTHBEARER"))
}

fn parse(node: i32, response: &HttpAnswer) -> Result<Vec<Problem>, String> {
    match (response.status, serde_json::from_str::<Report>(&response.body)) {
        (200, Ok(report)) => Ok(report.problems),
        (200 | 404, _) => Err(format!("node {node} runs a version without this check")),
        (401, _) => Err(format!("node {node} requires a token: set CHRONIK_METRICS_TOKEN")),
        (status, _) => Err(format!("node {node} returned HTTP status {status} for /identity")),
    }
}
