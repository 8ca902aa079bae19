//! Topic authorization for Produce and Fetch. Each connection caches its authorized topics until any ACL changes, so
//! the usual check is one set lookup without a shared lock. A miss is also the event of a data access.

use std::cell::{OnceCell, RefCell};
use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::TopicImage;
use chronik_protocol::api::ApiKey;
use chronik_security::{Operation, Resource};
use chronik_types::TopicId;

use super::{AccessControl, Permissions};
use crate::audit::{Activity, Event, REPEAT_MS};
use crate::connection::{AuthorizedTopics, Connection};
use crate::context::{FetchPurpose, RequestContext};

/// The maximum number of cached topics per connection, at about 20 bytes each. Further topics are authorized on every
/// request.
const CACHED_MAX: usize = 20_000;
/// The operation of a sample's event. It differs from `Fetch`, so that a later read is no repeat.
const SAMPLE_OPERATION: &str = "FetchSample";

/// One client's permission to read or write topics.
pub(crate) struct TopicPermissions<'a> {
    access_control: &'a AccessControl,
    connection: Arc<Connection>,
    api_key: ApiKey,
    operation: Operation,
    /// `None` if everything is allowed, and nothing is logged.
    cached: Option<Arc<AuthorizedTopics>>,
    /// Created on the first cache miss.
    permissions: OnceCell<Permissions<'a>>,
    newly_authorized: RefCell<Vec<TopicId>>,
    fetch_purpose: FetchPurpose,
    /// The uncached topics that this request has passed to the audit log.
    audited: RefCell<BTreeSet<TopicId>>,
}

impl<'a> TopicPermissions<'a> {
    pub(super) fn new(
        access_control: &'a AccessControl,
        context: &RequestContext,
        operation: Operation,
    ) -> Self {
        let (connection, api_key, now) = (&context.connection, context.api_key(), context.now.monotonic);
        let cluster = &access_control.cluster;
        let is_open = access_control.is_off();
        let principal = ((!is_open || cluster.audit.is_on()) && connection.access.node.is_none())
            .then(|| connection.principal())
            .filter(|principal| !is_open || cluster.logs_accesses_of(principal));
        let cached = principal.map(|principal| {
            let acls_changed_at = cluster.metadata.image().acls_changed_at();
            let cached = connection.authorized_topics().filter(|cached| {
                cached.acls_changed_at == acls_changed_at
                    && Arc::ptr_eq(&cached.principal, &principal)
                    && now < cached.expires_at
            });
            cached.unwrap_or_else(|| {
                let mut empty = AuthorizedTopics::new(acls_changed_at, principal);
                if cluster.audit.is_on() {
                    empty.expires_at = now.plus_ms(REPEAT_MS);
                }
                Arc::new(empty)
            })
        });
        Self {
            access_control,
            connection: Arc::clone(connection),
            api_key,
            operation,
            cached,
            permissions: OnceCell::new(),
            newly_authorized: RefCell::default(),
            fetch_purpose: context.fetch_purpose,
            audited: RefCell::default(),
        }
    }

    /// Authorizes an existing topic. A denial is counted and logged.
    pub(crate) fn authorize(&self, topic: &TopicImage) -> bool {
        let Some(cached) = &self.cached else { return true };
        if cached.topics(self.operation).contains(&topic.id) {
            return true;
        }
        let resource = Resource::topic(&topic.name);
        let is_allowed = self.permissions().allows(self.operation, resource);
        if !is_allowed && !self.permissions().deny(self.operation, resource) {
            return false;
        }
        // A topic that is cached without an event would hide a later access.
        if self.audit(topic) && is_allowed {
            self.newly_authorized.borrow_mut().push(topic.id);
        }
        true
    }

    /// Logs a data access. Returns false if the audit log needs an event that this request does not cause.
    pub(crate) fn audit(&self, topic: &TopicImage) -> bool {
        let (cluster, Self { api_key, operation, .. }) = (&self.access_control.cluster, self);
        let Some(cached) = self.cached.as_ref().filter(|_| cluster.audit.is_on()) else { return true };
        let api = match self.fetch_purpose {
            FetchPurpose::Read if *api_key != ApiKey::ShareAcknowledge => api_key.name(),
            FetchPurpose::Sample => SAMPLE_OPERATION,
            FetchPurpose::Read | FetchPurpose::Statistics | FetchPurpose::Outlines => return false,
        };
        let event = Event::Access {
            actor: (&cached.principal, self.connection.peer.ip()),
            api,
            activity: Activity::of(*operation),
            resources: &[("topic", &*topic.name)],
        };
        if self.audited.borrow_mut().insert(topic.id) {
            cluster.report(&event);
        }
        self.fetch_purpose == FetchPurpose::Read
    }

    /// Like [`Self::authorize`], for the name of a topic that does not exist.
    pub(crate) fn authorize_name(&self, name: &str) -> bool {
        self.cached.is_none() || self.permissions().authorize(self.operation, Resource::topic(name))
    }

    /// Returns whether everything is allowed.
    pub(crate) fn is_open(&self) -> bool {
        self.cached.is_none()
    }

    /// Returns the client's full permissions, or `None` if everything is allowed.
    pub(crate) fn permissions_if_enabled(&self) -> Option<&Permissions<'a>> {
        self.cached.as_ref().map(|_| self.permissions())
    }

    fn permissions(&self) -> &Permissions<'a> {
        self.permissions.get_or_init(|| self.access_control.permissions_of(&self.connection, self.api_key))
    }
}

impl Drop for TopicPermissions<'_> {
    fn drop(&mut self) {
        let newly_authorized = self.newly_authorized.take();
        let Some(cached) = self.cached.take().filter(|_| !newly_authorized.is_empty()) else { return };
        let mut cached = (*cached).clone();
        let topics = cached.topics_mut(self.operation);
        if topics.len().saturating_add(newly_authorized.len()) <= CACHED_MAX {
            topics.extend(newly_authorized);
            self.connection.cache_authorized_topics(cached);
        }
    }
}
