//! Builds the fetch requests that a follower sends to one leader, for all partitions that it follows there.
//!
//! One request is in flight at a time, and the leader holds it until it has something to return. If the leader grants a
//! fetch session (KIP-227), a request lists only the partitions whose position has changed, so idle partitions cost
//! nothing on the wire.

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
}

/// The fetch state for one leader. `K` identifies a partition.
#[derive(Clone, Debug)]
pub struct Fetcher<K> {
    partitions: BTreeMap<K, Slot>,
    /// Partitions to remove from the leader's session with the next request.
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
        self.to_forget.remove(&key);
        let sent = self.partitions.get(&key).and_then(|slot| slot.sent);
        self.partitions.insert(key, Slot { position, sent, resume_at: None });
    }

    /// Stops following a partition.
    pub fn stop(&mut self, key: &K) {
        if self.partitions.remove(key).is_some_and(|slot| slot.sent.is_some()) {
            self.to_forget.insert(key.clone());
        }
    }

    /// Pauses fetching a partition until `until`.
    pub fn delay(&mut self, key: &K, until: MonotonicMs) {
        if let Some(slot) = self.partitions.get_mut(key) {
            slot.resume_at = Some(until);
        }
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
        if let Some(slot) = self.partitions.get_mut(key)
            && slot.position.current_leader_epoch == position.current_leader_epoch
        {
            if slot.position != position {
                self.last_advanced = Some(key.clone());
            }
            slot.position = position;
        }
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
        self.partitions.values().filter_map(|slot| slot.resume_at).min()
    }

    /// Returns the next request, unless one is in flight or there is nothing to fetch. The caller sends it and then
    /// calls [`Self::on_response`] or [`Self::on_failure`].
    pub fn next_request(&mut self, now: MonotonicMs) -> Option<FetchPlan<K>> {
        if self.is_in_flight {
            return None;
        }
        for slot in self.partitions.values_mut() {
            slot.resume_at = slot.resume_at.filter(|at| now < *at);
        }
        if self.partitions.values().all(|slot| slot.resume_at.is_some()) {
            return None;
        }
        let mut plan = FetchPlan {
            session_id: self.session_id,
            session_epoch: self.session_epoch,
            fetch: Vec::new(),
            forget: std::mem::take(&mut self.to_forget).into_iter().collect(),
        };
        let is_full = self.session_epoch == INITIAL_EPOCH;
        if is_full {
            plan.forget.clear();
        }
        for (key, slot) in &mut self.partitions {
            if slot.resume_at.is_some() {
                if slot.sent.take().is_some() && !is_full {
                    plan.forget.push(key.clone());
                }
            } else if is_full || slot.sent != Some(slot.position) {
                slot.sent = Some(slot.position);
                plan.fetch.push((key.clone(), slot.position));
            }
        }
        if let Some(last) = self.last_advanced.as_ref().filter(|_| is_full) {
            let next = plan.fetch.partition_point(|(key, _)| key <= last);
            plan.fetch.rotate_left(next);
        }
        self.is_in_flight = true;
        Some(plan)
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
    fn session_epochs_wrap_to_one() {
        assert_eq!(next_epoch(i32::MAX), 1);
        assert_eq!(next_epoch(INITIAL_EPOCH), 1);
    }
}
