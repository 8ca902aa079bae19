//! What operators see of a table.

use std::sync::Arc;

use chronik_table::Summary;
use chronik_types::{Now, TopicId};

/// The state of a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TableState {
    /// Its writer has not completed a step yet.
    #[default]
    Starting,
    /// Its last step has succeeded.
    Active,
    /// Its topic has `iceberg.mode=off`.
    Off,
    /// Remote storage is on hold.
    Held,
    /// It needs an operator.
    Paused,
    /// Its last step has failed, and is repeated.
    Failing,
    /// Its topic is deleted.
    Deleted,
}

impl TableState {
    /// The states of a table that has a writer.
    pub const LIVE: [Self; 5] = [Self::Starting, Self::Active, Self::Held, Self::Paused, Self::Failing];

    /// The name in responses and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Starting => "starting",
            Self::Active => "active",
            Self::Off => "off",
            Self::Held => "held",
            Self::Paused => "paused",
            Self::Failing => "failing",
            Self::Deleted => "deleted",
        }
    }
}

/// A table at one moment. The counts start when this node becomes its writer.
#[derive(Clone, Debug, Default)]
pub struct TableStatus {
    /// The table's id.
    pub id: TopicId,
    /// The current or last name of its topic.
    pub topic: Arc<str>,
    /// Its state.
    pub state: TableState,
    /// The latest failure, and its time in milliseconds since the epoch. It is the cause of the states held, paused and
    /// failing.
    pub last_error: Option<(String, i64)>,
    /// Its newest version, once that is known.
    pub summary: Option<Arc<Summary>>,
    /// `iceberg.commit.interval.ms`.
    pub commit_interval_ms: u64,
    /// The checkpointed offsets that it has not read.
    pub lag_offsets: u64,
    /// For how long the oldest of them has waited for this writer, at most. A commit interval is normal.
    pub lag_ms: u64,
    /// The number of steps that have committed.
    pub commit_count: u64,
    /// The number of steps that have failed.
    pub failure_count: u64,
    /// The last version that the other catalog has confirmed.
    pub published_version: Option<u64>,
    /// Why the latest attempt to publish has failed.
    pub publish_error: Option<String>,
    /// The number of such failures.
    pub publish_failure_count: u64,
}

impl TableStatus {
    /// Sets the state, and logs if it changes.
    pub(super) fn change(&mut self, now: Now, state: TableState, cause: Option<String>) {
        let (topic, name) = (&self.topic, state.name());
        match (state, &cause) {
            _ if state == self.state => {}
            (TableState::Paused | TableState::Failing, Some(cause)) => {
                tracing::warn!("Table {topic} is {name}: {cause}");
            }
            (TableState::Deleted, _) => {
                tracing::info!(
                    "The table of the deleted topic {topic} stays until you run 'chronik table drop'"
                );
            }
            (_, Some(cause)) => tracing::info!("Table {topic} is {name}: {cause}"),
            (_, None) => tracing::info!("Table {topic} is {name}"),
        }
        self.state = state;
        if let Some(cause) = cause {
            self.last_error = Some((cause, now.wall.get()));
        }
    }

    /// Sets the newest version, and logs the records that it has missed.
    pub(super) fn set_summary(&mut self, summary: Summary) {
        if let Some(former) = &self.summary
            && let count @ 1.. = summary.progress.skipped_count.saturating_sub(former.progress.skipped_count)
        {
            tracing::warn!(
                "Table {} lacks {count} offsets that the topic deleted before they were read; raise its retention",
                self.topic
            );
        }
        self.summary = Some(Arc::new(summary));
    }
}
