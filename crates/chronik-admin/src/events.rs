//! Recent cluster events, collected from the nodes' logs.

use std::collections::BTreeSet;

use chronik_client::{Client, Deadline};
use chronik_types::log_event::RebalanceCause;
use serde::{Deserialize, Serialize};

use crate::error::AdminError;
use crate::http_port::fetch_from_all;
use crate::probe::describe_cluster;

/// How the text of a rebalance event starts on nodes that report no [`EventKind`].
const UNTYPED_REBALANCE_PREFIX: &str = "preparing to rebalance: ";

/// One event in a node's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Event {
    /// When it happened, by the clock of the reporting node.
    pub time: String,
    /// The reporting node.
    pub node: i32,
    /// Its sequence number on that node.
    pub number: u64,
    /// Whether the node logged it as a warning or an error.
    pub is_warning: bool,
    /// The group or topic that it concerns, if there is exactly one.
    pub about: Option<String>,
    /// Whether `about` is a group rather than a topic.
    #[serde(default)]
    pub is_about_group: bool,
    /// A human-readable description. Programs should use `kind` and `cause` instead.
    pub text: String,
    /// The event type. Older nodes do not report it.
    pub kind: Option<EventKind>,
    /// The cause of a rebalance.
    #[serde(default, with = "cause_label")]
    pub cause: Option<RebalanceCause>,
    /// The cause of a rebalance in detail, with member ids and the client's reason.
    pub reason: Option<String>,
    /// Whether it is a step for single partitions, which lists for people leave out by default.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_detail: bool,
}

/// The type of an [`Event`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum EventKind {
    /// A consumer group started to rebalance.
    RebalanceStarted,
    /// Any other event, including kinds that only newer nodes know.
    #[serde(other)]
    Other,
}

/// Serializes a [`RebalanceCause`] as its label.
mod cause_label {
    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use super::RebalanceCause;

    #[expect(
        clippy::ref_option,
        clippy::trivially_copy_pass_by_ref,
        reason = "serde requires this signature"
    )]
    pub(super) fn serialize<S: Serializer>(cause: &Option<RebalanceCause>, to: S) -> Result<S::Ok, S::Error> {
        cause.map(RebalanceCause::label).serialize(to)
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<RebalanceCause>, D::Error> {
        Ok(Option::<String>::deserialize(from)?.as_deref().map(RebalanceCause::from_label))
    }
}

/// The events that the nodes report.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// The events, oldest first.
    pub events: Vec<Event>,
    /// What is left out: nodes that are offline or could not be queried, and events that the user may not see.
    #[serde(default)]
    pub missing: Vec<String>,
}

impl Event {
    /// The coordinator's reason, if this event is the start of a rebalance.
    pub fn rebalance_reason(&self) -> Option<&str> {
        match self.kind {
            Some(EventKind::RebalanceStarted) => Some(self.reason.as_deref().unwrap_or(&self.text)),
            Some(EventKind::Other) => None,
            None => self.text.strip_prefix(UNTYPED_REBALANCE_PREFIX),
        }
    }

    /// Returns whether a list without details has the event, if it is filtered by `name`. The name of a topic selects its
    /// details too, but a node id does not.
    pub fn is_in_summary(&self, name: Option<&str>) -> bool {
        !self.is_detail || name.is_some_and(|name| name.parse::<i32>().is_err() && self.mentions(name))
    }

    /// Returns whether the event concerns the topic or group `name`, or has the name as a word in its text.
    pub fn mentions(&self, name: &str) -> bool {
        let is_part = |char: char| char.is_alphanumeric() || "._".contains(char);
        self.about.as_deref() == Some(name)
            || self.text.match_indices(name).any(|(index, _)| {
                let before = self.text.get(..index).and_then(|before| before.chars().next_back());
                let after = self.text.get(index + name.len()..).and_then(|after| after.chars().next());
                !before.is_some_and(|char| is_part(char) || char == '-') && !after.is_some_and(is_part)
            })
    }
}

/// Fetches the most recent events from all nodes.
pub fn events(client: &Client, deadline: Deadline) -> Result<Events, AdminError> {
    events_by_query(client, "", deadline)
}

/// Like [`events`], but each node applies a filter. `query` holds URL parameters such as `&about=orders&limit=300`.
pub fn events_by_query(client: &Client, query: &str, deadline: Deadline) -> Result<Events, AdminError> {
    let (reported, mut missing) =
        fetch_from_all::<Events>(client, &format!("/api/v1/events?own=1{query}"), "events", deadline)?;
    // The metadata may still list an offline node, which has its message then.
    let (fenced, listed) = (describe_cluster(client, deadline).fenced, client.nodes());
    let offline = fenced.into_keys().filter(|id| listed.iter().all(|node| node.id != *id));
    missing.extend(offline.map(|node| format!("node {node} is offline, so its own events are missing")));
    missing.extend(reported.iter().flat_map(|node| &node.missing).cloned().collect::<BTreeSet<_>>());
    let mut events: Vec<Event> = reported.into_iter().flat_map(|node| node.events).collect();
    events.sort();
    Ok(Events { events, missing })
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    /// Parses an event in the format of older nodes, extended by `fields`.
    fn parse(text: &str, fields: &Value) -> Event {
        let mut event =
            json!({"time": "", "node": 1, "number": 1, "is_warning": false, "about": "g", "text": text});
        event.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        serde_json::from_value(event).unwrap()
    }

    #[test]
    fn typed_rebalance_is_recognized_regardless_of_its_text() {
        let fields = json!({"kind": "rebalance_started", "cause": "left", "reason": "members left: m"});
        let event = parse("reworded", &fields);
        assert_eq!(
            (event.rebalance_reason(), event.cause),
            (Some("members left: m"), Some(RebalanceCause::Left))
        );
        let written = serde_json::to_value(&event).unwrap();
        for name in ["kind", "cause", "reason"] {
            assert_eq!(written[name], fields[name]);
        }
    }

    #[test]
    fn text_identifies_a_rebalance_only_if_the_node_reports_no_kind() {
        let text = "preparing to rebalance: member m joined";
        assert_eq!(parse(text, &json!({})).rebalance_reason(), Some("member m joined"));
        assert_eq!(parse(text, &json!({"kind": "other"})).rebalance_reason(), None);
    }

    #[test]
    fn unknown_kind_and_cause_are_read_as_other() {
        let event = parse("", &json!({"kind": "future", "cause": "future"}));
        assert_eq!((event.kind, event.cause), (Some(EventKind::Other), Some(RebalanceCause::Other)));
    }

    #[test]
    fn summary_has_a_detail_only_if_it_is_filtered_by_the_topic() {
        let event = parse("ISR of orders-0 is now [1]: broker 3 is fenced", &json!({"is_detail": true}));
        let names = [None, Some("3"), Some("other"), Some("orders")];
        assert_eq!(names.map(|name| event.is_in_summary(name)), [false, false, false, true]);
        assert!(parse("Fencing broker 3", &json!({})).is_in_summary(None));
    }

    #[test]
    fn names_match_only_whole_words() {
        let event = |about: Option<&str>, text: &str| Event {
            about: about.map(ToOwned::to_owned),
            text: text.to_owned(),
            ..Event::default()
        };
        assert!(event(Some("billing"), "x").mentions("billing"));
        for (text, wanted) in [
            ("Leader of orders-0 is now 2", true),
            ("Deleted topic 'orders' for a", true),
            ("orders", true),
            ("Leader of old-orders-0 is now 2", false),
            ("Leader of orders2-0 is now 2", false),
            ("Leader of orders.eu-0 is now 2", false),
        ] {
            assert_eq!(event(None, text).mentions("orders"), wanted, "{text}");
        }
    }
}
