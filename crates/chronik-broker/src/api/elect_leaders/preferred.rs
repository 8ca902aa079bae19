//! Preferred elections, which the partitions' current leaders carry out.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_controller::{ApiError, ElectionError, ElectionType, Ranking};
use chronik_metadata::{MetadataImage, ProposeError, SetPartitionLeader};
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_protocol::messages::elect_leaders_response::ReplicaElectionResult;

use super::{Done, limited, plan, result};
use crate::broker::Broker;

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
    let (planned_on, planned) = (Arc::clone(&image), elections.clone());
    let cluster = Arc::clone(&broker.cluster);
    let attempted = move |outcome: Result<(), ProposeError>| match outcome {
        Ok(()) => cluster.with_fresh_image(move |image| {
            done(
                image
                    .map(|image| {
                        verified(&Ranking::new(&image, &preferences), &planned_on, &planned, results)
                    })
                    .map_err(|error| ApiError::from(&error)),
            );
        }),
        Err(error) => done(Err(ApiError::from(&error))),
    };
    broker.controller.elect_preferred(image, elections, Box::new(attempted));
}

/// Fails the planned elections that have not taken place.
fn verified(
    ranking: &Ranking<'_>,
    planned_on: &MetadataImage,
    planned: &[SetPartitionLeader],
    mut results: Vec<ReplicaElectionResult>,
) -> Vec<ReplicaElectionResult> {
    let fulfilled = planned.iter().filter(|election| ranking.is_fulfilled(election));
    let fulfilled: BTreeSet<_> = fulfilled.map(|it| (it.topic_id(), it.partition)).collect();
    for ReplicaElectionResult { topic, partition_result } in &mut results {
        for outcome in partition_result.iter_mut().filter(|it| it.error_code == 0) {
            let index = outcome.partition_id;
            if !planned_on.topic(topic).is_some_and(|topic| fulfilled.contains(&(topic.id, index))) {
                *outcome = result(index, Err(ElectionError::PreferredLeaderNotAvailable));
            }
        }
    }
    results
}
