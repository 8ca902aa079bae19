//! Preferred elections, which the partitions' current leaders carry out.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::{ApiError, ElectionError, ElectionType};
use chronik_metadata::{CommandKind, MetadataImage, ProposeError};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::elect_leaders_response::ReplicaElectionResult;
use chronik_types::{NodeId, PartitionIndex, TopicId};

use super::{Done, limited, plan, result};
use crate::broker::Broker;

pub(super) fn elect(
    broker: &Broker,
    image: Arc<MetadataImage>,
    wanted: Option<Vec<TopicPartitions>>,
    done: Done,
) {
    let (results, elections) = plan(&image, ElectionType::Preferred, wanted.as_deref());
    let commands = match limited(elections) {
        Ok(commands) if commands.is_empty() => return done(Ok(results)),
        Ok(commands) => commands,
        Err(error) => return done(Err(error)),
    };
    let elections = commands.into_iter().filter_map(|command| {
        if let Some(CommandKind::SetPartitionLeader(election)) = command.kind { Some(election) } else { None }
    });
    let elections: Vec<_> = elections.collect();
    let planned = elections.iter().map(|it| ((it.topic_id(), it.partition), it.leader.map(NodeId))).collect();
    let cluster = Arc::clone(&broker.cluster);
    let attempted = move |outcome: Result<(), ProposeError>| match outcome {
        Ok(()) => cluster.with_fresh_image(move |image| {
            done(
                image
                    .map(|image| verified(&image, &planned, results))
                    .map_err(|error| ApiError::from(&error)),
            );
        }),
        Err(error) => done(Err(ApiError::from(&error))),
    };
    broker.controller.elect_preferred(image, elections, Box::new(attempted));
}

/// Fails the planned elections that have not taken place. As in Kafka, the planned leader of a leaderless partition need
/// not be the preferred one.
fn verified(
    image: &MetadataImage,
    planned: &BTreeMap<(TopicId, i32), Option<NodeId>>,
    mut results: Vec<ReplicaElectionResult>,
) -> Vec<ReplicaElectionResult> {
    for ReplicaElectionResult { topic, partition_result } in &mut results {
        for outcome in partition_result.iter_mut().filter(|it| it.error_code == 0) {
            let index = outcome.partition_id;
            let is_elected = image.topic(topic).is_some_and(|topic| {
                let state = topic.partition(PartitionIndex(index));
                state.is_some_and(|state| planned.get(&(topic.id, index)) == Some(&state.leader))
            });
            if !is_elected {
                *outcome = result(index, Err(ElectionError::PreferredLeaderNotAvailable));
            }
        }
    }
    results
}
