//! `kafka-configs` for users, clients and IP addresses: SCRAM credentials and quotas.

use std::collections::BTreeMap;

use chronik_admin::{
    QuotaEntity, QuotaEntityType, UserCredential, alter_quotas, delete_credential, list_quotas, list_users,
    set_password,
};

use super::Call;
use super::configs::{Changes, Entity, Name};
use super::connect::Cluster;
use super::error::{ToolError, fail};
use super::print::join;
use super::scram::{Credential, mechanism_named};

fn quota_type(entity: &Entity<'_>) -> QuotaEntityType {
    match entity.kind {
        "user" => QuotaEntityType::User,
        "client" => QuotaEntityType::ClientId,
        _ => QuotaEntityType::Ip,
    }
}

fn quota_name(entity: &Entity<'_>) -> Option<String> {
    if let Name::Exact(name) = entity.name { Some(name.to_owned()) } else { None }
}

pub(super) fn alter(cluster: &Cluster, entities: &[Entity<'_>], changes: &Changes) -> Result<(), ToolError> {
    if changes.keys().all(|name| mechanism_named(name).is_none()) {
        let rate = |name: &str, text: &str| {
            text.parse().or_else(|_| fail(format!("the value of {name} is not a number")))
        };
        let mut quotas = BTreeMap::new();
        for (name, value) in changes {
            quotas.insert(name.clone(), value.as_deref().map(|text| rate(name, text)).transpose()?);
        }
        let entity =
            QuotaEntity(entities.iter().map(|entity| (quota_type(entity), quota_name(entity))).collect());
        return Ok(alter_quotas(&cluster.client, &entity, &quotas, false, cluster.deadline())?);
    }
    let [Entity { kind: "user", name: Name::Exact(user) }] = entities else {
        return fail("SCRAM credentials can be changed only for one named user");
    };
    // Validate all changes before applying the first.
    let mut steps = Vec::new();
    for (name, value) in changes {
        let Some(mechanism) = mechanism_named(name) else {
            return fail("Cannot alter both quota and SCRAM credential configs simultaneously");
        };
        let credential = value.as_deref().map(|text| Credential::parse(name, text, &[])).transpose()?;
        let password = credential.map(|credential| match credential.field("password") {
            Some(password) => Ok((password, credential.iterations)),
            None => fail(format!("the {name} credential has no password")),
        });
        steps.push((mechanism, password.transpose()?));
    }
    for (mechanism, password) in steps {
        let (client, deadline) = (&cluster.client, cluster.deadline());
        match password {
            Some((password, iterations)) => {
                set_password(
                    client,
                    user,
                    UserCredential { mechanism, iterations },
                    &password.into(),
                    deadline,
                )?;
            }
            None => delete_credential(client, user, mechanism, deadline)?,
        }
    }
    Ok(())
}

pub(super) fn describe(call: &mut Call, cluster: &Cluster, entities: &[Entity<'_>]) -> Result<(), ToolError> {
    for quota in list_quotas(&cluster.client, cluster.deadline())? {
        let parts = &quota.entity.0;
        let matches = |entity: &Entity<'_>| {
            parts
                .get(&quota_type(entity))
                .is_some_and(|name| entity.name == Name::Any || *name == quota_name(entity))
        };
        if parts.len() != entities.len() || !entities.iter().all(matches) {
            continue;
        }
        let names = parts.iter().map(|(kind, name)| {
            let kind = if *kind == QuotaEntityType::User { "user-principal" } else { kind.name() };
            name.as_ref().map_or_else(|| format!("the default {kind}"), |name| format!("{kind} '{name}'"))
        });
        let values = quota.values.iter().map(|(name, value)| format!("{name}={}", java_double(*value)));
        call.out.line(&format!("Quota configs for {} are {}", join(names, ", "), join(values, ", ")));
    }
    let [Entity { kind: "user", name: name @ (Name::Any | Name::Exact(_)) }] = entities else {
        return Ok(());
    };
    for user in list_users(&cluster.client, cluster.deadline())? {
        if *name == Name::Any || *name == Name::Exact(&user.user) {
            let credentials = user
                .credentials
                .iter()
                .map(|it| format!("{}=iterations={}", it.mechanism.name(), it.iterations));
            let (user, credentials) = (&user.user, join(credentials, ", "));
            call.out.line(&format!("SCRAM credential configs for user-principal '{user}' are {credentials}"));
        }
    }
    Ok(())
}

/// Formats a positive number as Java does: `1024.0`, but `1.0E7`.
fn java_double(value: f64) -> String {
    if (1e-3..1e7).contains(&value) {
        return format!("{value:?}");
    }
    let text = format!("{value:E}");
    if text.contains('.') { text } else { text.replace('E', ".0E") }
}
