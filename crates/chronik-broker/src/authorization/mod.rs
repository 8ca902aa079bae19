//! ACL authorization for request handlers. Denials are counted and logged.
//!
//! Handlers authorize a resource before they check whether it exists, so that errors do not reveal names. If
//! authorization is disabled, all requests are allowed at the cost of one comparison.
//!
//! Cluster-level ACLs in the API table are checked before the handler runs. A connection caches which topics its client
//! may read and write until an ACL changes. A forwarded request carries the client's principal.

mod forwarded;
mod topics;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_metadata::{ACCESS_FORMAT, MetadataImage};
use chronik_protocol::api::ApiKey;
use chronik_security::{Operation, Principal, Requester, Resource, ResourceType};
use chronik_types::{ErrorCode, NodeId};

use crate::audit::Event;
use crate::cluster::Cluster;
use crate::config::Authorization;
use crate::connection::{Connection, ConnectionId};
use crate::context::RequestContext;

pub(crate) use forwarded::{client_id as forwarded_client_id, decode as decode_caller};
pub(crate) use topics::TopicPermissions;

/// The APIs that are enforced even in audit-only mode. Otherwise an unauthenticated client could grant itself lasting
/// access.
const ALWAYS_ENFORCED: [ApiKey; 8] = [
    ApiKey::AlterLink,
    ApiKey::CreateDelegationToken,
    ApiKey::DescribeDelegationToken,
    ApiKey::CreateAcls,
    ApiKey::DeleteAcls,
    ApiKey::AlterUserScramCredentials,
    ApiKey::AlterClientQuotas,
    ApiKey::RevokeSessions,
];
/// The inter-node APIs. An authenticated cluster node may use these and no others.
pub(crate) const NODE_APIS: [ApiKey; 19] = [
    ApiKey::ApiVersions,
    ApiKey::Fetch,
    ApiKey::ListOffsets,
    ApiKey::OffsetForLeaderEpoch,
    ApiKey::AddPartitionsToTxn,
    ApiKey::WriteTxnMarkers,
    ApiKey::ListTransactions,
    ApiKey::DescribeQuorum,
    ApiKey::DescribeLogDirs,
    ApiKey::ElectLeaders,
    // Only to dead-letter queues.
    ApiKey::Produce,
    ApiKey::InitializeShareGroupState,
    ApiKey::ReadShareGroupState,
    ApiKey::WriteShareGroupState,
    ApiKey::DeleteShareGroupState,
    ApiKey::ReadShareGroupStateSummary,
    ApiKey::DescribeLinks,
    ApiKey::SchemaRegistry,
    ApiKey::SchemaRegistryFetch,
];
/// An upper bound on the operation codes.
const OPERATION_CODES: usize = 16;

/// The number of ACL denials, by operation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DenialCounts {
    /// The enforced denials.
    pub denied: BTreeMap<&'static str, u64>,
    /// The denials that were only logged, in audit-only mode.
    pub would_deny: BTreeMap<&'static str, u64>,
}

/// Authorizes requests against the ACLs in the metadata.
pub(crate) struct AccessControl {
    cluster: Arc<Cluster>,
    mode: Authorization,
    denied: [AtomicU64; OPERATION_CODES],
    would_deny: [AtomicU64; OPERATION_CODES],
}

impl AccessControl {
    /// Creates the component from the broker's security settings.
    pub(crate) fn new(cluster: &Arc<Cluster>) -> Self {
        let security = &cluster.config.security;
        Self {
            mode: security.authorization,
            cluster: Arc::clone(cluster),
            denied: Default::default(),
            would_deny: Default::default(),
        }
    }

    /// Returns whether authorization is disabled.
    pub(crate) fn is_off(&self) -> bool {
        self.mode == Authorization::Off
    }

    /// Returns the current permissions of a request's client.
    pub(crate) fn permissions(&self, context: &RequestContext) -> Permissions<'_> {
        let (connection, api_key) = (&context.connection, context.api_key());
        if connection.id == ConnectionId::FORWARDED && !self.is_off() {
            return self.permissions_as(forwarded::original_requester(context), api_key);
        }
        self.permissions_of(connection, api_key)
    }

    /// Like [`Self::permissions`], for callers without the request context.
    pub(crate) fn permissions_of(&self, connection: &Connection, api_key: ApiKey) -> Permissions<'_> {
        if self.is_off() || connection.access.node.is_some() {
            return Permissions(None);
        }
        self.permissions_as(Requester::new((*connection.principal()).clone(), connection.peer.ip()), api_key)
    }

    /// Like [`Self::permissions`], for a client that has no Kafka connection to this node.
    pub(crate) fn permissions_for(
        &self,
        principal: &Principal,
        host: IpAddr,
        api_key: ApiKey,
    ) -> Permissions<'_> {
        if self.is_off() {
            Permissions(None)
        } else {
            self.permissions_as(Requester::new(principal.clone(), host), api_key)
        }
    }

    fn permissions_as(&self, requester: Requester, api_key: ApiKey) -> Permissions<'_> {
        let image = self.cluster.metadata.image();
        // All nodes must decide alike (ACCESS-1), and those of an earlier release know no groups.
        let original_requester =
            if requester.principal().groups().is_empty() || ACCESS_FORMAT <= image.format_version() {
                requester
            } else {
                Requester::new(requester.principal().without_groups(), requester.host())
            };
        Permissions(Some(Checked { access_control: self, image, original_requester, api_key, route: None }))
    }

    /// Returns the client's permissions for `operation` on topics, backed by its connection's cache.
    pub(crate) fn topics(&self, context: &RequestContext, operation: Operation) -> TopicPermissions<'_> {
        TopicPermissions::new(self, context, operation)
    }

    /// Returns whether the peer is a cluster node and `api_key` is not an inter-node API.
    pub(crate) fn rejects_node_api(&self, connection: &Connection, api_key: ApiKey) -> bool {
        !self.is_off() && connection.access.node.is_some() && !NODE_APIS.contains(&api_key)
    }

    /// Returns whether the client may fetch as the follower `node`: it is authenticated as that node, or has
    /// `CLUSTER_ACTION`. Otherwise any client could advance the high watermark (CVE-2018-1288).
    pub(crate) fn may_fetch_as(&self, context: &RequestContext, node: NodeId) -> bool {
        match context.connection.access.node {
            _ if self.is_off() => true,
            Some(proven) => proven == node,
            None => self.permissions(context).authorize(Operation::ClusterAction, Resource::CLUSTER),
        }
    }

    /// Returns the principal that owns a fetch session created on `connection`; no other may use the session. Returns
    /// `None` for cluster nodes and if authorization is disabled, in which case the session id suffices.
    pub(crate) fn session_owner(&self, connection: &Connection) -> Option<Arc<Principal>> {
        (!self.is_off() && connection.access.node.is_none()).then(|| connection.principal())
    }

    /// Returns the denial counts.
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

/// The permissions of one client. `None` allows everything.
pub(crate) struct Permissions<'a>(Option<Checked<'a>>);

struct Checked<'a> {
    access_control: &'a AccessControl,
    image: Arc<MetadataImage>,
    original_requester: Requester,
    api_key: ApiKey,
    route: Option<&'static str>,
}

impl Permissions<'_> {
    /// Names the HTTP method and route in the events of denials.
    pub(crate) fn with_route(self, route: &'static str) -> Self {
        Self(self.0.map(|checked| Checked { route: Some(route), ..checked }))
    }

    /// Returns whether no ACLs apply.
    pub(crate) fn is_unrestricted(&self) -> bool {
        self.0.is_none()
    }

    /// Returns whether the operation may proceed. A denial is counted and logged.
    pub(crate) fn authorize(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.allows(operation, resource) || self.deny(operation, resource)
    }

    /// Returns whether the ACLs allow the operation, without recording a denial. Use it if another permission can also
    /// allow the request.
    pub(crate) fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(Checked { access_control, image, original_requester, .. }) = &self.0 else { return true };
        access_control.cluster.authorizer.allows(image.acls(), original_requester, operation, resource)
    }

    /// Returns whether to include a resource in a listing. Omissions are not recorded as denials.
    pub(crate) fn is_visible(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.is_audit_only() || self.allows(operation, resource)
    }

    /// Returns whether the ACLs allow the operation on any resource of this type.
    pub(crate) fn allows_any(&self, operation: Operation, resource_type: ResourceType) -> bool {
        let Some(Checked { access_control, image, original_requester, .. }) = &self.0 else { return true };
        access_control.cluster.authorizer.allows_any(
            image.acls(),
            original_requester,
            operation,
            resource_type,
        )
    }

    /// Returns the operations in `all` that the client may perform, as a bit set indexed by operation code (KIP-430).
    pub(crate) fn operations(&self, resource: Resource<'_>, all: i32) -> i32 {
        if self.0.is_none() {
            return all;
        }
        let bits = Operation::ALL.iter().map(|operation| (*operation, 1_i32 << operation.code()));
        bits.filter(|(operation, bit)| all & bit != 0 && self.is_visible(*operation, resource))
            .fold(0, |bits, (_, bit)| bits | bit)
    }

    /// Counts and logs a denial. Returns whether the operation may proceed anyway, as in audit-only mode.
    pub(crate) fn deny(&self, operation: Operation, resource: Resource<'_>) -> bool {
        let Some(Checked { access_control, original_requester, api_key, route, .. }) = &self.0 else {
            return true;
        };
        let passes = self.is_audit_only();
        let counts = if passes { &access_control.would_deny } else { &access_control.denied };
        if let Some(count) = counts.get(index_of(operation)) {
            count.fetch_add(1, Ordering::Relaxed);
        }
        let error = if operation == Operation::CreateTokens {
            ErrorCode::DelegationTokenAuthorizationFailed
        } else {
            rejection(resource.resource_type).0
        };
        access_control.cluster.report(&Event::Denial {
            actor: (original_requester.principal(), original_requester.host()),
            api_key: *api_key,
            route: *route,
            operation,
            resource,
            error: (!passes).then_some(error),
        });
        passes
    }

    /// Returns whether denials are not enforced for this request.
    fn is_audit_only(&self) -> bool {
        let Some(Checked { access_control, api_key, .. }) = &self.0 else { return true };
        access_control.mode == Authorization::AuditOnly && !ALWAYS_ENFORCED.contains(api_key)
    }
}

/// Returns Kafka's authorization error and message for a resource type.
pub(crate) fn rejection(resource_type: ResourceType) -> (ErrorCode, &'static str) {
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
