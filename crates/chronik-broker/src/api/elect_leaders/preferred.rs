//! Preferred elections, which the partitions' current leaders carry out.

use std::sync::Arc;

use chronik_controller::{ApiError, ElectionError, ElectionType};
use chronik_metadata::{CommandKind, MetadataImage, ProposeError};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::elect_leaders_response::ReplicaElectionResult;
use chronik_types::{MonotonicMs, PartitionIndex};

use super::{Done, ELECTIONS_PER_REQUEST_MAX, plan, result};
use crate::broker::Broker;

pub(super) fn elect(
    broker: &Broker,
    image: Arc<MetadataImage>,
    wanted: Option<Vec<TopicPartitions>>,
    done: Done,
) {
    let (results, elections) = plan(&image, ElectionType::Preferred, wanted.as_deref());
    let commands = elections.into_commands();
    if !(1..=ELECTIONS_PER_REQUEST_MAX).contains(&commands.len()) {
        // This responds without a proposal.
        return super::elect(&broker.cluster, &image, ElectionType::Preferred, wanted, MonotonicMs(0), done);
    }
    let elections = commands.into_iter().filter_map(|command| {
        if let Some(CommandKind::SetPartitionLeader(election)) = command.kind { Some(election) } else { None }
    });
    let cluster = Arc::clone(&broker.cluster);
    let attempted = move |outcome: Result<(), ProposeError>| match outcome {
        Ok(()) => cluster.with_fresh_image(move |image| {
            done(image.map(|image| verified(&image, results)).map_err(|error| ApiError::from(&error)));
        }),
        Err(error) => done(Err(ApiError::from(&error))),
    };
    broker.controller.elect_preferred(image, elections.collect(), Box::new(attempted));
}

/// Fails the planned elections that have not taken place.
fn verified(image: &MetadataImage, mut results: Vec<ReplicaElectionResult>) -> Vec<ReplicaElectionResult> {
    for ReplicaElectionResult { topic, partition_result } in &mut results {
        for planned in partition_result.iter_mut().filter(|it| it.error_code == 0) {
            let state = image.topic(topic).and_then(|it| it.partition(PartitionIndex(planned.partition_id)));
            if state.is_none_or(|state| state.leader.as_ref() != state.replicas.first()) {
                *planned = result(planned.partition_id, Err(ElectionError::PreferredLeaderNotAvailable));
            }
        }
    }
    results
}
