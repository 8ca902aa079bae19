//! Moves partitions to their preferred leaders without losing records that were acknowledged with `acks=1`.
//!
//! Only a partition's current leader can pause its appends, so other nodes forward the election to it as `ElectLeaders`.
//! A partition keeps its leader if that broker is unreachable, or if the preferred replica does not catch up. Appends
//! are paused only after that replica has shown that it can: it must first fetch the existing records in the same time.
//!
//! A leader becomes a follower, so it also keeps a partition if it could not fetch from the successor.
//!
//! A node that may never be able to forward the election proposes it without a pause, as Kafka does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_controller::{OFFSETS_TOPIC, Ranking};
use chronik_metadata::{
    Command, MetadataImage, PartitionImage, ProposeError, RECOVERY_FORMAT, Roles, SetPartitionLeader,
    Standing,
};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use chronik_types::{ErrorCode, MonotonicMs, NodeId, Offset, PartitionIndex, TopicId};
use parking_lot::Mutex;

use super::Controller;
use super::append_pause::{self, CATCH_UP_MS_MAX, PausedAppends};
use crate::cluster::Planned;
use crate::partition::Partition;

/// The `ElectLeaders` version used between brokers.
const VERSION: i16 = 2;
/// The timeout of a forwarded request, in milliseconds.
const TIMEOUT_MS: i32 = 30_000;
/// How long a demoted or unstable leader first waits for its successors, in milliseconds. Each failure doubles it.
const STEP_DOWN_CATCH_UP_MS: u64 = 2_000;
/// The longest wait. A degraded leader begins with it, because its followers may have a backlog because of it.
const STEP_DOWN_CATCH_UP_MS_MAX: u64 = 10_000;

type Done = Box<dyn FnOnce(Result<(), ProposeError>) + Send>;

/// Why this broker hands its leaderships over. The default is a preferred election.
#[derive(Clone, Copy, Default)]
pub(super) struct StepDown {
    pub(super) standing: Standing,
    /// The number of earlier attempts in a row that have moved nothing.
    pub(super) failed_count: u32,
}

impl StepDown {
    fn catch_up_ms(self) -> u64 {
        match self.standing {
            Standing::Normal | Standing::Settling => CATCH_UP_MS_MAX,
            Standing::Demoted | Standing::Unstable => {
                let factor = 2_u64.saturating_pow(self.failed_count);
                STEP_DOWN_CATCH_UP_MS.saturating_mul(factor).min(STEP_DOWN_CATCH_UP_MS_MAX)
            }
            Standing::Degraded => STEP_DOWN_CATCH_UP_MS_MAX,
        }
    }
}

/// The elections of one call, in one part for each current leader.
struct Round {
    /// The image on which they were planned.
    image: Arc<MetadataImage>,
    /// The number of unfinished parts, and the callback.
    pending: Mutex<(usize, Option<Done>)>,
}

impl Round {
    /// Calls the callback after the last part, or the first that fails.
    fn finish_part(&self, outcome: Result<(), ProposeError>) {
        let mut pending = self.pending.lock();
        pending.0 -= 1;
        let done = if pending.0 == 0 || outcome.is_err() { pending.1.take() } else { None };
        drop(pending);
        if let Some(done) = done {
            done(outcome);
        }
    }
}

/// An election for a partition that this broker leads.
struct Handover {
    partition: Arc<Partition>,
    successor: NodeId,
    /// The log end offset when the election began.
    end_offset: Offset,
    /// Whether this broker steps down because it is degraded.
    is_degraded: bool,
}

impl Handover {
    /// Whether appends may pause. The followers of a degraded leader may be unable to keep up until they do.
    fn may_begin(&self) -> bool {
        self.is_degraded || self.partition.is_replicated_to(self.successor, self.end_offset)
    }

    /// Whether the successor may lead, once appends are paused. One that cannot reach this degraded leader takes over
    /// without the records that were acknowledged with `acks=1`, as in any failover. Nothing waits for a partition that
    /// it no longer leads.
    fn may_end(&self, now: MonotonicMs) -> bool {
        let is_cut_off =
            || self.partition.stopped_replicas(now).is_none_or(|stopped| stopped.contains(&self.successor));
        self.partition.is_all_replicated_to(self.successor) || self.is_degraded && is_cut_off()
    }
}

/// Removes the elections of these handovers.
fn cancel<'a>(elections: &mut Vec<SetPartitionLeader>, handovers: impl Iterator<Item = &'a Handover>) {
    let keys: BTreeSet<_> = handovers.map(|it| (it.partition.topic_id, it.partition.index)).collect();
    elections.retain(|election| !keys.contains(&key_of(election)));
}

fn key_of(election: &SetPartitionLeader) -> (TopicId, PartitionIndex) {
    (election.topic_id(), PartitionIndex(election.partition))
}

fn state_in<'a>(image: &'a MetadataImage, election: &SetPartitionLeader) -> Option<&'a Arc<PartitionImage>> {
    image.topic_by_id(election.topic_id())?.partition(PartitionIndex(election.partition))
}

impl Controller {
    /// Attempts preferred elections that were planned on `image`. After `done`, a fresh image shows which have succeeded.
    pub(crate) fn elect_preferred(
        self: &Arc<Self>,
        image: Arc<MetadataImage>,
        elections: Vec<SetPartitionLeader>,
        done: Done,
    ) {
        let own = self.cluster.node_id();
        // Earlier releases accept no `ElectLeaders` from a node.
        let accepts = |node: &NodeId| {
            RECOVERY_FORMAT <= image.format_version() && image.broker(*node).is_some_and(|it| !it.fenced)
        };
        let mut parts = BTreeMap::from([(own, Vec::new())]);
        for election in elections {
            let leader = state_in(&image, &election).and_then(|state| state.leader);
            parts.entry(leader.filter(accepts).unwrap_or(own)).or_default().push(election);
        }
        let round = Arc::new(Round { image, pending: Mutex::new((parts.len(), Some(done))) });
        for (leader, elections) in parts {
            if leader == own {
                self.elect_unless_lagging(Arc::clone(&round), elections, StepDown::default());
            } else {
                self.forward_elections(Arc::clone(&round), leader, elections);
            }
        }
    }

    /// Whether any of these elections has taken place.
    pub(super) fn is_any_fulfilled(&self, elections: &[SetPartitionLeader]) -> bool {
        let (image, preferences) = (self.cluster.metadata.image(), self.preferences());
        let ranking = Ranking::new(&image, &preferences);
        elections.iter().any(|election| ranking.is_fulfilled(election))
    }

    fn forward_elections(
        self: &Arc<Self>,
        round: Arc<Round>,
        leader: NodeId,
        elections: Vec<SetPartitionLeader>,
    ) {
        let topics =
            elections.chunk_by(|one, other| one.topic_id() == other.topic_id()).filter_map(|chunk| {
                let topic = round.image.topic_by_id(chunk.first()?.topic_id())?.name.to_string();
                Some(TopicPartitions { topic, partitions: chunk.iter().map(|it| it.partition).collect() })
            });
        let request = ElectLeadersRequest {
            election_type: 0,
            topic_partitions: Some(topics.collect()),
            timeout_ms: TIMEOUT_MS,
        };
        let controller = Arc::clone(self);
        let done = move |_, response: Option<ElectLeadersResponse>| {
            // A node that connects as an ordinary principal may lack the ACL, and a controller-only node may have no
            // access to the brokers' listener at all.
            let is_controller_only = controller.cluster.roles() == Roles::Controller;
            if response.map_or(is_controller_only, |it| {
                it.error_code == ErrorCode::ClusterAuthorizationFailed.code()
            }) {
                controller.elect_unless_lagging(round, elections, StepDown::default());
            } else {
                round.finish_part(Ok(()));
            }
        };
        self.election_channel.send_twice(leader, request, VERSION, done);
    }

    /// Like [`Self::elect_preferred`], for partitions that this node leads although it has a low standing.
    pub(super) fn elect_successors(
        self: &Arc<Self>,
        image: Arc<MetadataImage>,
        elections: Vec<SetPartitionLeader>,
        step_down: StepDown,
        done: Done,
    ) {
        let round = Arc::new(Round { image, pending: Mutex::new((1, Some(done))) });
        self.elect_unless_lagging(round, elections, step_down);
    }

    /// LEAD-5: whether a partition that this broker leads stays as writable under `successor`. A degraded broker is
    /// removed from an ISR that can spare it. It needs proof otherwise, because its paths are known to be bad.
    pub(super) fn may_hand_over(
        &self,
        image: &MetadataImage,
        (topic_id, index): (TopicId, PartitionIndex),
        successor: NodeId,
    ) -> bool {
        let key = image.broker(successor).map(|broker| (broker.id, broker.epoch));
        let is_usable = key.and_then(|key| self.cluster.usable_paths.lock().get(&key).copied());
        let partition = self.partitions.get(topic_id, index);
        if image
            .broker(self.cluster.node_id())
            .is_some_and(|it| it.automatic_standing() == Standing::Degraded)
        {
            let now = self.cluster.clock.now().monotonic;
            is_usable == Some(true) || !partition.is_some_and(|it| it.needs_this_replica(now))
        } else {
            is_usable != Some(false) || !partition.is_some_and(|it| it.role().is_leading())
        }
    }

    fn elect_unless_lagging(
        self: &Arc<Self>,
        round: Arc<Round>,
        mut elections: Vec<SetPartitionLeader>,
        step_down: StepDown,
    ) {
        elections
            .retain(|it| it.leader.is_none_or(|to| self.may_hand_over(&round.image, key_of(it), NodeId(to))));
        let (is_degraded, catch_up_ms) = (step_down.standing == Standing::Degraded, step_down.catch_up_ms());
        let handovers = elections.iter().filter_map(|election| {
            let (topic_id, index) = key_of(election);
            // A mirror's next leader fetches any missing records from the source, and groups wait for their commits.
            let partition = (self.partitions.get(topic_id, index))
                .filter(|it| it.role().is_leading() && !it.is_mirror() && &*it.topic != OFFSETS_TOPIC)?;
            let end_offset = partition.log().log_end_offset();
            Some(Handover { partition, successor: NodeId(election.leader?), end_offset, is_degraded })
        });
        let (handovers, controller) = (handovers.collect(), Arc::clone(self));
        let pause = move |handovers: Vec<Handover>| {
            let (ready, lagging): (Vec<_>, Vec<_>) = handovers.into_iter().partition(Handover::may_begin);
            cancel(&mut elections, lagging.iter());
            controller.pause_and_elect(round, elections, ready, catch_up_ms);
        };
        let is_over = |handovers: &Vec<Handover>, _| handovers.iter().all(Handover::may_begin);
        append_pause::wait_until(&self.cluster, catch_up_ms, handovers, is_over, Box::new(pause));
    }

    fn pause_and_elect(
        &self,
        round: Arc<Round>,
        mut elections: Vec<SetPartitionLeader>,
        handovers: Vec<Handover>,
        catch_up_ms: u64,
    ) {
        let led = handovers.iter().map(|it| Arc::clone(&it.partition)).collect();
        let (cluster, handovers) = (Arc::clone(&self.cluster), Arc::new(handovers));
        let awaited = Arc::clone(&handovers);
        let patient_until = self.cluster.clock.now().monotonic.plus_ms(STEP_DOWN_CATCH_UP_MS);
        let is_over = move |_: &PausedAppends, now| {
            // Requests that wait for their commit would fail, but a degraded leader must not wait for a third replica.
            let is_ready = |it: &Handover| {
                if it.is_degraded { it.may_end(now) } else { it.partition.is_all_committed() }
            };
            // One partition with a backlog must not hold up the others.
            awaited.iter().all(is_ready) || patient_until <= now && awaited.iter().any(is_ready)
        };
        let propose = move |paused: PausedAppends| {
            let now = cluster.clock.now().monotonic;
            cancel(&mut elections, handovers.iter().filter(|it| !it.may_end(now)));
            let (paused, planned_on) = (Arc::new(paused), Arc::clone(&round.image));
            paused.limit();
            let plan = move |image: &MetadataImage, _is_last| {
                let commands = elections.iter().filter_map(|it| replan(it, &planned_on, image)).collect();
                Planned { commands, outcome: () }
            };
            paused.propose(Box::new(plan), Box::new(move |outcome| round.finish_part(outcome)));
        };
        append_pause::pause_until(&self.cluster, led, catch_up_ms, is_over, Box::new(propose));
    }
}

/// The election for a newer image, unless the leader has changed or the preferred replica can no longer lead.
fn replan(
    election: &SetPartitionLeader,
    planned_on: &MetadataImage,
    image: &MetadataImage,
) -> Option<Command> {
    let (before, state) = (state_in(planned_on, election)?, state_in(image, election)?);
    let node = NodeId(election.leader?);
    // A degraded leader may shrink its ISR meanwhile.
    let is_alone =
        || state.isr.len() == 1 && state.isr.iter().all(|it| image.standing(*it) == Standing::Degraded);
    let is_complete = state.isr.contains(&node)
        || state.elr.contains(&node) && !state.rebooted.contains(&node) && is_alone();
    let is_valid = state.partition_epoch == before.partition_epoch
        || state.leader_epoch == before.leader_epoch && state.leader.is_some() && is_complete;
    (is_valid && image.broker(node)?.is_active()).then(|| {
        SetPartitionLeader { partition_epoch: Some(state.partition_epoch.get()), ..election.clone() }.into()
    })
}
