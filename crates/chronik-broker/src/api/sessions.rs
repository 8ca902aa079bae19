//! `DescribeSessions` (key 32017) and `RevokeSessions` (key 32018), Chronik's own APIs that list and end a user's
//! connections, console sessions and delegation tokens (ADR 99).

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{CONSOLE_STATE, Command, MetadataImage, RemoveDelegationToken, SetConfig};
use chronik_protocol::messages::describe_sessions_response::DescribedSession;
use chronik_protocol::messages::{
    DescribeSessionsRequest, DescribeSessionsResponse, RevokeSessionsRequest, RevokeSessionsResponse,
};
use chronik_security::{Principal, session_terms as terms};
use chronik_types::ErrorCode;

use super::entry::{Api, Operation, RequiredAcl, Resource, error_response};
use super::planned_change;
use crate::audit::{Logger, sanitize};
use crate::authentication::tokens_of;
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::config::Authorization;
use crate::context::RequestContext;

/// The expiry time of a session that never expires.
const NEVER: i64 = -1;
/// The maximum number of characters logged of a user.
const LOGGED_CHARS_MAX: usize = 249;

/// Fails unless a name is that of one user. Nodes without a secret are anonymous too.
fn check_user(user: &str) -> Result<(), (ErrorCode, &'static str)> {
    if user.is_empty() || user == "*" || user == Principal::anonymous().name() {
        return Err((ErrorCode::InvalidRequest, "Name one authenticated user."));
    }
    Ok(())
}

fn int(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

/// The handler of `DescribeSessions`.
pub(super) struct DescribeSessions;

impl Api for DescribeSessions {
    type Request = DescribeSessionsRequest;
    type Response = DescribeSessionsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Describe, resource: Resource::Cluster });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        if let Err(error) = check_user(&request.user) {
            return Self::reject(context, request, error);
        }
        let describer = Arc::clone(broker);
        broker.cluster.with_fresh_image(move |image| {
            // Without a quorum, this node's own image is the best there is.
            let image = image.unwrap_or_else(|_| describer.cluster.metadata.image());
            let sessions = describe(&describer, &context, &image, &request.user);
            let logins = describer.authenticator.external_logins(&request.user);
            context.reply(&Self::Response {
                deny_obstacle: deny_obstacle(&describer, &request.user, &sessions).map(str::to_owned),
                external_logins: logins.into_iter().map(str::to_owned).collect(),
                sessions,
                ..Default::default()
            });
        });
    }
}

fn describe(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    user: &str,
) -> Vec<DescribedSession> {
    let (authenticator, now) = (&broker.authenticator, context.now);
    let mut found: BTreeMap<_, (usize, i64)> = BTreeMap::new();
    let mut add =
        |kind: &'static str, login: &'static str, source: String, owner: &Principal, expiry: i64| {
            if now.wall.get() < expiry {
                let key = (kind, login, source, broker.cluster.authorizer.is_super_user(owner));
                let (count, latest) = found.entry(key).or_default();
                (*count, *latest) = (*count + 1, expiry.max(*latest));
            }
        };
    for connection in authenticator.connections_of(user, context.connection.id) {
        let (login, ends_at) = connection.with_sasl_state(|sasl| match &sasl.session {
            Some(session) if session.token.is_some() => (terms::DELEGATION_TOKEN, session.ends_at),
            Some(session) => (session.mechanism.name(), session.ends_at),
            None => (terms::CERTIFICATE, None),
        });
        let expiry = ends_at
            .map_or(i64::MAX, |end| now.wall.get().saturating_add_unsigned(end.since_ms(now.monotonic)));
        let address = connection.peer.ip().to_canonical().to_string();
        add(terms::CONNECTION, login, address, &connection.principal(), expiry);
    }
    let has_password = authenticator.has_password(image, user);
    for it in authenticator.console_sessions(image, user, now.wall) {
        if has_password || it.login != terms::PASSWORD {
            add(terms::CONSOLE_SESSION, it.login, it.address.to_string(), &it.principal, it.expires_at.get());
        }
    }
    for token in tokens_of(image, user) {
        add(terms::DELEGATION_TOKEN, "", token.id.clone(), &token.owner, token.expires_at.get());
    }
    let rows =
        found.into_iter().map(|((kind, login, source, is_super_user), (count, expiry))| DescribedSession {
            kind: kind.to_owned(),
            login: login.to_owned(),
            source,
            is_super_user,
            count: int(count),
            expiry_timestamp_ms: if expiry == i64::MAX { NEVER } else { expiry },
        });
    rows.collect()
}

/// Why DENY ACLs on all resources are no way to lock a user out.
fn deny_obstacle(broker: &Broker, user: &str, sessions: &[DescribedSession]) -> Option<&'static str> {
    let cluster = &broker.cluster;
    // A token's owner may be another user.
    let is_own = |it: &&DescribedSession| ![&*it.kind, &*it.login].contains(&terms::DELEGATION_TOKEN);
    if cluster.config.security.authorization != Authorization::Enforced {
        Some("the cluster does not enforce ACLs")
    } else if cluster.authorizer.is_super_user(&Principal::user(user).vouched_by_node())
        || sessions.iter().filter(is_own).any(|it| it.is_super_user)
    {
        Some("it is a super user, by its name or by a group in super.users")
    } else if cluster.config.allow_everyone_if_no_acl_found {
        Some(
            "with allow.everyone.if.no.acl.found=true, an ACL for all resources would lock out other users too",
        )
    } else {
        None
    }
}

/// The handler of `RevokeSessions`, which needs the ACL of `AlterUserScramCredentials`.
pub(super) struct RevokeSessions;

impl Api for RevokeSessions {
    type Request = RevokeSessionsRequest;
    type Response = RevokeSessionsResponse;

    const VERSIONS: (i16, i16) = (0, 0);
    const REQUIRED_ACL: Option<RequiredAcl> =
        Some(RequiredAcl { operation: Operation::Alter, resource: Resource::Cluster });

    error_response!();

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: Self::Request) {
        if let Err(error) = check_user(&request.user) {
            return Self::reject(context, request, error);
        }
        let (user, caller, now) = (request.user, context.connection.id, context.now.wall);
        let authenticator = Arc::clone(&broker.authenticator);
        // This needs no quorum, and stops the user from creating further tokens here.
        let closed_count = authenticator.close_connections(&user, caller);
        let (planner, name) = (Arc::clone(&authenticator), user.clone());
        let plan = move |image: &MetadataImage| {
            let sessions = planner.console_sessions(image, &name, now);
            let token_ids: Vec<String> = tokens_of(image, &name).iter().map(|it| it.id.clone()).collect();
            let mut commands: Vec<Command> =
                sessions.iter().map(|it| SetConfig::new(&CONSOLE_STATE, &it.name, None).into()).collect();
            commands
                .extend(token_ids.iter().map(|id| Command::from(RemoveDelegationToken { id: id.clone() })));
            Planned { commands, outcome: (sessions.len(), token_ids) }
        };
        let respond = move |context: RequestContext, outcome: Result<(usize, Vec<String>), ApiError>| {
            // A client may have logged in before this node learned that its password or token is gone.
            let connection_count = int(closed_count + authenticator.close_connections(&user, caller));
            let ((session_count, token_ids), error) =
                outcome.map_or_else(|error| (Default::default(), Some(error)), |removed| (removed, None));
            let line = format!(
                "Revoked the access of user '{}' (connections: {connection_count}, console sessions: {session_count}, \
                 delegation tokens: {})",
                sanitize(&user, LOGGED_CHARS_MAX),
                token_ids.len()
            );
            context.requester().log(Logger::Security, &line);
            context.reply(&Self::Response {
                error_code: error.as_ref().map_or(0, |error| error.code.code()),
                error_message: error.map(|error| error.message),
                connection_count,
                console_session_count: int(session_count),
                token_ids,
                ..Default::default()
            });
        };
        planned_change::run(broker, context, plan, |_| Vec::new(), respond);
    }
}
