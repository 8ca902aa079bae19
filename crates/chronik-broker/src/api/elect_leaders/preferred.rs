//! Preferred elections, which the partitions' current leaders carry out.

use std::sync::Arc;

use chronik_controller::{ApiError, ElectionError, ElectionType};
use chronik_metadata::{MetadataImage, ProposeError};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::elect_leaders_response::ReplicaElectionResult;
use chronik_types::PartitionIndex;

use super::{Done, limited, plan, result};
use crate::broker::Broker;
use crate::controller::has_new_leader;

pub(super) fn elect(
    broker: &Broker,
    image: Arc<MetadataImage>,
    wanted: Option<Vec<TopicPartitions>>,
    done: Done,
) {
    let preferences = broker.controller.preferences();
    let (results, elections) = plan(&image, &preferences, ElectionType::Preferred, wanted.as_deref());
    let elections = match limited(elections) {
        Ok(elections) if elections.is_empty() => return done(Ok(results)),
        Ok(elections) => elections,
        Err(error) => return done(Err(error)),
    };
    let planned_on = Arc::clone(&image);
    let cluster = Arc::clone(&broker.cluster);
    let attempted = move |outcome: Result<(), ProposeError>| match outcome {
        Ok(()) => cluster.with_fresh_image(move |image| {
            done(
                image
                    .map(|image| verified(&image, &planned_on, results))
                    .map_err(|error| ApiError::from(&error)),
            );
        }),
        Err(error) => done(Err(ApiError::from(&error))),
    };
    broker.controller.elect_preferred(image, elections, Box::new(attempted));
}

/// Fails the planned elections that have not taken place.
fn verified(
    image: &MetadataImage,
    planned_on: &MetadataImage,
    mut results: Vec<ReplicaElectionResult>,
) -> Vec<ReplicaElectionResult> {
    for ReplicaElectionResult { topic, partition_result } in &mut results {
        for outcome in partition_result.iter_mut().filter(|it| it.error_code == 0) {
            let index = outcome.partition_id;
            let key = planned_on.topic(topic).map(|topic| (topic.id, PartitionIndex(index)));
            if !key.is_some_and(|key| has_new_leader(planned_on, image, key)) {
                *outcome = result(index, Err(ElectionError::PreferredLeaderNotAvailable));
            }
        }
    }
    results
}
