//! Consumers that read from a replica in their own rack (KIP-392), which costs less than to read from the leader in another.
//!
//! | a consumer that names its rack asks | and hears |
//! |---|---|
//! | a leader in that rack, or one with no follower there that can serve it | the records |
//! | a leader elsewhere | the replica to go to, and no records |
//! | a follower in that rack | the records up to that follower's high watermark, or waits for them |
//! | a follower for what lies beyond its high watermark | `OFFSET_NOT_AVAILABLE`, if that has not come when its time is up |
//! | a follower that is not in sync, or has no contact with the cluster, or has not so old records | `NOT_LEADER_OR_FOLLOWER` |
//!
//! With the last two comes the leader as the replica to go to. Some clients stay where they are until they hear that.
//! Kafka's followers serve every consumer from version 11 on, in sync or not. Here whoever names another rack, or none, has come
//! by old news, and is told who leads.

use chronik_protocol::messages::FetchRequest;
use chronik_types::NodeId;

use crate::broker::Broker;
use crate::cluster::is_reachable;
use crate::connection::Connection;

use super::replica_of;

/// The rack of a consumer, as it looks from this broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Rack {
    /// Whoever asks has named none, or is no consumer: leaders serve it.
    Unnamed,
    /// This broker is in it, and serves it as leader and as follower.
    Own,
    /// It is another, and these are the brokers there that the consumer can reach.
    Other(Vec<NodeId>),
}

impl Rack {
    /// What a request says. Racks have been in it since version 11.
    pub(super) fn of(broker: &Broker, connection: &Connection, request: &FetchRequest) -> Self {
        let name = request.rack_id.as_str();
        if name.is_empty() || replica_of(request).is_some() {
            return Self::Unnamed;
        }
        if broker.cluster.config.rack.as_deref() == Some(name) {
            return Self::Own;
        }
        let link = broker.cluster.controller_link.get();
        // Of a broker that has just ended the controller may not have heard yet.
        let has_ended = |node| link.is_some_and(|link| link.has_just_lost(node));
        let image = broker.cluster.metadata.image();
        let there = image.active_brokers().filter(|other| {
            other.rack.as_deref() == Some(name) && is_reachable(other, connection) && !has_ended(other.id)
        });
        Self::Other(there.map(|other| other.id).collect())
    }
}
