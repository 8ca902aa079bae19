//! Share sessions: the partitions that one member fetches from this broker, and the order of its requests.
//!
//! A session ends with its final request or with the connection that opened it. The member's records are then released.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use chronik_share::SharePartitionId;
use chronik_types::{ErrorCode, Now, TopicId};

use super::Shares;
use crate::connection::{Connection, Parked};
use crate::share_state::messages::TopicPartition;

/// The session epoch that opens a session.
pub(crate) const OPEN_EPOCH: i32 = 0;
/// The session epoch that closes a session.
pub(crate) const CLOSE_EPOCH: i32 = -1;
/// The maximum number of partitions in all sessions of a broker, such as 100 in each of 2,000 sessions.
const ALL_PARTITIONS_MAX: usize = 200_000;
/// The maximum number of partitions in one session, so that it leaves room for the others.
const SESSION_PARTITIONS_MAX: usize = 50_000;

/// A member of a share group.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MemberKey {
    pub(crate) group: Arc<str>,
    pub(crate) member: Arc<str>,
}

impl MemberKey {
    pub(crate) fn partition(&self, (topic_id, index): TopicPartition) -> SharePartitionId {
        SharePartitionId { group: Arc::clone(&self.group), topic_id, index }
    }
}

struct Session {
    /// Identifies the session on its connection.
    id: u64,
    connection: Weak<Connection>,
    /// The epoch of the next request.
    epoch: i32,
    partitions: BTreeSet<TopicPartition>,
    /// Those of them that the next response lists even if they are idle: they are new, or last had an error.
    unreported: BTreeSet<TopicPartition>,
    /// The position of the partition that the next fetch reads first.
    turn: usize,
    /// Set by the final request. Its acknowledgements may wake a parked fetch, which must not acquire more records.
    is_closing: bool,
}

impl Session {
    fn leave_connection(&self) {
        if let Some(connection) = self.connection.upgrade() {
            connection.unpark(self.id);
        }
    }
}

#[derive(Default)]
pub(super) struct Sessions {
    by_member: BTreeMap<MemberKey, Session>,
    partition_count: usize,
}

impl Sessions {
    pub(super) fn count(&self) -> usize {
        self.by_member.len()
    }

    fn remove(&mut self, key: &MemberKey) -> Option<Session> {
        let session = self.by_member.remove(key)?;
        self.partition_count -= session.partitions.len();
        Some(session)
    }
}

/// Closes a session when its connection closes.
struct Disconnect {
    shares: Weak<Shares>,
    key: MemberKey,
    session_id: u64,
}

impl Parked for Disconnect {
    fn cancel(&self) {
        if let Some(shares) = self.shares.upgrade() {
            shares.close_if(shares.partitions.cluster.clock.now(), &self.key, |id| id == self.session_id);
        }
    }
}

impl Shares {
    /// The number and the limit of the sessions, and of their partitions.
    pub(crate) fn session_usage(&self) -> [(usize, usize); 2] {
        let sessions = self.sessions.lock();
        let sessions_max = self.partitions.cluster.config.group_share_max_share_sessions;
        [(sessions.count(), sessions_max), (sessions.partition_count, ALL_PARTITIONS_MAX)]
    }

    /// Opens a session without partitions. It replaces the member's previous one, whose locks stay valid.
    pub(crate) fn open_session(
        self: &Arc<Self>,
        key: &MemberKey,
        connection: &Arc<Connection>,
    ) -> Result<(), ErrorCode> {
        let cluster = &self.partitions.cluster;
        let id = cluster.next_parked_id();
        let mut sessions = self.sessions.lock();
        let replaced = sessions.remove(key);
        if replaced.is_none() && cluster.config.group_share_max_share_sessions <= sessions.count() {
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        let session = Session {
            id,
            connection: Arc::downgrade(connection),
            epoch: OPEN_EPOCH,
            partitions: BTreeSet::new(),
            unreported: BTreeSet::new(),
            turn: 0,
            is_closing: false,
        };
        sessions.by_member.insert(key.clone(), session);
        drop(sessions);
        replaced.inspect(Session::leave_connection);
        let disconnect =
            Arc::new(Disconnect { shares: Arc::downgrade(self), key: key.clone(), session_id: id });
        connection.park(id, Arc::clone(&disconnect) as Arc<dyn Parked>);
        if connection.is_closed() {
            disconnect.cancel();
        }
        Ok(())
    }

    /// Checks a request's epoch, and adds and then removes partitions. Returns the session's id and, if the request
    /// `acquires`, its partitions. Each such request starts at another one, so that a busy one does not starve the rest.
    pub(crate) fn continue_session(
        &self,
        now: Now,
        key: &MemberKey,
        epoch: i32,
        (added, forgotten): (&[TopicPartition], &[TopicPartition]),
        acquires: bool,
    ) -> Result<(u64, Vec<TopicPartition>), ErrorCode> {
        let mut sessions = self.sessions.lock();
        let Sessions { by_member, partition_count } = &mut *sessions;
        let session = by_member.get_mut(key).ok_or(ErrorCode::ShareSessionNotFound)?;
        if epoch == CLOSE_EPOCH {
            session.is_closing = true;
            return Ok((session.id, Vec::new()));
        } else if epoch != session.epoch {
            return Err(ErrorCode::InvalidShareSessionEpoch);
        }
        let new_count = added.iter().filter(|partition| !session.partitions.contains(partition)).count();
        if ALL_PARTITIONS_MAX < *partition_count + new_count
            || SESSION_PARTITIONS_MAX < session.partitions.len() + new_count
        {
            drop(sessions);
            self.close_session(now, key);
            return Err(ErrorCode::ShareSessionLimitReached);
        }
        session.epoch = session.epoch.checked_add(1).unwrap_or(1);
        *partition_count -= session.partitions.len();
        session.unreported.extend(added.iter().filter(|partition| session.partitions.insert(**partition)));
        let removed: Vec<_> =
            forgotten.iter().filter(|partition| session.partitions.remove(partition)).collect();
        for partition in &removed {
            session.unreported.remove(partition);
        }
        *partition_count += session.partitions.len();
        let mut partitions = Vec::new();
        if acquires && !session.partitions.is_empty() {
            partitions.extend(&session.partitions);
            partitions.rotate_left(session.turn % session.partitions.len());
            session.turn = session.turn.wrapping_add(1);
        }
        let continued = (session.id, partitions);
        drop(sessions);
        for partition in removed {
            // The member may still acknowledge the records that it holds.
            if let Ok(Some(leader)) = self.loaded(now, &key.partition(*partition)) {
                leader.leave(now, &key.member, false);
            }
        }
        Ok(continued)
    }

    /// Sets the epoch that all sessions expect next.
    #[cfg(test)]
    pub(crate) fn set_session_epochs(&self, epoch: i32) {
        self.sessions.lock().by_member.values_mut().for_each(|session| session.epoch = epoch);
    }

    /// Returns the partitions that a response must list even if they are idle, and remembers those that have `failed`.
    pub(crate) fn take_unreported(
        &self,
        key: &MemberKey,
        session_id: u64,
        failed: impl Iterator<Item = TopicPartition>,
    ) -> BTreeSet<TopicPartition> {
        let mut sessions = self.sessions.lock();
        let Some(session) = sessions.by_member.get_mut(key).filter(|session| session.id == session_id) else {
            return BTreeSet::new();
        };
        let failed = failed.filter(|partition| session.partitions.contains(partition)).collect();
        std::mem::replace(&mut session.unreported, failed)
    }

    /// Whether a session is still open. A fetch that outlives its session must not acquire records.
    pub(crate) fn is_open(&self, key: &MemberKey, session_id: u64) -> bool {
        self.sessions
            .lock()
            .by_member
            .get(key)
            .is_some_and(|session| session.id == session_id && !session.is_closing)
    }

    /// Closes a member's session, and releases its records.
    pub(crate) fn close_session(&self, now: Now, key: &MemberKey) {
        self.close_if(now, key, |_| true);
    }

    fn close_if(&self, now: Now, key: &MemberKey, is_meant: impl Fn(u64) -> bool) {
        let mut sessions = self.sessions.lock();
        let is_meant = sessions.by_member.get(key).is_some_and(|session| is_meant(session.id));
        let Some(session) = is_meant.then(|| sessions.remove(key)).flatten() else { return };
        drop(sessions);
        session.leave_connection();
        // The member may also hold records of partitions that the session has forgotten.
        let group = key.partition((TopicId::ZERO, i32::MIN))..=key.partition((TopicId(u128::MAX), i32::MAX));
        let leaders: Vec<_> =
            self.leaders.read().range(group).map(|(_, leader)| Arc::clone(leader)).collect();
        for leader in leaders {
            leader.leave(now, &key.member, true);
        }
    }
}
