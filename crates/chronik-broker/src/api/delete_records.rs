//! `DeleteRecords` (key 21, versions 0–2): deletes all records before an offset (KIP-107).
//!
//! Offset −1 means the high watermark. The response has the low watermark, the lowest log start offset of any live
//! replica. The request therefore waits for the followers, up to the client's timeout.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{TopicOperation, check, precedes_leadership};
use chronik_protocol::messages::delete_records_request::DeleteRecordsTopic;
use chronik_protocol::messages::delete_records_response::{
    DeleteRecordsPartitionResult, DeleteRecordsTopicResult,
};
use chronik_protocol::messages::{DeleteRecordsRequest, DeleteRecordsResponse};
use chronik_security::Resource as AclResource;
use chronik_types::{ErrorCode, Offset};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::partition::Proof;

use super::outcomes::Outcomes;

/// The offset that means the high watermark.
const HIGH_WATERMARK: i64 = -1;
/// The low watermark returned with an error.
const NO_LOW_WATERMARK: i64 = -1;

type Outcome = Result<Offset, ErrorCode>;

/// The handler of this API.
pub(super) struct DeleteRecords;

impl Api for DeleteRecords {
    type Request = DeleteRecordsRequest;
    type Response = DeleteRecordsResponse;

    const VERSIONS: (i16, i16) = (0, 2);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Delete, resource: Resource::Topic });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DeleteRecordsRequest) {
        let wanted: Vec<(String, i32, i64)> = request
            .topics
            .iter()
            .flat_map(|topic| {
                let partitions = topic.partitions.iter();
                partitions.map(|partition| (topic.name.clone(), partition.partition_index, partition.offset))
            })
            .collect();
        let permissions = broker.access_control.permissions(&context);
        let may_delete = |topic: &DeleteRecordsTopic| {
            permissions.authorize(Operation::Delete, AclResource::topic(&topic.name))
        };
        let allowed: BTreeSet<String> =
            request.topics.iter().filter(|topic| may_delete(topic)).map(|topic| topic.name.clone()).collect();
        let topics = request.topics;
        let requester: Arc<str> = context.requester().to_string().into();
        let outcomes = Outcomes::new(
            broker,
            context,
            wanted.len(),
            Box::new(move |context, outcomes: Vec<Option<Outcome>>| {
                let mut outcomes = outcomes.into_iter();
                let results = topics.into_iter().map(|topic| DeleteRecordsTopicResult {
                    partitions: topic
                        .partitions
                        .iter()
                        .zip(&mut outcomes)
                        .map(|(partition, outcome)| {
                            let outcome = outcome.unwrap_or(Err(ErrorCode::RequestTimedOut));
                            DeleteRecordsPartitionResult {
                                partition_index: partition.partition_index,
                                low_watermark: outcome.map_or(NO_LOW_WATERMARK, Offset::get),
                                error_code: outcome.err().unwrap_or(ErrorCode::None).code(),
                            }
                        })
                        .collect(),
                    name: topic.name,
                });
                context.reply(&DeleteRecordsResponse { topics: results.collect(), ..Default::default() });
            }),
        );
        for (position, (topic, index, before)) in wanted.into_iter().enumerate() {
            let pending = outcomes.clone();
            let begun = if allowed.contains(&topic) {
                delete(broker, (&topic, index), before, &requester, move |outcome| {
                    pending.set(position, outcome);
                })
            } else {
                Err(ErrorCode::TopicAuthorizationFailed)
            };
            if let Err(code) = begun {
                outcomes.set(position, Err(code));
            }
        }
        outcomes.wait(request.timeout_ms);
    }
}

/// Advances the log start offset of one partition. Calls `done` with the low watermark once all live replicas have
/// followed.
fn delete(
    broker: &Arc<Broker>,
    (topic, index): (&str, i32),
    before: i64,
    requester: &Arc<str>,
    done: impl FnOnce(Outcome) + Send + 'static,
) -> Result<(), ErrorCode> {
    let allowed = check(&broker.cluster.metadata.image(), topic, TopicOperation::DeleteRecords);
    let partition = match (broker.partitions.partition_by_name(topic, index), &allowed) {
        // An internal topic that does not exist is reported as unknown.
        (Ok(_) | Err(ErrorCode::NotLeaderOrFollower), Err(error)) if precedes_leadership(error) => {
            return Err(error.code);
        }
        (found, _) => found?,
    };
    let stalled = broker.remote.offsets_if_stalled(&partition);
    if stalled.is_none() {
        partition.check_leader(Proof::Lease)?;
    }
    allowed.map_err(|error| error.code)?;
    let log = partition.log();
    // A compact-only topic always retains the last record of every key.
    let policy = log.config().cleanup_policy;
    if policy.compact && !policy.delete {
        return Err(ErrorCode::PolicyViolation);
    }
    let high_watermark = stalled.as_ref().map_or_else(|| partition.high_watermark(), |offsets| offsets.end);
    let before = if before == HIGH_WATERMARK { high_watermark } else { Offset(before) };
    if before < Offset::ZERO || high_watermark < before {
        return Err(ErrorCode::OffsetOutOfRange);
    }
    let requester = Arc::clone(requester);
    if stalled.is_some() {
        broker.remote.raise_start(&partition, before, done);
    } else if log.config().is_tiered {
        // The start offset of a tiered partition is in the metadata. The local logs follow it.
        broker.remote.raise_start(&Arc::clone(&partition), before, move |raised| match raised {
            Ok(start) => {
                partition.trim(before, requester, Box::new(move |trimmed| done(trimmed.map(|_| start))));
            }
            Err(error) => done(Err(error)),
        });
    } else {
        partition.trim(before, requester, Box::new(done));
    }
    Ok(())
}
