//! Part of the `groups` check: finds share groups whose dead-letter queue is unusable (KIP-1191). Chronik retries
//! the records that it cannot write to it, and Kafka drops them.

use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::ApiVersionsRequest;
use chronik_types::ErrorCode;

use super::groups::{CHECK, NAMED_MAX};
use super::{Finding, Subject};
use crate::configs::{Config, Resource, describe_configs};
use crate::snapshot::Snapshot;
use crate::text::{abbreviated_list, counted, shell_quote};

/// The group config that names the topic.
const TOPIC_NAME: &str = "errors.deadletterqueue.topic.name";
/// The topic config that lets share groups write to a topic.
const ENABLE: &str = "errors.deadletterqueue.group.enable";
const PREFIX: &str = "errors.deadletterqueue.topic.name.prefix";
const AUTO_CREATE: &str = "errors.deadletterqueue.auto.create.topics.enable";
/// The level of `share.version` that enables dead-letter queues.
const SHARE_VERSION_MIN: i16 = 2;

/// The cluster's rules for dead-letter topics. Each is `None` if it is unknown, for example because of a missing ACL.
#[derive(Clone, Debug, Default)]
struct Rules {
    prefix: Option<String>,
    creates_topics: Option<bool>,
    share_version: Option<i16>,
}

/// The state of a dead-letter topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TopicState {
    Enabled,
    NotEnabled,
    Missing,
    InvalidName,
    Unknown,
}

/// Sends at most four requests, however many share groups there are.
pub(super) fn check(client: &Client, snapshot: &Snapshot, deadline: Deadline) -> Vec<Finding> {
    let ids =
        || snapshot.groups.groups.iter().filter(|group| group.is_share()).map(|group| group.id.as_str());
    let resources: Vec<Resource> = ids().map(|id| Resource::Group(id.to_owned())).collect();
    let described = describe_configs(client, &resources, Some(&[TOPIC_NAME]), deadline).unwrap_or_default();
    let mut groups_by_topic: BTreeMap<String, Vec<&str>> = BTreeMap::new();
    for (id, configs) in ids().zip(described) {
        if let Some(topic) = value(&configs.unwrap_or_default(), TOPIC_NAME).filter(|name| !name.is_empty()) {
            groups_by_topic.entry(topic.to_owned()).or_default().push(id);
        }
    }
    if groups_by_topic.is_empty() {
        return Vec::new();
    }
    let rules = Rules::fetch(client, snapshot, deadline);
    let topics: Vec<Resource> = groups_by_topic.keys().cloned().map(Resource::Topic).collect();
    let described = describe_configs(client, &topics, Some(&[ENABLE]), deadline).unwrap_or_default();
    let findings = groups_by_topic
        .iter()
        .zip(described)
        .filter_map(|((topic, groups), configs)| rules.finding(groups, topic, TopicState::read(&configs)));
    let mut findings: Vec<Finding> = findings.collect();
    if let Some(more) = findings.len().checked_sub(NAMED_MAX).filter(|more| *more > 0) {
        findings.truncate(NAMED_MAX);
        let sentence = format!("{} cannot be used either", counted(more, "more dead-letter topic"));
        findings
            .push(Finding::warning(CHECK, sentence).advise("fix those above, and run chronik doctor groups"));
    }
    findings
}

fn value<'a>(configs: &'a [Config], name: &str) -> Option<&'a str> {
    configs.iter().find(|config| config.name == name)?.value.as_deref()
}

fn is_true(value: &str) -> bool {
    value.trim().eq_ignore_ascii_case("true")
}

impl TopicState {
    fn read(configs: &Result<Vec<Config>, String>) -> Self {
        match configs.as_ref().map(|configs| value(configs, ENABLE)) {
            Ok(Some(enabled)) if is_true(enabled) => Self::Enabled,
            Ok(Some(_)) => Self::NotEnabled,
            Err(why) if why.contains(ErrorCode::UnknownTopicOrPartition.name()) => Self::Missing,
            Err(why) if why.contains(ErrorCode::InvalidTopicException.name()) => Self::InvalidName,
            Ok(None) | Err(_) => Self::Unknown,
        }
    }
}

impl Rules {
    fn fetch(client: &Client, snapshot: &Snapshot, deadline: Deadline) -> Self {
        let responding = snapshot.disks.iter().find(|(_, disks)| disks.is_ok());
        let node = responding.filter(|_| snapshot.operations.may_describe_configs());
        let configs = node.and_then(|(id, _)| {
            describe_configs(client, &[Resource::Node(*id)], Some(&[PREFIX, AUTO_CREATE]), deadline)
                .ok()?
                .pop()?
                .ok()
        });
        let configs = configs.unwrap_or_default();
        let request = ApiVersionsRequest {
            client_software_name: "chronik".to_owned(),
            client_software_version: env!("CARGO_PKG_VERSION").to_owned(),
        };
        let features = client.any(&request, deadline).map_or_default(|it| it.finalized_features);
        Self {
            prefix: value(&configs, PREFIX).map(ToOwned::to_owned),
            creates_topics: value(&configs, AUTO_CREATE).map(is_true),
            share_version: features
                .iter()
                .find(|it| it.name == "share.version")
                .map(|it| it.max_version_level),
        }
    }

    /// Reports the groups that name a topic if they cannot write to it. A wrong name comes first, because creating or
    /// enabling that topic would not help.
    fn finding(&self, groups: &[&str], topic: &str, state: TopicState) -> Option<Finding> {
        let (group, quoted) = (*groups.first()?, shell_quote(topic));
        let prefix = self.prefix.as_deref().unwrap_or_default();
        let rename = format!("chronik config set {TOPIC_NAME}={}NAME --group {}", prefix, shell_quote(group));
        let (cause, remedy) = if let Some(level) = self.share_version.filter(|it| *it < SHARE_VERSION_MIN) {
            let remedy = format!("upgrade the cluster's feature share.version to {SHARE_VERSION_MIN}");
            (format!("share.version is {level}"), remedy)
        } else if state == TopicState::InvalidName || topic.starts_with("__") {
            ("the name is invalid".to_owned(), rename)
        } else if !topic.starts_with(prefix) {
            (format!("the name does not start with '{prefix}' ({PREFIX})"), rename)
        } else if state == TopicState::Missing && self.creates_topics == Some(false) {
            let cause = "it does not exist and is not created automatically".to_owned();
            (cause, format!("chronik topic create {quoted} {ENABLE}=true --if-not-exists"))
        } else if state == TopicState::NotEnabled {
            (format!("it does not have {ENABLE}=true"), format!("chronik topic alter {quoted} {ENABLE}=true"))
        } else {
            return None;
        };
        let sentence = format!(
            "{}: rejected and undeliverable records cannot be written, because dead-letter topic {topic} is unusable: {cause}",
            abbreviated_list(groups)
        );
        Some(Finding::warning(CHECK, sentence).advise(remedy).about(Subject::Group(group.to_owned())))
    }
}

#[cfg(test)]
mod tests {
    use super::TopicState::{Enabled, InvalidName, Missing, NotEnabled, Unknown};
    use super::*;

    fn defaults() -> Rules {
        Rules { prefix: Some("dlq.".into()), creates_topics: Some(false), share_version: Some(2) }
    }

    #[test]
    fn each_cause_has_its_remedy() {
        let rename = "chronik config set errors.deadletterqueue.topic.name=dlq.NAME --group 'my jobs'";
        for (topic, state, cause, remedy) in [
            (
                "dlq.a",
                Missing,
                "is not created automatically",
                &*format!("chronik topic create dlq.a {ENABLE}=true --if-not-exists"),
            ),
            (
                "dlq.a",
                NotEnabled,
                "does not have errors.",
                &format!("chronik topic alter dlq.a {ENABLE}=true"),
            ),
            ("failed", Missing, "does not start with 'dlq.'", rename),
            ("failed", Enabled, "does not start with 'dlq.'", rename),
            ("dlq.a b", InvalidName, "the name is invalid", rename),
        ] {
            let finding = defaults().finding(&["my jobs"], topic, state).unwrap();
            assert!(finding.sentence.contains(cause), "{}", finding.sentence);
            assert_eq!(finding.advice.as_deref(), Some(remedy));
        }
        let finding =
            Rules { share_version: Some(1), ..defaults() }.finding(&["g"], "dlq.a", Enabled).unwrap();
        assert!(finding.sentence.ends_with("share.version is 1"), "{}", finding.sentence);
    }

    #[test]
    fn usable_and_unknown_topics_are_not_reported() {
        for (rules, topic, state) in [
            (defaults(), "dlq.a", Enabled),
            (defaults(), "dlq.a", Unknown),
            (Rules { creates_topics: Some(true), ..defaults() }, "dlq.a", Missing),
            (Rules { prefix: Some(String::new()), ..defaults() }, "failed", Enabled),
            (Rules::default(), "failed", Missing),
        ] {
            assert_eq!(rules.finding(&["g"], topic, state), None, "{rules:?}, {topic}, {state:?}");
        }
    }
}
