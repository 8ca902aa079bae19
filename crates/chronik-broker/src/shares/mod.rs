//! Share consumption at the partition leader (KIP-932, ADR 49): sessions, and the share partitions that they use.
//!
//! A share partition is loaded from its share coordinator on first use, and dropped when it is idle or the leader epoch
//! ends. The lock order is the sessions, then the map of share partitions, then one share partition. No callback runs
//! under any of them.
//!
//! Three components own a share group's state, and none calls another under its lock. The group coordinator keeps the
//! members, the share coordinator the durable state, and the partition leader the sessions and record locks. The leader
//! applies an acknowledgement at once, and confirms it when the share coordinator has committed it.

mod dead_letters;
mod end_offsets;
mod leader;
pub(crate) mod read;
mod sessions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_share::{AcknowledgeType, SharePartitionId};
use chronik_types::{ErrorCode, Now};
use parking_lot::{Mutex, RwLock};

use crate::controller::Controller;
use crate::groups::share_settings::{ShareSettings, share_settings};
use crate::partition::Proof;
use crate::partitions::Partitions;
use crate::peer::PeerChannel;
use crate::peer::requests::{Peers, SerialChannel};
use crate::remote::Remote;
use crate::share_state::ShareStates;

pub(crate) use dead_letters::{accepts_dead_letters, restamp_dead_letters};
pub(crate) use leader::{AcknowledgeResult, IDLE, ShareLeader};
use sessions::Sessions;
pub(crate) use sessions::{CLOSE_EPOCH, MemberKey, OPEN_EPOCH};

/// The share sessions and share partitions of this broker.
pub struct Shares {
    partitions: Arc<Partitions>,
    remote: Arc<Remote>,
    states: Arc<ShareStates>,
    controller: Arc<Controller>,
    dead_letter_channel: Arc<SerialChannel>,
    end_offset_channel: Arc<SerialChannel>,
    sessions: Mutex<Sessions>,
    /// Bounded by the partitions of all sessions, plus those that still have unfinished work.
    leaders: RwLock<BTreeMap<SharePartitionId, Arc<ShareLeader>>>,
    counters: Counters,
}

#[derive(Default)]
struct Counters {
    acknowledgements: [AtomicU64; AcknowledgeType::ALL.len()],
    lock_timeouts: AtomicU64,
    written_dead_letters: AtomicU64,
    truncated_dead_letters: AtomicU64,
    failed_dead_letters: AtomicU64,
}

fn add(counter: &AtomicU64, count: i64) {
    counter.fetch_add(count.max(0).cast_unsigned(), Ordering::Relaxed);
}

/// The share consumption of one broker. The totals count records since the process started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShareStats {
    /// The number of share sessions.
    pub session_count: usize,
    /// The number of records that members hold, for each loaded share partition.
    pub in_flight: Vec<(SharePartitionId, i64)>,
    /// The acknowledged records, by the name of the acknowledgement type.
    pub acknowledgements: Vec<(&'static str, u64)>,
    /// The records whose lock has expired.
    pub lock_timeouts: u64,
    /// The records that were written to a dead-letter queue.
    pub written_dead_letters: u64,
    /// Those among them whose key and value could not be copied.
    pub truncated_dead_letters: u64,
    /// The number of dead letters that currently wait for another attempt.
    pub waiting_dead_letters: i64,
    /// The records that were archived without a dead letter, because their group no longer had a queue.
    pub failed_dead_letters: u64,
}

impl Shares {
    pub(crate) fn new(
        partitions: &Arc<Partitions>,
        remote: &Arc<Remote>,
        states: &Arc<ShareStates>,
        controller: &Arc<Controller>,
        peers: &Arc<Peers>,
    ) -> Arc<Self> {
        Arc::new(Self {
            partitions: Arc::clone(partitions),
            remote: Arc::clone(remote),
            states: Arc::clone(states),
            controller: Arc::clone(controller),
            dead_letter_channel: SerialChannel::new(peers, PeerChannel::DeadLetters),
            end_offset_channel: Arc::clone(remote.end_offset_channel()),
            sessions: Mutex::default(),
            leaders: RwLock::default(),
            counters: Counters::default(),
        })
    }

    /// A group's current settings.
    pub(crate) fn settings(&self, group_id: &str) -> ShareSettings {
        let cluster = &self.partitions.cluster;
        share_settings(&cluster.config, &cluster.metadata.image(), group_id)
    }

    /// Returns a share partition if it is loaded or loading. Fails unless this broker leads the partition.
    pub(crate) fn loaded(
        &self,
        now: Now,
        id: &SharePartitionId,
    ) -> Result<Option<Arc<ShareLeader>>, ErrorCode> {
        let led = self
            .partitions
            .partition_by_id(id.topic_id, id.index)
            .and_then(|partition| partition.check_leader(Proof::Lease));
        let leader = self.leaders.read().get(id).cloned();
        let leader = leader.filter(|leader| leader.retire_if_deposed(now).is_ok());
        led.map(|_| leader)
    }

    /// Returns a share partition for a fetch of `member`, and starts loading it if necessary.
    pub(crate) fn open(
        self: &Arc<Self>,
        now: Now,
        id: &SharePartitionId,
        member: &Arc<str>,
    ) -> Result<Arc<ShareLeader>, ErrorCode> {
        if let Some(leader) = self.loaded(now, id)? {
            leader.record_fetch(now, member);
            return Ok(leader);
        }
        let partition = self.partitions.partition_by_id(id.topic_id, id.index)?;
        let create = || ShareLeader::new(now, self, id.clone(), partition);
        let leader = Arc::clone(self.leaders.write().entry(id.clone()).or_insert_with(create));
        leader.record_fetch(now, member);
        Ok(leader)
    }

    /// Removes a retired share partition, so that the next fetch loads it again.
    fn forget(&self, leader: &Arc<ShareLeader>) {
        let mut leaders = self.leaders.write();
        if leaders.get(leader.id()).is_some_and(|found| Arc::ptr_eq(found, leader)) {
            leaders.remove(leader.id());
        }
    }

    /// Returns the statistics for metrics.
    pub fn stats(&self) -> ShareStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        let leaders: Vec<_> = self.leaders.read().values().cloned().collect();
        let types = AcknowledgeType::ALL.iter().zip(&self.counters.acknowledgements);
        ShareStats {
            session_count: self.sessions.lock().count(),
            in_flight: leaders
                .iter()
                .filter_map(|leader| Some((leader.id().clone(), leader.acquired_count()?)))
                .collect(),
            acknowledgements: types.map(|(kind, count)| (kind.name(), read(count))).collect(),
            lock_timeouts: read(&self.counters.lock_timeouts),
            written_dead_letters: read(&self.counters.written_dead_letters),
            truncated_dead_letters: read(&self.counters.truncated_dead_letters),
            waiting_dead_letters: leaders.iter().map(|leader| leader.waiting_dead_letters()).sum(),
            failed_dead_letters: read(&self.counters.failed_dead_letters),
        }
    }
}
