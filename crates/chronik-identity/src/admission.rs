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
        image.members().filter(|other| other.id != place.id && other.host.eq_ignore_ascii_case(&place.host));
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
