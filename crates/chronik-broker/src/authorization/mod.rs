//! What clients may do: the authorizer's decisions as handlers ask for them, counted and told.
//!
//! Handlers ask before they look whether something exists, so that nobody learns of names by what is refused. Without an authorizer
//! everybody may do everything, and nothing here costs more than a comparison.

mod forwarded;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_metadata::MetadataImage;
use chronik_protocol::api::ApiKey;
use chronik_security::{Asker, Authorizer, Operation, Principal, Resource, ResourceType};
use chronik_types::{ErrorCode, MonotonicMs, NodeId};

use crate::audit::sanitize;
use crate::cluster::Cluster;
use crate::config::Authorization;
use crate::connection::{Connection, ConnectionId};
use crate::context::RequestContext;

pub(crate) use forwarded::client_id as forwarded_client_id;
pub(crate) use topics::TopicPermissions;

/// The changes that nobody may make whom no ACL lets, also while rights are only rehearsed: or a stranger would grant himself rights to
/// keep.
const ALWAYS_ENFORCED: [ApiKey; 4] =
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
const LOGGED_CHARS_MAX: usize = 249;

/// How often clients were refused, by what they wanted to do.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DenialCounts {
    /// How often they were refused.
    pub denied: BTreeMap<&'static str, u64>,
    /// How often they would have been, if rights were more than rehearsed.
    pub would_deny: BTreeMap<&'static str, u64>,
}

/// Decides what clients may do.
pub(crate) struct AccessControl {
    cluster: Arc<Cluster>,
    mode: Authorization,
    authorizer: Authorizer,
    denied: [AtomicU64; OPERATION_CODES],
    would_deny: [AtomicU64; OPERATION_CODES],
}

impl AccessControl {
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
    pub(crate) fn permissions(&self, context: &RequestContext) -> Permissions<'_> {
        let (connection, api_key) = (&context.connection, context.api_key());
        if connection.id == ConnectionId::FORWARDED && !self.is_off() {
            return self.permissions_as(forwarded::asker(context), api_key);
        }
        self.permissions_of(connection, api_key)
    }

    /// The same, where the request itself is elsewhere.
    pub(crate) fn permissions_of(&self, connection: &Connection, api_key: ApiKey) -> Permissions<'_> {
        if self.is_off() || connection.access.node.is_some() {
            return Permissions(None);
        }
        self.permissions_as(Asker::new((*connection.principal()).clone(), connection.peer.ip()), api_key)
    }

    fn permissions_as(&self, asker: Asker, api_key: ApiKey) -> Permissions<'_> {
        Permissions(Some(Checked {
            access_control: self,
            image: self.cluster.metadata.image(),
            asker,
            api_key,
        }))
    }

    /// Which topics the client may read or write, as its connection remembers it.
    pub(crate) fn topics(&self, context: &RequestContext, operation: Operation) -> TopicPermissions<'_> {
        TopicPermissions::new(self, &context.connection, context.api_key(), operation)
    }

    /// Whether a node asks for what nodes may not have.
    pub(crate) fn refuses_node(&self, connection: &Connection, api_key: ApiKey) -> bool {
        !self.is_off() && connection.access.node.is_some() && !NODE_APIS.contains(&api_key)
    }

    /// Whether the client may fetch as this follower: it has proved to be it, or has `CLUSTER_ACTION`. Whoever could say so without
    /// would move the high watermark (CVE-2018-1288).
    pub(crate) fn may_fetch_as(&self, context: &RequestContext, node: NodeId) -> bool {
        match context.connection.access.node {
            _ if self.is_off() => true,
            Some(proven) => proven == node,
            None => self.permissions(context).authorize(Operation::ClusterAction, Resource::CLUSTER),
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
                let count = counts.get(index_of(*operation)).map_or(0, |count| count.load(Ordering::Relaxed));
                (operation.name(), count)
            };
            Operation::ALL.iter().map(of).filter(|(_, count)| *count != 0).collect()
        };
        DenialCounts { denied: read(&self.denied), would_deny: read(&self.would_deny) }
    }
}

fn index_of(operation: Operation) -> usize {
    usize::try_from(operation.code()).unwrap_or_default()
}

/// What one client may do.
pub(crate) struct Permissions<'a>(Option<Checked<'a>>);

struct Checked<'a> {
    access_control: &'a AccessControl,
    image: Arc<MetadataImage>,
    asker: Asker,
    api_key: ApiKey,
}

impl Permissions<'_> {
    /// Whether the client may do this. A refusal is counted and told.
    pub(crate) fn authorize(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.allows(operation, resource) || self.deny(operation, resource)
    }

    /// Whether an ACL lets the client do this. Nobody hears of it where not: something else may let it.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(Checked { access_control, image, asker, .. }) = &self.0 else { return true };
        access_control.authorizer.allows(image.acls(), asker, operation, resource)
    }

    /// Whether the client is shown this among others. Nobody hears of what is left out.
    pub(crate) fn is_visible(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.is_audit_only() || self.allows(operation, resource)
    }

    /// Whether there may be a resource of this type to which the client may do this.
    pub(crate) fn allows_any(&self, operation: Operation, resource_type: ResourceType) -> bool {
        let Some(Checked { access_control, image, asker, .. }) = &self.0 else { return true };
        access_control.authorizer.allows_any(image.acls(), asker, operation, resource_type)
    }

    /// Of these operations, those that the client may do (KIP-430): bits by the numbers of operations.
    pub(crate) fn operations(&self, resource: Resource<'_>, all: i32) -> i32 {
        if self.0.is_none() {
            return all;
        }
        let bits = Operation::ALL.iter().map(|operation| (*operation, 1_i32 << operation.code()));
        bits.filter(|(operation, bit)| all & bit != 0 && self.is_visible(*operation, resource))
            .fold(0, |bits, (_, bit)| bits | bit)
    }

    /// Counts a refusal and tells it. Says whether the client gets what it wants all the same.
    pub(crate) fn deny(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(Checked { access_control, asker, api_key, .. }) = &self.0 else { return true };
        let passes = self.is_audit_only();
        let counts = if passes { &access_control.would_deny } else { &access_control.denied };
        if let Some(count) = counts.get(index_of(operation)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let now: MonotonicMs = access_control.cluster.clock.now().monotonic;
        let verdict = if passes { "would be denied" } else { "is denied" };
        let (principal, host) = (sanitize(&asker.principal().to_string(), LOGGED_CHARS_MAX), asker.host());
        let (operation, kind, name) =
            (operation.name(), resource.resource_type.name(), sanitize(resource.name, LOGGED_CHARS_MAX));
        let line =
            format!("{principal} at {host} {verdict} {operation} on {kind} '{name}' ({api_key} request)");
        access_control.cluster.audit.log(now, &line);
        passes
    }

    /// Whether the client gets what no ACL lets it have.
    fn is_audit_only(&self) -> bool {
        let Some(Checked { access_control, api_key, .. }) = &self.0 else { return true };
        access_control.mode == Authorization::Rehearsed && !ALWAYS_ENFORCED.contains(api_key)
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
