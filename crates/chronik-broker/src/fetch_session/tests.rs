use chronik_security::Principal;

use super::cache::{EVICTION_AGE_MS_MIN, FOLLOWER_EVICTION_AGE_MS_MIN, FOLLOWER_SESSIONS_MAX};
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

fn target(partition: i32) -> Target {
    let (key, fetch) = (key(partition), fetch(0));
    Target { key, slot: None, fetch, partition: Err(ErrorCode::UnknownTopicId) }
}

fn order(session: &mut FetchSession) -> Vec<i32> {
    session.active_partitions().iter().map(|(key, ..)| key.partition).collect()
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
    let begun = sessions.create(MonotonicMs(0), None, Some(Arc::clone(&alice)), true, partitions.into_iter());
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
    assert!(session.update(&target(0), &quiet), "the first result is always sent");
    assert!(!session.update(&target(0), &quiet));
    assert!(session.update(&target(0), &PartitionSummary { high_watermark: 6, ..quiet }));
    assert!(
        session.update(&target(0), &PartitionSummary { log_start_offset: 3, high_watermark: 6, ..quiet })
    );
    let error = PartitionSummary { is_error: true, high_watermark: -1, log_start_offset: -1, ..quiet };
    assert!(session.update(&target(0), &error));
    assert!(session.update(&target(0), &error), "an error is sent every time");
    assert!(session.update(&target(0), &PartitionSummary { turn: Turn::Records, ..quiet }));
    assert_eq!(order(&mut session), [1, 0]);
    session.upsert(key(2), fetch(0), false);
    assert_eq!(order(&mut session), [1, 0, 2], "Kafka's order for consumers");
}

#[test]
fn partitions_added_by_a_follower_get_every_other_turn() {
    let mut session = FetchSession::new(1, true, true, some(4).into_iter());
    for partition in 4..7 {
        session.upsert(key(partition), fetch(0), true);
    }
    assert_eq!(order(&mut session), [4, 0, 5, 1, 6, 2, 3]);
    let summary = PartitionSummary {
        high_watermark: 5,
        log_start_offset: 0,
        turn: Turn::None,
        is_redirect: false,
        is_error: false,
    };
    session.update(&target(4), &summary);
    session.update(&target(0), &PartitionSummary { turn: Turn::Records, ..summary });
    session.update(&target(5), &PartitionSummary { turn: Turn::Records, ..summary });
    assert_eq!(order(&mut session), [4, 1, 6, 2, 3, 0, 5], "a partition without a turn keeps its position");
    session.update(&target(4), &PartitionSummary { turn: Turn::Nothing, ..summary });
    assert_eq!(order(&mut session), [6, 1, 2, 3, 0, 5, 4], "it had a turn, and nothing to return");
    session.remove(&key(4));
    session.upsert(key(6), fetch(1), true);
    assert_eq!(order(&mut session), [6, 1, 2, 3, 0, 5]);
}

/// Followers get sessions even if consumers have filled the cache, up to a limit.
#[test]
fn followers_come_before_consumers() {
    let sessions = FetchSessions::with_partitions_max(10, 20, 1);
    let is_there = |id, epoch| sessions.context(MonotonicMs(3), &request(id, epoch, &[])).is_ok();
    let consumers: Vec<i32> = (0..10).map(|at| open(&sessions, at, &some(2)).unwrap()).collect();
    let follower = open_for(&sessions, Some(NodeId(2)), 20, &some(3)).expect("consumer sessions are evicted");
    assert!(!is_there(consumers[0], 1) && !is_there(consumers[1], 1) && is_there(consumers[2], 1));
    assert_eq!(open(&sessions, 20, &some(5)), None, "a consumer cannot evict a follower");
    let many = some(9);
    assert!(sessions.context(MonotonicMs(21), &request(follower, 1, &many)).is_ok(), "it may grow");
    assert_eq!(sessions.partition_count(), 19);
    assert_eq!(
        open_for(&sessions, Some(NodeId(3)), 22, &some(12)),
        None,
        "followers cannot exceed the limit"
    );
    assert!(is_there(follower, 2), "followers do not evict each other");
    assert_eq!(sessions.len(), 6, "consumers are not evicted if that would not help");
    let more = some(21);
    assert!(sessions.context(MonotonicMs(50), &request(follower, 3, &more)).is_err(), "growth is limited");
}

#[test]
fn follower_with_too_many_sessions_loses_its_own() {
    let sessions = FetchSessions::new(1_000, 1 << 20, 1);
    let other = open_for(&sessions, Some(NodeId(2)), 0, &some(1)).unwrap();
    for at in 1..200 {
        assert!(open_for(&sessions, Some(NodeId(3)), at, &some(1)).is_some());
    }
    assert_eq!(sessions.list(|usage| usage.follower == Some(NodeId(3))).len(), FOLLOWER_SESSIONS_MAX);
    assert!(sessions.context(MonotonicMs(200), &request(other, 1, &[])).is_ok());
}

#[test]
fn restarted_follower_replaces_its_abandoned_session_in_a_full_cache() {
    let sessions = FetchSessions::with_partitions_max(10, 20, 1);
    let open_at = |ms| open_for(&sessions, Some(NodeId(2)), ms, &some(15));
    assert!(open_at(0).is_some());
    assert!(open_at(FOLLOWER_EVICTION_AGE_MS_MIN).is_none());
    assert!(open_at(FOLLOWER_EVICTION_AGE_MS_MIN + 1).is_some());
    assert_eq!((sessions.len(), sessions.partition_count()), (1, 15));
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
    assert_eq!(sessions.partition_count(), 5);
    let later = 2 * EVICTION_AGE_MS_MIN;
    assert!(open(&sessions, later, &some(5)).is_some(), "enough idle sessions are evicted");
    assert_eq!((sessions.len(), sessions.partition_count()), (1, 5));
}

impl FetchSessions {
    /// Sets the epoch that a new session expects next.
    pub(crate) fn set_epoch(&self, id: i32, epoch: i32) {
        let next = SessionRequest { uses_topic_ids: false, ..request(id, 1, &[]) };
        let Ok(FetchContext::Incremental(session)) = self.context(MonotonicMs(0), &next) else {
            panic!("session {id} is not new")
        };
        session.lock().epoch = epoch;
    }
}

#[test]
fn ids_skip_zero_and_open_sessions_when_the_generator_repeats() {
    // The generator's next value is 0.
    const SEED: u32 = 634_785_765;
    let sessions = FetchSessions::new(10, 1 << 20, SEED);
    let first = open(&sessions, 0, &some(1)).unwrap();
    assert_eq!(first, 1_013_904_223 >> 1, "the value after 0");
    *sessions.admission.lock() = SEED;
    let second = open(&sessions, 0, &some(1)).unwrap();
    assert!(0 < second && second != first);
    for id in [first, second] {
        assert!(sessions.context(MonotonicMs(1), &request(id, 1, &[])).is_ok());
    }
}
