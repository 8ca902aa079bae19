//! Maps subjects to ACL resources. `T-key` and `T-value` are the topic `T`. Any other subject is the topic `@SUBJECT`,
//! which no real topic can be named, so Kafka's tools can manage all these ACLs.

use std::borrow::Cow;

use chronik_protocol::api::ApiKey;
use chronik_registry::Action;
use chronik_security::{Operation, Resource};
use chronik_types::validate_topic_name;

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

fn resource_name(subject: &str) -> Cow<'_, str> {
    let topic = subject.strip_suffix("-value").or_else(|| subject.strip_suffix("-key"));
    topic
        .filter(|topic| validate_topic_name(topic).is_ok())
        .map_or_else(|| format!("@{subject}").into(), Cow::from)
}

impl chronik_registry::Permissions for SubjectPermissions<'_> {
    fn authorize(&self, action: Action, subject: &str) -> bool {
        let operation = match action {
            Action::Read => Operation::Describe,
            Action::Register => Operation::Write,
            Action::Delete => Operation::Delete,
            Action::Configure => Operation::AlterConfigs,
        };
        self.0.authorize(operation, Resource::topic(&resource_name(subject)))
    }

    fn is_visible(&self, subject: &str) -> bool {
        self.0.is_unrestricted()
            || self.0.is_visible(Operation::Describe, Resource::topic(&resource_name(subject)))
    }

    fn authorize_cluster(&self) -> bool {
        self.0.authorize(Operation::AlterConfigs, Resource::CLUSTER)
    }
}
