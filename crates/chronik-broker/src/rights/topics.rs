//! The rights that Produce and Fetch look at for each topic. What a connection was allowed once is remembered until ACLs change: a
//! look at one set then, without a lock that others take.

use std::cell::{OnceCell, RefCell};
use std::sync::Arc;

use chronik_metadata::TopicImage;
use chronik_protocol::api::ApiKey;
use chronik_security::{Operation, Resource};
use chronik_types::TopicId;

use super::{Guard, Rights};
use crate::connection::{Connection, KnownTopics};

/// How many topics a connection remembers. One takes some 20 bytes; beyond it, each request decides anew.
const REMEMBERED_MAX: usize = 20_000;

/// Which topics one client may read or write.
pub(crate) struct TopicRights<'a> {
    guard: &'a Guard,
    connection: Arc<Connection>,
    api_key: ApiKey,
    operation: Operation,
    /// `None` where everybody may do everything.
    known: Option<Arc<KnownTopics>>,
    /// Made where something is not known.
    rights: OnceCell<Rights<'a>>,
    learned: RefCell<Vec<TopicId>>,
}

impl<'a> TopicRights<'a> {
    pub(super) fn new(
        guard: &'a Guard,
        connection: &Arc<Connection>,
        api_key: ApiKey,
        operation: Operation,
    ) -> Self {
        let known = (!guard.is_off() && connection.access.node.is_none()).then(|| {
            let acls_changed_at = guard.cluster.metadata.image().acls_changed_at();
            let principal = connection.principal();
            let known = connection.known_topics().filter(|known| {
                known.acls_changed_at == acls_changed_at && Arc::ptr_eq(&known.principal, &principal)
            });
            known.unwrap_or_else(|| Arc::new(KnownTopics::new(acls_changed_at, principal)))
        });
        Self {
            guard,
            connection: Arc::clone(connection),
            api_key,
            operation,
            known,
            rights: OnceCell::new(),
            learned: RefCell::default(),
        }
    }

    /// Whether the client may use a topic that exists. A refusal is counted and told.
    pub(crate) fn may(&self, topic: &TopicImage) -> bool {
        let Some(known) = &self.known else { return true };
        if known.topics(self.operation).contains(&topic.id) {
            return true;
        }
        let resource = Resource::topic(&topic.name);
        if self.rights().has(self.operation, resource) {
            self.learned.borrow_mut().push(topic.id);
            return true;
        }
        self.rights().deny(self.operation, resource)
    }

    /// The same for a name that no topic has.
    pub(crate) fn may_name(&self, name: &str) -> bool {
        self.known.is_none() || self.rights().may(self.operation, Resource::topic(name))
    }

    /// Whether everybody may do everything.
    pub(crate) fn is_open(&self) -> bool {
        self.known.is_none()
    }

    /// All rights of the client; `None` where everybody may do everything.
    pub(crate) fn rights_if_any(&self) -> Option<&Rights<'a>> {
        self.known.as_ref().map(|_| self.rights())
    }

    fn rights(&self) -> &Rights<'a> {
        self.rights.get_or_init(|| self.guard.rights_of(&self.connection, self.api_key))
    }
}

impl Drop for TopicRights<'_> {
    fn drop(&mut self) {
        let learned = self.learned.take();
        let Some(known) = self.known.take().filter(|_| !learned.is_empty()) else { return };
        let mut known = (*known).clone();
        let topics = known.topics_mut(self.operation);
        if topics.len().saturating_add(learned.len()) <= REMEMBERED_MAX {
            topics.extend(learned);
            self.connection.remember_topics(known);
        }
    }
}
