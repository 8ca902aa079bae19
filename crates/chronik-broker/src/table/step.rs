//! Runs one step of a table's writer, and records its outcome.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use chronik_metadata::{AddTable, TableImage};
use chronik_table::{Host as _, Progress, Step, Summary, TableError, Topic, versions};
use futures_util::FutureExt as _;
use futures_util::future::{AbortHandle, AbortRegistration, Abortable};

use super::schedule::{Live, Table};
use super::{Located, TableState, Tables, backoff_ms};

/// A step counts as slow if it has this much to read.
const SLOW_BYTES: u64 = 32 << 20;
/// It also does if the table's last step has taken this long.
const SLOW_MS: u64 = 10_000;
/// The pause after a step that has committed nothing, so that no table can occupy a core in vain.
const PAUSE_MS: u64 = 50;

/// The state to which a failure leads, and its cause.
pub(super) struct Stop(pub(super) TableState, pub(super) String);

impl From<TableError> for Stop {
    fn from(error: TableError) -> Self {
        let state = match error {
            TableError::Held(_) => TableState::Held,
            TableError::Paused(_) => TableState::Paused,
            // A former leader's last commit can arrive late.
            TableError::Conflict(_) => TableState::Starting,
            TableError::Remote(_)
            | TableError::Registry(_)
            | TableError::Unreadable { .. }
            | TableError::Index(_)
            | TableError::Encoding(_) => TableState::Failing,
        };
        Self(state, error.to_string())
    }
}

/// Turns a panic into a failure of this table (TABLE-4). The work owns its writer, which is then discarded.
pub(super) fn isolated<T>(
    work: impl Future<Output = Result<T, Stop>>,
) -> impl Future<Output = Result<T, Stop>> {
    let cause = "the writer has panicked; please report this as a bug, with the node's log";
    AssertUnwindSafe(Box::pin(work))
        .catch_unwind()
        .map(|result| result.unwrap_or_else(|_| Err(Stop(TableState::Failing, cause.to_owned()))))
}

/// Estimates the size of the records that a table has not read.
fn backlog_bytes(summary: Option<&Summary>, source: &Topic) -> u64 {
    summary.map_or_else(|| Progress::default().lag_bytes(source), |it| it.progress.lag_bytes(source))
}

impl Tables {
    /// Queues a step behind those of the other tables.
    pub(super) fn start_step(self: &Arc<Self>, table: &Arc<Table>, live: &mut Live, source: &Topic) {
        let (was_slow, source) = (live.was_slow || 1 < live.retry_count, source.clone());
        let (handle, cancelled) = AbortHandle::new_pair();
        live.step = Some(handle);
        let (tables, table) = (Arc::clone(self), Arc::clone(table));
        self.executor.spawn(async move {
            let is_slow = was_slow || tables.has_large_backlog(&table, &source).await;
            let _slow = if is_slow { Some(tables.slow_steps.acquire(1).await) } else { None };
            let _permits = (tables.steps.acquire(1).await, table.turn.acquire(1).await);
            tables.run_step(&table, cancelled).await;
            table.live.lock().step = None;
            tables.visit_soon(table.topic_id);
        });
    }

    async fn has_large_backlog(&self, table: &Table, source: &Topic) -> bool {
        let known = table.live.lock().status.summary.clone();
        let is_large = SLOW_BYTES < backlog_bytes(known.as_deref(), source);
        // A new leader does not know how much of the topic is read.
        let Some(place) = self.place(table.host.id).filter(|_| is_large && known.is_none()) else {
            return is_large;
        };
        let _permit = self.steps.acquire(1).await;
        let stored = versions::newest(&place).await.ok().flatten().and_then(|it| it.summary().ok());
        stored.is_some_and(|summary| SLOW_BYTES < backlog_bytes(Some(&summary), source))
    }

    async fn run_step(&self, table: &Table, cancelled: AbortRegistration) {
        let version = |live: &Live| live.status.summary.as_ref().map(|summary| summary.version);
        let (began, former_version) = (self.remote.now().monotonic, version(&table.live.lock()));
        let Some(result) = isolated(self.step(table, cancelled)).await.transpose() else { return };
        if !table.host.is_current(&self.image()) {
            return;
        }
        let (now, live) = (self.remote.now(), &mut *table.live.lock());
        live.was_slow = SLOW_MS < now.monotonic.since_ms(began);
        live.next = result.as_ref().ok().copied();
        let delay_ms = if let Err(Stop(state, cause)) = result {
            live.retry_count = if state == TableState::Held { 0 } else { live.retry_count.saturating_add(1) };
            let is_repeated_conflict = state == TableState::Starting && 1 < live.retry_count;
            let state = if is_repeated_conflict {
                TableState::Failing
            } else if state == TableState::Held && self.remote.proof.hold().is_none() {
                // The writer waits for its leadership or for an upload.
                TableState::Starting
            } else {
                state
            };
            live.status.failure_count += u64::from(state == TableState::Failing);
            live.status.change(now, state, Some(cause));
            backoff_ms(live.retry_count)
        } else {
            let has_committed = former_version != version(live);
            live.retry_count = 0;
            live.status.commit_count += u64::from(has_committed && former_version.is_some());
            live.status.change(now, TableState::Active, None);
            if has_committed { 0 } else { PAUSE_MS }
        };
        live.not_before = now.monotonic.plus_ms(delay_ms);
    }

    /// Returns `None` if the step is cancelled.
    async fn step(&self, table: &Table, cancelled: AbortRegistration) -> Result<Option<Step>, Stop> {
        let (began, source) = (self.remote.now().monotonic, self.source_of(table)?);
        self.register(table, &source).await?;
        let (writer, publication) = {
            let mut live = table.live.lock();
            (live.writer.take(), self.publication(&live))
        };
        let mut writer = writer.map_or_else(|| self.new_writer(&table.host), Ok)?;
        if self.image().table(table.host.id).is_some() {
            writer.expect_table();
        }
        let result = Abortable::new(writer.step(&source, publication), cancelled).await;
        let summary = writer.summary();
        {
            let mut live = table.live.lock();
            live.writer = Some(writer);
            if let Some(summary) = summary {
                if summary.progress.lag(&source) == 0 {
                    live.lag_since = Some(began);
                }
                live.status.set_summary(summary);
            }
        }
        let Some(step) = result.ok().transpose()? else { return Ok(None) };
        self.register(table, &source).await.map(|()| Some(step))
    }

    /// The current input of a table's writer, if it may write.
    pub(super) fn source_of(&self, table: &Table) -> Result<Topic, Stop> {
        let (image, values) = (self.image(), self.cluster.configs.values());
        table.host.may_write().map_err(TableError::Held)?;
        let located = Located::by_topic(&image, table.topic_id);
        match located.conflict(&values) {
            Some(conflict) => Err(Stop(TableState::Paused, conflict)),
            None => {
                located.source(&values).ok_or_else(|| Stop(TableState::Held, "the table is off".to_owned()))
            }
        }
    }

    /// Adds a table to the metadata once it exists. That precedes its first row, so an undeletion never loses rows.
    async fn register(&self, table: &Table, source: &Topic) -> Result<(), Stop> {
        let id = table.host.id;
        let Some(place) = self.place(id).filter(|_| self.image().table(id).is_none()) else { return Ok(()) };
        if versions::newest(&place).await?.is_none() {
            return Ok(());
        }
        let command =
            AddTable::new(&TableImage { id, topic_id: source.id, topic_name: Arc::clone(&source.name) });
        let result = self.cluster.propose(vec![command.into()]).await;
        result.map_err(|cause| {
            Stop(TableState::Failing, format!("cannot add the table to the metadata: {cause}"))
        })
    }
}
