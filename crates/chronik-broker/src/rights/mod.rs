//! What clients may do: the authorizer's decisions as handlers ask for them, counted and told.
//!
//! Handlers ask before they look whether something exists, so that nobody learns of names by what is refused. Without an authorizer
//! everybody may do everything, and nothing here costs more than a comparison.

mod passed_on;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_metadata::MetadataImage;
use chronik_protocol::api::ApiKey;
use chronik_security::{Asker, Authorizer, Operation, Principal, Resource, ResourceType};
use chronik_types::{ErrorCode, MonotonicMs, NodeId};

use crate::audit::shown;
use crate::cluster::Cluster;
use crate::config::Authorization;
use crate::connection::{Connection, ConnectionId};
use crate::context::RequestContext;

pub(crate) use passed_on::client_id as passed_on_client_id;
pub(crate) use topics::TopicRights;

/// The changes that nobody may make whom no ACL lets, also while rights are only rehearsed: or a stranger would grant himself rights to
/// keep.
const NEVER_REHEARSED: [ApiKey; 4] =
    [ApiKey::CreateAcls, ApiKey::DeleteAcls, ApiKey::AlterUserScramCredentials, ApiKey::AlterClientQuotas];
/// What the nodes of a cluster ask each other for. One that has proved to be there may have that, and nothing else.
const NODE_APIS: [ApiKey; 9] = [
    ApiKey::ApiVersions,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::AddPartitionsToTxn,
    ApiKey::WriteTxnMarkers,
    ApiKey::ListTransactions,
    ApiKey::DescribeQuorum,
    ApiKey::DescribeLogDirs,
];
/// Operations have numbers below this one.
const OPERATION_CODES: usize = 16;
/// How much of a name is told in the log.
const SHOWN_CHARS: usize = 249;

/// How often clients were refused, by what they wanted to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DenialCounts {
    /// How often they were refused.
    pub denied: BTreeMap<&'static str, u64>,
    /// How often they would have been, if rights were more than rehearsed.
    pub would_deny: BTreeMap<&'static str, u64>,
}

/// Decides what clients may do.
pub(crate) struct Guard {
    cluster: Arc<Cluster>,
    mode: Authorization,
    authorizer: Authorizer,
    denied: [AtomicU64; OPERATION_CODES],
    would_deny: [AtomicU64; OPERATION_CODES],
}

impl Guard {
    /// With the settings that the broker has started with.
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        let security = &cluster.config.security;
        Self {
            mode: security.authorization,
            authorizer: Authorizer::new(
                security.super_users.iter().cloned(),
                security.allow_everyone_if_no_acl_found,
            ),
            cluster: Arc::clone(cluster),
            denied: Default::default(),
            would_deny: Default::default(),
        }
    }

    /// Whether there is no authorizer: no ACLs then, and everybody may do everything.
    pub(crate) fn is_off(&self) -> bool {
        self.mode == Authorization::Off
    }

    /// What the client behind a request may do, as things are at this moment.
    pub(crate) fn rights(&self, context: &RequestContext) -> Rights<'_> {
        let (connection, api_key) = (&context.connection, context.api_key());
        if connection.id == ConnectionId::PASSED_ON && !self.is_off() {
            return self.rights_as(passed_on::asker(context), api_key);
        }
        self.rights_of(connection, api_key)
    }

    /// The same, where the request itself is elsewhere.
    pub(crate) fn rights_of(&self, connection: &Connection, api_key: ApiKey) -> Rights<'_> {
        if self.is_off() || connection.access.node.is_some() {
            return Rights(None);
        }
        self.rights_as(Asker::new((*connection.principal()).clone(), connection.peer.ip()), api_key)
    }

    fn rights_as(&self, asker: Asker, api_key: ApiKey) -> Rights<'_> {
        Rights(Some(Checked { guard: self, image: self.cluster.metadata.image(), asker, api_key }))
    }

    /// Which topics the client may read or write, as its connection remembers it.
    pub(crate) fn topics(&self, context: &RequestContext, operation: Operation) -> TopicRights<'_> {
        TopicRights::new(self, &context.connection, context.api_key(), operation)
    }

    /// Whether a node asks for what nodes may not have.
    pub(crate) fn refuses_node(&self, connection: &Connection, api_key: ApiKey) -> bool {
        !self.is_off() && connection.access.node.is_some() && !NODE_APIS.contains(&api_key)
    }

    /// Whether the client may fetch as this follower: it has proved to be it, or has `CLUSTER_ACTION`. Whoever could say so without
    /// would move the high watermark (CVE-2018-1288).
    pub(crate) fn may_copy_as(&self, context: &RequestContext, node: NodeId) -> bool {
        match context.connection.access.node {
            _ if self.is_off() => true,
            Some(proven) => proven == node,
            None => self.rights(context).may(Operation::ClusterAction, Resource::CLUSTER),
        }
    }

    /// Whose a fetch session is that a client begins: nobody else may go on with it. Without an authorizer, and among nodes, its number is
    /// enough.
    pub(crate) fn session_owner(&self, connection: &Connection) -> Option<Arc<Principal>> {
        (!self.is_off() && connection.access.node.is_none()).then(|| connection.principal())
    }

    /// How often clients were refused.
    pub(crate) fn counts(&self) -> DenialCounts {
        let read = |counts: &[AtomicU64; OPERATION_CODES]| {
            let of = |operation: &Operation| {
                let count = counts.get(place(*operation)).map_or(0, |count| count.load(Ordering::Relaxed));
                (operation.name(), count)
            };
            Operation::ALL.iter().map(of).filter(|(_, count)| *count != 0).collect()
        };
        DenialCounts { denied: read(&self.denied), would_deny: read(&self.would_deny) }
    }
}

fn place(operation: Operation) -> usize {
    usize::try_from(operation.code()).unwrap_or_default()
}

/// What one client may do.
pub(crate) struct Rights<'a>(Option<Checked<'a>>);

struct Checked<'a> {
    guard: &'a Guard,
    image: Arc<MetadataImage>,
    asker: Asker,
    api_key: ApiKey,
}

impl Rights<'_> {
    /// Whether the client may do this. A refusal is counted and told.
    pub(crate) fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.has(operation, resource) || self.deny(operation, resource)
    }

    /// Whether an ACL lets the client do this. Nobody hears of it where not: something else may let it.
    pub(crate) fn has(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(Checked { guard, image, asker, .. }) = &self.0 else { return true };
        guard.authorizer.allows(image.acls(), asker, operation, resource)
    }

    /// Whether the client is shown this among others. Nobody hears of what is left out.
    pub(crate) fn shows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.is_rehearsed() || self.has(operation, resource)
    }

    /// Whether there may be a resource of this type to which the client may do this.
    pub(crate) fn has_any(&self, operation: Operation, resource_type: ResourceType) -> bool {
        let Some(Checked { guard, image, asker, .. }) = &self.0 else { return true };
        guard.authorizer.allows_any(image.acls(), asker, operation, resource_type)
    }

    /// Of these operations, those that the client may do (KIP-430): bits by the numbers of operations.
    pub(crate) fn operations(&self, resource: Resource<'_>, all: i32) -> i32 {
        if self.0.is_none() {
            return all;
        }
        let bits = Operation::ALL.iter().map(|operation| (*operation, 1_i32 << operation.code()));
        bits.filter(|(operation, bit)| all & bit != 0 && self.shows(*operation, resource))
            .fold(0, |bits, (_, bit)| bits | bit)
    }

    /// Counts a refusal and tells it. Says whether the client gets what it wants all the same.
    pub(crate) fn deny(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(Checked { guard, asker, api_key, .. }) = &self.0 else { return true };
        let passes = self.is_rehearsed();
        let counts = if passes { &guard.would_deny } else { &guard.denied };
        if let Some(count) = counts.get(place(operation)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let now: MonotonicMs = guard.cluster.clock.now().monotonic;
        let verdict = if passes { "would be denied" } else { "is denied" };
        let (principal, host) = (shown(&asker.principal().to_string(), SHOWN_CHARS), asker.host());
        let (operation, kind, name) =
            (operation.name(), resource.resource_type.name(), shown(resource.name, SHOWN_CHARS));
        let line =
            format!("{principal} at {host} {verdict} {operation} on {kind} '{name}' ({api_key} request)");
        guard.cluster.audit.tell(now, &line);
        passes
    }

    /// Whether the client gets what no ACL lets it have.
    fn is_rehearsed(&self) -> bool {
        let Some(Checked { guard, api_key, .. }) = &self.0 else { return true };
        guard.mode == Authorization::Rehearsed && !NEVER_REHEARSED.contains(api_key)
    }
}

/// What a refusal is called, by what was refused.
pub(crate) fn refusal(resource_type: ResourceType) -> (ErrorCode, &'static str) {
    match resource_type {
        ResourceType::Topic => (ErrorCode::TopicAuthorizationFailed, "Topic authorization failed."),
        ResourceType::Group => (ErrorCode::GroupAuthorizationFailed, "Group authorization failed."),
        ResourceType::TransactionalId => {
            (ErrorCode::TransactionalIdAuthorizationFailed, "Transactional Id authorization failed.")
        }
        ResourceType::Cluster | ResourceType::DelegationToken | ResourceType::User => {
            (ErrorCode::ClusterAuthorizationFailed, "Cluster authorization failed.")
        }
    }
}
