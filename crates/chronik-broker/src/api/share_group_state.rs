//! The APIs of the share coordinator, for brokers: `InitializeShareGroupState` (key 83, version 0),
//! `ReadShareGroupState` (84, 0), `WriteShareGroupState` (85, 0–1), `DeleteShareGroupState` (86, 0) and
//! `ReadShareGroupStateSummary` (87, 0–1). They differ only in their messages.

use std::marker::PhantomData;
use std::sync::Arc;

use chronik_coordinator::StateResult;
use chronik_share::StateRequest;
use chronik_types::ErrorCode;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::peer::CLIENT_ID;
use crate::share_state::messages::StateMessage;

use super::outcomes::Outcomes;

/// The longest wait for the shards, in milliseconds. Their own writes time out earlier.
const WAIT_MS_MAX: i32 = 30_000;

/// The handler of the API with the request `M`.
pub(super) struct ShareGroupState<M>(PhantomData<M>);

impl<M: StateMessage> Api for ShareGroupState<M> {
    type Request = M;
    type Response = M::Response;

    const VERSIONS: (i16, i16) = (M::MIN_VERSION, M::MAX_VERSION);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::ClusterAction, resource: Resource::Cluster });

    fn rejected(request: M, error: ErrorCode, _text: &str) -> Option<M::Response> {
        Some(M::response(request.into_requests().iter().map(|(id, _)| ((id.topic_id, id.index), Err(error)))))
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: M) {
        let mut requests = request.into_requests();
        // Kafka's response to an empty group id has no results.
        requests.retain(|(id, _)| !id.group.is_empty());
        // Each partition's record repeats the group id.
        let key_bytes = requests.iter().map(|(id, _)| id.group.len()).sum();
        let Some(context) = context.within_memory(key_bytes) else { return };
        let (now, partitions) =
            (context.now, requests.iter().map(|(id, _)| (id.topic_id, id.index)).collect::<Vec<_>>());
        let is_from_node = context.header.client_id.as_deref() == Some(CLIENT_ID);
        let respond = move |context: RequestContext, results: Vec<Option<StateResult>>| {
            let results =
                results.into_iter().map(|result| result.unwrap_or(Err(ErrorCode::CoordinatorNotAvailable)));
            context.reply(&M::response(partitions.into_iter().zip(results)));
        };
        let outcomes = Outcomes::new(broker, context, requests.len(), Box::new(respond));
        for (position, (id, mut request)) in requests.into_iter().enumerate() {
            if is_from_node && let StateRequest::Write(state) = request {
                request = StateRequest::written_by_node(state);
            }
            let outcomes = outcomes.clone();
            broker.share_states.handle(now, &id, &request, move |result| outcomes.set(position, result));
        }
        outcomes.wait(WAIT_MS_MAX);
    }
}
