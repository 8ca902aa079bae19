//! The newest lines of this process's log that tell what has happened to the cluster, for the console and `chronik events`.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use chronik_admin::{Event, iso_time};
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

use crate::clock::Clock;

/// Events that are kept: some 400 kB.
pub const EVENTS_MAX: usize = 2_000;
/// Bytes of one event's text.
const TEXT_BYTES_MAX: usize = 1_000;
/// Modules that tell of each step where others tell the outcome.
const STEPS: [&str; 3] = [
    "chronik_broker::controller::log_lines",
    "chronik_broker::controller::initialization",
    "chronik_server::process",
];

/// How such lines of other modules begin.
const STEPS_BEGIN: [&str; 2] = ["Topic '", "Auto-creating topic"];
/// What the coordinator says where a client has given no reason for joining or leaving.
const NO_REASON: &str = "; client reason: not provided";

/// What has happened lately.
#[derive(Debug)]
pub struct RecentEvents {
    kept: Mutex<Kept>,
}

#[derive(Debug)]
struct Kept {
    events: VecDeque<Event>,
    count: u64,
}

impl RecentEvents {
    /// None yet.
    pub const fn new() -> Self {
        Self { kept: Mutex::new(Kept { events: VecDeque::new(), count: 0 }) }
    }

    /// The events, the oldest first, as those of a node.
    pub fn of_node(&self, node: i32) -> Vec<Event> {
        self.kept.lock().events.iter().map(|event| Event { node, ..event.clone() }).collect()
    }

    fn add(&self, event: Event) {
        let mut kept = self.kept.lock();
        kept.count += 1;
        let number = kept.count;
        if kept.events.len() == EVENTS_MAX {
            kept.events.pop_front();
        }
        kept.events.push_back(Event { number, ..event });
    }
}

impl Default for RecentEvents {
    fn default() -> Self {
        Self::new()
    }
}

/// Takes events out of the log.
#[derive(Debug)]
pub(crate) struct Keeper {
    pub(crate) clock: Clock,
    pub(crate) events: Arc<RecentEvents>,
}

impl<S: Subscriber> Layer<S> for Keeper {
    fn on_event(&self, event: &tracing::Event<'_>, _context: Context<'_, S>) {
        let metadata = event.metadata();
        let target = metadata.target();
        // Of the audit log, changes of topics and configs are events; log-ins, users and ACLs are not.
        let is_ours = target.starts_with("chronik_") || target.starts_with("audit::");
        if *metadata.level() > Level::INFO || !is_ours || STEPS.contains(&target) {
            return;
        }
        let mut fields = Fields::default();
        event.record(&mut fields);
        if STEPS_BEGIN.iter().any(|begin| fields.message.starts_with(begin)) {
            return;
        }
        let is_about_group = fields.is_about_group;
        let (mut text, about) = fields.into_text();
        text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        self.events.add(Event {
            time: iso_time(self.clock.now().wall).unwrap_or_default(),
            node: 0,
            number: 0,
            is_warning: *metadata.level() <= Level::WARN,
            about,
            is_about_group,
            text,
        });
    }
}

#[derive(Default)]
struct Fields {
    message: String,
    /// The group or topic.
    about: Option<String>,
    is_about_group: bool,
    /// Why it has happened, where the line tells.
    reason: Option<String>,
    /// Everything else.
    others: Vec<String>,
}

impl Fields {
    fn put(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            name @ ("group" | "topic") => {
                (self.about, self.is_about_group) = (Some(value.to_owned()), name == "group");
            }
            "reason" => self.reason = Some(value.trim_end_matches(NO_REASON).to_owned()),
            name => self.others.push(format!("{} {value}", name.replace('_', " "))),
        }
    }

    /// `preparing to rebalance: member a-1 joined`, or `group is stable (generation 4, members 2)`.
    fn into_text(self) -> (String, Option<String>) {
        let text = match (self.reason, self.others.as_slice()) {
            (Some(reason), _) => format!("{}: {reason}", self.message),
            (None, []) => self.message,
            (None, others) => format!("{} ({})", self.message, others.join(", ")),
        };
        (text, self.about)
    }
}

impl Visit for Fields {
    fn record_str(&mut self, field: &Field, value: &str) {
        self.put(field, value);
    }

    fn record_debug(&mut self, field: &Field, value: &dyn Debug) {
        self.put(field, &format!("{value:?}"));
    }
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt as _;

    use super::*;

    #[test]
    fn the_newest_are_kept_with_what_they_are_about() {
        let events = Arc::new(RecentEvents::new());
        let keeper = Keeper { clock: Clock::start(), events: Arc::clone(&events) };
        tracing::subscriber::with_default(tracing_subscriber::registry().with(keeper), || {
            tracing::info!("the first");
            tracing::debug!("a step");
            for number in 1..EVENTS_MAX {
                tracing::warn!(group = "billing", members = 2, "rebalance {number}");
            }
            tracing::info!(target: "other_crate", "not ours");
            tracing::info!("Topic 'x' not found, attempting auto-creation");
            tracing::info!("the last {}", "ö".repeat(TEXT_BYTES_MAX));
        });
        let kept = events.of_node(7);
        assert_eq!(kept.len(), EVENTS_MAX);
        let first = &kept[0];
        assert_eq!((first.node, first.number, first.is_warning), (7, 2, true), "the first is gone");
        assert_eq!(
            (first.about.as_deref(), first.text.as_str()),
            (Some("billing"), "rebalance 1 (members 2)")
        );
        let last = kept.last().unwrap();
        assert!(last.text.starts_with("the last ö") && last.text.len() <= TEXT_BYTES_MAX, "{last:?}");
    }
}
