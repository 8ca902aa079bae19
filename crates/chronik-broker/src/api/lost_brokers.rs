//! Requests that ask who leads or coordinates, while a broker may have ended of which the controller has not heard yet (ADR 16).

use std::sync::Arc;

use crate::broker::Broker;
use crate::context::RequestContext;
use crate::waiting::Waiting;

/// How long a request that waits is left alone, in milliseconds.
const WAIT_MS: u64 = 5;

/// Gives a request back where nothing is in doubt. Else `again` has it in a moment, when more is known perhaps.
pub(super) fn once_fenced<T: Send + 'static>(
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
