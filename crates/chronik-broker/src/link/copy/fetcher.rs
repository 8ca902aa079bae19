//! Fetches the partitions that one broker of the source leads, and appends their records.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use chronik_link::fetch_session::FetchSession;
use chronik_link::recovery::Suspect;
use chronik_link::{Address, FETCH_VERSIONS, LinkError};
use chronik_metadata::{MirrorImage, PartitionKey};
use chronik_protocol::messages::{FetchRequest, FetchResponse};

use super::append::{AppendPermit, Interruption};
use super::local::mirror_log;
use super::recovery::source_header;
use super::state::Sent;
use crate::link::{Links, Session};
use crate::replication::{Round, Window};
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
    links: &'a Arc<Links>,
    session: &'a Arc<Session>,
    address: &'a Address,
    fetch_session: FetchSession,
    window: Window,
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
            window: Window::default(),
            paused: BTreeSet::new(),
            starved: BTreeSet::new(),
        };
        let problem = loop {
            match fetcher.fetch().await {
                Ok(true) if !session.is_over.load(Ordering::Acquire) => {}
                result => break result.err().map(|cause| LinkError::Fetch(cause.into())),
            }
        };
        self.windows.reset(&mut fetcher.window);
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
            self.adapt_window(Round::default());
            return Ok(!self.paused.is_empty() && links.pause(session, SHORT_WAIT_MS.into()).await);
        }
        let (version, mut request) = self.fetch_session.request(version_max, self.limits(), &self.starved);
        request.max_wait_ms = if self.paused.is_empty() { WAIT_MS } else { SHORT_WAIT_MS }.into();
        let requested_at = links.now().monotonic;
        let elapsed_ms = || links.now().monotonic.since_ms(requested_at);
        let response: FetchResponse = session.source.call_in(to, version, &request).await?;
        self.fetch_session.on_response(response.error_code, response.session_id)?;
        let throttle_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
        let wait_ms = elapsed_ms().saturating_sub(session.source.transfer_ms(self.address));
        let sizes = self.apply(response).await;
        self.adapt_window(Round { wait_ms, total_ms: elapsed_ms(), ..sizes });
        let delay_ms = self.pace(sizes.response_bytes, throttle_ms);
        Ok(delay_ms == 0 || links.pause(session, delay_ms).await)
    }

    /// Brings the fetch session up to date with the partitions that have changed.
    fn update_partitions(&mut self) {
        let mut state = self.session.copier.lock();
        let mut changed = state.fetchers.get_mut(self.address).map_or_default(std::mem::take);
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

    /// The response limit before the window grows. The fetchers of a link share two responses of a follower.
    fn initial_bytes(&self) -> u64 {
        let total = u64::try_from(self.links.cluster.config.replica_fetch_response_max_bytes).unwrap_or(0);
        (2 * total / self.session.copier.lock().fetchers.len().max(2) as u64).max(RESPONSE_BYTES_MIN)
    }

    /// The limit per partition and the limit of the next response.
    fn limits(&self) -> [i32; 2] {
        let [partition_bytes, response_bytes] = self.links.windows.limits(&self.window, self.initial_bytes());
        let by_rate = self.session.copier.lock().rate.response_bytes_max().max(RESPONSE_BYTES_MIN);
        let response_bytes = response_bytes.min(by_rate.try_into().unwrap_or(i32::MAX));
        // No producer waits for these responses, so a partition may always fill half of one.
        [partition_bytes.max(response_bytes / 2), response_bytes]
    }

    fn adapt_window(&mut self, round: Round) {
        let initial_bytes = self.initial_bytes();
        self.links.windows.adapt(self.links.now().monotonic, &mut self.window, initial_bytes, round);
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

    /// Appends the records of a response's partitions in parallel, and returns their sizes.
    async fn apply(&mut self, response: FetchResponse) -> Round {
        let (mut deferred, mut sizes, mut jobs) = (Deferred::default(), Round::default(), Vec::new());
        for topic in response.responses {
            let name: Arc<str> = topic.topic.into();
            for data in topic.partitions {
                let size_bytes = data.records.as_ref().map_or(0, |records| records.len() as u64);
                sizes.response_bytes += size_bytes;
                sizes.partition_bytes = sizes.partition_bytes.max(size_bytes);
                let key = self.fetch_session.key_of(&name, topic.topic_id, data.partition_index);
                let Some((key, sent)) = key.and_then(|key| Some((key, self.sent(key)?))) else { continue };
                if size_bytes == 0 && sent.fetch.offset.get() < data.high_watermark {
                    self.starved.insert(key);
                } else {
                    self.starved.remove(&key);
                }
                match AppendPermit::try_acquire(self.links, key) {
                    None => self.session.copier.lock().unassign(key, None),
                    Some(permit) if size_bytes == 0 => {
                        self.on_applied(key, permit.apply(self.session, sent, data), &mut deferred);
                    }
                    Some(permit) => {
                        let session = Arc::clone(self.session);
                        jobs.push((
                            key,
                            self.links.executor.offload(move || permit.apply(&session, sent, data)),
                        ));
                    }
                }
            }
        }
        for (key, job) in jobs {
            self.on_applied(key, job.await, &mut deferred);
        }
        if response.throttle_time_ms == 0 && response.error_code == 0 {
            self.fill_gaps(if sizes.response_bytes == 0 { IDLE_PROBES_MAX } else { 1 }, &mut deferred).await;
        }
        if !deferred.first_gaps.is_empty() {
            let mark =
                |mirror: &mut MirrorImage| mirror.has_gaps |= deferred.first_gaps.contains(&*mirror.topic);
            self.links.update_mirrors(&self.session.link.name, mark).await.ok();
        }
        self.links.examine(self.session, self.address, deferred.suspects).await;
        sizes
    }

    fn on_applied(&self, key: PartitionKey, result: Result<(), Interruption>, deferred: &mut Deferred) {
        match result {
            Ok(()) => {}
            Err(Interruption::Unassigned(problem)) => self.session.copier.lock().unassign(key, problem),
            Err(Interruption::Suspect(sent, suspect)) => deferred.suspects.push((*sent, suspect)),
            Err(Interruption::FirstGap(topic)) => {
                deferred.first_gaps.insert(topic);
                self.session.copier.lock().unassign(key, None);
            }
        }
    }

    /// Takes compacted partitions past a gap at the end of the source. It asks the source about at most `probes_left`.
    async fn fill_gaps(&mut self, mut probes_left: usize, deferred: &mut Deferred) {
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
            if log.lost.is_some() {
                deferred.suspects.push((sent, Suspect::LostRecords));
                continue;
            }
            let Some(permit) = AppendPermit::try_acquire(self.links, key) else {
                self.starved.insert(key);
                continue;
            };
            let session = Arc::clone(self.session);
            self.links.executor.offload(move || permit.fill_gap(&session, &sent, log.end)).await;
        }
    }
}
