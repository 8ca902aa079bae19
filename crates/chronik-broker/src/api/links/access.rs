//! Copies the ACLs and quotas of a source, once.

use std::any::Any;
use std::collections::BTreeSet;

use chronik_link::LinkError;
use chronik_metadata::{AddAcl, Command, MetadataImage, SetClientQuota};
use chronik_protocol::messages::alter_client_quotas_request::{EntityData, EntryData, OpData};
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, AlterLinkRequestV1, CreateAclsRequest,
    CreateAclsResponse, DescribeAclsRequest, DescribeAclsResponse, DescribeClientQuotasRequest,
    DescribeClientQuotasResponse, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
};
use chronik_types::ErrorCode;

use crate::api::{alter_client_quotas, audited, create_acls};
use crate::audit::Requester;
use crate::broker::Broker;
use crate::link::{Source, View, describe_error, is_promotion_acl};

/// The code that matches any value in a filter.
const ANY: i8 = 1;
/// The maximum number of users that a warning names.
const USERS_MAX: usize = 100;

/// The commands that add ACLs and quotas, and the equivalent requests for the audit log.
#[derive(Default)]
pub(super) struct Copied {
    commands: Vec<Command>,
    acls: CreateAclsRequest,
    quotas: AlterClientQuotasRequest,
}

impl Copied {
    /// Proposes the commands in one batch with the link's.
    pub(super) async fn propose(
        mut self,
        broker: &Broker,
        requester: &Requester,
        link: Command,
    ) -> Result<(), LinkError> {
        let audits = [
            audited::begin_step(broker, requester, &self.acls),
            audited::begin_step(broker, requester, &self.quotas),
        ];
        self.commands.push(link);
        let result = broker.cluster.propose(self.commands).await.map_err(LinkError::from);
        let successes: [&dyn Any; 2] =
            [&CreateAclsResponse::default(), &AlterClientQuotasResponse::default()];
        for (audit, success) in audits.into_iter().zip(successes) {
            match (audit, &result) {
                // A dropped callback logs an unknown outcome.
                (None, _) | (_, Err(LinkError::OutcomeUnknown(_))) => {}
                (Some(mut audit), Ok(())) => audit.run(success),
                (Some(mut audit), Err(error)) => audit.run(&error.error_code()),
            }
        }
        result
    }
}

/// Returns what the request adds, and the warnings.
pub(super) async fn copy(
    broker: &Broker,
    source: &Source,
    view: &View,
    request: &AlterLinkRequestV1,
) -> Result<(Copied, Vec<String>), String> {
    let (image, mut copied, mut warnings) = (broker.cluster.metadata.image(), Copied::default(), Vec::new());
    if request.copies_acls {
        for creation in acls(source, view, &mut warnings).await? {
            let is_promoted = image
                .mirror_named(&creation.resource_name)
                .is_some_and(|mirror| is_promotion_acl(mirror, &creation));
            match create_acls::wanted(&creation) {
                Ok(acl) if image.acls().contains(&acl) || is_promoted => {}
                Ok(acl) => {
                    copied.commands.push(AddAcl::new(&acl).into());
                    copied.acls.creations.push(creation);
                }
                Err(error) => warnings
                    .push(format!("An ACL of '{}' is not copied: {}", creation.resource_name, error.message)),
            }
        }
        if broker.access_control.is_off() && !copied.commands.is_empty() {
            warnings.push(
                "The ACLs are stored, but have no effect until authorization is enabled here".to_owned(),
            );
        }
        warnings.extend(missing_users(source, view, &image).await);
    }
    if request.copies_quotas {
        for entry in quotas(source, view).await? {
            match alter_client_quotas::read(&entry, &image) {
                Ok((entity, values)) => {
                    copied.commands.extend(
                        values
                            .into_iter()
                            .map(|(key, value)| SetClientQuota::new(&entity, key, value).into()),
                    );
                    copied.quotas.entries.push(entry);
                }
                Err(error) => warnings.push(format!("A quota is not copied: {}", error.message)),
            }
        }
    }
    Ok((copied, warnings))
}

async fn acls(source: &Source, view: &View, warnings: &mut Vec<String>) -> Result<Vec<AclCreation>, String> {
    let request = DescribeAclsRequest {
        resource_type_filter: ANY,
        resource_name_filter: None,
        pattern_type_filter: ANY,
        principal_filter: None,
        host_filter: None,
        operation: ANY,
        permission_type: ANY,
    };
    let response: DescribeAclsResponse = source.call(&view.origin, (1, 3), &request).await?;
    if response.error_code == ErrorCode::SecurityDisabled.code() {
        warnings.push("The source has no authorizer, and so no ACLs".to_owned());
    } else if response.error_code != 0 {
        return Err(format!(
            "reading its ACLs needs Describe on the cluster, and {}",
            describe_error(response.error_code)
        ));
    }
    let creations = response.resources.into_iter().flat_map(|resource| {
        resource.acls.into_iter().map(move |acl| AclCreation {
            resource_type: resource.resource_type,
            resource_name: resource.resource_name.clone(),
            resource_pattern_type: resource.pattern_type,
            principal: acl.principal,
            host: acl.host,
            operation: acl.operation,
            permission_type: acl.permission_type,
        })
    });
    Ok(creations.collect())
}

async fn quotas(source: &Source, view: &View) -> Result<Vec<EntryData>, String> {
    let response: DescribeClientQuotasResponse =
        source.call(&view.origin, (0, 1), &DescribeClientQuotasRequest::default()).await?;
    if response.error_code != 0 {
        return Err(format!(
            "reading its quotas needs DescribeConfigs on the cluster, and {}",
            describe_error(response.error_code)
        ));
    }
    let entries = response.entries.into_iter().flatten().map(|entry| EntryData {
        entity: entry
            .entity
            .into_iter()
            .map(|it| EntityData { entity_type: it.entity_type, entity_name: it.entity_name })
            .collect(),
        ops: entry
            .values
            .into_iter()
            .map(|it| OpData { key: it.key, value: it.value, remove: false })
            .collect(),
    });
    Ok(entries.collect())
}

/// Names the source's SCRAM users that do not exist here. The protocol cannot read their credentials.
async fn missing_users(source: &Source, view: &View, image: &MetadataImage) -> Option<String> {
    let request = DescribeUserScramCredentialsRequest { users: None };
    let response: DescribeUserScramCredentialsResponse =
        source.call(&view.origin, (0, 0), &request).await.ok()?;
    let known: BTreeSet<_> = image.scram_credentials().map(|(user, ..)| user).collect();
    let missing: Vec<_> = response
        .results
        .into_iter()
        .map(|it| it.user)
        .filter(|user| !known.contains(&**user))
        .take(USERS_MAX)
        .collect();
    (!missing.is_empty()).then(|| {
        format!("Passwords cannot be copied. Create these users with `chronik user`: {}", missing.join(", "))
    })
}
