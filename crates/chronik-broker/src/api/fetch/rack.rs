//! Fetching from the closest replica (KIP-392), which avoids the cost of cross-rack traffic.
//!
//! | a consumer with a rack id fetches from | and gets |
//! |---|---|
//! | a leader in its rack, or a leader with no suitable follower in that rack | records |
//! | any other leader | a preferred read replica, and no records |
//! | a follower in its rack | records up to the follower's high watermark; it waits if there are none |
//! | a follower, beyond its high watermark | `OFFSET_NOT_AVAILABLE`, if the offset is still uncommitted at the timeout |
//! | a follower that is out of sync, has no quorum lease, or no longer has the offset | `NOT_LEADER_OR_FOLLOWER` |
//!
//! A demoted, unstable or degraded node counts as being in no rack, because clients may not reach it.
//!
//! Both errors name the leader as the preferred read replica, because some clients stay on the follower otherwise. From
//! version 11, Kafka's followers serve every consumer, even if they are out of sync. Chronik's send a consumer with
//! another rack, or none, to the leader in the same way. The error alone is not enough: if the leader moves away and
//! back, librdkafka can know the right leader and yet keep fetching from the other replica
//! (<https://github.com/confluentinc/librdkafka/pull/5593>).

use chronik_metadata::Standing;
use chronik_protocol::messages::FetchRequest;

use crate::broker::Broker;
use crate::cluster::is_reachable;
use crate::context::{FetchPurpose, RequestContext};
pub(super) use crate::fetch_session::Rack;

use super::replica_of;

impl Rack {
    /// Classifies the request's rack id, which exists from version 11.
    pub(super) fn of(broker: &Broker, context: &RequestContext, request: &FetchRequest) -> Self {
        let name = request.rack_id.as_str();
        if name.is_empty()
            || context.fetch_purpose != FetchPurpose::Read
            || replica_of(request).is_some()
            || !broker.cluster.config.selects_replica_by_rack()
        {
            return Self::Unnamed;
        }
        let image = broker.cluster.metadata.image();
        let is_normal = |node| image.standing(node) == Standing::Normal;
        if broker.cluster.config.rack.as_deref() == Some(name) && is_normal(broker.cluster.node_id()) {
            return Self::Own;
        }
        let there = image
            .active_brokers()
            .filter(|other| other.rack.as_deref() == Some(name) && is_reachable(other, &context.connection));
        Self::Other(there.map(|other| other.id).filter(|node| is_normal(*node)).collect())
    }
}
