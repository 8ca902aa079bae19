//! Serves the events, clients and uploads of the nodes, filtered by the console user's permissions.
//!
//! The Kafka protocol has no request for these, so brokers apply no ACLs to them. They are fetched from the nodes'
//! HTTP ports with the node's credentials, then filtered here by the operations that the brokers authorize for the
//! user.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{
    Clients, Event, Events, Layout, NodeClients, Operations, Snapshot, clients, cluster_operations,
    events_by_query, summarize_clients,
};
use chronik_client::{Client, Deadline};

use crate::collector::Collector;
use crate::query::{Query, encode};
use crate::response::ConsoleResponse;
use crate::schedule::Interest;

/// The timeout for the other nodes.
const REPORT_TIMEOUT: Duration = Duration::from_millis(1_500);
/// How long to wait for a node after the others have responded.
const STRAGGLER_MAX: Duration = Duration::from_millis(700);
/// The maximum number of events in a response. The newest are kept.
const EVENTS_MAX: usize = 300;
/// The maximum number of clients in a response. Those with the most connections are kept.
const CLIENTS_MAX: usize = 200;

/// The credentials with which a report is fetched and filtered.
pub(crate) struct Reports<'a> {
    /// The collector that uses the node's credentials.
    pub(crate) node: &'a Arc<Collector>,
    /// The logged-in user's principal, and the collector that acts as that user.
    pub(crate) user: Option<(&'a str, &'a Arc<Collector>)>,
}

impl Reports<'_> {
    /// Returns events. `own` selects only this node's events, oldest first. `about` selects those that mention a name.
    /// `summary` leaves out the details. `log` returns this node's log instead, if the user may see all events.
    pub(crate) fn events(&self, query: &Query) -> Result<ConsoleResponse, String> {
        let own_limit = match query.number("limit") {
            Ok(limit) => limit.unwrap_or(usize::MAX),
            Err(reason) => return Ok(ConsoleResponse::error(400, &reason)),
        };
        let limited = self.restricted_user(Operations::may_describe_events);
        if limited.is_none() && query.get("log").is_some() {
            return Ok(ConsoleResponse::json(&Events {
                events: self.node.host().log(),
                missing: Vec::new(),
            }));
        }
        let view = limited.map(|(_, collector)| collector.view(Interest::Nodes)).transpose()?;
        let (is_own, about) = (query.get("own").is_some(), query.get("about"));
        let is_summary = query.get("summary").is_some();
        let mut all = Events { events: self.node.host().events().unwrap_or_default(), missing: Vec::new() };
        if !is_own {
            let named = about.map_or_default(|name| format!("&about={}", encode(name)));
            let named = if is_summary { named + "&summary=1" } else { named };
            let narrowed = if view.is_none() { format!("{named}&limit={EVENTS_MAX}") } else { named };
            match self.query_nodes(|client, deadline| events_by_query(client, &narrowed, deadline)) {
                Ok(fetched) => {
                    let Events { events, missing } = fetched.unwrap_or_default();
                    all.events.extend(events);
                    all.missing = missing;
                }
                Err(reason) if all.events.is_empty() => {
                    return Err(format!("Cannot fetch events: {reason}."));
                }
                // If the cluster is unreachable, this node's own events are still available.
                Err(reason) => all.missing.push(reason),
            }
        }
        all.events.retain(|event| about.is_none_or(|name| event.mentions(name)));
        all.events.retain(|event| !is_summary || event.is_in_summary(about));
        if let Some(view) = view {
            all.events.retain(|event| is_shown(event, &view.snapshot));
            all.missing.push(
                "Viewing all cluster events requires DESCRIBE and DESCRIBE_CONFIGS on the cluster".to_owned(),
            );
        }
        all.events.sort();
        all.events.dedup();
        let limit = if is_own { own_limit } else { EVENTS_MAX };
        all.events.drain(..all.events.len().saturating_sub(limit));
        if !is_own {
            all.events.reverse();
        }
        Ok(ConsoleResponse::json(&all))
    }

    /// Returns clients. `own` selects only this node's connections.
    pub(crate) fn clients(&self, query: &Query) -> Result<ConsoleResponse, String> {
        let only = self.restricted_user(Operations::may_describe).map(|(principal, _)| principal);
        let is_shown = |principal: &str| only.is_none_or(|only| only == principal);
        let own = || self.node.host().clients().unwrap_or_default().into_iter();
        let omitted =
            only.map(|_| "Viewing other users' clients requires DESCRIBE on the cluster".to_owned());
        if query.get("own").is_some() {
            let connections = own().filter(|connection| is_shown(&connection.user)).collect();
            return Ok(ConsoleResponse::json(&NodeClients { connections, missing: Vec::from_iter(omitted) }));
        }
        let fetched =
            self.query_nodes(clients).map_err(|reason| format!("Cannot list clients: {reason}."))?;
        let mut found =
            fetched.unwrap_or_else(|| Clients { clients: summarize_clients(own()), ..Clients::default() });
        found.clients.retain(|client| is_shown(&client.user));
        if CLIENTS_MAX < found.clients.len() {
            let count = found.clients.len();
            found
                .missing
                .push(format!("These are {CLIENTS_MAX} of {count} clients; 'chronik clients' lists all"));
            found.clients.truncate(CLIENTS_MAX);
        }
        found.missing.extend(omitted);
        Ok(ConsoleResponse::json(&found))
    }

    /// Returns this node's report on remote storage. `topic` adds the partitions of a topic.
    pub(crate) fn remote_storage(&self, query: &Query) -> ConsoleResponse {
        if self.restricted_user(Operations::may_describe_events).is_some() {
            let reason = "Viewing remote storage requires DESCRIBE and DESCRIBE_CONFIGS on the cluster.";
            return ConsoleResponse::error(403, reason);
        }
        ConsoleResponse::json(&self.node.host().remote_report(query.get("topic")))
    }

    /// Returns the logged-in user, unless a broker confirms that the user has these permissions on the cluster.
    fn restricted_user(&self, is_authorized: fn(Operations) -> bool) -> Option<(&str, &Arc<Collector>)> {
        self.user.filter(|(_, collector)| {
            let fetch = |client| cluster_operations(&client, Deadline::after(REPORT_TIMEOUT));
            !collector.client().ok().and_then(fetch).is_some_and(is_authorized)
        })
    }

    /// Queries all nodes. Returns `None` if this console's node is the only one.
    fn query_nodes<T>(
        &self,
        fetch: impl FnOnce(&Client, Deadline) -> Result<T, chronik_admin::AdminError>,
    ) -> Result<Option<T>, String> {
        let client = self.node.client()?;
        let deadline = Deadline::after(REPORT_TIMEOUT).with_stragglers(STRAGGLER_MAX);
        let fetched = Layout::fetch(&client, [""; 0], deadline).and_then(|layout| {
            let has_others = layout.nodes.iter().any(|node| Some(node.id) != self.node.node());
            has_others.then(|| fetch(&client, deadline)).transpose()
        });
        fetched.map_err(|error| error.to_string())
    }
}

/// Returns whether an event concerns a group or topic in the user's snapshot.
fn is_shown(event: &Event, snapshot: &Snapshot) -> bool {
    event.about.as_deref().is_some_and(|name| {
        if event.is_about_group {
            snapshot.groups.get(name).is_some()
        } else {
            snapshot.layout.topics.contains_key(name)
        }
    })
}
