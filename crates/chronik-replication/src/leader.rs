//! The leader's side of replication: follower progress, the high watermark and ISR changes.
//!
//! A follower's fetch offset acknowledges all records below it. The high watermark is the smallest log end offset in
//! the *maximal* ISR: the ISR, the replicas whose addition has been proposed, and the replicas that have caught up and
//! are about to join (KIP-497, KIP-966).
//!
//! The high watermark does not advance while the ISR is smaller than `min.insync.replicas`, regardless of the
//! producers' `acks`. So every record that consumers could read survives the loss of `min.insync.replicas` − 1
//! replicas.

mod health;

use std::collections::BTreeMap;

use chronik_types::{BrokerEpoch, LeaderEpoch, MonotonicMs, NodeId, Offset, PartitionEpoch, invariant};

/// The state of a partition in the metadata image, as input for its leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LeaderPartitionState {
    /// The assigned replicas, including this node.
    pub replicas: Vec<NodeId>,
    /// The in-sync replicas, including this node.
    pub isr: Vec<NodeId>,
    /// The eligible leader replicas (KIP-966).
    pub elr: Vec<NodeId>,
    /// New replicas that have not caught up yet. The leader does not wait for them or count them toward the minimum
    /// ISR.
    pub in_initial_sync: Vec<NodeId>,
    /// Whether this node or an earlier leader was elected uncleanly, and no leader has reported since that it has
    /// recovered (KIP-704).
    pub is_recovering: bool,
    /// The epoch in which this node leads.
    pub leader_epoch: LeaderEpoch,
    /// The version of the partition's state. A proposal takes effect only if it matches.
    pub partition_epoch: PartitionEpoch,
}

/// The settings that affect a partition's leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderSettings {
    /// The topic's `min.insync.replicas`.
    pub min_insync: usize,
    /// The broker's `replica.lag.time.max.ms`.
    pub lag_ms_max: u64,
}

/// Provides the brokers that may currently be in the ISR, according to the metadata image.
pub trait Membership {
    /// The epoch of a broker that is registered, unfenced and not shutting down. `None` for any other broker (KIP-841).
    fn live_epoch(&self, node: NodeId) -> Option<BrokerEpoch>;

    /// Whether a broker is degraded, so that it is in the ISR only if the ISR needs it.
    fn is_degraded(&self, node: NodeId) -> bool {
        let _: NodeId = node;
        false
    }
}

impl<F: Fn(NodeId) -> Option<BrokerEpoch>> Membership for F {
    fn live_epoch(&self, node: NodeId) -> Option<BrokerEpoch> {
        self(node)
    }
}

/// The broker epoch with which a follower fetches while its disk is full, to stay out of the ISR (ADR 33). No
/// registration has this epoch. So a leader that does not know the convention treats the fetch as coming from an
/// earlier incarnation, and does not admit the follower either.
pub const INELIGIBLE_EPOCH: BrokerEpoch = BrokerEpoch(0);

/// The fields of a follower's fetch request that show its progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FollowerFetch {
    /// The follower.
    pub node: NodeId,
    /// The follower's broker epoch, which requests carry since Fetch version 15 (KIP-903).
    pub broker_epoch: Option<BrokerEpoch>,
    /// The fetch offset. The follower has all records below it.
    pub fetch_offset: Offset,
    /// The follower's log start offset.
    pub log_start_offset: Offset,
}

/// The reason for an ISR change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IsrCause {
    /// A replica has caught up.
    CaughtUp(NodeId),
    /// The ISR meets the minimum again, or the minimum was lowered, so the ELR can be cleared.
    EnoughInSync,
    /// These replicas have not caught up for longer than `replica.lag.time.max.ms`.
    Lagging(Vec<NodeId>),
    /// These replicas are degraded or have stopped fetching, and the ISR can spare them.
    Impaired(Vec<NodeId>),
    /// The leader has recovered from an unclean election and continues with its own log.
    Recovered,
}

/// An ISR change to propose to the metadata log. At most one is in flight (KIP-497).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IsrProposal {
    /// The new ISR, in assignment order. It includes the leader.
    pub isr: Vec<NodeId>,
    /// The new eligible leader replicas: the former members of the ISR, while the ISR is below the minimum.
    pub elr: Vec<NodeId>,
    /// For each member of `isr`, the broker epoch of its last fetch, if known. The controller rejects a replica that
    /// has restarted since (KIP-903).
    pub broker_epochs: Vec<Option<BrokerEpoch>>,
    /// The leader epoch in which the proposal was made.
    pub leader_epoch: LeaderEpoch,
    /// The partition epoch that the proposal expects.
    pub partition_epoch: PartitionEpoch,
    /// The reason. [`IsrCause::Recovered`] ends the partition's recovery.
    pub cause: IsrCause,
}

/// The actions that the caller must take after an event.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// The new high watermark, if it has advanced.
    pub high_watermark: Option<Offset>,
    /// An ISR change to propose now.
    pub propose: Option<IsrProposal>,
}

/// The leader's view of one replica, for monitoring.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReplicaState {
    /// The replica's log end offset, if it has fetched in this leader epoch.
    pub log_end_offset: Option<Offset>,
    /// The replica's log start offset, if it has reported one.
    pub log_start_offset: Option<Offset>,
    /// The last time at which the replica is known to have been caught up.
    pub caught_up_at: Option<MonotonicMs>,
    /// The time of its last fetch, or else of the start of this leader epoch.
    pub fetched_at: MonotonicMs,
}

#[derive(Clone, Copy, Debug)]
struct Progress {
    log_end_offset: Option<Offset>,
    log_start_offset: Option<Offset>,
    /// The broker epoch in the last fetch.
    broker_epoch: Option<BrokerEpoch>,
    /// Whether the last fetch had [`INELIGIBLE_EPOCH`].
    is_self_excluded: bool,
    /// The broker's epoch in the metadata image, while it is active.
    live_epoch: Option<BrokerEpoch>,
    caught_up_at: Option<MonotonicMs>,
    /// The time of the last fetch. If the next fetch starts at `leader_end_at_last_fetch`, the follower was caught up
    /// at this time, however much has been appended since.
    fetched_at: MonotonicMs,
    leader_end_at_last_fetch: Offset,
    health: health::FollowerHealth,
}

impl Progress {
    /// The state of a replica that has not fetched yet.
    fn new(now: MonotonicMs, is_in_sync: bool) -> Self {
        Self {
            log_end_offset: None,
            log_start_offset: None,
            broker_epoch: None,
            is_self_excluded: false,
            live_epoch: None,
            caught_up_at: is_in_sync.then_some(now),
            fetched_at: now,
            leader_end_at_last_fetch: Offset(i64::MAX),
            health: health::FollowerHealth::default(),
        }
    }

    /// Whether the replica fetches with the epoch of its broker's active registration. A replica must not join the ISR
    /// if it is fenced, is shutting down, or fetches for an earlier incarnation of its broker (KIP-841, KIP-903).
    fn is_eligible(&self) -> bool {
        !self.is_self_excluded
            && self.live_epoch.is_some_and(|live| self.broker_epoch.is_none_or(|reported| reported == live))
    }

    /// Whether a fetch comes from an earlier incarnation of the broker than the latest known one. Later incarnations
    /// have larger epochs.
    fn is_before(&self, broker_epoch: Option<BrokerEpoch>) -> bool {
        broker_epoch
            .is_some_and(|reported| reported < self.broker_epoch.max(self.live_epoch).unwrap_or(reported))
    }
}

/// One partition that this node leads, in one leader epoch.
#[derive(Clone, Debug)]
pub struct Leader {
    node: NodeId,
    epoch: LeaderEpoch,
    partition_epoch: PartitionEpoch,
    /// The log end offset when this epoch began. A replica below it may lack records that earlier leaders committed.
    epoch_start_offset: Offset,
    /// See [`Leader::led_from`].
    led_from: Offset,
    started_at: MonotonicMs,
    /// All replicas, in assignment order. The ISR and ELR use the same order.
    replicas: Vec<NodeId>,
    isr: Vec<NodeId>,
    elr: Vec<NodeId>,
    copying: Vec<NodeId>,
    is_recovering: bool,
    pending: Option<IsrProposal>,
    followers: BTreeMap<NodeId, Progress>,
    log_end_offset: Offset,
    high_watermark: Offset,
    settings: LeaderSettings,
}

impl Leader {
    /// Becomes the leader of a log that ends at `log_end_offset`. Members of the ISR get the full
    /// `replica.lag.time.max.ms` to send their first fetch.
    pub fn new(
        now: MonotonicMs,
        node: NodeId,
        term: &LeaderPartitionState,
        membership: &dyn Membership,
        log_end_offset: Offset,
        high_watermark: Offset,
        settings: LeaderSettings,
    ) -> Self {
        let others = term.replicas.iter().filter(|replica| **replica != node);
        let followers = others
            .map(|replica| {
                let mut progress = Progress::new(now, term.isr.contains(replica));
                progress.live_epoch = membership.live_epoch(*replica);
                progress.health.is_degraded = membership.is_degraded(*replica);
                (*replica, progress)
            })
            .collect();
        Self {
            node,
            epoch: term.leader_epoch,
            partition_epoch: term.partition_epoch,
            epoch_start_offset: log_end_offset,
            led_from: log_end_offset,
            started_at: now,
            isr: in_order(&term.replicas, &term.isr),
            elr: in_order(&term.replicas, &term.elr),
            copying: term.in_initial_sync.clone(),
            is_recovering: term.is_recovering,
            replicas: term.replicas.clone(),
            pending: None,
            followers,
            log_end_offset,
            high_watermark: high_watermark.min(log_end_offset),
            settings,
        }
    }

    /// When this broker began to lead in this epoch.
    pub fn started_at(&self) -> MonotonicMs {
        self.started_at
    }

    /// The offset since which this process has led without interruption. It has seen the commit of every later record.
    pub fn led_from(&self) -> Offset {
        self.led_from
    }

    /// Continues this process's previous leadership, unless another broker may have led in an epoch between them.
    pub fn continue_from(&mut self, previous: &Self) {
        if previous.epoch.get().checked_add(1) == Some(self.epoch.get()) {
            self.led_from = self.led_from.min(previous.led_from);
        }
    }

    /// The epoch in which this node leads.
    pub fn leader_epoch(&self) -> LeaderEpoch {
        self.epoch
    }

    /// The offset below which all records are committed.
    pub fn high_watermark(&self) -> Offset {
        self.high_watermark
    }

    /// The ISR as committed in the metadata log, in assignment order.
    pub fn isr(&self) -> &[NodeId] {
        &self.isr
    }

    /// Whether the high watermark has reached the start offset of this leader epoch. Until then the latest committed
    /// offset is unknown, and requests for it fail with `OFFSET_NOT_AVAILABLE` (KIP-207).
    pub fn is_epoch_start_committed(&self) -> bool {
        // A limit admits followers, but does not show that earlier leaders have committed nothing after it.
        self.high_watermark >= self.epoch_start_offset.max(self.led_from)
    }

    /// The effective minimum ISR: `min.insync.replicas`, capped at the number of replicas that are not in their initial
    /// sync.
    pub fn min_insync(&self) -> usize {
        self.settings.min_insync.min(self.replicas.len().saturating_sub(self.copying.len())).max(1)
    }

    /// Whether enough replicas are in sync for `acks=all`.
    pub fn has_enough_in_sync(&self) -> bool {
        self.isr.len() >= self.min_insync()
    }

    /// Whether any other node holds a replica.
    pub fn is_replicated(&self) -> bool {
        !self.followers.is_empty()
    }

    /// Whether any replica is outside the ISR.
    pub fn is_under_replicated(&self) -> bool {
        self.isr.len() < self.replicas.len()
    }

    /// Whether `node` is a new replica that has not caught up yet.
    pub fn is_in_initial_sync(&self, node: NodeId) -> bool {
        self.copying.contains(&node)
    }

    /// The total number of records that the replicas in their initial sync still lack. `None` if there are no such
    /// replicas.
    pub fn initial_sync_lag(&self, log_start_offset: Offset) -> Option<u64> {
        let missing = |node: &NodeId| {
            let end = self.followers.get(node).and_then(|progress| progress.log_end_offset);
            let end = end.unwrap_or(log_start_offset).max(log_start_offset);
            u64::try_from(self.log_end_offset.get().saturating_sub(end.get())).unwrap_or(0)
        };
        (!self.copying.is_empty()).then(|| self.copying.iter().map(missing).fold(0, u64::saturating_add))
    }

    /// Whether a proposal is in flight.
    pub fn has_pending_proposal(&self) -> bool {
        self.pending.is_some()
    }

    /// The state of a follower.
    pub fn replica(&self, node: NodeId) -> Option<ReplicaState> {
        self.followers.get(&node).map(|progress| ReplicaState {
            log_end_offset: progress.log_end_offset,
            log_start_offset: progress.log_start_offset,
            caught_up_at: progress.caught_up_at,
            fetched_at: progress.fetched_at,
        })
    }

    /// The largest lag of any replica, in records. A replica that has not fetched in this epoch is assumed to be at the
    /// high watermark if it is in the ISR, and empty otherwise.
    pub fn replica_lag_max(&self) -> u64 {
        let end_of = |node: &NodeId, progress: &Progress| {
            let least = if self.isr.contains(node) { self.high_watermark } else { Offset::ZERO };
            progress.log_end_offset.unwrap_or(least)
        };
        let furthest = self
            .followers
            .iter()
            .filter(|(node, _)| !self.copying.contains(node))
            .map(|(node, progress)| end_of(node, progress))
            .min()
            .unwrap_or(self.log_end_offset);
        u64::try_from(self.log_end_offset.get().saturating_sub(furthest.get())).unwrap_or(0)
    }

    /// The largest log start offset that any replica has reported in this epoch, up to the high watermark.
    pub fn highest_log_start_offset(&self, own_log_start_offset: Offset) -> Offset {
        let reported = self.followers.values().filter_map(|progress| progress.log_start_offset);
        reported.map(|start| start.min(self.high_watermark)).fold(own_log_start_offset, Offset::max)
    }

    /// The smallest log start offset of all live replicas, which shows the progress of `DeleteRecords` (KIP-107). A
    /// replica that has not fetched yet counts as 0. Replicas in their initial sync are ignored, because they start at
    /// the leader's log start offset.
    pub fn low_watermark(&self, own_log_start_offset: Offset) -> Offset {
        self.followers
            .iter()
            .filter(|(node, progress)| progress.live_epoch.is_some() && !self.copying.contains(node))
            .map(|(_, progress)| progress.log_start_offset.unwrap_or(Offset::ZERO))
            .fold(own_log_start_offset, Offset::min)
    }

    /// Applies new settings.
    pub fn configure(&mut self, now: MonotonicMs, settings: LeaderSettings) -> Effects {
        self.settings = settings;
        let propose = self.propose_if_due();
        Effects { propose, ..self.advance_high_watermark(now) }
    }

    /// Handles brokers that became active or inactive.
    pub fn on_membership_change(&mut self, now: MonotonicMs, membership: &dyn Membership) -> Effects {
        for (node, progress) in &mut self.followers {
            let live_epoch = membership.live_epoch(*node);
            if live_epoch.is_some() && live_epoch != progress.live_epoch && !self.isr.contains(node) {
                // However briefly the broker was offline, it may lack records that were committed in that time. Do not
                // wait for it until it has caught up again.
                progress.caught_up_at = None;
                progress.leader_end_at_last_fetch = Offset(i64::MAX);
            }
            progress.live_epoch = live_epoch;
            progress.health.is_degraded = membership.is_degraded(*node);
        }
        self.advance_high_watermark(now)
    }

    /// Handles an append to the leader's log. If the topic requires a sync, call this after the sync.
    pub fn on_append(&mut self, now: MonotonicMs, log_end_offset: Offset) -> Effects {
        self.log_end_offset = self.log_end_offset.max(log_end_offset);
        for progress in self.followers.values_mut().filter(|it| it.log_end_offset < Some(self.log_end_offset))
        {
            progress.health.on_append(now, self.log_end_offset);
        }
        self.advance_high_watermark(now)
    }

    /// Handles a follower's fetch. Ignores a fetch from a node that is not a replica. Also ignores a delayed fetch from
    /// an earlier incarnation of a broker, whose records may have been lost (KIP-903).
    pub fn on_fetch(&mut self, now: MonotonicMs, fetch: FollowerFetch) -> Effects {
        let leader_end = self.log_end_offset;
        let Some(progress) = self.followers.get_mut(&fetch.node) else { return Effects::default() };
        if fetch.broker_epoch == Some(INELIGIBLE_EPOCH) {
            // The fetch names no incarnation, so it acknowledges nothing. DeleteRecords still waits for this replica's
            // log start.
            progress.is_self_excluded = true;
            progress.caught_up_at = None;
            progress.leader_end_at_last_fetch = Offset(i64::MAX);
            progress.log_start_offset = Some(fetch.log_start_offset);
            return self.advance_high_watermark(now);
        }
        if progress.is_before(fetch.broker_epoch) {
            return Effects::default();
        }
        progress.is_self_excluded = false;
        if fetch.fetch_offset >= leader_end {
            progress.caught_up_at = progress.caught_up_at.max(Some(now));
        } else if fetch.fetch_offset >= progress.leader_end_at_last_fetch {
            progress.caught_up_at = progress.caught_up_at.max(Some(progress.fetched_at));
        }
        progress.log_end_offset = Some(fetch.fetch_offset);
        progress.log_start_offset = Some(fetch.log_start_offset);
        progress.broker_epoch = fetch.broker_epoch;
        progress.fetched_at = now;
        progress.health.on_fetch(now, fetch.fetch_offset);
        progress.leader_end_at_last_fetch = leader_end;
        // A follower truncates at its hole only outside the ISR.
        let is_at_hole = crate::follower::decode_hole_end(fetch.log_start_offset).is_some();
        let propose = if is_at_hole { None } else { self.expand(fetch.node) };
        Effects { propose, ..self.advance_high_watermark(now) }
    }

    /// Handles a follower's earlier request that did not visit this partition, because nothing had changed. Call this
    /// before [`Self::on_append`], so that the follower's lag counts from that request.
    pub fn on_idle_fetch(&mut self, fetched_at: MonotonicMs, node: NodeId) {
        if let Some(progress) = self.followers.get_mut(&node)
            && progress.log_end_offset >= Some(self.log_end_offset)
        {
            progress.caught_up_at = progress.caught_up_at.map(|at| at.max(fetched_at));
        }
    }

    /// Whether [`Self::check`] can have an effect before the next event.
    pub fn needs_check(&self) -> bool {
        let is_behind = |node| {
            self.followers
                .get(node)
                .is_some_and(|progress| progress.log_end_offset != Some(self.log_end_offset))
        };
        self.pending.is_some()
            || self.is_recovering
            || self.isr.iter().any(is_behind)
            || self.has_spare_degraded_member()
            || self.has_enough_in_sync()
                && (self.high_watermark < self.log_end_offset || !self.elr.is_empty())
    }

    /// Proposes to remove lagging replicas from the ISR, or repeats a proposal that is still needed. Call this at least
    /// twice per `replica.lag.time.max.ms` while [`Self::needs_check`] holds.
    pub fn check(&mut self, now: MonotonicMs) -> Effects {
        let mut effects = self.advance_high_watermark(now);
        if self.pending.is_none() {
            effects.propose = self.shrink(now).or_else(|| self.propose_if_due());
        }
        effects
    }

    /// Applies a new partition state from the metadata image, within the same leader epoch. Ignores a state that is not
    /// newer.
    pub fn on_partition_change(&mut self, now: MonotonicMs, term: &LeaderPartitionState) -> Effects {
        if term.partition_epoch <= self.partition_epoch {
            return Effects::default();
        }
        self.partition_epoch = term.partition_epoch;
        self.update_replicas(now, term);
        self.isr = in_order(&self.replicas, &term.isr);
        self.elr = in_order(&self.replicas, &term.elr);
        self.is_recovering = term.is_recovering;
        // A pending proposal expected an older partition epoch. So it either was this change or can never take effect.
        self.pending = None;
        // The controller may have filled the ELR based on a larger minimum ISR.
        let propose = self.propose_if_due();
        Effects { propose, ..self.advance_high_watermark(now) }
    }

    /// Applies a change to the set or order of replicas. Keeps the progress of the remaining replicas; that of new ones
    /// is unknown.
    fn update_replicas(&mut self, now: MonotonicMs, term: &LeaderPartitionState) {
        self.copying.clone_from(&term.in_initial_sync);
        if self.replicas == term.replicas {
            return;
        }
        self.replicas.clone_from(&term.replicas);
        self.followers.retain(|node, _| term.replicas.contains(node));
        for node in term.replicas.iter().filter(|node| **node != self.node) {
            self.followers.entry(*node).or_insert_with(|| Progress::new(now, term.isr.contains(node)));
        }
    }

    /// Handles the rejection of a proposal, which can then never take effect. Call this once, and only after passing
    /// all earlier metadata changes to [`Self::on_partition_change`]: one of them may be an earlier attempt of the same
    /// proposal.
    pub fn on_proposal_rejected(&mut self, now: MonotonicMs, partition_epoch: PartitionEpoch) -> Effects {
        if self.pending.as_ref().is_some_and(|pending| pending.partition_epoch == partition_epoch) {
            self.pending = None;
            return self.advance_high_watermark(now);
        }
        Effects::default()
    }

    /// Returns the pending proposal for a retry after an unknown outcome. It may still take effect, so both the old and
    /// the new ISR count. The partition epoch check makes the retry harmless.
    pub fn proposal_to_retry(&self, partition_epoch: PartitionEpoch) -> Option<IsrProposal> {
        self.pending.clone().filter(|pending| pending.partition_epoch == partition_epoch)
    }

    /// Lets a replica join the ISR at `offset`, although this leader's epoch began later. The caller knows that no replica
    /// has the records from there on. Returns whether this changes anything.
    pub fn limit_epoch_start(&mut self, offset: Offset) -> bool {
        let is_lower = offset < self.epoch_start_offset;
        self.epoch_start_offset = self.epoch_start_offset.min(offset);
        is_lower
    }

    fn expand(&mut self, node: NodeId) -> Option<IsrProposal> {
        if self.pending.is_some()
            || self.is_recovering
            || self.isr.contains(&node)
            || !self.may_join_isr(node)
        {
            return None;
        }
        let mut isr = self.isr.clone();
        isr.push(node);
        Some(self.propose(in_order(&self.replicas, &isr), IsrCause::CaughtUp(node)))
    }

    /// A replica may join the ISR once it has all records committed by this leader and earlier ones.
    fn may_join_isr(&self, node: NodeId) -> bool {
        self.followers.get(&node).is_some_and(|progress| {
            progress.is_eligible()
                && !self.keeps_out(progress)
                && progress
                    .log_end_offset
                    .is_some_and(|end| end >= self.high_watermark && end >= self.epoch_start_offset)
        })
    }

    fn shrink(&mut self, now: MonotonicMs) -> Option<IsrProposal> {
        let lagging: Vec<NodeId> =
            self.isr.iter().copied().filter(|node| self.is_lagging(now, *node)).collect();
        if lagging.is_empty() {
            return None;
        }
        let isr = self.isr.iter().copied().filter(|node| !lagging.contains(node)).collect();
        Some(self.propose(isr, IsrCause::Lagging(lagging)))
    }

    fn is_lagging(&self, now: MonotonicMs, node: NodeId) -> bool {
        let Some(progress) = self.followers.get(&node) else { return false };
        progress.log_end_offset != Some(self.log_end_offset)
            && progress.caught_up_at.is_none_or(|at| now.since_ms(at) > self.settings.lag_ms_max)
    }

    /// Proposes to end the recovery, or to clear the ELR once the ISR meets the minimum. No replica joins the ISR until
    /// the metadata log has the former, and the high watermark does not advance until it has the latter.
    fn propose_if_due(&mut self) -> Option<IsrProposal> {
        if self.is_recovering && self.pending.is_none() {
            return Some(self.propose(self.isr.clone(), IsrCause::Recovered));
        }
        let is_due = self.pending.is_none() && !self.elr.is_empty() && self.has_enough_in_sync();
        is_due.then(|| self.propose(self.isr.clone(), IsrCause::EnoughInSync))
    }

    /// The eligible leader replicas that go with a new ISR (KIP-966).
    fn elr_after(&self, isr: &[NodeId]) -> Vec<NodeId> {
        if self.min_insync() <= isr.len() {
            return Vec::new();
        }
        let holds = |node: &NodeId| self.isr.contains(node) || self.elr.contains(node);
        self.replicas.iter().copied().filter(|node| holds(node) && !isr.contains(node)).collect()
    }

    fn propose(&mut self, isr: Vec<NodeId>, cause: IsrCause) -> IsrProposal {
        let is_valid = isr.contains(&self.node) && isr.iter().all(|node| self.replicas.contains(node));
        invariant!("META-3", is_valid, "the ISR {isr:?} is proposed in {self:?}");
        let broker_epochs = isr
            .iter()
            .map(|node| self.followers.get(node).and_then(|progress| progress.broker_epoch))
            .collect();
        let proposal = IsrProposal {
            elr: self.elr_after(&isr),
            isr,
            broker_epochs,
            leader_epoch: self.epoch,
            partition_epoch: self.partition_epoch,
            cause,
        };
        self.pending = Some(proposal.clone());
        proposal
    }

    /// Advances the high watermark as far as possible.
    fn advance_high_watermark(&mut self, now: MonotonicMs) -> Effects {
        // KIP-966: members of the ELR have only the records that were committed when they left the ISR.
        if !self.has_enough_in_sync() || !self.elr.is_empty() {
            return Effects::default();
        }
        let lag_ms_max = self.settings.lag_ms_max;
        let committed = self
            .followers
            .iter()
            .filter(|(node, progress)| {
                let is_member = self.isr.contains(node)
                    || self.pending.as_ref().is_some_and(|pending| pending.isr.contains(node));
                // Wait for a replica that is about to join the ISR. Otherwise it could never catch up with a busy
                // leader.
                let is_close = progress.is_eligible()
                    && !self.keeps_out(progress)
                    && (progress.log_end_offset == Some(self.log_end_offset)
                        || progress.caught_up_at.is_some_and(|at| now.since_ms(at) <= lag_ms_max));
                is_member || is_close
            })
            .map(|(_, progress)| progress.log_end_offset.unwrap_or(Offset::ZERO))
            .fold(self.log_end_offset, Offset::min);
        if committed <= self.high_watermark {
            return Effects::default();
        }
        self.commit(committed)
    }

    /// The only place that changes the high watermark.
    fn commit(&mut self, offset: Offset) -> Effects {
        invariant!(
            "REPL-1",
            self.high_watermark < offset,
            "the high watermark falls to {offset} in {self:?}"
        );
        let has_records = |node: &NodeId| {
            self.followers.get(node).is_none_or(|it| offset <= it.log_end_offset.unwrap_or(Offset::ZERO))
        };
        let mut maximal_isr = self.isr.iter().chain(self.pending.iter().flat_map(|it| &it.isr));
        let is_replicated = offset <= self.log_end_offset && maximal_isr.all(has_records);
        invariant!(
            "REPL-2",
            is_replicated && self.elr.is_empty(),
            "offset {offset} is committed in {self:?}"
        );
        self.high_watermark = offset;
        Effects { high_watermark: Some(offset), propose: None }
    }
}

/// The replicas that are among `nodes`, in the order of the assignment.
fn in_order(replicas: &[NodeId], nodes: &[NodeId]) -> Vec<NodeId> {
    replicas.iter().copied().filter(|replica| nodes.contains(replica)).collect()
}

#[cfg(test)]
mod tests;
