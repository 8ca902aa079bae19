//! A connection's cache of topic authorizations.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_security::{Operation, Principal};
use chronik_types::{LogIndex, MonotonicMs, TopicId};

/// The topics that a client was authorized to read or write, valid until any ACL changes.
#[derive(Clone, Debug)]
pub(crate) struct AuthorizedTopics {
    /// The last ACL change at the time when this cache was created.
    pub(crate) acls_changed_at: LogIndex,
    /// The authorized principal.
    pub(crate) principal: Arc<Principal>,
    /// When the audit log must see the accesses again, because an event may be due or have been dropped.
    pub(crate) expires_at: MonotonicMs,
    readable: BTreeSet<TopicId>,
    writable: BTreeSet<TopicId>,
}

impl AuthorizedTopics {
    /// Creates an empty cache.
    pub(crate) fn new(acls_changed_at: LogIndex, principal: Arc<Principal>) -> Self {
        Self {
            acls_changed_at,
            principal,
            expires_at: MonotonicMs(u64::MAX),
            readable: BTreeSet::new(),
            writable: BTreeSet::new(),
        }
    }

    /// Returns the readable topics for `Operation::Read`, and the writable topics otherwise.
    pub(crate) fn topics(&self, operation: Operation) -> &BTreeSet<TopicId> {
        if operation == Operation::Read { &self.readable } else { &self.writable }
    }

    /// Like [`Self::topics`], but mutable.
    pub(crate) fn topics_mut(&mut self, operation: Operation) -> &mut BTreeSet<TopicId> {
        if operation == Operation::Read { &mut self.readable } else { &mut self.writable }
    }
}
