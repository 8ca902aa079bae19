//! `ConsumerGroupHeartbeat` (key 68, versions 0–1): joins, continues or ends a membership in a consumer group (KIP-848).
//!
//! If the member's regex is new or may match other topics, the request first resolves it. That takes no lock, and
//! continues in short steps on the timer thread, so that a costly regex delays only its own member.

use std::sync::Arc;

use chronik_coordinator::{GroupType, ResolvedRegex};
use chronik_metadata::MetadataImage;
use chronik_protocol::messages::{ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse};
use chronik_security::{Resource as AclResource, ResourceType};
use chronik_types::{ErrorCode, Now};

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::authorization::rejection;
use crate::broker::Broker;
use crate::context::RequestContext;
use crate::groups::pattern::TopicPattern;
use crate::waiting::Waiting;

/// A step of a resolution ends after this many milliseconds.
const STEP_MS: u64 = 2;

/// The handler of this API.
pub(super) struct ConsumerGroupHeartbeat;

impl Api for ConsumerGroupHeartbeat {
    type Request = ConsumerGroupHeartbeatRequest;
    type Response = ConsumerGroupHeartbeatResponse;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Read, resource: Resource::Group });

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ConsumerGroupHeartbeatRequest) {
        let checked = broker.groups.check_protocol(GroupType::Consumer).and_then(|()| {
            authorize(broker, &context, &request.group_id, request.subscribed_topic_names.as_deref())
        });
        if let Err((error, message)) = checked {
            return reject(context, error, message.to_owned());
        }
        broker.cluster.check_member(request.member_epoch == 0, context.connection.peer);
        let Some(regex) = broker.groups.claim_regex(context.now, &request) else {
            return submit(broker, context, &request, None);
        };
        let pattern = match TopicPattern::compile(&regex) {
            Ok(pattern) => pattern,
            Err(message) => return reject(context, ErrorCode::InvalidRegularExpression, message),
        };
        let image = broker.cluster.metadata.image();

        let resolved = ResolvedRegex { regex, topics: [].into(), version: image.applied_index().get() };
        Resolution { context, request, pattern, image, last_checked: "".into(), resolved }.step(broker);
    }
}

/// The member needs to read the group, and to describe each topic that it names.
pub(super) fn authorize(
    broker: &Broker,
    context: &RequestContext,
    group_id: &str,
    topics: Option<&[String]>,
) -> Result<(), (ErrorCode, &'static str)> {
    let permissions = broker.access_control.permissions(context);
    let mut names = topics.into_iter().flatten();
    if !permissions.authorize(Operation::Read, AclResource::group(group_id)) {
        Err(rejection(ResourceType::Group))
    } else if !names.all(|name| permissions.authorize(Operation::Describe, AclResource::topic(name))) {
        Err(rejection(ResourceType::Topic))
    } else {
        Ok(())
    }
}

fn reject(context: RequestContext, error: ErrorCode, message: String) {
    let (error_code, error_message) = (error.code(), Some(message));
    context.reply(&ConsumerGroupHeartbeatResponse { error_code, error_message, ..Default::default() });
}

fn submit(
    broker: &Broker,
    context: RequestContext,
    request: &ConsumerGroupHeartbeatRequest,
    resolved: Option<ResolvedRegex>,
) {
    broker.groups.run(context, &request.group_id, |coordinator, now, caller| {
        coordinator.consumer_group_heartbeat(now, caller, request, resolved)
    });
}

/// A heartbeat that waits for the topics of its regex. It is dropped with its connection.
struct Resolution {
    context: RequestContext,
    request: ConsumerGroupHeartbeatRequest,
    pattern: TopicPattern,
    image: Arc<MetadataImage>,
    /// Topics are checked in the order of their names.
    last_checked: Arc<str>,
    resolved: ResolvedRegex,
}

impl Resolution {
    /// Matches topics for [`STEP_MS`], and then pauses for as long as that took.
    fn step(mut self, broker: &Arc<Broker>) {
        let permissions = broker.access_control.permissions(&self.context);
        let began = broker.cluster.clock.now().monotonic;
        let image = Arc::clone(&self.image);
        for name in image.topic_names_after(Arc::clone(&self.last_checked)) {
            if self.pattern.matches(name)
                && permissions.is_visible(Operation::Describe, AclResource::topic(name))
            {
                self.resolved.topics.insert(name.to_string());
            }
            let now = broker.cluster.clock.now().monotonic;
            if STEP_MS <= now.since_ms(began) {
                self.last_checked = Arc::clone(name);
                let (connection, resuming) = (Arc::clone(&self.context.connection), Arc::clone(broker));
                let resume = move |mut resolution: Self, now: Now| {
                    resolution.context.now = now;
                    resolution.step(&resuming);
                };
                let waiting = Waiting::new(&broker.cluster, Some(&connection), |_| self, resume);
                return waiting.park(now.plus_ms(now.since_ms(began)));
            }
        }
        submit(broker, self.context, &self.request, Some(self.resolved));
    }
}
