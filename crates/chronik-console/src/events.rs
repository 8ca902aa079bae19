//! What has happened, and why: by all nodes, or by this one for another that asks.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{Events, events};
use chronik_client::Deadline;

use crate::answer::Answer;
use crate::collector::Collector;
use crate::query::Query;

/// How long the other nodes may take.
const ANSWERS_MAX: Duration = Duration::from_millis(1_500);
/// Events of one answer: the newest.
const SHOWN_MAX: usize = 300;

/// With `own` the events of this node alone; with `about` those that mention a name.
pub(crate) fn answer(collector: &Arc<Collector>, query: &Query) -> Answer {
    let own = collector.surroundings().events();
    if query.get("own").is_some() {
        return match own {
            Some(events) => Answer::json(&Events { events, missing: Vec::new() }),
            None => Answer::refusal(404, "This console belongs to no node."),
        };
    }
    let all = collector.client().and_then(|client| {
        events(&client, Deadline::after(ANSWERS_MAX))
            .map_err(|error| format!("There are no events: {error}."))
    });
    let mut all = match (all, own) {
        (Ok(all), _) => all,
        // Without the cluster there is still what this node has seen.
        (Err(reason), Some(events)) => Events { events, missing: vec![reason] },
        (Err(reason), None) => return Answer::refusal(503, &reason),
    };
    if let Some(name) = query.get("about") {
        all.events.retain(|event| event.mentions(name));
    }
    all.events.reverse();
    all.events.truncate(SHOWN_MAX);
    Answer::json(&all)
}
