//! What a connection remembers of its client's rights.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_security::{Operation, Principal};
use chronik_types::{LogIndex, TopicId};

/// The topics that a client may read and write to, as far as it has used them, for as long as no ACL changes.
#[derive(Clone, Debug)]
pub(crate) struct AuthorizedTopics {
    /// The change of ACLs up to which this holds.
    pub(crate) acls_changed_at: LogIndex,
    /// Whose rights these are.
    pub(crate) principal: Arc<Principal>,
    readable: BTreeSet<TopicId>,
    writable: BTreeSet<TopicId>,
}

impl AuthorizedTopics {
    /// None yet.
    pub(crate) fn new(acls_changed_at: LogIndex, principal: Arc<Principal>) -> Self {
        Self { acls_changed_at, principal, readable: BTreeSet::new(), writable: BTreeSet::new() }
    }

    /// Those to which the client may do this: to read, or else to write.
    pub(crate) fn topics(&self, operation: Operation) -> &BTreeSet<TopicId> {
        if operation == Operation::Read { &self.readable } else { &self.writable }
    }

    /// The same, to add to.
    pub(crate) fn topics_mut(&mut self, operation: Operation) -> &mut BTreeSet<TopicId> {
        if operation == Operation::Read { &mut self.readable } else { &mut self.writable }
    }
}
