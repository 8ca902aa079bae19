//! `AlterLink` (key 32000) and `DescribeLinks` (key 32001), Chronik's own APIs for links. `ApiVersions` announces them as
//! the feature `chronik.link.version`.

mod access;
mod settings;

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;

use chronik_link::LinkError;
use chronik_metadata::{LINK_FORMAT, MirrorState, RemoveLink};
use chronik_protocol::messages::{
    AlterLinkRequestV1, AlterLinkResponseV1, DescribeLinksRequest, DescribeLinksResponse,
};
use chronik_types::{ErrorCode, MonotonicMs};
use futures_util::FutureExt as _;
use futures_util::future::join_all;

use crate::api::entry::{Api, Operation, RequiredAcl, Resource};
use crate::audit::{Logger, Requester};
use crate::broker::Broker;
use crate::connection::Connection;
use crate::context::RequestContext;
use crate::link::{Changed, Links, Promotion, mirrors};

/// The longest time that a promotion may wait.
const TIMEOUT_MS_MAX: u64 = 24 * 60 * 60 * 1000;
/// The maximum number of requests in progress. Each may wait for a source, also after its client has disconnected.
const REQUESTS_MAX: usize = 256;

/// Counts a request for as long as it is in progress.
struct InFlight(Arc<Links>);

impl InFlight {
    fn count(links: &Arc<Links>) -> Option<Self> {
        let (count, counted) = (links.request_count.fetch_add(1, Ordering::Relaxed), Self(Arc::clone(links)));
        (count < REQUESTS_MAX).then_some(counted)
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.request_count.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The client of a change.
struct Caller {
    connection: Arc<Connection>,
    received_at: MonotonicMs,
}

impl Caller {
    /// Runs a change, which takes no further step once the client has given up.
    async fn awaiting(
        &self,
        mut change: impl Future<Output = Result<Changed, LinkError>> + Unpin,
    ) -> Result<Changed, LinkError> {
        poll_fn(|task| {
            if self.connection.is_closed() {
                Poll::Ready(Err(LinkError::Abandoned))
            } else {
                change.poll_unpin(task)
            }
        })
        .await
    }
}

fn too_many_requests() -> String {
    format!("This broker has {REQUESTS_MAX} link requests in progress; try again later.")
}

/// The changes of a link, by their codes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Create,
    Alter,
    Promote,
    Resume,
    Delete,
}

impl Action {
    const ALL: [Self; 5] = [Self::Create, Self::Alter, Self::Promote, Self::Resume, Self::Delete];

    /// The verb in an error, and in the audit log.
    const fn verbs(self) -> (&'static str, &'static str) {
        match self {
            Self::Create => ("create", "Created"),
            Self::Alter => ("alter", "Altered"),
            Self::Promote => ("promote the topics of", "Promoted topics of"),
            Self::Resume => ("resume the topics of", "Resumed topics of"),
            Self::Delete => ("delete", "Deleted"),
        }
    }
}

/// The handler of `AlterLink`.
pub(super) struct AlterLink;

impl Api for AlterLink {
    type Request = AlterLinkRequestV1;
    type Response = AlterLinkResponseV1;

    const VERSIONS: (i16, i16) = (0, 1);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    fn rejected(_request: AlterLinkRequestV1, error: ErrorCode, text: &str) -> Option<AlterLinkResponseV1> {
        Some(AlterLinkResponseV1 {
            error_code: error.code(),
            error_message: Some(text.to_owned()),
            ..Default::default()
        })
    }

    fn handle(broker: &Arc<Broker>, mut context: RequestContext, request: AlterLinkRequestV1) {
        let refusal = |error: ErrorCode, text| AlterLinkResponseV1 {
            error_code: error.code(),
            error_message: Some(text),
            ..Default::default()
        };
        let Some(&action) = usize::try_from(request.action).ok().and_then(|code| Action::ALL.get(code))
        else {
            return context
                .reply(&refusal(ErrorCode::InvalidRequest, format!("Unknown action {}.", request.action)));
        };
        if let Err(cause) = settings::check_name(&request.name) {
            return context.reply(&refusal(ErrorCode::InvalidRequest, cause));
        }
        let Some(in_flight) = InFlight::count(&broker.links) else {
            return context.reply(&refusal(ErrorCode::ThrottlingQuotaExceeded, too_many_requests()));
        };
        let (broker, requester) = (Arc::clone(broker), context.requester());
        Arc::clone(&broker.links.executor).spawn(async move {
            let _in_flight = in_flight;
            let ((verb, past), name) = (action.verbs(), &request.name);
            let caller =
                Caller { connection: Arc::clone(&context.connection), received_at: context.now.monotonic };
            let change = Box::pin(alter(&broker, action, &request, &caller, &requester));
            // A promotion cancels itself, because it must release its mirrors.
            let result = if action == Action::Promote { change.await } else { caller.awaiting(change).await };
            if matches!(result, Err(LinkError::Abandoned)) {
                // Its last step may still take effect, so the event has no outcome.
                context.audit = None;
            }
            context.reply(&match result {
                Ok(Changed { topics, warnings, .. }) => {
                    if !request.validate_only {
                        requester
                            .log(Logger::Topics, &format!("{past} link '{name}' ({} topics)", topics.len()));
                    }
                    AlterLinkResponseV1 { topics, warnings, ..Default::default() }
                }
                Err(cause) => refusal(cause.error_code(), format!("Cannot {verb} link '{name}': {cause}.")),
            });
        });
    }
}

async fn alter(
    broker: &Broker,
    action: Action,
    request: &AlterLinkRequestV1,
    caller: &Caller,
    requester: &Requester,
) -> Result<Changed, LinkError> {
    let links = &broker.links;
    if links
        .cluster
        .current_image()
        .await
        .map_err(|error| LinkError::Metadata(error.to_string()))?
        .format_version()
        < LINK_FORMAT
    {
        return Err(LinkError::Upgrading);
    }
    match action {
        Action::Create | Action::Alter => {
            settings::set(broker, requester, request, action == Action::Create).await
        }
        Action::Promote if request.denies_writes && request.is_failover => Err(LinkError::DenyInFailover),
        Action::Promote => {
            let promotion = Promotion {
                topics: request.topics.clone(),
                timeout_ms: u64::try_from(request.timeout_ms).unwrap_or(0).min(TIMEOUT_MS_MAX),
                received_at: caller.received_at,
                connection: Arc::clone(&caller.connection),
                denies_writes: request.denies_writes,
                is_failover: request.is_failover,
                validate_only: request.validate_only,
            };
            links.promote(&*links.session(&request.name)?, &promotion).await
        }
        Action::Resume => {
            let session = links.session(&request.name)?;
            links.resume(&session, &request.topics, (request.truncates, request.validate_only)).await
        }
        Action::Delete => delete(links, request).await,
    }
}

async fn delete(links: &Links, request: &AlterLinkRequestV1) -> Result<Changed, LinkError> {
    let (name, mut changed) = (&request.name, Changed::default());
    links
        .change(|image| {
            image.link(name).ok_or_else(|| LinkError::UnknownLink(name.clone()))?;
            let left = mirrors(image, name).filter(|(mirror, _)| mirror.state() != MirrorState::Promoted);
            let left: Vec<_> = left.map(|(mirror, _)| mirror.topic.clone()).collect();
            if !left.is_empty() {
                return Err(LinkError::HasMirrors(left));
            }
            changed.topics = mirrors(image, name).map(|(mirror, _)| mirror.topic.clone()).collect();
            Ok((!request.validate_only)
                .then(|| RemoveLink { name: name.clone() }.into())
                .into_iter()
                .collect())
        })
        .await?;
    Ok(changed)
}

/// The handler of `DescribeLinks`.
pub(super) struct DescribeLinks;

impl Api for DescribeLinks {
    type Request = DescribeLinksRequest;
    type Response = DescribeLinksResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    fn rejected(
        _request: DescribeLinksRequest,
        error: ErrorCode,
        text: &str,
    ) -> Option<DescribeLinksResponse> {
        Some(DescribeLinksResponse {
            error_code: error.code(),
            error_message: Some(text.to_owned()),
            ..Default::default()
        })
    }

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeLinksRequest) {
        // A plain report for another broker does not wait, and a promotion depends on it.
        let in_flight = InFlight::count(&broker.links);
        if in_flight.is_none() && (!request.is_local || request.refreshes) {
            return context.reply(&DescribeLinksResponse {
                error_code: ErrorCode::ThrottlingQuotaExceeded.code(),
                error_message: Some(too_many_requests()),
                ..Default::default()
            });
        }
        let links = Arc::clone(&broker.links);
        broker.links.executor.spawn(async move {
            let _in_flight = in_flight;
            context.reply(&Box::pin(describe(&links, request)).await.unwrap_or_else(|cause| {
                DescribeLinksResponse {
                    error_code: ErrorCode::ResourceNotFound.code(),
                    error_message: Some(format!("Cannot describe the link: {cause}.")),
                    ..Default::default()
                }
            }));
        });
    }
}

async fn describe(
    links: &Arc<Links>,
    mut request: DescribeLinksRequest,
) -> Result<DescribeLinksResponse, LinkError> {
    if !request.is_local {
        // Without a quorum, this node's image is the best there is.
        links.cluster.current_image().await.ok();
    } else if request.refreshes {
        // With an outdated image, this broker would skip groups that it coordinates.
        links.cluster.current_image().await?;
    }
    let all = || links.cluster.metadata.image().links().map(|link| link.name.clone()).collect();
    let names: Vec<String> = request.name.take().map_or_else(all, |name| vec![name]);
    let sessions = names.iter().map(|name| links.session(name)).collect::<Result<Vec<_>, _>>()?;
    request.topics.sort_unstable();
    let (request, mut described) = (&request, Vec::new());
    for session in &sessions {
        described.push(async move {
            if request.is_local {
                links.local_report(session, request.refreshes.then_some(&request.topics[..])).await
            } else {
                links.describe(session, request.refreshes).await
            }
        });
    }
    Ok(DescribeLinksResponse { links: join_all(described).await, ..Default::default() })
}
