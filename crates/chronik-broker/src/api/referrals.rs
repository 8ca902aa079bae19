//! Sends a client that keeps looking for a leader to another broker, if this one has no quorum lease (ADR 98).
//!
//! Clients request metadata from a broker to which they are connected, so they would never learn of a new leader. The
//! Java client and kafka-python choose another broker while they are throttled (KIP-219), and librdkafka does when its
//! connection closes.

use chronik_protocol::messages::Message;

use crate::broker::Broker;
use crate::connection::Referral;
use crate::context::RequestContext;

/// How long the lease must have been expired, in milliseconds. It also expires briefly while a controller is elected, and
/// a throttle would then prolong the failover.
const EXPIRED_MS_MIN: u64 = 1_500;
/// The software name of `chronik-client`, which chooses its brokers itself.
const OWN_TOOLS: &str = "chronik";

/// Responds to a request that looks up leaders or coordinators.
pub(super) fn reply_to_lookup<M: Message>(broker: &Broker, context: RequestContext, mut response: M) {
    let (now, connection) = (broker.cluster.clock.now().monotonic, &context.connection);
    let is_referred = EXPIRED_MS_MIN <= now.since_ms(broker.cluster.metadata.contact_until())
        && connection.client_info().is_none_or(|info| info.software != OWN_TOOLS);
    match is_referred.then(|| connection.count_stale_lookup(now)).flatten() {
        None => context.reply(&response),
        Some(Referral::Throttle(throttle_ms)) => {
            response.set_throttle_time_ms(throttle_ms.into());
            context.reply(&response);
        }
        Some(Referral::Disconnect) => {
            let reason = "this node has no contact with the metadata quorum, so the client must look for its \
                          leaders at another broker";
            context.reply_and_close(&response, reason.to_owned());
        }
    }
}
