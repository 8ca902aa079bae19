//! Publishes the versions of tables to another catalog.

use std::sync::Arc;

use chronik_table::{Host as _, Publication};
use chronik_types::MonotonicMs;

use super::schedule::{Live, Table};
use super::{TableState, Tables, backoff_ms};
use crate::cluster::callback;

/// How long one version is repeated. A failed attempt may have taken effect, so the writer keeps each version that is sent.
const PENDING_MS_MAX: u64 = 24 * 60 * 60 * 1000;

/// Called once, on any thread. An error is one line with the cause and the remedy, and has no secret.
pub type PublishDone = Box<dyn FnOnce(Result<(), String>) + Send>;

/// The client of `iceberg.catalog.url`. It gets at most four calls at once, and one for each table.
pub trait Publisher: Send + Sync {
    /// Makes one attempt to point the table `name` to a metadata file. It never blocks, and ends within a deadline.
    fn publish(&self, name: &str, metadata_url: &str, done: PublishDone);
}

/// A version that the catalog has not confirmed.
#[derive(Clone)]
struct Pending {
    version: u64,
    url: String,
    since: MonotonicMs,
}

#[derive(Default)]
pub(super) struct Publishing {
    pending: Option<Pending>,
    is_running: bool,
    retry_count: u32,
    retry_at: MonotonicMs,
}

impl Tables {
    /// The versions that the writer must keep readable.
    pub(super) fn publication(&self, live: &Live) -> Publication {
        Publication {
            is_enabled: self.publisher.get().is_some(),
            confirmed: live.status.published_version,
            pending: live.publishing.pending.as_ref().map(|pending| pending.version),
        }
    }

    /// Starts an attempt, or returns when one is due.
    pub(super) fn publish_if_due(
        self: &Arc<Self>,
        now: MonotonicMs,
        table: &Arc<Table>,
        live: &mut Live,
    ) -> Option<MonotonicMs> {
        let Live { publishing, status, step, .. } = live;
        let may_publish = !publishing.is_running && status.state != TableState::Paused;
        let publisher = Arc::clone(self.publisher.get().filter(|_| may_publish)?);
        // A running step would not know that it has to keep the version.
        if step.is_none()
            && status
                .summary
                .as_ref()
                .zip(self.place(status.id))
                .is_some_and(|(it, place)| it.location == place.location)
            && publishing.pending.as_ref().is_none_or(|it| PENDING_MS_MAX < now.since_ms(it.since))
        {
            let newest = status.summary.as_ref().filter(|it| Some(it.version) != status.published_version);
            publishing.pending =
                newest.map(|it| Pending { version: it.version, url: it.metadata_url.clone(), since: now });
        }
        let pending = publishing.pending.clone()?;
        if now < publishing.retry_at {
            return Some(publishing.retry_at);
        }
        publishing.is_running = true;
        let (tables, table, name) = (Arc::clone(self), Arc::clone(table), Arc::clone(&status.topic));
        self.executor.spawn(async move {
            let _permit = tables.publications.acquire(1).await;
            let (done, result) = callback();
            match table.host.may_write() {
                Ok(()) => publisher.publish(&name, &pending.url, done),
                Err(_) => drop(done),
            }
            let result = result.await;
            tables.end_publication(&mut table.live.lock(), result);
            tables.visit_soon(table.topic_id);
        });
        None
    }

    /// Records the result of an attempt, which has none if it was not made.
    fn end_publication(
        &self,
        Live { publishing, status, .. }: &mut Live,
        result: Option<Result<(), String>>,
    ) {
        let name = &status.topic;
        if result == Some(Ok(())) {
            status.published_version = std::mem::take(publishing).pending.map(|pending| pending.version);
            if status.publish_error.take().is_some() {
                tracing::info!("Table {name} is published again");
            }
            return;
        }
        if let Some(Err(cause)) = result {
            if status.publish_error.is_none() {
                tracing::warn!("Cannot publish table {name}: {cause}");
            }
            status.publish_error = Some(cause);
            status.publish_failure_count += 1;
            publishing.retry_count = publishing.retry_count.saturating_add(1);
        }
        publishing.is_running = false;
        publishing.retry_at = self.remote.now().monotonic.plus_ms(backoff_ms(publishing.retry_count));
    }
}
