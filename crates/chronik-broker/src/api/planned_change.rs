//! Runs a request that is a single metadata change: plans it on the newest image, proposes it, and responds once this
//! broker has applied it.

use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{MetadataImage, ProposeError};
use chronik_types::ErrorCode;

use crate::audit::Logger;
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

use super::outcomes::Outcomes;

/// The timeout in milliseconds. These requests have no timeout field.
const TIMEOUT_MS: i32 = 30_000;

/// Plans and proposes the change, then calls `respond` with the outcome of `plan` or an error. `audited` returns the
/// audit log lines, which are written even if the client has disconnected.
pub(super) fn run<T: Send + 'static>(
    broker: &Arc<Broker>,
    context: RequestContext,
    mut plan: impl FnMut(&MetadataImage) -> Planned<T> + Send + 'static,
    audited: fn(&T) -> Vec<String>,
    respond: impl FnOnce(RequestContext, Result<T, ApiError>) + Send + 'static,
) {
    let respond = move |context: RequestContext, mut outcomes: Vec<Option<Result<T, ApiError>>>| {
        let timed_out =
            || Err(ApiError::new(ErrorCode::RequestTimedOut, "The change was not applied in time."));
        respond(context, outcomes.pop().flatten().unwrap_or_else(timed_out));
    };
    let requester = context.requester();
    let outcomes = Outcomes::new(broker, context, 1, Box::new(respond));
    let pending = outcomes.clone();
    let cluster = Arc::clone(&broker.cluster);
    broker.cluster.with_fresh_image(move |image| match image {
        Ok(image) => {
            let done = move |outcome: Result<T, ProposeError>| {
                for line in outcome.iter().flat_map(audited) {
                    requester.log(Logger::Security, &line);
                }
                pending.set(0, outcome.map_err(|error| ApiError::from(&error)));
            };
            let plan = move |image: &MetadataImage, _is_last| plan(image);
            cluster.propose_planned(None, &image, Box::new(plan), Box::new(done));
        }
        Err(error) => pending.set(0, Err(ApiError::from(&error))),
    });
    outcomes.wait(TIMEOUT_MS);
}
