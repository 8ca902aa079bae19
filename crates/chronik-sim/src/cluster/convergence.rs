//! The phases of a history, and the checks that the cluster converges after the faults end.

use std::sync::Arc;

use chronik_controller::balance::{BalanceInput, NodeReports};
use chronik_history::{Operation, Outcome};
use chronik_log::Log;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_types::TopicPartition;

use super::broken_disk;
use super::checkers::{PartitionKey, Rule};
use super::clients::{Client, GROUP, OUTPUT_TOPIC, OWNED_PARTITIONS, POLITE_TIMEOUT_MS, Producer};
use super::effects::position;
use super::node::Node;
use super::planted_bugs::PlantedBug;
use super::remote::Disaster;
use super::world::World;

/// The time limit for the cluster to start and create its topics.
pub(super) const SET_UP_MS_MAX: u64 = 15_000;
/// The time limit for a restore, during which the bucket has faults.
const RESTORE_MS_MAX: u64 = 600_000;
/// The time limit for convergence after the faults end. A broker that was offline for long regains its leaderships ten
/// seconds after it returns.
pub(super) const CONVERGENCE_MS_MAX: u64 = 15_000;
/// The extra time for producers whose leader waits for earlier batches that will never arrive. This happens if their
/// records were deleted and a power loss destroyed the brokers' producer state (ADR 14). The wait lasts a minute from
/// the last election, which may be that of the preferred leader.
const EARLIER_BATCHES_MS_MAX: u64 = 60_000 + CONVERGENCE_MS_MAX;
/// The time in which a write or a commit must succeed after the faults, with its retries and that wait.
const DEADLINE_MS: u64 = CONVERGENCE_MS_MAX + EARLIER_BATCHES_MS_MAX;

/// The extra time for the quorum to reach its intended voters. A node must be active for ten seconds before it votes.
const QUORUM_MS_MAX: u64 = 30_000;

/// The time limit for decommissioning a node. Its replacement as a voter must first be active for ten seconds.
const REMOVAL_MS_MAX: u64 = 40_000;

/// The time limit for the share group to finish its backlog, which passes through a small window.
const SHARE_BACKLOG_MS_MAX: u64 = 600_000;
/// How often the share group must advance meanwhile.
const SHARE_PROGRESS_MS: u64 = 2_000;
/// The same if it reads through a cache of one block. Each reader that has left pins its block for five seconds (ADR 61).
const PINNED_PROGRESS_MS: u64 = 15_000;

impl World {
    /// Runs the whole history, and checks the clients' calls.
    pub(super) fn run(&mut self) {
        self.run_phases();
        self.checkers.check_history();
    }

    fn run_phases(&mut self) {
        let set_up_ms = if self.plan.is_restored() { RESTORE_MS_MAX } else { SET_UP_MS_MAX };
        if !self.wait_until(set_up_ms, "the cluster did not start", Self::not_started)
            || self.plan.is_old && !self.grow_old()
            || self.plan.checks_liveness && !self.pause_applications()
        {
            return;
        }
        self.checkers.check_restored();
        if self.plan.has_partial_failures && !self.survive_partial_failure() {
            return;
        }
        self.begin_faults();
        let load_ms = self.plan.load_ms;
        let disaster = self.plan.remote.as_ref().and_then(|remote| remote.disaster);
        if !self.run_until(self.now_ms + load_ms) || disaster == Some(Disaster::UnderLoad) {
            return;
        }
        self.heal();
        self.clients.iter_mut().for_each(Client::finish);
        if !self.elect_if_offline()
            || !self.finish_operating()
            || self.plan.checks_liveness && !self.check_liveness()
        {
            return;
        }
        if !self.wait_until(REMOVAL_MS_MAX, "after the faults ended", Self::not_removed) {
            return;
        }
        if !self.converge() {
            return;
        }
        if self.plan.deletes_files {
            // The replica is about to fetch its log again, which would hide a difference.
            self.checkers.replicas(&self.nodes);
            if !(self.read_everything(false) && self.delete_from_last_in_sync_replica() && self.converge()) {
                return;
            }
        }
        if let Some(bug) = self.bug {
            broken_disk::corrupt_logs(&self.nodes[0].disk, bug);
            let last = self.nodes.last().and_then(|node| node.process.as_ref());
            if bug == PlantedBug::AdvanceLogStarts
                && let Some(process) = last
            {
                for log in process.logs.logs() {
                    drop(log.delete_records(log.high_watermark()));
                }
            }
        }
        self.checkers.replicas(&self.nodes);
        let images: Vec<_> =
            self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.handle.image())).collect();
        if images.windows(2).any(|pair| *pair[0] != *pair[1]) {
            self.checkers.report(
                Rule::Images,
                "two nodes applied the same entries, but their images differ".to_owned(),
            );
        }
        if let Some(image) = images.first() {
            self.checkers.final_targets(image, self.plan.balances_soon);
        }
        if let Some(text) = images.first().and_then(|image| second_plan(image)) {
            self.checkers.report(Rule::Convergence, text);
        }
        self.are_clients_stopped = true;
        self.check_registry();
        self.check_restored_offsets();
        self.check_undeleted_offsets();
        if self.read_everything(true) {
            self.check_losses();
        }
        self.give_up_object();
        self.wait_for_remote_storage();
        self.wait_for_tables();
    }

    /// Checks that no record is lost silently, once the replicas have compared what they have set aside, and that no loss
    /// is reported inside the budget.
    fn check_losses(&mut self) {
        let find = |world: &Self| world.checkers.find_silent_loss(&world.nodes);
        let false_report = self.checkers.find_reported_loss().filter(|_| self.counts.budget.beyond == 0);
        if let Some(text) = false_report.or_else(|| self.run_while(CONVERGENCE_MS_MAX, find)) {
            self.checkers.report(Rule::Survivors, text);
        }
    }

    /// Waits until the nodes and the clients have caught up. Returns whether the history should continue.
    fn converge(&mut self) -> bool {
        let except_blocked = |world: &Self| world.not_converged(Producer::is_idle_or_blocked);
        let all = |world: &Self| world.not_converged(Producer::is_idle);
        // A path is judged by its last ten probes, so a standing may still begin after the faults.
        let unless_impaired =
            |world: &Self| except_blocked(world).filter(|_| world.impaired_node().is_none());
        let has_settled = self.run_while_share_group_advances()
            && self.run_while_consumers_advance()
            && self.wait_for_standings();
        self.checkers.record(self.now_ms, Outcome::Success, Operation::Deadline(DEADLINE_MS));
        let has_converged = has_settled
            && self.wait_until(CONVERGENCE_MS_MAX, "after the faults ended", unless_impaired)
            && self.wait_for_standings()
            && self.wait_until(CONVERGENCE_MS_MAX, "after the faults ended", except_blocked)
            && self.wait_until(QUORUM_MS_MAX, "after the faults ended", Self::quorum_mismatch);
        let has_converged = has_converged
            && self.wait_until(EARLIER_BATCHES_MS_MAX, "after producers waited for earlier batches", all);
        if !has_converged || self.plan.shares.is_none() {
            return has_converged;
        }
        if let Some(text) = self.run_while(CONVERGENCE_MS_MAX, Self::share_backlog) {
            self.checkers.report(Rule::ShareProgress, text);
        }
        self.checkers.is_ok() && self.wait_until(CONVERGENCE_MS_MAX, "after the share group finished", all)
    }

    /// Runs until `missing` returns `None`, and reports a convergence violation if that takes too long. Returns whether
    /// the history should continue.
    pub(super) fn wait_until(
        &mut self,
        within_ms: u64,
        context: &str,
        missing: impl Fn(&Self) -> Option<String>,
    ) -> bool {
        let mut text = self.run_while(within_ms, &missing);
        // A coordinator that fails before it has written a member's departure leaves the group waiting for that session.
        if text.is_some() && self.checkers.is_ok() && self.may_wait_for_session() {
            text = self.run_while(POLITE_TIMEOUT_MS.unsigned_abs().into(), missing);
        }
        let Some(text) = text else { return true };
        self.checkers.report(Rule::Convergence, format!("{context}: {text} after {within_ms} ms"));
        // If only another rule is being checked, the history continues.
        self.checkers.is_ok()
    }

    /// Whether the classic group has long sessions, and is rebalancing or has a partition without an owner.
    fn may_wait_for_session(&self) -> bool {
        let is_assigned = self.checkers.owned_count(GROUP) == usize::from(OWNED_PARTITIONS);
        let generation = self.checkers.newest_generation(GROUP);
        self.clients.iter().any(|client| {
            matches!(client, Client::Member(it) if it.is_polite && !(is_assigned && it.has_converged(generation)))
        })
    }

    /// Runs until `missing` returns `None`, the time is up or a rule is violated. Returns the last result of `missing`.
    pub(super) fn run_while(
        &mut self,
        within_ms: u64,
        missing: impl Fn(&Self) -> Option<String>,
    ) -> Option<String> {
        let end_ms = self.now_ms + within_ms;
        loop {
            let text = missing(self)?;
            if end_ms <= self.now_ms || !self.run_until(self.now_ms + 50) {
                return Some(text);
            }
        }
    }

    /// Gives the share group time for its backlog, because the logs keep growing until it is done. If it is stuck, later
    /// checks report that or its cause. Returns whether the history should continue.
    fn run_while_share_group_advances(&mut self) -> bool {
        let progress_ms = if self.has_single_block_cache() { PINNED_PROGRESS_MS } else { SHARE_PROGRESS_MS };
        if self.plan.shares.is_some() {
            // Only the nodes that serve show a backlog.
            let is_starting = |node: &Node| node.serving().is_none() && !node.membership.is_gone();
            self.run_while(CONVERGENCE_MS_MAX, |world| world.nodes.iter().any(is_starting).then(String::new));
        }
        let end_ms = self.now_ms + SHARE_BACKLOG_MS_MAX;
        // Partitions take turns at a cache of one block, so any of them may advance.
        let watched_count = if self.has_single_block_cache() { usize::MAX } else { 1 };
        let backlogs = |world: &Self| world.share_backlogs().take(watched_count).collect::<Vec<_>>();
        while self.share_backlog().is_some() && self.now_ms < end_ms {
            let before = backlogs(self);
            self.run_while(progress_ms, Self::share_backlog);
            // The group may take as long to resume as any other client.
            let is_stuck = backlogs(self) == before && self.healed_at_ms + CONVERGENCE_MS_MAX <= self.now_ms;
            if is_stuck || !self.checkers.is_ok() {
                break;
            }
        }
        self.checkers.is_ok()
    }

    /// Whether readers that have not advanced since a time may still be waiting for a pinned block.
    pub(super) fn may_wait_for_cache(&self, since_ms: u64) -> bool {
        self.has_single_block_cache()
            && self.now_ms < since_ms + PINNED_PROGRESS_MS
            && self.not_converged(Producer::is_idle_or_blocked).is_some()
    }

    fn share_backlog(&self) -> Option<String> {
        self.share_backlogs().next()
    }

    /// Describes each log for which `DescribeShareGroupOffsets` does not report its end and a lag of 0.
    fn share_backlogs(&self) -> impl Iterator<Item = String> {
        let monitor = self.clients.iter().find_map(|client| match client {
            Client::ShareMonitor(monitor) => Some(monitor),
            _ => None,
        });
        let logs = self.nodes.iter().filter_map(Node::serving).flat_map(|process| process.logs.logs());
        let is_consumed = |log: &Arc<Log>| {
            let name = &*log.topic_partition().topic;
            (name.starts_with('t') || name == OUTPUT_TOPIC) && !self.checkers.is_deleted(log.topic_id())
        };
        logs.filter(is_consumed).filter_map(move |log| {
            let key =
                PartitionKey { topic: log.topic_id(), partition: log.topic_partition().partition.get() };
            let (offsets, end) = (monitor?.offsets(key), log.log_end_offset().get());
            (offsets != Some((end, 0))).then(|| {
                format!("{key} ends at {end}, but the share group's start offset and lag are {offsets:?}")
            })
        })
    }

    /// Writes the state of every node and log to the trace.
    pub(super) fn trace_state(&mut self) {
        for node in &self.nodes {
            let Some(process) = &node.process else {
                self.trace.record(format_args!("END node {} is not running", node.id));
                continue;
            };
            let quorum = process.handle.quorum();
            self.trace.record(format_args!(
                "END node {}, incarnation {}: serving {}, term {}, leader {:?}, applied {}, quorum lease {:?}",
                node.id,
                process.incarnation.number,
                node.serving().is_some(),
                quorum.term,
                quorum.leader,
                quorum.applied_index,
                chronik_metadata::MetadataLog::contact_until(&process.handle)
            ));
            for file in process.logs.set_aside_files() {
                self.trace.record(format_args!("END     {}", file.path().display()));
            }
            let image = process.handle.image();
            for topic in image.topics() {
                for (index, state) in topic.partitions() {
                    let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
                    if state.leader.is_none() {
                        let key = chronik_metadata::PartitionKey { topic_id: topic.id, index };
                        let fault = image.broker(node.id).and_then(|own| own.fault(key));
                        self.trace
                            .record(format_args!("END     {name} is offline; fault {fault:?}, {state:?}"));
                    }
                    let Some(log) = process.logs.get(&name) else { continue };
                    let producers: Vec<_> = log
                        .active_producers()
                        .iter()
                        .map(|producer| (producer.producer_id.get(), producer.last_sequence))
                        .collect();
                    self.trace.record(format_args!(
                        "END     {name} {}: {} to {} of {}, producers {producers:?}, leader {:?} in {}, isr {:?}, elr {:?}",
                        log.topic_id(),
                        log.log_start_offset(),
                        log.high_watermark(),
                        log.log_end_offset(),
                        state.leader,
                        state.leader_epoch,
                        state.isr,
                        state.elr
                    ));
                    if let Some(head) =
                        image.remote_head(chronik_metadata::PartitionKey { topic_id: topic.id, index })
                    {
                        self.trace.record(format_args!("END         {head:?}"));
                    }
                }
            }
        }
    }

    pub(super) fn not_serving(&self) -> Option<String> {
        let expected_count =
            if self.are_joining() { self.plan.node_count } else { self.plan.bootstrap_count };
        let mut nodes = self.nodes[..expected_count].iter();
        let node = nodes.find(|node| node.serving().is_none() && !node.membership.is_gone())?;
        Some(format!("node {} is not serving", node.id))
    }

    pub(super) fn not_started(&self) -> Option<String> {
        let is_set_up = self.clients.iter().all(|client| match client {
            Client::Admin(admin) => admin.is_idle(),
            _ => true,
        });
        self.not_serving().or_else(|| (!is_set_up).then(|| "topics are missing".to_owned()))
    }

    pub(super) fn not_converged(&self, is_done: impl Fn(&Producer) -> bool) -> Option<String> {
        if let Some(text) = self.not_started().or_else(|| self.stale_address()) {
            return Some(text);
        }
        let images: Vec<_> =
            self.nodes.iter().filter_map(|node| Some(node.process.as_ref()?.handle.image())).collect();
        let first = images.first()?;
        if images.iter().any(|image| image.applied_index() != first.applied_index()) {
            return Some("the metadata log is not applied everywhere".to_owned());
        }
        if let Some(broker) = first.brokers().find(|broker| broker.fenced) {
            return Some(format!("broker {} is fenced", broker.id));
        }
        for (number, client) in self.clients.iter().enumerate() {
            let is_idle = match client {
                Client::Producer(producer) => is_done(producer),
                Client::Committer(committer) => committer.is_idle(),
                Client::Member(member) => member.has_converged(self.checkers.newest_generation(GROUP)),
                Client::HeartbeatMember(member) => member.has_converged(&self.checkers, self.now_ms),
                Client::Transactor(transactor) => transactor.is_idle(),
                Client::Scanner(scanner) => scanner.is_idle(),
                Client::Registry(client) => client.is_idle(),
                Client::Admin(_)
                | Client::Consumer(_)
                | Client::ReadCommittedConsumer(_)
                | Client::ShareConsumer(_)
                | Client::ShareMonitor(_)
                | Client::Script(_) => true,
            };
            if !is_idle {
                return Some(format!("client {number} is waiting for responses"));
            }
        }
        let owned = self.checkers.owned_count(GROUP);
        if self.plan.member_count > 0 && owned != usize::from(OWNED_PARTITIONS) {
            return Some(format!("{owned} of {OWNED_PARTITIONS} partitions have an owner"));
        }
        let mut ends = Vec::new();
        for topic in first.topics() {
            for (index, state) in topic.partitions() {
                let name = TopicPartition { topic: Arc::clone(&topic.name), partition: index };
                if state.moving.is_some() {
                    return Some(format!("{name} is still being reassigned: {state:?}"));
                }
                // A log of an unknown topic is reported and kept, because nothing proves that this was deleted (ADR 61).
                let is_identified = |log: Arc<Log>| !log.is_unclaimed() || log.topic_id() == topic.id;
                let has_log = |node: &&Node| {
                    node.process.as_ref().is_some_and(|it| it.logs.get(&name).is_some_and(is_identified))
                };
                let others = self.nodes.iter().filter(|node| !state.replicas.contains(&node.id));
                if let Some(node) = others.clone().find(has_log) {
                    return Some(format!(
                        "{name} has the replicas {:?}, but node {} still has a log",
                        state.replicas, node.id
                    ));
                }
                if state.isr.len() < state.replicas.len() {
                    return Some(format!(
                        "{name} has the leader {:?} and the incomplete ISR {:?}",
                        state.leader, state.isr
                    ));
                }
                // A restored group rebalances until its old members expire, and keeps its coordinator meanwhile.
                let may_stay = self.plan.is_restored() && &*topic.name == "__consumer_offsets";
                if state.leader != state.replicas.first().copied() && !may_stay {
                    return Some(format!(
                        "{name} with the replicas {:?} is led by {:?}",
                        state.replicas, state.leader
                    ));
                }
                let logs: Vec<Option<Arc<Log>>> = state
                    .replicas
                    .iter()
                    .map(|id| self.nodes[position(*id)].process.as_ref()?.logs.get(&name))
                    .collect();
                let end = |log: &Option<Arc<Log>>| log.as_ref().map_or(0, |log| log.log_end_offset().get());
                let watermark =
                    |log: &Option<Arc<Log>>| log.as_ref().map_or(0, |log| log.high_watermark().get());
                let last = logs.first().map_or(0, end);
                if logs.iter().any(|log| end(log) != last || watermark(log) != last) {
                    let offsets: Vec<_> = logs.iter().map(|log| (watermark(log), end(log))).collect();
                    return Some(format!(
                        "the high watermarks and log end offsets of {name} are {offsets:?}"
                    ));
                }
                let key = PartitionKey { topic: topic.id, partition: index.get() };
                let positions = self.clients.iter().filter_map(|client| match client {
                    // A lost marker leaves a transaction open for minutes. The final reads wait for that.
                    Client::ReadCommittedConsumer(reader)
                        if &*topic.name == OUTPUT_TOPIC && self.checkers.is_guaranteed(key) =>
                    {
                        Some(reader.position(index.get()))
                    }
                    _ => None,
                });
                if let Some(position) = positions.into_iter().find(|position| *position < last) {
                    return Some(format!("the read_committed consumer of {name} is at {position} of {last}"));
                }
                if topic.name.starts_with('t') {
                    ends.push((key, last));
                }
            }
        }
        if let Some(text) = self.not_repaired() {
            return Some(text);
        } else if self.now_ms < self.missing.scrubbed_at_ms {
            return Some("a damaged file may not be scrubbed yet".to_owned());
        }
        for client in &self.clients {
            let Client::Consumer(consumer) = client else { continue };
            if let Some((key, end, position)) = consumer.behind(ends.iter().copied()) {
                return Some(format!("{key} is read up to {position} of {end}"));
            }
        }
        None
    }
}

/// Describes a move that the balancer would still plan after its first plan is applied, if there is one. The first plan
/// need not be empty: the balancer acts only on events, and tolerates any imbalance that operators and new topics have
/// caused since.
fn second_plan(image: &MetadataImage) -> Option<String> {
    let mut observed = BalanceInput::new(image, &NodeReports::default());
    for change in observed.plan().moves {
        let mut partitions = observed.partitions.iter_mut();
        if let Some(moved) = partitions.find(|it| (it.topic, it.index) == (change.topic, change.index)) {
            moved.replicas = change.target;
        }
    }
    observed.plan().moves.first().map(|change| format!("a second plan is not empty: {change:?}"))
}
