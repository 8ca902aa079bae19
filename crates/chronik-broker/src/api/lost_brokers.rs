//! Delays leader and coordinator lookups while a broker may have stopped but is not fenced yet (ADR 16).

use std::sync::Arc;

use crate::broker::Broker;
use crate::context::RequestContext;
use crate::waiting::Waiting;

/// The delay before a parked request is handled again, in milliseconds.
const WAIT_MS: u64 = 5;

/// Returns the request if no broker awaits fencing. Otherwise parks it, and passes it to `again` after a short delay.
pub(super) fn after_fencing<T: Send + 'static>(
    broker: &Arc<Broker>,
    context: RequestContext,
    request: T,
    again: fn(&Arc<Broker>, RequestContext, T),
) -> Option<(RequestContext, T)> {
    if !broker.cluster.awaits_fencing() {
        return Some((context, request));
    }
    let (connection, later) = (Arc::clone(&context.connection), Arc::downgrade(broker));
    let deadline = broker.cluster.clock.now().monotonic.plus_ms(WAIT_MS);
    let respond = move |(context, request), _now| {
        if let Some(broker) = later.upgrade() {
            again(&broker, context, request);
        }
    };
    Waiting::new(&broker.cluster, Some(&connection), |_| (context, request), respond).park(deadline);
    None
}
