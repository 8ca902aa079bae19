//! Fetches the partitions that one broker of the source leads, in an incremental fetch session.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::{Buf as _, Bytes, BytesMut};
use chronik_metadata::{MirrorImage, PartitionKey};
use chronik_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use chronik_protocol::messages::fetch_response::PartitionData;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_protocol::records::{BatchError, BatchHeader};
use chronik_types::{ErrorCode, LeaderEpoch, Offset, TopicId};

use super::batches::{filler, inspect, is_same, local_header};
use super::recovery::{Suspect, source_header};
use super::{Assignment, Part, State};
use crate::link::source::{Address, describe_error};
use crate::link::{Links, Session};
use crate::partition::Partition;
use crate::source_client::SourceChannel;

/// The versions of `Fetch`. Kafka 2.1 has the first, and the last names topics by id.
pub(super) const FETCH_VERSIONS: (i16, i16) = (10, 13);
/// How long the source may hold a fetch.
const WAIT_MS: i32 = 250;
/// That time while a partition waits for its followers.
const SHORT_WAIT_MS: i32 = 10;
/// The least size limit of a response.
const RESPONSE_BYTES_MIN: u64 = 16 << 10;
/// A partition is not fetched while it has about twice this many uncommitted bytes, so that its followers stay in sync.
const WINDOW_BYTES: u64 = 8 << 20;
/// After this many responses without records below its high watermark, a compacted partition may end with a gap.
const EMPTY_FETCHES_MAX: u32 = 4;
/// How many such partitions are probed after a response without any records.
const IDLE_PROBES_MAX: usize = 50;

/// A partition as the source's session has it.
#[derive(Clone)]
pub(super) struct Sent {
    pub(super) partition: Arc<Partition>,
    pub(super) epoch: LeaderEpoch,
    pub(super) assignment: Assignment,
    offset: Offset,
}

/// The state of one fetcher.
struct Fetcher {
    links: Arc<Links>,
    session: Arc<Session>,
    address: Address,
    /// The id of the fetch session, and the epoch of its next request. Epoch 0 makes that a full fetch.
    fetch_session: (i32, i32),
    version: i16,
    sent: BTreeMap<PartitionKey, Sent>,
    /// The same partitions, as responses name them.
    by_name: BTreeMap<(Arc<str>, TopicId, i32), PartitionKey>,
    /// The partitions that wait for their followers.
    paused: BTreeSet<PartitionKey>,
    /// The partitions that the last response lacks, although the source has more records.
    behind: BTreeSet<PartitionKey>,
}

/// The outcome of a partition's response.
enum Outcome {
    Copied,
    /// The source's offsets show what to do.
    Suspect(Suspect),
    /// The mirror must be marked as having gaps before it gets one.
    FirstGap,
}

impl Links {
    /// Fetches from one broker of the source until no partition is assigned to it.
    pub(super) async fn fetch_from(self: Arc<Self>, session: Arc<Session>, address: Address) {
        let mut fetcher = Fetcher {
            links: self,
            session,
            address,
            fetch_session: (0, 0),
            version: 0,
            sent: BTreeMap::new(),
            by_name: BTreeMap::new(),
            paused: BTreeSet::new(),
            behind: BTreeSet::new(),
        };
        let problem = loop {
            match fetcher.fetch().await {
                Ok(true) if !fetcher.session.is_over.load(Ordering::Acquire) => {}
                result => break result.err(),
            }
        };
        let mut state = fetcher.session.copier.0.lock();
        let is_assigned =
            |part: &Part| part.assignment.as_ref().is_some_and(|it| it.address == fetcher.address);
        for key in
            state.parts.iter().filter(|(_, part)| is_assigned(part)).map(|(key, _)| *key).collect::<Vec<_>>()
        {
            state.unassign(
                key,
                problem.as_ref().map(|cause| format!("cannot fetch from the source: {cause}")),
            );
        }
        state.fetchers.remove(&fetcher.address);
    }
}

impl Fetcher {
    /// Sends one fetch, and appends its records. Returns false if no partition is left.
    async fn fetch(&mut self) -> Result<bool, String> {
        let (links, session, address) =
            (Arc::clone(&self.links), Arc::clone(&self.session), self.address.clone());
        let to = (&address, SourceChannel::Records);
        let version = session.source.version::<FetchRequest>(to, FETCH_VERSIONS).await?;
        let Some(request) = self.next_request(version) else { return Ok(false) };
        if self.sent.is_empty() {
            self.fetch_session.1 = 0;
            return Ok(links.pause(&session, SHORT_WAIT_MS.unsigned_abs().into()).await);
        }
        let response: FetchResponse = session.source.call_in(to, self.version, &request).await?;
        if response.error_code != 0 && self.fetch_session.1 == 0 {
            return Err(describe_error(response.error_code));
        }
        self.fetch_session = match (response.error_code, response.session_id, self.fetch_session) {
            // A throttled full fetch has no session.
            (0, id, (_, epoch)) if id != 0 => (id, epoch.checked_add(1).unwrap_or(1)),
            _ => (0, 0),
        };
        let throttle_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
        let bytes = self.apply(response).await;
        let delay_ms = self.spend(bytes).max(throttle_ms.min(30_000));
        if 0 < throttle_ms {
            let problem = format!("the source's quota throttles the link by {throttle_ms} ms per fetch");
            let mut state = session.copier.0.lock();
            for key in self.sent.keys() {
                state.parts.entry(*key).and_modify(|part| part.problem = Some(problem.clone()));
                state.mark_changed(*key);
            }
            self.fetch_session.1 = 0;
        }
        Ok(delay_ms == 0 || links.pause(&session, delay_ms).await)
    }

    /// This broker's share of the link's rate.
    fn bytes_per_second(&self, state: &State) -> Option<u64> {
        Some(self.session.link.bytes_per_second)
            .filter(|rate| 0 < *rate)
            .map(|rate| (rate / state.broker_count.max(1)).max(1))
    }

    /// Counts copied bytes, and returns how long the rate requires to wait.
    fn spend(&self, bytes: u64) -> u64 {
        let (now_ms, mut state) = (self.links.now().monotonic.0, self.session.copier.0.lock());
        state.copied_bytes += bytes;
        let Some(rate) = self.bytes_per_second(&state) else { return 0 };
        // The time of the fetch itself counts.
        let from_us = state.spent_until_us.max(now_ms.saturating_sub(WAIT_MS.unsigned_abs().into()) * 1_000);
        state.spent_until_us = from_us.saturating_add(bytes.saturating_mul(1_000_000) / rate);
        (state.spent_until_us / 1_000).saturating_sub(now_ms)
    }

    /// The partition's next fetch, unless it is not this fetcher's or has to wait.
    fn wanted(&mut self, key: PartitionKey, part: Option<&mut Part>) -> Option<Sent> {
        let part = part?;
        let assignment = part.assignment.clone().filter(|it| it.address == self.address)?;
        let (log, partition) = (part.partition.log(), Arc::clone(&part.partition));
        let end = log.log_end_offset();
        if WINDOW_BYTES <= part.window.1 && partition.high_watermark() < part.window.0 {
            self.paused.insert(key);
            return None;
        } else if WINDOW_BYTES <= part.window.1 {
            part.window = (end, 0);
        }
        let offset = if part.is_verified { end } else { Offset(end.get() - 1).max(log.log_start_offset()) };
        Some(Sent { partition, epoch: part.epoch, assignment, offset })
    }

    /// Updates the session's partitions, and builds the request. `None` if the fetcher has no partition.
    fn next_request(&mut self, version: i16) -> Option<FetchRequest> {
        let session = Arc::clone(&self.session);
        let mut state = session.copier.0.lock();
        let mut changed = std::mem::take(state.fetchers.get_mut(&self.address)?);
        changed.append(&mut self.paused);
        let (mut added, mut forgotten) = (Vec::new(), Vec::new());
        for key in changed {
            let name_of =
                |it: &Sent| (Arc::clone(&it.partition.topic), it.assignment.topic_id, key.index.get());
            let (before, after) = (self.sent.remove(&key), self.wanted(key, state.parts.get_mut(&key)));
            if before.is_some()
                && after.is_some()
                && state.parts.get(&key).is_some_and(|part| !part.is_verified)
            {
                // An incremental response would omit the partition if it has no records.
                self.fetch_session.1 = 0;
            }
            if let Some(before) = before.filter(|before| after.as_ref().map(name_of) != Some(name_of(before)))
            {
                forgotten.push(name_of(&before));
            }
            added.extend(after.map(|sent| self.sent.entry(key).insert_entry(sent)).map(|_| key));
        }
        if self.sent.is_empty() && self.paused.is_empty() {
            return None;
        }
        let has_ids = added.iter().all(|key| self.sent[key].assignment.topic_id != TopicId::ZERO);
        let version = if has_ids && self.version != FETCH_VERSIONS.1 - 1 {
            version
        } else {
            version.min(FETCH_VERSIONS.1 - 1)
        };
        if std::mem::replace(&mut self.version, version) != version || self.fetch_session.1 == 0 {
            // Partitions that had no room in the last response come first.
            let (first, last): (Vec<_>, Vec<_>) = self.sent.keys().partition(|key| self.behind.contains(key));
            (self.fetch_session.1, added, forgotten) = (0, [first, last].concat(), Vec::new());
            self.by_name.clear();
        }
        let total_bytes =
            u64::try_from(self.links.cluster.config.replica_fetch_response_max_bytes).unwrap_or(0);
        let max_bytes = (2 * total_bytes / state.fetchers.len().max(2) as u64)
            .min(self.bytes_per_second(&state).map_or(u64::MAX, |it| it / 4));
        let max_bytes = i32::try_from(max_bytes.max(RESPONSE_BYTES_MIN)).unwrap_or(i32::MAX);
        drop(state);
        let mut request = FetchRequest {
            max_wait_ms: if self.paused.is_empty() { WAIT_MS } else { SHORT_WAIT_MS },
            min_bytes: 1,
            max_bytes,
            session_id: self.fetch_session.0,
            session_epoch: self.fetch_session.1,
            ..Default::default()
        };
        for (topic, topic_id, index) in forgotten {
            self.by_name.remove(&self.name_in_response(&topic, topic_id, index));
            request.forgotten_topics_data.push(ForgottenTopic {
                topic: topic.to_string(),
                topic_id,
                partitions: vec![index],
            });
        }
        for key in added {
            let sent = &self.sent[&key];
            let (topic, topic_id) = (&sent.partition.topic, sent.assignment.topic_id);
            self.by_name.insert(self.name_in_response(topic, topic_id, key.index.get()), key);
            if request.topics.last().is_none_or(|last| *last.topic != **topic) {
                request.topics.push(FetchTopic {
                    topic: topic.to_string(),
                    topic_id,
                    partitions: Vec::new(),
                });
            }
            request.topics.last_mut()?.partitions.push(sent.fetch_at(sent.offset, max_bytes / 2));
        }
        Some(request)
    }

    fn name_in_response(&self, topic: &Arc<str>, topic_id: TopicId, index: i32) -> (Arc<str>, TopicId, i32) {
        if self.version == FETCH_VERSIONS.1 {
            (Arc::default(), topic_id, index)
        } else {
            (Arc::clone(topic), TopicId::ZERO, index)
        }
    }

    /// Appends the records of a response, and returns their size.
    async fn apply(&mut self, response: FetchResponse) -> u64 {
        let (mut suspects, mut gaps) = (Vec::new(), BTreeSet::new());
        let all = response.responses.iter().flat_map(|topic| &topic.partitions);
        let bytes: u64 =
            all.filter_map(|data| data.records.as_ref()).map(|records| records.len() as u64).sum();
        let is_served = response.throttle_time_ms == 0 && response.error_code == 0;
        for topic in response.responses {
            let name: Arc<str> = topic.topic.into();
            for data in topic.partitions {
                let key =
                    self.by_name.get(&self.name_in_response(&name, topic.topic_id, data.partition_index));
                let Some((key, sent)) = key.and_then(|key| Some((*key, self.sent.get(key)?.clone()))) else {
                    continue;
                };
                let has_records = data.records.as_ref().is_some_and(|records| !records.is_empty());
                if !has_records && sent.offset.get() < data.high_watermark {
                    self.behind.insert(key);
                } else {
                    self.behind.remove(&key);
                }
                let outcome = self.apply_partition(key, &sent, data);
                let mut state = self.session.copier.0.lock();
                match outcome {
                    Ok(Outcome::Copied) => {}
                    Ok(Outcome::Suspect(suspect)) => suspects.push((sent, suspect)),
                    Ok(Outcome::FirstGap) => {
                        gaps.insert(sent.partition.topic.to_string());
                        state.unassign(key, None);
                    }
                    Err(problem) => state.unassign(key, problem),
                }
            }
        }
        if is_served {
            self.fill_gaps(if bytes == 0 { IDLE_PROBES_MAX } else { 1 }).await;
        }
        let mark = |mirror: &mut MirrorImage| mirror.has_gaps |= gaps.contains(&mirror.topic);
        if !gaps.is_empty() {
            self.links.update_mirrors(&self.session.link.name, mark).await.ok();
        }
        self.links.examine(&self.session, &self.address, suspects).await;
        bytes
    }

    /// Takes compacted partitions past a gap at the end of the source. It asks the source about at most `probes_left`.
    async fn fill_gaps(&mut self, mut probes_left: usize) {
        for key in std::mem::take(&mut self.behind) {
            let Some(sent) = self.sent.get(&key).cloned() else { continue };
            let (session, log) = (Arc::clone(&self.session), sent.partition.log());
            let counted = sent.part(&mut session.copier.0.lock()).and_then(|part| {
                let source_end = Offset(part.source_offsets.2);
                let is_waiting = !part.is_verified || log.log_end_offset() < source_end;
                part.empty_count = part.empty_count.saturating_add(1);
                (is_waiting && log.config().cleanup_policy.compact).then_some((part.empty_count, source_end))
            });
            let Some((empty_count, source_end)) = counted else { continue };
            if empty_count < EMPTY_FETCHES_MAX || probes_left == 0 {
                self.behind.insert(key);
                continue;
            }
            // The responses may have had no room for it, but a fetch of one partition returns a batch if there is one.
            probes_left -= 1;
            let is_gap = matches!(source_header(&session, &sent, sent.offset).await, Ok(None));
            let mut state = session.copier.0.lock();
            let Some(part) = sent.part(&mut state) else { continue };
            part.empty_count = 0;
            if !is_gap {
                self.behind.insert(key);
                continue;
            }
            // The source has nothing left to compare the last batch with.
            (part.is_verified, part.problem) = (true, None);
            state.mark_changed(key);
            drop(state);
            if log.log_end_offset() < source_end {
                let batch = filler(Offset(source_end.get() - 1));
                sent.partition.append_mirrored(self.links.now(), sent.epoch, batch).ok();
            }
        }
    }

    /// Verifies and appends the records of one partition. The error is the problem to show, if it is one.
    fn apply_partition(
        &self,
        key: PartitionKey,
        sent: &Sent,
        data: PartitionData,
    ) -> Result<Outcome, Option<String>> {
        let (now, log) = (self.links.now(), sent.partition.log());
        let (end, config) = (log.log_end_offset(), log.config());
        let mut state = self.session.copier.0.lock();
        let Some(part) = sent.part(&mut state) else { return Ok(Outcome::Copied) };
        match ErrorCode::from_code(data.error_code) {
            Some(ErrorCode::None)
                if part.is_verified == (sent.offset == end) || end == log.log_start_offset() => {}
            // The partition was assigned again while this fetch was in flight.
            Some(ErrorCode::None) => return Err(None),
            Some(ErrorCode::OffsetOutOfRange) => return Ok(Outcome::Suspect(Suspect::OutOfRange)),
            Some(_) | None => return Err(Some(describe_error(data.error_code))),
        }
        part.source_offsets = (data.log_start_offset, data.last_stable_offset, data.high_watermark);
        let mut records = data.records.unwrap_or_default();
        let was_verified = part.is_verified;
        if !was_verified {
            let away_ms = part.fetched_at_ms.map_or(0, |at_ms| now.wall.get().saturating_sub(at_ms));
            part.may_miss_tombstones |= config.cleanup_policy.compact
                && log.log_start_offset() < end
                && config.delete_retention_ms < away_ms.max(0).cast_unsigned();
            match first_header(&records)? {
                None if data.high_watermark < end.get() => return Ok(Outcome::Suspect(Suspect::OutOfRange)),
                // The response had no room for the batch, or the source has compacted it away.
                None if sent.offset < end => return Ok(Outcome::Copied),
                Some(theirs) if sent.offset < end && theirs.base_offset < end => {
                    let ours = local_header(log, sent.offset)?;
                    let ends_here = theirs.last_offset().map(Offset::next) == Some(end);
                    if !ends_here || ours.is_some_and(|ours| !is_same(&ours, &theirs)) {
                        return Ok(Outcome::Suspect(Suspect::Diverged));
                    }
                    records.advance(theirs.size_bytes.min(records.len()));
                }
                Some(_) | None => {}
            }
        }
        let found = inspect(&records, end);
        if part.may_miss_tombstones && (found.has_gap || found.has_cleaned_batch) {
            return Ok(Outcome::Suspect(Suspect::MissedTombstones));
        } else if found.has_gap && !config.cleanup_policy.compact {
            let image = self.links.image();
            if image.mirror_named(&sent.partition.topic).is_some_and(|mirror| !mirror.has_gaps) {
                return Ok(Outcome::FirstGap);
            }
        }
        (part.is_verified, part.problem, part.fetched_at_ms) = (true, None, Some(now.wall.get()));
        part.may_miss_tombstones &= found.end.get() < data.high_watermark;
        part.window.1 += records.len() as u64;
        part.empty_count *= u32::from(records.is_empty());
        if !was_verified || !records.is_empty() {
            state.mark_changed(key);
        }
        drop(state);
        if first_header(&records)?.is_some() {
            let appended = sent.partition.append_mirrored(now, sent.epoch, BytesMut::from(records));
            let is_deposed = || sent.partition.leader_epoch() != sent.epoch || !sent.partition.is_mirror();
            appended.map_err(|error| {
                (!is_deposed()).then(|| format!("cannot append at offset {end}: {error}"))
            })?;
        }
        Ok(Outcome::Copied)
    }
}

impl Sent {
    /// The partition's state, unless it was unassigned or has begun another epoch.
    fn part<'a>(&self, state: &'a mut State) -> Option<&'a mut Part> {
        let part = state.parts.get_mut(&self.partition.key())?;
        (part.epoch == self.epoch && part.assignment.as_ref() == Some(&self.assignment)).then_some(part)
    }

    pub(super) fn fetch_at(&self, offset: Offset, partition_max_bytes: i32) -> FetchPartition {
        FetchPartition {
            partition: self.partition.index.get(),
            current_leader_epoch: self.assignment.leader_epoch,
            fetch_offset: offset.get(),
            partition_max_bytes,
            ..Default::default()
        }
    }
}

/// The header of the first batch of a response, if there is a whole one.
pub(super) fn first_header(records: &Bytes) -> Result<Option<BatchHeader>, String> {
    const MAGIC_POSITION: usize = 16;
    match (records.get(MAGIC_POSITION), BatchHeader::parse(records)) {
        (Some(magic @ (0 | 1)), _) => {
            Err(format!("the source has records in format {magic}, but a link needs format 2"))
        }
        (_, Ok(header)) => Ok(Some(header).filter(|header| header.size_bytes <= records.len())),
        (_, Err(BatchError::Truncated { .. })) => Ok(None),
        (_, Err(error)) => Err(format!("the source has returned an invalid batch: {error}")),
    }
}
