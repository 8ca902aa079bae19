//! Plans quota changes and new ACLs.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_security::{Permission, ResourceType};

use super::{ApplyPlan, Declared, LineError, PlannedChange, Request};
use crate::access::{AclBinding, AclReviewer, format_quota, list_acls, list_quotas};
use crate::error::AdminError;
use crate::text::{counted, shell_quote};

pub(super) fn plan_quotas(
    plan: &mut ApplyPlan,
    client: &Client,
    declared: &Declared,
    timeout: Duration,
) -> Result<(), AdminError> {
    let existing = list_quotas(client, Deadline::after(timeout))?;
    let existing: BTreeMap<_, _> = existing.into_iter().map(|it| (it.entity, it.values)).collect();
    let mut steps = Vec::new();
    for (entity, quotas) in &declared.quotas {
        let current = existing.get(entity);
        let (mut details, mut changes) = (Vec::new(), BTreeMap::new());
        for (key, wanted) in &quotas.value {
            let old = current.and_then(|values| values.get(key)).copied();
            if old != wanted.value {
                let text =
                    |value: Option<f64>| value.map_or_else(|| "none".to_owned(), |it| format_quota(key, it));
                details.push(format!("{key}: {} -> {}", text(old), text(wanted.value)));
                changes.insert(key.clone(), wanted.value);
            }
        }
        if !changes.is_empty() {
            let action = if current.is_some() { "update" } else { "create" };
            let change =
                PlannedChange::new(quotas.line, action, "quota", &entity.to_string(), details.join(", "));
            steps.push((change.with_keywords(&quotas.value), entity.alteration(&changes)));
        }
    }
    plan.add(steps, Request::Quotas);
    Ok(())
}

pub(super) fn plan_acls(
    plan: &mut ApplyPlan,
    client: &Client,
    declared: &Declared,
    timeout: Duration,
) -> Result<(), AdminError> {
    let existing: BTreeSet<AclBinding> = list_acls(client, Deadline::after(timeout))?.into_iter().collect();
    // DENY ACLs go first, so that a failure in between grants no more than is declared. The cluster's ACLs go together:
    // with `allow.everyone.if.no.acl.found`, the first of them would otherwise lock out the caller.
    let round_of = |acl: &AclBinding| {
        (acl.0.pattern.resource_type != ResourceType::Cluster).then_some(acl.0.entry.permission)
    };
    for round in [Some(Permission::Deny), Some(Permission::Allow), None] {
        let missing =
            declared.acls.iter().filter(|&(acl, _)| round_of(acl) == round && !existing.contains(acl));
        let steps = missing.map(|(acl, line)| {
            (
                PlannedChange::new(*line, "create", "acl", &acl.0.entry.principal, acl.to_string()),
                acl.creation(),
            )
        });
        plan.add(steps.collect(), Request::Acls);
    }
    let reviewer = AclReviewer::fetch(client, declared.acls.keys(), Deadline::after(timeout))?;
    for (acl, line) in &declared.acls {
        match reviewer.review(acl) {
            Ok(review) => {
                plan.has_doubtful_deny |= review.has_doubtful_deny && !existing.contains(acl);
                plan.warnings.extend(review.warnings);
            }
            // An ACL that is already stored must not block the file's other changes.
            Err(message) if existing.contains(acl) => plan.warnings.extend([message]),
            Err(message) => plan.errors.push(LineError::new(*line, message)),
        }
    }
    let principals: BTreeSet<&str> = declared.acls.keys().map(|acl| &*acl.0.entry.principal).collect();
    let mut undeclared: BTreeMap<&str, usize> = BTreeMap::new();
    for acl in &existing {
        let principal = &*acl.0.entry.principal;
        if principals.contains(principal) && !declared.acls.contains_key(acl) {
            *undeclared.entry(principal).or_default() += 1;
        }
    }
    plan.notes.extend(undeclared.into_iter().map(|(principal, count)| {
        let (count, quoted) = (counted(count, "ACL"), shell_quote(principal));
        format!("{principal} keeps {count} that the file does not declare; see 'chronik acl list --principal {quoted}'")
    }));
    Ok(())
}
