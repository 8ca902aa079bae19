//! C13: once the faults end, every producer writes and every subscribed partition is consumed, within a stated time.
//!
//! Applications use topics of their own. They write and consume, and then pause for longer than the expiry times of
//! producers and offsets. During the faults, they change subscriptions and restart, and the topics grow and are recreated.

mod consumer;
mod membership;
mod operator;
mod producer;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::atomic::Ordering;

use chronik_protocol::messages::metadata_request::MetadataRequestTopic;
use chronik_protocol::messages::{MetadataRequest, MetadataResponse, OffsetCommitResponse};
use chronik_types::TopicId;

use super::checkers::{PartitionKey, Rule};
use super::clients::{Client, GROUP, Port, Protocol, Script};
use super::convergence::SET_UP_MS_MAX;
use super::direct::{self, commit};
use super::faults::HOUR_MS;
use super::planted_bugs::PlantedBug;
use super::world::World;
use crate::rng::Rng;

/// The stated time, from the end of the faults.
const LIVENESS_MS_MAX: u64 = 20_000;
/// The retention of offsets, which equals the default expiry time of producers.
pub(super) const EXPIRY_MINUTES: i32 = 24 * 60;
/// How often the nodes look for expired state.
pub(super) const EXPIRY_CHECK_MS: u64 = 200;
/// The length of the pause. The wall clocks start this far behind, and gain an hour in each step.
pub(super) const PAUSE_MS: i64 = 30 * HOUR_MS;
const PAUSE_STEP_MS: u64 = 100;

const TOPICS: [&str; 2] = ["live0", "live1"];
const GROUPS: [&str; 2] = ["live-classic", "live-consumer"];
const PRODUCER_COUNT: usize = 2;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Phase {
    /// Each producer writes once to each partition.
    #[default]
    Start,
    Pause,
    Faults,
    /// The same as at the start, with the latest subscriptions and topics.
    Finish,
    End,
}

/// What the applications have done.
#[derive(Default)]
pub(super) struct Progress {
    phase: Phase,
    /// The acknowledged values.
    written: BTreeMap<PartitionKey, Vec<u64>>,
    /// The producers whose batch of the current phase was acknowledged, by partition.
    writers: BTreeSet<(PartitionKey, usize)>,
    /// The topics of each member, by group.
    subscriptions: BTreeMap<(&'static str, usize), Vec<&'static str>>,
    /// The values that each group has received.
    consumed: BTreeSet<(&'static str, u64)>,
    /// The groups, topics and partitions with an acknowledged commit.
    committed: BTreeSet<(&'static str, &'static str, i32)>,
    /// The topics whose deletion was requested, which deletes their offsets.
    deleted: BTreeSet<&'static str>,
}

/// The parts that all applications have.
struct Application {
    port: Rc<Port>,
    progress: Rc<RefCell<Progress>>,
    rng: Rng,
    bug: Option<PlantedBug>,
    /// The latest metadata.
    topics: BTreeMap<&'static str, Topic>,
}

struct Topic {
    id: TopicId,
    /// The leader and the leader epoch of each partition.
    partitions: BTreeMap<i32, (Option<usize>, i32)>,
}

impl Application {
    fn phase(&self) -> Phase {
        self.progress.borrow().phase
    }

    /// Whether to do something that happens only during the faults.
    fn disrupts(&mut self, percent: u64) -> bool {
        self.phase() == Phase::Faults && self.rng.chance(percent)
    }

    async fn pause(&mut self, limit_ms: u64) {
        self.port.sleep(10 + self.rng.below(limit_ms)).await;
    }

    /// Replaces the metadata with that of a random node, which may be older.
    async fn refresh(&mut self) -> Option<()> {
        let topic =
            |name: &str| MetadataRequestTopic { topic_id: TopicId::ZERO, name: Some(name.to_owned()) };
        let request = MetadataRequest {
            topics: Some(TOPICS.map(topic).into()),
            allow_auto_topic_creation: false,
            ..Default::default()
        };
        let response: MetadataResponse = self.port.call(None, 12, request).await?;
        self.topics.clear();
        for topic in response.topics.into_iter().filter(|it| it.error_code == 0) {
            let partitions = topic.partitions.iter();
            let partitions = partitions
                .map(|it| (it.partition_index, (usize::try_from(it.leader_id - 1).ok(), it.leader_epoch)));
            self.topics.insert(
                topic_named(&topic.name?)?,
                Topic { id: topic.topic_id, partitions: partitions.collect() },
            );
        }
        Some(())
    }
}

fn topic_named(name: &str) -> Option<&'static str> {
    TOPICS.into_iter().find(|it| *it == name)
}

/// Creates the applications.
pub(super) fn clients(seed: u64, bug: Option<PlantedBug>, progress: &Rc<RefCell<Progress>>) -> Vec<Client> {
    let mut rng = Rng::new(seed ^ 0x11fe_0e55);
    let member_counts = GROUPS.map(|_| 1 + rng.index(3));
    let mut application = |port| Application {
        port,
        progress: Rc::clone(progress),
        rng: Rng::new(rng.next_u64()),
        bug,
        topics: BTreeMap::new(),
    };
    let mut scripts = vec![Script::new(|port| operator::run(application(port)))];
    for number in 0..PRODUCER_COUNT {
        scripts.push(Script::new(|port| producer::run(application(port), number)));
    }
    for (group, count) in GROUPS.into_iter().zip(member_counts) {
        for number in 0..count {
            scripts.push(Script::new(|port| consumer::run(application(port), group, number)));
        }
    }
    scripts.into_iter().map(Client::Script).collect()
}

impl World {
    /// Runs the applications until their pause has ended, before the other clients start. Returns whether the history
    /// should continue.
    pub(super) fn pause_applications(&mut self) -> bool {
        self.start_clients(|client| matches!(client, Client::Script(_)));
        if !self.wait_until(SET_UP_MS_MAX, "before the faults", Self::find_stall) {
            return false;
        }
        self.progress.borrow_mut().phase = Phase::Pause;
        for hour in (0..PAUSE_MS / HOUR_MS).rev() {
            for node in &self.nodes {
                node.clock.off_by_ms.store(-hour * HOUR_MS, Ordering::Relaxed);
            }
            if !self.run_until(self.now_ms + PAUSE_STEP_MS) {
                return false;
            }
        }
        self.keep_other_groups();
        self.progress.borrow_mut().phase = Phase::Faults;
        self.start_clients(|client| !matches!(client, Client::Script(_) | Client::Admin(_)));
        true
    }

    /// Gives the groups of the other clients an offset. An expiry check deletes an empty group without any, and its epochs
    /// would start again.
    fn keep_other_groups(&mut self) {
        for group in [GROUP, Protocol::Consumer.group(), Protocol::Streams.group()] {
            let request = commit(group, &[((TOPICS[1].to_owned(), 0), 0)].into());
            let committed = self.retry(|world| {
                let coordinator = world.coordinator();
                let slot = world.submit(coordinator, direct::VERSION, &request);
                let response: OffsetCommitResponse = world.response(&slot, direct::VERSION)?;
                let is_stored =
                    response.topics.iter().flat_map(|it| &it.partitions).all(|it| it.error_code == 0);
                if is_stored { Ok(()) } else { Err(format!("{response:?}")) }
            });
            if let Err(text) = committed {
                self.checkers.report(Rule::Convergence, format!("before the faults: {text}"));
            }
        }
    }

    /// Checks C13. Returns whether the history should continue.
    pub(super) fn check_liveness(&mut self) -> bool {
        self.progress.borrow_mut().phase = Phase::Finish;
        self.progress.borrow_mut().writers.clear();
        if let Some(text) = self.run_while(LIVENESS_MS_MAX, Self::find_stall) {
            self.checkers
                .report(Rule::Liveness, format!("{text} {LIVENESS_MS_MAX} ms after the faults ended"));
        }
        self.progress.borrow_mut().phase = Phase::End;
        self.checkers.is_ok()
    }

    /// Describes a partition to which a producer has not written in this phase, or that a group has not consumed.
    fn find_stall(&self) -> Option<String> {
        let Some(image) = self.newest_image() else { return Some("no node is running".to_owned()) };
        let progress = self.progress.borrow();
        for name in TOPICS {
            let Some(topic) = image.topic(name) else { return Some(format!("{name} does not exist")) };
            for (index, _) in topic.partitions() {
                let key = PartitionKey { topic: topic.id, partition: index.get() };
                if let Some(number) = (0..PRODUCER_COUNT).find(|it| !progress.writers.contains(&(key, *it))) {
                    return Some(format!("producer {number} has not written to {name}-{index}"));
                }
                for ((group, _), _) in progress.subscriptions.iter().filter(|(_, it)| it.contains(&name)) {
                    let mut values = progress.written.get(&key).into_iter().flatten();
                    if let Some(value) = values.find(|it| !progress.consumed.contains(&(*group, **it))) {
                        return Some(format!(
                            "group {group} has not consumed value {value} of {name}-{index}"
                        ));
                    }
                }
            }
        }
        None
    }
}
