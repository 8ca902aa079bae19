//! `kafka-cluster`: prints the cluster id and the brokers' endpoints, and unregisters brokers.

use chronik_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse, UnregisterBrokerRequest};

use super::Call;
use super::connect::Cluster;
use super::error::{ToolError, check, fail};
use super::flags::Flags;
use super::print::row;

const FLAGS: &str = "bootstrap-server|b= command-config|config|c= include-fenced-brokers id|i=";

pub(super) fn run(call: &mut Call) -> Result<(), ToolError> {
    let flags = Flags::parse(call, &[FLAGS])?;
    let is_id = match flags.words().as_slice() {
        ["cluster-id"] => true,
        ["list-endpoints"] => false,
        ["unregister"] => return unregister(call, &flags),
        [other, ..] => return Err(ToolError::Unsupported(format!("the command {other}"))),
        [] => return fail("expected a command: cluster-id, list-endpoints or unregister"),
    };
    let mut response = describe(&Cluster::connect(call, &flags)?, flags.has("include-fenced-brokers"))?;
    if is_id {
        call.out.line(&format!("Cluster ID: {}", response.cluster_id));
        return Ok(());
    }
    response.brokers.sort_by_key(|broker| broker.broker_id);
    let mut rows = vec![row(&[&"ID", &"HOST", &"PORT", &"RACK", &"STATE", &"ENDPOINT_TYPE"])];
    rows.extend(response.brokers.iter().map(|broker| {
        let (rack, state) =
            (broker.rack.as_deref().unwrap_or("null"), if broker.is_fenced { "fenced" } else { "unfenced" });
        row(&[&broker.broker_id, &broker.host, &broker.port, &rack, &state, &"broker"])
    }));
    call.out.table(&[10, 0, 10, 10, 10, 15], " ", &rows);
    Ok(())
}

fn unregister(call: &mut Call, flags: &Flags) -> Result<(), ToolError> {
    let (broker_id, cluster) = (flags.required_number::<i32>("id")?, Cluster::connect(call, flags)?);
    let response = cluster.client.any_once(&UnregisterBrokerRequest { broker_id }, cluster.deadline())?;
    check(response.error_code, response.error_message.as_deref())?;
    call.out.line(&format!("Broker {broker_id} is no longer registered."));
    Ok(())
}

/// Describes the cluster and its brokers.
pub(super) fn describe(
    cluster: &Cluster,
    include_fenced_brokers: bool,
) -> Result<DescribeClusterResponse, ToolError> {
    let request = DescribeClusterRequest { include_fenced_brokers, ..DescribeClusterRequest::default() };
    let response = cluster.client.any(&request, cluster.deadline())?;
    check(response.error_code, response.error_message.as_deref())?;
    Ok(response)
}
