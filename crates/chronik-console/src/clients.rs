//! Who is connected: to all nodes, or to this one for another that asks.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{NodeClients, clients};
use chronik_client::Deadline;

use crate::answer::Answer;
use crate::collector::Collector;
use crate::query::Query;

/// How long the other nodes may take.
const ANSWERS_MAX: Duration = Duration::from_millis(1_500);
/// Clients of one answer: those with most connections.
const SHOWN_MAX: usize = 200;

/// With `own` the connections of this node alone.
pub(crate) fn answer(collector: &Arc<Collector>, query: &Query) -> Answer {
    if query.get("own").is_some() {
        return match collector.surroundings().clients() {
            Some(connections) => Answer::json(&NodeClients { connections }),
            None => Answer::refusal(404, "This console belongs to no node."),
        };
    }
    let found = collector.client().and_then(|client| {
        let found = clients(&client, Deadline::after(ANSWERS_MAX));
        found.map_err(|error| format!("Who is connected is not known: {error}."))
    });
    match found {
        Ok(mut found) => {
            found.clients.truncate(SHOWN_MAX);
            Answer::json(&found)
        }
        Err(reason) => Answer::refusal(503, &reason),
    }
}
