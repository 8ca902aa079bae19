//! The members of a group, as the old protocol and the new one tell them.

use bytes::Bytes;
use chronik_protocol::messages::consumer_group_describe_response::Member as ConsumerMember;
use chronik_protocol::messages::describe_groups_response::DescribedGroupMember;
use chronik_protocol::messages::{ConsumerProtocolAssignment, Message as _};
use chronik_protocol::wire::Reader;
use chronik_types::TopicPartition;
use serde::{Serialize, Serializer};

/// A member of a group.
#[derive(Clone, Debug, Serialize)]
pub struct Member {
    /// The id that the group knows it by.
    pub id: String,
    /// What the client calls itself.
    pub client_id: String,
    /// Where it connects from.
    pub host: String,
    /// Its id across restarts, where it has one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// The partitions that it reads.
    #[serde(serialize_with = "names")]
    pub partitions: Vec<TopicPartition>,
}

fn names<S: Serializer>(partitions: &[TopicPartition], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_seq(partitions.iter().map(ToString::to_string))
}

impl Member {
    pub(super) fn classic(member: DescribedGroupMember) -> Self {
        Self {
            id: member.member_id,
            client_id: member.client_id,
            host: without_slash(member.client_host),
            instance_id: member.group_instance_id,
            partitions: assigned(&member.member_assignment),
        }
    }

    pub(super) fn consumer(member: ConsumerMember) -> Self {
        let topics = member.assignment.topic_partitions.into_iter();
        let partitions = topics.flat_map(|topic| {
            let name: std::sync::Arc<str> = topic.topic_name.into();
            topic
                .partitions
                .into_iter()
                .map(move |index| TopicPartition::new(std::sync::Arc::clone(&name), index))
        });
        Self {
            id: member.member_id,
            client_id: member.client_id,
            host: without_slash(member.client_host),
            instance_id: member.instance_id,
            partitions: partitions.collect(),
        }
    }
}

/// Java writes an address as `/10.0.0.3`.
fn without_slash(host: String) -> String {
    host.strip_prefix('/').map(ToOwned::to_owned).unwrap_or(host)
}

/// What Java's consumers, and all that follow them, put into an assignment. Other clients may put anything there, and then
/// nothing is known.
fn assigned(assignment: &Bytes) -> Vec<TopicPartition> {
    let mut reader = Reader::new(assignment);
    let Ok(version) = reader.i16() else { return Vec::new() };
    let version = version.min(ConsumerProtocolAssignment::MAX_VERSION);
    let Ok(assignment) = ConsumerProtocolAssignment::decode(&mut reader, version) else { return Vec::new() };
    let topics = assignment.assigned_partitions.into_iter();
    let partitions = topics.flat_map(|topic| {
        let name: std::sync::Arc<str> = topic.topic.into();
        topic
            .partitions
            .into_iter()
            .map(move |index| TopicPartition::new(std::sync::Arc::clone(&name), index))
    });
    partitions.collect()
}
