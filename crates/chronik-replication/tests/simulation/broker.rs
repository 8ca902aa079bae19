//! A simulated broker that drives the code under test as leader and follower, like the real broker's partitions do.

use chronik_replication::follower::{EpochEnd, LeaderResponse, LocalLog, Step, high_watermark, next_step};
use chronik_replication::{Effects, FollowerFetch, IsrProposal, Leader, LeaderPartitionState};
use chronik_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonotonicMs, NodeId, Offset, PartitionEpoch};

use crate::checks::ObservedProgress;
use crate::mutation::Mutation;
use crate::network::{Fetch, Message};
use crate::world::World;

/// The maximum number of records in one fetch response.
const RECORDS_PER_RESPONSE_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) epoch: i32,
    pub(crate) value: u64,
    pub(crate) appended_at: u64,
}

pub(crate) struct Waiting {
    offset: i64,
    value: u64,
}

#[derive(Default)]
pub(crate) struct Node {
    pub(crate) is_up: bool,
    pub(crate) log: Vec<Entry>,
    /// The number of records that survive a power loss.
    pub(crate) synced: usize,
    pub(crate) hw: i64,
    pub(crate) truncations: u64,
    pub(crate) deleted_logs: u64,
    pub(crate) image_version: usize,
    pub(crate) broker_epoch: i64,
    pub(crate) leader: Option<Leader>,
    pub(crate) observed: ObservedProgress,
    /// The leader accepts no records before this time.
    pub(crate) held_until: u64,
    pub(crate) follows: Option<(i32, i32)>,
    pub(crate) waiting: Vec<Waiting>,
    pub(crate) proposed: Option<PartitionEpoch>,
}

impl Node {
    /// A deposed leader fails its waiting producers.
    pub(crate) fn resign(&mut self) {
        self.leader = None;
        self.follows = None;
        self.waiting.clear();
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.log.truncate(len);
        self.synced = self.synced.min(len);
        self.hw = self.hw.min(self.log_end_offset().get());
    }
}

impl LocalLog for Node {
    fn log_end_offset(&self) -> Offset {
        Offset(i64::try_from(self.log.len()).expect("short"))
    }

    fn log_start_offset(&self) -> Offset {
        Offset(0)
    }

    fn epoch_end(&self, leader_epoch: LeaderEpoch) -> Option<EpochEnd> {
        let end = self.log.iter().take_while(|entry| entry.epoch <= leader_epoch.get()).count();
        let last = self.log[..end].last()?;
        Some(EpochEnd {
            leader_epoch: LeaderEpoch(last.epoch),
            end_offset: Offset(i64::try_from(end).expect("short")),
        })
    }

    fn last_record_epoch(&self) -> Option<LeaderEpoch> {
        self.log.last().map(|entry| LeaderEpoch(entry.epoch))
    }
}

impl World {
    pub(crate) fn catch_up_with_metadata(&mut self, id: i32) {
        let newest = self.images.len() - 1;
        let node = self.node(id);
        if node.is_up && node.image_version < newest {
            node.image_version += 1;
            self.take_role(id);
        }
    }

    /// Takes the role that the node's current metadata image assigns.
    pub(crate) fn take_role(&mut self, id: i32) {
        let node = self.nodes.get_mut(&id).expect("known");
        let image = &self.images[node.image_version];
        if image.leader == Some(id) {
            self.lead(id);
        } else if image.replicas.contains(&id) {
            let follows = image.leader.map(|leader| (leader, image.leader_epoch));
            if follows != node.follows && self.mutation == Mutation::TruncateToHighWatermark {
                node.truncate(usize::try_from(node.hw).expect("small"));
            }
            node.resign();
            node.follows = follows;
            let is_leaving =
                image.reassignment.as_ref().is_some_and(|reassignment| !reassignment.target.contains(&id));
            if is_leaving && self.mutation == Mutation::DeleteBeforeFinish {
                self.delete_log(id);
            }
        } else {
            node.resign();
            self.delete_log(id);
        }
    }

    fn delete_log(&mut self, id: i32) {
        let node = self.node(id);
        if !node.log.is_empty() {
            node.truncate(0);
            node.deleted_logs += 1;
            self.tally.deleted_logs += 1;
            self.trace_line(format_args!("node {id} deletes its log"));
        }
    }

    /// Becomes the leader, or applies a change within the leader epoch.
    fn lead(&mut self, id: i32) {
        let now = MonotonicMs(self.now);
        let node = self.nodes.get_mut(&id).expect("known");
        let image = &self.images[node.image_version];
        let membership = |node: NodeId| image.live.get(&node.get()).copied().map(BrokerEpoch);
        let ids = |nodes: &[i32]| nodes.iter().copied().map(NodeId).collect();
        let term = LeaderPartitionState {
            replicas: ids(&image.replicas),
            isr: ids(&image.isr),
            elr: ids(&image.elr),
            in_initial_sync: if self.mutation == Mutation::CountInitialSyncs {
                Vec::new()
            } else {
                ids(&image.copying())
            },
            is_recovering: false,
            leader_epoch: LeaderEpoch(image.leader_epoch),
            partition_epoch: PartitionEpoch(image.partition_epoch),
        };
        let mut effects = match &mut node.leader {
            Some(leader) if leader.leader_epoch() == term.leader_epoch => {
                vec![leader.on_partition_change(now, &term), leader.on_membership_change(now, &membership)]
            }
            Some(_) | None => {
                let (end, hw) = (node.log_end_offset(), Offset(node.hw));
                node.resign();
                node.observed = ObservedProgress::default();
                let leader = Leader::new(now, NodeId(id), &term, &membership, end, hw, self.settings);
                vec![node.leader.insert(leader).on_append(now, end)]
            }
        };
        effects.push(node.leader.as_mut().expect("it leads").configure(now, self.settings));
        node.observed.image(image);
        for effects in effects {
            self.apply_effects(id, effects);
        }
        self.check_initial_syncs(id);
    }

    /// Carries out the effects of a leader event.
    fn apply_effects(&mut self, id: i32, effects: Effects) {
        if let Some(hw) = effects.high_watermark {
            self.advance(id, hw.get());
        }
        if let Some(proposal) = effects.propose {
            self.trace_line(format_args!("node {id} proposes {proposal:?}"));
            self.node(id).proposed = Some(proposal.partition_epoch);
            self.network.push(Message::Propose { from: id, proposal });
        }
    }

    fn advance(&mut self, id: i32, hw: i64) {
        let node = self.node(id);
        let from = node.hw;
        if hw < from {
            self.violate(format!("REPL-1: the high watermark of leader {id} goes back from {from} to {hw}"));
            return;
        }
        node.hw = hw;
        let below: Vec<(usize, Entry)> = (from..hw)
            .filter_map(|offset| usize::try_from(offset).ok())
            .filter_map(|offset| Some((offset, *node.log.get(offset)?)))
            .collect();
        let enough = node.leader.as_ref().is_some_and(Leader::has_enough_in_sync);
        let waiting = std::mem::take(&mut node.waiting);
        let (done, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|waiting| waiting.offset < hw);
        node.waiting = rest;
        self.trace_line(format_args!("node {id} high watermark {hw}"));
        for (offset, entry) in below {
            match self.committed.get(offset) {
                None => self.committed.push(entry),
                Some(known) if *known == entry => {}
                Some(known) => {
                    self.violate(format!(
                        "REPL-3: offset {offset} was committed as {known:?} and as {entry:?}"
                    ));
                }
            }
        }
        // `min.insync.replicas` is checked again when the records are committed, not only before the append.
        for Waiting { offset, value } in done.into_iter().filter(|_| enough) {
            self.tally.acknowledged += 1;
            if let Some(other) = self.acknowledged.insert(offset, value) {
                self.violate(format!("REPL-5: offset {offset} was acknowledged as {other} and as {value}"));
            }
        }
    }

    pub(crate) fn produce(&mut self, id: i32) {
        let (now, value) = (self.now, self.next_value);
        let node = self.node(id);
        let offset = node.log_end_offset().get();
        let is_held = now < node.held_until;
        let Some(leader) = node.leader.as_mut().filter(|leader| !is_held && leader.has_enough_in_sync())
        else {
            return;
        };
        node.log.push(Entry { epoch: leader.leader_epoch().get(), value, appended_at: now });
        node.waiting.push(Waiting { offset, value });
        let mut effects = leader.on_append(MonotonicMs(now), Offset(offset + 1));
        self.next_value += 1;
        if self.mutation == Mutation::CommitAlone {
            effects.high_watermark = Some(Offset(offset + 1));
        }
        self.apply_effects(id, effects);
        self.check_initial_syncs(id);
    }

    pub(crate) fn check_isr(&mut self, id: i32) {
        let (now, mutation) = (MonotonicMs(self.now), self.mutation);
        let node = self.node(id);
        let Some(leader) = &mut node.leader else { return };
        // Retry a proposal that has no response.
        let again = node.proposed.and_then(|epoch| leader.proposal_to_retry(epoch));
        let mut effects = leader.check(now);
        if let Some(again) = again {
            if mutation == Mutation::ForgetProposals {
                let refused = leader.on_proposal_rejected(now, again.partition_epoch);
                effects.high_watermark = refused.high_watermark.or(effects.high_watermark);
            } else {
                effects.propose = Some(again);
            }
        }
        self.apply_effects(id, effects);
        self.check_initial_syncs(id);
    }

    /// `MetadataLog::propose` responds once, so a rejection never applies to a later proposal with the same partition
    /// epoch.
    pub(crate) fn on_rejection(&mut self, id: i32, proposal: &IsrProposal) {
        let now = MonotonicMs(self.now);
        let Some(leader) = &mut self.node(id).leader else { return };
        if leader.proposal_to_retry(proposal.partition_epoch).as_ref() == Some(proposal) {
            let effects = leader.on_proposal_rejected(now, proposal.partition_epoch);
            self.trace_line(format_args!("the proposal of node {id} is rejected"));
            self.apply_effects(id, effects);
        }
    }

    pub(crate) fn serve(&mut self, fetch: Fetch) {
        let Fetch { from, to, leader_epoch, offset, last_epoch, broker_epoch, deleted_logs, .. } = fetch;
        let is_of_deleted_log = deleted_logs < self.nodes[&from].deleted_logs;
        let node = self.nodes.get_mut(&to).expect("known");
        if !node.is_up {
            return;
        }
        self.tally.fetches_of_deleted_logs += u64::from(is_of_deleted_log && node.leader.is_some());
        let end = node.log_end_offset().get();
        let ours = node.epoch_end(LeaderEpoch(last_epoch));
        let diverging = (last_epoch >= 0)
            .then(|| ours.unwrap_or(EpochEnd { leader_epoch: LeaderEpoch(-1), end_offset: Offset(0) }))
            .filter(|ours| ours.leader_epoch.get() != last_epoch || ours.end_offset.get() < offset);
        let mut response =
            LeaderResponse { error: ErrorCode::None, log_start_offset: Offset(0), diverging: None };
        let mut records = Vec::new();
        match node.leader.as_mut().filter(|leader| leader.leader_epoch() == LeaderEpoch(leader_epoch)) {
            None => response.error = ErrorCode::NotLeaderOrFollower,
            Some(leader) if leader.replica(NodeId(from)).is_none() => {
                response.error = ErrorCode::UnknownLeaderEpoch;
            }
            Some(_) if diverging.is_some() => response.diverging = diverging,
            Some(_) if offset > end => response.error = ErrorCode::OffsetOutOfRange,
            Some(leader) => {
                let start = usize::try_from(offset).expect("small");
                records = node.log[start..].iter().take(RECORDS_PER_RESPONSE_MAX).copied().collect();
                let broker_epoch =
                    (self.mutation != Mutation::IgnoreBrokerEpochs).then_some(BrokerEpoch(broker_epoch));
                let fetch = FollowerFetch {
                    node: NodeId(from),
                    broker_epoch,
                    fetch_offset: Offset(offset),
                    log_start_offset: Offset(0),
                };
                let effects = leader.on_fetch(MonotonicMs(self.now), fetch);
                node.observed.fetch(from, offset);
                self.apply_effects(to, effects);
            }
        }
        let leaders_hw = self.nodes[&to].hw;
        self.network.push(Message::Response { fetch, response, records, leaders_hw });
    }

    pub(crate) fn fetch(&mut self, id: i32) {
        let node = &self.nodes[&id];
        let Some((leader, leader_epoch)) = node.follows else { return };
        self.network.push(Message::Fetch(Fetch {
            from: id,
            to: leader,
            leader_epoch,
            offset: node.log_end_offset().get(),
            last_epoch: node.log.last().map_or(-1, |entry| entry.epoch),
            broker_epoch: node.broker_epoch,
            truncations: node.truncations,
            deleted_logs: node.deleted_logs,
        }));
    }

    pub(crate) fn on_response(
        &mut self,
        fetch: Fetch,
        response: &LeaderResponse,
        records: Vec<Entry>,
        leaders_hw: i64,
    ) {
        let id = fetch.from;
        let node = self.node(id);
        // `Fetcher` has one request in flight, so no response outlives a crash or a truncation caused by another
        // response.
        if node.follows.is_none_or(|(_, epoch)| epoch != fetch.leader_epoch)
            || fetch.truncations != node.truncations
        {
            return;
        }
        match next_step(node, Offset(fetch.offset), response) {
            Step::Append => {
                node.log.extend(records);
                let hw = high_watermark(Offset(leaders_hw), node.log_end_offset()).get();
                if hw > node.hw {
                    self.advance(id, hw);
                }
            }
            Step::TruncateTo(offset) | Step::StartAt(offset) => {
                node.truncations += 1;
                node.truncate(usize::try_from(offset.get()).expect("small"));
                self.trace_line(format_args!("node {id} truncates to {offset}"));
            }
            Step::Wait { .. } => {}
        }
    }
}
