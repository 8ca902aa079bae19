//! The node's event list: recent log events that matter to the cluster, for the console and `chronik events`.
//! A second list, for the support bundle, also has the progress messages, such as the warnings of the start.
//!
//! Events are classified by name and fields ([`chronik_types::log_event`]), never by message text or module path.

use std::collections::VecDeque;
use std::fmt::Debug;
use std::sync::Arc;

use chronik_admin::{Event, EventKind, iso_time};
use chronik_broker::DETAIL_EVENT;
use chronik_net::Clock;
use chronik_types::log_event::{PROGRESS, REBALANCE_STARTED, RebalanceCause};
use parking_lot::Mutex;
use tracing::field::{Field, Visit};
use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::layer::Context;

/// The capacity of each list, which then typically takes 400 kB, and at most about 6 MB.
const EVENTS_MAX: usize = 2_000;
/// The number of messages from the start that the log never evicts.
const STARTUP_LINES: usize = 100;
/// The maximum length of an event's text, of its reason, and of the name of its group or topic.
const TEXT_BYTES_MAX: usize = 1_000;

/// A ring buffer of the newest events.
#[derive(Debug, Default)]
pub struct RecentEvents {
    buffer: Mutex<Buffer>,
    /// The events and the progress messages.
    log: Mutex<Buffer>,
}

#[derive(Debug, Default)]
struct Buffer {
    events: VecDeque<Event>,
    /// Events added since startup, including evicted ones.
    count: u64,
}

impl RecentEvents {
    /// Returns the events, oldest first, labelled with the id of this node.
    pub fn of_node(&self, node: i32) -> Vec<Event> {
        self.buffer.lock().of_node(node)
    }

    /// Like [`Self::of_node`], with the progress messages.
    pub fn log_of_node(&self, node: i32) -> Vec<Event> {
        self.log.lock().of_node(node)
    }
}

impl Buffer {
    fn of_node(&self, node: i32) -> Vec<Event> {
        self.events.iter().map(|event| Event { node, ..event.clone() }).collect()
    }

    /// Adds an event. If the list is full, it evicts the oldest one after the first `kept_count`.
    fn add(&mut self, event: Event, kept_count: usize) {
        self.count += 1;
        if self.events.len() == EVENTS_MAX {
            self.events.remove(kept_count);
        }
        self.events.push_back(Event { number: self.count, ..event });
    }
}

/// The `tracing` layer that copies log events into [`RecentEvents`].
#[derive(Debug)]
pub(crate) struct EventRecorder {
    pub(crate) clock: Clock,
    pub(crate) events: Arc<RecentEvents>,
}

impl<S: Subscriber> Layer<S> for EventRecorder {
    fn on_event(&self, event: &tracing::Event<'_>, _context: Context<'_, S>) {
        let metadata = event.metadata();
        let target = metadata.target();
        // The audit loggers below `audit::` report topic and config changes. Plain `audit` reports authentication,
        // users and ACLs, which the list must not show.
        let is_listed = target.starts_with("chronik_") || target.starts_with("audit::");
        if *metadata.level() > Level::INFO || !is_listed {
            return;
        }
        let is_rebalance = metadata.name() == REBALANCE_STARTED;
        let mut fields = Fields { is_rebalance, ..Fields::default() };
        event.record(&mut fields);
        let is_progress = metadata.name() == PROGRESS;
        if is_progress {
            // A field of the ready message has the key of the console.
            fields.others.clear();
        }
        let reason = fields.full_reason();
        let text = match (&reason, fields.others.as_slice()) {
            // `preparing to rebalance: member a-1 joined`
            (Some(reason), _) => format!("{}: {reason}", fields.message),
            (None, []) => fields.message,
            // `group is stable (generation 4, members 2)`
            (None, others) => format!("{} ({})", fields.message, others.join(", ")),
        };
        let event = Event {
            time: iso_time(self.clock.now().wall).unwrap_or_default(),
            node: 0,
            number: 0,
            is_warning: *metadata.level() <= Level::WARN,
            about: fields.about.map(truncated),
            is_about_group: fields.is_about_group,
            text: truncated(text),
            kind: Some(if is_rebalance { EventKind::RebalanceStarted } else { EventKind::Other }),
            cause: fields.cause,
            reason: reason.filter(|_| is_rebalance).map(truncated),
            is_detail: metadata.name() == DETAIL_EVENT,
        };
        if !is_progress {
            self.events.buffer.lock().add(event.clone(), 0);
        }
        self.events.log.lock().add(event, STARTUP_LINES);
    }
}

fn truncated(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
    text.shrink_to_fit();
    text
}

/// The fields of one log event.
#[derive(Default)]
struct Fields {
    is_rebalance: bool,
    message: String,
    /// The group or topic.
    about: Option<String>,
    is_about_group: bool,
    cause: Option<RebalanceCause>,
    reason: Option<String>,
    client_reason: Option<String>,
    /// The remaining fields, as `name value`.
    others: Vec<String>,
}

impl Fields {
    fn put(&mut self, field: &Field, value: &str) {
        match field.name() {
            "message" => value.clone_into(&mut self.message),
            name @ ("group" | "topic") => {
                (self.about, self.is_about_group) = (Some(value.to_owned()), name == "group");
            }
            "cause" if self.is_rebalance => self.cause = Some(RebalanceCause::from_label(value)),
            "reason" => self.reason = Some(value.to_owned()),
            "client_reason" => self.client_reason = Some(value.to_owned()),
            name => self.others.push(format!("{} {value}", name.replace('_', " "))),
        }
    }

    /// The reason, followed by the client's reason if there is one.
    fn full_reason(&self) -> Option<String> {
        let reason = self.reason.as_ref()?;
        Some(match &self.client_reason {
            Some(client_reason) => format!("{reason}; client reason: {client_reason}"),
            None => reason.clone(),
        })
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

    fn recorded(log: impl FnOnce()) -> Vec<Event> {
        let events = Arc::new(RecentEvents::default());
        let recorder = EventRecorder { clock: Clock::start(), events: Arc::clone(&events) };
        tracing::subscriber::with_default(tracing_subscriber::registry().with(recorder), log);
        events.of_node(7)
    }

    #[test]
    fn full_list_evicts_the_oldest_event() {
        let events = recorded(|| {
            tracing::info!("the first");
            tracing::debug!("a step");
            for number in 1..EVENTS_MAX {
                tracing::warn!(group = "billing", members = 2, "rebalance {number}");
            }
            tracing::info!(target: "other_crate", "not ours");
            tracing::info!(name: PROGRESS, "Topic 'x' not found, attempting auto-creation");
            tracing::info!("the last {}", "ö".repeat(TEXT_BYTES_MAX));
        });
        assert_eq!(events.len(), EVENTS_MAX);
        let first = &events[0];
        assert_eq!((first.node, first.number, first.is_warning), (7, 2, true), "the first was evicted");
        assert_eq!(
            (first.about.as_deref(), first.text.as_str()),
            (Some("billing"), "rebalance 1 (members 2)")
        );
        let last = events.last().unwrap();
        assert!(last.text.starts_with("the last ö") && last.text.len() <= TEXT_BYTES_MAX, "{last:?}");
    }

    #[test]
    fn full_log_keeps_the_start_and_has_no_fields_of_progress_messages() {
        let events = Arc::new(RecentEvents::default());
        let recorder = EventRecorder { clock: Clock::start(), events: Arc::clone(&events) };
        tracing::subscriber::with_default(tracing_subscriber::registry().with(recorder), || {
            tracing::info!(name: PROGRESS, console = "?key=secret", "Ready");
            for number in 0..EVENTS_MAX {
                tracing::info!("event {number}");
            }
        });
        let log = events.log_of_node(7);
        assert_eq!((log.len(), log[0].text.as_str()), (EVENTS_MAX, "Ready"));
        assert_eq!(log[STARTUP_LINES].number - log[STARTUP_LINES - 1].number, 2);
    }

    #[test]
    fn long_group_id_is_truncated() {
        let events = recorded(|| tracing::info!(group = "g".repeat(32_000), "group is stable"));
        assert_eq!(events[0].about.as_ref().map(String::len), Some(TEXT_BYTES_MAX));
    }

    #[test]
    fn event_name_decides_the_kind_and_wording_does_not() {
        let events = recorded(|| {
            tracing::info!(name: REBALANCE_STARTED, cause = "left", reason = "m left", client_reason = "closing", "any");
            tracing::info!(reason = "m joined", "preparing to rebalance");
            tracing::info!(cause = "disk", "Topic 'x' is offline");
        });
        let [rebalance, lookalike, topic] = events.as_slice() else { panic!("{events:?}") };
        assert_eq!(
            (rebalance.cause, &*rebalance.text),
            (Some(RebalanceCause::Left), "any: m left; client reason: closing")
        );
        assert_eq!(rebalance.rebalance_reason(), Some("m left; client reason: closing"));
        assert_eq!(lookalike.rebalance_reason(), None);
        assert_eq!((topic.cause, &*topic.text), (None, "Topic 'x' is offline (cause disk)"));
    }
}
