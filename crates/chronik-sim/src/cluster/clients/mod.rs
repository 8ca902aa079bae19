//! Simulated clients. They use the Kafka protocol, and pass the responses to the checkers.

mod admin;
mod committer;
mod consumer;
mod heartbeat;
mod member;
mod producer;
mod read_committed;
mod registry;
mod routing;
mod scanner;
mod script;
mod share;
mod transactor;

use std::ops::Range;

use bytes::Bytes;
use chronik_history::{GroupOffset, Operation, Outcome};
use chronik_protocol::frame::{decode_response, encode_request};
use chronik_protocol::messages::{FindCoordinatorRequest, FindCoordinatorResponse, Message};
use chronik_types::NodeId;

use super::checkers::{Checkers, PartitionKey, Request, Value};
use super::counts::Counts;
use super::network::Response;
use super::plan::Plan;
use super::planted_bugs::PlantedBug;
use crate::rng::Rng;
use crate::trace::Trace;
use heartbeat::HeartbeatMember;

pub(super) use admin::Admin;
pub(super) use committer::Committer;
pub(super) use consumer::Consumer;
pub(super) use heartbeat::Protocol;
pub(super) use member::{GROUP, Member, OWNED_PARTITIONS, POLITE_TIMEOUT_MS, SESSION_TIMEOUT_MS};
pub(super) use producer::Producer;
pub(super) use read_committed::{ReadCommittedConsumer, visible_records};
pub(super) use registry::RegistryClient;
pub(super) use scanner::{Scanner, is_abort_marker};
pub(super) use script::{Port, Script};
pub(super) use share::{ShareConsumer, ShareMonitor};
pub(super) use transactor::{OUTPUT_TOPIC, TIMEOUT_MS, Transactor};

/// The default request timeout, after which a client closes the connection.
const REQUEST_TIMEOUT_MS: u64 = 1_500;
/// The pause of a client that has nothing left to do. Most of a history is spent waiting for the cluster.
const IDLE_MS: u64 = 300;
/// The `FindCoordinator` version that members and committers use.
const FIND_VERSION: i16 = 4;

/// An action that the world performs for a client.
pub(super) enum Action {
    /// Sends a request over the client's single connection to a node.
    Call { node: usize, frame: Bytes, token: u64, timeout_ms: u64 },
    /// Closes the connection to a node, if there is one.
    Disconnect { node: usize },
    /// Wakes the client at this time.
    Wake { at_ms: u64 },
}

/// A group's offset in a partition of the topic `kept`.
pub(super) fn group_offset(group: &str, index: i32, offset: i64) -> GroupOffset {
    GroupOffset { group: group.to_owned(), index, generation: 0, offset }
}

/// The parts of the world that a client can use.
pub(super) struct Context<'a> {
    pub(super) client: usize,
    /// The request whose response is being delivered.
    pub(super) request: Request,
    pub(super) now_ms: u64,
    pub(super) node_count: usize,
    pub(super) first_correlation_id: i32,
    pub(super) rng: &'a mut Rng,
    pub(super) checkers: &'a mut Checkers,
    pub(super) trace: &'a mut Trace,
    pub(super) counts: &'a mut Counts,
    pub(super) bug: Option<PlantedBug>,
    pub(super) actions: &'a mut Vec<Action>,
}

impl Context<'_> {
    /// Sends a request. The response is delivered with the same token.
    pub(super) fn call<M: Message>(&mut self, node: usize, version: i16, request: &M, token: u64) {
        self.call_with_timeout(node, version, request, token, REQUEST_TIMEOUT_MS);
    }

    pub(super) fn call_with_timeout<M: Message>(
        &mut self,
        node: usize,
        version: i16,
        request: &M,
        token: u64,
        timeout_ms: u64,
    ) {
        self.checkers.sent((self.client, token), None);
        let correlation_id =
            self.first_correlation_id.wrapping_add(i32::try_from(token & 0x7fff_ffff).unwrap_or(0));
        match encode_request(correlation_id, Some("simulated"), request, version) {
            Ok(frame) => self.actions.push(Action::Call { node, frame, token, timeout_ms }),
            Err(error) => self.checkers.defect(&format!("{} v{version} cannot be encoded: {error}", M::NAME)),
        }
    }

    /// Records a write that the request with this token makes. Its outcome is unknown until [`Self::conclude`].
    pub(super) fn attempt(&mut self, token: u64, operation: Operation) {
        self.checkers.sent((self.client, token), Some(operation));
    }

    /// Records the outcome of the writes whose response is being delivered.
    pub(super) fn conclude(&mut self, outcome: Outcome) {
        self.checkers.conclude(&self.request, outcome);
    }

    /// Records what the response that is being delivered shows.
    pub(super) fn observe(&mut self, operation: Operation) {
        self.checkers.record(self.request.sent_ms, Outcome::Success, operation);
    }

    /// Records the records of a fetch response. A consumer that skips none gives the offsets that it has passed.
    pub(super) fn fetched(
        &mut self,
        key: PartitionKey,
        offsets: Range<i64>,
        records: &[(i64, Value)],
        is_read_committed: bool,
    ) {
        let read = self.checkers.received(key, offsets, records, is_read_committed);
        self.observe(Operation::Fetch(read));
    }

    pub(super) fn wake_in(&mut self, pause_ms: u64) {
        self.actions.push(Action::Wake { at_ms: self.now_ms + pause_ms });
    }

    /// Decodes a response. Returns `None` if the request failed or the response is invalid.
    pub(super) fn read<M: Message>(&mut self, received: Option<&Response>, version: i16) -> Option<M> {
        match decode_response::<M>(&received?.frame.slice(4.min(received?.frame.len())..), version) {
            Ok((_, mut message)) => {
                if let Some(bug) = self.bug {
                    bug.client_response(received?.node, &mut message);
                }
                self.checkers.leaders_named(self.request.sent_ms, &message);
                Some(message)
            }
            Err(error) => {
                self.checkers.defect(&format!("{} v{version} cannot be decoded: {error}", M::NAME));
                None
            }
        }
    }

    /// The error code that the client sees, which a planted bug can change.
    pub(super) fn reported_error(&mut self, code: i16) -> i16 {
        self.bug.map_or(code, |bug| bug.reported_error(code, self.rng))
    }

    /// Sends `FindCoordinator` for a group to a random node.
    pub(super) fn find_coordinator(&mut self, group: &str, token: u64) {
        let request = FindCoordinatorRequest {
            coordinator_keys: vec![group.to_owned()],
            ..FindCoordinatorRequest::default()
        };
        let node = self.any_node();
        self.call(node, FIND_VERSION, &request, token);
    }

    /// The coordinator in a successful `FindCoordinator` response.
    pub(super) fn coordinator_found(&mut self, received: Option<&Response>) -> Option<usize> {
        let response = self.read::<FindCoordinatorResponse>(received, FIND_VERSION)?;
        let found = response.coordinators.first().filter(|found| found.error_code == 0)?;
        usize::try_from(found.node_id - 1).ok()
    }

    pub(super) fn any_node(&mut self) -> usize {
        self.rng.index(self.node_count)
    }
}

/// One client.
#[expect(clippy::large_enum_variant, reason = "a history has only a few clients")]
pub(super) enum Client {
    Admin(Admin),
    Producer(Producer),
    Consumer(Consumer),
    Committer(Committer),
    Member(Member),
    HeartbeatMember(HeartbeatMember),
    Transactor(Transactor),
    ReadCommittedConsumer(ReadCommittedConsumer),
    Scanner(Scanner),
    ShareConsumer(ShareConsumer),
    ShareMonitor(ShareMonitor),
    Registry(RegistryClient),
    Script(Script),
}

impl Client {
    /// Creates the clients of a history, starting with the admin client.
    pub(super) fn all(seed: u64, plan: &Plan, bug: Option<PlantedBug>) -> Vec<Self> {
        let of_registry = RegistryClient::all(plan, bug).map(Self::Registry);
        if plan.is_link_destination {
            return of_registry.collect();
        }
        let mut clients = vec![Self::Admin(Admin::new(plan, bug))];
        for number in 0..plan.producer_count {
            clients.push(Self::Producer(Producer::new(number, plan, true, bug)));
        }
        // The `acks=1` producer.
        clients.push(Self::Producer(Producer::new(plan.producer_count, plan, false, bug)));
        for _ in 0..plan.consumer_count {
            clients.push(Self::Consumer(Consumer::new(plan, false)));
        }
        clients.push(Self::Consumer(Consumer::new(plan, true)));
        for number in 0..plan.group_count {
            clients.push(Self::Committer(Committer::new(number, plan)));
        }
        let is_polite = seed.is_multiple_of(2);
        for _ in 0..plan.member_count {
            clients.push(Self::Member(Member::new(plan.produce_pause_ms, is_polite)));
        }
        for (protocol, count) in
            [(Protocol::Consumer, plan.consumer_member_count), (Protocol::Streams, plan.streams_member_count)]
        {
            clients.extend(
                (0..count).map(|number| Self::HeartbeatMember(HeartbeatMember::new(protocol, number))),
            );
        }
        for number in 0..plan.transactor_count {
            clients.push(Self::Transactor(Transactor::new(seed, number, plan)));
        }
        if 0 < plan.transactor_count {
            clients.push(Self::ReadCommittedConsumer(ReadCommittedConsumer::new(plan)));
        }
        if let Some(shares) = &plan.shares {
            for number in 0..shares.consumer_count {
                clients.push(Self::ShareConsumer(ShareConsumer::new(number, plan, shares)));
            }
            clients.push(Self::ShareMonitor(ShareMonitor::default()));
        }
        if plan.remote.is_some() {
            clients.extend([(); 2].map(|()| Self::Scanner(Scanner::new(plan))));
        }
        if plan.has_keys_topic() {
            clients.push(Self::Producer(Producer::of_keys(plan)));
        }
        clients.extend(of_registry);
        clients
    }

    pub(super) fn wake(&mut self, context: &mut Context<'_>) {
        match self {
            Self::Admin(admin) => admin.wake(context),
            Self::Producer(producer) => producer.wake(context),
            Self::Consumer(consumer) => consumer.wake(context),
            Self::Committer(committer) => committer.wake(context),
            Self::Member(member) => member.wake(context),
            Self::HeartbeatMember(member) => member.wake(context),
            Self::Transactor(transactor) => transactor.wake(context),
            Self::ReadCommittedConsumer(reader) => reader.wake(context),
            Self::Scanner(scanner) => scanner.wake(context),
            Self::ShareConsumer(consumer) => consumer.wake(context),
            Self::ShareMonitor(monitor) => monitor.wake(context),
            Self::Registry(client) => client.wake(context),
            Self::Script(script) => script.resume(context, None),
        }
    }

    /// Delivers a response, or `None` if the request failed.
    pub(super) fn on_response(&mut self, context: &mut Context<'_>, token: u64, received: Option<Response>) {
        context.request = context.checkers.ended((context.client, token));
        let received = received.as_ref();
        match self {
            Self::Admin(admin) => admin.on_response(context, token, received),
            Self::Producer(producer) => producer.on_response(context, token, received),
            Self::Consumer(consumer) => consumer.on_response(context, token, received),
            Self::Committer(committer) => committer.on_response(context, token, received),
            Self::Member(member) => member.on_response(context, token, received),
            Self::HeartbeatMember(member) => member.on_response(context, token, received),
            Self::Transactor(transactor) => transactor.on_response(context, token, received),
            Self::ReadCommittedConsumer(reader) => reader.on_response(context, token, received),
            Self::Scanner(scanner) => scanner.on_response(context, token, received),
            Self::ShareConsumer(consumer) => consumer.on_response(context, token, received),
            Self::ShareMonitor(monitor) => monitor.on_response(context, received),
            Self::Registry(client) => client.on_response(context, received),
            Self::Script(script) => script.resume(context, received),
        }
    }

    /// Restarts cancelled reassignments by requesting a share of the replicas for this node.
    pub(super) fn restart_reassignments(&mut self, node: NodeId) {
        if let Self::Admin(admin) = self {
            admin.joining = Some(node);
        }
    }

    /// Makes the admin client decommission a node.
    pub(super) fn remove(&mut self, node: NodeId) {
        if let Self::Admin(admin) = self {
            admin.remove(node);
        }
    }

    /// Makes the client finish its current work and start no more.
    pub(super) fn finish(&mut self) {
        match self {
            Self::Admin(admin) => admin.finish(),
            Self::Producer(producer) => producer.finish(),
            Self::Consumer(consumer) => consumer.finish(),
            Self::Committer(committer) => committer.finish(),
            Self::Member(member) => member.finish(),
            Self::HeartbeatMember(member) => member.finish(),
            Self::Transactor(transactor) => transactor.finish(),
            Self::Scanner(scanner) => scanner.finish(),
            Self::ShareConsumer(consumer) => consumer.finish(),
            Self::ReadCommittedConsumer(reader) => reader.finish(),
            Self::Registry(client) => client.finish(),
            Self::ShareMonitor(_) | Self::Script(_) => {}
        }
    }
}
