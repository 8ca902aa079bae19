//! `CreateDelegationToken` (key 38, versions 1–3), `RenewDelegationToken` and `ExpireDelegationToken` (keys 39 and 40,
//! versions 1–2), and `DescribeDelegationToken` (key 41, versions 1–3): KIP-48 and KIP-373.
//!
//! The responses have no error message, so causes that an operator must correct are logged.

use std::sync::Arc;

use chronik_controller::ApiError;
use chronik_metadata::{
    Command, FINALIZE_ADVICE, MetadataImage, PARITY_FORMAT, RemoveDelegationToken, SetDelegationToken,
};
use chronik_protocol::messages::describe_delegation_token_response::{
    DescribedDelegationToken, DescribedDelegationTokenRenewer,
};
use chronik_protocol::messages::{
    CreateDelegationTokenRequest, CreateDelegationTokenResponse, DescribeDelegationTokenRequest,
    DescribeDelegationTokenResponse, ExpireDelegationTokenRequest, ExpireDelegationTokenResponse,
    RenewDelegationTokenRequest, RenewDelegationTokenResponse,
};
use chronik_security::{DelegationToken, DelegationTokenKey, Principal, Resource, ResourceType, hmac_digest};
use chronik_types::{ErrorCode, TimestampMs};

use super::planned_change;
use crate::api::entry::{Api, Operation};
use crate::audit::sanitize;
use crate::broker::Broker;
use crate::cluster::Planned;
use crate::context::RequestContext;

/// The first version that names a token's requester.
const REQUESTER_FROM: i16 = 3;
/// The timestamps of a failed request.
const NO_TIMESTAMP: i64 = -1;
/// The maximum size of the names of a token's owner and renewers, in bytes. Every node keeps them in memory.
const NAMES_BYTES_MAX: usize = 4_096;
/// The maximum number of renewers of a token.
const RENEWERS_MAX: usize = 32;
/// The maximum number of characters logged of an owner.
const LOGGED_CHARS_MAX: usize = 249;

/// Returns the key, if the client may use these APIs: it has authenticated, and not with a token.
fn key_for<'a>(broker: &'a Broker, context: &RequestContext) -> Result<&'a DelegationTokenKey, ErrorCode> {
    let connection = &context.connection;
    let is_token =
        connection.with_sasl_state(|sasl| sasl.session.as_ref().is_some_and(|it| it.token.is_some()));
    if is_token || *connection.principal() == Principal::anonymous() {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    broker.authenticator.delegation_tokens.key.as_ref().ok_or(ErrorCode::DelegationTokenAuthDisabled)
}

/// Whether the session has groups. If so, it must neither obtain nor extend a token, which would outlive the membership
/// and escape the DENY ACLs of the groups.
fn has_groups(context: &RequestContext) -> bool {
    !context.connection.principal().groups().is_empty()
}

fn user(kind: &str, name: &str) -> Option<Principal> {
    (kind == Principal::USER && !name.is_empty()).then(|| Principal::user(name))
}

/// The audit line and the expiry time of a changed token.
type Outcome = Result<(String, TimestampMs), ErrorCode>;

/// Proposes the command that `plan` returns, and responds with the token's expiry time.
fn change(
    broker: &Arc<Broker>,
    context: RequestContext,
    mut plan: impl FnMut(&MetadataImage) -> Result<(Command, String, TimestampMs), ErrorCode> + Send + 'static,
    respond: impl FnOnce(RequestContext, Result<TimestampMs, ErrorCode>) + Send + 'static,
) {
    let plan = move |image: &MetadataImage| match plan(image) {
        Ok((command, line, expires_at)) => {
            Planned { commands: vec![command], outcome: Ok((line, expires_at)) }
        }
        Err(error) => Planned { commands: Vec::new(), outcome: Err(error) },
    };
    let audited = |outcome: &Outcome| outcome.iter().map(|(line, _)| line.clone()).collect();
    planned_change::run(broker, context, plan, audited, |context, outcome| {
        let outcome = outcome.map_err(|error: ApiError| error.code).flatten();
        respond(context, outcome.map(|(_, expires_at)| expires_at));
    });
}

fn line(verb: &str, token: &DelegationToken) -> String {
    format!(
        "{verb} delegation token {} of {}",
        token.id,
        sanitize(&token.owner.to_string(), LOGGED_CHARS_MAX)
    )
}

/// The handler of this API.
pub(super) struct CreateDelegationToken;

impl Api for CreateDelegationToken {
    type Request = CreateDelegationTokenRequest;
    type Response = CreateDelegationTokenResponse;

    const VERSIONS: (i16, i16) = (1, 3);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: CreateDelegationTokenRequest) {
        let requester = context.connection.principal();
        let named = request.owner_principal_name.as_deref().filter(|name| !name.is_empty());
        let (kind, name) = named.map_or((requester.kind(), requester.name()), |name| {
            (request.owner_principal_type.as_deref().unwrap_or_default(), name)
        });
        let mut response = CreateDelegationTokenResponse {
            principal_type: kind.to_owned(),
            principal_name: name.to_owned(),
            issue_timestamp_ms: NO_TIMESTAMP,
            expiry_timestamp_ms: NO_TIMESTAMP,
            max_timestamp_ms: NO_TIMESTAMP,
            ..Default::default()
        };
        if REQUESTER_FROM <= context.version() {
            requester.kind().clone_into(&mut response.token_requester_principal_type);
            requester.name().clone_into(&mut response.token_requester_principal_name);
        }
        let (token, hmac) = match new_token(broker, &context, (kind, name), &request) {
            Ok(created) => created,
            Err(error) => {
                return context
                    .reply(&CreateDelegationTokenResponse { error_code: error.code(), ..response });
            }
        };
        let created = CreateDelegationTokenResponse {
            issue_timestamp_ms: token.issued_at.get(),
            expiry_timestamp_ms: token.expires_at.get(),
            max_timestamp_ms: token.renewable_until.get(),
            token_id: token.id.clone(),
            hmac: hmac.into(),
            ..response.clone()
        };
        let planner = Arc::clone(broker);
        let plan = move |image: &MetadataImage| {
            check_cluster(&planner, image)?;
            Ok((SetDelegationToken::new(&token).into(), line("Created", &token), token.expires_at))
        };
        change(broker, context, plan, move |context, outcome| match outcome {
            Ok(_) => context.reply(&created),
            Err(error) => {
                context.reply(&CreateDelegationTokenResponse { error_code: error.code(), ..response });
            }
        });
    }
}

/// Authorizes and validates a request, and returns the token with its HMAC.
fn new_token(
    broker: &Broker,
    context: &RequestContext,
    (kind, name): (&str, &str),
    request: &CreateDelegationTokenRequest,
) -> Result<(DelegationToken, Vec<u8>), ErrorCode> {
    let key = key_for(broker, context)?;
    let requester = Principal::clone(&context.connection.principal());
    if has_groups(context) {
        return Err(ErrorCode::DelegationTokenRequestNotAllowed);
    }
    let owner = if (kind, name) == (requester.kind(), requester.name()) {
        requester.clone()
    } else {
        let resource = Resource { resource_type: ResourceType::User, name: &format!("{kind}:{name}") };
        if !broker.access_control.permissions(context).authorize(Operation::CreateTokens, resource) {
            return Err(ErrorCode::DelegationTokenAuthorizationFailed);
        }
        user(kind, name).ok_or(ErrorCode::InvalidPrincipalType)?
    };
    let renewers = request.renewers.iter().map(|it| user(&it.principal_type, &it.principal_name));
    let renewers: Vec<Principal> = renewers.collect::<Option<_>>().ok_or(ErrorCode::InvalidPrincipalType)?;
    let names_bytes: usize = renewers.iter().chain([&owner]).map(|it| it.name().len()).sum();
    if owner.name().is_empty() || RENEWERS_MAX < renewers.len() || NAMES_BYTES_MAX < names_bytes {
        return Err(ErrorCode::InvalidRequest);
    }
    let (settings, now) = (&broker.cluster.config, context.now.wall);
    let id = broker.cluster.random.uuid().to_string();
    let hmac = key.hmac(&id);
    let renewable_until = after(now, request.max_lifetime_ms, settings.delegation_token_max_lifetime_ms);
    let token = DelegationToken {
        id,
        owner,
        requester,
        renewers,
        issued_at: now,
        expires_at: renewable_until.min(after(now, 0, settings.delegation_token_expiry_time_ms)),
        renewable_until,
        hmac_digest: hmac_digest(&hmac),
    };
    Ok((token, hmac))
}

/// The end of a requested period. The longest allowed one applies if the request is not positive.
fn after(now: TimestampMs, requested_ms: i64, max_ms: i64) -> TimestampMs {
    TimestampMs(now.get().saturating_add(if 0 < requested_ms { requested_ms.min(max_ms) } else { max_ms }))
}

/// Checks that the cluster can store another token, and that all active brokers would accept it.
fn check_cluster(broker: &Broker, image: &MetadataImage) -> Result<(), ErrorCode> {
    let (cluster, limit) = (&broker.cluster, &broker.authenticator.delegation_tokens.limit);
    let now = cluster.clock.now().monotonic;
    let refuse = |cause: &str| {
        cluster.audit.lines.warn(now, &format!("Refused to create a delegation token: {cause}"));
    };
    if image.format_version() < PARITY_FORMAT {
        refuse(&format!("tokens require metadata format {PARITY_FORMAT}. {FINALIZE_ADVICE}"));
        return Err(ErrorCode::UnsupportedVersion);
    }
    let own_key = &cluster.config.build.token_key;
    if let Some(other) =
        image.active_brokers().find(|it| it.build().is_some_and(|it| it.token_key != *own_key))
    {
        refuse(&format!(
            "node {} has another delegation.token.secret.key; set the same value on all nodes",
            other.id
        ));
        return Err(ErrorCode::DelegationTokenAuthDisabled);
    }
    if !limit.allows(1) {
        return Err(limit.refuse(now, |reached| refuse(&reached.to_string())).error_code());
    }
    Ok(())
}

/// The handler of this API.
pub(super) struct RenewDelegationToken;

impl Api for RenewDelegationToken {
    type Request = RenewDelegationTokenRequest;
    type Response = RenewDelegationTokenResponse;

    const VERSIONS: (i16, i16) = (1, 2);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: RenewDelegationTokenRequest) {
        let respond = |context: RequestContext, outcome| {
            let (error_code, expiry_timestamp_ms) = fields(outcome);
            context.reply(&RenewDelegationTokenResponse {
                error_code,
                expiry_timestamp_ms,
                ..Default::default()
            });
        };
        let key = match key_for(broker, &context) {
            Ok(_) if has_groups(&context) => {
                return respond(context, Err(ErrorCode::DelegationTokenRequestNotAllowed));
            }
            Ok(key) => key.clone(),
            Err(error) => return respond(context, Err(error)),
        };
        let (principal, now, digest) =
            (context.connection.principal().without_groups(), context.now.wall, hmac_digest(&request.hmac));
        let until =
            after(now, request.renew_period_ms, broker.cluster.config.delegation_token_expiry_time_ms);
        let plan = move |image: &MetadataImage| {
            // A token of an earlier key cannot authenticate, so its renewer must not keep it.
            let token = image.delegation_token_by_hmac(&digest).filter(|token| key.has_issued(token));
            let token = token.ok_or(ErrorCode::DelegationTokenNotFound)?;
            if token.is_expired(now) {
                return Err(ErrorCode::DelegationTokenExpired);
            }
            if !token.is_managed_by(&principal) {
                return Err(ErrorCode::DelegationTokenOwnerMismatch);
            }
            let expires_at = until.min(token.renewable_until);
            Ok((
                SetDelegationToken::expiring_at(token, expires_at).into(),
                line("Renewed", token),
                expires_at,
            ))
        };
        change(broker, context, plan, respond);
    }
}

fn fields(outcome: Result<TimestampMs, ErrorCode>) -> (i16, i64) {
    outcome.map_or_else(|error| (error.code(), NO_TIMESTAMP), |expires_at| (0, expires_at.get()))
}

/// The handler of this API.
pub(super) struct ExpireDelegationToken;

impl Api for ExpireDelegationToken {
    type Request = ExpireDelegationTokenRequest;
    type Response = ExpireDelegationTokenResponse;

    const VERSIONS: (i16, i16) = (1, 2);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: ExpireDelegationTokenRequest) {
        let respond = |context: RequestContext, outcome| {
            let (error_code, expiry_timestamp_ms) = fields(outcome);
            context.reply(&ExpireDelegationTokenResponse {
                error_code,
                expiry_timestamp_ms,
                ..Default::default()
            });
        };
        if let Err(error) = key_for(broker, &context) {
            return respond(context, Err(error));
        }
        let (principal, now, digest) =
            (context.connection.principal().without_groups(), context.now.wall, hmac_digest(&request.hmac));
        let (period_ms, may_extend) = (request.expiry_time_period_ms, !has_groups(&context));
        let plan = move |image: &MetadataImage| {
            let token = image.delegation_token_by_hmac(&digest).ok_or(ErrorCode::DelegationTokenNotFound)?;
            if !token.is_managed_by(&principal) {
                return Err(ErrorCode::DelegationTokenOwnerMismatch);
            }
            if period_ms < 0 {
                return Ok((
                    RemoveDelegationToken { id: token.id.clone() }.into(),
                    line("Removed", token),
                    now,
                ));
            }
            if token.is_expired(now) {
                return Err(ErrorCode::DelegationTokenExpired);
            }
            let latest = if may_extend { token.renewable_until } else { token.expires_at };
            let expires_at = TimestampMs(now.get().saturating_add(period_ms)).min(latest);
            let command = SetDelegationToken::expiring_at(token, expires_at);
            Ok((command.into(), line("Changed the expiry time of", token), expires_at))
        };
        change(broker, context, plan, respond);
    }
}

/// The handler of this API.
pub(super) struct DescribeDelegationToken;

impl Api for DescribeDelegationToken {
    type Request = DescribeDelegationTokenRequest;
    type Response = DescribeDelegationTokenResponse;

    const VERSIONS: (i16, i16) = (1, 3);

    fn handle(broker: &Arc<Broker>, context: RequestContext, request: DescribeDelegationTokenRequest) {
        let describer = Arc::clone(broker);
        broker.cluster.with_fresh_image(move |image| {
            // Without a quorum, this node's own image is the best there is.
            let image = image.unwrap_or_else(|_| describer.cluster.metadata.image());
            let response = match key_for(&describer, &context) {
                Ok(key) => DescribeDelegationTokenResponse {
                    tokens: describe(&describer, &context, &image, key, &request),
                    ..Default::default()
                },
                Err(error) => {
                    DescribeDelegationTokenResponse { error_code: error.code(), ..Default::default() }
                }
            };
            context.reply(&response);
        });
    }
}

fn describe(
    broker: &Broker,
    context: &RequestContext,
    image: &MetadataImage,
    key: &DelegationTokenKey,
    request: &DescribeDelegationTokenRequest,
) -> Vec<DescribedDelegationToken> {
    let wanted: Option<std::collections::BTreeSet<(&str, &str)>> = request.owners.as_ref().map(|owners| {
        owners.iter().map(|it| (it.principal_type.as_str(), it.principal_name.as_str())).collect()
    });
    let is_wanted = |token: &DelegationToken| {
        let mut named = token.renewers.iter().chain([&token.owner, &token.requester]);
        wanted.as_ref().is_none_or(|wanted| named.any(|it| wanted.contains(&(it.kind(), it.name()))))
    };
    let (principal, permissions) =
        (context.connection.principal().without_groups(), broker.access_control.permissions(context));
    let is_visible = |token: &DelegationToken| {
        let allows = |operation, resource_type, name: &str| {
            permissions.is_visible(operation, Resource { resource_type, name })
        };
        token.is_visible_to(&principal)
            || allows(Operation::Describe, ResourceType::DelegationToken, &token.id)
            || allows(Operation::DescribeTokens, ResourceType::User, &token.owner.to_string())
    };
    let tokens = image
        .delegation_tokens()
        .filter(|token| is_wanted(token) && is_visible(token) && key.has_issued(token));
    let since_requester =
        |text: &str| if REQUESTER_FROM <= context.version() { text.to_owned() } else { String::new() };
    let renewer = |it: &Principal| DescribedDelegationTokenRenewer {
        principal_type: it.kind().to_owned(),
        principal_name: it.name().to_owned(),
    };
    tokens
        .map(|token| DescribedDelegationToken {
            principal_type: token.owner.kind().to_owned(),
            principal_name: token.owner.name().to_owned(),
            token_requester_principal_type: since_requester(token.requester.kind()),
            token_requester_principal_name: since_requester(token.requester.name()),
            issue_timestamp: token.issued_at.get(),
            expiry_timestamp: token.expires_at.get(),
            max_timestamp: token.renewable_until.get(),
            token_id: token.id.clone(),
            hmac: if has_groups(context) { Vec::new() } else { key.hmac(&token.id) }.into(),
            renewers: token.renewers.iter().map(renewer).collect(),
        })
        .collect()
}
