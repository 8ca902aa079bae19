//! The share coordinator: the durable state of share partitions, stored in `__share_group_state` (KIP-932).
//!
//! The leader of a data partition reads a share group's state for it once, and then writes the changes. Leader epochs
//! fence a deposed leader, and state epochs a leader that has missed a reset. The topic is not compacted: a state is a
//! snapshot and the updates after it, and the log is truncated below the oldest snapshot that is still needed.

#[cfg(test)]
mod golden_tests;
mod records;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_config::{Settings, deref_to_settings};
use chronik_protocol::records::EndTxnMarker;
use chronik_share::{SharePartitionId, ShareState};
use chronik_types::{ErrorCode, MonotonicMs, Now, Offset, TimestampMs};

use crate::group::SharedCatalog;
use crate::restored::RestoredEnds;
use crate::runtime::{
    Coordinator, CoordinatorTypes, Effects, Env, IntoError, Phase, Producer, Record, Timers, WriteId, Writes,
    append_error,
};

pub use records::ShareReplayError;
use records::{Change, Stored, Update};

/// The settings and the shared state that a share coordinator gets from its broker.
#[derive(Clone, Debug, Default)]
pub struct ShareCoordinatorConfig {
    /// The broker's settings.
    pub settings: Arc<Settings>,
    /// The cluster's topics.
    pub catalog: SharedCatalog,
}

deref_to_settings!(ShareCoordinatorConfig);

/// The response to a request. Only reads and summaries return a state that matters.
pub type StateResult = Result<ShareState, ErrorCode>;

impl IntoError for StateResult {
    fn into_error(self, error: ErrorCode) -> Self {
        Err(error)
    }
}

/// Asks the broker to delete the records below this offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Prune(pub Offset);

/// The key of a timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    Write(WriteId),
    Prune,
}

impl From<WriteId> for Timer {
    fn from(write: WriteId) -> Self {
        Self::Write(write)
    }
}

/// The coordinator of one partition of `__share_group_state`.
#[derive(Clone, Debug)]
pub struct ShareCoordinator {
    phase: Phase,
    config: ShareCoordinatorConfig,
    /// The committed states, each with the offset of its snapshot.
    states: BTreeMap<SharePartitionId, (Stored, Offset)>,
    /// The uncommitted writes of each share partition, oldest first.
    uncommitted: BTreeMap<SharePartitionId, Vec<WriteId>>,
    /// The offset after the last committed record.
    end_offset: Offset,
    /// `end_offset` when the log was last pruned.
    end_offset_at_prune: Offset,
    /// The number of snapshots that pruning renewed then. A log that has grown only by these is left alone.
    renewed_count: i64,
    prunes: Vec<Prune>,
    restored_ends: RestoredEnds,
    timers: Timers<Timer>,
    writes: Writes<(SharePartitionId, Change), StateResult>,
}

impl CoordinatorTypes for ShareCoordinator {
    type Timer = Timer;
    type Changes = (SharePartitionId, Change);

    fn write_timeout_ms(config: &ShareCoordinatorConfig) -> u64 {
        config.share_coordinator_write_timeout_ms
    }
}

impl Coordinator for ShareCoordinator {
    const TOPIC: &'static str = "__share_group_state";
    const KIND: &'static str = "share partitions";
    const STATE: &'static str = "share partition states";
    type Config = ShareCoordinatorConfig;
    type Response = StateResult;
    type ReplayError = ShareReplayError;
    type ExternalAction = Prune;

    fn new(config: ShareCoordinatorConfig, _seed: u64) -> Self {
        Self {
            phase: Phase::Loading,
            config,
            states: BTreeMap::new(),
            uncommitted: BTreeMap::new(),
            end_offset: Offset(0),
            end_offset_at_prune: Offset(0),
            renewed_count: 0,
            prunes: Vec::new(),
            restored_ends: RestoredEnds::default(),
            timers: Timers::default(),
            writes: Writes::default(),
        }
    }

    fn set_config(&mut self, _now: Now, config: ShareCoordinatorConfig) {
        self.config = config;
    }

    fn set_restored_ends(&mut self, end_offsets: &[i64]) {
        self.restored_ends = RestoredEnds(end_offsets.to_vec());
    }

    fn replay(
        &mut self,
        offset: Offset,
        _producer: Option<Producer>,
        record: &Record,
    ) -> Result<(), ShareReplayError> {
        if let Some((id, mut change)) = records::read(record)? {
            if let Change::Snapshot(Stored { state, .. }) | Change::Update(Update { state, .. }) = &mut change
                && let Some(end) =
                    self.restored_ends.limit(&self.config.catalog, offset, id.topic_id, id.index)
            {
                state.truncate_to(end);
            }
            self.apply(offset, id, change);
        }
        Ok(())
    }

    /// The topic has no transactions.
    fn replay_marker(&mut self, _offset: Offset, _producer: Producer, _marker: EndTxnMarker) {}

    fn loaded(&mut self, now: Now) -> Effects<StateResult> {
        self.phase = Phase::Active;
        self.schedule_prune(now);
        self.topics_deleted(now, &BTreeSet::new())
    }

    fn unload(&mut self) -> Effects<StateResult> {
        let mut fx = Effects::default();
        let mut env = self.env(Now::default(), &mut fx);
        for mut pending in std::mem::take(&mut env.writes.pending).into_values() {
            env.fail_held(&mut pending, ErrorCode::NotCoordinator);
        }
        self.phase = Phase::Unloaded;
        self.states.clear();
        self.uncommitted.clear();
        self.prunes.clear();
        self.timers.clear();
        fx
    }

    fn committed(&mut self, now: Now, write: WriteId, first_offset: Offset) -> Effects<StateResult> {
        let mut fx = Effects::default();
        if let Some(pending) = self.writes.pending.remove(&write) {
            let (id, change) = pending.changes;
            self.end_write(&id, write);
            if let (Change::Update(_), Some((stored, _))) = (&change, self.states.get_mut(&id)) {
                stored.updated_at = now.wall;
            }
            self.apply(first_offset, id, change);
            fx.completions = pending.held;
        }
        fx
    }

    fn failed(&mut self, now: Now, write: WriteId, error: ErrorCode) -> Effects<StateResult> {
        let mut fx = Effects::default();
        let Some(mut pending) = self.writes.pending.remove(&write) else { return fx };
        self.end_write(&pending.changes.0, write);
        self.env(now, &mut fx).fail_held(&mut pending, append_error(error));
        // The partition's later responses may rely on this write, for example on its leader epoch.
        for later in self.uncommitted.get(&pending.changes.0).cloned().unwrap_or_default() {
            self.fail_responses(now, later, append_error(error), &mut fx);
        }
        fx
    }

    /// Deletes the states of all topics that no longer exist. States are keyed by topic id, so the names are not needed.
    fn topics_deleted(&mut self, now: Now, _names: &BTreeSet<String>) -> Effects<StateResult> {
        let mut fx = Effects::default();
        let is_orphan = |id: &&SharePartitionId| self.config.catalog.topic_name(id.topic_id).is_none();
        for id in self.states.keys().filter(is_orphan).cloned().collect::<Vec<_>>() {
            if self.latest(&id).is_some() && self.check_writing().is_ok() {
                self.write(now, id, Change::Delete, &mut fx);
            }
        }
        fx
    }

    fn next_deadline(&self) -> Option<MonotonicMs> {
        self.timers.next_deadline()
    }

    fn poll(&mut self, now: Now) -> Effects<StateResult> {
        let mut fx = Effects::default();
        while let Some(timer) = self.timers.pop_due(now.monotonic) {
            match timer {
                Timer::Write(write) => {
                    self.fail_responses(now, write, append_error(ErrorCode::RequestTimedOut), &mut fx);
                }
                Timer::Prune => {
                    self.schedule_prune(now);
                    fx.writes.extend(self.topics_deleted(now, &BTreeSet::new()).writes);
                    self.prune(now, &mut fx);
                }
            }
        }
        fx
    }

    fn take_external_actions(&mut self) -> Vec<Prune> {
        std::mem::take(&mut self.prunes)
    }
}

impl ShareCoordinator {
    /// The committed states, without their batches, each with the time of its last known update.
    pub fn summaries(&self) -> Vec<(SharePartitionId, ShareState, TimestampMs)> {
        self.states
            .iter()
            .map(|(id, (stored, _))| (id.clone(), stored.state.summary(), stored.updated_at))
            .collect()
    }

    /// The start offsets of the share partitions of some topics. `None` if they are not loaded.
    pub fn start_offsets(
        &self,
        is_wanted: &dyn Fn(&SharePartitionId) -> bool,
    ) -> Option<Vec<(SharePartitionId, i64)>> {
        self.phase.check_serving().ok()?;
        let wanted =
            self.states.iter().filter(|(id, (stored, _))| 0 <= stored.state.start_offset && is_wanted(id));
        Some(wanted.map(|(id, (stored, _))| (id.clone(), stored.state.start_offset)).collect())
    }

    fn env<'a>(&'a mut self, now: Now, fx: &'a mut Effects<StateResult>) -> Env<'a, Self> {
        Env { now, config: &self.config, timers: &mut self.timers, writes: &mut self.writes, fx }
    }

    /// Applies a committed record.
    fn apply(&mut self, offset: Offset, id: SharePartitionId, change: Change) {
        self.end_offset = offset.next();
        match change {
            Change::Snapshot(stored) => drop(self.states.insert(id, (stored, offset))),
            // Pruning may leave updates without their snapshot. A later snapshot or tombstone follows them.
            Change::Update(update) => {
                if let Some((stored, _)) = self.states.get_mut(&id) {
                    stored.update(&update.state);
                }
            }
            Change::Delete => drop(self.states.remove(&id)),
        }
    }

    fn write(
        &mut self,
        now: Now,
        id: SharePartitionId,
        change: Change,
        fx: &mut Effects<StateResult>,
    ) -> WriteId {
        let record = records::record(&id, &change);
        let write = self.env(now, fx).write(vec![record], (id.clone(), change));
        self.uncommitted.entry(id).or_default().push(write);
        write
    }

    fn end_write(&mut self, id: &SharePartitionId, write: WriteId) {
        self.timers.cancel(&Timer::Write(write));
        if let Some(writes) = self.uncommitted.get_mut(id) {
            writes.retain(|other| *other != write);
            if writes.is_empty() {
                self.uncommitted.remove(id);
            }
        }
    }

    /// Fails the current and future responses that wait for a write. The write may still commit.
    fn fail_responses(&mut self, now: Now, write: WriteId, error: ErrorCode, fx: &mut Effects<StateResult>) {
        let Some(mut pending) = self.writes.pending.remove(&write) else { return };
        self.env(now, fx).fail_held(&mut pending, error);
        pending.client_error = Some(error);
        self.writes.pending.insert(write, pending);
    }

    fn schedule_prune(&mut self, now: Now) {
        self.timers.schedule(
            Timer::Prune,
            now.monotonic.plus_ms(self.config.share_coordinator_state_topic_prune_interval_ms.max(1)),
        );
    }

    /// Deletes the records below the oldest needed snapshot, and renews the snapshots that were already there last time,
    /// so that an idle share partition does not hold back the log.
    fn prune(&mut self, now: Now, fx: &mut Effects<StateResult>) {
        let oldest = self.states.values().map(|(_, offset)| *offset).min().unwrap_or(self.end_offset);
        if Offset(0) < oldest {
            self.prunes.push(Prune(oldest));
        }
        let stale_before = std::mem::replace(&mut self.end_offset_at_prune, self.end_offset);
        if self.end_offset.get() - stale_before.get() <= std::mem::take(&mut self.renewed_count) {
            return;
        }
        let stale = self.states.iter().filter(|(_, (_, offset))| *offset < stale_before);
        for id in stale.map(|(id, _)| id.clone()).collect::<Vec<_>>() {
            let Some(stored) = self.latest(&id).filter(|_| self.check_writing().is_ok()) else { continue };
            let snapshot = stored.into_owned().into_next_snapshot(now);
            self.write(now, id, Change::Snapshot(snapshot), fx);
            self.renewed_count += 1;
        }
    }
}
