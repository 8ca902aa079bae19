//! What the broker knows of an API beside what its requests mean.

use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::api::ApiKey;
use chronik_protocol::messages::Message;
pub use chronik_security::Operation;
use chronik_security::ResourceType;
use chronik_types::{ErrorCode, LimitReached};

use crate::authorization::refusal;
use crate::broker::Broker;
pub use crate::context::Quota;
use crate::context::RequestContext;

/// One API. Its file implements this, and the table of `api/mod.rs` names it.
pub(super) trait Api {
    /// Its requests, which also say its key.
    type Request: Message;
    /// Its answers.
    type Response: Message;

    /// The first and the last version that clients are told of.
    const VERSIONS: (i16, i16);
    /// Whether its requests run beside those before them on their connection: they ask for nothing that these could change.
    const RUNS_BESIDE_EARLIER: bool = false;
    /// What Kafka's ACLs ask for first; `None` where anybody may ask. What is wanted of the cluster is looked at before the request is
    /// run, and its handler looks at everything else.
    const REQUIRED_ACL: Option<RequiredAcl> = None;
    /// Which quota of Kafka its requests count for. The bytes of a request are charged before it is run; of an answer and of changes
    /// the handler tells the amount.
    const QUOTA: Quota = Quota::Request;

    /// A request that is answered whatever the broker holds.
    #[cfg(test)]
    fn sample() -> Self::Request {
        Self::Request::default()
    }

    /// What a client hears that may not ask for it at all, with the text that goes with the code.
    fn refused(_request: Self::Request, _error: ErrorCode, _text: &str) -> Option<Self::Response> {
        None
    }

    /// The response to a request that exceeds `max.request.memory.bytes`; without one the connection is closed. The lists that did not
    /// fit are empty in `request`.
    fn too_large(_request: Self::Request, _version: i16, _error: ErrorCode) -> Option<Self::Response> {
        None
    }

    /// Runs a request to its answer, or parks it.
    fn handle(_broker: &Arc<Broker>, context: RequestContext, _request: Self::Request) {
        context.close_because(format!("{} has no handler", Self::Request::NAME));
    }

    /// The same for a body that is not read yet. What reads it in its own way does that here.
    fn run(broker: &Arc<Broker>, context: RequestContext, body: Bytes) {
        let refuse = |context: RequestContext, request, reached: LimitReached| match Self::too_large(
            request,
            context.version(),
            reached.error_code(),
        ) {
            Some(response) => context.reply(&response),
            None => context.close_too_large(reached),
        };
        if let Some((context, request)) = context.decode_or(&body, refuse) {
            // The message owns what it needs; the frame's memory goes back now.
            drop(body);
            if let Some(RequiredAcl { operation, resource: Resource::Cluster }) = Self::REQUIRED_ACL
                && !broker
                    .access_control
                    .permissions(&context)
                    .authorize(operation, chronik_security::Resource::CLUSTER)
            {
                let (error, text) = refusal(ResourceType::Cluster);
                match Self::refused(request, error, text) {
                    Some(response) => context.reply(&response),
                    None => context.close_because(text.to_owned()),
                }
                return;
            }
            Self::handle(broker, context, request);
        }
    }
}

/// An API as the table of all APIs has it.
#[derive(Clone, Copy)]
pub(crate) struct ApiEntry {
    pub(crate) spec: ApiSpec,
    pub(super) runs_beside_earlier: bool,
    pub(super) run: fn(&Arc<Broker>, RequestContext, Bytes),
    /// Sends a request of a version, and reads the answer.
    #[cfg(test)]
    pub(crate) send_sample: fn(&crate::tests::Fixture, i16),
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
            runs_beside_earlier: A::RUNS_BESIDE_EARLIER,
            run: A::run,
            #[cfg(test)]
            send_sample: |fixture, version| {
                let _: A::Response = fixture.call(version, &A::sample());
            },
        }
    }
}

/// One API that is offered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiSpec {
    /// The API.
    pub api_key: ApiKey,
    /// The first version that clients are told of.
    pub min_version: i16,
    /// The last version.
    pub max_version: i16,
    /// What Kafka's ACLs ask for first.
    pub required_acl: Option<RequiredAcl>,
    /// Which quota of Kafka its requests count for.
    pub quota: Quota,
}

impl ApiSpec {
    /// Whether this version is offered.
    pub fn has(&self, version: i16) -> bool {
        (self.min_version..=self.max_version).contains(&version)
    }
}

/// An operation on a resource, as Kafka's ACLs grant it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequiredAcl {
    /// The operation.
    pub operation: Operation,
    /// The kind of resource that the request names.
    pub resource: Resource,
}

/// To what it is done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Resource {
    /// A topic.
    Topic,
    /// A group.
    Group,
    /// The cluster as a whole. Who may not do it hears so for all that the request asks for.
    Cluster,
    /// A transactional id.
    TransactionalId,
    /// Whatever the request names: a topic, a broker or a group.
    Resource,
}
