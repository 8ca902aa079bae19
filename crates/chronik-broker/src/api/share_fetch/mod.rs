//! `ShareFetch` (key 78, versions 1–2): acquires records of the partitions in a share session (KIP-932).
//!
//! The request's acknowledgements are stored first. It then reads, or parks until records become available.

mod parked;
mod respond;

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_protocol::messages::share_acknowledge_request::AcknowledgementBatch;
use chronik_protocol::messages::{ShareFetchRequest, ShareFetchResponse};
use chronik_share::Demand;
use chronik_types::{ErrorCode, MonotonicMs};

use crate::api::entry::{Api, Operation, Quota, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::share_settings::ShareSettings;
use crate::remote::DownloadWaker;
use crate::reply::ResponsePart;
use crate::share_state::messages::TopicPartition;
use crate::shares::read::{self, Budget, Fetched};
use crate::shares::{IDLE, MemberKey, OPEN_EPOCH, ShareLeader};

use super::outcomes::Outcomes;
use super::share_acknowledge::{Acknowledged, Requested, acknowledge, check_topic, identify, session_error};

/// The `ShareAcquireMode` in which `MaxRecords` may be exceeded up to the end of a batch.
const BATCH_OPTIMIZED: i8 = 0;
/// The `ShareAcquireMode` in which it may not.
const RECORD_LIMIT: i8 = 1;

/// The handler of this API.
pub(super) struct ShareFetch;

/// What a request fetches, and the outcome of its acknowledgements.
struct Plan {
    member: MemberKey,
    session_id: u64,
    /// In the order in which they are read.
    partitions: Vec<TopicPartition>,
    max_records: i64,
    completes_batches: bool,
    batch_size: i64,
    min_bytes: u64,
    max_bytes: u64,
    deadline: MonotonicMs,
    acknowledged: Acknowledged,
    /// The share partitions that have failed while the request was parked. It does not load them again.
    failed: BTreeMap<TopicPartition, ErrorCode>,
    download_waker: Option<Arc<DownloadWaker>>,
}

/// A share partition that had no records for a fetch, and what the fetch saw of it.
type Awaited = (Arc<ShareLeader>, (Option<i64>, i64));

impl Api for ShareFetch {
    type Request = ShareFetchRequest;
    type Response = ShareFetchResponse;

    const VERSIONS: (i16, i16) = (1, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });
    const QUOTA: Quota = Quota::Fetch;

    fn handle(broker: &Arc<Broker>, context: RequestContext, mut request: ShareFetchRequest) {
        let (mut named, mut requested) = (Vec::new(), Requested::new());
        for topic in std::mem::take(&mut request.topics) {
            for partition in topic.partitions {
                let key = (topic.topic_id, partition.partition_index);
                named.push(key);
                for batch in partition.acknowledgement_batches {
                    let (first_offset, last_offset) = (batch.first_offset, batch.last_offset);
                    let batch = AcknowledgementBatch {
                        first_offset,
                        last_offset,
                        acknowledge_types: batch.acknowledge_types,
                    };
                    requested.entry(key).or_default().push(batch);
                }
            }
        }
        let mut plan = match plan(broker, &context, &mut request, &named, !requested.is_empty()) {
            Ok(plan) => plan,
            Err((error, message)) => {
                let response = ShareFetchResponse {
                    error_code: error.code(),
                    error_message: Some(message.to_owned()),
                    ..Default::default()
                };
                // Clients retry at once when the limit is reached, so that response is delayed.
                let delay_ms =
                    if error == ErrorCode::ShareSessionLimitReached { request.max_wait_ms } else { 0 };
                return Outcomes::<()>::new(
                    broker,
                    context,
                    1,
                    Box::new(move |context, _| context.reply(&response)),
                )
                .wait(delay_ms);
            }
        };
        let (member, fetching) = (plan.member.clone(), Arc::clone(broker));
        let fetch = move |context: RequestContext, acknowledged| {
            plan.acknowledged = acknowledged;
            Arc::clone(&context.connection).defer(move || read_and_respond(&fetching, context, plan));
        };
        acknowledge(
            broker,
            context,
            &member,
            (requested, request.is_renew_ack),
            request.share_session_epoch,
            fetch,
        );
    }
}

/// Validates the request, and applies it to its session.
fn plan(
    broker: &Broker,
    context: &RequestContext,
    request: &mut ShareFetchRequest,
    named: &[TopicPartition],
    has_acknowledgements: bool,
) -> Result<Plan, (ErrorCode, &'static str)> {
    let member = identify(broker, context, request.group_id.take(), request.member_id.take())?;
    let epoch = request.share_session_epoch;
    if request.is_renew_ack
        && [request.max_wait_ms, request.min_bytes, request.max_bytes, request.max_records] != [0; 4]
    {
        return Err((
            ErrorCode::InvalidRequest,
            "With IsRenewAck, MaxWaitMs, MinBytes, MaxBytes and MaxRecords must be 0.",
        ));
    } else if ![BATCH_OPTIMIZED, RECORD_LIMIT].contains(&request.share_acquire_mode) {
        return Err((ErrorCode::InvalidRequest, "ShareAcquireMode must be 0 or 1."));
    } else if epoch == OPEN_EPOCH && has_acknowledgements {
        return Err((
            ErrorCode::InvalidRequest,
            "The request that opens a share session must not have acknowledgements.",
        ));
    } else if epoch == OPEN_EPOCH {
        broker.shares.open_session(&member, &context.connection).map_err(session_error)?;
    }
    let forgotten = request.forgotten_topics_data.iter();
    let forgotten: Vec<_> =
        forgotten.flat_map(|topic| topic.partitions.iter().map(|index| (topic.topic_id, *index))).collect();
    let acquires = 0 < request.max_records && 0 < request.max_bytes;
    let (session_id, partitions) = broker
        .shares
        .continue_session(context.now, &member, epoch, (named, &forgotten), acquires)
        .map_err(session_error)?;

    let max_bytes =
        request.max_bytes.min(broker.cluster.config.fetch_max_bytes).min(broker.quotas.amount_max(context));
    let unsigned = |value: i32| u64::try_from(value).unwrap_or(0);
    Ok(Plan {
        download_waker: broker.remote.download_waker(),
        member,
        session_id,
        partitions,
        max_records: request.max_records.into(),
        completes_batches: request.share_acquire_mode == BATCH_OPTIMIZED,
        batch_size: if request.share_acquire_mode == BATCH_OPTIMIZED { request.batch_size.into() } else { 0 },
        min_bytes: unsigned(request.min_bytes.min(max_bytes)),
        max_bytes: unsigned(max_bytes),
        deadline: context
            .connection
            .fetch_deadline(context.now.monotonic.plus_ms(unsigned(request.max_wait_ms))),
        acknowledged: Acknowledged::new(),
        failed: BTreeMap::new(),
    })
}

/// Acquires records and responds. Parks the request if there are none and it may still wait.
fn read_and_respond(broker: &Arc<Broker>, mut context: RequestContext, plan: Plan) {
    let now = broker.cluster.clock.now();
    context.now = now;
    let settings = broker.shares.settings(&plan.member.group);
    let mut results: BTreeMap<TopicPartition, Result<Fetched, ErrorCode>> = BTreeMap::new();
    // The quota is checked before acquiring, because withheld records would stay locked. A closing connection may release
    // another member's records before it cancels this fetch, which must not use up a delivery of them.
    if plan.partitions.is_empty()
        || context.connection.is_closed()
        || !broker.shares.is_open(&plan.member, plan.session_id)
        || !broker.quotas.admit_fetch(&context)
    {
        return respond::send(broker, context, &settings, plan.acknowledged, results);
    }
    let permissions = broker.access_control.topics(&context, Operation::Read);
    let mut leaders = Vec::with_capacity(plan.partitions.len());
    for &partition in &plan.partitions {
        let checked = plan
            .failed
            .get(&partition)
            .map_or_else(|| check_topic(broker, &permissions, partition), |error| Err(*error));
        match checked
            .and_then(|()| broker.shares.open(now, &plan.member.partition(partition), &plan.member.member))
        {
            Ok(leader) => leaders.push((partition, leader)),
            Err(error) => drop(results.insert(partition, Err(error))),
        }
    }
    drop(permissions);
    // As in Kafka, a request without a valid partition fails at once. One whose state could not be loaded waits, because
    // each attempt costs a call to the share coordinator.
    let has_valid_partition = !leaders.is_empty() || !plan.failed.is_empty();
    let may_wait = has_valid_partition && now.monotonic < plan.deadline && !broker.cluster.is_stopping();
    let too_few =
        (may_wait && 1 < plan.min_bytes).then(|| below_min_bytes(&plan, &settings, &leaders)).flatten();
    let awaited =
        too_few.unwrap_or_else(|| (acquire(broker, &context, &plan, &settings, leaders, &mut results), 1));
    // As in Fetch, only a wrong leader ends the wait. Other errors would make the client spin.
    let is_urgent =
        |result: &Result<Fetched, ErrorCode>| matches!(result, Ok(_) | Err(ErrorCode::NotLeaderOrFollower));
    // `MinBytes` 0 is met by any partition that could be read, but not while a state is loading or a window is full.
    let is_satisfied = plan.min_bytes == 0
        && awaited.0.iter().any(|(_, (next_offset, _))| next_offset.is_some())
        && !plan.download_waker.as_ref().is_some_and(|waker| waker.is_awaited());
    if may_wait
        && !is_satisfied
        && !results.values().any(is_urgent)
        && plan.acknowledged.values().all(Result::is_ok)
    {
        return parked::park(broker, context, plan, &settings, awaited);
    }
    let failed = results.iter().filter(|(_, result)| result.is_err()).map(|(partition, _)| *partition);
    for partition in broker.shares.take_unreported(&plan.member, plan.session_id, failed) {
        results.entry(partition).or_insert_with(|| Ok(Fetched::default()));
    }
    respond::send(broker, context, &settings, plan.acknowledged, results);
}

/// Returns all partitions if together they have fewer than `MinBytes` to deliver, and how many are missing.
fn below_min_bytes(
    plan: &Plan,
    settings: &ShareSettings,
    leaders: &[(TopicPartition, Arc<ShareLeader>)],
) -> Option<(Vec<Awaited>, u64)> {
    let (mut awaited, mut bytes) = (Vec::new(), 0);
    for (_, leader) in leaders {
        let end = read::readable_end(leader.partition(), settings);
        let next_offset = leader.position(&settings.partition).ok()?.map(|it| it.next_offset);
        bytes += next_offset
            .filter(|from| *from < end)
            .map_or(0, |from| read::available_bytes(leader, from, end, plan.min_bytes));
        awaited.push((Arc::clone(leader), (next_offset, end)));
    }
    (bytes < plan.min_bytes).then_some((awaited, plan.min_bytes.saturating_sub(bytes)))
}

/// Acquires records within the request's limits. Returns the partitions that had none.
fn acquire(
    broker: &Broker,
    context: &RequestContext,
    plan: &Plan,
    settings: &ShareSettings,
    leaders: Vec<(TopicPartition, Arc<ShareLeader>)>,
    results: &mut BTreeMap<TopicPartition, Result<Fetched, ErrorCode>>,
) -> Vec<Awaited> {
    let demand = Demand {
        member: &plan.member.member,
        max_records: plan.max_records,
        completes_batches: plan.completes_batches,
        is_first: true,
    };
    let mut budget = Budget {
        demand,
        batch_size: plan.batch_size,
        max_bytes: plan.max_bytes,
        used_bytes: 0,
        partition_count: leaders.len(),
        memory: &broker.record_memory,
        remote: &broker.remote,
        download_waker: plan.download_waker.as_ref(),
    };
    let mut awaited = Vec::new();
    for (partition, leader) in leaders {
        if budget.demand.max_records <= 0 || budget.max_bytes <= budget.used_bytes {
            break;
        }
        match read::fetch(context.now, &leader, settings, &budget) {
            Ok(fetched) if fetched.acquired.is_empty() && !fetched.has_more => {
                awaited.push((leader, fetched.seen));
            }
            // The share partition was dropped as idle just now, and the next fetch loads it again.
            Err(IDLE) => drop(results.insert(partition, Ok(Fetched::default()))),
            result => {
                let fetched = result.as_ref().ok();
                let len_bytes = fetched.iter().flat_map(|it| &it.records).map(ResponsePart::len_bytes).sum();
                leader.partition().traffic.share_fetched(len_bytes);
                budget.used_bytes += len_bytes;
                budget.demand.is_first = budget.used_bytes == 0;
                if fetched.iter().flat_map(|it| &it.acquired).any(|it| it.is_isolated(&settings.partition)) {
                    budget.demand.max_records = 0;
                }
                budget.demand.max_records -=
                    fetched.iter().flat_map(|it| &it.acquired).map(|it| it.last - it.first + 1).sum::<i64>();
                results.insert(partition, result);
            }
        }
    }
    broker.quotas.charge_fetch(context, budget.used_bytes);
    awaited
}
