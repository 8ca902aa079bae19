//! Decides whether the controller admits a node that requests to join.

use std::net::Ipv6Addr;

use chronik_metadata::{MemberImage, MetadataImage, QuorumState};

use crate::validation::runs_on_other_disk;
use crate::{CallerInfo, Peer, Probe, Rejection, RejectionKind, abbreviated_identity};

/// The controller's next step for a join request that it has not refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinPlan<'a> {
    /// The cluster that the node joins.
    pub cluster_id: &'a str,
    /// The member record that the node needs.
    pub member: MemberImage,
    /// The current member with the node's id. If it equals `member`, the node is already admitted. Otherwise the
    /// controller runs [`check_admission`], checks that the node is reachable, and proposes `member`.
    pub existing: Option<&'a MemberImage>,
}

/// Decides whether the local node may process a join request. `node_cluster_id` is the cluster that the joining node's
/// data directory belongs to. A node that is not the controller refuses with the controller's address.
pub fn plan_join<'a>(
    image: &'a MetadataImage,
    quorum: &QuorumState,
    node: &CallerInfo,
    node_cluster_id: Option<&str>,
) -> Result<JoinPlan<'a>, Rejection> {
    let retry_later = |text| Err(Rejection::new(RejectionKind::NotYet, text));
    let Peer { id, ref host, kafka_port, raft_port } = node.node_address;
    let Some(cluster_id) = image.cluster_identity() else {
        return retry_later("its cluster is not bootstrapped yet");
    };
    if node_cluster_id.is_some_and(|theirs| theirs != cluster_id) {
        let cluster_id = abbreviated_identity(cluster_id);
        let text = format!(
            "node {id} cannot join cluster {cluster_id}: its data directory belongs to another cluster; set CHRONIK_DATA_DIR to \
             an empty directory"
        );
        return Err(Rejection::new(RejectionKind::Cluster, text));
    }
    if image.members().len() == 0 {
        return retry_later(
            "its cluster's data format cannot admit nodes: upgrade all nodes and run 'chronik upgrade finalize'",
        );
    }
    if image.is_removed(node.disk_id) {
        return Err(Rejection::removed(id));
    }
    if !quorum.is_leader {
        return match quorum.leader.and_then(|leader| image.member(leader)) {
            Some(leader) => Err(Rejection::new(RejectionKind::Redirect, redirect_address(leader))),
            None => retry_later("its cluster has no leader at the moment"),
        };
    }
    if image.applied_term() < quorum.term {
        return retry_later("its cluster has a new leader, which has not applied the whole log yet");
    }
    let existing = image.member(id).map(|member| &**member);
    if existing.is_none() && node_cluster_id.is_some() {
        // The node was unregistered before it had reported its disk id.
        return Err(Rejection::removed(id));
    }
    let member = MemberImage { id, disk_id: node.disk_id, host: host.clone(), kafka_port, raft_port };
    Ok(JoinPlan { cluster_id, member, existing })
}

/// Formats the controller's Raft address for the joining node to parse, with brackets around an IPv6 host.
fn redirect_address(MemberImage { host, raft_port, .. }: &MemberImage) -> String {
    if host.parse::<Ipv6Addr>().is_ok() {
        format!("[{host}]:{raft_port}")
    } else {
        format!("{host}:{raft_port}")
    }
}

/// Checks a node's id and ports against the members. `member` is the address and the probe of the member with the
/// node's id, if there is one.
pub fn check_admission(
    image: &MetadataImage,
    node: &CallerInfo,
    member: Option<(&Peer, &Probe)>,
) -> Result<(), Rejection> {
    let node_address = &node.node_address;
    if let (Some(known), Some((address, probe))) = (image.member(node_address.id), member)
        && known.disk_id != node.disk_id
        && runs_on_other_disk(known, node.disk_id, probe)
    {
        return Err(Rejection::id_in_use(image, address));
    }
    let neighbours = image
        .members()
        .filter(|other| other.id != node_address.id && is_same_host(&other.host, &node_address.host));
    for other in neighbours {
        let mut ports = [other.raft_port, other.kafka_port].into_iter();
        if let Some(port) =
            ports.find(|port| [node_address.raft_port, node_address.kafka_port].contains(port))
        {
            let text = format!(
                "node {} cannot join: {}:{port} is the address of node {other}, which is still a member; to replace that node, \
                 start this one with CHRONIK_NODE_ID={other} and an empty data directory; otherwise use other ports, or run \
                 'chronik node remove {other}' first",
                node_address.id,
                node_address.host,
                other = other.id,
            );
            return Err(Rejection::new(RejectionKind::Misconfigured, text));
        }
    }
    Ok(())
}

/// Whether two hosts are the same without a DNS lookup.
fn is_same_host(one: &str, other: &str) -> bool {
    let is_localhost =
        |host: &str| ["localhost", "127.0.0.1", "::1"].iter().any(|name| host.eq_ignore_ascii_case(name));
    one.eq_ignore_ascii_case(other) || is_localhost(one) && is_localhost(other)
}

#[cfg(test)]
mod tests {
    use chronik_types::{DiskId, NodeId};

    use super::*;

    #[test]
    fn redirect_puts_an_ipv6_host_in_brackets() {
        let (id, host) = (NodeId(1), "::1".to_owned());
        let member = MemberImage { id, disk_id: DiskId::UNKNOWN, host, kafka_port: 1, raft_port: 2 };
        assert_eq!(redirect_address(&member), "[::1]:2");
    }

    #[test]
    fn the_names_of_localhost_are_one_host() {
        assert!(is_same_host("LOCALHOST", "127.0.0.1") && is_same_host("::1", "localhost"));
        assert!(!is_same_host("localhost", "127.0.0.2") && !is_same_host("localhost", "n1"));
    }
}
