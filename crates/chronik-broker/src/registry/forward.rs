//! Takes a change to the leader of the registry's topic, and creates the topic if it is missing.

use std::sync::Arc;

use chronik_protocol::messages::{SchemaRegistryRequest, SchemaRegistryResponse};
use chronik_registry::{Request, Response};
use chronik_types::ErrorCode;

use super::requests::{Call, codes};
use super::topic::Leadership;
use super::{RETRY_MS, Registry, RegistryCaller, Unavailable, WAIT_MS_MAX, unless};
use crate::cluster::callback;

/// The result of one attempt at a change.
pub(super) enum Attempt {
    /// The client gets this response.
    Done(Response),
    /// Nothing was written.
    NotRun(Unavailable),
    /// The change may still take effect. The client gets this response, unless the change is repeated.
    Unknown(Response),
}

impl Registry {
    /// Runs a change on the writer, wherever that is.
    pub(super) async fn change(self: &Arc<Self>, call: &Arc<Call>) -> Result<Response, Response> {
        // A second deletion of the latest version would delete another one.
        let is_repeatable = call.request.method != "DELETE";
        let mut unknown = None;
        loop {
            let failure = match self.attempt(call, is_repeatable).await {
                Attempt::Done(response) => {
                    // The client must not find a deleted schema in this node's earlier contents.
                    if call.request.method == "DELETE" || call.request.method == "PUT" {
                        self.current(self.now().plus_ms(RETRY_MS)).await.ok();
                    }
                    return Ok(response);
                }
                Attempt::Unknown(response) if !is_repeatable => return Err(response),
                Attempt::Unknown(response) => unknown.insert(response).clone(),
                Attempt::NotRun(cause) => unknown.clone().unwrap_or_else(|| cause.into()),
            };
            if call.deadline <= self.now() {
                return Err(failure);
            }
            self.cluster.sleep_ms(RETRY_MS).await;
        }
    }

    async fn attempt(self: &Arc<Self>, call: &Arc<Call>, is_repeatable: bool) -> Attempt {
        let mut image = self.cluster.metadata.image();
        if self.locate(&image).topic.is_none() {
            let (done, created) = callback();
            self.controller.with_internal_topic(&self.cluster.config.schema_registry_topic, || done(()));
            self.within(WAIT_MS_MAX, created).await;
            image = self.cluster.metadata.image();
        }
        let located = self.locate(&image);
        let leadership = match located.leadership() {
            Ok(leadership) if leadership.node == self.cluster.node_id() => return self.write(call).await,
            Ok(leadership) => leadership,
            Err(_) if located.topic.is_none() => {
                let cause =
                    format!("the topic {} cannot be created; the node's log gives the cause", located.name);
                return Attempt::NotRun(Unavailable(cause));
            }
            Err(cause) => return Attempt::NotRun(cause),
        };
        let (node, Request { method, target, body }) = (leadership.node, call.request.clone());
        let forwarded = SchemaRegistryRequest {
            method,
            target,
            body,
            caller: Some(self.access_control.encode_caller(&call.caller.principal, call.caller.address)),
            topic: Some(located.name.to_owned()),
        };
        // The first request after the leader's restart finds its connection closed. That must not be the deletion.
        let probe =
            SchemaRegistryRequest { method: "GET".to_owned(), target: "/".to_owned(), ..forwarded.clone() };
        if !is_repeatable && self.send(leadership, probe).await.is_none() {
            return Attempt::NotRun(Unavailable(format!("its leader, node {node}, does not respond")));
        }
        match self.send(leadership, forwarded).await {
            Some(SchemaRegistryResponse { error_code: 0, status, body, .. }) => {
                Attempt::Done(Response { status: status.unsigned_abs(), body })
            }
            Some(SchemaRegistryResponse { error_code, status, body, .. })
                if error_code == ErrorCode::RequestTimedOut.code() =>
            {
                Attempt::Unknown(Response { status: status.unsigned_abs(), body })
            }
            Some(refusal) => {
                Attempt::NotRun(Unavailable(String::from_utf8_lossy(&refusal.body).into_owned()))
            }
            None => Attempt::Unknown(Response::error(
                codes::FORWARDING_FAILED,
                &format!(
                    "The registry's leader, node {node}, has not responded. The change may have taken effect."
                ),
            )),
        }
    }

    async fn send(
        &self,
        leadership: Leadership,
        request: SchemaRegistryRequest,
    ) -> Option<SchemaRegistryResponse> {
        let (done, response) = callback();
        self.forward_channel.send(leadership.node, request, 0, |_, response| done(response));
        unless(self.leader_changed(leadership, 2 * WAIT_MS_MAX), response).await.flatten().flatten()
    }

    /// Handles a change that another node has forwarded. It is never forwarded again.
    pub(crate) fn handle_forwarded(
        self: &Arc<Self>,
        (request, caller): (Request, RegistryCaller),
        topic: &str,
        done: impl FnOnce(SchemaRegistryResponse) + Send + 'static,
    ) {
        let respond = |attempt| {
            let (error, Response { status, body }) = match attempt {
                Attempt::Done(response) => (ErrorCode::None, response),
                Attempt::Unknown(response) => (ErrorCode::RequestTimedOut, response),
                Attempt::NotRun(cause) => {
                    (ErrorCode::NotLeaderOrFollower, Response { status: 0, body: cause.0.into() })
                }
            };
            let status = status.cast_signed();
            done(SchemaRegistryResponse { error_code: error.code(), status, body, ..Default::default() });
        };
        let image = self.cluster.metadata.image();
        let own = self.locate(&image).name;
        if own != topic {
            return respond(Attempt::NotRun(Unavailable(format!(
                "node {} uses the topic {own} instead of {topic}; give all nodes the same schema.registry.topic",
                self.cluster.node_id()
            ))));
        }
        let registry = Arc::clone(self);
        match self.count(&request).and_then(|counted| Ok((counted, self.route(request, caller)?))) {
            Ok((counted, call)) => self.executor.spawn(async move {
                let attempt = Box::pin(registry.write(&Arc::new(call))).await;
                drop(counted);
                respond(attempt);
            }),
            Err(response) => respond(Attempt::Done(response)),
        }
    }
}
