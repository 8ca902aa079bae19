//! The fetch sessions of a broker: lookup, limits and eviction.
//!
//! An incremental fetch locks only its session's shard and the session. The node-wide lock is for creating and evicting
//! sessions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use chronik_security::Principal;
use chronik_types::{ErrorCode, MonotonicMs, NodeId};
use parking_lot::{Mutex, MutexGuard};

use crate::sharded::Sharded;

use super::{FetchSession, PartitionFetch, SessionKey, next_epoch};

/// A session may be evicted for another once it has not been used for this long
/// (`min.incremental.fetch.session.eviction.ms`).
pub(super) const EVICTION_AGE_MS_MIN: u64 = 120_000;

/// The memory of one cached partition. If session memory is exhausted, fetches are served without a session, as Kafka
/// does when its slots are full. Clients then list all partitions in every request.
const PARTITION_BYTES: u64 = 400;

/// A follower's session may be evicted for another follower session after this long without a request. Followers
/// fetch twice a second by default, so it belongs to a lost connection or an earlier incarnation.
pub(super) const FOLLOWER_EVICTION_AGE_MS_MIN: u64 = 5_000;

/// The maximum number of sessions per follower: one per channel, plus as many left over from lost connections. This
/// also limits what a client that impersonates a follower can take from consumers.
pub(super) const FOLLOWER_SESSIONS_MAX: usize = 80;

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
    entries: Sharded<BTreeMap<i32, Entry>>,
    /// The totals over all shards. They change under the lock of a shard.
    session_count: AtomicUsize,
    partition_count: AtomicUsize,
    /// Held while sessions are created or evicted. It protects the state of the id generator.
    pub(super) admission: Mutex<u32>,
}

struct Entry {
    session: Arc<Mutex<FetchSession>>,
    /// The principal that created the session, if authorization is enabled.
    owner: Option<Arc<Principal>>,
    usage: Usage,
}

/// The properties of a session that decide its eviction. The least recently used session sorts first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Usage {
    last_used: MonotonicMs,
    id: i32,
    /// The follower that owns the session, if any.
    pub(super) follower: Option<NodeId>,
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

    pub(super) fn with_partitions_max(slots_max: usize, partitions_max: usize, seed: u32) -> Self {
        Self {
            slots_max,
            partitions_max,
            entries: Sharded::default(),
            session_count: AtomicUsize::new(0),
            partition_count: AtomicUsize::new(0),
            admission: Mutex::new(seed),
        }
    }

    /// Looks up and updates the session of a request.
    pub(crate) fn context(
        &self,
        now: MonotonicMs,
        request: &SessionRequest<'_>,
    ) -> Result<FetchContext, ErrorCode> {
        const INITIAL: i32 = 0;
        const FINAL: i32 = -1;
        let id = request.session_id;
        if request.session_epoch == INITIAL || request.session_epoch == FINAL {
            if id != 0 && self.session_of(request).is_some() {
                self.remove(id);
            }
            let wants_session = request.session_epoch == INITIAL;
            return Ok(if wants_session { FetchContext::Full } else { FetchContext::Sessionless });
        }
        let shared = self.session_of(request).ok_or(ErrorCode::FetchSessionIdNotFound)?;
        // Hold only this session's lock, so that a large update does not block other clients.
        let mut session = shared.lock();
        if session.epoch != request.session_epoch {
            return Err(ErrorCode::InvalidFetchSessionEpoch);
        }
        if session.uses_topic_ids != request.uses_topic_ids {
            return Err(ErrorCode::FetchSessionTopicIdError);
        }
        let (is_follower, weight_before) = (session.is_follower, session.weight);
        for (key, fetch) in request.partitions {
            session.upsert(key.clone(), *fetch, is_follower);
        }
        for key in request.forgotten {
            session.remove(key);
        }
        session.epoch = next_epoch(session.epoch);
        let weight = session.weight;
        self.touch(now, id, weight);
        drop(session);
        if weight == 0 {
            self.remove(id);
            return Ok(FetchContext::Sessionless);
        }
        if weight_before < weight && !self.has_capacity(0, 0) {
            let _admission = self.admission.lock();
            if !(is_follower && self.evict_for_follower(now, 0, 0)) {
                // The session has outgrown the cache. The client restarts with a full fetch.
                self.remove(id);
                return Err(ErrorCode::FetchSessionIdNotFound);
            }
        }
        Ok(FetchContext::Incremental(shared))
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
        // While the cache is full, consumers without a session come here with every fetch, and must not queue up.
        let may_wait = follower.is_some() || self.has_capacity(1, weight);
        let mut generator = if may_wait { self.admission.lock() } else { self.admission.try_lock()? };
        let has_capacity = match follower {
            Some(follower) => {
                self.limit_sessions_of(follower);
                self.evict_for_follower(now, 1, weight)
            }
            None => self.evict_for_consumer(now, weight),
        };
        if !has_capacity {
            return None;
        }
        let id = loop {
            // A full-period linear congruential generator, so ids do not repeat soon.
            *generator = generator.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            let id = i32::try_from(*generator >> 1).unwrap_or(1);
            if id != 0 && !self.shard_of(id).contains_key(&id) {
                break id;
            }
        };
        let session = FetchSession::new(id, uses_topic_ids, follower.is_some(), partitions);
        let usage = Usage { last_used: now, id, follower, partition_count: session.weight };
        let session = Arc::new(Mutex::new(session));
        let mut shard = self.shard_of(id);
        shard.insert(id, Entry { session: Arc::clone(&session), owner, usage });
        self.session_count.fetch_add(1, Ordering::Relaxed);
        self.partition_count.fetch_add(usage.partition_count, Ordering::Relaxed);
        Some(session)
    }

    /// Whether there is no session.
    #[cfg(test)]
    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Runs `work` with the node-wide lock held.
    #[cfg(test)]
    pub(crate) fn while_locked(&self, work: impl FnOnce()) {
        let _admission = self.admission.lock();
        work();
    }

    /// The number of sessions.
    pub(super) fn len(&self) -> usize {
        self.session_count.load(Ordering::Relaxed)
    }

    /// The number of partitions in all sessions.
    pub(super) fn partition_count(&self) -> usize {
        self.partition_count.load(Ordering::Relaxed)
    }

    /// Returns whether this many more sessions and partitions fit.
    fn has_capacity(&self, sessions: usize, partitions: usize) -> bool {
        self.len() + sessions <= self.slots_max && self.partition_count() + partitions <= self.partitions_max
    }

    fn shard_of(&self, id: i32) -> MutexGuard<'_, BTreeMap<i32, Entry>> {
        self.entries.lock(id.unsigned_abs().into())
    }

    /// Returns the request's session, if the requester owns it.
    fn session_of(&self, request: &SessionRequest<'_>) -> Option<Arc<Mutex<FetchSession>>> {
        let shard = self.shard_of(request.session_id);
        let entry = shard.get(&request.session_id)?;
        (entry.owner.as_ref() == request.owner).then(|| Arc::clone(&entry.session))
    }

    fn remove(&self, id: i32) {
        let mut shard = self.shard_of(id);
        let Some(entry) = shard.remove(&id) else { return };
        self.session_count.fetch_sub(1, Ordering::Relaxed);
        self.partition_count.fetch_sub(entry.usage.partition_count, Ordering::Relaxed);
        // Dropping the session visits each of its partitions.
        drop(shard);
    }

    fn touch(&self, now: MonotonicMs, id: i32, partition_count: usize) {
        if let Some(Entry { usage, .. }) = self.shard_of(id).get_mut(&id) {
            usage.last_used = now;
            let before = std::mem::replace(&mut usage.partition_count, partition_count);
            if before != partition_count {
                self.partition_count.fetch_add(partition_count.wrapping_sub(before), Ordering::Relaxed);
            }
        }
    }

    /// Lists the sessions that satisfy `matches`, least recently used first.
    pub(super) fn list(&self, matches: impl Fn(&Usage) -> bool) -> Vec<Usage> {
        let mut found = Vec::new();
        for shard in self.entries.all() {
            found.extend(shard.lock().values().map(|entry| entry.usage).filter(&matches));
        }
        found.sort_unstable();
        found
    }

    /// Evicts `candidates` in order until this many more sessions and partitions fit. Returns whether they do.
    fn evict(&self, candidates: &[Usage], sessions: usize, partitions: usize) -> bool {
        for usage in candidates.iter().take_while(|_| !self.has_capacity(sessions, partitions)) {
            self.remove(usage.id);
        }
        self.has_capacity(sessions, partitions)
    }

    /// Evicts the least recently used session of a follower that is at its limit.
    fn limit_sessions_of(&self, follower: NodeId) {
        let own = self.list(|usage| usage.follower == Some(follower));
        for usage in own.iter().rev().skip(FOLLOWER_SESSIONS_MAX - 1) {
            self.remove(usage.id);
        }
    }

    /// Evicts sessions to fit a follower's sessions and partitions, and returns whether they fit.
    ///
    /// Consumer sessions and abandoned follower sessions are evicted, least recently used first. A consumer can work
    /// without a session, but a follower of many partitions cannot keep up; Kafka also prefers followers.
    fn evict_for_follower(&self, now: MonotonicMs, sessions: usize, partitions: usize) -> bool {
        let (kept, candidates): (Vec<_>, Vec<_>) = self.list(|_| true).into_iter().partition(|usage| {
            usage.follower.is_some() && now.since_ms(usage.last_used) <= FOLLOWER_EVICTION_AGE_MS_MIN
        });
        let kept_partitions: usize = kept.iter().map(|usage| usage.partition_count).sum();
        kept.len() + sessions <= self.slots_max
            && kept_partitions + partitions <= self.partitions_max
            && self.evict(&candidates, sessions, partitions)
    }

    /// Evicts sessions to fit a consumer's session, and returns whether it fits. Long-idle sessions go first, least
    /// recently used first. Then, if only a slot is missing, the smallest consumer session goes if it is smaller than
    /// the new one.
    fn evict_for_consumer(&self, now: MonotonicMs, partitions: usize) -> bool {
        if self.has_capacity(1, partitions) {
            return true;
        }
        let is_idle = |usage: &Usage| EVICTION_AGE_MS_MIN < now.since_ms(usage.last_used);
        let is_smaller = |usage: &Usage| usage.follower.is_none() && usage.partition_count < partitions;
        let (idle, smaller): (Vec<_>, Vec<_>) =
            self.list(|usage| is_idle(usage) || is_smaller(usage)).into_iter().partition(is_idle);
        let smallest = smaller.into_iter().min_by_key(|usage| usage.partition_count);
        self.evict(&idle, 1, partitions)
            || self.has_capacity(0, partitions) && self.evict(smallest.as_slice(), 1, partitions)
    }
}
