//! Decides which tables this node writes, and when each needs a step.
//!
//! A table is visited after a change of its topic, when one of its tasks ends, and at its deadline.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::{ConfigResource, Delta, MetadataImage};
use chronik_table::{Config, Step, Topic, Writer};
use chronik_types::{MonotonicMs, Now, TopicId};
use futures_util::future::AbortHandle;
use parking_lot::Mutex;

use super::publish::Publishing;
use super::{Located, NodeHost, TableState, TableStatus, Tables};
use crate::budget::Budget;
use crate::config::TABLE_MODE;

/// How often the read cache expires its items, and the end of a hold is noticed.
const TICK_MS: u64 = 500;

#[derive(Default)]
pub(super) struct Schedule {
    /// By the ids of their topics, like the other fields.
    pub(super) tables: BTreeMap<TopicId, Arc<Table>>,
    changed: BTreeSet<TopicId>,
    deadlines: BTreeSet<(MonotonicMs, TopicId)>,
    /// The tables to visit after the hold.
    held: BTreeSet<TopicId>,
    has_visited_all: bool,
    next_tick: MonotonicMs,
}

/// A table that this node writes. It is replaced if its leader epoch, generation or layout changes.
pub(super) struct Table {
    pub(super) topic_id: TopicId,
    pub(super) host: Arc<NodeHost>,
    /// Held by the step or the rebuild that is running.
    pub(super) turn: Arc<Budget>,
    /// Never locked together with the schedule.
    pub(super) live: Mutex<Live>,
}

#[derive(Default)]
pub(super) struct Live {
    pub(super) status: TableStatus,
    /// `None` before the first step, and during each.
    pub(super) writer: Option<Writer>,
    /// Cancels the step that is queued or running.
    pub(super) step: Option<AbortHandle>,
    /// `None` if a step is due in any case.
    pub(super) next: Option<Step>,
    pub(super) not_before: MonotonicMs,
    /// The failed steps since the last successful one.
    pub(super) retry_count: u32,
    pub(super) was_slow: bool,
    pub(super) lag_since: Option<MonotonicMs>,
    pub(super) publishing: Publishing,
    /// The configs and their conflict when the last step was started.
    configs: Option<(Config, Option<String>)>,
    deadline: Option<MonotonicMs>,
}

impl Table {
    pub(super) fn cancel_step(&self) {
        self.live.lock().step.iter().for_each(AbortHandle::abort);
    }
}

impl Tables {
    /// Queues the topics that a metadata change concerns. Called on the apply thread.
    pub(crate) fn apply(&self, image: &MetadataImage, delta: &Delta, broker_configs_changed: bool) {
        let Schedule { tables, changed, .. } = &mut *self.schedule.lock();
        if tables.is_empty() && !image.is_config_in_use(TABLE_MODE) {
            return;
        }
        for resource in &delta.configs_changed {
            if let ConfigResource::Topic(name) = resource {
                changed.extend(image.topic(name).map(|topic| topic.id));
            }
        }
        changed.extend(
            delta.partitions_changed.iter().filter(|it| it.partition.get() == 0).map(|it| it.topic_id),
        );
        changed.extend(delta.topics_deleted.iter().map(|topic| topic.id));
        changed
            .extend(delta.heads_changed.iter().map(|key| key.topic_id).filter(|id| tables.contains_key(id)));
        if broker_configs_changed {
            changed.extend(tables.keys());
        }
        if !changed.is_empty() {
            self.executor.wake();
        }
    }

    /// Schedules the first [`run`](Self::run), if a topic has a table.
    pub(crate) fn start(&self) {
        if self.image().is_config_in_use(TABLE_MODE) {
            self.executor.wake();
        }
    }

    pub(super) fn visit_soon(&self, topic_id: TopicId) {
        self.schedule.lock().changed.insert(topic_id);
        self.executor.wake();
    }

    /// Runs the work that is due, and returns when to run it again.
    pub(crate) fn run(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let mut schedule = self.schedule.lock();
        let mut due = std::mem::take(&mut schedule.changed);
        while let Some(&(_, id)) = schedule.deadlines.first().filter(|(at, _)| *at <= now.monotonic) {
            schedule.deadlines.pop_first();
            due.insert(id);
        }
        if !std::mem::replace(&mut schedule.has_visited_all, true)
            && self.image().is_config_in_use(TABLE_MODE)
        {
            due.extend(self.image().topics().map(|topic| topic.id));
        }
        let is_tick = schedule.next_tick <= now.monotonic;
        if is_tick {
            schedule.next_tick = now.monotonic.plus_ms(TICK_MS);
        }
        if !schedule.held.is_empty() && self.remote.proof.hold().is_none() {
            tracing::info!("The tables of this node are no longer held");
            due.append(&mut schedule.held);
        }
        drop(schedule);
        self.reader.iter().filter(|_| is_tick).for_each(chronik_remote::Reader::tick);
        for topic_id in due {
            self.visit(now, topic_id);
        }
        let has_more = self.executor.run();
        let has_cache = self.reader.as_ref().is_some_and(|reader| 0 < reader.stats().cache_bytes);
        let schedule = self.schedule.lock();
        if has_more || !schedule.changed.is_empty() {
            return Some(now.monotonic);
        }
        let tick = (has_cache || !schedule.tables.is_empty()).then_some(schedule.next_tick);
        schedule.deadlines.first().map(|(at, _)| *at).into_iter().chain(tick).min()
    }

    /// Adds, replaces or removes a topic's table, and starts the tasks that are due.
    pub(super) fn visit(self: &Arc<Self>, now: Now, topic_id: TopicId) {
        let (image, values) = (self.image(), self.cluster.configs.values());
        let located = Located::by_topic(&image, topic_id);
        let leads = located.partition().is_some_and(|first| first.leader == Some(self.cluster.node_id()));
        let source = leads.then(|| located.source(&values)).flatten();
        let mut known = self.schedule.lock().tables.get(&topic_id).cloned();
        if let Some(at) = known.as_ref().and_then(|table| table.live.lock().deadline.take()) {
            self.schedule.lock().deadlines.remove(&(at, topic_id));
        }
        if let Some(former) = known.take_if(|table| source.is_none() || !table.host.is_current(&image)) {
            former.cancel_step();
            if located.config(&values).is_none() {
                let state = if located.topic.is_some() { TableState::Off } else { TableState::Deleted };
                former.live.lock().status.change(now, state, None);
            }
            let mut schedule = self.schedule.lock();
            schedule.tables.remove(&topic_id);
            schedule.held.remove(&topic_id);
        }
        let Some(source) = source else { return };
        let table = known.unwrap_or_else(|| {
            let status =
                TableStatus { id: located.id, topic: Arc::clone(&source.name), ..TableStatus::default() };
            let (host, live) = (NodeHost::new(self, &image, located.id), Live { status, ..Live::default() });
            let table = Arc::new(Table { topic_id, host, turn: Budget::new(1), live: Mutex::new(live) });
            self.schedule.lock().tables.insert(topic_id, Arc::clone(&table));
            // Until now, `apply` has ignored the changes of its topic.
            self.visit_soon(topic_id);
            table
        });
        let hold = self.remote.proof.hold();
        let deadline = self.start_due(now, &table, &source, located.conflict(&values), hold.is_some());
        let mut schedule = self.schedule.lock();
        schedule.deadlines.extend(deadline.map(|at| (at, topic_id)));
        if let Some(hold) = hold
            && schedule.held.insert(topic_id)
            && schedule.held.len() == 1
        {
            tracing::info!("The tables of this node are held: {hold}");
        }
    }

    /// Returns the time of the next visit.
    fn start_due(
        self: &Arc<Self>,
        now: Now,
        table: &Arc<Table>,
        source: &Topic,
        conflict: Option<String>,
        is_held: bool,
    ) -> Option<MonotonicMs> {
        let live = &mut *table.live.lock();
        live.status.commit_interval_ms = source.config.commit_interval_ms;
        live.status.lag_offsets = live.status.summary.as_ref().map_or(0, |it| it.progress.lag(source));
        live.lag_since = (0 < live.status.lag_offsets).then(|| live.lag_since.unwrap_or(now.monotonic));
        let configs = Some((source.config, conflict.clone()));
        if live.step.is_none() && live.configs != configs {
            (live.configs, live.next, live.not_before) = (configs, None, now.monotonic);
        }
        if conflict.is_some() {
            live.status.change(now, TableState::Paused, conflict);
            live.next = None;
            return None;
        }
        if is_held {
            return None;
        }
        let publish_at = self.publish_if_due(now.monotonic, table, live);
        let wanted_at = live.next.map_or(now.monotonic, |next| match live.lag_since {
            Some(_) => next.append_at.min(next.maintain_at),
            None => next.maintain_at,
        });
        let mut step_at = live.step.is_none().then_some(wanted_at.max(live.not_before));
        if step_at.take_if(|at| *at <= now.monotonic).is_some() {
            self.start_step(table, live, source);
        }
        live.deadline = step_at.into_iter().chain(publish_at).min();
        live.deadline
    }

    /// The tables that this node writes.
    pub fn statuses(&self) -> Vec<TableStatus> {
        let tables: Vec<_> = self.schedule.lock().tables.values().cloned().collect();
        let (now, hold) = (self.remote.now(), self.remote.proof.hold());
        let status = |table: &Arc<Table>| {
            let live = table.live.lock();
            let lag_ms = live.lag_since.map_or(0, |since| now.monotonic.since_ms(since));
            let mut status = TableStatus { lag_ms, ..live.status.clone() };
            if let Some(hold) = hold.as_ref().filter(|_| status.state != TableState::Paused) {
                (status.state, status.last_error) =
                    (TableState::Held, Some((hold.to_string(), now.wall.get())));
            }
            status
        };
        tables.iter().map(status).collect()
    }
}
