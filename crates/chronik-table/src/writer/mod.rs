//! The writer of a table: which work is due, and in which order it is done.

mod cleanup;
mod commit;
mod expiry;
mod lifecycle;
mod snapshot;

use std::sync::Arc;

use chronik_types::{MonotonicMs, TopicId};

use self::commit::{Table, may_write, read_hint};
pub(crate) use self::expiry::SNAPSHOTS_MAX;
use self::expiry::{Expiry, is_older};
use crate::append::{Appended, append};
use crate::change::{Change, Content};
use crate::columns::Columns;
use crate::config::Config;
use crate::context::{Context, Topic};
use crate::error::TableError;
use crate::format::{Manifest, Metadata, version_of};
use crate::index::{Index, KeyRule};
use crate::merge::merge;
use crate::rows::{Rewrite, without_expired};
use crate::upsert::supersede;
use crate::versions::Summary;

const SECOND_MS: u64 = 1_000;
const HOUR_MS: u64 = 3_600_000;
/// Deleted rows are removed from their files after this time.
const PURGE_AGE_MS: u64 = 24 * HOUR_MS;
/// The number of merges in one step.
const MERGES_MAX: usize = 8;
/// The delay after a failed merge doubles up to this.
const MERGE_BACKOFF_MAX_MS: u64 = 600 * SECOND_MS;
/// The number of unreadable files that merges skip.
const SKIPPED_MAX: usize = 64;
/// The number of manifests from which one step removes expired files.
const EXPIRING_MANIFESTS_MAX: usize = 16;
/// Between cleanups, this many stale metadata files are deleted together.
const STALE_VERSIONS_MAX: usize = 8;
/// The checks of an idle table slow down by up to this factor.
const IDLE_FACTOR: u64 = 8;

/// What another catalog refers to. Those versions stay readable, for up to a week. A node may begin to send only the
/// version of the latest [`Writer::summary`], and only between steps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Publication {
    /// Whether this node publishes.
    pub is_enabled: bool,
    /// The last version that the catalog has confirmed to this node.
    pub confirmed: Option<u64>,
    /// The version that this node is sending. It repeats that one until it is confirmed or a day old.
    pub pending: Option<u64>,
}

/// When a writer needs its next step, unless the topic's configs change.
#[derive(Clone, Copy, Debug)]
pub struct Step {
    /// From this time on, as soon as the table has a lag.
    pub append_at: MonotonicMs,
    /// At this time, also without a lag.
    pub maintain_at: MonotonicMs,
}

/// Writes and maintains one table. Its futures can be dropped at any point. Each step loads the table again, so it holds
/// little memory between steps.
pub struct Writer {
    context: Context,
    summary: Option<Summary>,
    /// The highest version that has been seen.
    known_version: u64,
    is_expected: bool,
    expiry: Expiry,
    pace: Pace,
    index: Index,
}

/// What decides when work is due. By default, all of it is.
#[derive(Default)]
struct Pace {
    appended_at: Option<MonotonicMs>,
    /// Whether files are being rewritten with new columns, and if so, whether appends wait for that.
    rewrite_blocks: Option<bool>,
    /// The file that has stopped the appends.
    unreadable: Option<String>,
    has_backlog: bool,
    /// When to continue a merge that is unfinished or has failed.
    merge_at: Option<MonotonicMs>,
    merge_backoff_ms: u64,
    /// The unreadable files, and when each is tried again.
    skipped: Vec<(String, MonotonicMs)>,
    /// The number of files that were added since no merge was due among all files.
    unsurveyed_count: Option<u64>,
    cleaned_at: Option<MonotonicMs>,
    /// When a new version was last seen.
    changed_at: MonotonicMs,
    /// Until this time, the table needs no maintenance, unless these facts of the topic change.
    rest: Option<(MonotonicMs, Facts)>,
}

type Facts = (TopicId, Arc<str>, u64, Config);

impl Writer {
    /// Creates a writer, without any request.
    pub fn new(context: Context) -> Self {
        Self {
            context,
            summary: None,
            known_version: 0,
            is_expected: false,
            expiry: Expiry::default(),
            pace: Pace::default(),
            index: Index::default(),
        }
    }

    /// Declares that the table was created. If its directory is empty, it then pauses instead of starting again.
    pub fn expect_table(&mut self) {
        self.is_expected = true;
    }

    /// The version that was last loaded or committed, also while the table is paused.
    pub fn summary(&self) -> Option<Summary> {
        self.summary.clone()
    }

    /// Does a bounded amount of the work that is due. The step that creates a table commits only its empty version. A
    /// step that fails may have committed.
    pub async fn step(&mut self, topic: &Topic, publication: Publication) -> Result<Step, TableError> {
        let (config, version) = (&topic.config, self.known_version);
        self.configure(topic, publication);
        let facts = (topic.id, Arc::clone(&topic.name), topic.generation, *config);
        let rest = self.pace.rest.take().filter(|it| self.now() < it.0 && it.1 == facts);
        let hint = read_hint(&self.context).await?;
        let due_at = if let Some((until, _)) = rest
            && hint == Some(version)
            && !self.is_append_due(topic)
        {
            may_write(&self.context)?;
            until
        } else if let Some(mut table) = Box::pin(self.open(topic, hint)).await? {
            let result = Box::pin(self.work(&mut table, topic)).await;
            self.remember(&table.metadata);
            if table.version() != version {
                self.pace.changed_at = self.now();
            }
            result?;
            self.maintain_at(&table, config)
        } else {
            self.pace = Pace::default();
            self.now().plus_ms(SECOND_MS)
        };
        self.pace.rest = Some((due_at, facts));
        // A deposed writer's hint can arrive at any time. Checking it takes one request.
        let (interval_ms, idle_ms) =
            (config.commit_interval_ms.clamp(SECOND_MS, HOUR_MS), self.now().since_ms(self.pace.changed_at));
        let check_at =
            self.now().plus_ms(idle_ms.clamp(interval_ms.min(30 * SECOND_MS), IDLE_FACTOR * interval_ms));
        Ok(Step { append_at: self.append_at(config), maintain_at: due_at.min(check_at) })
    }

    fn configure(&mut self, topic: &Topic, publication: Publication) {
        let (retention_ms, hides) = (topic.config.snapshot_retention_ms, topic.allows_new_properties());
        self.expiry =
            Expiry { retention_ms, publication, hides, began_with: self.known_version, ..self.expiry };
    }

    /// The rewrite that a table's columns need.
    fn pending_rewrite(&mut self, table: &Table) -> Option<Rewrite> {
        let pending = Rewrite::of(&table.metadata.columns);
        self.pace.rewrite_blocks = pending.as_ref().map(Rewrite::blocks_appends);
        pending
    }

    async fn work(&mut self, table: &mut Table, topic: &Topic) -> Result<(), TableError> {
        let (config, began_at) = (&topic.config, self.now());
        self.index.rule = KeyRule::of(config.layout.mode, table.metadata.columns.typing);
        adopt(table, topic).await?;
        self.remember(&table.metadata);
        // If one kind of work fails, the others continue.
        let mut outcome = Ok(());
        let mut defer = |result| {
            if let Err(TableError::Held(_) | TableError::Conflict(_) | TableError::Paused(_)) = result {
                return result;
            }
            outcome = outcome.clone().and(result);
            Ok(())
        };
        if self.pending_rewrite(table).is_none_or(|it| !it.blocks_appends()) && self.is_append_due(topic) {
            let result = Box::pin(self.append(table, topic)).await;
            if let Err(TableError::Unreadable { name, .. }) = &result {
                self.pace.unreadable = Some(name.clone());
            }
            defer(result)?;
        }
        defer(remove_expired(table, config).await)?;
        let cleans = self.clean_at(table, config) <= self.now();
        if cleans {
            self.pace.unsurveyed_count.take_if(|count| *count > 0);
        }
        if self.pace.merge_at <= Some(self.now()) {
            let until = self.now().plus_ms(self.now().since_ms(began_at).max(SECOND_MS));
            let result = Box::pin(self.merge(table, until)).await;
            self.pace.merge_backoff_ms = match result {
                Ok(_) => 0,
                Err(_) => (2 * self.pace.merge_backoff_ms).clamp(SECOND_MS, MERGE_BACKOFF_MAX_MS),
            };
            self.pace.merge_at = (result != Ok(true)).then(|| self.now().plus_ms(self.pace.merge_backoff_ms));
            defer(result.map(drop))?;
        }
        table.files.clear();
        if cleans {
            let result = Box::pin(table.clean_up()).await;
            // Every step reports a lost file, so that the table's state shows it.
            let is_damaged = matches!(result, Err(TableError::Unreadable { .. }));
            defer(result)?;
            self.pace.cleaned_at = (!is_damaged).then(|| self.now());
            if let Some(columns) = without_expired(&table.metadata) {
                defer(commit_columns(table, columns).await)?;
            }
        } else {
            defer(table.delete_versions(STALE_VERSIONS_MAX).await)?;
        }
        outcome
    }

    async fn append(&mut self, table: &mut Table, topic: &Topic) -> Result<(), TableError> {
        // Otherwise, each retry would write the whole backlog to the bucket before it fails.
        if let Some(name) = self.pace.unreadable.take() {
            table.live_files(|it| it.name == name).await?;
        }
        let live = table.live_files(|_| topic.config.layout.is_upsert).await?;
        self.index.update(&self.context, &live, |_| true).await?;
        let (began_at, mut attempt, former) = (self.now(), table.attempt(), Arc::clone(&table.metadata));
        let Appended { mut change, columns, progress, keys, loans: _loans } =
            append(&self.context, &mut attempt, topic, former.columns.clone(), former.progress.clone())
                .await?;
        if let Some(keys) = keys {
            supersede(&self.context, &mut self.index, &mut attempt, &live, keys, &mut change).await?;
        }
        self.pace.unsurveyed_count = self.pace.unsurveyed_count.map(|it| it + change.added.len() as u64);
        let has_backlog = (1..former.progress.lag(topic)).contains(&progress.lag(topic));
        let mut draft = table.draft(attempt).await;
        draft.metadata.set_columns(columns);
        draft.metadata.progress = progress;
        let adds = |content| change.added.iter().any(|it| it.file.content == content);
        let operation = match (adds(Content::Data), adds(Content::Deletes) || !change.removed.is_empty()) {
            (true, false) => Some("append"),
            (true, true) => Some("overwrite"),
            (false, true) => Some("delete"),
            (false, false) => None,
        };
        if let Some(operation) = operation {
            table.commit_snapshot(draft, operation, change).await?;
        } else if draft.metadata.progress != former.progress || draft.metadata.columns != former.columns {
            table.commit(draft).await?;
        }
        (self.pace.appended_at, self.pace.has_backlog) = (Some(began_at), has_backlog);
        Ok(())
    }

    /// Merges files. Returns whether no more merges are due.
    async fn merge(&mut self, table: &mut Table, until: MonotonicMs) -> Result<bool, TableError> {
        let (is_upsert, now) = (table.metadata.state.layout.is_upsert, self.now());
        let pending = self.pending_rewrite(table);
        // An upsert table would lose the deletes of a skipped file, and a replaced column its values.
        let skips = !is_upsert && self.pace.rewrite_blocks != Some(true);
        self.pace.skipped.retain(|it| skips && now < it.1);
        // New files are in the manifests that are not full. The others are read so rarely that the cost per file is constant.
        let surveys = is_upsert
            || pending.is_some()
            || self.pace.unsurveyed_count.is_none_or(|it| 8 * it >= file_count(table));
        for _ in 0..MERGES_MAX {
            let mut live = table.live_files(|it| surveys || !it.is_full()).await?;
            live.retain(|file| self.pace.skipped.iter().all(|it| it.0 != file.name));
            let purges = table
                .metadata
                .state
                .deletes_since_ms
                .is_some_and(|it| is_older(it, PURGE_AGE_MS, table.wall_ms()));
            let mut attempt = table.attempt();
            let merged =
                merge(&self.context, &mut self.index, &mut attempt, &live, purges, pending.as_ref()).await;
            if let Err(TableError::Unreadable { name, .. }) = &merged
                && skips
                && self.pace.skipped.len() < SKIPPED_MAX
            {
                self.pace.skipped.push((name.clone(), now.plus_ms(HOUR_MS)));
            }
            let Some(change) = merged? else {
                self.pace.unsurveyed_count = surveys.then_some(0).or(self.pace.unsurveyed_count);
                if let Some(pending) = pending.filter(|_| self.pace.skipped.is_empty()) {
                    self.end_rewrite(table, pending).await?;
                } else if is_upsert && self.pace.appended_at.is_some() {
                    // The next append then reads only its own files.
                    self.index.update(&self.context, &live, |_| true).await?;
                }
                return Ok(true);
            };
            let mut draft = table.draft(attempt).await;
            if purges {
                track_purge(&mut draft.metadata, &change);
            }
            table.commit_snapshot(draft, "replace", change).await?;
            if until <= self.now() {
                break;
            }
        }
        Ok(false)
    }

    /// Commits the columns that all files now have.
    async fn end_rewrite(&mut self, table: &mut Table, rewrite: Rewrite) -> Result<(), TableError> {
        let has_blocked = rewrite.blocks_appends();
        commit_columns(table, rewrite.finish()?).await?;
        self.pace.rewrite_blocks = None;
        self.pace.appended_at.take_if(|_| has_blocked);
        Ok(())
    }

    fn now(&self) -> MonotonicMs {
        self.context.host.now().monotonic
    }

    fn is_append_due(&self, topic: &Topic) -> bool {
        self.append_at(&topic.config) <= self.now()
            && self.summary.as_ref().is_some_and(|it| it.progress.lag(topic) > 0)
    }

    fn append_at(&self, config: &Config) -> MonotonicMs {
        let pace = &self.pace;
        if let (Some(true), Some(merge_at)) = (pace.rewrite_blocks, pace.merge_at) {
            return merge_at;
        }
        // A backlog continues as soon as merging has caught up, but does not wait for a rewrite of all files.
        let continues = pace.has_backlog
            && (pace.merge_at.is_none() || pace.merge_backoff_ms > 0 || pace.rewrite_blocks.is_some());
        let delay_ms = if continues { 0 } else { config.commit_interval_ms };
        pace.appended_at.map_or(MonotonicMs(0), |it| it.plus_ms(delay_ms))
    }

    fn clean_at(&self, table: &Table, config: &Config) -> MonotonicMs {
        let Some(cleaned_at) = self.pace.cleaned_at else { return MonotonicMs(0) };
        let retention_ms = config.snapshot_retention_ms;
        // A cleanup lists every file and reads every manifest.
        let period_ms = config
            .commit_interval_ms
            .clamp(retention_ms / 4, retention_ms)
            .max(10 * file_count(table))
            .clamp(SECOND_MS, 6 * HOUR_MS);
        let idle_ms =
            if table.metadata.snapshots.len() > 1 { 0 } else { cleaned_at.since_ms(self.pace.changed_at) };
        cleaned_at.plus_ms(idle_ms.clamp(period_ms, IDLE_FACTOR * period_ms))
    }

    fn maintain_at(&self, table: &Table, config: &Config) -> MonotonicMs {
        // Files expire in groups, so that a table without new rows commits no more often than one with them.
        let at_age = |(time_ms, age_ms): (i64, u64)| {
            let remaining_ms = time_ms.saturating_add_unsigned(age_ms).saturating_sub(table.wall_ms());
            let delay_min_ms = config.commit_interval_ms.min(age_ms).max(SECOND_MS);
            self.now().plus_ms((u64::try_from(remaining_ms).unwrap_or(0) + 1).max(delay_min_ms))
        };
        let oldest_ms =
            table.manifests.iter().filter_map(Manifest::oldest_timestamp_us).min().map(|it| it / 1_000);
        let ages = [
            oldest_ms.zip(config.retention_ms),
            table.metadata.state.deletes_since_ms.zip(Some(PURGE_AGE_MS)),
        ];
        ages.into_iter()
            .flatten()
            .map(at_age)
            .chain(self.pace.merge_at)
            .fold(self.clean_at(table, config), Ord::min)
    }
}

/// Some readers take the schema from the snapshot, so it gets one.
async fn commit_columns(table: &mut Table, columns: Columns) -> Result<(), TableError> {
    let mut draft = table.draft(table.attempt()).await;
    draft.metadata.set_columns(columns);
    table.commit_snapshot(draft, "replace", Change::default()).await
}

/// Ends a purge when it has reached its own files, because a busy table is never without deleted rows. Merges take the
/// oldest files first.
fn track_purge(metadata: &mut Metadata, change: &Change) {
    let state = &mut metadata.state;
    let (first, began_ms) = *state.purge.get_or_insert((state.version, metadata.updated_ms));
    if change.removed.iter().all(|it| it.content == Content::Deletes || version_of(&it.name) >= Some(first)) {
        (state.deletes_since_ms, state.purge) = (Some(began_ms), None);
    }
}

fn file_count(table: &Table) -> u64 {
    table.manifests.iter().map(Manifest::live_count).sum()
}

/// Verifies the table against a restored or undeleted topic. Committing a new generation stops the former one's writer.
async fn adopt(table: &mut Table, topic: &Topic) -> Result<(), TableError> {
    let (state, mut progress) = (&table.metadata.state, table.metadata.progress.clone());
    if let Err(error) = progress.verify(&table.context, topic).await {
        if progress.divergence.is_some() && progress != table.metadata.progress {
            let mut draft = table.draft(table.attempt()).await;
            draft.metadata.progress = progress;
            table.commit(draft).await?;
        }
        return Err(error);
    }
    if progress == table.metadata.progress
        && state.generation == topic.generation
        && state.topic_name == *topic.name
    {
        return Ok(());
    }
    let mut draft = table.draft(table.attempt()).await;
    draft.metadata.progress = progress;
    draft.metadata.state.generation = topic.generation;
    draft.metadata.state.topic_name = topic.name.to_string();
    table.commit(draft).await
}

/// Removes the files whose newest row is older than `iceberg.retention.ms`.
async fn remove_expired(table: &mut Table, config: &Config) -> Result<(), TableError> {
    let Some(retention_ms) = config.retention_ms.filter(|_| !config.layout.is_upsert) else { return Ok(()) };
    let now_ms = table.wall_ms();
    let is_expired =
        |time_us: Option<i64>| time_us.is_some_and(|it| is_older(it / 1_000, retention_ms, now_ms));
    let selected: Vec<_> = table
        .manifests
        .iter()
        .filter(|it| is_expired(it.oldest_timestamp_us()))
        .take(EXPIRING_MANIFESTS_MAX)
        .cloned()
        .collect();
    let mut removed = table.live_files(|it| selected.contains(it)).await?;
    removed.retain(|it| is_expired(it.max_timestamp_us));
    if removed.is_empty() {
        return Ok(());
    }
    table
        .commit_snapshot(table.draft(table.attempt()).await, "delete", Change { added: Vec::new(), removed })
        .await
}
