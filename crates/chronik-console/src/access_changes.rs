//! Changes to ACLs, users and quotas. Names travel in the body, because a browser would rewrite `..` in a path.

use std::collections::BTreeMap;

use chronik_admin::{
    AclBinding, AdminError, CLUSTER_RESOURCE, QuotaEntity, ScramUser, UserCredential, alter_quotas,
    check_new_acl, check_new_quota, counted, create_acls, delete_acls, delete_credential, format_quota,
    list_acls, list_users, parse_acl_host, parse_acl_operation, parse_principal, parse_quota,
    parse_resource_type, quota_key, review_new_acls, set_password, survivor_warnings,
};
use chronik_client::{Client, Deadline};
use chronik_security::{
    Acl, Entry, ITERATIONS_MIN, Pattern, PatternType, Permission, ResourceType, ScramMechanism, Secret,
};
use serde::Deserialize;

use crate::changes::{parse_body, with_warnings};
use crate::route::AccessChange;

/// ACLs that differ only in their operation.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Acls {
    principal: String,
    host: String,
    permission: String,
    operations: Vec<String>,
    resource_type: String,
    resource_name: String,
    pattern_type: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewPassword {
    user: String,
    password: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct UserDeletion {
    user: String,
    /// The user name, typed again as confirmation.
    name: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct QuotaChange {
    entity: QuotaEntity,
    /// Values with optional units. `None` deletes a quota.
    values: BTreeMap<String, Option<String>>,
}

/// Applies a change and describes the result.
pub(crate) fn apply(
    client: &Client,
    change: AccessChange,
    body: &[u8],
    deadline: Deadline,
) -> Result<String, AdminError> {
    Ok(match change {
        AccessChange::CreateAcls => {
            let acls = parse_body::<Acls>(body)?.checked().map_err(AdminError::Invalid)?;
            let warnings = review_new_acls(client, &acls, deadline)?.warnings;
            create_acls(client, &acls, deadline)?;
            with_warnings(&format!("Created {}.", describe(&acls)), &warnings)
        }
        AccessChange::DeleteAcls => {
            let mut acls = parse_body::<Acls>(body)?.bindings().map_err(AdminError::Invalid)?;
            let existing = list_acls(client, deadline)?;
            acls.retain(|acl| existing.contains(acl));
            if acls.is_empty() {
                return Err(AdminError::Invalid(
                    "nothing was deleted: the cluster has no such ACL".to_owned(),
                ));
            }
            delete_acls(client, &acls, deadline)?;
            format!("Deleted {}.", describe(&acls))
        }
        AccessChange::CreateUser => write_password(client, body, true, deadline)?,
        AccessChange::SetPassword => write_password(client, body, false, deadline)?,
        AccessChange::DeleteUser => {
            let UserDeletion { user, name } = parse_body(body)?;
            if name != user {
                let message = format!("nothing was deleted: the confirmation did not match '{user}'");
                return Err(AdminError::Invalid(message));
            }
            let found = find_user(client, &user, deadline)?.ok_or_else(|| no_user(&user))?;
            let warnings = survivor_warnings(client, &[user.as_str()], true, deadline);
            for credential in found.credentials {
                delete_credential(client, &user, credential.mechanism, deadline)?;
            }
            with_warnings(
                &format!("Deleted user {user}. Any ACLs and quotas for that name remain."),
                &warnings,
            )
        }
        AccessChange::SetQuotas => change_quotas(client, &parse_body(body)?, deadline)?,
    })
}

impl Acls {
    /// Returns the ACLs exactly as named.
    fn bindings(&self) -> Result<Vec<AclBinding>, String> {
        let permission = Permission::ALL.iter().find(|it| it.name().eq_ignore_ascii_case(&self.permission));
        let permission = *permission.ok_or("the permission must be ALLOW or DENY")?;
        let pattern_type =
            PatternType::ALL.iter().find(|it| it.name().eq_ignore_ascii_case(&self.pattern_type));
        let pattern = Pattern {
            resource_type: parse_resource_type(&self.resource_type)?,
            pattern_type: *pattern_type.ok_or("the pattern type must be LITERAL or PREFIXED")?,
            name: self.resource_name.as_str().into(),
        };
        if self.operations.is_empty() {
            return Err("select at least one operation".to_owned());
        }
        let binding = |operation: &String| {
            let (principal, host) = (self.principal.as_str().into(), self.host.as_str().into());
            let entry = Entry { principal, host, operation: parse_acl_operation(operation)?, permission };
            Ok(AclBinding(Acl { pattern: pattern.clone(), entry }))
        };
        self.operations.iter().map(binding).collect()
    }

    /// Returns the ACLs to create, normalized and checked like those of the command line.
    fn checked(mut self) -> Result<Vec<AclBinding>, String> {
        self.principal = parse_principal(&self.principal)?;
        self.host = parse_acl_host(&self.host)?;
        self.resource_name = self.resource_name.trim().to_owned();
        if parse_resource_type(&self.resource_type)? == ResourceType::Cluster {
            CLUSTER_RESOURCE.clone_into(&mut self.resource_name);
            PatternType::Literal.name().clone_into(&mut self.pattern_type);
        }
        let acls = self.bindings()?;
        acls.iter().try_for_each(|acl| check_new_acl(&acl.0))?;
        Ok(acls)
    }
}

fn describe(acls: &[AclBinding]) -> String {
    let texts: Vec<String> = acls.iter().map(ToString::to_string).collect();
    format!("{}: {}", counted(acls.len(), "ACL"), texts.join("; "))
}

/// Creates a user with both mechanisms, or changes the password of all of an existing user's mechanisms.
fn write_password(
    client: &Client,
    body: &[u8],
    is_new: bool,
    deadline: Deadline,
) -> Result<String, AdminError> {
    let invalid = |message: &str| AdminError::Invalid(message.to_owned());
    // The parser's own message could quote the password, and messages are logged.
    let NewPassword { user, password } = parse_body(body)
        .map_err(|_| invalid("invalid request body: expected the strings user and password"))?;
    let user = if is_new { user.trim() } else { &user };
    if user.is_empty() || password.is_empty() {
        return Err(invalid("the user name and the password must not be empty"));
    }
    if is_new && user.starts_with("User:") {
        return Err(invalid("enter the user name without the prefix 'User:'"));
    }
    let credentials = match (find_user(client, user, deadline)?, is_new) {
        (Some(_), true) => {
            return Err(invalid(&format!("user {user} already exists; change its password instead")));
        }
        (None, false) => return Err(no_user(user)),
        (Some(found), false) => found.credentials,
        (None, true) => ScramMechanism::ALL
            .map(|mechanism| UserCredential { mechanism, iterations: ITERATIONS_MIN })
            .into(),
    };
    let warnings = if is_new { Vec::new() } else { survivor_warnings(client, &[user], false, deadline) };
    let password = Secret::from(password.as_str());
    for credential in credentials {
        set_password(client, user, credential, &password, deadline)?;
    }
    let done =
        if is_new { format!("Created user {user}.") } else { format!("Changed the password of {user}.") };
    Ok(with_warnings(&done, &warnings))
}

fn find_user(client: &Client, name: &str, deadline: Deadline) -> Result<Option<ScramUser>, AdminError> {
    Ok(list_users(client, deadline)?.into_iter().find(|user| user.user == name))
}

fn no_user(name: &str) -> AdminError {
    AdminError::Invalid(format!("SCRAM user {name} does not exist"))
}

fn change_quotas(client: &Client, change: &QuotaChange, deadline: Deadline) -> Result<String, AdminError> {
    let QuotaChange { entity, values } = change;
    let parse = |(name, text): (&String, &Option<String>)| {
        let key = quota_key(name)?;
        if text.is_some() {
            check_new_quota(entity, key, "set the default for every user, client id or address instead")?;
        }
        Ok((key.to_owned(), text.as_deref().map(|text| parse_quota(key, text)).transpose()?))
    };
    let changes: BTreeMap<_, _> =
        values.iter().map(parse).collect::<Result<_, String>>().map_err(AdminError::Invalid)?;
    if changes.is_empty() {
        return Err(AdminError::Invalid("enter or change at least one quota".to_owned()));
    }
    alter_quotas(client, entity, &changes, false, deadline)?;
    let results = changes.iter().map(|(key, value)| match value {
        Some(value) => format!("{key} is {}", format_quota(key, *value)),
        None => format!("{key} is deleted"),
    });
    Ok(format!("Changed the quotas of {entity}: {}.", results.collect::<Vec<_>>().join(", ")))
}
