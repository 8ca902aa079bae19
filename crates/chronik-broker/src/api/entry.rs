//! The [`Api`] trait, and the properties of each API: versions, required ACL and quota.

use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::messages::Message;
pub use chronik_security::Operation;
use chronik_security::ResourceType;
use chronik_types::{ErrorCode, LimitReached};

use crate::authorization::rejection;
use crate::broker::Broker;
pub use crate::context::Quota;
use crate::context::RequestContext;

/// An API handler. Each API's file implements this, and `APIS` in `api/mod.rs` lists it.
pub(super) trait Api {
    /// The request type, which also defines the API key.
    type Request: Message;
    /// The response type.
    type Response: Message;

    /// The lowest and highest advertised version.
    const VERSIONS: (i16, i16);
    /// Whether a request may run concurrently with earlier ones on its connection, because it does not depend on them.
    const RUNS_CONCURRENTLY: bool = false;
    /// The primary ACL that the API requires, or `None` if it is open to all clients. [`Api::run`] checks cluster ACLs,
    /// and the handler checks all others.
    const REQUIRED_ACL: Option<RequiredAcl> = None;
    /// The quota that the API counts toward. Dispatch charges the request bytes; the handler charges response bytes and
    /// mutations.
    const QUOTA: Quota = Quota::Request;

    /// Returns a request that gets a response in any broker state.
    #[cfg(test)]
    fn sample() -> Self::Request {
        Self::Request::default()
    }

    /// Returns the response for a client that lacks the cluster ACL. `None` closes the connection.
    fn rejected(_request: Self::Request, _error: ErrorCode, _text: &str) -> Option<Self::Response> {
        None
    }

    /// Fails a whole request with the response of [`Api::rejected`].
    fn reject(context: RequestContext, request: Self::Request, (error, text): (ErrorCode, &str)) {
        match Self::rejected(request, error, text) {
            Some(response) => context.reply(&response),
            None => context.close_because(text.to_owned()),
        }
    }

    /// The response to a request that exceeds `max.request.memory.bytes`; without one the connection is closed. The
    /// lists that did not fit are empty in `request`.
    fn too_large(_request: Self::Request, _version: i16, _error: ErrorCode) -> Option<Self::Response> {
        None
    }

    /// Handles a decoded request: responds to it, or parks it.
    fn handle(_broker: &Arc<Broker>, context: RequestContext, _request: Self::Request) {
        context.close_because(format!("{} has no handler", Self::Request::NAME));
    }

    /// Decodes the body, checks the cluster ACL and calls [`Api::handle`]. APIs with custom decoding override this.
    fn run(broker: &Arc<Broker>, context: RequestContext, body: Bytes) {
        let reject = |context: RequestContext, request, reached: LimitReached| match Self::too_large(
            request,
            context.version(),
            reached.error_code(),
        ) {
            Some(response) => context.reply(&response),
            None => context.close_too_large(reached),
        };
        if let Some((mut context, request)) = context.decode_or(&body, reject) {
            // The decoded request owns its data, so release the frame now.
            drop(body);
            if let Some(RequiredAcl { operation, resource: Resource::Cluster }) = Self::REQUIRED_ACL
                && !broker
                    .access_control
                    .permissions(&context)
                    .authorize(operation, chronik_security::Resource::CLUSTER)
            {
                return Self::reject(context, request, rejection(ResourceType::Cluster));
            }
            context.audit = super::audited::begin(broker, &context, &request);
            Self::handle(broker, context, request);
        }
    }
}

/// Implements [`Api::rejected`] for a response with one error code and message.
macro_rules! error_response {
    () => {
        fn rejected(_: Self::Request, error: chronik_types::ErrorCode, text: &str) -> Option<Self::Response> {
            Some(Self::Response {
                error_code: error.code(),
                error_message: Some(text.into()),
                ..Default::default()
            })
        }
    };
}
pub(super) use error_response;

/// An entry in the API table.
#[derive(Clone, Copy)]
pub(crate) struct ApiEntry {
    pub(crate) spec: ApiSpec,
    pub(super) runs_concurrently: bool,
    pub(super) run: fn(&Arc<Broker>, RequestContext, Bytes),
    /// Sends a sample request of the given version, and decodes the response.
    #[cfg(test)]
    pub(crate) send_sample: fn(&crate::tests::Fixture, i16),
    /// Sends a sample request in the newest version, without waiting for the response.
    #[cfg(test)]
    pub(crate) post_sample: fn(&crate::tests::Fixture),
}

impl ApiEntry {
    pub(super) const fn of<A: Api>() -> Self {
        let Some(api_key) = ApiKey::from_key(A::Request::API_KEY) else {
            panic!("the request type has an unknown API key");
        };
        Self {
            spec: ApiSpec {
                api_key,
                min_version: A::VERSIONS.0,
                max_version: A::VERSIONS.1,
                required_acl: A::REQUIRED_ACL,
                quota: A::QUOTA,
            },
            runs_concurrently: A::RUNS_CONCURRENTLY,
            run: A::run,
            #[cfg(test)]
            post_sample: |fixture| drop(fixture.send(A::VERSIONS.1, &A::sample())),
            #[cfg(test)]
            send_sample: |fixture, version| {
                let _: A::Response = fixture.call(version, &A::sample());
            },
        }
    }
}

/// The public properties of a supported API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiSpec {
    /// The API.
    pub api_key: ApiKey,
    /// The lowest advertised version.
    pub min_version: i16,
    /// The highest advertised version.
    pub max_version: i16,
    /// The primary ACL that the API requires.
    pub required_acl: Option<RequiredAcl>,
    /// The quota that the API counts toward.
    pub quota: Quota,
}

impl ApiSpec {
    /// Returns whether `version` is supported.
    pub fn has(&self, version: i16) -> bool {
        (self.min_version..=self.max_version).contains(&version)
    }
}

/// An ACL operation on a resource type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequiredAcl {
    /// The operation.
    pub operation: Operation,
    /// The type of the resource that the request names.
    pub resource: Resource,
}

/// The resource type of a [`RequiredAcl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A topic.
    Topic,
    /// A group.
    Group,
    /// The cluster. A denial fails every item of the request.
    Cluster,
    /// A transactional id.
    TransactionalId,
    /// The type depends on the request: a topic, a broker or a group.
    Resource,
}
