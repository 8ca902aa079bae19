//! Builds the fetch requests that a follower sends to one leader, for all partitions that it follows there.
//!
//! One request is in flight at a time, and the leader holds it until it has something to return. If the leader grants a
//! fetch session (KIP-227), a request lists only the partitions whose position has changed, so idle partitions cost
//! nothing on the wire. Building such a request visits only those partitions.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::{LeaderEpoch, MonotonicMs, Offset};

/// The session epoch of a full fetch request, which asks for a new session.
const INITIAL_EPOCH: i32 = 0;

/// A follower's position in one partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FetchPosition {
    /// The follower's log end offset.
    pub fetch_offset: Offset,
    /// The follower's log start offset.
    pub log_start_offset: Offset,
    /// The leader epoch that the follower knows.
    pub current_leader_epoch: LeaderEpoch,
    /// The epoch of the follower's last record, or −1 if it has none.
    pub last_fetched_epoch: LeaderEpoch,
}

/// A request to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FetchPlan<K> {
    /// 0 for a new session.
    pub session_id: i32,
    /// 0 for a new session.
    pub session_epoch: i32,
    /// Partitions that are new to the session or whose position has changed.
    pub fetch: Vec<(K, FetchPosition)>,
    /// Partitions to remove from the session.
    pub forget: Vec<K>,
}

#[derive(Clone, Copy, Debug)]
struct Slot {
    position: FetchPosition,
    /// The position last sent to the leader's session.
    sent: Option<FetchPosition>,
    /// The end of the partition's backoff.
    resume_at: Option<MonotonicMs>,
    /// Whether the partition is paused until it is released.
    is_held: bool,
}

impl Slot {
    fn is_paused(&self) -> bool {
        self.is_held || self.resume_at.is_some()
    }

    /// The position that the leader's session should have.
    fn wanted(&self) -> Option<FetchPosition> {
        (!self.is_paused()).then_some(self.position)
    }
}

/// The fetch state for one leader. `K` identifies a partition.
#[derive(Clone, Debug)]
pub struct Fetcher<K> {
    partitions: BTreeMap<K, Slot>,
    /// The partitions whose entry in the leader's session is out of date. A full request ignores it.
    changed: BTreeSet<K>,
    /// The partitions in a backoff, ordered by its end.
    delayed: BTreeSet<(MonotonicMs, K)>,
    paused_count: usize,
    held_count: usize,
    visit_count: u64,
    /// Partitions to remove from the leader's session with the next request, unless it fetches them again.
    to_forget: BTreeSet<K>,
    session_id: i32,
    session_epoch: i32,
    is_in_flight: bool,
    /// The partition that advanced last. The leader fills a response in request order, so a full request starts after
    /// this partition. That keeps fetching fair even without a session.
    last_advanced: Option<K>,
}

impl<K> Default for Fetcher<K> {
    fn default() -> Self {
        Self {
            partitions: BTreeMap::new(),
            changed: BTreeSet::new(),
            delayed: BTreeSet::new(),
            paused_count: 0,
            held_count: 0,
            visit_count: 0,
            to_forget: BTreeSet::new(),
            session_id: 0,
            session_epoch: INITIAL_EPOCH,
            is_in_flight: false,
            last_advanced: None,
        }
    }
}

impl<K: Ord + Clone> Fetcher<K> {
    /// Creates a fetcher without partitions.
    pub fn new() -> Self {
        Self::default()
    }

    /// Starts following a partition, or resets its position.
    pub fn follow(&mut self, key: K, position: FetchPosition) {
        let new = Slot { position, sent: None, resume_at: None, is_held: false };
        if self.partitions.contains_key(&key) {
            self.update(&key, |slot| *slot = Slot { sent: slot.sent, ..new });
        } else {
            self.changed.insert(key.clone());
            self.partitions.insert(key, new);
        }
    }

    /// Changes a followed partition's slot, and keeps the indexes and counts in step.
    fn update(&mut self, key: &K, change: impl FnOnce(&mut Slot)) {
        let Some(slot) = self.partitions.get_mut(key) else { return };
        self.visit_count += 1;
        let old = *slot;
        change(slot);
        self.paused_count = self.paused_count + usize::from(slot.is_paused()) - usize::from(old.is_paused());
        self.held_count = self.held_count + usize::from(slot.is_held) - usize::from(old.is_held);
        if old.resume_at != slot.resume_at {
            if let Some(at) = old.resume_at {
                self.delayed.remove(&(at, key.clone()));
            }
            self.delayed.extend(slot.resume_at.map(|at| (at, key.clone())));
        }
        if slot.sent == slot.wanted() {
            self.changed.remove(key);
        } else {
            self.changed.insert(key.clone());
        }
    }

    /// Stops following a partition.
    pub fn stop(&mut self, key: &K) {
        self.update(key, |slot| (slot.resume_at, slot.is_held) = (None, false));
        self.changed.remove(key);
        if self.partitions.remove(key).is_some_and(|slot| slot.sent.is_some()) {
            self.to_forget.insert(key.clone());
        }
    }

    /// Pauses fetching a partition until `until`.
    pub fn delay(&mut self, key: &K, until: MonotonicMs) {
        self.update(key, |slot| slot.resume_at = Some(until));
    }

    /// Holds or releases a partition, independently of its backoff. A held partition leaves the leader's session, so
    /// its position is not acknowledged, and the leader does not send its records again.
    pub fn set_held(&mut self, key: &K, is_held: bool) {
        self.update(key, |slot| slot.is_held = is_held);
    }

    /// Whether a partition is held.
    pub fn is_held(&self, key: &K) -> bool {
        self.partitions.get(key).is_some_and(|slot| slot.is_held)
    }

    /// Whether any partition is held.
    pub fn has_held(&self) -> bool {
        0 < self.held_count
    }

    /// Whether the next request would report a position to the leader.
    pub fn has_unsent_position(&self) -> bool {
        self.session_epoch == INITIAL_EPOCH
            || self.changed.iter().filter_map(|key| self.partitions.get(key)).any(|slot| !slot.is_paused())
    }

    /// How often a partition was updated, or examined for a request.
    pub fn visit_count(&self) -> u64 {
        self.visit_count
    }

    /// The position of a followed partition.
    pub fn position(&self, key: &K) -> Option<FetchPosition> {
        self.partitions.get(key).map(|slot| slot.position)
    }

    /// The position last sent to the leader, to which its response refers.
    pub fn sent_position(&self, key: &K) -> Option<FetchPosition> {
        self.partitions.get(key).and_then(|slot| slot.sent)
    }

    /// Updates a partition's position. Ignored if the partition is now followed in another leader epoch.
    pub fn update_position(&mut self, key: &K, position: FetchPosition) {
        if let Some(old) = self.position(key)
            && old.current_leader_epoch == position.current_leader_epoch
            && old != position
        {
            self.last_advanced = Some(key.clone());
            self.update(key, |slot| slot.position = position);
        }
    }

    /// Whether a partition's current position has been sent to the leader.
    pub fn is_requested(&self, key: &K) -> bool {
        self.partitions.get(key).is_some_and(|slot| slot.sent == Some(slot.position))
    }

    /// The partitions whose current position has been sent to the leader.
    pub fn requested(&self) -> impl Iterator<Item = K> + '_ {
        self.partitions
            .iter()
            .filter(|(_, slot)| slot.sent == Some(slot.position))
            .map(|(key, _)| key.clone())
    }

    /// Whether no partition is followed.
    pub fn is_empty(&self) -> bool {
        self.partitions.is_empty()
    }

    /// The number of partitions that are followed.
    pub fn len(&self) -> usize {
        self.partitions.len()
    }

    /// Whether a request is in flight.
    pub fn is_in_flight(&self) -> bool {
        self.is_in_flight
    }

    /// The earliest time at which a paused partition resumes.
    pub fn next_resume(&self) -> Option<MonotonicMs> {
        self.delayed.first().map(|(at, _)| *at)
    }

    /// Returns the next request, unless one is in flight or there is nothing to fetch. The caller sends it and then
    /// calls [`Self::on_response`] or [`Self::on_failure`].
    pub fn next_request(&mut self, now: MonotonicMs) -> Option<FetchPlan<K>> {
        if self.is_in_flight {
            return None;
        }
        while let Some((_, key)) = self.delayed.first().filter(|(at, _)| *at <= now).cloned() {
            self.update(&key, |slot| slot.resume_at = None);
        }
        (self.paused_count < self.partitions.len()).then(|| self.begin_request())
    }

    /// Returns the next request even if there is nothing to fetch. None may be in flight.
    pub fn begin_request(&mut self) -> FetchPlan<K> {
        debug_assert!(!self.is_in_flight, "one request is in flight at a time");
        let mut plan = FetchPlan {
            session_id: self.session_id,
            session_epoch: self.session_epoch,
            fetch: Vec::new(),
            forget: Vec::new(),
        };
        let is_full = self.session_epoch == INITIAL_EPOCH;
        let mut stopped = std::mem::take(&mut self.to_forget);
        stopped.retain(|key| self.partitions.get(key).is_none_or(Slot::is_paused));
        plan.forget.extend(stopped);
        let changed = std::mem::take(&mut self.changed);
        let mut visit = |key: &K, slot: &mut Slot| {
            self.visit_count += 1;
            slot.sent = slot.wanted();
            match slot.sent {
                Some(position) => plan.fetch.push((key.clone(), position)),
                None => plan.forget.push(key.clone()),
            }
        };
        if is_full {
            for (key, slot) in &mut self.partitions {
                visit(key, slot);
            }
            plan.forget.clear();
        } else {
            for key in &changed {
                if let Some(slot) = self.partitions.get_mut(key) {
                    visit(key, slot);
                }
            }
        }
        if let Some(last) = self.last_advanced.as_ref().filter(|_| is_full) {
            let next = plan.fetch.partition_point(|(key, _)| key <= last);
            plan.fetch.rotate_left(next);
        }
        self.is_in_flight = true;
        plan
    }

    /// Handles a response that carries `session_id`, which is 0 if the leader granted no session.
    pub fn on_response(&mut self, session_id: i32) {
        self.is_in_flight = false;
        if session_id == 0 {
            self.reset_session();
            return;
        }
        self.session_epoch = if self.session_id == session_id {
            next_epoch(self.session_epoch)
        } else {
            next_epoch(INITIAL_EPOCH)
        };
        self.session_id = session_id;
    }

    /// Handles a failed request or an unknown session. The next request opens a new session.
    pub fn on_failure(&mut self) {
        self.is_in_flight = false;
        self.reset_session();
    }

    fn reset_session(&mut self) {
        self.session_id = 0;
        self.session_epoch = INITIAL_EPOCH;
        self.to_forget.clear();
        for slot in self.partitions.values_mut() {
            slot.sent = None;
        }
    }
}

/// Session epochs start at 1 and wrap around to 1.
fn next_epoch(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: i64) -> FetchPosition {
        FetchPosition {
            fetch_offset: Offset(offset),
            log_start_offset: Offset(0),
            current_leader_epoch: LeaderEpoch(1),
            last_fetched_epoch: LeaderEpoch(1),
        }
    }

    fn request(fetcher: &mut Fetcher<u8>, now_ms: u64) -> (i32, i32, Vec<(u8, i64)>, Vec<u8>) {
        let plan = fetcher.next_request(MonotonicMs(now_ms)).expect("a request is due");
        let fetch = plan.fetch.iter().map(|(key, position)| (*key, position.fetch_offset.get())).collect();
        (plan.session_id, plan.session_epoch, fetch, plan.forget)
    }

    #[test]
    fn kip_227_incremental_requests_list_only_changed_partitions() {
        let mut fetcher = Fetcher::new();
        assert_eq!(fetcher.next_request(MonotonicMs(0)), None);
        for key in [1, 2, 3] {
            fetcher.follow(key, at(0));
        }
        assert_eq!(request(&mut fetcher, 0), (0, 0, vec![(1, 0), (2, 0), (3, 0)], vec![]));
        assert_eq!(fetcher.next_request(MonotonicMs(0)), None, "one at a time");
        fetcher.on_response(7);
        fetcher.follow(2, at(5));
        assert_eq!(request(&mut fetcher, 0), (7, 1, vec![(2, 5)], vec![]));
        fetcher.on_response(7);
        fetcher.stop(&1);
        fetcher.delay(&3, MonotonicMs(10));
        assert_eq!(request(&mut fetcher, 9), (7, 2, vec![], vec![1, 3]));
        fetcher.on_response(7);
        assert_eq!(fetcher.next_resume(), Some(MonotonicMs(10)));
        fetcher.follow(1, at(2));
        assert_eq!(request(&mut fetcher, 10), (7, 3, vec![(1, 2), (3, 0)], vec![]));
        fetcher.on_failure();
        assert_eq!(request(&mut fetcher, 10), (0, 0, vec![(1, 2), (2, 5), (3, 0)], vec![]));
        fetcher.on_response(0);
        assert_eq!(request(&mut fetcher, 10).1, 0, "without a session every request is a full fetch");
    }

    #[test]
    fn a_partition_followed_again_before_its_removal_is_sent_again() {
        let mut fetcher = Fetcher::new();
        fetcher.follow(1, at(3));
        fetcher.follow(2, at(3));
        request(&mut fetcher, 0);
        fetcher.on_response(7);
        fetcher.stop(&1);
        fetcher.follow(1, at(3));
        assert_eq!(request(&mut fetcher, 0), (7, 1, vec![(1, 3)], vec![]));
        fetcher.on_response(7);
        fetcher.delay(&1, MonotonicMs(5));
        fetcher.delay(&2, MonotonicMs(6));
        assert_eq!(fetcher.next_request(MonotonicMs(4)), None, "all partitions are paused");
        assert_eq!(request(&mut fetcher, 5), (7, 2, vec![], vec![2]));
    }

    #[test]
    fn full_requests_start_after_the_partition_served_last() {
        let mut fetcher = Fetcher::new();
        for key in [1, 2, 3, 4] {
            fetcher.follow(key, at(0));
        }
        // Each response has space for only the first two partitions of the request.
        let mut serve = || {
            let (_, _, fetch, _) = request(&mut fetcher, 0);
            for (key, offset) in &fetch[..2] {
                fetcher.update_position(key, at(offset + 1));
            }
            for (key, offset) in &fetch[2..] {
                fetcher.update_position(key, at(*offset));
            }
            fetcher.on_response(0);
            fetch.iter().map(|(key, _)| *key).collect::<Vec<_>>()
        };
        assert_eq!(serve(), [1, 2, 3, 4]);
        assert_eq!(serve(), [3, 4, 1, 2]);
        assert_eq!(serve(), [1, 2, 3, 4]);
        fetcher.stop(&2);
        assert_eq!(request(&mut fetcher, 0).2, [(3, 1), (4, 1), (1, 2)]);
    }

    #[test]
    fn held_partition_is_sent_only_after_its_release_and_its_backoff() {
        let mut fetcher = Fetcher::new();
        fetcher.follow(1, at(0));
        fetcher.follow(2, at(0));
        request(&mut fetcher, 0);
        fetcher.update_position(&1, at(5));
        fetcher.set_held(&1, true);
        fetcher.delay(&1, MonotonicMs(3));
        fetcher.on_response(7);
        assert_eq!(request(&mut fetcher, 3), (7, 1, vec![], vec![1]));
        fetcher.on_failure();
        assert_eq!(request(&mut fetcher, 3), (0, 0, vec![(2, 0)], vec![]));
        fetcher.on_response(8);
        fetcher.delay(&1, MonotonicMs(9));
        fetcher.set_held(&1, false);
        fetcher.set_held(&2, true);
        fetcher.stop(&2);
        assert_eq!((fetcher.next_request(MonotonicMs(8)), fetcher.has_held()), (None, false));
        assert_eq!(request(&mut fetcher, 9), (8, 1, vec![(1, 5)], vec![2]));
    }

    #[test]
    fn session_epochs_wrap_to_one() {
        let mut fetcher = Fetcher::new();
        fetcher.follow(1, at(0));
        request(&mut fetcher, 0);
        fetcher.on_response(7);
        fetcher.session_epoch = i32::MAX;
        assert_eq!(request(&mut fetcher, 0), (7, i32::MAX, vec![], vec![]));
        fetcher.follow(2, at(5));
        fetcher.on_response(7);
        assert_eq!(request(&mut fetcher, 0), (7, 1, vec![(2, 5)], vec![]), "it was added during the request");
    }
}
