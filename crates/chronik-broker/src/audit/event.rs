//! The audit events, with their text lines and their OCSF attributes.

use std::net::{IpAddr, SocketAddr};

use chronik_protocol::api::ApiKey;
use chronik_security::{Operation, Principal, Resource};
use chronik_types::{ErrorCode, MonotonicMs};
use serde_json::{Value, json};

use super::resources::{Resources, TEXT_BYTES_MAX, to_json};
use super::{NamedGroups, RecentLines, sanitize};

/// The maximum number of characters in a text line of a name, and of an unverified user name.
const NAME_CHARS_MAX: usize = 249;
const CLAIMED_CHARS_MAX: usize = 64;

const AUTHENTICATION: u32 = 3002;
const API_ACTIVITY: u32 = 6003;
/// The `type_id` of an administrator.
const ADMIN_USER: u32 = 2;
/// The id of a value that OCSF does not list.
pub(super) const OTHER: u32 = 99;

/// The errors after which a change may still happen: timeouts, and a node that has lost its role or stopped.
const UNDECIDED: [ErrorCode; 6] = [
    ErrorCode::RequestTimedOut,
    ErrorCode::CoordinatorNotAvailable,
    ErrorCode::NotController,
    ErrorCode::NotCoordinator,
    ErrorCode::NotLeaderOrFollower,
    ErrorCode::UnknownServerError,
];

/// An authentication, or the end of a console session.
#[derive(Clone, Copy, Debug)]
pub struct Login<'a> {
    /// The name of the listener or the HTTP service.
    pub service: &'a str,
    /// A SASL mechanism, or one of this type's constants.
    pub protocol: &'a str,
    /// The client's address.
    pub peer: SocketAddr,
    /// The result.
    pub outcome: LoginOutcome<'a>,
}

/// The result of a [`Login`].
#[derive(Clone, Copy, Debug)]
pub enum LoginOutcome<'a> {
    /// The user is authenticated.
    LoggedIn(&'a Principal),
    /// The credentials are rejected.
    Failed {
        /// The unverified user name, if the client has sent one.
        user: Option<&'a str>,
        /// It has no secret.
        cause: &'a str,
    },
    /// The user has ended a session.
    LoggedOut(&'a Principal),
}

impl Login<'_> {
    /// The protocol of a client certificate.
    pub const CERTIFICATE: &'static str = "mTLS";
    /// The protocol of a password over HTTP.
    pub const PASSWORD: &'static str = "Password";
    /// The protocol of a token over HTTP.
    pub const BEARER: &'static str = "Bearer";
    /// The protocol of single sign-on.
    pub const OPEN_ID: &'static str = "OpenID";

    /// Logs the line about a SASL exchange or a console session.
    pub fn log_text(&self, now: MonotonicMs, lines: &RecentLines) {
        let Self { service, protocol, peer, outcome } = *self;
        let address = peer.ip();
        match (outcome, protocol) {
            (LoginOutcome::LoggedIn(user), Self::PASSWORD | Self::OPEN_ID) => {
                tracing::debug!(target: "audit", "{user} logged in to the console from {address}");
            }
            (LoginOutcome::LoggedIn(user), _) => {
                tracing::debug!(target: "audit", "{user} authenticated with {protocol} from {peer}");
            }
            (LoginOutcome::LoggedOut(user), _) => {
                tracing::debug!(target: "audit", "{user} logged out of the console from {address}");
            }
            // The SASL exchange has already warned about a wrong password.
            (LoginOutcome::Failed { user, cause }, Self::PASSWORD) => {
                let user = user.unwrap_or_default();
                tracing::debug!(target: "audit", "Failed login to the console as {user:?} from {address}: {cause}");
            }
            (LoginOutcome::Failed { user, cause }, _) => {
                let claimed =
                    user.map_or_default(|user| format!(" as '{}'", sanitize(user, CLAIMED_CHARS_MAX)));
                let how = if protocol == Self::OPEN_ID { "single sign-on" } else { protocol };
                lines.warn(
                    now,
                    &format!(
                        "Failed authentication{claimed} with {how} from {address} on {service}: {cause}"
                    ),
                );
            }
        }
    }

    fn attributes(&self, groups: NamedGroups<'_>) -> Value {
        let (activity, user) = match self.outcome {
            LoginOutcome::LoggedIn(principal) => (1, user(principal, groups)),
            LoginOutcome::Failed { user, .. } => (1, json!({ "name": user.unwrap_or("unknown") })),
            LoginOutcome::LoggedOut(principal) => (2, user(principal, groups)),
        };
        let mut event = header(AUTHENTICATION, activity);
        event["user"] = user;
        // Text lines call the HTTP services "the console" and "the schema registry".
        event["service"]["name"] = self.service.trim_start_matches("the ").into();
        event["auth_protocol"] = self.protocol.into();
        event["auth_protocol_id"] = json!(if self.protocol == Self::OPEN_ID { 4 } else { OTHER });
        event["src_endpoint"] = endpoint(self.peer.ip());
        if let LoginOutcome::Failed { cause, .. } = self.outcome {
            let is_sasl =
                ![Self::CERTIFICATE, Self::PASSWORD, Self::BEARER, Self::OPEN_ID].contains(&self.protocol);
            let code =
                if is_sasl { ErrorCode::SaslAuthenticationFailed.name() } else { "AUTHENTICATION_FAILED" };
            Status::Failure(code).add_to(&mut event);
            event["status_detail"] = cause.into();
        }
        event
    }
}

/// The `activity_id` of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Activity {
    Create = 1,
    Read = 2,
    Update = 3,
    Delete = 4,
}

impl Activity {
    pub(crate) fn of(operation: Operation) -> Self {
        let known = [
            (Operation::Create, Self::Create),
            (Operation::Write, Self::Create),
            (Operation::Read, Self::Read),
            (Operation::Describe, Self::Read),
            (Operation::DescribeConfigs, Self::Read),
            (Operation::Delete, Self::Delete),
        ];
        known.iter().find(|(known, _)| *known == operation).map_or(Self::Update, |(_, activity)| *activity)
    }
}

/// An outcome, with the name of its error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Status<'a> {
    Success,
    /// The change may still happen.
    Unknown(&'a str),
    Failure(&'a str),
}

impl From<ErrorCode> for Status<'_> {
    fn from(error: ErrorCode) -> Self {
        if error.is_none() {
            Self::Success
        } else if UNDECIDED.contains(&error) {
            Self::Unknown(error.name())
        } else {
            Self::Failure(error.name())
        }
    }
}

impl Status<'_> {
    fn add_to(self, event: &mut Value) {
        let (id, code) = match self {
            Self::Success => return,
            Self::Unknown(code) => (0, code),
            Self::Failure(code) => (2, code),
        };
        event["status_id"] = id.into();
        event["status_code"] = code.into();
    }
}

/// The user and the address of a request.
pub(crate) type Actor<'a> = (&'a Principal, IpAddr);

/// An action of a client.
#[derive(Clone, Copy)]
pub(crate) enum Event<'a> {
    Login(Login<'a>),
    Denial {
        actor: Actor<'a>,
        api_key: ApiKey,
        /// The method and route of a request to the schema registry.
        route: Option<&'a str>,
        operation: Operation,
        resource: Resource<'a>,
        /// `None` in audit-only mode. The request then proceeds, and has its usual event.
        error: Option<ErrorCode>,
    },
    /// A read of records or of an HTTP route, or a write of records. Clients repeat these continually.
    Access {
        actor: Actor<'a>,
        api: &'a str,
        activity: Activity,
        /// The type and the name of each.
        resources: &'a [(&'a str, &'a str)],
    },
    /// An administrative request. [`super::Requester`] logs the text once the change is applied, also after a timeout.
    Change {
        actor: Actor<'a>,
        api: &'a str,
        activity: Activity,
        status: Status<'a>,
        resources: &'a Resources,
        /// Whether repeats are only counted, because a client may send the request continually.
        is_counted: bool,
    },
    /// A commit from outside its group: a reset, or the progress of a consumer with manually assigned partitions.
    Commit {
        actor: Actor<'a>,
        /// Tells the client's connections apart.
        port: u16,
        api: &'a str,
        status: Status<'a>,
        resources: &'a Resources,
    },
}

impl Event<'_> {
    pub(super) fn log_text(&self, now: MonotonicMs, lines: &RecentLines) {
        match *self {
            Self::Login(login) => login.log_text(now, lines),
            Self::Denial { actor: (principal, host), api_key, operation, resource, error, .. } => {
                let verdict = if error.is_some() { "is denied" } else { "would be denied" };
                let [user, name] =
                    [&principal.to_string(), resource.name].map(|it| sanitize(it, NAME_CHARS_MAX));
                let (operation, kind) = (operation.name(), resource.resource_type.name());
                lines.warn(
                    now,
                    &format!("{user} at {host} {verdict} {operation} on {kind} '{name}' ({api_key} request)"),
                );
            }
            Self::Access { .. } | Self::Change { .. } | Self::Commit { .. } => {}
        }
    }

    /// The text that an event shares with its repeats; `None` if each one is written.
    pub(super) fn repeat_key(&self) -> Option<String> {
        let who = |(principal, address): Actor<'_>| {
            format!("{:?} {} {:?} {address}", principal.name(), principal.is_built_in(), principal.account())
        };
        Some(match *self {
            Self::Login(Login { service, protocol, peer, outcome }) => {
                let outcome = match outcome {
                    LoginOutcome::LoggedIn(user) => format!("in {}", who((user, peer.ip()))),
                    LoginOutcome::LoggedOut(user) => format!("out {}", who((user, peer.ip()))),
                    LoginOutcome::Failed { user, cause } => {
                        // The cause of a rejected certificate can differ with each attempt.
                        let cause = (protocol != Login::CERTIFICATE).then_some(cause);
                        let texts = [user, cause].map(|text| text.map(|it| sanitize(it, TEXT_BYTES_MAX)));
                        format!("{texts:?} {}", peer.ip())
                    }
                };
                format!("{service} {protocol} {outcome}")
            }
            Self::Denial { actor, api_key, route, operation, resource, error } => {
                format!("{} {} {api_key} {route:?} {operation:?} {resource:?}", error?.name(), who(actor))
            }
            Self::Access { actor, api, resources, .. } => {
                let names = resources.iter().map(|(_, name)| sanitize(name, TEXT_BYTES_MAX));
                format!("{} {api} {:?}", who(actor), names.collect::<Vec<_>>())
            }
            Self::Change { actor, api, status, resources, is_counted: true, .. } => {
                format!("{} {api} {status:?} {:?}", who(actor), resources.names)
            }
            Self::Commit { actor, port, api, status, resources } => {
                format!("{} {port} {api} {status:?} {:?}", who(actor), resources.names)
            }
            Self::Change { is_counted: false, .. } => return None,
        })
    }

    /// The event as JSON objects, without time and metadata. Many resources take several objects.
    pub(super) fn render(&self, groups: NamedGroups<'_>) -> Vec<String> {
        let request = |(principal, address): Actor<'_>, api: &str, activity: Activity, status: Status<'_>| {
            let mut event = header(API_ACTIVITY, activity as u32);
            event["actor"]["user"] = user(principal, groups);
            event["src_endpoint"] = endpoint(address);
            event["api"]["operation"] = api.into();
            status.add_to(&mut event);
            event
        };
        match *self {
            Self::Login(login) => vec![to_json(login.attributes(groups))],
            Self::Denial { error: None, .. } => Vec::new(),
            Self::Denial { actor, api_key, route, operation, resource, error: Some(error) } => {
                let mut event =
                    request(actor, route.unwrap_or(api_key.name()), Activity::of(operation), error.into());
                event["status_detail"] = format!("{} is denied", operation.name()).into();
                Resources::one(resource.resource_type.name(), resource.name, Value::Null).attach(event)
            }
            Self::Access { actor, api, activity, resources: named } => {
                let mut resources = Resources::default();
                for (kind, name) in named {
                    resources.push(kind, name, Value::Null);
                }
                resources.attach(request(actor, api, activity, Status::Success))
            }
            Self::Change { actor, api, activity, status, resources, .. } => {
                resources.attach(request(actor, api, activity, status))
            }
            Self::Commit { actor, api, status, resources, .. } => {
                resources.attach(request(actor, api, Activity::Update, status))
            }
        }
    }
}

/// The attributes that every class has, for a success.
pub(super) fn header(class: u32, activity: u32) -> Value {
    json!({
        "class_uid": class, "category_uid": class / 1_000, "activity_id": activity, "type_uid": class * 100 + activity,
        "severity_id": 1, "status_id": 1,
    })
}

fn user(principal: &Principal, groups: NamedGroups<'_>) -> Value {
    let (mut user, groups) = (json!({ "name": principal.name() }), groups(principal));
    if principal.is_built_in() {
        (user["type_id"], user["type"]) = (ADMIN_USER.into(), "Admin".into());
    }
    if let Some(account) = principal.account() {
        user["uid"] = account.subject.as_str().into();
        if let Some(issuer) = &account.issuer {
            // The console knows its issuer only without a final slash.
            user["domain"] = issuer.trim_end_matches('/').into();
        }
    }
    if !groups.is_empty() {
        user["groups"] = groups.iter().map(|name| json!({ "name": name })).collect();
    }
    user
}

fn endpoint(address: IpAddr) -> Value {
    json!({ "ip": address.to_canonical().to_string() })
}
