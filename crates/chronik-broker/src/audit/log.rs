//! The queue of audit events. Requests add to it without waiting for the disk (AUDIT-3), and one thread drains it.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use chronik_types::{MonotonicMs, NodeId, Now};
use parking_lot::Mutex;
use serde_json::{Value, json};

use super::event::{Event, Login, OTHER, Status, header};
use super::repeats::{Period, Repeats};
use super::resources::extend;
use super::{NamedGroups, REPEAT_MS};

/// The capacity of the queue. Changes with an unknown outcome may fill three quarters, successful ones all of it, and
/// other events half.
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
    /// The name of the node's machine.
    pub host_name: OnceLock<String>,
    /// A new node learns it when it joins.
    pub cluster_id: OnceLock<String>,
    state: Mutex<State>,
    wake: SyncSender<()>,
}

#[derive(Debug, Default)]
struct State {
    /// Each line, with the number of events that it stands for.
    queue: VecDeque<(String, u64)>,
    queued_bytes: usize,
    repeats: Repeats,
    accesses: Repeats,
    written_count: u64,
    dropped_count: u64,
    /// The dropped events that the log has reported.
    reported_count: u64,
}

impl State {
    fn push(&mut self, now: Now, object: &str, weight: u64, bytes_max: usize) {
        let event = with_time(now, object);
        if self.queued_bytes + event.len() <= bytes_max {
            self.queued_bytes += event.len();
            self.queue.push_back((event, weight));
        } else {
            self.dropped_count += weight;
        }
    }

    fn pop(&mut self) -> Option<(String, u64)> {
        self.queue.pop_front().inspect(|(event, _)| self.queued_bytes -= event.len())
    }

    /// Queues the counts of the periods that end by `until`.
    fn end_periods(&mut self, now: Now, until: MonotonicMs) {
        while self.accesses.pop(until).is_some() {}
        while let Some(Period { count, objects, .. }) = self.repeats.pop(until) {
            for object in objects.into_iter().filter(|_| 0 < count) {
                self.push(now, &extend(&object, &format!("\"count\":{count}")), count, QUEUED_BYTES_MAX / 2);
            }
        }
    }
}

impl AuditLog {
    /// Creates a log with the start event. The receiver gets a message when there are events to drain.
    pub fn start(node: NodeId, now: Now) -> (Self, Receiver<()>) {
        let ((wake, woken), mut state) = (sync_channel(1), State::default());
        state.push(now, &lifecycle(START).to_string(), 1, usize::MAX);
        (
            Self {
                node,
                host_name: OnceLock::new(),
                cluster_id: OnceLock::new(),
                state: Mutex::new(state),
                wake,
            },
            woken,
        )
    }

    /// Queues the pending counts of repeats, and the stop event.
    pub fn stop(&self, now: Now) {
        let mut state = self.state.lock();
        state.end_periods(now, MonotonicMs(u64::MAX));
        state.push(now, &lifecycle(STOP).to_string(), 1, usize::MAX);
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

    /// Queues an event, or counts it as a repeat.
    pub(super) fn record(&self, now: Now, event: &Event<'_>, groups: NamedGroups<'_>) {
        let (key, is_access) = (event.repeat_key(), matches!(event, Event::Access { .. }));
        if let Some(key) = &key {
            let mut state = self.state.lock();
            state.end_periods(now, now.monotonic);
            // The repeats of a data access are never written, and only a change's summary needs the newest data.
            let is_repeat = if is_access {
                state.accesses.count(key, &[], now.monotonic.plus_ms(ACCESS_MS))
            } else {
                !matches!(event, Event::Change { .. } | Event::Commit { .. })
                    && state.repeats.count_if_rendered(key)
            };
            if is_repeat {
                return;
            }
        }
        let (objects, ends_at) = (event.render(groups), now.monotonic.plus_ms(REPEAT_MS));
        let is_repeat = |key: String| {
            if let Event::Commit { resources, .. } = event {
                self.state.lock().repeats.count_commit(&key, &objects, resources.offsets(), ends_at)
            } else {
                self.state.lock().repeats.count(&key, &objects, ends_at)
            }
        };
        if !is_access && key.is_some_and(is_repeat) {
            return;
        }
        let bytes_max = match event {
            Event::Change { status, .. } | Event::Commit { status, .. } => match status {
                Status::Success => QUEUED_BYTES_MAX,
                Status::Unknown(_) => QUEUED_BYTES_MAX / 4 * 3,
                Status::Failure(_) => QUEUED_BYTES_MAX / 2,
            },
            Event::Login(_) | Event::Denial { .. } | Event::Access { .. } => QUEUED_BYTES_MAX / 2,
        };
        for object in objects {
            self.state.lock().push(now, &object, 1, bytes_max);
            self.wake();
        }
    }

    /// Passes queued lines to `write`, which may block, and returns whether it has written the whole line. Returns whether
    /// the queue is empty. Call it at least once a second, from one thread.
    pub fn drain(&self, now: Now, write: &mut dyn FnMut(&str) -> bool) -> bool {
        let mut write = |event: &str| {
            let mut metadata = json!({
                "version": "1.8.0", "sequence": self.counts().0 + 1, "log_provider": format!("node {}", self.node),
                "product": product(),
            });
            if let Some(id) = self.cluster_id.get() {
                metadata["tenant_uid"] = id.as_str().into();
            }
            if let Some(name) = self.host_name.get() {
                metadata["reporter"]["hostname"] = name.as_str().into();
            }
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
                let mut state = self.state.lock();
                state.reported_count += count;
                // A dropped data access must not hide its repeats.
                state.accesses = Repeats::default();
            }
            let Some((event, weight)) = event else { return true };
            if !write(&event) {
                self.count_dropped(weight);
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
