//! Fetch (key 1, versions 4–18): returns records from memory or as regions of segment files.
//!
//! Requests identify topics by name up to version 12 and by id from version 13 (KIP-516). Fetch sessions exist from
//! version 7 (KIP-227). A fetch that finds fewer than `min_bytes` is parked until they arrive or `max_wait_ms` elapses.
//! It is never parked if a partition has an error, a diverging epoch or a preferred read replica, or if none of its
//! partitions exists.

mod outlines;
mod parked;
mod rack;
mod read;
mod respond;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use chronik_metadata::MetadataImage;
use chronik_protocol::fetch::TOPIC_ID_VERSION;
use chronik_protocol::messages::{FetchRequest, FetchResponse};
use chronik_replication::INELIGIBLE_EPOCH;
use chronik_types::{
    BrokerEpoch, COUNTING_RACK, ErrorCode, LogIndex, MonotonicMs, NodeId, OUTLINE_RACK, Offset,
    PartitionIndex, TopicId,
};

use crate::api::audited::is_between_nodes;
use crate::api::entry::{Api, Operation, Quota, RequiredAcl, Resource};
use crate::api::repeats::may_repeat;
use crate::broker::Broker;
use crate::cluster::UsedId;
use crate::context::{FetchPurpose, RequestContext};
use crate::fetch_session::{Conditions, FetchContext, PartitionFetch, SessionKey, SessionRequest, Target};
use crate::partition::{Isolation, Slot};
use crate::replication::{ANY_REPLICA_READER, ConfirmedEpochs};

use rack::Rack;
use read::{FetchLimits, Replica, read_all, record_follower_fetch};

/// How long after `max_wait_ms` a response with only empty batches is sent, if they are hidden otherwise. It must
/// arrive after kafka-go's own deadline, which `max_wait_ms` rounds down.
const EMPTY_BATCH_DELAY_MS: i32 = 20;
/// The `read_committed` isolation level.
const READ_COMMITTED: i8 = 1;
/// The config for the least time that a fetch waits for evicted records.
const REMOTE_WAIT_MS: &str = "remote.fetch.max.wait.ms";

/// A decoded fetch with its partitions resolved.
struct FetchPlan {
    limits: FetchLimits,
    session: FetchContext,
    session_epoch: i32,
    /// The partitions to visit. An incremental fetch omits the idle partitions of its session.
    targets: Vec<Target>,
    /// The last ACL change at the time when the targets were authorized.
    acls_changed_at: LogIndex,
}

impl FetchPlan {
    /// Adds the session's partitions that have changed since the targets were chosen.
    fn add_changed(&mut self) {
        if let FetchContext::Incremental(session) = &self.session {
            let mut session = session.lock();
            if session.is_current(self.session_epoch) {
                session.add_changed(&mut self.targets);
            }
        }
    }

    /// Returns the readable end offset of each resolved target.
    fn readable_ends(&self) -> Vec<Offset> {
        let partitions = self.targets.iter().filter_map(|target| target.partition.as_ref().ok());
        partitions.map(|partition| self.limits.end_of(partition)).collect()
    }

    /// Fails all targets with an authorization error.
    fn deny_all(&mut self) {
        for target in &mut self.targets {
            target.partition = Err(ErrorCode::TopicAuthorizationFailed);
        }
    }

    /// Fails the topics that the client may not read, whether or not they exist.
    fn check_topics(&mut self, broker: &Broker, context: &RequestContext) {
        let permissions = broker.access_control.topics(context, Operation::Read);
        if permissions.is_open() {
            return;
        }
        let image = broker.cluster.metadata.image();
        let by_id = TOPIC_ID_VERSION <= context.version();
        for target in &mut self.targets {
            let key = &target.key;
            let is_allowed = if by_id {
                image.topic_by_id(key.topic_id).is_none_or(|topic| permissions.authorize(topic))
            } else {
                image.topic(&key.topic).map_or_else(
                    || permissions.authorize_name(&key.topic),
                    |topic| permissions.authorize(topic),
                )
            };
            if !is_allowed {
                target.partition = Err(ErrorCode::TopicAuthorizationFailed);
            }
        }
    }

    /// Logs the reads of a client that fetches as a follower, and so needs no ACL on the topics.
    fn audit_follower(&self, broker: &Broker, context: &RequestContext) {
        let (permissions, image) =
            (broker.access_control.topics(context, Operation::Read), broker.cluster.metadata.image());
        for topic in
            self.targets.iter().filter_map(|it| image.topic_by_id(it.partition.as_ref().ok()?.topic_id))
        {
            permissions.audit(topic);
        }
    }

    /// Authorizes the fetch again if ACLs changed while it was parked.
    fn reauthorize(&mut self, broker: &Broker, context: &RequestContext) {
        let acls_changed_at = broker.cluster.metadata.image().acls_changed_at();
        if self.acls_changed_at == acls_changed_at {
            return;
        }
        match self.limits.replica {
            Some(replica) if !broker.access_control.may_fetch_as(context, replica.node) => self.deny_all(),
            Some(_) => {}
            None => self.check_topics(broker, context),
        }
    }

    /// Returns whether a follower that may be serving consumers has not been sent the current high watermark. Only a
    /// fetch session records the value that was sent.
    fn owes_high_watermark(&self, now: MonotonicMs) -> bool {
        let (Some(replica), FetchContext::Incremental(session)) = (self.limits.replica, &self.session) else {
            return false;
        };
        let partitions =
            self.targets.iter().filter_map(|target| Some((&target.key, target.partition.as_ref().ok()?)));
        let mut read_there =
            partitions.filter(|(_, partition)| partition.may_have_readers(now, replica.node)).peekable();
        read_there.peek().is_some() && {
            let session = session.lock();
            read_there
                .any(|(key, partition)| session.sent_high_watermark(key) < partition.high_watermark().get())
        }
    }
}

/// The handler of this API.
pub(super) struct Fetch;

impl Api for Fetch {
    type Request = FetchRequest;
    type Response = FetchResponse;

    const VERSIONS: (i16, i16) = (4, 18);
    const RUNS_CONCURRENTLY: bool = true;
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Topic });
    const QUOTA: Quota = Quota::Fetch;

    fn run(broker: &Arc<Broker>, context: RequestContext, body: Bytes) {
        let Some((mut context, request)) = context.decode::<FetchRequest>(&body) else { return };
        context.fetch_purpose = match request.rack_id.as_str() {
            OUTLINE_RACK if broker.cluster.audit.is_on() => FetchPurpose::Outlines,
            COUNTING_RACK if context.connection.access.console_user_address.is_some() => {
                FetchPurpose::Statistics
            }
            COUNTING_RACK | OUTLINE_RACK => FetchPurpose::Sample,
            _ => FetchPurpose::Read,
        };
        drop(body);
        let version = context.version();
        let max_bytes = request.max_bytes.min(broker.cluster.config.fetch_max_bytes);
        let max_bytes = max_bytes.min(broker.quotas.amount_max(&context));
        let replica = replica_of(&request);
        context.counters.count_fetch(replica.is_some());
        let rack = Rack::of(broker, &context, &request);
        let limits = FetchLimits {
            max_wait_ms: request.max_wait_ms,
            // A `min_bytes` above the response limit could never be satisfied.
            min_bytes: request.min_bytes.min(max_bytes),
            max_bytes,
            isolation: if request.isolation_level == READ_COMMITTED {
                Isolation::ReadCommitted
            } else {
                Isolation::ReadUncommitted
            },
            replica: replica.filter(|replica| broker.access_control.may_fetch_as(&context, replica.node)),
            any_replica: [request.replica_id, request.replica_state.replica_id].contains(&ANY_REPLICA_READER),
            hides_empty_batches: hides_empty_batches(&context, &request),
            channel: broker
                .cluster
                .controller_channel
                .get()
                .filter(|_| matches!(rack, Rack::Other(_)))
                .cloned(),
            rack,
            record_memory: Arc::clone(&broker.record_memory),
            remote: Arc::clone(&broker.remote),
            download_waker: replica.map_or_else(|| broker.remote.download_waker(), |_| None),
            confirmed: ConfirmedEpochs::default(),
        };
        let is_unauthorized_follower = replica.is_some() && limits.replica.is_none();
        let by_id = version >= TOPIC_ID_VERSION;
        let owner = broker.access_control.session_owner(&context.connection);
        let image = broker.cluster.metadata.image();
        let (named, forgotten) = name_partitions(&image, &request, by_id);
        let session_request = SessionRequest {
            session_id: request.session_id,
            session_epoch: request.session_epoch,
            owner: owner.as_ref(),
            uses_topic_ids: by_id,
            partitions: &named,
            forgotten: &forgotten,
        };
        let session = match broker.fetch_sessions.context(context.now.monotonic, &session_request) {
            Ok(session) => session,
            Err(error) => {
                respond::error(context, error);
                return;
            }
        };
        let (now, acls_changed_at) = (context.now.monotonic, image.acls_changed_at());
        let target = |key, fetch, slot| {
            let target = target(broker, &image, key, fetch, slot, by_id);
            if replica.is_none() && matches!(target.partition, Err(ErrorCode::UnknownTopicId)) {
                broker.cluster.check_issued(
                    &image,
                    UsedId::Topic(target.key.topic_id),
                    context.connection.peer,
                );
            }
            target
        };
        let targets = match &session {
            FetchContext::Sessionless | FetchContext::Full => {
                named.into_iter().map(|(key, fetch)| target(key, fetch, None)).collect()
            }
            FetchContext::Incremental(session) => {
                let conditions = Conditions {
                    connection: context.connection.id,
                    reader: limits.reader(),
                    broker_epoch: replica.and_then(|replica| replica.broker_epoch),
                    any_replica: limits.any_replica,
                    rack: limits.rack.clone(),
                    acls_changed_at,
                    has_quorum_lease: broker.cluster.has_quorum_lease(now),
                };
                let active = session.lock().begin(now, conditions);
                active.into_iter().map(|(key, fetch, slot)| target(key, fetch, Some(slot))).collect()
            }
        };
        let mut plan =
            FetchPlan { limits, session, session_epoch: request.session_epoch, targets, acls_changed_at };
        if plan.limits.replica.is_some()
            && broker.cluster.audit.is_on()
            && !is_between_nodes(broker, &context)
        {
            plan.audit_follower(broker, &context);
        }
        if is_unauthorized_follower {
            plan.deny_all();
        } else if plan.limits.replica.is_none() {
            plan.check_topics(broker, &context);
        }
        // Both come before the read, so that a parked fetch detects every later append.
        let (has_partitions, seen_ends) = match &plan.session {
            FetchContext::Incremental(session) => (session.lock().subscribe(&plan.targets), Vec::new()),
            FetchContext::Sessionless | FetchContext::Full => {
                let ends = plan.readable_ends();
                (!ends.is_empty(), ends)
            }
        };
        if let Some(replica) = plan.limits.replica {
            for target in &plan.targets {
                record_follower_fetch(context.now, replica, target);
            }
        }
        let mut reading = read_all(&plan.limits, &plan.targets);
        if reading.outcomes.iter().any(|outcome| outcome.needs_confirmation) {
            return confirm_and_respond(broker, context, plan);
        }
        // As on Kafka, a fetch waits for a download even if the client would not wait for new records.
        let awaits_download = reading.bytes == 0 && plan.limits.awaits_download();
        if awaits_download {
            let wait_ms = broker
                .cluster
                .configs
                .values()
                .get_or(REMOTE_WAIT_MS, broker.cluster.config.remote_fetch_max_wait_ms);
            plan.limits.max_wait_ms = plan.limits.max_wait_ms.max(wait_ms);
            plan.limits.min_bytes = plan.limits.min_bytes.max(1);
        }
        if 0 < plan.limits.max_wait_ms && reading.has_only_empty_batches() {
            plan.limits.max_wait_ms = plan.limits.max_wait_ms.saturating_add(EMPTY_BATCH_DELAY_MS);
            plan.limits.min_bytes = plan.limits.min_bytes.max(1);
        }
        let is_time_up = plan.limits.max_wait_ms <= 0;
        if is_time_up
            || broker.cluster.is_stopping()
            || !has_partitions
            || reading.is_enough(&plan.limits)
            || plan.owes_high_watermark(context.now.monotonic)
        {
            if is_time_up {
                reading.time_out();
            }
            respond::fetched(broker, context, &plan, reading);
        } else {
            parked::park(broker, context, plan, reading.bytes, &seen_ends);
        }
    }
}

/// Returns whether the request may come from a consumer that cannot read empty batches (ADR 109): kafka-go uses version
/// 10, kafkajs 11, and kafka-python 12.
fn hides_empty_batches(context: &RequestContext, request: &FetchRequest) -> bool {
    let version_max = if request.isolation_level == READ_COMMITTED { 12 } else { 11 };
    context.version() <= version_max
        && request.replica_id == -1
        && context.fetch_purpose == FetchPurpose::Read
}

/// Returns the follower that sent the request, if any. Consumers use replica id −1. Tools use other negative ids, and
/// read as consumers do.
fn replica_of(request: &FetchRequest) -> Option<Replica> {
    let state = &request.replica_state;
    if state.replica_id >= 0 {
        let broker_epoch = (state.replica_epoch >= 0).then_some(BrokerEpoch(state.replica_epoch));
        return Some(Replica { node: NodeId(state.replica_id), broker_epoch });
    }
    (request.replica_id >= 0).then_some(Replica { node: NodeId(request.replica_id), broker_epoch: None })
}

/// Returns the follower's node id if it is another registered broker and its broker epoch matches. Any client can claim
/// to be a follower, so the privileges that this grants are bounded.
fn known_follower(broker: &Broker, replica: Replica) -> Option<NodeId> {
    let image = broker.cluster.metadata.image();
    let known = image.broker(replica.node).filter(|known| known.id != broker.cluster.node_id())?;
    replica
        .broker_epoch
        .is_none_or(|epoch| epoch == known.epoch || epoch == INELIGIBLE_EPOCH)
        .then_some(known.id)
}

/// Responds once the replicas have confirmed the leader epochs.
fn confirm_and_respond(broker: &Arc<Broker>, context: RequestContext, mut plan: FetchPlan) {
    let partitions: Vec<_> = plan.targets.iter().filter_map(|target| target.partition.clone().ok()).collect();
    let responding = Arc::clone(broker);
    let respond = move |confirmed| {
        plan.limits.confirmed = confirmed;
        read_and_respond(&responding, context, &plan, false);
    };
    broker.confirmations.confirm(|| partitions, respond);
}

/// Reads again and responds with the data that is available now.
fn read_and_respond(broker: &Broker, context: RequestContext, plan: &FetchPlan, is_time_up: bool) {
    let mut reading = read_all(&plan.limits, &plan.targets);
    if is_time_up {
        reading.time_out();
    }
    respond::fetched(broker, context, plan, reading);
}

/// The partitions that a request fetches, and those that it removes from its session.
type Named = (Vec<(SessionKey, PartitionFetch)>, Vec<SessionKey>);

/// Builds the session key of each partition, from the topic id or name. A name is allocated once per topic, and is
/// shared with the metadata image if the topic exists.
fn name_partitions(image: &MetadataImage, request: &FetchRequest, by_id: bool) -> Named {
    let nameless = Arc::<str>::default();
    let shared = |name: &str| {
        if by_id {
            return Arc::clone(&nameless);
        }
        image.topic(name).map_or_else(|| Arc::from(name), |topic| Arc::clone(&topic.name))
    };
    let id = |topic_id: TopicId| if by_id { topic_id } else { TopicId::ZERO };
    let mut wanted = Vec::with_capacity(request.topics.iter().map(|topic| topic.partitions.len()).sum());
    for topic in &request.topics {
        let name = shared(&topic.topic);
        for partition in &topic.partitions {
            let key = SessionKey {
                topic_id: id(topic.topic_id),
                topic: Arc::clone(&name),
                partition: partition.partition,
            };
            let fetch = PartitionFetch {
                current_leader_epoch: partition.current_leader_epoch,
                fetch_offset: partition.fetch_offset,
                last_fetched_epoch: partition.last_fetched_epoch,
                log_start_offset: partition.log_start_offset,
                max_bytes: partition.partition_max_bytes,
            };
            wanted.push((key, fetch));
        }
    }
    keep_last(&mut wanted);
    let mut forgotten = Vec::new();
    for topic in &request.forgotten_topics_data {
        let name = shared(&topic.topic);
        forgotten.extend(topic.partitions.iter().map(|partition| SessionKey {
            topic_id: id(topic.topic_id),
            topic: Arc::clone(&name),
            partition: *partition,
        }));
    }
    (wanted, forgotten)
}

/// Removes duplicate partitions as Kafka does: each keeps the position of its first occurrence and the parameters of
/// its last.
fn keep_last(wanted: &mut Vec<(SessionKey, PartitionFetch)>) {
    if !may_repeat(wanted, |(one, _), (other, _)| one == other) {
        return;
    }
    let mut last = BTreeMap::<SessionKey, PartitionFetch>::new();
    for (key, fetch) in &*wanted {
        last.insert(key.clone(), *fetch);
    }
    if last.len() == wanted.len() {
        return;
    }
    wanted.retain_mut(|(key, fetch)| {
        last.remove(key).is_some_and(|found| {
            *fetch = found;
            true
        })
    });
}

fn target(
    broker: &Broker,
    image: &MetadataImage,
    key: SessionKey,
    fetch: PartitionFetch,
    slot: Option<Slot>,
    by_id: bool,
) -> Target {
    let topic = if by_id {
        image.topic_by_id(key.topic_id).ok_or(ErrorCode::UnknownTopicId)
    } else {
        image.topic(&key.topic).ok_or(ErrorCode::UnknownTopicOrPartition)
    };
    let partition =
        topic.and_then(|topic| broker.partitions.partition_of(topic, PartitionIndex(key.partition)));
    Target { key, slot, fetch, partition }
}
