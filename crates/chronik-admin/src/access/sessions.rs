//! Lists and revokes a user's connections, console sessions and delegation tokens, on all nodes (ADR 99).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::{
    Ask, Bootstrap, CONNECT_MAX, Client, ClientError, DEFAULT_PORT, Deadline, parse_addresses,
};
use chronik_protocol::messages::describe_delegation_token_response::DescribedDelegationToken;
use chronik_protocol::messages::describe_sessions_response::DescribedSession;
use chronik_protocol::messages::{
    DescribeDelegationTokenRequest, DescribeSessionsRequest, ExpireDelegationTokenRequest,
    RevokeSessionsRequest,
};
use chronik_security::{Mechanism, Principal, session_terms as terms};
use chronik_types::ErrorCode;
use serde::Serialize;

use super::check_cluster_response;
use crate::error::{AdminError, node_failure_message, reason, to_error};
use crate::layout::Layout;
use crate::probe::is_chronik;
use crate::quorum::quorum;
use crate::snapshot::fenced;
use crate::text::{counted, shell_quote};

const KAFKA_LIMIT: &str = "Apache Kafka can neither list nor close a user's connections, which last until they must \
    re-authenticate (connections.max.reauth.ms) or the broker restarts";
const NO_QUORUM: &str = "the metadata quorum is unavailable, so passwords, tokens and console sessions may be \
    unlisted, and cannot be removed (restore the quorum, and repeat the command)";
/// How long a change of a password waits for the list of what survives it.
const SURVIVORS_WAIT_MAX: Duration = Duration::from_secs(5);
/// The options of `acl create` that select every resource.
const ALL_RESOURCES: &str =
    "--cluster --topic '*' --group '*' --transactional-id '*' --delegation-token '*' --user-principal '*'";

/// Sessions of one kind, with the same login and source.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct UserSession {
    /// `connection`, `console session` or `delegation token`.
    pub kind: String,
    /// The node of a connection. The other kinds are valid on all nodes.
    pub node: Option<i32>,
    /// How the client has logged in. Empty for a delegation token.
    pub login: String,
    /// The client's address, or the token's id.
    pub source: String,
    /// Whether ACLs do not apply.
    pub is_super_user: bool,
    /// The number of sessions.
    pub count: u32,
    /// When the last of them expires, in milliseconds since 1970.
    pub expires_at_ms: Option<i64>,
}

/// The access that a user has besides a stored password.
#[derive(Clone, Debug, Default, Serialize)]
pub struct UserSessions {
    /// The user's name.
    pub user: String,
    /// The sessions, in order.
    pub sessions: Vec<UserSession>,
    /// The logins that the nodes accept, and whose credentials the cluster does not store.
    pub external_logins: BTreeSet<String>,
    /// Why there may be further sessions.
    pub missing: Vec<String>,
    #[serde(skip)]
    deny_obstacle: Option<String>,
}

/// The nodes that get a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeScope {
    /// The brokers, and the dedicated controllers, to which admin clients can connect too.
    All,
    /// Only the brokers.
    Brokers,
}

/// The nodes of a Chronik cluster.
struct Nodes {
    /// The clients for the brokers and for the dedicated controllers, each with its nodes.
    reachable: Vec<(Client, BTreeSet<i32>)>,
    missing: Vec<String>,
    has_quorum: bool,
}

impl Nodes {
    /// Returns `None` for Apache Kafka.
    fn of_chronik(client: &Client, scope: NodeScope, deadline: Deadline) -> Result<Option<Self>, AdminError> {
        is_chronik(client, deadline)?.then(|| Self::find(client, scope, deadline)).transpose()
    }

    fn find(client: &Client, scope: NodeScope, deadline: Deadline) -> Result<Self, AdminError> {
        let (layout, fenced) = (Layout::fetch(client, [""; 0], deadline)?, fenced(client, deadline));
        let mut missing: Vec<String> = fenced.keys().map(|node| format!("node {node} is offline")).collect();
        let mut reachable: Vec<(Client, BTreeSet<i32>)> =
            vec![(client.clone(), layout.nodes.iter().map(|it| it.id).collect())];
        let quorum = quorum(client, deadline).unwrap_or_default();
        let has_quorum = quorum.leader.is_some();
        // A broker's metadata may be stale, and lacks the console sessions that have begun since.
        if !has_quorum {
            missing.push(NO_QUORUM.to_owned());
        }
        if scope == NodeScope::Brokers {
            return Ok(Self { reachable, missing, has_quorum });
        }
        let controllers = quorum.dedicated_controllers(&layout, &fenced);
        if !controllers.is_empty() {
            let addresses = controllers.values().flatten().flat_map(|it| parse_addresses(it, DEFAULT_PORT));
            let bootstrap = Bootstrap {
                addresses: addresses.flatten().collect(),
                origin: "the metadata quorum".to_owned(),
                security: Arc::new(client.security().clone()),
            };
            match Client::connect_to_controllers(&bootstrap, deadline.at_most(CONNECT_MAX)) {
                Ok(client) => {
                    // The listener also knows the controllers that are not voters.
                    let all = client.nodes().into_iter().map(|it| it.id).chain(controllers.into_keys());
                    let own = all.filter(|id| !layout.has_node(*id) && !fenced.contains_key(id)).collect();
                    reachable.push((client, own));
                }
                Err(error) => missing.extend(controllers.keys().map(|node| {
                    format!(
                        "node {node}, a dedicated controller, is unreachable: {error} (if users cannot connect to it \
                         either, use --brokers-only)"
                    )
                })),
            }
        }
        let is_known =
            |id: &i32| fenced.contains_key(id) || reachable.iter().any(|(_, nodes)| nodes.contains(id));
        let hidden = quorum.learners.keys().filter(|id| !is_known(id));
        missing.extend(hidden.map(|node| format!("node {node} has no address on this listener")));
        Ok(Self { reachable, missing, has_quorum })
    }

    /// Sends a request to all nodes. Those that fail get no further one.
    fn send<Q: Ask>(&mut self, request: &Q, deadline: Deadline) -> BTreeMap<i32, Q::Answer> {
        let mut responses = BTreeMap::new();
        // A node that hangs must leave time for the following requests. Without a quorum, those would fail, and every
        // node needs the time, because it waits for the quorum before it responds.
        let parts = if self.has_quorum { 2 } else { 1 };
        for (client, nodes) in &mut self.reachable {
            let deadline = deadline.at_most(deadline.remaining().unwrap_or_default() / parts);
            for (node, response) in
                client.each(nodes.iter().map(|it| (*it, request.clone())).collect(), deadline)
            {
                match response {
                    Ok(response) => drop(responses.insert(node, response)),
                    Err(ClientError::Unsupported { .. }) => self.missing.push(format!(
                        "node {node} runs a release that cannot list or close connections (upgrade or restart it)"
                    )),
                    Err(error) => self.missing.push(node_failure_message(node, &error)),
                }
            }
            nodes.retain(|node| responses.contains_key(node));
        }
        responses
    }
}

impl UserSessions {
    /// Asks the nodes. The connections that carry the request are not listed.
    pub fn fetch(
        client: &Client,
        user: &str,
        scope: NodeScope,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        Self::fetch_from(client, Nodes::of_chronik(client, scope, deadline)?.as_mut(), user, deadline)
    }

    fn fetch_from(
        client: &Client,
        nodes: Option<&mut Nodes>,
        user: &str,
        deadline: Deadline,
    ) -> Result<Self, AdminError> {
        let has_quorum = nodes.as_ref().is_none_or(|nodes| nodes.has_quorum);
        let (responses, missing) = if let Some(nodes) = nodes {
            (nodes.send(&DescribeSessionsRequest { user: user.to_owned() }, deadline), nodes.missing.clone())
        } else {
            (BTreeMap::new(), vec![KAFKA_LIMIT.to_owned()])
        };
        let mut found = Self { user: user.to_owned(), missing, ..Self::default() };
        if responses.is_empty() && has_quorum {
            let tokens = visible_tokens(client, user, deadline)?.into_iter().map(|token| DescribedSession {
                kind: terms::DELEGATION_TOKEN.to_owned(),
                source: token.token_id,
                count: 1,
                expiry_timestamp_ms: token.expiry_timestamp,
                ..Default::default()
            });
            found.sessions.extend(tokens.map(|it| UserSession::new(None, it)));
        }
        for (node, response) in responses {
            let operation = format!("cannot list the sessions of user {user}");
            check_cluster_response(
                operation,
                "DESCRIBE",
                response.error_code,
                response.error_message.as_deref(),
            )?;
            found.sessions.extend(response.sessions.into_iter().map(|it| UserSession::new(Some(node), it)));
            found.external_logins.extend(response.external_logins);
            found.deny_obstacle = found.deny_obstacle.or(response.deny_obstacle);
        }
        found.sessions.sort();
        // Every node reports the console sessions and the tokens.
        found.sessions.dedup_by(|one, other| {
            (&one.kind, one.node, &one.login, &one.source, one.is_super_user)
                == (&other.kind, other.node, &other.login, &other.source, other.is_super_user)
        });
        Ok(found)
    }

    /// The user as a command's argument.
    fn argument(&self) -> String {
        let is_ambiguous = self.user.starts_with('-') || self.user.starts_with("User:");
        shell_quote(&format!("{}{}", if is_ambiguous { "User:" } else { "" }, self.user))
    }

    fn login_warning(&self, login: &str) -> String {
        let user = &self.user;
        match login {
            terms::CONFIGURED_PASSWORD => format!(
                "{user} can still log in with a password in the nodes' configuration; change or remove it there, and \
                 restart them"
            ),
            terms::SINGLE_SIGN_ON => format!(
                "if {user} has an account at the identity provider, it can log in to the console again; disable it there"
            ),
            terms::CERTIFICATE => format!(
                "if {user} has a client certificate, it can log in again until that expires or its CA is no longer trusted"
            ),
            _ if login == Mechanism::OAuthBearer.name() => format!(
                "if {user} has an OAuth token, it can log in again until that expires; disable the account at the \
                 identity provider, so that it gets no new one"
            ),
            _ if login == Mechanism::Gssapi.name() => format!(
                "if {user} has a Kerberos ticket, it can log in again until that expires; disable the principal in the \
                 KDC, so that it gets no new one"
            ),
            _ => format!("{user} may be able to log in again with {login}"),
        }
    }

    /// Describes how the user can return after a revocation, and the remedies.
    pub fn login_warnings(&self) -> Vec<String> {
        let mut warnings: Vec<String> =
            self.external_logins.iter().map(|it| self.login_warning(it)).collect();
        let (user, principal) = (&self.user, shell_quote(&Principal::user(self.user.as_str()).to_string()));
        if !warnings.is_empty() {
            warnings.push(match &self.deny_obstacle {
                Some(obstacle) => format!(
                    "a DENY ACL cannot lock out {user}: {obstacle}. Revoke its access again once it can no longer log in"
                ),
                None => format!(
                    "to deny {user} everything at once, run: chronik acl create --deny-principal {principal} \
                     {ALL_RESOURCES}"
                ),
            });
        }
        warnings
    }
}

impl UserSession {
    fn new(node: Option<i32>, session: DescribedSession) -> Self {
        Self {
            node: node.filter(|_| session.kind == terms::CONNECTION),
            kind: session.kind,
            login: session.login,
            source: session.source,
            is_super_user: session.is_super_user,
            count: u32::try_from(session.count).unwrap_or(0),
            expires_at_ms: Some(session.expiry_timestamp_ms).filter(|time| 0 <= *time),
        }
    }
}

/// Describes what users keep if their stored passwords are deleted or changed. Call it before the change, which may
/// concern the caller's own password. It never fails, so that it cannot prevent the change.
pub fn survivor_warnings(
    client: &Client,
    users: &[&str],
    is_deleted: bool,
    deadline: Deadline,
) -> Vec<String> {
    // All users share the nodes, so one that hangs is awaited only once.
    let mut nodes = Nodes::of_chronik(client, NodeScope::Brokers, deadline.at_most(SURVIVORS_WAIT_MAX));
    let mut warnings = Vec::new();
    for &user in users {
        let deadline = deadline.at_most(SURVIVORS_WAIT_MAX);
        let found = match &mut nodes {
            Ok(nodes) => UserSessions::fetch_from(client, nodes.as_mut(), user, deadline)
                .map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let found = found.unwrap_or_else(|cause| UserSessions {
            user: user.to_owned(),
            missing: vec![cause],
            ..UserSessions::default()
        });
        warnings.extend(describe_survivors(&found, is_deleted));
    }
    warnings
}

fn describe_survivors(found: &UserSessions, is_deleted: bool) -> Vec<String> {
    let user = &found.user;
    let kept = [terms::CONNECTION, terms::CONSOLE_SESSION, terms::DELEGATION_TOKEN].map(|kind| {
        // A console session ends with its password.
        let sessions = found.sessions.iter().filter(|it| it.kind == kind && it.login != terms::PASSWORD);
        let count: u64 = sessions.map(|it| u64::from(it.count)).sum();
        (0 < count).then(|| counted(count, kind))
    });
    let kept: Vec<String> = kept.into_iter().flatten().collect();
    let mut warnings = Vec::new();
    if !kept.is_empty() {
        let (argument, option) = (found.argument(), if is_deleted { "" } else { " --keep-password" });
        warnings.push(format!(
            "{user} keeps {}; to end that access, run: chronik user revoke {argument}{option}",
            kept.join(", ")
        ));
    }
    warnings.extend(found.missing.iter().map(|cause| format!("{user} may keep connections: {cause}")));
    let logins = found.external_logins.iter().filter(|it| is_deleted || *it == terms::CONFIGURED_PASSWORD);
    warnings.extend(logins.map(|login| found.login_warning(login)));
    warnings
}

/// Closes a user's connections, and removes its console sessions and delegation tokens. If a node fails, the others
/// still do, and the error names it.
pub fn revoke_sessions(
    client: &Client,
    user: &str,
    scope: NodeScope,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let (mut failures, mut is_supported) = (Vec::new(), false);
    if is_chronik(client, deadline)? {
        let mut nodes = Nodes::find(client, scope, deadline)?;
        // Until the first round has reached all nodes, the user can create a token on one and use it on another.
        for _ in 0..2 {
            failures.clear();
            for (node, response) in nodes.send(&RevokeSessionsRequest { user: user.to_owned() }, deadline) {
                let (operation, code) = (format!("node {node}"), response.error_code);
                let checked =
                    check_cluster_response(operation, "ALTER", code, response.error_message.as_deref());
                failures.extend(checked.err().map(|error| error.to_string()));
                is_supported = true;
            }
            if !failures.is_empty() {
                break;
            }
        }
        if is_supported && failures.is_empty() && !nodes.missing.is_empty() {
            nodes.missing.push(
                "the other nodes have ended it, so only correct that and repeat the command".to_owned(),
            );
        }
        failures.extend(nodes.missing);
    } else {
        failures.push(KAFKA_LIMIT.to_owned());
    }
    if !is_supported {
        failures
            .extend(expire_tokens(client, user, deadline).unwrap_or_else(|error| vec![error.to_string()]));
    }
    if failures.is_empty() {
        return Ok(());
    }
    let operation = format!("cannot end all access of user {user}");
    Err(AdminError::Rejected { operation, reason: failures.join("; ") })
}

/// The tokens that a user owns or has created, as far as Kafka's API shows them to the caller.
fn visible_tokens(
    client: &Client,
    user: &str,
    deadline: Deadline,
) -> Result<Vec<DescribedDelegationToken>, AdminError> {
    let response = match client.any(&DescribeDelegationTokenRequest { owners: None }, deadline) {
        Err(ClientError::Unsupported { .. }) => return Ok(Vec::new()),
        response => response?,
    };
    match to_error(response.error_code) {
        // An anonymous caller gets the second error even if tokens are disabled.
        None | Some(ErrorCode::DelegationTokenAuthDisabled | ErrorCode::DelegationTokenRequestNotAllowed) => {
        }
        Some(_) => {
            return Err(AdminError::rejected("cannot list delegation tokens", response.error_code, None));
        }
    }
    let is_held = |it: &DescribedDelegationToken| {
        it.principal_name == user || it.token_requester_principal_name == user
    };
    Ok(response.tokens.into_iter().filter(is_held).collect())
}

/// Removes a user's tokens with Kafka's API, and describes those that remain.
fn expire_tokens(client: &Client, user: &str, deadline: Deadline) -> Result<Vec<String>, AdminError> {
    let mut remaining = Vec::new();
    for token in visible_tokens(client, user, deadline)? {
        let request = ExpireDelegationTokenRequest { hmac: token.hmac, expiry_time_period_ms: -1 };
        let code = client.any_once(&request, deadline)?.error_code;
        if code != 0 {
            let cause = reason(code, Some("only its owner and its renewers may expire it"));
            remaining.push(format!("delegation token {} remains: {cause}", token.token_id));
        }
    }
    Ok(remaining)
}
