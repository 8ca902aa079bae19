//! ACL records. The authorizer evaluates them; this module only stores them.

use chronik_security::{
    Acl, Acls, Entry, Operation, Pattern, PatternType, Permission, Principal, ResourceType,
};
use chronik_types::LogIndex;
use prost::Message;

use super::{Record, Section};
use crate::apply::{CommandOutput, Draft};
use crate::error::CommandError;
use crate::image::MetadataImage;
use crate::snapshot::{SnapshotError, inconsistent};

/// The encoding of an ACL in the log and in snapshots, using Kafka's numeric codes.
#[derive(Clone, PartialEq, Eq, Hash, Message)]
pub struct AclMessage {
    /// The type of resource.
    #[prost(int32, tag = "1")]
    pub resource_type: i32,
    /// The type of pattern.
    #[prost(int32, tag = "2")]
    pub pattern_type: i32,
    /// The resource name or prefix.
    #[prost(string, tag = "3")]
    pub name: String,
    /// The principal, such as `User:alice`.
    #[prost(string, tag = "4")]
    pub principal: String,
    /// The client address, or `*`.
    #[prost(string, tag = "5")]
    pub host: String,
    /// The operation.
    #[prost(int32, tag = "6")]
    pub operation: i32,
    /// The permission.
    #[prost(int32, tag = "7")]
    pub permission: i32,
}

impl AclMessage {
    fn of(acl: &Acl) -> Self {
        let Acl { pattern, entry } = acl;
        Self {
            resource_type: pattern.resource_type.code().into(),
            pattern_type: pattern.pattern_type.code().into(),
            name: pattern.name.to_string(),
            principal: entry.principal.to_string(),
            host: entry.host.to_string(),
            operation: entry.operation.code().into(),
            permission: entry.permission.code().into(),
        }
    }

    /// Converts the message to an ACL; `None` if it is invalid.
    fn acl(&self) -> Option<Acl> {
        let code = |number: i32| i8::try_from(number).ok();
        let pattern = Pattern {
            resource_type: ResourceType::from_code(code(self.resource_type)?)?,
            pattern_type: PatternType::from_code(code(self.pattern_type)?)?,
            name: self.name.as_str().into(),
        };
        let entry = Entry {
            principal: self.principal.as_str().into(),
            host: self.host.as_str().into(),
            operation: Operation::from_code(code(self.operation)?)?,
            permission: Permission::from_code(code(self.permission)?)?,
        };
        let is_valid =
            !self.name.is_empty() && !self.host.is_empty() && Principal::parse(&self.principal).is_some();
        is_valid.then_some(Acl { pattern, entry })
    }
}

/// Adds an ACL. Adding an existing ACL has no effect.
#[derive(Clone, PartialEq, Message)]
pub struct AddAcl {
    /// The ACL.
    #[prost(message, optional, tag = "1")]
    pub acl: Option<AclMessage>,
}

/// Removes an ACL. A missing ACL is not an error, because two operators may remove the same one.
#[derive(Clone, PartialEq, Message)]
pub struct RemoveAcl {
    /// The ACL.
    #[prost(message, optional, tag = "1")]
    pub acl: Option<AclMessage>,
}

impl AddAcl {
    /// Creates a command that adds `acl`.
    pub fn new(acl: &Acl) -> Self {
        Self { acl: Some(AclMessage::of(acl)) }
    }
}

impl RemoveAcl {
    /// Creates a command that removes `acl`.
    pub fn new(acl: &Acl) -> Self {
        Self { acl: Some(AclMessage::of(acl)) }
    }
}

/// Validates the ACL in a command.
fn validated(acl: Option<&AclMessage>) -> Result<Acl, CommandError> {
    acl.and_then(AclMessage::acl).ok_or_else(|| CommandError::InvalidAcl { acl: format!("{acl:?}") })
}

impl Record for AddAcl {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let acl = validated(self.acl.as_ref())?;
        let index = draft.next.applied_index;
        let section = &mut draft.next.sections.acls;
        if section.acls.insert(acl) {
            section.changed_at = index;
        }
        Ok(CommandOutput::Done)
    }
}

impl Record for RemoveAcl {
    fn apply(&self, draft: &mut Draft<'_>) -> Result<CommandOutput, CommandError> {
        let acl = validated(self.acl.as_ref())?;
        let index = draft.next.applied_index;
        let section = &mut draft.next.sections.acls;
        if section.acls.remove(&acl) {
            section.changed_at = index;
        }
        Ok(CommandOutput::Done)
    }
}

/// The ACL section of the image.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct AclSection {
    acls: Acls,
    /// The index of the last entry that changed an ACL.
    changed_at: LogIndex,
}

impl MetadataImage {
    /// All ACLs.
    pub fn acls(&self) -> &Acls {
        &self.sections.acls.acls
    }

    /// The index of the last entry that changed an ACL. Authorization decisions stay valid while it is unchanged.
    pub fn acls_changed_at(&self) -> LogIndex {
        self.sections.acls.changed_at
    }

    /// Invalidates the cached decisions, because the stored ACLs for groups take effect.
    pub(super) fn on_groups_enabled(&mut self) {
        if !self.acls().is_empty() {
            self.sections.acls.changed_at = self.applied_index;
        }
    }
}

/// This section's fields in a snapshot.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct AclsMessage {
    #[prost(message, repeated, tag = "14")]
    acls: Vec<AclMessage>,
    #[prost(uint64, tag = "15")]
    changed_at: u64,
}

impl Section for AclSection {
    type Message = AclsMessage;

    fn to_message(&self) -> AclsMessage {
        let acls = self.acls.iter().map(|acl| AclMessage::of(&acl));
        AclsMessage { acls: acls.collect(), changed_at: self.changed_at.get() }
    }

    fn from_message(message: AclsMessage) -> Result<Self, SnapshotError> {
        let mut acls = Acls::default();
        for acl in &message.acls {
            let known = acl.acl().ok_or_else(|| inconsistent(format!("invalid ACL: {acl:?}")))?;
            acls.insert(known);
        }
        Ok(Self { acls, changed_at: LogIndex(message.changed_at) })
    }
}
