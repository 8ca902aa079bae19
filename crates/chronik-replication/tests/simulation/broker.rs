//! A broker as leader and as follower, around the code under test.

use chronik_replication::follower::{Answer, EpochEnd, OwnLog, Step, high_watermark, next_step};
use chronik_replication::{Effects, FollowerFetch, Leader, LeaderSettings, LeaderTerm};
use chronik_types::{BrokerEpoch, ErrorCode, LeaderEpoch, MonotonicMs, NodeId, Offset, PartitionEpoch};

use crate::mutation::Mutation;
use crate::network::Message;
use crate::world::{NODES, World};

pub(crate) const SETTINGS: LeaderSettings = LeaderSettings { min_insync: 2, lag_ms_max: 200 };

/// The most records that one answer carries.
pub(crate) const RECORDS_PER_ANSWER_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) epoch: i32,
    pub(crate) value: u64,
}

pub(crate) struct Waiting {
    pub(crate) offset: i64,
    pub(crate) value: u64,
}

pub(crate) struct Node {
    pub(crate) is_up: bool,
    pub(crate) log: Vec<Entry>,
    /// What a power loss leaves.
    pub(crate) synced: usize,
    pub(crate) hw: i64,
    pub(crate) image_version: usize,
    pub(crate) broker_epoch: i64,
    pub(crate) leader: Option<Leader>,
    pub(crate) follows: Option<(i32, i32)>,
    pub(crate) waiting: Vec<Waiting>,
    pub(crate) proposed: Option<PartitionEpoch>,
}

impl OwnLog for Node {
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
        let node = self.nodes.get_mut(&id).expect("known");
        if node.is_up && node.image_version < newest {
            node.image_version += 1;
            self.take_role(id);
        }
    }

    /// The node acts on the image that it has applied.
    pub(crate) fn take_role(&mut self, id: i32) {
        let now = MonotonicMs(self.now);
        let mutation = self.mutation;
        let node = self.nodes.get_mut(&id).expect("known");
        let image = &self.images[node.image_version];
        let live = image.live.clone();
        let membership = move |node: NodeId| live.get(&node.get()).copied().map(BrokerEpoch);
        let epoch = LeaderEpoch(image.leader_epoch);
        let isr: Vec<NodeId> = image.isr.iter().copied().map(NodeId).collect();
        let term = LeaderTerm {
            replicas: NODES.iter().copied().map(NodeId).collect(),
            isr,
            elr: Vec::new(),
            copying: Vec::new(),
            is_recovering: false,
            leader_epoch: epoch,
            partition_epoch: PartitionEpoch(image.partition_epoch),
        };
        let effects = if image.leader == Some(id) {
            match &mut node.leader {
                Some(leader) if leader.leader_epoch() == epoch => {
                    let mut effects = leader.changed(now, &term);
                    let more = leader.membership_changed(now, &membership);
                    effects.high_watermark = more.high_watermark.or(effects.high_watermark);
                    effects
                }
                Some(_) | None => {
                    let end = node.log_end_offset();
                    let hw = Offset(node.hw);
                    node.waiting.clear();
                    node.follows = None;
                    node.leader = Some(Leader::new(now, NodeId(id), &term, &membership, end, hw, SETTINGS));
                    Effects::default()
                }
            }
        } else {
            // KIP-101: waiters of a deposed leader are failed.
            node.leader = None;
            node.waiting.clear();
            let follows = image.leader.map(|leader| (leader, image.leader_epoch));
            if follows != node.follows && mutation == Mutation::TruncateToHighWatermark {
                node.log.truncate(usize::try_from(node.hw).expect("small"));
                node.synced = node.synced.min(node.log.len());
            }
            node.follows = follows;
            Effects::default()
        };
        self.follow_up(id, effects);
    }

    /// Does what a leader's event asks for.
    pub(crate) fn follow_up(&mut self, id: i32, effects: Effects) {
        if let Some(hw) = effects.high_watermark {
            self.advance(id, hw.get());
        }
        if let Some(proposal) = effects.propose {
            self.nodes.get_mut(&id).expect("known").proposed = Some(proposal.partition_epoch);
            self.network.push(Message::Propose { from: id, proposal });
        }
    }

    pub(crate) fn advance(&mut self, id: i32, hw: i64) {
        let node = self.nodes.get_mut(&id).expect("known");
        if hw < node.hw && node.leader.is_some() {
            let line =
                format!("REPL-1: the high watermark of leader {id} goes back from {} to {hw}", node.hw);
            self.violate(line);
            return;
        }
        let node = self.nodes.get_mut(&id).expect("known");
        let from = node.hw;
        node.hw = hw;
        let below: Vec<(i64, Entry)> = (from..hw)
            .filter_map(|offset| Some((offset, *node.log.get(usize::try_from(offset).ok()?)?)))
            .collect();
        let enough = node.leader.as_ref().is_some_and(Leader::has_enough_in_sync);
        let waiting = std::mem::take(&mut node.waiting);
        let (done, rest): (Vec<_>, Vec<_>) = waiting.into_iter().partition(|waiting| waiting.offset < hw);
        node.waiting = rest;
        self.note(&format!("node {id} high watermark {hw}"));
        for (offset, entry) in below {
            let known = *self.committed.entry(offset).or_insert(entry);
            if known != entry {
                self.violate(format!("REPL-3: offset {offset} was committed as {known:?} and as {entry:?}"));
            }
        }
        for Waiting { offset, value } in done {
            // Point 8: the minimum is looked at again when the records are there.
            if enough && let Some(other) = self.acknowledged.insert(offset, value) {
                self.violate(format!("REPL-5: offset {offset} was acknowledged as {other} and as {value}"));
            }
        }
    }

    pub(crate) fn produce(&mut self, id: i32) {
        let now = MonotonicMs(self.now);
        let value = self.next_value;
        let node = self.nodes.get_mut(&id).expect("known");
        let offset = i64::try_from(node.log.len()).expect("short");
        let Some(leader) = node.leader.as_mut().filter(|leader| node.is_up && leader.has_enough_in_sync())
        else {
            return;
        };
        self.next_value += 1;
        node.log.push(Entry { epoch: leader.leader_epoch().get(), value });
        node.waiting.push(Waiting { offset, value });
        let mut effects = leader.appended(now, Offset(offset + 1));
        if self.mutation == Mutation::CommitAlone {
            effects.high_watermark = Some(Offset(offset + 1));
        }
        self.follow_up(id, effects);
    }

    pub(crate) fn check_isr(&mut self, id: i32) {
        let now = MonotonicMs(self.now);
        let mutation = self.mutation;
        let node = self.nodes.get_mut(&id).expect("known");
        let proposed = node.proposed;
        let Some(leader) = node.leader.as_mut().filter(|_| node.is_up) else { return };
        // A proposal that nobody answered is made again.
        let again = proposed.and_then(|epoch| leader.again(epoch));
        let mut effects = leader.check(now);
        if let Some(again) = again {
            if mutation == Mutation::ForgetProposals {
                effects = leader.refused(now, again.partition_epoch);
            } else {
                effects.propose = Some(again);
            }
        }
        self.follow_up(id, effects);
    }

    pub(crate) fn serve(
        &mut self,
        from: i32,
        to: i32,
        leader_epoch: i32,
        offset: i64,
        last_epoch: i32,
        broker_epoch: i64,
    ) {
        let now = MonotonicMs(self.now);
        let mutation = self.mutation;
        let node = self.nodes.get_mut(&to).expect("known");
        if !node.is_up {
            return;
        }
        let end = i64::try_from(node.log.len()).expect("short");
        let is_current =
            node.leader.as_ref().is_some_and(|leader| leader.leader_epoch() == LeaderEpoch(leader_epoch));
        let refuse = |error| Answer { error, log_start_offset: Offset(0), diverging: None };
        if !is_current {
            let answer = refuse(ErrorCode::NotLeaderOrFollower);
            self.network.push(Message::Answer {
                to: from,
                leader_epoch,
                fetched_from: offset,
                answer,
                records: vec![],
                leaders_hw: -1,
            });
            return;
        }
        let ours = node.epoch_end(LeaderEpoch(last_epoch));
        let diverging = (last_epoch >= 0)
            .then(|| ours.unwrap_or(EpochEnd { leader_epoch: LeaderEpoch(-1), end_offset: Offset(0) }))
            .filter(|ours| ours.leader_epoch.get() != last_epoch || ours.end_offset.get() < offset);
        let mut answer = refuse(ErrorCode::None);
        let mut records = Vec::new();
        let mut effects = Effects::default();
        let leader = node.leader.as_mut().expect("it leads");
        if let Some(diverging) = diverging {
            answer.diverging = Some(diverging);
        } else if offset > end {
            answer.error = ErrorCode::OffsetOutOfRange;
        } else {
            let start = usize::try_from(offset).expect("small");
            records = node.log[start..].iter().take(RECORDS_PER_ANSWER_MAX).copied().collect();
            let broker_epoch =
                (mutation != Mutation::IgnoreBrokerEpochs).then_some(BrokerEpoch(broker_epoch));
            let fetch = FollowerFetch {
                node: NodeId(from),
                broker_epoch,
                fetch_offset: Offset(offset),
                log_start_offset: Offset(0),
            };
            effects = leader.fetched(now, fetch);
        }
        self.follow_up(to, effects);
        let leaders_hw = self.nodes[&to].hw;
        self.network.push(Message::Answer {
            to: from,
            leader_epoch,
            fetched_from: offset,
            answer,
            records,
            leaders_hw,
        });
    }

    pub(crate) fn fetch(&mut self, id: i32) {
        let node = &self.nodes[&id];
        let Some((leader, leader_epoch)) = node.follows.filter(|_| node.is_up) else { return };
        let message = Message::Fetch {
            from: id,
            to: leader,
            leader_epoch,
            offset: i64::try_from(node.log.len()).expect("short"),
            last_epoch: node.log.last().map_or(-1, |entry| entry.epoch),
            broker_epoch: node.broker_epoch,
        };
        self.network.push(message);
    }

    pub(crate) fn take_answer(
        &mut self,
        to: i32,
        leader_epoch: i32,
        fetched_from: i64,
        answer: &Answer,
        records: Vec<Entry>,
        leaders_hw: i64,
    ) {
        let node = self.nodes.get_mut(&to).expect("known");
        if !node.is_up || node.follows.is_none_or(|(_, epoch)| epoch != leader_epoch) {
            return;
        }
        match next_step(node, Offset(fetched_from), answer) {
            Step::Append => {
                node.log.extend(records);
                let end = node.log_end_offset();
                let hw = high_watermark(Offset(leaders_hw), end).get();
                if hw > node.hw {
                    self.advance(to, hw);
                }
            }
            Step::TruncateTo(offset) | Step::StartAt(offset) => {
                let end = usize::try_from(offset.get()).expect("small");
                node.log.truncate(end);
                node.synced = node.synced.min(end);
                node.hw = node.hw.min(offset.get());
                self.note(&format!("node {to} cut to {offset}"));
            }
            Step::Wait { .. } => {}
        }
    }
}
