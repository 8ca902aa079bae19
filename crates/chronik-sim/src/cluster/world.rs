//! The event loop: a queue of events in virtual time, and their effects on nodes and clients.

use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use bytes::{Bytes, BytesMut};
use chronik_broker::node::Task as NodeTask;
use chronik_broker::{Cluster, PeerChannel};
use chronik_disk::Crash;
use chronik_metadata::{MetadataImage, MetadataLog as _};
use chronik_raft::RaftWriter;
use chronik_types::{MonotonicMs, Now, TimestampMs, TopicPartition};

use super::checkers::{Checkers, Request, Rule, has_compacted_schemas};
use super::clients::{Action, Client, Context};
use super::counts::Counts;
use super::effects::{Effect, Effects, Incarnation, PartitionUpdate, PeersUp, Task, node_id, position};
use super::event::{Event, Scheduled};
use super::faults::HOUR_MS;
use super::link::{Link, SourceCall};
use super::liveness;
use super::messages::{LENGTH_BYTES, RECONNECT_MS};
use super::missing_files::MissingFiles;
use super::network::{Endpoint, Network, Port, Requester};
use super::node::{self, Node, Start};
use super::old::FIRST_OLD_CORRELATION_ID;
use super::partial_failures::PartialFailures;
use super::plan::{Fault, Plan};
use super::planted_bugs::{PlantedBug, strip_marker_numbers};
use super::remote::{Operator, SharedBucket};
use super::shares::ObservedRequest;
use super::slow_disks::SlowDisks;
use super::tables::TableFaults;
use crate::log_lines::LogLines;
use crate::rng::Rng;
use crate::trace::Trace;

/// A follower's request timeout, in addition to the fetch's maximum wait, as in the server.
const FOLLOWER_TIMEOUT_MS: u64 = 5_000;
/// The timeout of a request forwarded to the controller, as in the server.
const FORWARD_TIMEOUT_MS: u64 = 5_000;
/// The interval between the periodic checks of the nodes' internal state.
pub(super) const CHECK_INTERVAL_MS: u64 = 50;
/// The maximum number of events in one millisecond. Normal work stays far below it, and a busy loop soon reaches it.
const EVENTS_PER_MS_MAX: u64 = 20_000;

/// A cluster and its clients.
pub(super) struct World {
    pub(super) seed: u64,
    pub(super) plan: Plan,
    pub(super) rng: Rng,
    pub(super) now_ms: u64,
    shared_now_ms: Arc<AtomicU64>,
    queue: BinaryHeap<Reverse<Scheduled>>,
    next_serial: u64,
    events_now: u64,
    /// The events deferred for each paused process.
    deferred: Vec<Vec<Event>>,
    pub(super) nodes: Vec<Node>,
    /// The `Cluster` of each exited process. A pending timer keeps it alive even after its broker is dropped.
    ended: Vec<Weak<Cluster>>,
    pub(super) network: Network,
    pub(super) up: PeersUp,
    pub(super) effects: Effects,
    pub(super) clients: Vec<Client>,
    pub(super) progress: Rc<RefCell<liveness::Progress>>,
    pub(super) checkers: Checkers,
    pub(super) trace: Trace,
    pub(super) hash: u64,
    pub(super) counts: Counts,
    /// Whether the faults have ended.
    pub(super) is_healed: bool,
    pub(super) healed_at_ms: u64,
    /// Whether the clients have stopped, because their observations are checked.
    pub(super) are_clients_stopped: bool,
    pub(super) bucket: SharedBucket,
    pub(super) operator: Operator,
    pub(super) table_faults: TableFaults,
    pub(super) missing: MissingFiles,
    pub(super) slow_disks: SlowDisks,
    pub(super) partial_failures: PartialFailures,
    /// The link from this cluster, if the history has one.
    pub(super) link: Option<Box<Link>>,
    /// The requests to the source of a link that are not sent yet.
    pub(super) source_calls: Vec<SourceCall>,
    pub(super) bug: Option<PlantedBug>,
    /// The last markers sent to each node. Only the planted bug `RepeatMarkers` uses them.
    earlier_markers: BTreeMap<usize, Bytes>,
    /// The share requests that brokers are handling, by request id.
    pub(super) share_requests: BTreeMap<u64, ObservedRequest>,
    /// The brokers' log output, if tracing is on.
    pub(super) logged: Option<LogLines>,
}

impl Drop for World {
    /// Breaks reference cycles: pending callbacks keep their brokers alive, and the brokers own the queues of those
    /// callbacks.
    fn drop(&mut self) {
        self.queue.clear();
        self.deferred.clear();
        self.network.streams.clear();
        for node in &mut self.nodes {
            node.disk.stop_after(0);
            self.ended.extend(node.process.take().map(|process| Arc::downgrade(&process.broker.cluster)));
        }
        let now = Now { monotonic: MonotonicMs(self.now_ms), wall: TimestampMs(0) };
        for cluster in self.ended.iter().filter_map(Weak::upgrade) {
            cluster.stop_waiting(now);
        }
        while !self.effects.take().is_empty() {}
    }
}

impl World {
    pub(super) fn new(seed: u64, plan: Plan, rng: Rng, bug: Option<PlantedBug>, is_traced: bool) -> Self {
        let now_ms = plan.start_ms();
        let shared_now_ms = Arc::new(AtomicU64::new(now_ms));
        let mut clients = Client::all(seed, &plan, bug);
        let progress = Rc::default();
        if plan.checks_liveness {
            clients.extend(liveness::clients(seed, bug, &progress));
        }
        let network = Network::new(plan.network, plan.node_count, clients.len().max(1));
        let nodes: Vec<Node> =
            (0..plan.node_count).map(|position| Node::new(position, &shared_now_ms)).collect();
        // A full disk stops the metadata log immediately only if no space is reserved for it.
        for node in nodes.iter().filter(|_| seed % 2 == 1) {
            node.disk.disable_reservations();
        }
        let mut world = Self {
            seed,
            nodes,
            ended: Vec::new(),
            deferred: (0..plan.node_count).map(|_| Vec::new()).collect(),
            up: PeersUp::new(plan.node_count),
            slow_disks: SlowDisks::new(seed, plan.node_count),
            partial_failures: PartialFailures::new(seed),
            network,
            plan,
            rng,
            now_ms,
            shared_now_ms,
            queue: BinaryHeap::new(),
            next_serial: 0,
            events_now: 0,
            effects: Effects::default(),
            clients,
            progress,
            checkers: Checkers::default(),
            trace: Trace::new(is_traced),
            hash: 0,
            counts: Counts::default(),
            is_healed: false,
            healed_at_ms: 0,
            are_clients_stopped: false,
            bucket: SharedBucket::new(seed),
            operator: Operator::default(),
            table_faults: TableFaults::default(),
            missing: MissingFiles::new(seed),
            link: None,
            source_calls: Vec::new(),
            bug,
            earlier_markers: BTreeMap::new(),
            share_requests: BTreeMap::new(),
            logged: None,
        };
        world.at(now_ms + CHECK_INTERVAL_MS, Event::Check);
        for node in 0..world.plan.node_count {
            world.at(0, Event::Start { node });
        }
        if bug == Some(PlantedBug::StartIsolated) {
            world.isolate_forever(0);
        }
        for node in world.nodes.iter().filter(|_| world.plan.checks_liveness) {
            node.clock.off_by_ms.store(-liveness::PAUSE_MS, Ordering::Relaxed);
        }
        // Only the admin client runs until the logs are aged, or the applications' pause has ended.
        for client in 0..if world.plan.is_old || world.plan.checks_liveness { 1 } else { world.clients.len() }
        {
            world.at(now_ms + 100, Event::Wake { client });
        }
        world
    }

    /// Starts clients that have waited.
    pub(super) fn start_clients(&mut self, is_chosen: impl Fn(&Client) -> bool) {
        for client in 0..self.clients.len() {
            if is_chosen(&self.clients[client]) {
                self.at(self.now_ms, Event::Wake { client });
            }
        }
    }

    /// Tells the checkers what the plan allows.
    pub(super) fn configure_checkers(&mut self) {
        let (checkers, plan) = (&mut self.checkers, &self.plan);
        checkers.shares.plan = plan.shares;
        checkers.tables.plan = plan.tables;
        checkers.declare_losses(plan.is_lossy(), plan.has_unclean_elections());
        checkers.is_link_destination = plan.is_link_destination;
        checkers.remote.plan.clone_from(&plan.remote);
        checkers.remote.skew_ms = if plan.faults.contains(&Fault::ClockJump) { HOUR_MS } else { 0 };
        checkers.is_compacted = plan.is_compacted;
        if !plan.admin.alters_min_insync {
            checkers.min_insync = plan.min_insync.unsigned_abs().into();
        }
    }

    /// Adds what the disks and the checkers have counted. Call it once, when the history has ended.
    pub(super) fn collect_counts(&mut self) {
        let failed_sync_count = self.nodes.iter().map(|node| node.disk.failed_sync_count()).sum();
        let flip_count = self.flip_count();
        self.counts.faults.add_many(Fault::SyncError, failed_sync_count);
        self.counts.faults.add_many(Fault::FlipRead, flip_count);
        self.counts.shares.dead_letters += self.checkers.shares.dead_letter_count();
        self.counts.tables += self.checkers.tables.counts;
    }

    pub(super) fn at(&mut self, at_ms: u64, event: Event) {
        self.next_serial += 1;
        let at_ms = at_ms.max(self.now_ms);
        self.queue.push(Reverse(Scheduled { at_ms, serial: self.next_serial, event }));
    }

    /// Processes events until `until_ms`. Returns false if a violation is found.
    pub(super) fn run_until(&mut self, until_ms: u64) -> bool {
        while let Some(Reverse(first)) = self.queue.peek() {
            if !self.checkers.is_ok() {
                return false;
            }
            if until_ms < first.at_ms {
                break;
            }
            let Some(Reverse(Scheduled { at_ms, event, .. })) = self.queue.pop() else { break };
            self.events_now = if self.now_ms == at_ms { self.events_now + 1 } else { 0 };
            self.set_time(at_ms);
            self.counts.events += 1;
            if self.events_now > EVENTS_PER_MS_MAX {
                self.checkers.report(Rule::Panic, format!("busy loop at {at_ms} ms"));
                return false;
            }
            self.process_event(event);
        }
        self.set_time(until_ms.max(self.now_ms));
        self.checkers.is_ok()
    }

    fn set_time(&mut self, now_ms: u64) {
        (self.now_ms, self.checkers.now_ms) = (now_ms, now_ms);
        self.shared_now_ms.store(now_ms, Ordering::Relaxed);
    }

    fn process_event(&mut self, event: Event) {
        if let Some(node) = event.node(&self.network)
            && self.now_ms < self.nodes[node].paused_until_ms
        {
            self.deferred[node].push(event);
            return;
        }
        self.hash = (self.hash ^ self.now_ms.wrapping_mul(0x9e37_79b9_7f4a_7c15) ^ event.number())
            .wrapping_mul(0x0000_0100_0000_01b3)
            .rotate_left(23);
        match event {
            Event::Task { incarnation, task } => self.run_task(incarnation, task),
            Event::Job { incarnation, kind, serial } => self.run_job(incarnation, kind, serial),
            Event::Raft { from, to, bytes, is_snapshot } => {
                self.on_raft_message(from, to, bytes, is_snapshot);
            }
            Event::PeerLost { at, peer } => self.lose_peer(at, peer),
            Event::PeerTried { at, peer } => match self.network.lookup_ms(self.now_ms) {
                0 => self.try_peer(at, peer),
                lookup_ms => self.at(self.now_ms + lookup_ms, Event::PeerResolved { at, peer }),
            },
            Event::PeerResolved { at, peer } => self.try_peer(at, peer),
            Event::Campaign { at, peer } => {
                if let Some(process) = &self.nodes[at].process
                    && process.handle.quorum().leader == Some(node_id(peer))
                {
                    process.handle.leader_gone();
                    self.effects.due(process.incarnation, Task::Raft, 0);
                }
            }
            Event::Start { node } => self.start(node),
            Event::Kill { incarnation } => {
                if self.process(Some(incarnation)).is_some() {
                    self.kill(incarnation.node);
                }
            }
            // Ignore the event if a later pause has extended this one. `DiskEmptied` does the same.
            Event::Resume { node } if self.now_ms < self.nodes[node].paused_until_ms => {}
            Event::Resume { node } => {
                let deferred = std::mem::take(&mut self.deferred[node]);
                self.nodes[node].paused_until_ms = 0;
                for event in deferred {
                    self.at(self.now_ms, event);
                }
            }
            Event::Request { stream, request, frame } => self.on_request(stream, request, &frame),
            Event::Response { stream, request, response } => {
                if self.network.streams.contains_key(&stream)
                    && let Some(pending) = self.network.pending.remove(&request)
                {
                    self.on_response(pending.requester, Some(response));
                }
            }
            Event::Closed { stream } => self.on_closed(stream),
            Event::Broken { stream } => self.close(stream),
            Event::Refused { request } => {
                if let Some(pending) = self.network.pending.remove(&request) {
                    self.on_response(pending.requester, None);
                }
            }
            Event::Timeout { request } => {
                if let Some(stream) = self.network.pending.get(&request).map(|pending| pending.stream) {
                    self.close(stream);
                }
            }
            Event::Wake { client } => self.with_client(client, Client::wake),
            Event::Fault => self.inject_fault(),
            Event::Bucket(event) => self.on_bucket_event(event),
            Event::Link => self.step_link(),
            Event::SourceResponse { incarnation, response, done } => {
                if self.process(Some(incarnation)).is_some() {
                    done(response.ok_or_else(|| "the connection is closed".to_owned()));
                }
            }
            Event::Check => {
                self.admit_joiners();
                self.advance_removal();
                self.advance_disks();
                self.draw_disk_stall();
                self.advance_partial_failures();
                self.clear_preferences();
                self.draw_nearly_full_disks();
                self.follow_repairs();
                self.advance_missing_files();
                self.advance_sessions();
                self.checkers.check_nodes(&self.nodes);
                self.check_remote();
                self.operate_tables();
                self.commit_positions();
                if self.nodes.iter().any(Node::has_flipped_batch) {
                    self.checkers.corrupt_until(self.now_ms + CHECK_INTERVAL_MS);
                }
                self.at(self.now_ms + CHECK_INTERVAL_MS, Event::Check);
            }
            Event::DiskEmptied { node } if self.now_ms < self.nodes[node].full_until_ms => {}
            Event::DiskEmptied { node } => {
                if self.nodes[node].empty_disk() {
                    self.counts.faults.add(Fault::DiskFull);
                }
            }
        }
        self.settle();
        if let Some(logged) = &self.logged {
            for line in logged.take() {
                self.trace.record(format_args!("{}     {line}", self.now_ms));
            }
        }
    }

    /// Applies the queued effects, until there are none left.
    pub(super) fn settle(&mut self) {
        loop {
            let effects = self.effects.take();
            if effects.is_empty() {
                return;
            }
            for effect in effects {
                self.apply_effect(effect);
            }
        }
    }

    fn apply_effect(&mut self, effect: Effect) {
        match effect {
            Effect::Due { incarnation, task, at_ms } => self.schedule_task(incarnation, task, at_ms),
            Effect::Job { incarnation, kind, job } => self.queue_job(incarnation, kind, job),
            Effect::Raft { incarnation, to, message } => {
                self.send_raft_message(incarnation.node, position(to), &message);
            }
            Effect::Fetch { incarnation, to, host, channel, frame, done } => {
                let to = position(to);
                let key = (incarnation.node, to, channel);
                let known = self.network.follower_streams.get(&key).copied();
                let is_there = host == self.nodes[to].host;
                let dial =
                    || is_there.then(|| self.connect(Endpoint::Node(incarnation.node), to, Port::Kafka))?;
                let stream = known.or_else(dial);
                if let Some(stream) = stream {
                    self.network.follower_streams.insert(key, stream);
                }
                let timeout_ms = FOLLOWER_TIMEOUT_MS + u64::from(self.plan.replica_wait_ms.unsigned_abs());
                if self.bug == Some(PlantedBug::RepeatMarkers) && channel == PeerChannel::Markers {
                    let earlier =
                        strip_marker_numbers(&frame).and_then(|frame| self.earlier_markers.insert(to, frame));
                    if let Some(earlier) = earlier {
                        let requester =
                            Requester::Follower { incarnation, to, channel, done: Box::new(|_| ()) };
                        self.send_request(stream, requester, earlier, timeout_ms);
                    }
                }
                let frame = match self.bug {
                    Some(bug) => bug.follower_request(incarnation, frame, &mut self.rng),
                    None => frame,
                };
                self.send_request(
                    stream,
                    Requester::Follower { incarnation, to, channel, done },
                    frame,
                    timeout_ms,
                );
            }
            Effect::Forward { incarnation, to, frame, done } => {
                let stream = self.connect(Endpoint::Node(incarnation.node), position(to), Port::Raft);
                let mut whole = BytesMut::with_capacity(frame.len() + LENGTH_BYTES);
                whole.extend_from_slice(&u32::try_from(frame.len()).unwrap_or(0).to_be_bytes());
                whole.extend_from_slice(&frame);
                self.send_request(
                    stream,
                    Requester::Node { incarnation, done },
                    whole.freeze(),
                    FORWARD_TIMEOUT_MS,
                );
            }
            Effect::Failed { incarnation } => {
                let is_current = |process: &node::Process| process.incarnation == incarnation;
                let node = &self.nodes[incarnation.node];
                if let Some(process) = node.process.as_ref().filter(|it| is_current(it)) {
                    let causes: Vec<_> =
                        process.logs.dirs().offline().iter().map(|(_, cause)| cause.to_string()).collect();
                    let text =
                        format!("node {}: its log directory is offline: {}", node.id, causes.join("; "));
                    self.process_failed(incarnation.node, &text);
                }
            }
            Effect::Bucket(call) => self.call_bucket(call),
            Effect::Publish(call) => self.call_catalog(call),
            Effect::Source(call) => self.source_calls.push(call),
            Effect::Reply { request, reply } => self.on_reply(request, reply),
            Effect::Image { incarnation, image, mut changed, deleted } => {
                self.checkers.deleted(incarnation, &deleted);
                if let Some(bug) = self.bug {
                    for (_, _, state) in &mut changed {
                        bug.seen(incarnation.node, state);
                    }
                    if bug == PlantedBug::DeleteByReplay {
                        self.delete_by_replay(incarnation, &image, &changed);
                    }
                }
                self.checkers.image(incarnation, &image, &changed);
                self.check_degraded_nodes(&image);
                let wall_ms = node::START_MS.saturating_add_unsigned(self.now_ms);
                self.checkers.remote_heads(self.bucket.store(), &image, wall_ms);
            }
        }
    }

    /// Makes a process delete every log that was ever moved off its node, as if it replayed old metadata entries as new
    /// ones.
    fn delete_by_replay(
        &mut self,
        incarnation: Incarnation,
        image: &MetadataImage,
        changed: &[PartitionUpdate],
    ) {
        for (topic, index, state) in changed {
            let Some(topic) = image.topic_by_id(*topic) else { continue };
            let name = TopicPartition { topic: Arc::clone(&topic.name), partition: *index };
            for node in state.dropped.iter() {
                self.nodes[position(*node)].moved_away.insert(name.clone());
            }
        }
        let node = &self.nodes[incarnation.node];
        let Some(process) = &node.process else { return };
        for name in &node.moved_away {
            // Usually the log is already gone.
            drop(process.logs.delete(chronik_broker::Clock::now(&node.clock), name));
        }
    }

    /// The process of this incarnation, if it is still running.
    pub(super) fn process(&self, incarnation: Option<Incarnation>) -> Option<&node::Process> {
        let incarnation = incarnation?;
        self.nodes[incarnation.node].process.as_ref().filter(|process| process.incarnation == incarnation)
    }

    pub(super) fn schedule_task(&mut self, incarnation: Incarnation, task: Task, at_ms: u64) {
        let mut at_ms = at_ms.max(self.now_ms) + self.disk_latency_ms(task);
        // Both tasks wait for the disk, so the partitions lag behind the metadata image.
        if matches!(task, Task::Node(NodeTask::Sync | NodeTask::Apply)) {
            at_ms += self.rng.below(self.plan.sync_ms_max + 1);
        }
        let Some(process) = self.nodes[incarnation.node]
            .process
            .as_mut()
            .filter(|process| process.incarnation == incarnation)
        else {
            return;
        };
        let due_ms = &mut process.due_ms[task.number()];
        if at_ms < *due_ms {
            *due_ms = at_ms;
            self.at(at_ms, Event::Task { incarnation, task });
        }
    }

    fn run_task(&mut self, incarnation: Incarnation, task: Task) {
        let (now_ms, retry_ms) = (self.now_ms, self.stall_retry_ms(incarnation.node, task));
        let node = &mut self.nodes[incarnation.node];
        let now = chronik_broker::Clock::now(&node.clock);
        let Some(process) = node.process.as_mut().filter(|process| process.incarnation == incarnation) else {
            return;
        };
        let due_ms = &mut process.due_ms[task.number()];
        if now_ms < *due_ms {
            return;
        }
        *due_ms = u64::MAX;
        if let Some(retry_ms) = retry_ms {
            self.effects.due(incarnation, task, retry_ms);
            return;
        }
        let stopped = match self.bug {
            Some(PlantedBug::StopControllers) => Some(Task::Node(NodeTask::Controller)),
            Some(PlantedBug::StopMaintenance) => Some(Task::Node(NodeTask::Maintenance)),
            Some(PlantedBug::StopScrubbers) => Some(Task::Node(NodeTask::Scrub)),
            _ => None,
        };
        let is_over = self.is_healed && self.are_clients_stopped && task == Task::Node(NodeTask::Scrub);
        if is_over || self.is_healed && stopped == Some(task) {
            return;
        }
        if self.bug == Some(PlantedBug::BusyLoop) {
            self.effects.due(incarnation, task, now_ms);
        }
        let next = match task {
            Task::Raft => match process.driver.poll(now.monotonic) {
                Ok(next) => next,
                Err(error) => {
                    let text = format!("node {}: the metadata log failed: {error:?}", node.id);
                    self.process_failed(incarnation.node, &text);
                    return;
                }
            },
            Task::RaftWrite => {
                if process.writer.as_ref().is_some_and(RaftWriter::run) {
                    self.effects.due(incarnation, Task::Raft, 0);
                }
                None
            }
            Task::Node(task) => process.node.run(task, now),
            Task::Clean => {
                let was_busy = process.cleaner.is_busy();
                let next = process.cleaner.step(now);
                self.counts.logs_cleaned += u64::from(was_busy && !process.cleaner.is_busy());
                Some(next)
            }
            Task::Ready => self.enter_service(incarnation.node),
            Task::Leave => self.leave(incarnation.node),
        };
        if let Some(next) = next {
            // Let other tasks run before a task that is immediately due again.
            let at_ms = if next.0 <= now_ms && task != Task::Raft { now_ms + 1 } else { next.0 };
            self.effects.due(incarnation, task, at_ms);
        }
    }

    /// Ends a failed process and schedules a restart. This is a violation unless a disk fault justifies it.
    pub(super) fn process_failed(&mut self, node: usize, text: &str) {
        self.trace.record(format_args!("{} {text}", self.now_ms));
        if !self.remove_damaged_files(node, text) && !self.nodes[node].is_excused(self.now_ms) {
            self.checkers.report(Rule::Panic, text.to_owned());
        }
        self.end(node, Crash::Process);
        let pause_ms = 200 + self.rng.below(500);
        self.at(self.now_ms + pause_ms, Event::Start { node });
    }

    fn start(&mut self, position: usize) {
        let node = &self.nodes[position];
        if node.process.is_some() || node.membership.is_gone() || node.is_held {
            return;
        }
        self.readdress(position);
        let (seed, now_ms) = (self.seed, self.now_ms);
        let node = &mut self.nodes[position];
        node.is_off = false;
        node.failed_syncs_before = node.disk.failed_sync_count();
        let start = Start {
            seed,
            plan: &self.plan,
            effects: &self.effects,
            up: &self.up,
            bug: self.bug,
            operator: &self.operator,
        };
        match node::start(node, &start) {
            Ok(process) => {
                self.trace.record(format_args!(
                    "{now_ms} node {} starts, incarnation {}",
                    node.id, process.incarnation.number
                ));
                self.checkers.logs_recovered(&process.logs);
                node.process = Some(process);
                self.counts.registry.compacted_starts +=
                    u64::from(self.plan.registry.is_some() && has_compacted_schemas(node));
                for peer in (0..self.plan.node_count).filter(|peer| *peer != position) {
                    // The node connects to its peers at once, and they reconnect to it shortly afterwards.
                    self.at(now_ms + 1, Event::PeerTried { at: position, peer });
                    let pause_ms = self.rng.below(RECONNECT_MS);
                    self.at(now_ms + pause_ms, Event::PeerTried { at: peer, peer: position });
                }
            }
            Err(text) => {
                let text = format!("node {} failed to start: {text}", node.id);
                self.process_failed(position, &text);
            }
        }
    }

    /// Ends a process and its connections.
    pub(super) fn end(&mut self, position: usize, crash: Crash) {
        let now_ms = self.now_ms;
        let node = &mut self.nodes[position];
        node.is_stopping = false;
        // Faults armed for this process must not hit the next one.
        node.clear_faults();
        let Some(process) = node.process.take() else {
            node.disk.crash(crash);
            node.keep_disk_full();
            return;
        };
        self.counts.exits += 1;
        self.counts.jobs.dropped += process.jobs.queued_count();
        let incarnation = process.incarnation;
        // Destructors must not be able to write to the disk.
        node.disk.stop_after(0);
        self.ended.push(Arc::downgrade(&process.broker.cluster));
        drop(process);
        node.disk.crash(crash);
        node.keep_disk_full();
        node.paused_until_ms = 0;
        self.deferred[position].clear();
        let is_off = matches!(crash, Crash::PowerLoss { .. });
        node.is_off = is_off;
        self.trace.record(format_args!("{now_ms} node {} exits: {crash:?}", node.id));
        // Drain the effects that the process queued as it was dropped.
        self.settle();
        self.close_connections(incarnation, is_off);
    }

    /// Closes the connections of an exited process. The operating system closes them at once, unless the machine lost
    /// power.
    pub(super) fn close_connections(&mut self, incarnation: Incarnation, is_off: bool) {
        let position = incarnation.node;
        for stream in self.network.streams_to(incarnation) {
            let Some(from) = self.network.streams.get(&stream).map(|stream| stream.from) else { continue };
            let at_ms = self.network.arrival_ms(&mut self.rng, self.now_ms, Endpoint::Node(position), from);
            // After a power loss, peers notice only when the rebooted machine resets the connection.
            let at_ms = if is_off { at_ms + 1_500 } else { at_ms };
            self.at(at_ms, Event::Broken { stream });
        }
        for stream in self.network.streams_of(Endpoint::Node(position)) {
            self.network.give_up(stream);
            let Some(to) = self.network.streams.get(&stream).map(|stream| stream.to) else { continue };
            let end = Endpoint::Node(to);
            let at_ms = self.network.arrival_ms(&mut self.rng, self.now_ms, Endpoint::Node(position), end);
            let at_ms = if is_off { at_ms + 1_500 } else { at_ms };
            self.at(at_ms, Event::Closed { stream });
        }
        for peer in (0..self.plan.node_count).filter(|peer| *peer != position) {
            self.up.set(position, peer, false);
            let at_ms = self.network.arrival_ms(
                &mut self.rng,
                self.now_ms,
                Endpoint::Node(position),
                Endpoint::Node(peer),
            );
            self.at(if is_off { at_ms + 1_500 } else { at_ms }, Event::PeerLost { at: peer, peer: position });
        }
    }

    /// The number of bits flipped in reads from all disks.
    pub(super) fn flip_count(&self) -> u64 {
        self.nodes.iter().map(|node| node.disk_faults.flip_count()).sum()
    }

    /// Runs a client, and performs the actions that it queues.
    pub(super) fn with_client(&mut self, number: usize, act: impl FnOnce(&mut Client, &mut Context<'_>)) {
        if self.are_clients_stopped {
            return;
        }
        let mut actions = Vec::new();
        self.checkers.flip_count = self.flip_count();
        {
            let mut context = Context {
                client: number,
                request: Request::default(),
                now_ms: self.now_ms,
                node_count: self.plan.node_count,
                first_correlation_id: if self.plan.is_old { FIRST_OLD_CORRELATION_ID } else { 0 },
                rng: &mut self.rng,
                checkers: &mut self.checkers,
                trace: &mut self.trace,
                counts: &mut self.counts,
                bug: self.bug,
                actions: &mut actions,
            };
            act(&mut self.clients[number], &mut context);
        }
        for action in actions {
            match action {
                Action::Call { node, frame, token, timeout_ms } => {
                    let key = (number, node);
                    let known = self.network.client_streams.get(&key).copied();
                    let stream = known.or_else(|| self.connect(Endpoint::Client(number), node, Port::Kafka));
                    if let Some(stream) = stream {
                        self.network.client_streams.insert(key, stream);
                    }
                    self.send_request(stream, Requester::Client { client: number, token }, frame, timeout_ms);
                }
                Action::Disconnect { node } => {
                    if let Some(stream) = self.network.client_streams.get(&(number, node)).copied() {
                        self.close(stream);
                    }
                }
                Action::Wake { at_ms } => self.at(at_ms, Event::Wake { client: number }),
            }
        }
    }

    /// Advances a graceful shutdown. Returns when to check again.
    fn leave(&mut self, position: usize) -> Option<MonotonicMs> {
        let connected: Vec<_> = (0..self.plan.node_count)
            .filter(|peer| *peer != position && self.up.is_up(position, *peer))
            .map(node_id)
            .collect();
        let node = &mut self.nodes[position];
        let now = chronik_broker::Clock::now(&node.clock);
        let process = node.process.as_mut()?;
        let next = process.node.advance_shutdown(process.shutdown.as_mut()?, &connected, now);
        self.effects.due(process.incarnation, Task::Raft, 0);
        if next.is_none() {
            self.shut_down(position);
        }
        next
    }
}
