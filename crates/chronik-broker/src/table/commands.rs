//! Rebuilds and drops tables.

use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{AddTable, MetadataImage, RemoveTable, TableImage};
use chronik_table::{Host as _, TableError, versions};
use chronik_types::{ErrorCode, TopicId};

use super::step::{Stop, isolated};
use super::{Located, NO_BUCKET, NodeHost, TableState, Tables};

/// The rows of a table, and those that a command loses. They are unknown if the table is unreadable.
type RowCounts = Option<(u64, u64)>;

impl From<Stop> for ApiError {
    fn from(Stop(state, cause): Stop) -> Self {
        let is_refusal = matches!(state, TableState::Held | TableState::Paused);
        Self::new(if is_refusal { ErrorCode::PolicyViolation } else { ErrorCode::KafkaStorageError }, cause)
    }
}

fn not_leader() -> ApiError {
    ApiError::new(
        ErrorCode::NotLeaderOrFollower,
        "this node does not lead partition 0 of the topic; try again",
    )
}

/// Both commands are remedies for an unreadable table.
fn if_readable<T>(result: Result<T, TableError>) -> Result<Option<T>, Stop> {
    match result {
        Err(TableError::Unreadable { .. } | TableError::Paused(_)) => Ok(None),
        result => Ok(Some(result?)),
    }
}

impl Tables {
    /// Rebuilds or drops the table that `image` has under an id. It must run on the executor of tables.
    pub(crate) async fn alter(
        self: &Arc<Self>,
        image: &MetadataImage,
        id: TopicId,
        (is_drop, validate_only): (bool, bool),
    ) -> Result<RowCounts, ApiError> {
        let refusal = |cause: &str| ApiError::new(ErrorCode::PolicyViolation, cause);
        let unknown =
            || ApiError::new(ErrorCode::ResourceNotFound, "it does not exist; see `chronik table list`");
        let (located, values) = (Located::by_id(image, id), self.cluster.configs.values());
        if located.partition().is_some_and(|first| first.leader != Some(self.cluster.node_id())) {
            return Err(not_leader());
        }
        let (source, host) = (located.source(&values), NodeHost::new(self, image, id));
        match (is_drop, &source, located.topic) {
            (true, Some(_), _) => {
                return Err(refusal("it is still written; set iceberg.mode=off on the topic first"));
            }
            (false, None, Some(_)) => {
                return Err(refusal("the topic has iceberg.mode=off; set a mode first"));
            }
            (false, None, None) => return Err(refusal("its topic is deleted; undelete it first")),
            (true, None, _) | (false, Some(_), _) => {}
        }
        let place = self.place(id).ok_or_else(|| refusal(NO_BUCKET))?;
        if let Some(cause) = located.conflict(&values).or_else(|| host.may_write().err()) {
            return Err(refusal(&cause));
        }
        let newest = if_readable(versions::newest(&place).await)?;
        let (has_entry, is_missing) = (image.table(id).is_some(), matches!(newest, Some(None)));
        let counts = newest.and_then(|newest| {
            let Some(newest) = newest else { return (!has_entry).then_some((0, 0)) };
            let row_count = newest.summary().ok()?.row_count;
            Some((row_count, source.as_ref().map_or(Ok(row_count), |it| newest.lost_row_count(it)).ok()?))
        });
        if validate_only {
            return if is_drop && is_missing && !has_entry { Err(unknown()) } else { Ok(counts) };
        }
        // This cancels the step of a table that was just turned off, and adds one that was just turned on.
        let topic_id = image.table(id).map_or(id, |table| table.topic_id);
        self.visit(self.remote.now(), topic_id);
        if !is_drop {
            return self.rebuild(topic_id).await.map(|()| counts);
        }
        let (generation, has_topic) = (image.remote_generation(), located.topic.is_some());
        if !has_entry && !is_missing {
            // A table that is marked as dropped is listed only by its entry, and an interrupted drop must be repeatable.
            let topic_name = located.name().cloned().unwrap_or_else(|| format!("{:032x}", id.0).into());
            let entry = AddTable::new(&TableImage { id, topic_id, topic_name });
            self.cluster.propose(vec![entry.into()]).await.map_err(|error| ApiError::from(&error))?;
        }
        let had_files =
            isolated(async { Ok(self.new_writer(&host)?.drop_table(generation, has_topic).await?) }).await?;
        if self.image().table(id).is_some() {
            host.may_write().map_err(|cause| refusal(&cause))?;
            let removed = self.cluster.propose(vec![RemoveTable { id: id.into() }.into()]).await;
            removed.map_err(|error| ApiError::from(&error))?;
        } else if !had_files {
            return Err(unknown());
        }
        Ok(counts)
    }

    async fn rebuild(&self, topic_id: TopicId) -> Result<(), ApiError> {
        let table = self.schedule.lock().tables.get(&topic_id).cloned().ok_or_else(not_leader)?;
        table.cancel_step();
        let _turn = table.turn.acquire(1).await;
        let result = isolated(async {
            let publication = self.publication(&table.live.lock());
            let (source, former) = (self.source_of(&table)?, table.live.lock().writer.take());
            let mut writer = former.map_or_else(|| self.new_writer(&table.host), Ok)?;
            match writer.rebuild(&source, publication).await {
                // The cancelled step had sent its commit already.
                Err(TableError::Conflict(_)) => writer.rebuild(&source, publication).await?,
                result => result?,
            }
            Ok(writer)
        })
        .await;
        self.visit_soon(topic_id);
        let (now, mut live) = (self.remote.now(), table.live.lock());
        // Even a failed rebuild may have committed.
        (live.writer, live.next, live.not_before, live.retry_count) = (None, None, now.monotonic, 0);
        live.status.summary = live.writer.insert(result?).summary().map(Arc::new);
        (live.status.last_error, live.lag_since) = (None, None);
        live.publishing.is_outdated = true;
        live.status.change(now, TableState::Active, None);
        Ok(())
    }
}
