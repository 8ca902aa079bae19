//! Whether the controller admits a node that requests to join.

use chronik_metadata::MetadataImage;

use crate::validation::runs_on_other_disk;
use crate::{About, Peer, Probe, Refusal, RefusalKind};

/// Checks a node's id and ports against the members. `member` is the address and the probe of the member with the node's id, if
/// there is one.
pub fn check_admission(
    image: &MetadataImage,
    node: &About,
    member: Option<(&Peer, &Probe)>,
) -> Result<(), Refusal> {
    let place = &node.place;
    if let (Some(known), Some((address, probe))) = (image.member(place.id), member)
        && known.disk_id != node.disk_id
        && runs_on_other_disk(known, node.disk_id, probe)
    {
        return Err(Refusal::id_in_use(image, address));
    }
    let neighbours =
        image.members().filter(|other| other.id != place.id && is_same_host(&other.host, &place.host));
    for other in neighbours {
        let mut ports = [other.raft_port, other.kafka_port].into_iter();
        if let Some(port) = ports.find(|port| [place.raft_port, place.kafka_port].contains(port)) {
            let text = format!(
                "node {} cannot join: {}:{port} is the address of node {other}, which is still a member; to replace that node, \
                 start this one with CHRONIK_NODE_ID={other} and an empty data directory; otherwise use other ports, or run \
                 'chronik node remove {other}' first",
                place.id,
                place.host,
                other = other.id,
            );
            return Err(Refusal::new(RefusalKind::Unfit, text));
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
    use super::*;

    #[test]
    fn the_names_of_localhost_are_one_host() {
        assert!(is_same_host("LOCALHOST", "127.0.0.1") && is_same_host("::1", "localhost"));
        assert!(!is_same_host("localhost", "127.0.0.2") && !is_same_host("localhost", "n1"));
    }
}
