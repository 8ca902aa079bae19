//! Records who did what: as text under the `audit` loggers, and as OCSF events if `audit.log` is set (ADR 92).

mod event;
mod log;
mod recent_lines;
mod repeats;
mod requester;
mod resources;

use std::sync::{Arc, OnceLock};

use chronik_security::Principal;
use chronik_types::Now;

pub(crate) use event::{Activity, Event, Status};
pub use event::{Login, LoginOutcome};
pub use log::AuditLog;
pub use recent_lines::RecentLines;
pub(crate) use requester::{Logger, Requester};
pub(crate) use resources::Resources;

/// The name of a log event about single partitions, which the event list shows only on request. It is used like the names
/// in [`chronik_types::log_event`].
pub const DETAIL_EVENT: &str = "detail";

/// How long repeats of a line or an event are only counted.
pub(crate) const REPEAT_MS: u64 = 60_000;

/// Returns those of a principal's groups that an ACL or `super.users` names.
type NamedGroups<'a> = &'a dyn Fn(&Principal) -> Vec<String>;

/// The destinations of the broker's events.
#[derive(Debug, Default)]
pub(crate) struct Audit {
    pub(crate) lines: RecentLines,
    pub(crate) events: OnceLock<Arc<AuditLog>>,
    /// Each request that may outlive its connection holds a reference.
    pub(crate) detached: Arc<()>,
}

impl Audit {
    /// Whether `audit.log` is set.
    pub(crate) fn is_on(&self) -> bool {
        self.events.get().is_some()
    }

    /// Writes an event's text and its JSON.
    pub(crate) fn report(&self, now: Now, event: &Event<'_>, groups: NamedGroups<'_>) {
        event.log_text(now.monotonic, &self.lines);
        if let Some(log) = self.events.get() {
            log.record(now, event, groups);
        }
    }
}

/// Truncates client-supplied text and replaces its control characters.
pub(crate) fn sanitize(text: &str, chars_max: usize) -> String {
    text.chars().take(chars_max).map(|char| if char.is_control() { '?' } else { char }).collect()
}
