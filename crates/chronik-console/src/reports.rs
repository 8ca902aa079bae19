//! Events and clients: what the nodes tell by their HTTP ports, and how much of it a visitor is shown.
//!
//! Kafka's protocol has no request for either, so no broker applies ACLs to them. They are gathered with the rights of the node, and
//! cut down here by what the brokers say of the visitor's rights.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{
    Clients, Event, Events, Layout, NodeClients, Operations, Snapshot, clients, cluster_operations,
    events_by_query, summarize_clients,
};
use chronik_client::{Client, Deadline};

use crate::answer::Answer;
use crate::collector::Collector;
use crate::query::{Query, encode};
use crate::schedule::Interest;

/// How long the other nodes may take.
const ANSWERS_MAX: Duration = Duration::from_millis(1_500);
/// How long one of them may be silent when the others have answered.
const STRAGGLER_MAX: Duration = Duration::from_millis(700);
/// Events of one answer: the newest.
const EVENTS_MAX: usize = 300;
/// Clients of one answer: those with most connections.
const CLIENTS_MAX: usize = 200;

/// Who asks.
pub(crate) struct Reports<'a> {
    /// Asks with the rights of the node.
    pub(crate) node: &'a Arc<Collector>,
    /// The principal of a visitor who has logged in, and what asks with that visitor's rights.
    pub(crate) visitor: Option<(&'a str, &'a Arc<Collector>)>,
}

impl Reports<'_> {
    /// With `own` the events of this node alone, the oldest first; with `about` those that mention a name.
    pub(crate) fn events(&self, query: &Query) -> Result<Answer, String> {
        let limited = self.visitor_without(|rights| rights.may_describe() && rights.may_describe_configs());
        let picture = limited.map(|(_, collector)| collector.picture(Interest::Nodes)).transpose()?;
        let (is_own, about) = (query.get("own").is_some(), query.get("about"));
        let mut all =
            Events { events: self.node.surroundings().events().unwrap_or_default(), missing: Vec::new() };
        if !is_own {
            let named = about.map(|name| format!("&about={}", encode(name))).unwrap_or_default();
            let narrowed = if picture.is_none() { format!("{named}&limit={EVENTS_MAX}") } else { named };
            match self.gather(|client, deadline| events_by_query(client, &narrowed, deadline)) {
                Ok(told) => {
                    let Events { events, missing } = told.unwrap_or_default();
                    all.events.extend(events);
                    all.missing = missing;
                }
                Err(reason) if all.events.is_empty() => {
                    return Err(format!("There are no events: {reason}."));
                }
                // Without the cluster there is still what this node has seen.
                Err(reason) => all.missing.push(reason),
            }
        }
        all.events.retain(|event| about.is_none_or(|name| event.mentions(name)));
        if let Some(picture) = picture {
            all.events.retain(|event| is_shown(event, &picture.snapshot));
            all.missing
                .push("Events of the whole cluster need DESCRIBE and DESCRIBE_CONFIGS on it".to_owned());
        }
        all.events.sort();
        all.events.dedup();
        let limit = if is_own { query.number("limit")?.unwrap_or(usize::MAX) } else { EVENTS_MAX };
        all.events.drain(..all.events.len().saturating_sub(limit));
        if !is_own {
            all.events.reverse();
        }
        Ok(Answer::json(&all))
    }

    /// With `own` the connections of this node alone.
    pub(crate) fn clients(&self, query: &Query) -> Result<Answer, String> {
        let only = self.visitor_without(Operations::may_describe).map(|(principal, _)| principal);
        let is_shown = |user: &str| only.is_none_or(|only| only == user);
        let own = || self.node.surroundings().clients().unwrap_or_default().into_iter();
        if query.get("own").is_some() {
            let connections = own().filter(|connection| is_shown(&connection.user)).collect();
            return Ok(Answer::json(&NodeClients { connections }));
        }
        let told =
            self.gather(clients).map_err(|reason| format!("Who is connected is not known: {reason}."))?;
        let mut found =
            told.unwrap_or_else(|| Clients { clients: summarize_clients(own()), missing: Vec::new() });
        found.clients.retain(|client| is_shown(&client.user));
        found.clients.truncate(CLIENTS_MAX);
        found
            .missing
            .extend(only.map(|_| "The clients of other users need DESCRIBE on the cluster".to_owned()));
        Ok(Answer::json(&found))
    }

    /// The visitor, unless a broker confirms these rights on the cluster.
    fn visitor_without(&self, has_rights: fn(Operations) -> bool) -> Option<(&str, &Arc<Collector>)> {
        self.visitor.filter(|(_, collector)| {
            let ask = |client| cluster_operations(&client, Deadline::after(ANSWERS_MAX));
            !collector.client().ok().and_then(ask).is_some_and(has_rights)
        })
    }

    /// Asks all nodes; `None` where the node of this console is the only one.
    fn gather<T>(
        &self,
        ask: impl FnOnce(&Client, Deadline) -> Result<T, chronik_admin::AdminError>,
    ) -> Result<Option<T>, String> {
        let client = self.node.client()?;
        let deadline = Deadline::after(ANSWERS_MAX).with_stragglers(STRAGGLER_MAX);
        let told = Layout::of(&client, [""; 0], deadline).and_then(|layout| {
            let has_others = layout.nodes.iter().any(|node| Some(node.id) != self.node.node());
            has_others.then(|| ask(&client, deadline)).transpose()
        });
        told.map_err(|error| error.to_string())
    }
}

/// Whether an event is about a group or a topic of a visitor's snapshot.
fn is_shown(event: &Event, snapshot: &Snapshot) -> bool {
    event.about.as_deref().is_some_and(|name| {
        if event.is_about_group {
            snapshot.groups.get(name).is_some()
        } else {
            snapshot.layout.topics.contains_key(name)
        }
    })
}
