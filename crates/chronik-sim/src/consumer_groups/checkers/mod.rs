//! The invariant checkers, one in each file.

mod commit;
mod converge;
mod convert;
mod epoch;
mod fold;
mod owner;
mod responses;

use chronik_protocol::messages::consumer_group_describe_response::Assignment;

pub(super) use self::epoch::Observed;
pub(super) use self::responses::OpenRequest;
use super::topics::{Partition, Partitions};

/// The partitions of an assignment in a `ConsumerGroupDescribe` response.
pub(super) fn described_partitions(assignment: &Assignment) -> Partitions {
    assignment
        .topic_partitions
        .iter()
        .flat_map(|topic| Partition::each(topic.topic_id, &topic.partitions))
        .collect()
}
