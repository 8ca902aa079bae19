//! Resets or stops partitions that cannot simply continue, as [`chronik_link::recovery`] decides.

use std::ops::Range;
use std::sync::Arc;

use chronik_link::batches::first_header;
use chronik_link::fetch_session::{PROBE_VERSIONS, probe};
use chronik_link::recovery::{Remedy, Suspect, remedy};
use chronik_link::{Address, LinkError, StopReason, legacy};
use chronik_metadata::{
    BeginLeaderEpoch, Command, GUARANTEE_FORMAT, MetadataImage, MirrorReset, RemoteHead, ResetMirror,
    RestoreHead,
};
use chronik_protocol::messages::FetchResponse;
use chronik_protocol::records::BatchHeader;
use chronik_types::Offset;

use super::local::{local_header, mirror_log};
use super::state::Sent;
use crate::link::source::Position;
use crate::link::{Links, Session};

impl Links {
    /// Looks up the source's offsets of some partitions, and resets or stops them.
    pub(super) async fn examine(&self, session: &Session, address: &Address, suspects: Vec<(Sent, Suspect)>) {
        if suspects.is_empty() {
            return;
        }
        let name_of = |sent: &Sent| (Arc::clone(&sent.partition.topic), sent.partition.index.get());
        let named: Vec<_> =
            suspects.iter().map(|(sent, _)| (name_of(sent), sent.fetch.assignment.leader_epoch)).collect();
        let starts = session.source.offsets_at(address, named.clone(), Position::Start).await;
        let ends = session.source.offsets_at(address, named, Position::End).await;
        let may_truncate =
            |sent: &Sent| self.image().mirror_named(&sent.partition.topic).is_some_and(|it| it.may_truncate);
        let (mut found, mut commands) = (Vec::new(), Vec::new());
        for (sent, suspect) in suspects {
            let was_allowed = may_truncate(&sent);
            let remedy = match [&starts, &ends]
                .map(|all| all.get(&name_of(&sent)).cloned().unwrap_or(Err(LinkError::Omitted)))
            {
                [Ok(start), Ok(end)] => {
                    self.find_remedy(session, &sent, suspect, Offset(start)..Offset(end), was_allowed).await
                }
                [Err(cause), _] | [_, Err(cause)] => Err(cause),
            };
            found.push((sent, suspect, remedy, was_allowed));
        }
        for (sent, suspect, remedy, was_allowed) in found {
            // The permission may have ended while the source was compared.
            let remedy = if was_allowed && !may_truncate(&sent) { Ok(Remedy::Retry) } else { remedy };
            match self.apply_remedy(session, &sent, suspect, remedy) {
                Ok(planned) => commands.extend(planned),
                Err(reason) => {
                    drop(session.copier.lock().stops.insert(Arc::clone(&sent.partition.topic), reason));
                }
            }
        }
        if !commands.is_empty() {
            // If an election came first, the partitions are examined again.
            self.cluster.propose(commands).await.ok();
        }
    }

    async fn find_remedy(
        &self,
        session: &Session,
        sent: &Sent,
        suspect: Suspect,
        source: Range<Offset>,
        may_truncate: bool,
    ) -> Result<Remedy, LinkError> {
        let partition = &sent.partition;
        let mut remedy = remedy(suspect, partition.index.get(), &mirror_log(partition), source, may_truncate);
        while let Remedy::Truncate(search) = &mut remedy
            && let Some(offset) = search.probe()
        {
            let theirs = source_header(session, sent, offset).await?;
            search.compare(local_header(partition.log(), offset)?, theirs);
        }
        Ok(remedy)
    }

    /// Returns the commands to propose, or why the mirror stops.
    fn apply_remedy(
        &self,
        session: &Session,
        sent: &Sent,
        suspect: Suspect,
        remedy: Result<Remedy, LinkError>,
    ) -> Result<Vec<Command>, StopReason> {
        // Checked before the log is read, because a job may end at any time.
        let is_idle = !self.appending.lock().contains(&sent.partition.key());
        let (key, log, mut state) =
            (sent.partition.key(), mirror_log(&sent.partition), session.copier.lock());
        let Some(copy) = state.copy_of(sent) else { return Ok(Vec::new()) };
        let remedy = if is_idle && copy.is_current(&sent.fetch, &log) { remedy } else { Ok(Remedy::Retry) };
        if remedy == Ok(Remedy::Continue) {
            copy.skip_verification();
            state.mark_changed(key);
        } else {
            state.unassign(key, remedy.as_ref().err().cloned());
        }
        drop(state);
        let (name, end) = (format!("{}-{}", sent.partition.topic, key.index), log.end);
        let allowed = |offset: Offset| {
            tracing::warn!(
                "Truncating the mirror {name} from offset {end} to {offset}, as `chronik link resume` allows"
            );
            offset
        };
        let repaired = |offset: Offset| {
            tracing::warn!(
                "Copying {name} again from offset {offset}: it has lost records that no replica has"
            );
            offset
        };
        let leader_epoch = sent.fetch.epoch.get().saturating_add(1);
        let start_at = |offset: Offset| MirrorReset { leader_epoch, offset: offset.get(), empties: true };
        let truncate_to = |offset| MirrorReset { empties: false, ..start_at(offset) };
        let reset = match remedy {
            Ok(Remedy::Continue | Remedy::Retry) | Err(_) => return Ok(Vec::new()),
            Ok(Remedy::Stop(reason)) => return Err(reason),
            Ok(Remedy::SkipTo(start)) => {
                if log.start < end && end < start {
                    tracing::warn!(
                        "The source has deleted offsets {end} to {start} of {name} before they were copied"
                    );
                }
                start_at(start)
            }
            Ok(Remedy::CopyAgain(start)) if suspect == Suspect::MissedTombstones => {
                tracing::warn!(
                    "Copying {name} again from its start: it was not copied for longer than delete.retention.ms"
                );
                start_at(start)
            }
            Ok(Remedy::CopyAgain(start)) if suspect == Suspect::LostRecords => start_at(repaired(start)),
            Ok(Remedy::CopyAgainFrom(offset)) => truncate_to(repaired(offset)),
            Ok(Remedy::CopyAgain(start)) => start_at(allowed(start)),
            Ok(Remedy::Truncate(search)) => truncate_to(allowed(search.common_end())),
        };
        plan_reset(&self.image(), sent, reset)
    }
}

/// The header of the source's first batch at or after an offset.
pub(super) async fn source_header(
    session: &Session,
    sent: &Sent,
    offset: Offset,
) -> Result<Option<BatchHeader>, LinkError> {
    let request = probe(&sent.partition.topic, sent.partition.index.get(), &sent.fetch.assignment, offset);
    let response: FetchResponse =
        session.source.call(&sent.fetch.assignment.address, PROBE_VERSIONS, &request).await?;
    let data =
        response.responses.into_iter().flat_map(|topic| topic.partitions).next().ok_or(LinkError::Omitted)?;
    if data.error_code != 0 {
        return Err(LinkError::Code(data.error_code));
    }
    let converted = legacy::convert(data.records.unwrap_or_default());
    let header = converted.error.map_or_else(|| first_header(&converted.batches), Err)?;
    // A corrupt batch would look like a truncation.
    header.map(|it| it.check_crc(&converted.batches)).transpose().map_err(LinkError::InvalidBatch)?;
    Ok(header)
}

/// Returns the commands that commit a reset. Before format 17, they only begin its epoch, and the followers learn of it
/// from this leader.
fn plan_reset(image: &MetadataImage, sent: &Sent, reset: MirrorReset) -> Result<Vec<Command>, StopReason> {
    let (key, log, mut commands) = (sent.partition.key(), sent.partition.log(), Vec::new());
    // Uploaded offsets are final, so the partition's objects are abandoned.
    if let Some(head) = image.remote_head(key).filter(|head| reset.offset < head.end_offset()) {
        if log.retained_start_offset() < log.log_start_offset() {
            return Err(StopReason::Tiered { partition: key.index.get() });
        }
        let head = RemoteHead {
            generation: image.remote_generation(),
            // An upload that is in flight may still commit the next version.
            version: head.version + 2,
            cleared_version: head.version + 2,
            start_offset: head.start_offset.min(reset.offset),
            is_tiered: head.is_tiered,
            ..RemoteHead::default()
        };
        commands.push(RestoreHead { partition: key.into(), head }.into());
    }
    if GUARANTEE_FORMAT <= image.format_version() {
        commands.push(ResetMirror { partition: key.into(), reset }.into());
    } else {
        sent.partition.plan_mirror_reset(reset);
        commands.push(BeginLeaderEpoch { partition: key.into(), leader_epoch: reset.leader_epoch }.into());
    }
    Ok(commands)
}
