//! The state of one history.

use std::collections::BTreeMap;
use std::fmt::{Arguments, Write as _};

use chronik_replication::LeaderSettings;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt, SeedableRng};

use crate::broker::{Entry, Node};
use crate::image::Image;
use crate::mutation::Mutation;
use crate::network::Message;

pub(crate) const NODES: [i32; 5] = [1, 2, 3, 4, 5];
const LAG_MS_MAX: u64 = 200;
/// One in this many seeds has no reassignments.
const SEEDS_PER_STATIC_HISTORY: u64 = 4;

/// Counts the events of a history, to verify coverage.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Tally {
    pub(crate) acknowledged: u64,
    /// Reassignment requests.
    pub(crate) requests: u64,
    /// Reassignments that a leader finished, excluding cancelled ones.
    pub(crate) finished: u64,
    /// Finished reassignments that changed the leader.
    pub(crate) handed_over: u64,
    pub(crate) retargeted: u64,
    pub(crate) cancelled: u64,
    /// Leader epochs that were raised by MOVE-3.
    pub(crate) returned: u64,
    pub(crate) deleted_logs: u64,
    /// Fetches that reached a leader after their sender had deleted its log.
    pub(crate) fetches_of_deleted_logs: u64,
}

pub(crate) struct World {
    pub(crate) rng: StdRng,
    pub(crate) now: u64,
    pub(crate) mutation: Mutation,
    pub(crate) settings: LeaderSettings,
    pub(crate) has_reassignments: bool,
    pub(crate) images: Vec<Image>,
    pub(crate) nodes: BTreeMap<i32, Node>,
    pub(crate) network: Vec<Message>,
    /// Copies of fetches that the network delays for a long time.
    pub(crate) stragglers: Vec<Message>,
    pub(crate) next_value: u64,
    pub(crate) next_broker_epoch: i64,
    /// The operator's last target, and the replicas before that reassignment began.
    pub(crate) last_target: Vec<i32>,
    pub(crate) last_origin: Vec<i32>,
    /// The records acknowledged to clients, and all records ever committed.
    pub(crate) acknowledged: BTreeMap<i64, u64>,
    pub(crate) committed: Vec<Entry>,
    pub(crate) tally: Tally,
    pub(crate) trace: Option<String>,
    pub(crate) violation: Option<String>,
}

/// Two to four nodes, in any order.
pub(crate) fn any_replicas(rng: &mut StdRng) -> Vec<i32> {
    let mut nodes = NODES.to_vec();
    nodes.shuffle(rng);
    nodes.truncate(rng.random_range(2..=4));
    nodes
}

impl World {
    pub(crate) fn new(seed: u64, mutation: Mutation) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let replicas = any_replicas(&mut rng);
        // Only a minimum above the replica count shows whether replicas in their initial sync count.
        let min_insync = [1, 2, 2, 2, 3][rng.random_range(0..5)];
        let image = Image {
            leader: Some(replicas[0]),
            leader_epoch: 0,
            partition_epoch: 0,
            replicas: replicas.clone(),
            isr: replicas.clone(),
            elr: Vec::new(),
            reassignment: None,
            dropped: Vec::new(),
            live: NODES.iter().map(|id| (*id, i64::from(*id))).collect(),
        };
        let node = |id: i32| Node { is_up: true, broker_epoch: i64::from(id), ..Node::default() };
        let mut world = Self {
            rng,
            now: 0,
            mutation,
            settings: LeaderSettings { min_insync, lag_ms_max: LAG_MS_MAX },
            has_reassignments: !seed.is_multiple_of(SEEDS_PER_STATIC_HISTORY),
            images: vec![image],
            nodes: NODES.iter().map(|id| (*id, node(*id))).collect(),
            network: Vec::new(),
            stragglers: Vec::new(),
            next_value: 1,
            next_broker_epoch: 10,
            last_target: replicas.clone(),
            last_origin: replicas,
            acknowledged: BTreeMap::new(),
            committed: Vec::new(),
            tally: Tally::default(),
            trace: None,
            violation: None,
        };
        for id in NODES {
            world.take_role(id);
        }
        world
    }

    /// The same history, with a trace.
    pub(crate) fn traced(mut self) -> Self {
        self.trace = Some(format!("{:?}\n{:?}\n", self.settings, self.newest()));
        self
    }

    pub(crate) fn node(&mut self, id: i32) -> &mut Node {
        self.nodes.get_mut(&id).expect("known")
    }

    pub(crate) fn trace_line(&mut self, line: Arguments<'_>) {
        if let Some(trace) = &mut self.trace {
            writeln!(trace, "{:>6} {line}", self.now).expect("writing to a String cannot fail");
        }
    }

    pub(crate) fn violate(&mut self, line: String) {
        self.trace_line(format_args!("VIOLATION {line}"));
        self.violation.get_or_insert(line);
    }

    pub(crate) fn chance(&mut self, percent: u32) -> bool {
        self.rng.random_range(0..100) < percent
    }
}
