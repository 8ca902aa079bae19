//! `ElectLeaders` (key 43, versions 0–2): runs preferred leader elections (KIP-460), or unclean elections for
//! partitions with no in-sync replica left.
//!
//! Unclean elections of a request form one proposal to the metadata log. It is planned on the newest image, and again if
//! partitions change concurrently. The broker responds once it has applied the proposal or the request has timed out.
//!
//! An unclean election waits until the active replicas have reported their logs, for at most half of the timeout.

mod preferred;

use std::sync::Arc;

use chronik_controller::{
    ApiError, ElectionError, ElectionType, Preferences, REPORT_WAIT_MS, RequestedElections, is_listed_topic,
};
use chronik_metadata::{Command, MetadataImage, ProposeError, SetPartitionLeader};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use chronik_protocol::messages::{ElectLeadersRequest, ElectLeadersResponse};
use chronik_types::{ErrorCode, MonotonicMs, PartitionIndex};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::cluster::{Cluster, Planned};
use crate::context::RequestContext;

use super::outcomes::{Deadline, Outcomes};

/// The maximum number of elections per request (Kafka's `MAX_RECORDS_PER_USER_OP`).
const ELECTIONS_PER_REQUEST_MAX: usize = 10_000;

/// The polling interval while reports are awaited, in milliseconds.
const REPORT_CHECK_MS: u64 = 100;

type Done = Box<dyn FnOnce(Result<Vec<ReplicaElectionResult>, ApiError>) + Send>;

/// The handler of this API.
pub(super) struct ElectLeaders;

impl Api for ElectLeaders {
    type Request = ElectLeadersRequest;
    type Response = ElectLeadersResponse;

    const VERSIONS: (i16, i16) = (0, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(request: ElectLeadersRequest, error: ErrorCode, text: &str) -> Option<ElectLeadersResponse> {
        Some(rejection(request.topic_partitions, &ApiError::new(error, text)))
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ElectLeadersRequest) {
        let named = request.topic_partitions.clone();
        let Some(election) = ElectionType::from_kafka(request.election_type) else {
            let message = format!("Unknown election type {}", request.election_type);
            reject(context, named, &ApiError::new(ErrorCode::InvalidRequest, message));
            return;
        };
        let timeout_ms = request.timeout_ms;
        let deadline = Deadline::of(&context, timeout_ms);
        let too_late = || {
            ApiError::new(ErrorCode::RequestTimedOut, "The request timed out before the elections started.")
        };
        if deadline.is_over(broker) {
            reject(context, named, &too_late());
            return;
        }
        let outcomes = Outcomes::new(
            broker,
            context,
            1,
            Box::new(
                move |context, mut outcomes: Vec<Option<Result<Vec<ReplicaElectionResult>, ApiError>>>| {
                    match outcomes.pop().flatten() {
                        Some(Ok(replica_election_results)) => {
                            context.reply(&ElectLeadersResponse {
                                replica_election_results,
                                ..Default::default()
                            });
                        }
                        Some(Err(error)) => reject(context, named, &error),
                        None => {
                            let message = "The elections timed out, but may still be applied.";
                            reject(context, named, &ApiError::new(ErrorCode::RequestTimedOut, message));
                        }
                    }
                },
            ),
        );
        let pending = outcomes.clone();
        let done: Done = Box::new(move |outcome| pending.set(0, outcome));
        let broker_then = Arc::clone(broker);
        let wanted = request.topic_partitions;
        let wait_ms = u64::try_from(timeout_ms / 2).unwrap_or(0).min(REPORT_WAIT_MS);
        let wait_until = broker.cluster.clock.now().monotonic.plus_ms(wait_ms);
        broker.cluster.with_fresh_image(move |image| match image {
            Ok(_) if deadline.is_over(&broker_then) => done(Err(too_late())),
            Ok(image) if election == ElectionType::Preferred => {
                preferred::elect(&broker_then, image, wanted, done);
            }
            Ok(image) => {
                let preferences = broker_then.controller.preferences();
                elect_unclean(
                    &broker_then.cluster,
                    &image,
                    preferences,
                    wanted.map(Arc::from),
                    wait_until,
                    done,
                );
            }
            Err(error) => done(Err(ApiError::from(&error))),
        });
        outcomes.wait(timeout_ms);
    }
}

fn elect_unclean(
    cluster: &Arc<Cluster>,
    image: &MetadataImage,
    preferences: Preferences,
    wanted: Option<Arc<[TopicPartitions]>>,
    wait_until: MonotonicMs,
    done: Done,
) {
    let (now, named, preferred) = (cluster.clock.now().monotonic, wanted.clone(), preferences.clone());
    // The outcome is `None` while reports are awaited.
    let plan = move |image: &MetadataImage, _is_last| {
        let (results, elections) = plan(image, &preferred, ElectionType::Unclean, named.as_deref());
        if now < wait_until && elections.awaits_reports() {
            return Planned { commands: Vec::new(), outcome: None };
        }
        match limited(elections) {
            Ok(elections) => Planned {
                commands: elections.into_iter().map(Command::from).collect(),
                outcome: Some(Ok(results)),
            },
            Err(error) => Planned { commands: Vec::new(), outcome: Some(Err(error)) },
        }
    };
    let proposer = Arc::clone(cluster);
    let elected = move |outcome: Result<Option<_>, ProposeError>| match outcome {
        Ok(Some(results)) => done(results),
        Ok(None) => {
            let weak = Arc::downgrade(&proposer);
            proposer.timers.run_at(now.plus_ms(REPORT_CHECK_MS), move |_| {
                if let Some(cluster) = weak.upgrade().filter(|cluster| !cluster.is_stopping()) {
                    elect_unclean(&cluster, &cluster.metadata.image(), preferences, wanted, wait_until, done);
                }
            });
        }
        Err(error) => done(Err(ApiError::from(&error))),
    };
    cluster.propose_planned(None, image, Box::new(plan), Box::new(elected));
}

/// Returns the elections, unless they are too many for one request.
fn limited(elections: RequestedElections<'_>) -> Result<Vec<SetPartitionLeader>, ApiError> {
    let commands = elections.into_elections();
    if ELECTIONS_PER_REQUEST_MAX < commands.len() {
        let message = format!("More than {ELECTIONS_PER_REQUEST_MAX} elections in one request.");
        return Err(ApiError::new(ErrorCode::PolicyViolation, message));
    }
    Ok(commands)
}

/// Returns the result for each partition and the elections to propose. If the request covers all partitions, those that
/// need no election are omitted.
fn plan<'a>(
    image: &'a MetadataImage,
    preferences: &'a Preferences,
    election: ElectionType,
    wanted: Option<&[TopicPartitions]>,
) -> (Vec<ReplicaElectionResult>, RequestedElections<'a>) {
    let mut orders = RequestedElections::new(image, preferences, election);
    let mut results = Vec::new();
    if let Some(wanted) = wanted {
        for topic in wanted {
            let partition_result = topic
                .partitions
                .iter()
                .map(|index| result(*index, orders.elect(&topic.topic, PartitionIndex(*index))))
                .collect();
            results.push(ReplicaElectionResult { topic: topic.topic.clone(), partition_result });
        }
    } else {
        for topic in image.topics() {
            let partition_result: Vec<PartitionResult> = topic
                .partitions()
                .map(|(index, _)| result(index.get(), orders.elect(&topic.name, index)))
                .filter(|result| result.error_code != ErrorCode::ElectionNotNeeded.code())
                .collect();
            if is_listed_topic(&topic.name) || !partition_result.is_empty() {
                results.push(ReplicaElectionResult { topic: topic.name.to_string(), partition_result });
            }
        }
    }
    (results, orders)
}

fn result(partition_id: i32, outcome: Result<(), ElectionError>) -> PartitionResult {
    let (error_code, error_message) = match outcome {
        Ok(()) => (ErrorCode::None, None),
        Err(error) => (error.error_code(), Some(error.to_string())),
    };
    PartitionResult { partition_id, error_code: error_code.code(), error_message }
}

/// Rejects the whole request. Version 0 has no top-level error, so each requested partition gets the error too.
fn reject(context: RequestContext, named: Option<Vec<TopicPartitions>>, error: &ApiError) {
    context.reply(&rejection(named, error));
}

fn rejection(named: Option<Vec<TopicPartitions>>, error: &ApiError) -> ElectLeadersResponse {
    let replica_election_results = named
        .unwrap_or_default()
        .into_iter()
        .map(|topic| ReplicaElectionResult {
            topic: topic.topic,
            partition_result: topic
                .partitions
                .into_iter()
                .map(|partition_id| PartitionResult {
                    partition_id,
                    error_code: error.code.code(),
                    error_message: Some(error.message.clone()),
                })
                .collect(),
        })
        .collect();
    ElectLeadersResponse { error_code: error.code.code(), replica_election_results, ..Default::default() }
}
