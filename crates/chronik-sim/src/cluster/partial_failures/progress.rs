//! Checks that writes resume while a partial failure lasts, and that the standings that it causes end (LEAD-3 to LEAD-5).

use chronik_metadata::{MetadataImage, MetadataLog as _, Standing};
use chronik_protocol::messages::AlterPartitionReassignmentsRequest;
use chronik_protocol::messages::alter_partition_reassignments_request::{
    ReassignablePartition, ReassignableTopic,
};
use chronik_types::{NodeId, PartitionIndex};

use super::{DELAY_MS, Failure, LOOKUP_MS};
use crate::cluster::checkers::Rule;
use crate::cluster::effects::{node_id, position};
use crate::cluster::probe::{Probe, TOPIC};
use crate::cluster::world::World;

/// How long the first failure lasts, unless it is a slow node.
const FAILURE_MS: u64 = 8_000;
/// A slow node also takes longer to hand over. Its failure ends once writes are steady.
const SLOW_MS_MAX: u64 = 20_000;
/// How long a node may settle after the restarts that age a cluster. It is not blamed meanwhile.
const SETTLING_MS_MAX: u64 = 11_000;
/// Writes that succeed earlier prove nothing, because leases and sessions have not expired yet.
const ONSET_MS: u64 = 2_000;
/// The time within which each write must be acknowledged. It is below the delays of a slow node.
const WRITE_MS: u64 = 400;
/// The number of such writes in a row, which covers a cycle of a slow process.
const WRITE_COUNT: u64 = 3;
/// The longest that a standing outlasts its cause, in periods.
const STANDING_PERIODS_MAX: u64 = 35;

impl World {
    /// Runs one partial failure without other faults. Returns whether the history should continue.
    pub(in crate::cluster) fn survive_partial_failure(&mut self) -> bool {
        self.run_while(SETTLING_MS_MAX, |world| {
            world.leader()?.broker.controller.preferences().settling.keys().next().map(ToString::to_string)
        });
        let (failure, node) = self.draw_failure();
        let can_only_lead = matches!(failure, Failure::NoOutgoing | Failure::LargeReceived);
        if can_only_lead && self.plan.admin.reassigns {
            self.drop_spare_replicas(node);
        }
        let Some(before) = self.newest_image().filter(|_| node < self.plan.bootstrap_count) else {
            return true;
        };
        let voters = self.leader().map_or_default(|leader| leader.handle.quorum().voters);
        let affected = self.affected_by(failure, node);
        let spared_count =
            |nodes: &[NodeId]| nodes.iter().filter(|it| !affected.contains(&position(**it))).count();
        let is_everywhere = matches!(failure, Failure::NoQuorum | Failure::SlowLookups);
        let min_insync = usize::from(self.plan.min_insync.unsigned_abs());
        // The admin client's reassignments can leave a partition without a spare replica.
        let is_writable = |world: &Self, index: PartitionIndex| {
            let state = |image: &MetadataImage| image.topic(TOPIC)?.partition(index).cloned();
            let Some((then, now)) = state(&before).zip(world.newest_image().and_then(|it| state(&it))) else {
                return false;
            };
            let is_unchanged = then.replicas == now.replicas && then.moving.is_none() && now.moving.is_none();
            // A dead path costs either of its ends.
            let has_spare = min_insync <= spared_count(&then.isr).min(then.isr.len().saturating_sub(1))
                && voters.len() < 2 * spared_count(&voters);
            // Without a quorum, a replica that has just missed an election or the topic's creation never learns of it.
            let has_missed_election = |replica: &NodeId| {
                let image = world.nodes[position(*replica)].process.as_ref().map(|it| it.handle.image());
                image.is_some_and(|it| state(&it).is_none_or(|own| own.leader_epoch < now.leader_epoch))
            };
            if failure == Failure::NoQuorum && now.replicas.iter().any(has_missed_election) {
                return false;
            }
            // LEAD-5: it works as it is, so nothing may move it away.
            let is_unaffected = can_only_lead && then.leader == Some(node_id(node));
            is_unchanged
                && then.isr.len() == then.replicas.len()
                && (is_everywhere || has_spare || is_unaffected)
        };
        let is_slow = matches!(failure, Failure::SlowProcess | Failure::SlowNetwork);
        // After a handover, a follower opens two connections in turn.
        let reconnecting_ms = if failure == Failure::SlowLookups { 2 * LOOKUP_MS } else { 0 };
        let end_ms = self.now_ms + if is_slow { SLOW_MS_MAX } else { FAILURE_MS + reconnecting_ms };
        self.begin_failure(failure, node, end_ms - self.now_ms);
        self.run_until(self.now_ms + ONSET_MS);
        // With a lag limit below two fetches, the ISRs change faster than a handover can be committed.
        let fetch_ms = 2 * DELAY_MS + u64::from(self.plan.replica_wait_ms.unsigned_abs());
        let has_stable_isrs = failure != Failure::SlowNetwork || 2 * fetch_ms <= self.plan.replica_lag_ms;
        if let Err(index) = self.wait_for_writes(end_ms, is_writable)
            && has_stable_isrs
        {
            let text =
                format!("{TOPIC}-{index} took no steady writes during {failure:?} at node {}", node + 1);
            self.checkers.report(Rule::Leadership, text);
        }
        if is_slow {
            self.partial_failures.until_ms = self.now_ms;
            self.network.end_delays();
        }
        self.checkers.is_ok()
    }

    /// Reassigns a partition that `node` leads to as few replicas as its writes need.
    fn drop_spare_replicas(&mut self, node: usize) {
        let (image, id) = (self.newest_image(), node_id(node));
        let mut all = image.iter().filter_map(|it| it.topic(TOPIC)).flat_map(|topic| topic.partitions());
        let Some((index, state)) = all.find(|(_, it)| it.leader == Some(id) && it.moving.is_none()) else {
            return;
        };
        let followers = state.replicas.iter().copied().filter(|other| *other != id);
        let target: Vec<_> =
            [id].into_iter().chain(followers).take(self.plan.min_insync.unsigned_abs().into()).collect();
        self.reassign(index, &target);
        self.run_until(self.now_ms + ONSET_MS);
    }

    pub(super) fn reassign(&mut self, index: PartitionIndex, target: &[NodeId]) {
        self.checkers.reassignment_in_doubt((TOPIC.to_owned(), index), Some(target.to_vec()));
        let replicas = Some(target.iter().map(|node| node.get()).collect());
        let partitions = vec![ReassignablePartition { partition_index: index.get(), replicas }];
        let topics = vec![ReassignableTopic { name: TOPIC.to_owned(), partitions }];
        let request = AlterPartitionReassignmentsRequest { timeout_ms: 5_000, topics, ..Default::default() };
        self.submit(self.leader().map(|it| it.incarnation.node), 0, &request);
    }

    /// Writes until all selected partitions acknowledge steadily, and returns when that began. Otherwise returns the
    /// partition that failed last before `end_ms`.
    pub(super) fn wait_for_writes(
        &mut self,
        end_ms: u64,
        is_selected: impl Fn(&Self, PartitionIndex) -> bool,
    ) -> Result<u64, PartitionIndex> {
        let image = self.newest_image();
        let partitions =
            image.iter().filter_map(|image| image.topic(TOPIC)).flat_map(|topic| topic.partitions());
        let indexes: Vec<_> = partitions.map(|(index, _)| index).collect();
        let (mut since_ms, mut failed) = (self.now_ms, PartitionIndex(0));
        while self.now_ms < since_ms + WRITE_COUNT * WRITE_MS {
            let probes: Vec<_> = indexes.iter().map(|index| Probe::new(*index)).collect();
            for probe in &probes {
                probe.send(self);
            }
            if end_ms < self.now_ms + WRITE_MS || !self.run_until(self.now_ms + WRITE_MS) {
                return Err(failed);
            }
            if let Some(probe) =
                probes.iter().find(|it| it.acknowledged_ms.lock().is_empty() && is_selected(self, it.index))
            {
                (since_ms, failed) = (self.now_ms, probe.index);
                self.trace.record(format_args!("{since_ms} {TOPIC}-{failed} took no write in {WRITE_MS} ms"));
            }
        }
        Ok(since_ms)
    }

    /// LEAD-3. A node that leaves the cluster may make the degraded ones a majority, so departed nodes count.
    pub(in crate::cluster) fn check_degraded_nodes(&mut self, image: &MetadataImage) {
        let degraded = image.brokers().filter(|it| it.automatic_standing() == Standing::Degraded);
        let racks: Vec<_> = degraded.map(|broker| self.plan.rack_of(position(broker.id))).collect();
        let is_one_rack = racks.windows(2).all(|pair| pair[0].is_some() && pair[0] == pair[1]);
        if !racks.is_empty() && (self.plan.node_count <= 2 * racks.len() || !is_one_rack) {
            self.checkers.report(Rule::Leadership, format!("the degraded nodes have the racks {racks:?}"));
        }
    }

    /// Describes a node that is unstable or degraded.
    pub(in crate::cluster) fn impaired_node(&self) -> Option<String> {
        let image = self.newest_image()?;
        let broker = image.brokers().find(|broker| broker.impairment.is_some())?;
        Some(format!("after the faults ended, node {} still has {:?}", broker.id, broker.impairment))
    }

    /// LEAD-4. Returns whether the history should continue.
    pub(in crate::cluster) fn wait_for_standings(&mut self) -> bool {
        // A path is judged by its last ten probes.
        let within_ms =
            STANDING_PERIODS_MAX * self.plan.standing_period_ms + 20 * self.plan.probe_interval_ms;
        if let Some(text) = self.run_while(within_ms, Self::impaired_node) {
            self.checkers.report(Rule::Leadership, text);
        }
        self.checkers.is_ok()
    }
}
