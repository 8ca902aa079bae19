//! Incremental fetch sessions (KIP-227).
//!
//! A session caches the partitions that a client fetches and the offsets last sent for each, so that requests and
//! responses contain only changes. This module only keeps that state. The Fetch handler reads the logs and builds the
//! response.
//!
//! | request (session id, epoch) | meaning |
//! |---|---|
//! | (0, −1) | a full fetch without a session |
//! | (0, 0) | a full fetch that creates a session |
//! | (id, 0) | closes `id`, then as (0, 0) |
//! | (id, −1) | closes `id`, then as (0, −1) |
//! | (id, n) | the n-th incremental fetch of `id`; any other epoch is `INVALID_FETCH_SESSION_EPOCH` |
//!
//! Partitions are served round-robin: one that returned data moves to the back. As in Kafka, a partition added to a
//! consumer's session starts at the back, because consumers remove and add partitions constantly. A partition added to
//! a follower's session has priority until its first turn. A producer may be waiting for it, whereas partitions that
//! fill whole responses are only catching up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_security::Principal;
use chronik_types::{ErrorCode, MonotonicMs, NodeId, TopicId};
use parking_lot::Mutex;

/// A session may be evicted for another once it has not been used for this long
/// (`min.incremental.fetch.session.eviction.ms`).
const EVICTION_AGE_MS_MIN: u64 = 120_000;

/// The memory of one cached partition. If session memory is exhausted, fetches are served without a session, as Kafka
/// does when its slots are full. Clients then list all partitions in every request.
const PARTITION_BYTES: u64 = 250;

/// The topic name length that one partition's memory covers. No real topic has a longer name, but a client can send up
/// to 32767 bytes, which then count as several partitions.
const NAME_BYTES_PER_PARTITION: usize = 250;

/// The maximum number of sessions per follower: one per channel, plus as many left over from lost connections. This
/// also limits what a client that impersonates a follower can take from consumers.
const FOLLOWER_SESSIONS_MAX: usize = 6;

/// Identifies a partition in a session: by topic name up to Fetch version 12, and by topic id afterwards.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionKey {
    pub(crate) topic_id: TopicId,
    pub(crate) topic: Arc<str>,
    pub(crate) partition: i32,
}

impl SessionKey {
    /// Returns how many partitions this key counts as toward the memory limit.
    fn weight(&self) -> usize {
        1 + self.topic.len() / NAME_BYTES_PER_PARTITION
    }
}

/// The fetch parameters of one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartitionFetch {
    pub(crate) current_leader_epoch: i32,
    pub(crate) fetch_offset: i64,
    pub(crate) last_fetched_epoch: i32,
    pub(crate) log_start_offset: i64,
    pub(crate) max_bytes: i32,
}

/// One partition of a session.
#[derive(Clone, Debug)]
struct CachedPartition {
    fetch: PartitionFetch,
    /// The value last sent to the client. −1 forces the next response to include the partition.
    sent_high_watermark: i64,
    sent_log_start_offset: i64,
    /// The partition's position in the serving order. It moves to the back after returning data, so that a busy
    /// partition cannot starve the others.
    turn: u64,
}

/// One session. The epoch is the number that the next request must carry.
#[derive(Debug)]
pub(crate) struct FetchSession {
    id: i32,
    epoch: i32,
    uses_topic_ids: bool,
    is_follower: bool,
    by_key: BTreeMap<SessionKey, CachedPartition>,
    /// The total weight of the keys.
    weight: usize,
    /// The serving order of all partitions except the newcomers.
    by_turn: BTreeMap<u64, SessionKey>,
    /// The partitions that a follower added after the session was created, and that have not had a turn yet.
    newcomers_by_turn: BTreeMap<u64, SessionKey>,
    next_turn: u64,
}

impl FetchSession {
    /// Creates a session with these partitions, in this order.
    fn new(
        id: i32,
        uses_topic_ids: bool,
        is_follower: bool,
        partitions: impl Iterator<Item = (SessionKey, PartitionFetch)>,
    ) -> Self {
        let mut session = Self {
            id,
            epoch: 1,
            uses_topic_ids,
            is_follower,
            by_key: BTreeMap::new(),
            weight: 0,
            by_turn: BTreeMap::new(),
            newcomers_by_turn: BTreeMap::new(),
            next_turn: 0,
        };
        for (key, fetch) in partitions {
            session.upsert(key, fetch, false);
        }
        session
    }

    fn upsert(&mut self, key: SessionKey, fetch: PartitionFetch, is_newcomer: bool) {
        if let Some(cached) = self.by_key.get_mut(&key) {
            cached.fetch = fetch;
            return;
        }
        let turn = self.next_turn;
        self.next_turn += 1;
        let order = if is_newcomer { &mut self.newcomers_by_turn } else { &mut self.by_turn };
        order.insert(turn, key.clone());
        let cached = CachedPartition { fetch, sent_high_watermark: -1, sent_log_start_offset: -1, turn };
        self.weight += key.weight();
        self.by_key.insert(key, cached);
    }

    fn remove(&mut self, key: &SessionKey) {
        if let Some(cached) = self.by_key.remove(key) {
            self.weight -= key.weight();
            self.by_turn.remove(&cached.turn);
            self.newcomers_by_turn.remove(&cached.turn);
        }
    }

    /// Returns the partitions in serving order: newcomers alternate with the others, and each kind is first in, first
    /// out. However many newcomers there are, the others get half of each response.
    pub(crate) fn partitions(&self) -> Vec<(SessionKey, PartitionFetch)> {
        let (mut newcomers, mut others) = (self.newcomers_by_turn.values(), self.by_turn.values());
        let pairs = std::iter::from_fn(|| {
            let pair = [newcomers.next(), others.next()];
            pair.iter().any(Option::is_some).then_some(pair)
        });
        pairs
            .flatten()
            .flatten()
            .filter_map(|key| self.by_key.get(key).map(|cached| (key.clone(), cached.fetch)))
            .collect()
    }

    /// Records a partition's result, and returns whether the response must include it: always if it has data, an error
    /// or a redirect, and otherwise only if an offset changed.
    pub(crate) fn update(&mut self, key: &SessionKey, summary: &PartitionSummary) -> bool {
        let Some(cached) = self.by_key.get_mut(key) else { return true };
        let mut must_send = summary.turn == Turn::Records || summary.is_redirect;
        let is_newcomer = || self.newcomers_by_turn.contains_key(&cached.turn);
        if summary.turn == Turn::Records || summary.turn == Turn::Nothing && is_newcomer() {
            self.by_turn.remove(&cached.turn);
            self.newcomers_by_turn.remove(&cached.turn);
            cached.turn = self.next_turn;
            self.next_turn += 1;
            self.by_turn.insert(cached.turn, key.clone());
        }
        if cached.sent_high_watermark != summary.high_watermark {
            must_send = true;
            cached.sent_high_watermark = summary.high_watermark;
        }
        if cached.sent_log_start_offset != summary.log_start_offset {
            must_send = true;
            cached.sent_log_start_offset = summary.log_start_offset;
        }
        if summary.is_error {
            // Force the partition into the next response too, so that the client sees the error clear.
            must_send = true;
            cached.sent_high_watermark = -1;
        }
        must_send
    }

    /// Returns the high watermark last sent for a partition, or −1 if it must be sent again.
    pub(crate) fn sent_high_watermark(&self, key: &SessionKey) -> i64 {
        self.by_key.get(key).map_or(-1, |cached| cached.sent_high_watermark)
    }

    /// Returns the session id.
    pub(crate) fn id(&self) -> i32 {
        self.id
    }
}

/// The result of a partition's turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Turn {
    /// The partition returned records.
    Records,
    /// The partition had no records to return.
    Nothing,
    /// The partition had no turn, because the response was full or there was an error.
    None,
}

/// The parts of a partition's result that a session tracks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PartitionSummary {
    pub(crate) high_watermark: i64,
    pub(crate) log_start_offset: i64,
    pub(crate) turn: Turn,
    /// Whether the client must continue at another offset or on another replica.
    pub(crate) is_redirect: bool,
    pub(crate) is_error: bool,
}

/// How a request is to be served.
pub(crate) enum FetchContext {
    /// Serve the requested partitions without a session.
    Sessionless,
    /// Serve the requested partitions, and create the session with the response. A client that disconnects earlier
    /// leaves no session behind.
    Full,
    /// Serve the session's partitions, and return only changes.
    Incremental(Arc<Mutex<FetchSession>>),
}

/// The sessions of this broker, at most `slots_max`, of at most `partitions_max` partitions together.
pub(crate) struct FetchSessions {
    slots_max: usize,
    partitions_max: usize,
    inner: Mutex<Inner>,
}

struct Inner {
    sessions: BTreeMap<i32, Entry>,
    /// The sum over all sessions.
    partition_count: usize,
    by_last_used: BTreeSet<(MonotonicMs, i32)>,
    next_id: u32,
}

struct Entry {
    session: Arc<Mutex<FetchSession>>,
    /// The follower that owns the session, if any.
    follower: Option<NodeId>,
    /// The principal that created the session, if authorization is enabled.
    owner: Option<Arc<Principal>>,
    last_used: MonotonicMs,
    partition_count: usize,
}

/// The session part of a Fetch request.
pub(crate) struct SessionRequest<'a> {
    pub(crate) session_id: i32,
    pub(crate) session_epoch: i32,
    /// The requesting principal. Sessions of other principals are reported as not found.
    pub(crate) owner: Option<&'a Arc<Principal>>,
    pub(crate) uses_topic_ids: bool,
    pub(crate) partitions: &'a [(SessionKey, PartitionFetch)],
    pub(crate) forgotten: &'a [SessionKey],
}

impl FetchSessions {
    /// Creates an empty cache. `seed` randomizes session ids, so that a client of an earlier process is unlikely to hit
    /// a new session.
    pub(crate) fn new(slots_max: usize, memory_bytes: u64, seed: u32) -> Self {
        Self::with_partitions_max(
            slots_max,
            usize::try_from(memory_bytes / PARTITION_BYTES).unwrap_or(usize::MAX),
            seed,
        )
    }

    fn with_partitions_max(slots_max: usize, partitions_max: usize, seed: u32) -> Self {
        let inner = Inner {
            sessions: BTreeMap::new(),
            partition_count: 0,
            by_last_used: BTreeSet::new(),
            next_id: seed,
        };
        Self { slots_max, partitions_max, inner: Mutex::new(inner) }
    }

    /// Looks up and updates the session of a request.
    pub(crate) fn context(
        &self,
        now: MonotonicMs,
        request: &SessionRequest<'_>,
    ) -> Result<FetchContext, ErrorCode> {
        const INITIAL: i32 = 0;
        const FINAL: i32 = -1;
        if request.session_epoch == INITIAL || request.session_epoch == FINAL {
            if request.session_id != 0 {
                let mut inner = self.inner.lock();
                if inner.of(request).is_some() {
                    inner.remove(request.session_id);
                }
            }
            let wants_session = request.session_epoch == INITIAL;
            return Ok(if wants_session { FetchContext::Full } else { FetchContext::Sessionless });
        }
        let found = self.inner.lock().of(request).map(|entry| Arc::clone(&entry.session));
        let session = found.ok_or(ErrorCode::FetchSessionIdNotFound)?;
        // Hold only this session's lock, so that a large update does not block other clients.
        let partition_count = {
            let mut session = session.lock();
            if session.epoch != request.session_epoch {
                return Err(ErrorCode::InvalidFetchSessionEpoch);
            }
            if session.uses_topic_ids != request.uses_topic_ids {
                return Err(ErrorCode::FetchSessionTopicIdError);
            }
            let is_newcomer = session.is_follower;
            for (key, fetch) in request.partitions {
                session.upsert(key.clone(), *fetch, is_newcomer);
            }
            for key in request.forgotten {
                session.remove(key);
            }
            // Epochs wrap from 2147483647 to 1, because 0 and −1 are reserved.
            session.epoch = if session.epoch == i32::MAX { 1 } else { session.epoch + 1 };
            session.weight
        };
        let mut inner = self.inner.lock();
        if partition_count == 0 {
            inner.remove(request.session_id);
            return Ok(FetchContext::Sessionless);
        }
        inner.touch(now, request.session_id, partition_count);
        if self.partitions_max < inner.partition_count
            && !inner.evict_for_growth(request.session_id, self.partitions_max)
        {
            // The session has outgrown the cache. The client restarts with a full fetch.
            inner.remove(request.session_id);
            return Err(ErrorCode::FetchSessionIdNotFound);
        }
        Ok(FetchContext::Incremental(session))
    }

    /// Creates a session, or returns `None` if the cache is full. `follower` must be a broker of this cluster.
    pub(crate) fn create(
        &self,
        now: MonotonicMs,
        follower: Option<NodeId>,
        owner: Option<Arc<Principal>>,
        uses_topic_ids: bool,
        partitions: impl Iterator<Item = (SessionKey, PartitionFetch)> + Clone,
    ) -> Option<Arc<Mutex<FetchSession>>> {
        let weight = partitions.clone().map(|(key, _)| key.weight()).sum();
        if weight == 0 {
            return None;
        }
        let mut inner = self.inner.lock();
        let has_capacity = match follower {
            Some(follower) => inner.evict_for_follower(follower, self.slots_max, self.partitions_max, weight),
            None => inner.evict_for_consumer(now, self.slots_max, self.partitions_max, weight),
        };
        has_capacity.then(|| inner.create(now, follower, owner, uses_topic_ids, partitions))
    }

    /// Whether there is no session.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// How many sessions there are.
    #[cfg(test)]
    fn len(&self) -> usize {
        self.inner.lock().sessions.len()
    }
}

impl Inner {
    /// Returns the request's session, if the requester owns it.
    fn of(&self, request: &SessionRequest<'_>) -> Option<&Entry> {
        let entry = self.sessions.get(&request.session_id)?;
        (entry.owner.as_ref() == request.owner).then_some(entry)
    }

    fn remove(&mut self, id: i32) {
        if let Some(entry) = self.sessions.remove(&id) {
            self.by_last_used.remove(&(entry.last_used, id));
            self.partition_count -= entry.partition_count;
        }
    }

    fn touch(&mut self, now: MonotonicMs, id: i32, partition_count: usize) {
        if let Some(entry) = self.sessions.get_mut(&id) {
            self.by_last_used.remove(&(entry.last_used, id));
            self.partition_count = self.partition_count - entry.partition_count + partition_count;
            entry.last_used = now;
            entry.partition_count = partition_count;
            self.by_last_used.insert((now, id));
        }
    }

    /// Evicts sessions to fit a follower's session, and returns whether it fits.
    ///
    /// Consumer sessions are evicted, least recently used first. A consumer can work without a session, but a follower
    /// of many partitions cannot keep up; Kafka also prefers followers. A follower at its session limit loses its own
    /// sessions first.
    fn evict_for_follower(
        &mut self,
        follower: NodeId,
        slots_max: usize,
        partitions_max: usize,
        partition_count: usize,
    ) -> bool {
        while self.count_of(|other| other == Some(follower)).0 >= FOLLOWER_SESSIONS_MAX {
            self.remove_least_recent(|other| other == Some(follower));
        }
        let (slots_taken, partitions_taken) = self.count_of(|other| other.is_some());
        if slots_max <= slots_taken || partitions_max < partitions_taken + partition_count {
            return false;
        }
        while slots_max <= self.sessions.len() || partitions_max < self.partition_count + partition_count {
            self.remove_least_recent(|other| other.is_none());
        }
        true
    }

    /// Returns whether a session that has outgrown the cache may stay. Only a follower's may, by evicting consumer
    /// sessions.
    fn evict_for_growth(&mut self, id: i32, partitions_max: usize) -> bool {
        let is_follower = self.sessions.get(&id).is_some_and(|entry| entry.follower.is_some());
        if !is_follower || partitions_max < self.count_of(|other| other.is_some()).1 {
            return false;
        }
        while partitions_max < self.partition_count {
            self.remove_least_recent(|other| other.is_none());
        }
        true
    }

    /// Counts the sessions and partitions whose follower id satisfies `matches`.
    fn count_of(&self, matches: impl Fn(Option<NodeId>) -> bool) -> (usize, usize) {
        let entries = self.sessions.values().filter(|entry| matches(entry.follower));
        entries.fold((0, 0), |(count, partitions), entry| (count + 1, partitions + entry.partition_count))
    }

    /// Removes the least recently used session whose follower id satisfies `matches`. One must exist.
    fn remove_least_recent(&mut self, matches: impl Fn(Option<NodeId>) -> bool) {
        let mut by_last_used = self.by_last_used.iter().map(|&(_, id)| id);
        let found =
            by_last_used.find(|id| self.sessions.get(id).is_some_and(|entry| matches(entry.follower)));
        self.remove(found.expect("the caller counted a matching session"));
    }

    /// Evicts sessions to fit a consumer's session, and returns whether it fits. Long-idle sessions go first, least
    /// recently used first. Then, if only a slot is missing, the smallest consumer session goes if it is smaller than
    /// the new one.
    fn evict_for_consumer(
        &mut self,
        now: MonotonicMs,
        slots_max: usize,
        partitions_max: usize,
        partition_count: usize,
    ) -> bool {
        loop {
            let has_slot = self.sessions.len() < slots_max;
            let has_partitions = self.partition_count + partition_count <= partitions_max;
            if has_slot && has_partitions {
                return true;
            }
            let Some(&(last_used, oldest)) = self.by_last_used.first() else { return false };
            if now.since_ms(last_used) > EVICTION_AGE_MS_MIN {
                self.remove(oldest);
                continue;
            }
            let consumers = self.sessions.iter().filter(|(_, entry)| entry.follower.is_none());
            let smallest = consumers.min_by_key(|(_, entry)| entry.partition_count);
            match smallest.map(|(&id, entry)| (id, entry.partition_count)) {
                Some((id, count)) if has_partitions && count < partition_count => self.remove(id),
                Some(_) | None => return false,
            }
        }
    }

    fn create(
        &mut self,
        now: MonotonicMs,
        follower: Option<NodeId>,
        owner: Option<Arc<Principal>>,
        uses_topic_ids: bool,
        partitions: impl Iterator<Item = (SessionKey, PartitionFetch)>,
    ) -> Arc<Mutex<FetchSession>> {
        let id = loop {
            // A full-period linear congruential generator, so ids do not repeat soon.
            self.next_id = self.next_id.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let id = i32::try_from(self.next_id >> 1).unwrap_or(1);
            if id != 0 && !self.sessions.contains_key(&id) {
                break id;
            }
        };
        let session = FetchSession::new(id, uses_topic_ids, follower.is_some(), partitions);
        let partition_count = session.weight;
        let session = Arc::new(Mutex::new(session));
        let entry = Entry { session: Arc::clone(&session), follower, owner, last_used: now, partition_count };
        self.sessions.insert(id, entry);
        self.partition_count += partition_count;
        self.by_last_used.insert((now, id));
        session
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(partition: i32) -> SessionKey {
        SessionKey { topic_id: TopicId(7), topic: Arc::from(""), partition }
    }

    fn fetch(fetch_offset: i64) -> PartitionFetch {
        PartitionFetch {
            current_leader_epoch: -1,
            fetch_offset,
            last_fetched_epoch: -1,
            log_start_offset: -1,
            max_bytes: 1_000,
        }
    }

    fn some(count: i32) -> Vec<(SessionKey, PartitionFetch)> {
        (0..count).map(|at| (key(at), fetch(0))).collect()
    }

    fn order(session: &FetchSession) -> Vec<i32> {
        session.partitions().iter().map(|(key, _)| key.partition).collect()
    }

    fn request(id: i32, epoch: i32, partitions: &[(SessionKey, PartitionFetch)]) -> SessionRequest<'_> {
        SessionRequest {
            session_id: id,
            session_epoch: epoch,
            owner: None,
            uses_topic_ids: true,
            partitions,
            forgotten: &[],
        }
    }

    fn open(sessions: &FetchSessions, now: u64, partitions: &[(SessionKey, PartitionFetch)]) -> Option<i32> {
        open_for(sessions, None, now, partitions)
    }

    fn open_for(
        sessions: &FetchSessions,
        follower: Option<NodeId>,
        now: u64,
        partitions: &[(SessionKey, PartitionFetch)],
    ) -> Option<i32> {
        let context = sessions.context(MonotonicMs(now), &request(0, 0, partitions));
        assert!(matches!(context, Ok(FetchContext::Full)), "the request is a full fetch");
        let session = sessions.create(MonotonicMs(now), follower, None, true, partitions.iter().cloned());
        session.map(|session| session.lock().id())
    }

    /// A session accepts only its next epoch (KIP-227).
    #[test]
    fn epochs_are_strict() {
        let sessions = FetchSessions::new(10, 1 << 20, 1);
        let id = open(&sessions, 0, &[(key(0), fetch(0))]).unwrap();
        let send = |id, epoch| sessions.context(MonotonicMs(1), &request(id, epoch, &[])).map(|_| ());
        assert_eq!(send(id, 2), Err(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(send(id, 1), Ok(()));
        assert_eq!(send(id, 1), Err(ErrorCode::InvalidFetchSessionEpoch));
        assert_eq!(send(id, 2), Ok(()));
        assert_eq!(send(id + 1, 1), Err(ErrorCode::FetchSessionIdNotFound));
        let by_name = SessionRequest { uses_topic_ids: false, ..request(id, 3, &[]) };
        assert_eq!(
            sessions.context(MonotonicMs(1), &by_name).map(|_| ()),
            Err(ErrorCode::FetchSessionTopicIdError)
        );
        assert_eq!(send(id, -1), Ok(()), "the final epoch closes the session");
        assert_eq!(send(id, 3), Err(ErrorCode::FetchSessionIdNotFound));
    }

    /// Another principal must get `FETCH_SESSION_ID_NOT_FOUND` for a session.
    #[test]
    fn only_the_owner_can_use_or_close_a_session() {
        let sessions = FetchSessions::new(10, 1 << 20, 1);
        let [alice, bob] = ["alice", "bob"].map(|name| Arc::new(Principal::user(name)));
        let partitions = [(key(0), fetch(0))];
        let begun =
            sessions.create(MonotonicMs(0), None, Some(Arc::clone(&alice)), true, partitions.into_iter());
        let id = begun.unwrap().lock().id();
        let send = |owner: Option<&Arc<Principal>>, epoch| {
            let request = SessionRequest { owner, ..request(id, epoch, &[]) };
            sessions.context(MonotonicMs(1), &request).map(|_| ())
        };
        for other in [Some(&bob), None] {
            assert_eq!(send(other, 1), Err(ErrorCode::FetchSessionIdNotFound));
            assert_eq!(send(other, -1), Ok(()), "it fetches without a session");
        }
        assert_eq!(send(Some(&alice), 1), Ok(()), "the others did not close the session");
    }

    #[test]
    fn forgetting_everything_closes_the_session() {
        let sessions = FetchSessions::new(10, 1 << 20, 1);
        let id = open(&sessions, 0, &[(key(0), fetch(0))]).unwrap();
        let forgotten = [key(0)];
        let send = SessionRequest { forgotten: &forgotten, ..request(id, 1, &[]) };
        assert!(matches!(sessions.context(MonotonicMs(1), &send), Ok(FetchContext::Sessionless)));
        assert_eq!(sessions.len(), 0);
    }

    /// A requested name can be longer than any topic's, and is charged for its memory.
    #[test]
    fn long_names_count_for_more() {
        let sessions = FetchSessions::with_partitions_max(10, 100, 1);
        let named = |partition| {
            let topic = Arc::from("x".repeat(32_000));
            (SessionKey { topic_id: TopicId::ZERO, topic, partition }, fetch(0))
        };
        assert!(open(&sessions, 0, &[named(0)]).is_none(), "it counts as 129 partitions");
        assert!(open(&sessions, 0, &some(100)).is_some());
        // The limit also applies when a session grows, and removing the name frees its share.
        let sessions = FetchSessions::with_partitions_max(10, 200, 1);
        let id = open(&sessions, 0, &some(1)).unwrap();
        let (key, _) = named(0);
        assert!(sessions.context(MonotonicMs(1), &request(id, 1, &[named(0)])).is_ok());
        let forgotten = [key];
        let send = SessionRequest { forgotten: &forgotten, ..request(id, 2, &[]) };
        assert!(sessions.context(MonotonicMs(1), &send).is_ok());
        assert!(sessions.context(MonotonicMs(1), &request(id, 3, &[named(1)])).is_ok());
        let grown = sessions.context(MonotonicMs(1), &request(id, 4, &[named(2)])).map(|_| ());
        assert_eq!(grown, Err(ErrorCode::FetchSessionIdNotFound));
    }

    /// Changes of the high watermark or log start offset are sent even without records (KIP-227).
    #[test]
    fn only_changes_are_sent_and_busy_partitions_move_to_the_back() {
        let mut session = FetchSession::new(1, true, false, some(2).into_iter());
        let quiet = PartitionSummary {
            high_watermark: 5,
            log_start_offset: 0,
            turn: Turn::None,
            is_redirect: false,
            is_error: false,
        };
        assert!(session.update(&key(0), &quiet), "the first result is always sent");
        assert!(!session.update(&key(0), &quiet));
        assert!(session.update(&key(0), &PartitionSummary { high_watermark: 6, ..quiet }));
        assert!(
            session.update(&key(0), &PartitionSummary { log_start_offset: 3, high_watermark: 6, ..quiet })
        );
        let error = PartitionSummary { is_error: true, high_watermark: -1, log_start_offset: -1, ..quiet };
        assert!(session.update(&key(0), &error));
        assert!(session.update(&key(0), &error), "an error is sent every time");
        assert!(session.update(&key(0), &PartitionSummary { turn: Turn::Records, ..quiet }));
        assert_eq!(order(&session), [1, 0]);
        session.upsert(key(2), fetch(0), false);
        assert_eq!(order(&session), [1, 0, 2], "Kafka's order for consumers");
    }

    #[test]
    fn partitions_added_by_a_follower_get_every_other_turn() {
        let mut session = FetchSession::new(1, true, true, some(4).into_iter());
        for partition in 4..7 {
            session.upsert(key(partition), fetch(0), true);
        }
        assert_eq!(order(&session), [4, 0, 5, 1, 6, 2, 3]);
        let summary = PartitionSummary {
            high_watermark: 5,
            log_start_offset: 0,
            turn: Turn::None,
            is_redirect: false,
            is_error: false,
        };
        session.update(&key(4), &summary);
        session.update(&key(0), &PartitionSummary { turn: Turn::Records, ..summary });
        session.update(&key(5), &PartitionSummary { turn: Turn::Records, ..summary });
        assert_eq!(order(&session), [4, 1, 6, 2, 3, 0, 5], "a partition without a turn keeps its position");
        session.update(&key(4), &PartitionSummary { turn: Turn::Nothing, ..summary });
        assert_eq!(order(&session), [6, 1, 2, 3, 0, 5, 4], "it had a turn, and nothing to return");
        session.remove(&key(4));
        session.upsert(key(6), fetch(1), true);
        assert_eq!(order(&session), [6, 1, 2, 3, 0, 5]);
    }

    /// Followers get sessions even if consumers have filled the cache, up to a limit.
    #[test]
    fn followers_come_before_consumers() {
        let sessions = FetchSessions::with_partitions_max(10, 20, 1);
        let is_there = |id, epoch| sessions.context(MonotonicMs(3), &request(id, epoch, &[])).is_ok();
        let consumers: Vec<i32> = (0..10).map(|at| open(&sessions, at, &some(2)).unwrap()).collect();
        let follower =
            open_for(&sessions, Some(NodeId(2)), 20, &some(3)).expect("consumer sessions are evicted");
        assert!(!is_there(consumers[0], 1) && !is_there(consumers[1], 1) && is_there(consumers[2], 1));
        assert_eq!(open(&sessions, 20, &some(5)), None, "a consumer cannot evict a follower");
        let many = some(9);
        assert!(sessions.context(MonotonicMs(21), &request(follower, 1, &many)).is_ok(), "it may grow");
        assert_eq!(sessions.inner.lock().partition_count, 19);
        assert_eq!(
            open_for(&sessions, Some(NodeId(3)), 22, &some(12)),
            None,
            "followers cannot exceed the limit"
        );
        assert!(is_there(follower, 2), "followers do not evict each other");
        assert_eq!(sessions.len(), 6, "consumers are not evicted if that would not help");
        for at in 0..10 {
            assert!(open_for(&sessions, Some(NodeId(3)), 30 + at, &some(1)).is_some());
        }
        assert!(is_there(follower, 3), "a follower with many sessions loses its own");
        let of_three = sessions.inner.lock().count_of(|follower| follower == Some(NodeId(3)));
        assert_eq!(of_three, (FOLLOWER_SESSIONS_MAX, FOLLOWER_SESSIONS_MAX));
        let more = some(17);
        assert!(
            sessions.context(MonotonicMs(50), &request(follower, 4, &more)).is_err(),
            "growth is limited"
        );
    }

    #[test]
    fn a_full_cache_evicts_the_idle_then_the_smaller() {
        let sessions = FetchSessions::new(2, 1 << 20, 1);
        let one = [(key(0), fetch(0))];
        let two = [(key(0), fetch(0)), (key(1), fetch(0))];
        let first = open(&sessions, 0, &two).unwrap();
        open(&sessions, 10, &one).unwrap();
        assert_eq!(open(&sessions, 20, &one), None, "no session is idle or smaller");
        assert!(open(&sessions, 20, &two).is_some(), "the smaller session is evicted");
        assert!(open(&sessions, EVICTION_AGE_MS_MIN + 1, &one).is_some(), "the idle session is evicted");
        assert_eq!(
            sessions.context(MonotonicMs(0), &request(first, 1, &[])).map(|_| ()),
            Err(ErrorCode::FetchSessionIdNotFound)
        );
        assert_eq!(sessions.len(), 2);
    }

    #[test]
    fn total_partition_count_is_limited() {
        let sessions = FetchSessions::with_partitions_max(100, 5, 1);
        let first = open(&sessions, 0, &some(3)).unwrap();
        assert_eq!(open(&sessions, 0, &some(3)), None, "there are not that many left");
        let second = open(&sessions, 0, &some(2)).unwrap();
        let grown = some(3);
        assert_eq!(
            sessions.context(MonotonicMs(1), &request(second, 1, &grown)).map(|_| ()),
            Err(ErrorCode::FetchSessionIdNotFound),
            "a session cannot grow beyond the limit"
        );
        let again = open(&sessions, 1, &some(2)).unwrap();
        assert!(matches!(
            sessions.context(MonotonicMs(2), &request(first, 1, &[])),
            Ok(FetchContext::Incremental(_))
        ));
        let forgotten = [key(1)];
        let less = SessionRequest { forgotten: &forgotten, ..request(again, 1, &[]) };
        assert!(sessions.context(MonotonicMs(2), &less).is_ok());
        assert!(open(&sessions, 2, &some(1)).is_some(), "forgotten partitions are freed");
        assert_eq!(sessions.inner.lock().partition_count, 5);
        let later = 2 * EVICTION_AGE_MS_MIN;
        assert!(open(&sessions, later, &some(5)).is_some(), "enough idle sessions are evicted");
        assert_eq!((sessions.len(), sessions.inner.lock().partition_count), (1, 5));
    }
}
