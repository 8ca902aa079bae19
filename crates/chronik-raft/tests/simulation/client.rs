//! A simulated client, which sends requests and checks their results.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use chronik_metadata::{
    AllocateProducerIds, Applied, AssignPartition, Command, CommandBatch, CommandOutput, ConfigResource,
    CreateTopic, MetadataImage, MetadataLog, ProposeError, SetConfig, SetPartitionLeader, UpdateIsr,
};
use chronik_raft::RaftHandle;
use chronik_types::{LogIndex, NodeId, PartitionIndex, TopicId};
use parking_lot::Mutex;

use crate::checkers::{Checkers, Rule};
use crate::random::Random;

/// The producer ids that each request allocates. A request that is applied twice allocates twice as many.
const IDS_PER_REQUEST: i32 = 10;

/// A request's status, as the client knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Status {
    Pending,
    Applied,
    /// It was rejected, and must never take effect.
    Refused,
    /// It may or may not take effect.
    Unknown,
}

struct Request {
    kind: Kind,
    status: Status,
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// Creates a topic whose id is the request's number. Another request may use the same name.
    Topic,
    /// Sets a config that is named after the request's number.
    Config,
}

/// All requests of a run.
#[derive(Default)]
pub(crate) struct Client {
    requests: Vec<Request>,
    /// The first ids of the allocated blocks.
    blocks: BTreeSet<i64>,
    /// The highest applied index that any node has exposed to the client.
    shown: LogIndex,
    pub(crate) barrier_count: usize,
    waiting_barrier_count: usize,
}

/// A client that callbacks can update.
pub(crate) type SharedClient = Arc<Mutex<Client>>;

fn topic_id(number: usize) -> TopicId {
    TopicId(number as u128 + 1)
}

fn config_key(number: usize) -> String {
    format!("request-{number}")
}

impl Client {
    pub(crate) fn applied_count(&self) -> usize {
        self.requests.iter().filter(|request| request.status == Status::Applied).count()
    }

    pub(crate) fn refused_count(&self) -> usize {
        self.requests.iter().filter(|request| request.status == Status::Refused).count()
    }

    pub(crate) fn request_count(&self) -> usize {
        self.requests.len()
    }

    /// Whether every request and barrier has completed.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiting_barrier_count == 0
            && self.requests.iter().all(|request| request.status != Status::Pending)
    }

    /// Describes the pending requests and barriers.
    pub(crate) fn waiting(&self) -> String {
        let pending =
            self.requests.iter().enumerate().filter(|(_, request)| request.status == Status::Pending);
        let pending: Vec<usize> = pending.map(|(number, _)| number).collect();
        format!("requests {pending:?}, {} barriers", self.waiting_barrier_count)
    }

    /// Verifies the final image against the requests' results.
    pub(crate) fn check(&self, image: &MetadataImage, checkers: &mut Checkers) {
        let mut effect_count = 0_i64;
        for (number, request) in self.requests.iter().enumerate() {
            let there = match request.kind {
                Kind::Topic => image.topic_by_id(topic_id(number)).is_some(),
                Kind::Config => image.config(&ConfigResource::BrokerDefault, &config_key(number)).is_some(),
            };
            effect_count += i64::from(there);
            let right = match request.status {
                Status::Applied => there,
                Status::Refused => !there,
                Status::Pending => false,
                Status::Unknown => true,
            };
            if !right {
                let Request { kind, status } = request;
                let text =
                    format!("request {number} ({kind:?}) was {status:?}; present in the image: {there}");
                checkers.report(Rule::ExactlyOnce, text);
            }
        }
        let ids = image.next_producer_id().get();
        if ids != effect_count * i64::from(IDS_PER_REQUEST) {
            let text = format!("{effect_count} requests took effect, and {ids} producer ids were allocated");
            checkers.report(Rule::ExactlyOnce, text);
        }
    }
}

/// Sends a new request to a node.
pub(crate) fn send_request(
    client: &SharedClient,
    checkers: &Arc<Mutex<Checkers>>,
    (node, handle): (NodeId, &RaftHandle),
    random: &mut Random,
    nodes: &[NodeId],
) {
    let image = handle.image();
    let Some(broker) = image.broker(node) else { return };
    let number = client.lock().requests.len();
    // Replicas are registered brokers.
    let all_known = nodes.iter().all(|node| image.broker(*node).is_some());
    let kind = if random.below(3) == 0 || !all_known { Kind::Config } else { Kind::Topic };
    let mut commands: Vec<Command> = Vec::new();
    match kind {
        Kind::Topic => {
            // Some names are requested twice; one of the two requests must be rejected.
            let name = if random.below(6) == 0 && 0 < number { number - 1 } else { number };
            let id = topic_id(number);
            commands.push(CreateTopic::new(format!("topic-{name}"), id, 1, 1).into());
            let first = random.index(nodes.len());
            let replicas: Vec<NodeId> = (0..3).map(|place| nodes[(first + place) % nodes.len()]).collect();
            commands.push(AssignPartition::new(id, PartitionIndex(0), &replicas).into());
            commands.push(SetPartitionLeader::new(id, PartitionIndex(0), Some(replicas[0])).into());
            commands.push(UpdateIsr::new(id, PartitionIndex(0), &replicas, None).into());
        }
        Kind::Config => {
            let key = config_key(number);
            commands.push(SetConfig::new(&ConfigResource::BrokerDefault, key, Some(String::new())).into());
        }
    }
    commands.push(AllocateProducerIds::new(node, broker.epoch, IDS_PER_REQUEST).into());
    client.lock().requests.push(Request { kind, status: Status::Pending });
    let (client, checkers, reader) = (Arc::clone(client), Arc::clone(checkers), handle.clone());
    handle.propose(
        CommandBatch::new(commands),
        Box::new(move |outcome| {
            let mut client = client.lock();
            let status = match outcome {
                Ok(applied) => {
                    client.applied(number, &applied, &reader.image(), &mut checkers.lock());
                    Status::Applied
                }
                Err(
                    ProposeError::Refused { .. }
                    | ProposeError::NotLeader { .. }
                    | ProposeError::Busy
                    | ProposeError::DiskFull
                    | ProposeError::TooLarge { .. }
                    | ProposeError::UnknownFormat { .. }
                    | ProposeError::FormatNotInForce { .. },
                ) => Status::Refused,
                Err(
                    ProposeError::LeadershipLost
                    | ProposeError::TimedOut { .. }
                    | ProposeError::Unacceptable { .. }
                    | ProposeError::CannotApply(_)
                    | ProposeError::Stopped { .. },
                ) => Status::Unknown,
            };
            client.requests[number].status = status;
        }),
    );
}

impl Client {
    fn applied(&mut self, number: usize, applied: &Applied, image: &MetadataImage, checkers: &mut Checkers) {
        if image.applied_index() < applied.index {
            let text = format!("request {number} completed before entry {} was visible", applied.index);
            checkers.report(Rule::ExactlyOnce, text);
        }
        self.shown = self.shown.max(image.applied_index());
        for output in &applied.outputs {
            if let CommandOutput::ProducerIdsAllocated { first, .. } = output
                && !self.blocks.insert(first.get())
            {
                checkers.report(Rule::ExactlyOnce, format!("the ids from {first} were allocated twice"));
            }
        }
    }
}

/// Changes the ISR or the leader of an existing partition.
pub(crate) fn change_partition(handle: &RaftHandle, random: &mut Random) {
    let image = handle.image();
    let topics: BTreeMap<TopicId, _> = image.topics().map(|topic| (topic.id, topic)).collect();
    if topics.is_empty() {
        return;
    }
    let Some(topic) = topics.values().nth(random.index(topics.len())) else { return };
    let Some((index, partition)) = topic.partitions().next() else { return };
    let command: Command = if random.below(2) == 0 {
        let mut isr: Vec<NodeId> = partition.replicas.to_vec();
        isr.truncate(1 + random.index(isr.len()));
        UpdateIsr::new(topic.id, index, &isr, Some(partition.partition_epoch)).into()
    } else {
        let leader = partition.isr.get(random.index(partition.isr.len().max(1))).copied();
        SetPartitionLeader::new(topic.id, index, leader).into()
    };
    // The result does not matter.
    handle.propose(CommandBatch::new(vec![command]), Box::new(drop));
}

/// Sends a barrier, and checks that its image is as new as any that the client has seen.
pub(crate) fn barrier(client: &SharedClient, checkers: &Arc<Mutex<Checkers>>, handle: &RaftHandle) {
    let shown = {
        let mut client = client.lock();
        client.waiting_barrier_count += 1;
        client.shown
    };
    let (client, checkers) = (Arc::clone(client), Arc::clone(checkers));
    handle.barrier(Box::new(move |outcome| {
        let mut client = client.lock();
        client.waiting_barrier_count -= 1;
        let Ok(image) = outcome else { return };
        client.barrier_count += 1;
        if image.applied_index() < shown {
            let text =
                format!("a barrier returned entry {} after entry {shown} was visible", image.applied_index());
            checkers.lock().report(Rule::Barrier, text);
        }
        client.shown = client.shown.max(image.applied_index());
    }));
}
