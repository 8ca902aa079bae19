//! The queue of audit events. Requests add to it without waiting for the disk (AUDIT-3), and one thread drains it.

use std::collections::VecDeque;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use chronik_types::{MonotonicMs, NodeId, Now};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::event::{Event, Login, OTHER, Status, header};
use super::repeats::{Period, Repeats};
use super::resources::extend;
use super::{NamedGroups, REPEAT_MS};

/// The capacity of the queue. Only changes may use its second half.
const QUEUED_BYTES_MAX: usize = 8 << 20;
/// The maximum number of events that one call writes, so that its caller can sync and reopen the file in time.
const DRAINED_MAX: usize = 1_000;
/// The time until the same data access is an event again.
const ACCESS_MS: u64 = 3_600_000;

const APPLICATION_LIFECYCLE: u32 = 6002;
const START: u32 = 3;
const STOP: u32 = 4;

/// The events of one node that wait to be written.
#[derive(Debug)]
pub struct AuditLog {
    node: NodeId,
    state: Mutex<State>,
    wake: SyncSender<()>,
}

#[derive(Debug, Default)]
struct State {
    queue: VecDeque<String>,
    queued_bytes: usize,
    repeats: Repeats,
    accesses: Repeats,
    written_count: u64,
    dropped_count: u64,
    /// The dropped events that the log has reported.
    reported_count: u64,
}

impl State {
    fn push(&mut self, now: Now, object: &str, bytes_max: usize) {
        let event = with_time(now, object);
        if self.queued_bytes + event.len() <= bytes_max {
            self.queued_bytes += event.len();
            self.queue.push_back(event);
        } else {
            self.dropped_count += 1;
        }
    }

    fn pop(&mut self) -> Option<String> {
        self.queue.pop_front().inspect(|event| self.queued_bytes -= event.len())
    }

    /// Queues the counts of the periods that end by `until`.
    fn end_periods(&mut self, now: Now, until: MonotonicMs) {
        while self.accesses.pop(until).is_some() {}
        while let Some(Period { count, objects, .. }) = self.repeats.pop(until) {
            for object in objects {
                self.push(now, &extend(&object, &format!("\"count\":{count}")), QUEUED_BYTES_MAX / 2);
            }
        }
    }
}

impl AuditLog {
    /// Creates a log with the start event. The receiver gets a message when there are events to drain.
    pub fn start(node: NodeId, now: Now) -> (Self, Receiver<()>) {
        let ((wake, woken), mut state) = (sync_channel(1), State::default());
        state.push(now, &lifecycle(START).to_string(), usize::MAX);
        (Self { node, state: Mutex::new(state), wake }, woken)
    }

    /// Queues the pending counts of repeats, and the stop event.
    pub fn stop(&self, now: Now) {
        let mut state = self.state.lock();
        state.end_periods(now, MonotonicMs(u64::MAX));
        state.push(now, &lifecycle(STOP).to_string(), usize::MAX);
    }

    /// Wakes the thread that drains the queue.
    pub fn wake(&self) {
        // If the channel is full, it wakes anyway.
        self.wake.try_send(()).ok();
    }

    /// Queues the event of a login.
    pub fn record_login(&self, now: Now, login: Login<'_>, groups: NamedGroups<'_>) {
        self.record(now, &Event::Login(login), groups);
    }

    /// Queues an event, or counts it as a repeat. Returns the end of its period, if it has one.
    pub(super) fn record(&self, now: Now, event: &Event<'_>, groups: NamedGroups<'_>) -> Option<MonotonicMs> {
        // The repeats of a data access are never written, so they are not rendered.
        let is_access = matches!(event, Event::Access { .. });
        let rendered = (!is_access).then(|| event.render(groups));
        let ends_at = now.monotonic.plus_ms(if is_access { ACCESS_MS } else { REPEAT_MS });
        let key = event.repeat_key();
        if let Some(key) = &key {
            let state = &mut *self.state.lock();
            state.end_periods(now, now.monotonic);
            let table = if is_access { &mut state.accesses } else { &mut state.repeats };
            if let Some(ends_at) = table.count(key, rendered.as_deref().unwrap_or_default(), ends_at) {
                return Some(ends_at);
            }
        }
        let is_change = matches!(event, Event::Change { status: Status::Success | Status::Unknown(_), .. });
        for object in rendered.unwrap_or_else(|| event.render(groups)) {
            self.state.lock().push(
                now,
                &object,
                if is_change { QUEUED_BYTES_MAX } else { QUEUED_BYTES_MAX / 2 },
            );
            self.wake();
        }
        key.map(|_| ends_at)
    }

    /// Passes queued lines to `write`, which may block, and returns whether it has written the whole line. Returns whether
    /// the queue is empty. Call it at least once a second, from one thread.
    pub fn drain(&self, now: Now, write: &mut dyn FnMut(&str) -> bool) -> bool {
        let mut write = |event: &str| {
            let metadata = json!({
                "version": "1.8.0", "sequence": self.counts().0 + 1, "log_provider": format!("node {}", self.node),
                "product": product(),
            });
            let is_written = write(&(extend(event, &format!("\"metadata\":{metadata}")) + "\n"));
            self.state.lock().written_count += u64::from(is_written);
            is_written
        };
        self.state.lock().end_periods(now, now.monotonic);
        let mut report_drops = true;
        for _ in 0..DRAINED_MAX {
            let (event, count) = {
                let mut state = self.state.lock();
                (state.pop(), state.dropped_count - state.reported_count)
            };
            if 0 < count && std::mem::take(&mut report_drops) && write(&with_time(now, &dropped(count))) {
                self.state.lock().reported_count += count;
            }
            let Some(event) = event else { return true };
            if !write(&event) {
                self.count_dropped(1);
            }
        }
        false
    }

    /// Counts events that the disk has lost.
    pub fn count_dropped(&self, count: u64) {
        self.state.lock().dropped_count += count;
    }

    /// The numbers of written and of dropped events.
    pub fn counts(&self) -> (u64, u64) {
        let state = self.state.lock();
        (state.written_count, state.dropped_count)
    }
}

fn with_time(now: Now, object: &str) -> String {
    extend(object, &format!("\"time\":{}", now.wall.get()))
}

fn product() -> Value {
    json!({ "name": "Chronik", "vendor_name": "Chronik" })
}

fn lifecycle(activity: u32) -> Value {
    let mut event = header(APPLICATION_LIFECYCLE, activity);
    event["app"] = product();
    event["app"]["version"] = env!("CARGO_PKG_VERSION").into();
    event
}

fn dropped(count: u64) -> String {
    let mut event = lifecycle(OTHER);
    event["activity_name"] = "Events dropped".into();
    event["count"] = count.into();
    // A failure of high severity.
    (event["status_id"], event["severity_id"]) = (2.into(), 4.into());
    event.to_string()
}
