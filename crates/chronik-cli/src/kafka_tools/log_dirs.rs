//! `kafka-log-dirs`: prints the size of each replica as JSON.

use chronik_admin::reason;
use chronik_protocol::messages::DescribeLogDirsRequest;
use chronik_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use serde_json::json;

use super::Call;
use super::connect::{self, Cluster};
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::print::join;

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[connect::FLAGS, "describe broker-list= topic-list="])?;
    flags.action(&["describe"])?;
    let Ok(mut nodes) =
        flags.list("broker-list").into_iter().map(str::parse).collect::<Result<Vec<i32>, _>>()
    else {
        return fail("--broker-list must be a list of broker ids, such as 1,2");
    };
    let cluster = Cluster::connect(call, &flags)?;
    if nodes.is_empty() {
        nodes = cluster.client.nodes().iter().map(|node| node.id).collect();
    }
    let (topics, mut brokers) = (flags.list("topic-list"), Vec::new());
    for node in &nodes {
        let dirs = join(describe(&cluster, *node)?.iter().map(|dir| to_json(dir, &topics)), ",");
        brokers.push(format!(r#"{{"broker":{node},"logDirs":[{dirs}]}}"#));
    }
    call.out.line("Querying brokers for log directories information");
    call.out.line(&format!("Received log directory information from brokers {}", join(&nodes, ",")));
    call.out.line(&format!(r#"{{"brokers":[{}],"version":1}}"#, brokers.join(",")));
    Ok(())
}

/// Returns a broker's log directories.
pub(super) fn describe(cluster: &Cluster, node: i32) -> Result<Vec<DescribeLogDirsResult>, ToolError> {
    let response = cluster.client.node(node, &DescribeLogDirsRequest { topics: None }, cluster.deadline())?;
    check(response.error_code, None)?;
    Ok(response.results)
}

/// Writes the fields in Kafka's order, because callers often parse them with `grep`.
fn to_json(dir: &DescribeLogDirsResult, topics: &[&str]) -> String {
    let selected =
        dir.topics.iter().filter(|topic| topics.is_empty() || topics.contains(&topic.name.as_str()));
    let partitions = selected.flat_map(|topic| {
        topic.partitions.iter().map(move |it| {
            let name = json!(format!("{}-{}", topic.name, it.partition_index));
            let (size, lag, is_future) = (it.partition_size, it.offset_lag, it.is_future_key);
            format!(r#"{{"partition":{name},"size":{size},"offsetLag":{lag},"isFuture":{is_future}}}"#)
        })
    });
    let error = json!((dir.error_code != 0).then(|| reason(dir.error_code, None)));
    format!(r#"{{"partitions":[{}],"error":{error},"logDir":{}}}"#, join(partitions, ","), json!(dir.log_dir))
}
