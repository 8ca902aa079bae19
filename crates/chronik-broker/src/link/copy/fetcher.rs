//! Fetches the partitions that one broker of the source leads, and appends their records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::BytesMut;
use chronik_link::batches::filler;
use chronik_link::copy::Outcome;
use chronik_link::fetch_session::FetchSession;
use chronik_link::recovery::Suspect;
use chronik_link::{Address, FETCH_VERSIONS, LinkError, legacy};
use chronik_metadata::{MirrorImage, PartitionKey};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_types::Offset;

use super::local::{local_header, mirror_log};
use super::recovery::source_header;
use super::state::Sent;
use crate::link::{Links, Session};
use crate::source_client::SourceChannel;

/// How long the source may hold a fetch.
const WAIT_MS: u16 = 250;
/// That time while a partition waits for its followers.
const SHORT_WAIT_MS: u16 = 10;
/// The longest pause that the source can request.
const THROTTLE_MS_MAX: u64 = 30_000;
/// The least size limit of a response.
const RESPONSE_BYTES_MIN: u64 = 16 << 10;
/// How many partitions are probed for a gap after a response without any records.
const IDLE_PROBES_MAX: usize = 50;

/// The state of one fetcher.
struct Fetcher<'a> {
    links: &'a Links,
    session: &'a Session,
    address: &'a Address,
    fetch_session: FetchSession,
    /// The partitions that wait for their followers.
    paused: BTreeSet<PartitionKey>,
    /// The partitions that the last response lacks, although the source has more records.
    starved: BTreeSet<PartitionKey>,
}

/// The work from a response that needs further requests.
#[derive(Default)]
struct Deferred {
    suspects: Vec<(Sent, Suspect)>,
    /// The mirrors that must be marked as having gaps before they get one.
    first_gaps: BTreeSet<Arc<str>>,
}

impl Links {
    /// Fetches from one broker of the source until no partition is assigned to it.
    pub(super) async fn fetch_from(self: Arc<Self>, session: Arc<Session>, address: Address) {
        let mut fetcher = Fetcher {
            links: &self,
            session: &session,
            address: &address,
            fetch_session: FetchSession::default(),
            paused: BTreeSet::new(),
            starved: BTreeSet::new(),
        };
        let problem = loop {
            match fetcher.fetch().await {
                Ok(true) if !session.is_over.load(Ordering::Acquire) => {}
                result => break result.err().map(|cause| LinkError::Fetch(cause.into())),
            }
        };
        let mut state = session.copier.lock();
        let assigned = state.parts.iter().filter(|(_, part)| part.copy.address() == Some(&address));
        for key in assigned.map(|(key, _)| *key).collect::<Vec<_>>() {
            state.unassign(key, problem.clone());
        }
        state.fetchers.remove(&address);
    }
}

impl Fetcher<'_> {
    /// Sends one fetch, and appends its records. Returns false if no partition is left.
    async fn fetch(&mut self) -> Result<bool, LinkError> {
        let (links, session, to) = (self.links, self.session, (self.address, SourceChannel::Records));
        let version_max = session.source.version::<FetchRequest>(to, FETCH_VERSIONS).await?;
        self.update_partitions();
        if self.fetch_session.keys().next().is_none() {
            self.fetch_session.restart();
            return Ok(!self.paused.is_empty() && links.pause(session, SHORT_WAIT_MS.into()).await);
        }
        let (version, mut request) = self.fetch_session.request(version_max, self.max_bytes(), &self.starved);
        request.max_wait_ms = if self.paused.is_empty() { WAIT_MS } else { SHORT_WAIT_MS }.into();
        let response: FetchResponse = session.source.call_in(to, version, &request).await?;
        self.fetch_session.on_response(response.error_code, response.session_id)?;
        let throttle_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
        let bytes = self.apply(response).await;
        let delay_ms = self.pace(bytes, throttle_ms);
        Ok(delay_ms == 0 || links.pause(session, delay_ms).await)
    }

    /// Brings the fetch session up to date with the partitions that have changed.
    fn update_partitions(&mut self) {
        let mut state = self.session.copier.lock();
        let mut changed = state.fetchers.get_mut(self.address).map(std::mem::take).unwrap_or_default();
        changed.append(&mut self.paused);
        for key in changed {
            if let Some(part) =
                state.parts.get_mut(&key).filter(|part| part.copy.address() == Some(self.address))
            {
                if let Some(fetch) = part.copy.next_fetch(&mirror_log(&part.partition)) {
                    self.fetch_session.set(key, &part.partition.topic, fetch, !part.copy.is_verified());
                    continue;
                }
                self.paused.insert(key);
            }
            self.fetch_session.remove(key);
        }
    }

    /// The size limit of the next response.
    fn max_bytes(&self) -> i32 {
        let total = u64::try_from(self.links.cluster.config.replica_fetch_response_max_bytes).unwrap_or(0);
        let state = self.session.copier.lock();
        let share = (2 * total / state.fetchers.len().max(2) as u64).min(state.rate.response_bytes_max());
        i32::try_from(share.max(RESPONSE_BYTES_MIN)).unwrap_or(i32::MAX)
    }

    /// Counts copied bytes, and returns how long the link's rate and the source's quota require to wait.
    fn pace(&mut self, bytes: u64, throttle_ms: u64) -> u64 {
        let mut state = self.session.copier.lock();
        state.copied_bytes += bytes;
        if 0 < throttle_ms {
            for key in self.fetch_session.keys() {
                state
                    .parts
                    .entry(key)
                    .and_modify(|it| it.copy.problem = Some(LinkError::Throttled { throttle_ms }));
            }
            self.fetch_session.restart();
        }
        state.rate.spend(self.links.now().monotonic, bytes).max(throttle_ms.min(THROTTLE_MS_MAX))
    }

    fn sent(&self, key: PartitionKey) -> Option<Sent> {
        let partition = Arc::clone(&self.session.copier.lock().parts.get(&key)?.partition);
        Some(Sent { partition, fetch: self.fetch_session.get(key)?.clone() })
    }

    /// Appends the records of a response, and returns their size.
    async fn apply(&mut self, response: FetchResponse) -> u64 {
        let (mut deferred, mut bytes) = (Deferred::default(), 0);
        for topic in response.responses {
            let name: Arc<str> = topic.topic.into();
            for data in topic.partitions {
                let size_bytes = data.records.as_ref().map_or(0, |records| records.len() as u64);
                bytes += size_bytes;
                let key = self.fetch_session.key_of(&name, topic.topic_id, data.partition_index);
                let Some((key, sent)) = key.and_then(|key| Some((key, self.sent(key)?))) else { continue };
                if size_bytes == 0 && sent.fetch.offset.get() < data.high_watermark {
                    self.starved.insert(key);
                } else {
                    self.starved.remove(&key);
                }
                if let Err(problem) = self.apply_partition(sent, data, &mut deferred) {
                    self.session.copier.lock().unassign(key, problem);
                }
            }
        }
        if response.throttle_time_ms == 0 && response.error_code == 0 {
            self.fill_gaps(if bytes == 0 { IDLE_PROBES_MAX } else { 1 }).await;
        }
        if !deferred.first_gaps.is_empty() {
            let mark =
                |mirror: &mut MirrorImage| mirror.has_gaps |= deferred.first_gaps.contains(&*mirror.topic);
            self.links.update_mirrors(&self.session.link.name, mark).await.ok();
        }
        self.links.examine(self.session, self.address, deferred.suspects).await;
        bytes
    }

    /// Appends the records of one partition. An error unassigns it, and has the problem to show, if it is one.
    fn apply_partition(
        &self,
        sent: Sent,
        mut data: PartitionData,
        deferred: &mut Deferred,
    ) -> Result<(), Option<LinkError>> {
        let (Sent { partition, fetch }, records) =
            (&sent, legacy::convert(data.records.take().unwrap_or_default()));
        let (now, log, mut state) = (self.links.now(), mirror_log(partition), self.session.copier.lock());
        let Some(copy) = state.copy_of(&sent) else { return Ok(()) };
        let last_header = || local_header(partition.log(), fetch.offset);
        let (batches, has_gap, error) =
            match copy.on_response(now.wall, fetch, &log, &data, records, last_header)? {
                Outcome::Append { batches, has_gap, error } => (batches, has_gap, error),
                Outcome::Unchanged => return Ok(()),
                Outcome::Stale => return Err(None),
                Outcome::Suspect(suspect) => {
                    deferred.suspects.push((sent, suspect));
                    return Ok(());
                }
            };
        state.mark_changed(partition.key());
        drop(state);
        if has_gap
            && !log.is_compacted
            && self.links.image().mirror_named(&partition.topic).is_some_and(|it| !it.has_gaps)
        {
            deferred.first_gaps.insert(Arc::clone(&partition.topic));
            return Err(None);
        }
        if let Some(Err(cause)) =
            batches.map(|it| partition.append_mirrored(now, fetch.epoch, BytesMut::from(it)))
        {
            let is_leading = mirror_log(partition).leader_epoch == Some(fetch.epoch);
            return Err(is_leading.then(|| LinkError::Append { offset: log.end, cause: cause.to_string() }));
        }
        error.map_or(Ok(()), |error| Err(Some(error)))
    }

    /// Takes compacted partitions past a gap at the end of the source. It asks the source about at most `probes_left`.
    async fn fill_gaps(&mut self, mut probes_left: usize) {
        let copier = &self.session.copier;
        for key in std::mem::take(&mut self.starved) {
            let Some(sent) = self.sent(key) else { continue };
            let log = mirror_log(&sent.partition);
            let is_due = copier
                .lock()
                .copy_of(&sent)
                .and_then(|copy| copy.on_empty_response(&log).then(|| 0 < probes_left && copy.take_probe()));
            let Some(is_due) = is_due else { continue };
            probes_left -= usize::from(is_due);
            // The responses may have had no room for it, but a fetch of one partition returns a batch if there is one.
            if !is_due || source_header(self.session, &sent, sent.fetch.offset).await != Ok(None) {
                self.starved.insert(key);
                continue;
            }
            let mut state = copier.lock();
            let Some(copy) = state.copy_of(&sent) else { continue };
            copy.skip_verification();
            let source_end = copy.source_end().filter(|end| log.end < *end);
            state.mark_changed(key);
            drop(state);
            if let Some(end) = source_end {
                sent.partition
                    .append_mirrored(self.links.now(), sent.fetch.epoch, filler(Offset(end.get() - 1)))
                    .ok();
            }
        }
    }
}
