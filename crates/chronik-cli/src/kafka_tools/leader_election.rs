//! `kafka-leader-election`: elects preferred or unclean leaders.

use chronik_admin::reason;
use chronik_protocol::messages::ElectLeadersRequest;
use chronik_protocol::messages::elect_leaders_request::TopicPartitions;
use chronik_types::{ErrorCode, TopicPartition};

use super::connect::Cluster;
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::{Call, partition_file};

const FLAGS: &str = "bootstrap-server= command-config|admin.config= election-type= topic= partition= \
                     all-topic-partitions path-to-json-file=";

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let kind = flags.required("election-type")?.to_ascii_uppercase();
    let election_type = match kind.as_str() {
        "PREFERRED" => 0,
        "UNCLEAN" => 1,
        _ => return fail("--election-type must be preferred or unclean"),
    };
    let selection = flags.action(&["topic", "all-topic-partitions", "path-to-json-file"])?;
    if selection != "topic" {
        flags.reject_with(selection, &["partition"])?;
    }
    let ids: Option<Vec<TopicPartition>> = match selection {
        "topic" => Some(vec![TopicPartition::new(
            flags.required("topic")?,
            flags.required_number::<i32>("partition")?,
        )]),
        "all-topic-partitions" => None,
        file => Some(partition_file::read::<()>(flags.required(file)?)?.into_keys().collect()),
    };
    let of_topic = |ids: &[TopicPartition]| TopicPartitions {
        topic: ids[0].topic.to_string(),
        partitions: ids.iter().map(|id| id.partition.0).collect(),
    };
    let topic_partitions =
        ids.map(|ids| ids.chunk_by(|left, right| left.topic == right.topic).map(of_topic).collect());
    let cluster = Cluster::connect(call, &flags)?;
    let request = ElectLeadersRequest { election_type, topic_partitions, timeout_ms: cluster.timeout_ms() };
    let response = cluster.client.any_once(&request, cluster.deadline())?;
    check(response.error_code, None)?;
    let (mut elected, mut unchanged, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for topic in &response.replica_election_results {
        for it in &topic.partition_result {
            let id = format!("{}-{}", topic.topic, it.partition_id);
            match it.error_code {
                0 => elected.push(id),
                code if code == ErrorCode::ElectionNotNeeded.code() => unchanged.push(id),
                code => failed.push(format!("{id}: {}", reason(code, it.error_message.as_deref()))),
            }
        }
    }
    if !elected.is_empty() {
        call.out.line(&format!(
            "Successfully completed leader election ({kind}) for partitions {}",
            elected.join(", ")
        ));
    }
    if !unchanged.is_empty() {
        call.out.line(&format!("Valid replica already elected for partitions {}", unchanged.join(", ")));
    }
    for failure in &failed {
        call.out.line(&format!("Error completing leader election ({kind}) for partition: {failure}"));
    }
    if failed.is_empty() { Ok(()) } else { fail(format!("{} replica(s) could not be elected", failed.len())) }
}
