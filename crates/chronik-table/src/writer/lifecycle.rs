//! Opens, creates, rebuilds and drops a table.

use std::collections::BTreeMap;

use chronik_schema::Typing;

use super::cleanup::{delete, list_files, names_in};
use super::commit::{Draft, Table, create_version, may_write, vanished};
use super::snapshot::read_list;
use super::{Pace, Publication, Writer};
use crate::change::Change;
use crate::context::Topic;
use crate::error::TableError;
use crate::format::{Metadata, State, metadata_name, version_of};
use crate::rows::initial_columns;
use crate::source::Progress;
use crate::versions::{self, Summary};

/// The content of the newest version.
enum Found {
    /// There is no version, or the table is dropped.
    Nothing,
    Table(Box<Metadata>),
    Unreadable(TableError),
}

impl Writer {
    /// Reads the newest version, whose number is 0 if there is none. Fails if this node must not change it in any way.
    async fn load(&mut self, generation: u64) -> Result<(u64, Found), TableError> {
        let Some(version) = versions::newest_or_mark(&self.context.place).await? else {
            return Ok((0, Found::Nothing));
        };
        let number = version.number;
        if number > self.known_version {
            (self.known_version, self.expiry.inherited) = (number, number);
        }
        let (written_in, found) = if let Some(generation) = version.dropped_in() {
            self.summary = None;
            (generation, Found::Nothing)
        } else {
            match self.context.executor.offload(move || version.metadata()).await {
                Ok(metadata) => {
                    self.remember(&metadata);
                    (metadata.state.generation, Found::Table(Box::new(metadata)))
                }
                Err(error @ TableError::Unreadable { .. }) => (0, Found::Unreadable(error)),
                Err(error) => return Err(error),
            }
        };
        if written_in > generation {
            return Err(TableError::Paused(format!(
                "a restored cluster writes the table in generation {written_in} of the bucket, and this cluster has \
                 generation {generation}; use the restored cluster"
            )));
        }
        may_write(&self.context)?;
        Ok((number, found))
    }

    pub(super) fn remember(&mut self, metadata: &Metadata) {
        if metadata.state.version >= self.known_version {
            (self.known_version, self.summary) = (metadata.state.version, Some(Summary::of(metadata)));
        }
    }

    /// Opens the table for a step, given a hint that was read before. Returns `None` after creating it.
    pub(super) async fn open(
        &mut self,
        topic: &Topic,
        hint: Option<u64>,
    ) -> Result<Option<Table>, TableError> {
        let (number, found) = self.load(topic.generation).await?;
        if number == 0 && self.is_expected {
            return Err(TableError::Paused(format!(
                "the table's metadata is missing at {}; set remote.storage.url back, restore the directory from a copy, or \
                 run `chronik table rebuild`",
                self.context.place.location
            )));
        }
        if number < self.known_version {
            return Err(vanished(self.known_version));
        }
        // Continuing after the loss of versions would turn their files into garbage.
        if hint > Some(number) || matches!(found, Found::Nothing) {
            let (_, highest) = list_files(&self.context).await?;
            if highest > number {
                let newer = versions::numbers(&self.context.place).await?.pop().filter(|it| *it > number);
                return Err(newer.map_or_else(|| vanished(highest), TableError::Conflict));
            }
        }
        match found {
            Found::Nothing => {
                let mut table = self.blank(topic, number).await?;
                table.commit_empty().await?;
                self.remember(&table.metadata);
                Ok(None)
            }
            Found::Table(metadata) => {
                check(&metadata, topic, &self.context.place.location)?;
                let manifests = read_list(&self.context, metadata.snapshots.last()).await?;
                Ok(Some(Table {
                    manifests,
                    hint,
                    ..Table::new(self.context.clone(), self.expiry, *metadata)
                }))
            }
            Found::Unreadable(error) => Err(error),
        }
    }

    /// The basis of a table without history, whose first version follows `version`.
    async fn blank(&self, topic: &Topic, version: u64) -> Result<Table, TableError> {
        let (place, layout, mut progress) =
            (&self.context.place, topic.config.layout, Progress::start(topic));
        progress.verify(&self.context, topic).await?;
        let id = format!("{:032x}", place.id.0 ^ u128::from(version));
        let typing = if topic.allows_new_properties() { Typing::Declared } else { Typing::Basic };
        let metadata = Metadata {
            uuid: [&id[..8], &id[8..12], &id[12..16], &id[16..20], &id[20..]].join("-"),
            location: place.location.clone(),
            updated_ms: 0,
            columns: initial_columns(layout.mode, typing, None),
            former_schemas: BTreeMap::new(),
            specs: vec![layout.partitioning],
            snapshots: Vec::new(),
            hidden_count: 0,
            log: Vec::new(),
            progress,
            state: State {
                version,
                nonce: 0,
                generation: topic.generation,
                topic_name: topic.name.to_string(),
                layout,
                deletes_since_ms: None,
                purge: None,
                pins: Vec::new(),
            },
        };
        Ok(Table::new(self.context.clone(), self.expiry, metadata))
    }

    /// Commits an empty snapshot with the topic's current layout and this location, from which the next steps start again.
    /// The former snapshots expire as usual, unless they are unreadable or at another location. A table that does not exist
    /// yet is created.
    pub async fn rebuild(&mut self, topic: &Topic, publication: Publication) -> Result<(), TableError> {
        self.configure(topic, publication);
        (self.pace, self.index) = Default::default();
        let (_, highest) = list_files(&self.context).await?;
        // One damaged response must not discard the history, so each verdict needs two reads.
        let (number, found) = match self.load(topic.generation).await? {
            (_, Found::Unreadable(_)) => self.load(topic.generation).await?,
            loaded => loaded,
        };
        // The node may have begun to publish a version since the last step.
        self.expiry.inherited = number;
        // This exceeds `number` only if versions are lost.
        let last = self.known_version.max(highest.saturating_sub(1));
        let mut table = self.blank(topic, last).await?;
        let is_new = matches!(found, Found::Nothing) && highest <= number;
        if let Found::Table(mut former) = found
            && number == last
            && (self.is_intact(&former).await? || self.is_intact(&former).await?)
        {
            let layout = topic.config.layout;
            former.set_columns(initial_columns(
                layout.mode,
                table.metadata.columns.typing,
                Some(&former.columns),
            ));
            if !former.specs.contains(&layout.partitioning) {
                former.specs.push(layout.partitioning);
            }
            former.progress = table.metadata.progress.clone();
            former.state = State { pins: former.state.pins, ..table.metadata.state.clone() };
            table.metadata = former.into();
        }
        if is_new {
            // If a snapshot's commit failed, its manifest list would look like the remains of a lost version.
            table.commit_empty().await?;
        } else {
            let draft = Draft { parent_id: None, ..table.draft(table.attempt()).await };
            table.commit_snapshot(draft, "delete", Change::default()).await?;
        }
        self.remember(&table.metadata);
        Ok(())
    }

    async fn is_intact(&self, metadata: &Metadata) -> Result<bool, TableError> {
        for snapshot in [metadata.snapshots.first(), metadata.snapshots.last()] {
            match names_in(&self.context, snapshot).await {
                Err(TableError::Unreadable { .. }) => return Ok(false),
                result => result?,
            };
        }
        Ok(metadata.location == self.context.place.location)
    }

    /// Commits a version that marks the table as dropped, which fences other writers, and deletes the files. It can be
    /// repeated. The mark stays if the topic exists, so that a later table continues its version numbers. Returns whether
    /// there was anything to drop.
    pub async fn drop_table(&mut self, generation: u64, has_topic: bool) -> Result<bool, TableError> {
        self.pace = Pace::default();
        let (_, highest) = list_files(&self.context).await?;
        let (mut mark, found) = self.load(generation).await?;
        if !matches!(found, Found::Nothing) || highest.max(self.known_version) > mark {
            mark = highest.max(self.known_version + 1);
            create_version(&self.context, mark, versions::drop_mark(generation)).await?;
        }
        (self.summary, self.known_version) = (None, 0);
        let (mark_name, mut names) = (metadata_name(mark), versions::list(&self.context.place, "").await?);
        // A later table may have begun meanwhile.
        names.retain(|name| *name != mark_name && version_of(name) <= Some(mark));
        // The hint and the metadata go first, so that readers find no table instead of a broken one.
        names.reverse();
        delete(&self.context, &names).await?;
        let deletes_mark = !has_topic && mark > 0;
        if deletes_mark {
            delete(&self.context, &[mark_name]).await?;
        }
        Ok(deletes_mark || !names.is_empty())
    }
}

/// Fails if the table needs a rebuild.
fn check(metadata: &Metadata, topic: &Topic, location: &str) -> Result<(), TableError> {
    if metadata.location != location {
        return Err(TableError::Paused(format!(
            "the table at {location} is a copy whose location is {}; set remote.storage.url back, or run `chronik table rebuild`",
            metadata.location
        )));
    }
    let [stored, wanted] = [metadata.state.layout, topic.config.layout].map(|it| {
        [
            format!("mode={:?}", it.mode),
            format!("upsert={}", it.is_upsert),
            format!("partition.by={:?}", it.partitioning),
        ]
        .map(|it| it.to_lowercase())
    });
    let Some((stored, wanted)) = stored.iter().zip(&wanted).find(|it| it.0 != it.1) else { return Ok(()) };
    let origin = if wanted.starts_with("upsert") { ", whose default follows cleanup.policy" } else { "" };
    Err(TableError::Paused(format!(
        "the table was written with iceberg.{stored}, but the topic has iceberg.{wanted}{origin}; set iceberg.{stored}, or run \
         `chronik table rebuild`"
    )))
}
