//! Appends changes on the leader of the registry's topic.
//!
//! A change is planned on contents that end where the log ends, and is appended only in the leader epoch that confirmed
//! them. No other change runs in between, so each sees all earlier ids (REG-1).

use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_log::{AppendError, AppendOrigin, PendingBatch};
use chronik_protocol::records::{BatchBuilder, BatchOptions};
use chronik_registry::{Losses, Outcome, Record, Response, State, Writer};
use chronik_types::{ErrorCode, LeaderEpoch, MonotonicMs, Offset};

use super::follower::Snapshot;
use super::forward::Attempt;
use super::requests::{Call, codes};
use super::topic::{PARTITION, TopicOwner};
use super::{Registry, RegistryCaller, Unavailable, WAIT_MS_MAX};
use crate::audit::{Logger, sanitize};
use crate::cluster::callback;
use crate::partition::{Partition, Proof};

/// The logged length of a principal.
const PRINCIPAL_CHARS_MAX: usize = 249;

/// The end of the log, and the contents up to there.
struct LogEnd {
    partition: Arc<Partition>,
    epoch: LeaderEpoch,
    offset: Offset,
    state: Arc<State>,
    losses: Losses,
}

/// Logs a change of the registry.
pub(super) fn audit(summary: &str, caller: &RegistryCaller) {
    let principal = sanitize(&caller.principal.to_string(), PRINCIPAL_CHARS_MAX);
    Logger::Schemas.log(&format!("{summary} for {principal} at {}", caller.address.to_canonical()));
}

impl Registry {
    /// Runs a change, if this node leads the topic.
    pub(super) async fn write(self: &Arc<Self>, call: &Arc<Call>) -> Attempt {
        let _turn = self.write_turn.acquire(1).await;
        let end = match self.log_end(call.deadline).await {
            Ok(end) => end,
            Err(cause) => return Attempt::NotRun(cause),
        };
        let obstacle = self.locate(&self.cluster.metadata.image()).write_obstacle();
        let writer = obstacle.map_or_else(|| Writer::Local(end.losses.clone()), Writer::ReadOnly);
        match self.execute(call, Arc::clone(&end.state), writer).await {
            Ok(Outcome::Write { records, response, summary }) => match self.append(&end, &records).await {
                Ok(()) => {
                    audit(&summary, &call.caller);
                    Attempt::Done(response)
                }
                Err(failure) => failure,
            },
            Ok(Outcome::Respond(response)) | Err(response) => Attempt::Done(response),
            Ok(Outcome::NeedsWriter) => {
                Attempt::NotRun(Unavailable("the leader has not run the change".to_owned()))
            }
        }
    }

    /// Catches up, and checks that this node may append after the records that it has replayed. Call it with the turn.
    async fn log_end(self: &Arc<Self>, deadline: MonotonicMs) -> Result<LogEnd, Unavailable> {
        let failed =
            |cause: &str| Unavailable(format!("its leader, node {}, {cause}", self.cluster.node_id()));
        if deadline < self.now() {
            return Err(failed("is busy with earlier changes; try again later"));
        }
        let Snapshot { state, end } = self.current(deadline).await?;
        let image = self.cluster.metadata.image();
        let located = self.locate(&image);
        let is_leading = |(leadership, _): &_| {
            located.leadership().is_ok_and(|now| now == *leadership && now.node == self.cluster.node_id())
                // The count of losses rises when a recovery begins, so nothing may be written until it has ended.
                && located.partition().is_some_and(|partition| !partition.is_recovering)
        };
        let (leadership, offset) = end.filter(is_leading).ok_or_else(|| failed("is changing"))?;
        let partition = self.partitions.partition_by_id(leadership.topic_id, PARTITION.get());
        let partition = partition
            .ok()
            .filter(|it| it.check_leader(Proof::Lease).is_ok())
            .ok_or_else(|| failed("is changing"))?;
        if partition.has_enough_in_sync() == Some(false) {
            return Err(failed(
                "has fewer in-sync replicas than min.insync.replicas; start the other replicas",
            ));
        }
        if partition.has_queued_appends() || partition.coordinator_log_end() != Some(Offset(offset)) {
            return Err(failed("waits for its replicas to confirm an earlier change"));
        }
        Ok(LogEnd {
            partition,
            epoch: leadership.epoch,
            offset: Offset(offset),
            state,
            losses: located.losses(),
        })
    }

    /// Appends one batch, and completes once it is committed.
    async fn append(&self, end: &LogEnd, records: &[Record]) -> Result<(), Attempt> {
        let (now, topic) = (self.cluster.clock.now(), &end.partition.topic);
        let refused = |code, cause: &dyn std::fmt::Display| {
            Attempt::Done(Response::error(
                code,
                &format!("Cannot store the change in the topic {topic}: {cause}."),
            ))
        };
        let unknown = |cause: &dyn std::fmt::Display| {
            let text =
                format!("The change in the topic {topic} is not confirmed, but may take effect: {cause}.");
            Attempt::Unknown(Response::error(codes::TIMED_OUT, &text))
        };
        let mut builder = BatchBuilder::new(BatchOptions::default());
        let batch = records
            .iter()
            .try_for_each(|record| {
                builder.append(now.wall, Some(&record.key), record.value.as_deref(), &[]).map(drop)
            })
            .and_then(|()| builder.finish())
            .map_err(|error| refused(codes::TOO_LARGE, &error))?;
        let (done, appended) = callback();
        let pending = PendingBatch::new(batch, AppendOrigin::Coordinator);
        end.partition.append_in(now, end.epoch, pending, Box::new(|_, result| done(result)));
        match self.within(WAIT_MS_MAX, appended).await.flatten() {
            Some(Ok(appended)) if appended.first_offset == end.offset => Ok(()),
            // Its batch passed the check of the ownership just before the adoption.
            Some(Ok(_)) => Err(unknown(&"another producer has written to the topic")),
            Some(Err(error @ AppendError::CommitUnknown { .. })) => Err(unknown(&error)),
            Some(Err(error)) if error.error_code().is_retriable() => Err(unknown(&error)),
            Some(Err(error)) => {
                let is_too_large =
                    matches!(error.error_code(), ErrorCode::MessageTooLarge | ErrorCode::RecordListTooLarge);
                Err(refused(if is_too_large { codes::TOO_LARGE } else { codes::STORE_FAILED }, &error))
            }
            None => Err(unknown(&"the replicas have not received it in time")),
        }
    }

    /// On the leader, records that ids were skipped after a loss, and repairs what another registry has left. Neither
    /// waits for the next change, so that compaction, mirrors and backups keep the state.
    pub(super) fn maintain_log(self: &Arc<Self>, snapshot: &Snapshot) {
        let image = self.cluster.metadata.image();
        let located = self.locate(&image);
        if located.owner != TopicOwner::Managed
            || snapshot.end.is_none_or(|(leadership, _)| leadership.node != self.cluster.node_id())
            || snapshot.state.skip_lost_ids(&located.losses()).is_none()
                && snapshot.state.repairs().is_empty()
            || self.is_maintaining.swap(true, Ordering::AcqRel)
        {
            return;
        }
        let registry = Arc::clone(self);
        self.executor.spawn(async move {
            if !Box::pin(registry.append_maintenance()).await {
                registry.cluster.sleep_ms(WAIT_MS_MAX).await;
            }
            registry.is_maintaining.store(false, Ordering::Release);
        });
    }

    async fn append_maintenance(self: &Arc<Self>) -> bool {
        let _turn = self.write_turn.acquire(1).await;
        let Ok(end) = self.log_end(self.now().plus_ms(WAIT_MS_MAX)).await else { return false };
        if self.locate(&self.cluster.metadata.image()).write_obstacle().is_some() {
            return true;
        }
        let Some(record) = end.state.skip_lost_ids(&end.losses) else {
            let repairs = end.state.repairs();
            return repairs.is_empty() || self.append(&end, &repairs).await.is_ok();
        };
        let is_done = self.append(&end, &[record]).await.is_ok();
        if is_done {
            tracing::warn!(
                "The topic {} may lack its latest schemas, so the schema registry skips the ids that they may have had. \
                 Register those schemas again, or import them with their ids",
                end.partition.topic
            );
        }
        is_done
    }
}
