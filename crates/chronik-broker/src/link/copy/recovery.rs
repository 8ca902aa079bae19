//! Handles a partition that cannot simply continue: the source starts later, ends earlier, or has other records.
//!
//! Records that the source no longer has are removed only if the operator has allowed that, because the mirror may hold
//! their only copy.

use std::sync::Arc;

use chronik_metadata::{BeginLeaderEpoch, Command, MetadataImage, RemoteHead, RestoreHead};
use chronik_protocol::messages::fetch_request::FetchTopic;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::BatchHeader;
use chronik_types::{LeaderEpoch, Offset};

use super::batches::{is_same, local_header};
use super::fetcher::{FETCH_VERSIONS, Sent, first_header};
use crate::link::source::{Address, Position, describe_error};
use crate::link::{Links, Session};
use crate::partition::MirrorReset;

/// Why a partition's fetch was not applied.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Suspect {
    /// The source does not have the fetch offset.
    OutOfRange,
    /// The source has another batch where the mirror has its last one.
    Diverged,
    /// The source has compacted records that the mirror has not copied in time, and may have dropped tombstones.
    MissedTombstones,
}

/// What to do about it.
enum Remedy {
    /// Fetch from the log end offset. The source has deleted the batch before it.
    Continue,
    Retry,
    Reset(MirrorReset),
    Stop(String),
}

impl Links {
    /// Looks up the source's offsets of some partitions, and resets or stops them.
    pub(super) async fn examine(&self, session: &Session, address: &Address, suspects: Vec<(Sent, Suspect)>) {
        if suspects.is_empty() {
            return;
        }
        let name_of = |sent: &Sent| (Arc::clone(&sent.partition.topic), sent.partition.index.get());
        let named: Vec<_> =
            suspects.iter().map(|(sent, _)| (name_of(sent), sent.assignment.leader_epoch)).collect();
        let mut starts = session.source.offsets_at(address, named.clone(), Position::Start).await;
        let mut ends = session.source.offsets_at(address, named, Position::End).await;
        let mut commands = Vec::new();
        for (sent, suspect) in suspects {
            let (key, missing) = (sent.partition.key(), || Err(String::new()));
            let start = starts.remove(&name_of(&sent)).unwrap_or_else(missing);
            let remedy = match (start, ends.remove(&name_of(&sent)).unwrap_or_else(missing)) {
                (Ok(start), Ok(end)) => {
                    self.remedy(session, &sent, suspect, (Offset(start), Offset(end))).await
                }
                (Err(cause), _) | (_, Err(cause)) => Err(cause),
            };
            let mut state = session.copier.0.lock();
            let Some(part) = state.parts.get_mut(&key).filter(|part| part.epoch == sent.epoch) else {
                continue;
            };
            match remedy {
                Ok(Remedy::Continue) => {
                    part.is_verified = true;
                    state.mark_changed(key);
                    continue;
                }
                Ok(Remedy::Retry) => {}
                Ok(Remedy::Reset(reset)) => match plan_reset(&self.image(), &sent, reset) {
                    Ok(planned) => commands.extend(planned),
                    Err(reason) => drop(state.stops.insert(Arc::clone(&sent.partition.topic), reason)),
                },
                Ok(Remedy::Stop(reason)) => {
                    drop(state.stops.insert(Arc::clone(&sent.partition.topic), reason));
                }
                Err(cause) => part.problem = Some(cause),
            }
            state.unassign(key, None);
        }
        if !commands.is_empty() {
            // If an election came first, the partitions are examined again.
            self.cluster.propose(commands).await.ok();
        }
    }

    async fn remedy(
        &self,
        session: &Session,
        sent: &Sent,
        suspect: Suspect,
        (source_start, source_end): (Offset, Offset),
    ) -> Result<Remedy, String> {
        let (partition, log) = (&sent.partition, sent.partition.log());
        let (name, end) = (format!("{}-{}", partition.topic, partition.index), log.log_end_offset());
        let cause = match suspect {
            Suspect::MissedTombstones => {
                tracing::warn!(
                    "Copying {name} again from its start: it was not copied for longer than delete.retention.ms"
                );
                return Ok(Remedy::Reset(MirrorReset::StartAt(source_start)));
            }
            Suspect::OutOfRange if end < source_start => {
                if log.log_start_offset() < end {
                    tracing::warn!(
                        "The source has deleted offsets {end} to {source_start} of {name} before they were copied"
                    );
                }
                return Ok(Remedy::Reset(MirrorReset::StartAt(source_start)));
            }
            Suspect::OutOfRange if end == source_start => return Ok(Remedy::Continue),
            Suspect::OutOfRange if end <= source_end => return Ok(Remedy::Retry),
            Suspect::OutOfRange => format!("it ends at offset {source_end}, and the mirror at {end}"),
            Suspect::Diverged => format!("it has other records before offset {end}"),
        };
        if self.image().mirror_named(&partition.topic).is_none_or(|mirror| !mirror.may_truncate) {
            return Ok(Remedy::Stop(format!(
                "the source has truncated partition {}, so that the logs diverge: {cause}; keep these records with \
                 `chronik link promote --failover`, or discard them with `chronik link resume --truncate`",
                partition.index
            )));
        }
        // Compaction may have removed records here in favour of the ones that are discarded.
        let reset = if log.config().cleanup_policy.compact {
            MirrorReset::StartAt(source_start)
        } else {
            let common = log.log_start_offset().max(source_start)..end.min(source_end);
            MirrorReset::TruncateTo(common_end(session, sent, common).await?)
        };
        let (MirrorReset::StartAt(offset) | MirrorReset::TruncateTo(offset)) = reset;
        tracing::warn!(
            "Truncating the mirror {name} from offset {end} to {offset}, as `chronik link resume` allows"
        );
        Ok(Remedy::Reset(reset))
    }
}

/// Finds the offset from which the two logs differ, by a binary search within the offsets that both have.
async fn common_end(
    session: &Session,
    sent: &Sent,
    offsets: std::ops::Range<Offset>,
) -> Result<Offset, String> {
    let (mut low, mut high) = (offsets.start.get(), offsets.end.get());
    while low < high {
        let middle = Offset(low.midpoint(high));
        let theirs =
            source_header(session, sent, middle).await?.filter(|header| header.base_offset <= middle);
        match (local_header(sent.partition.log(), middle)?, theirs) {
            (None, None) => low = middle.next().get(),
            (Some(ours), Some(theirs)) if is_same(&ours, &theirs) => {
                low = ours.last_offset().unwrap_or(middle).max(middle).next().get();
            }
            _ => high = middle.get(),
        }
    }
    Ok(Offset(low).min(offsets.end))
}

/// The header of the source's first batch at or after an offset.
pub(super) async fn source_header(
    session: &Session,
    sent: &Sent,
    offset: Offset,
) -> Result<Option<BatchHeader>, String> {
    let topic = FetchTopic {
        topic: sent.partition.topic.to_string(),
        partitions: vec![sent.fetch_at(offset, 1)],
        ..Default::default()
    };
    let request = FetchRequest { max_bytes: 1, topics: vec![topic], ..Default::default() };
    let by_name = (FETCH_VERSIONS.0, FETCH_VERSIONS.1 - 1);
    let response: FetchResponse = session.source.call(&sent.assignment.address, by_name, &request).await?;
    let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let data = data.ok_or("the source has throttled a fetch")?;
    if data.error_code != 0 {
        return Err(describe_error(data.error_code));
    }
    first_header(&data.records.unwrap_or_default())
}

/// Plans a reset for the partition's next leader epoch, and returns the commands that begin it.
fn plan_reset(image: &MetadataImage, sent: &Sent, reset: MirrorReset) -> Result<Vec<Command>, String> {
    let (key, log, epoch) =
        (sent.partition.key(), sent.partition.log(), LeaderEpoch(sent.epoch.get().saturating_add(1)));
    let (MirrorReset::StartAt(offset) | MirrorReset::TruncateTo(offset)) = reset;
    let mut commands = vec![BeginLeaderEpoch { partition: key.into(), leader_epoch: epoch.get() }.into()];
    // Uploaded offsets are final, so the partition's objects are abandoned.
    if let Some(head) = image.remote_head(key).filter(|head| offset.get() < head.end_offset()) {
        if log.retained_start_offset() < log.log_start_offset() {
            return Err(format!(
                "partition {} cannot be truncated into its tiered records; turn tiering off first",
                key.index
            ));
        }
        let head = RemoteHead {
            generation: image.remote_generation(),
            // An upload that is in flight may still commit the next version.
            version: head.version + 2,
            cleared_version: head.version + 2,
            start_offset: head.start_offset.min(offset.get()),
            is_tiered: head.is_tiered,
            ..RemoteHead::default()
        };
        commands.push(RestoreHead { partition: key.into(), head }.into());
    }
    sent.partition.plan_mirror_reset(epoch, reset);
    Ok(commands)
}
