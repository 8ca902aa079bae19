//! Events of the cluster with their causes, as its nodes have them in their logs.

use chronik_client::{Client, Deadline};
use serde::{Deserialize, Serialize};

use crate::error::AdminError;
use crate::ports::gather;

/// Something that has happened.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Event {
    /// When, by the clock of the node that tells it.
    pub time: String,
    /// The node that tells it.
    pub node: i32,
    /// How it counts among the node's events.
    pub number: u64,
    /// Whether the node has logged the event as a warning.
    pub is_warning: bool,
    /// The group or topic that it is about, where it is about one alone.
    pub about: Option<String>,
    /// Whether `about` names a group, and not a topic.
    #[serde(default)]
    pub is_about_group: bool,
    /// The event and its cause, in words.
    pub text: String,
}

/// What nodes tell of their events.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Events {
    /// The events, the oldest first.
    pub events: Vec<Event>,
    /// Sentences about nodes that do not tell theirs.
    #[serde(default)]
    pub missing: Vec<String>,
}

impl Event {
    /// Whether it has to do with something of that name.
    pub fn mentions(&self, name: &str) -> bool {
        let is_part = |char: char| char.is_alphanumeric() || "._".contains(char);
        self.about.as_deref() == Some(name)
            || self.text.match_indices(name).any(|(place, _)| {
                let before = self.text.get(..place).and_then(|before| before.chars().next_back());
                let after = self.text.get(place + name.len()..).and_then(|after| after.chars().next());
                !before.is_some_and(|char| is_part(char) || char == '-') && !after.is_some_and(is_part)
            })
    }
}

/// Asks all nodes for their newest events.
pub fn events(client: &Client, deadline: Deadline) -> Result<Events, AdminError> {
    events_by_query(client, "", deadline)
}

/// The same, narrowed down by the nodes: `query` is such as `&about=orders&limit=300`.
pub fn events_by_query(client: &Client, query: &str, deadline: Deadline) -> Result<Events, AdminError> {
    let (told, missing) =
        gather::<Events>(client, &format!("/api/v1/events?own=1{query}"), "events", deadline)?;
    let mut events: Vec<Event> = told.into_iter().flat_map(|node| node.events).collect();
    events.sort();
    Ok(Events { events, missing })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_found_as_words() {
        let event = |about: Option<&str>, text: &str| Event {
            time: String::new(),
            node: 1,
            number: 1,
            is_warning: false,
            about: about.map(ToOwned::to_owned),
            is_about_group: false,
            text: text.to_owned(),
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
