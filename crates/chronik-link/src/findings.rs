//! What a link cannot copy, or copies differently.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::ErrorCode;
use thiserror::Error;

use crate::{Address, LinkError, describe_error};

/// The maximum number of topics or groups that one warning names.
const NAMES_MAX: usize = 20;
/// The topics in which schema registries keep their schemas by default.
const SCHEMA_TOPICS: [&str; 2] = ["_schemas", "kafkasql-journal"];
const EXCLUDE: &str = "leave it out with --exclude-topics";

/// A finding about a topic, a group or the whole source.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[expect(missing_docs, reason = "each message documents its variant")]
pub enum Finding {
    #[error("already exists here, and is not mirrored; delete it here, or {EXCLUDE}")]
    Exists,
    #[error("cannot be created here: {0}; correct that, or {EXCLUDE}")]
    Creation(String),
    #[error("cannot get more partitions: {0}")]
    Growth(String),
    #[error("the configs cannot be read: {0}")]
    UnreadableConfigs(LinkError),
    #[error("the records cannot be read: {}", describe_error(*.0))]
    UnreadableRecords(i16),
    #[error("the configs are not copied; allow the link's user DescribeConfigs on the group")]
    GroupConfigsDenied,
    #[error("No group offsets are copied; allow the link's user Describe on the groups, or use --groups ''")]
    GroupsDenied,
    #[error("Cannot copy from broker {id} at its advertised address {}:{}: {cause}", .address.0, .address.1)]
    Broker { id: i32, address: Address, cause: Box<LinkError> },
    #[error("No topic of the source matches --topics, or the link's user may describe none")]
    NoTopics,

    #[error("was deleted here, and is not copied; name it in `chronik link resume` to copy it again")]
    Deleted,
    #[error("is excluded, but stays a mirror; delete it here to stop copying it")]
    StillMirrored,
    #[error(
        "is not mirrored, but has a schema registry's schemas, which consumers may need; mirror it, or move them"
    )]
    OmittedSchemas,
    #[error(
        "has fewer replicas: a replication factor of {here} here, but {there} at the source; add nodes, or reassign \
         its partitions"
    )]
    FewerReplicas { here: usize, there: usize },
    #[error("the dead-letter topic '{0}' does not exist here; mirror or create it")]
    NoDeadLetterTopic(String),
    #[error(
        "the dead-letter topic '{0}' is not promoted, and accepts no records; promote it before the group moves"
    )]
    ReadOnlyDeadLetterTopic(String),
    #[error(
        "the dead-letter topic '{topic}' lacks the prefix '{prefix}'; set errors.deadletterqueue.topic.name.prefix as \
         at the source"
    )]
    DeadLetterPrefix { topic: String, prefix: String },
    /// A config differs from the source's.
    #[error("{0}")]
    Config(String),
}

impl Finding {
    /// Whether something that was requested cannot be copied, which fails a dry run.
    pub const fn is_blocking(&self) -> bool {
        matches!(
            self,
            Self::Exists
                | Self::Creation(_)
                | Self::Growth(_)
                | Self::UnreadableConfigs(_)
                | Self::UnreadableRecords(_)
                | Self::GroupConfigsDenied
                | Self::GroupsDenied
                | Self::Broker { .. }
                | Self::NoTopics
        )
    }

    /// The finding about a topic that the link does not select.
    pub fn of_omitted(topic: &str) -> Option<Self> {
        SCHEMA_TOPICS.contains(&topic).then_some(Self::OmittedSchemas)
    }

    /// The finding from the error code of a fetch beyond a partition's end. A leader change is none.
    pub fn of_probe(code: i16) -> Option<Self> {
        let harmless = [
            ErrorCode::None,
            ErrorCode::OffsetOutOfRange,
            ErrorCode::NotLeaderOrFollower,
            ErrorCode::UnknownTopicOrPartition,
        ];
        harmless.iter().all(|it| it.code() != code).then_some(Self::UnreadableRecords(code))
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Line {
    /// Blocking findings come first, because a list of warnings may be cut off.
    is_tolerable: bool,
    /// `Topic`, `Group`, or empty for the whole source.
    noun: &'static str,
    text: String,
}

/// Findings, each with the topics or groups that it applies to. A broker default gives all of them the same one.
#[derive(Debug, Default)]
pub struct Findings(BTreeMap<Line, BTreeSet<String>>);

impl Findings {
    /// Adds findings about a topic.
    pub fn topic(&mut self, name: &str, findings: impl IntoIterator<Item = Finding>) {
        findings.into_iter().for_each(|it| self.add("Topic", name, &it));
    }

    /// Adds findings about a group.
    pub fn group(&mut self, id: &str, findings: impl IntoIterator<Item = Finding>) {
        findings.into_iter().for_each(|it| self.add("Group", id, &it));
    }

    /// Adds a finding about the whole source.
    pub fn source(&mut self, finding: &Finding) {
        self.add("", "", finding);
    }

    fn add(&mut self, noun: &'static str, name: &str, finding: &Finding) {
        let line = Line { is_tolerable: !finding.is_blocking(), noun, text: finding.to_string() };
        self.0.entry(line).or_default().insert(name.to_owned());
    }

    /// One warning for each finding.
    pub fn warnings(&self) -> Vec<String> {
        self.0.iter().map(warning).collect()
    }

    /// Fails with all blocking findings, if there are any.
    pub fn check(&self) -> Result<(), LinkError> {
        let causes: Vec<_> =
            self.0.iter().filter(|(line, _)| !line.is_tolerable).take(NAMES_MAX).map(warning).collect();
        if causes.is_empty() { Ok(()) } else { Err(LinkError::Uncopyable(causes)) }
    }
}

fn warning((Line { noun, text, .. }, names): (&Line, &BTreeSet<String>)) -> String {
    let shown = names.iter().take(NAMES_MAX).map(String::as_str).collect::<Vec<_>>().join("', '");
    match names.len() {
        _ if noun.is_empty() => text.clone(),
        1 => format!("{noun} '{shown}': {text}"),
        2..=NAMES_MAX => format!("{noun}s '{shown}': {text}"),
        count => format!("{noun}s '{shown}' and {} more: {text}", count - NAMES_MAX),
    }
}

/// Whether a stored warning may concern one of these sorted topics. Missing schemas concern all.
pub fn may_concern(warning: &str, topics: &[String]) -> bool {
    let subject = warning.split_once(": ").map_or(warning, |(subject, _)| subject);
    let is_meant =
        |name: &str| SCHEMA_TOPICS.contains(&name) || topics.binary_search_by(|it| (**it).cmp(name)).is_ok();
    !subject.ends_with('\'') || subject.split('\'').skip(1).step_by(2).any(is_meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_findings_share_a_warning_and_only_blocking_ones_fail() {
        let mut findings = Findings::default();
        for number in 100..200 {
            findings.topic(&format!("t{number}"), [Finding::FewerReplicas { here: 1, there: 3 }]);
        }
        findings.topic("_schemas", Finding::of_omitted("_schemas"));
        findings.topic("other", Finding::of_omitted("other"));
        assert_eq!(findings.check(), Ok(()));
        findings.topic("a", [Finding::Exists]);
        findings.topic("b", [Finding::Exists]);
        let warnings = findings.warnings();
        assert_eq!(
            findings.check(),
            Err(LinkError::Uncopyable(vec![format!("Topics 'a', 'b': {}", Finding::Exists)]))
        );
        for (topic, expected) in [("b", [true, true, true]), ("t199", [false, true, true])] {
            let found: Vec<_> = warnings.iter().map(|it| may_concern(it, &[topic.to_owned()])).collect();
            assert_eq!(found, expected, "{warnings:?}");
        }
    }

    #[test]
    fn probe_fails_for_lasting_errors_only() {
        for (error, fails) in [
            (ErrorCode::OffsetOutOfRange, false),
            (ErrorCode::NotLeaderOrFollower, false),
            (ErrorCode::TopicAuthorizationFailed, true),
            (ErrorCode::KafkaStorageError, true),
        ] {
            assert_eq!(
                Finding::of_probe(error.code()).is_some_and(|it| it.is_blocking()),
                fails,
                "{error:?}"
            );
        }
    }
}
