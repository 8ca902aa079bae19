//! Downloads what a replica lacks: the uploaded records that a new leader needs before it leads, and the state of
//! producers whose batches are all evicted.
//!
//! A leader lacks records after an unclean election, after a power loss, and in a restored cluster.

use std::future::poll_fn;
use std::ops::Range;
use std::sync::Arc;

use chronik_controller::is_internal_topic;
use chronik_log::ProducerSummary;
use chronik_metadata::RemoteHead;
use chronik_protocol::records::ControlType;
use chronik_remote::RemoteRequest;
use chronik_types::{LeaderEpoch, Offset};
use futures_channel::oneshot;

use super::retention::abandon;
use super::schemas::is_uploaded_first;
use super::{Failure, Remote, is_backup_declined, yield_now};
use crate::partition::{AdoptionError, Partition};

/// How much is appended to the log before other tasks run.
const APPEND_BYTES_MAX: usize = 4 << 20;
/// How often a download is tried before the adoption fails. A compacted log then starts over.
const READ_ATTEMPTS_MAX: u32 = 5;
/// The delay between these attempts.
const READ_RETRY_MS: u64 = 1_000;
/// How many adoptions in a row must fail before the end of a topic's backup gives its uploaded records up.
const FAILURES_BEFORE_ABANDONING: u32 = 4;

impl Remote {
    /// Makes the log match the partition's head, and then makes this broker its leader.
    pub(super) async fn adopt(
        self: Arc<Self>,
        partition: Arc<Partition>,
        epoch: LeaderEpoch,
        failure_count: u32,
    ) -> Result<(), Failure> {
        let (image, head) = (self.cluster.metadata.image(), self.head(partition.key()));
        if partition.adopts_in() != Some(epoch) || image.is_adoption_undecided() {
            return Ok(());
        }
        let settings = self.settings(&image, &partition.topic);
        let is_unwanted = !settings.keeps_objects() && is_backup_declined(&image, &partition.topic);
        // Ending the backup is the operator's remedy if the objects cannot be read. If they can, they are the only copy.
        if head.contents.is_some() && is_unwanted && FAILURES_BEFORE_ABANDONING <= failure_count {
            tracing::warn!(
                "Giving up the uploaded records of {}-{}, which end at offset {}: they cannot be downloaded, and the \
                 topic's backup is turned off",
                partition.topic,
                partition.index,
                head.end_offset(),
            );
            self.cluster.propose(vec![abandon(&image, &partition, epoch, &head)]).await?;
            let is_abandoned = self.head(partition.key()).contents.is_none();
            return is_abandoned.then_some(()).ok_or(AdoptionError::Deposed.into());
        }
        if !partition.has_uploaded_records(&head) {
            let own_end = partition.log().log_end_offset();
            if head.contents.is_some() && !self.is_replaceable(&partition, epoch, &head).await? {
                return Ok(());
            }
            let from = partition.truncate_for_adoption(self.now(), epoch, &head)?;
            tracing::info!(
                "Adopting the uploaded records of {}-{} before leading it: they end at offset {}, the local log ended \
                 at {own_end}, and the download starts at {from}",
                partition.topic,
                partition.index,
                head.end_offset(),
            );
            // Tiered partitions, schemas and the groups' offsets do not wait for the downloads of other topics.
            let is_bulk = from.get() < head.end_offset()
                && !is_internal_topic(&partition.topic)
                && !is_uploaded_first(&image, &partition.topic);
            let _permit = if is_bulk { Some(self.adoptions.acquire(1).await) } else { None };
            self.download(&partition, epoch, &head, from).await?;
        }
        let open = partition.unfinished_transactions(&head);
        if !open.is_empty() {
            let outcomes = self.outcomes(&partition, &head, open).await?;
            partition.end_adopted_transactions(self.now(), epoch, outcomes)?;
        }
        // Otherwise a power loss could leave a compacted log that reaches the end, with records missing before it.
        let (sender, synced) = oneshot::channel();
        let (log, done) = (partition.log(), Box::new(move |result| drop(sender.send(result))));
        self.partitions.logs.flush_queue().request(log, log.log_end_offset(), Some(done));
        synced.await??;
        self.partitions.refresh_role(self.now(), &partition);
        match partition.adopts_in() {
            None => Ok(()),
            Some(_) => Err("the log does not match the uploaded records yet".into()),
        }
    }

    /// Fails if the adoption would discard local records in favour of ones that it cannot download. Returns false if the
    /// check has changed the head.
    async fn is_replaceable(
        self: &Arc<Self>,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
        head: &RemoteHead,
    ) -> Result<bool, Failure> {
        self.access()?;
        let (key, log) = (partition.key(), partition.log());
        // A tiered log may skip to the end of the evictable records, which is an eviction (TIER-5).
        let may_skip = head.is_tiered && log.log_start_offset().get() < head.checkpointed_end_offset;
        // Other logs keep the records that they have in common with the bucket.
        if (log.config().cleanup_policy.compact || may_skip) && log.log_start_offset() < log.log_end_offset()
        {
            Arc::clone(self).audit(Arc::clone(partition), epoch).await?;
            if let Some(damage) = self.audits.lock().damage(key) {
                return Err(damage.message.clone().into());
            }
        }
        Ok(self.head(key).version == head.version)
    }

    /// The uploaded offsets of a partition whose adoption waits for lost objects. `DeleteRecords` can pass these.
    pub(crate) fn offsets_if_stalled(&self, partition: &Partition) -> Option<Range<Offset>> {
        partition.adopts_in()?;
        self.audits.lock().damage(partition.key())?;
        let head = self.head(partition.key());
        Some(Offset(head.start_offset)..Offset(head.end_offset()))
    }

    async fn download(
        &self,
        partition: &Arc<Partition>,
        epoch: LeaderEpoch,
        head: &RemoteHead,
        from: Offset,
    ) -> Result<(), Failure> {
        let (mut offset, mut failure_count) = (from.get(), 0);
        while offset < head.end_offset() {
            let reader = &self.access()?.reader;
            let request = RemoteRequest {
                offset,
                max_bytes: APPEND_BYTES_MAX,
                at_least_one_batch: true,
                prefetch_end_offset: head.end_offset(),
            };
            match poll_fn(|context| reader.poll_read(partition.key(), head, request, context.waker())).await {
                Ok(read) => {
                    let read = read
                        .filter(|read| offset < read.next_offset)
                        .ok_or("the manifest ends before its head")?;
                    for batches in read.batches {
                        let (partition, now) = (Arc::clone(partition), self.now());
                        self.executor.offload(move || partition.append_adopted(now, epoch, batches)).await?;
                    }
                    (offset, failure_count) = (read.next_offset, 0);
                    yield_now().await;
                }
                Err(error) if error.is_not_found() || READ_ATTEMPTS_MAX <= failure_count + 1 => {
                    return Err(self.read_failure(partition.key(), offset, error));
                }
                Err(_) => {
                    failure_count += 1;
                    self.cluster.sleep_ms(READ_RETRY_MS).await;
                }
            }
        }
        Ok(())
    }

    /// How transactions that are open at the end of the uploaded records have ended. The last object lists the aborted
    /// ones.
    async fn outcomes(
        &self,
        partition: &Partition,
        head: &RemoteHead,
        open: Vec<ProducerSummary>,
    ) -> Result<Vec<(ProducerSummary, ControlType)>, Failure> {
        let (key, reader) = (head.storage_key(partition.key()), &self.access()?.reader);
        let contents = head.contents.as_ref().ok_or("nothing is uploaded")?;
        let failed = |error| self.read_failure(partition.key(), contents.end_offset - 1, error);
        let manifest = reader.manifest(key, &contents.manifest).await.map_err(failed)?;
        let last = manifest.objects.last().ok_or("the manifest has no object")?;
        let trailer = reader.trailer(key, last).await.map_err(failed)?;
        let outcome = |open: ProducerSummary| {
            let mut later = trailer.aborted.iter().filter(|it| contents.end_offset <= it.marker_offset);
            let is_aborted = later.any(|it| it.producer_id == open.producer_id.get());
            (open, if is_aborted { ControlType::Abort } else { ControlType::Commit })
        };
        Ok(open.into_iter().map(outcome).collect())
    }

    /// Loads the producers whose batches precede the local log.
    pub(super) async fn load_idle_producers(
        self: Arc<Self>,
        partition: Arc<Partition>,
    ) -> Result<(), Failure> {
        let _permit = self.manifest_reads.acquire(1).await;
        let head = self.head(partition.key());
        let Some(contents) = &head.contents else { return Ok(()) };
        let manifest =
            self.access()?.reader.manifest(head.storage_key(partition.key()), &contents.manifest).await;
        let manifest = manifest.inspect_err(|_| partition.request_idle_producers())?;
        self.add_idle_producers(&partition, contents, &manifest);
        Ok(())
    }
}
