//! Group members, decoded from the classic and the KIP-848 describe responses.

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
    /// The member id.
    pub id: String,
    /// The client id.
    pub client_id: String,
    /// The client's host.
    pub host: String,
    /// The `group.instance.id` of a static member.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub instance_id: Option<String>,
    /// The assigned partitions.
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

/// Strips the slash from Java's address format, `/10.0.0.3`.
fn without_slash(host: String) -> String {
    host.strip_prefix('/').map(ToOwned::to_owned).unwrap_or(host)
}

/// Decodes an assignment in the standard consumer protocol. Returns no partitions for any other format.
pub(crate) fn assigned(assignment: &Bytes) -> Vec<TopicPartition> {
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
