//! Group members, decoded from the describe response of each group type.

use std::sync::Arc;

use bytes::Bytes;
use chronik_client::Address;
use chronik_protocol::messages::consumer_group_describe_response::{Assignment, Member as ConsumerMember};
use chronik_protocol::messages::describe_groups_response::DescribedGroupMember;
use chronik_protocol::messages::share_group_describe_response::Member as ShareMember;
use chronik_protocol::messages::streams_group_describe_response_v1::Member as DescribedStreamsMember;
use chronik_protocol::messages::{ConsumerProtocolAssignment, ConsumerProtocolSubscription, Message};
use chronik_protocol::wire::Reader;
use chronik_types::TopicPartition;
use serde::{Serialize, Serializer};

use super::{CLASSIC, CONSUMER, SHARE, STREAMS, StreamsMember, Tasks, Topology};

/// The epoch of a static member that has left and is expected to return.
const LEFT_STATIC_EPOCH: i32 = -2;

/// A member of a group. The epoch, subscription and target are `None` in a classic group. A share group has no
/// target, and a streams group no subscription.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Member {
    /// The member id.
    pub id: String,
    /// The client id.
    pub client_id: String,
    /// The client's host.
    pub host: String,
    /// The `group.instance.id` of a static member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// The assigned partitions, including those that the member has yet to revoke. In a streams group, the input
    /// partitions of the active tasks.
    #[serde(serialize_with = "names")]
    pub partitions: Vec<TopicPartition>,
    /// The member's protocol, which has the name of a group type, if the coordinator reports it.
    pub protocol: Option<&'static str>,
    /// The member epoch.
    pub epoch: Option<i32>,
    /// The names of the subscribed topics.
    pub subscribed_topics: Option<Vec<String>>,
    /// The regular expression of the subscribed topics.
    pub subscribed_regex: Option<String>,
    /// The target assignment, sorted.
    #[serde(serialize_with = "optional_names")]
    pub target: Option<Vec<TopicPartition>>,
    /// The process and the tasks of a member of a streams group.
    #[serde(flatten)]
    pub streams: Option<StreamsMember>,
}

fn names<S: Serializer>(partitions: &[TopicPartition], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(partitions.iter().map(ToString::to_string))
}

#[expect(clippy::ref_option, reason = "serde requires this signature")]
fn optional_names<S: Serializer>(
    partitions: &Option<Vec<TopicPartition>>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    match partitions {
        Some(partitions) => names(partitions, serializer),
        None => serializer.serialize_none(),
    }
}

impl Member {
    pub(super) fn classic(member: DescribedGroupMember) -> Self {
        Self {
            id: member.member_id,
            client_id: member.client_id,
            host: without_slash(member.client_host),
            instance_id: member.group_instance_id,
            partitions: assigned(&member.member_assignment),
            protocol: Some(CLASSIC),
            ..Self::default()
        }
    }

    pub(super) fn consumer(mut member: ConsumerMember) -> Self {
        member.subscribed_topic_names.sort();
        Self {
            id: member.member_id,
            client_id: member.client_id,
            host: without_slash(member.client_host),
            instance_id: member.instance_id,
            partitions: sorted(member.assignment),
            protocol: match member.member_type {
                0 => Some(CLASSIC),
                1 => Some(CONSUMER),
                _ => None,
            },
            epoch: Some(member.member_epoch),
            subscribed_topics: Some(member.subscribed_topic_names),
            subscribed_regex: member.subscribed_topic_regex.filter(|regex| !regex.is_empty()),
            target: Some(sorted(member.target_assignment)),
            streams: None,
        }
    }

    pub(super) fn share(mut member: ShareMember) -> Self {
        member.subscribed_topic_names.sort();
        let topics = member.assignment.topic_partitions.into_iter();
        let mut partitions: Vec<_> = topics.flat_map(|it| of_topic(it.topic_name, it.partitions)).collect();
        partitions.sort();
        Self {
            id: member.member_id,
            client_id: member.client_id,
            host: without_slash(member.client_host),
            partitions,
            protocol: Some(SHARE),
            epoch: Some(member.member_epoch),
            subscribed_topics: Some(member.subscribed_topic_names),
            ..Self::default()
        }
    }

    pub(super) fn streams(
        member: DescribedStreamsMember,
        topology: &Topology,
        assignment_epoch: i32,
    ) -> Self {
        let (tasks, target_tasks) = (Tasks::read(member.assignment), Tasks::read(member.target_assignment));
        Self {
            id: member.member_id,
            client_id: member.client_id,
            host: without_slash(member.client_host),
            instance_id: member.instance_id,
            partitions: tasks.input_partitions(topology),
            protocol: Some(if member.is_classic { CLASSIC } else { STREAMS }),
            epoch: Some(member.member_epoch),
            target: Some(target_tasks.input_partitions(topology)),
            streams: Some(StreamsMember {
                process_id: member.process_id,
                endpoint: member.user_endpoint.map(|it| Address { host: it.host, port: it.port }.to_string()),
                topology_epoch: member.topology_epoch,
                tasks,
                target_tasks,
                is_behind: member.member_epoch < assignment_epoch,
            }),
            ..Self::default()
        }
    }

    /// Returns whether the member has neither partitions nor standby tasks.
    pub(crate) fn is_idle(&self) -> bool {
        self.partitions.is_empty() && self.streams.as_ref().is_none_or(|it| it.tasks == Tasks::default())
    }

    /// Returns whether the member is subscribed to a topic, or has one of its partitions.
    pub(crate) fn consumes(&self, topic: &str) -> bool {
        self.partitions.iter().any(|id| *id.topic == *topic)
            || self.subscribed_topics.iter().flatten().any(|name| name == topic)
    }

    /// Returns the assigned partitions that are not in the target assignment.
    pub fn revoking(&self) -> impl Iterator<Item = &TopicPartition> {
        let is_revoked =
            |id: &&TopicPartition| self.target.as_ref().is_some_and(|it| it.binary_search(id).is_err());
        self.partitions.iter().filter(is_revoked)
    }

    /// Returns whether this is a static member that has left. It keeps its partitions until its session expires.
    pub fn has_left(&self) -> bool {
        self.epoch == Some(LEFT_STATIC_EPOCH)
    }
}

fn sorted(assignment: Assignment) -> Vec<TopicPartition> {
    let topics = assignment.topic_partitions.into_iter();
    let mut partitions: Vec<_> = topics.flat_map(|it| of_topic(it.topic_name, it.partitions)).collect();
    partitions.sort();
    partitions
}

fn of_topic(name: String, indexes: Vec<i32>) -> impl Iterator<Item = TopicPartition> {
    let name: Arc<str> = name.into();
    indexes.into_iter().map(move |index| TopicPartition::new(Arc::clone(&name), index))
}

/// Strips the slash from Java's address format, `/10.0.0.3`.
fn without_slash(host: String) -> String {
    host.strip_prefix('/').map(ToOwned::to_owned).unwrap_or(host)
}

/// Decodes an assignment in the standard consumer protocol. Returns no partitions for any other format.
pub(crate) fn assigned(assignment: &Bytes) -> Vec<TopicPartition> {
    let topics =
        read_embedded::<ConsumerProtocolAssignment>(assignment).unwrap_or_default().assigned_partitions;
    topics.into_iter().flat_map(|it| of_topic(it.topic, it.partitions)).collect()
}

/// Decodes a subscription in the standard consumer protocol. Returns no topics for any other format.
pub(super) fn subscribed(metadata: &Bytes) -> Vec<String> {
    read_embedded::<ConsumerProtocolSubscription>(metadata).unwrap_or_default().topics
}

fn read_embedded<M: Message>(bytes: &Bytes) -> Option<M> {
    let mut reader = Reader::new(bytes);
    let version = reader.i16().ok()?;
    M::decode(&mut reader, version.min(M::MAX_VERSION)).ok()
}

#[cfg(test)]
mod tests {
    use chronik_protocol::messages::consumer_group_describe_response::TopicPartitions;
    use chronik_protocol::messages::streams_group_describe_response_v1 as streams;
    use serde_json::json;

    use super::*;
    use crate::groups::Subtopology;

    #[test]
    fn streams_member_owns_the_input_partitions_of_its_active_tasks() {
        let ids = |partitions| vec![streams::TaskIds { subtopology_id: "1".into(), partitions }];
        let tasks = |active, standby| streams::Assignment {
            active_tasks: ids(active),
            standby_tasks: ids(standby),
            warmup_tasks: Vec::new(),
        };
        let subtopology = Subtopology {
            id: "1".into(),
            source_topics: vec!["users".into()],
            repartition_topics: vec!["by-user".into()],
            changelog_topics: vec!["store".into()],
        };
        let described = DescribedStreamsMember {
            member_epoch: 3,
            assignment: tasks(vec![10, 2], vec![0]),
            target_assignment: tasks(Vec::new(), vec![2]),
            ..Default::default()
        };
        let member =
            json!(Member::streams(described, &Topology { epoch: 0, subtopologies: vec![subtopology] }, 4));
        assert_eq!(member["partitions"], json!(["by-user-2", "by-user-10", "users-2", "users-10"]));
        assert_eq!(member["tasks"], json!({"active": ["1_2", "1_10"], "standby": ["1_0"], "warmup": []}));
        assert_eq!((&member["target"], &member["target_tasks"]["standby"]), (&json!([]), &json!(["1_2"])));
        assert_eq!(member["is_behind"], true);
    }

    #[test]
    fn consumer_member_revokes_the_partitions_outside_its_target() {
        let orders = |partitions| Assignment {
            topic_partitions: vec![TopicPartitions {
                topic_name: "orders".into(),
                partitions,
                ..Default::default()
            }],
        };
        let member = Member::consumer(ConsumerMember {
            member_epoch: 3,
            subscribed_topic_names: vec!["orders".into()],
            subscribed_topic_regex: Some(String::new()),
            assignment: orders(vec![1, 0]),
            target_assignment: orders(vec![2, 0]),
            member_type: 0,
            ..Default::default()
        });
        assert_eq!(member.revoking().collect::<Vec<_>>(), [&TopicPartition::new("orders", 1)]);
        let wanted = json!({
            "id": "", "client_id": "", "host": "", "protocol": "classic", "epoch": 3,
            "subscribed_topics": ["orders"], "subscribed_regex": null,
            "partitions": ["orders-0", "orders-1"], "target": ["orders-0", "orders-2"],
        });
        assert_eq!(json!(member), wanted);
        assert_eq!(Member { target: None, ..member }.revoking().count(), 0);
    }
}
