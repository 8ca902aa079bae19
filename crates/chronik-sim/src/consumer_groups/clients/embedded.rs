//! The subscriptions and assignments that classic members embed in their requests, and the leader's assignor.

use bytes::Bytes;
use chronik_coordinator::Topics as _;
use chronik_protocol::messages::join_group_response::JoinGroupResponseMember;
use chronik_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use chronik_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, consumer_protocol_assignment,
    consumer_protocol_subscription,
};

use super::Member;
use crate::consumer_groups::topics::{Image, Partition, Partitions, by_topic};
use crate::embedded::{decode, encode};

/// Encodes a member's subscription. A different `nonce` makes a classic group rebalance.
pub(super) fn subscription(member: &Member, image: &Image, version: i16, nonce: u64) -> Bytes {
    let topic = |(topic, partitions)| consumer_protocol_subscription::TopicPartition { topic, partitions };
    let subscription = ConsumerProtocolSubscription {
        topics: member.subscription.resolve(image),
        user_data: Some(format!("{}/{nonce}", image.version).into()),
        owned_partitions: by_name(member.ownership.partitions()).map(topic).collect(),
        generation_id: if version >= 2 && member.epoch > 0 { member.epoch } else { -1 },
        rack_id: None,
    };
    encode(&subscription, version)
}

/// Decodes an assignment, and omits the topics that `image` lacks. Returns `None` if it is malformed.
pub(super) fn assigned_partitions(bytes: &Bytes, image: &Image) -> Option<Partitions> {
    let mut partitions = Partitions::new();
    if !bytes.is_empty() {
        for topic in decode::<ConsumerProtocolAssignment>(bytes)?.assigned_partitions {
            if let Some(id) = image.id_of(&topic.topic) {
                partitions.extend(Partition::each(id, &topic.partitions));
            }
        }
    }
    Some(partitions)
}

/// Assigns each topic round-robin. A partition that another member still owns is withheld until the next rebalance
/// (KIP-429). Returns `None` if a subscription is malformed.
pub(super) fn assign(
    members: &[JoinGroupResponseMember],
    image: &Image,
) -> Option<Vec<SyncGroupRequestAssignment>> {
    let subscriptions: Vec<ConsumerProtocolSubscription> =
        members.iter().map(|member| decode(&member.metadata)).collect::<Option<_>>()?;
    let mut assigned = vec![Partitions::new(); members.len()];
    for (turn, partition) in image.partitions().enumerate() {
        let subscribes = |at: &usize| subscriptions[*at].topics.iter().any(|name| name == partition.topic());
        let owns = |at: usize| {
            let mut owned = subscriptions[at].owned_partitions.iter();
            owned.any(|owned| owned.topic == partition.topic() && owned.partitions.contains(&partition.index))
        };
        if let Some(chosen) = (0..members.len()).filter(subscribes).cycle().nth(turn)
            && !(0..members.len()).any(|at| at != chosen && owns(at))
        {
            assigned[chosen].insert(partition);
        }
    }
    let entry = |(member, partitions): (&JoinGroupResponseMember, Partitions)| {
        let topic = |(topic, partitions)| consumer_protocol_assignment::TopicPartition { topic, partitions };
        let assignment = ConsumerProtocolAssignment {
            assigned_partitions: by_name(partitions).map(topic).collect(),
            user_data: None,
        };
        SyncGroupRequestAssignment { member_id: member.member_id.clone(), assignment: encode(&assignment, 0) }
    };
    Some(members.iter().zip(assigned).map(entry).collect())
}

fn by_name(partitions: Partitions) -> impl Iterator<Item = (String, Vec<i32>)> {
    let named = |(topic_id, indexes)| (Partition { topic_id, index: 0 }.topic().to_owned(), indexes);
    by_topic(partitions).into_iter().map(named)
}
