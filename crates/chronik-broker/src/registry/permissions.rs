//! Authorizes the registry's requests with the ACLs of each subject's topic resource.

use chronik_protocol::api::ApiKey;
use chronik_registry::{Action, acl_topic};
use chronik_security::{Operation, Resource};

use super::{Registry, RegistryCaller};
use crate::authorization::Permissions;

/// The ACLs of a request's caller.
pub(super) struct SubjectPermissions<'a>(Permissions<'a>);

impl Registry {
    pub(super) fn permissions(&self, caller: &RegistryCaller, route: &'static str) -> SubjectPermissions<'_> {
        SubjectPermissions(
            self.access_control
                .permissions_for(&caller.principal, caller.address, ApiKey::SchemaRegistry)
                .with_route(route),
        )
    }
}

impl chronik_registry::Permissions for SubjectPermissions<'_> {
    fn authorize(&self, action: Action, subject: &str) -> bool {
        let operation = match action {
            Action::Read => Operation::Describe,
            Action::Register => Operation::Write,
            Action::Delete => Operation::Delete,
            Action::Configure => Operation::AlterConfigs,
        };
        self.0.authorize(operation, Resource::topic(&acl_topic(subject)))
    }

    fn is_visible(&self, subject: &str) -> bool {
        self.0.is_unrestricted()
            || self.0.is_visible(Operation::Describe, Resource::topic(&acl_topic(subject)))
    }

    fn authorize_cluster(&self) -> bool {
        self.0.authorize(Operation::AlterConfigs, Resource::CLUSTER)
    }
}
