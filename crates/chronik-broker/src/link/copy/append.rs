//! Converts, validates and appends one partition's part of a response, on any thread (ADR 85).
//!
//! A partition may be assigned to another fetcher, even of another session, while its job waits for a thread or for the
//! disk. That fetcher must not verify or extend a log that is about to change, so each job has an [`AppendPermit`].
//! Elections, promotions and truncations begin a leader epoch, which the append checks under the partition's lock.

use std::sync::Arc;

use bytes::BytesMut;
use chronik_link::batches::filler;
use chronik_link::copy::Outcome;
use chronik_link::recovery::Suspect;
use chronik_link::{LinkError, legacy};
use chronik_metadata::PartitionKey;
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_types::Offset;

use super::local::{local_header, mirror_log};
use super::state::Sent;
use crate::link::{Links, Session};
use crate::partition::confirmed_batches;

/// Why a partition does not continue with its next fetch.
pub(super) enum Interruption {
    /// It must be assigned again. Has the problem to show, if it is one.
    Unassigned(Option<LinkError>),
    /// The source's offsets show what to do.
    Suspect(Box<Sent>, Suspect),
    /// This mirror must be marked as having gaps before it gets one.
    FirstGap(Arc<str>),
}

/// The exclusive right to compare a mirror's log with the source, and to append to it.
pub(super) struct AppendPermit {
    links: Arc<Links>,
    key: PartitionKey,
}

impl Drop for AppendPermit {
    fn drop(&mut self) {
        self.links.appending.lock().remove(&self.key);
    }
}

impl AppendPermit {
    pub(super) fn try_acquire(links: &Arc<Links>, key: PartitionKey) -> Option<Self> {
        let is_free = links.appending.lock().insert(key);
        is_free.then(|| Self { links: Arc::clone(links), key })
    }

    /// Applies the partition's part of a response.
    pub(super) fn apply(
        self,
        session: &Session,
        sent: Sent,
        mut data: PartitionData,
    ) -> Result<(), Interruption> {
        let Sent { partition, fetch } = &sent;
        let records = legacy::convert(confirmed_batches(data.records.take().unwrap_or_default()));
        let (now, log) = (self.links.now(), mirror_log(partition));
        // The disk is read before the lock that all partitions of the link share is taken.
        let overlaps = fetch.offset < log.end && !records.batches.is_empty();
        let last_header = if overlaps { local_header(partition.log(), fetch.offset) } else { Ok(None) };
        let mut state = session.copier.lock();
        let Some(copy) = state.copy_of(&sent) else { return Ok(()) };
        let (batches, has_gap, error) =
            match copy.on_response(now.wall, fetch, &log, &data, records, last_header) {
                Ok(Outcome::Append { batches, has_gap, error }) => (batches, has_gap, error),
                Ok(Outcome::Unchanged) => return Ok(()),
                Ok(Outcome::Stale) => return Err(Interruption::Unassigned(None)),
                Ok(Outcome::Suspect(suspect)) => return Err(Interruption::Suspect(Box::new(sent), suspect)),
                Err(problem) => return Err(Interruption::Unassigned(Some(problem))),
            };
        state.mark_changed(self.key);
        drop(state);
        if has_gap
            && !log.is_compacted
            && self.links.image().mirror_named(&partition.topic).is_some_and(|it| !it.has_gaps)
        {
            return Err(Interruption::FirstGap(Arc::clone(&partition.topic)));
        }
        if let Some(Err(cause)) =
            batches.map(|it| partition.append_mirrored(now, fetch.epoch, BytesMut::from(it)))
        {
            let is_leading = mirror_log(partition).leader_epoch == Some(fetch.epoch);
            let problem = is_leading.then(|| LinkError::Append { offset: log.end, cause: cause.to_string() });
            return Err(Interruption::Unassigned(problem));
        }
        error.map_or(Ok(()), |error| Err(Interruption::Unassigned(Some(error))))
    }

    /// Takes the log to the end of a source that has no batch after `log_end`.
    pub(super) fn fill_gap(self, session: &Session, sent: &Sent, log_end: Offset) {
        let mut state = session.copier.lock();
        let Some(copy) = state.copy_of(sent) else { return };
        if sent.partition.log().log_end_offset() != log_end {
            return state.unassign(self.key, None);
        }
        copy.skip_verification();
        let source_end = copy.source_end().filter(|end| log_end < *end);
        state.mark_changed(self.key);
        drop(state);
        if let Some(end) = source_end {
            sent.partition
                .append_mirrored(self.links.now(), sent.fetch.epoch, filler(Offset(end.get() - 1)))
                .ok();
        }
    }
}
