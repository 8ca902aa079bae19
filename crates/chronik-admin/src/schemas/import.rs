//! Adds an export to a registry, with its ids and versions. It plans only what is missing, so it can be repeated.
//!
//! A plan for Chronik's registry is first carried out on a copy in memory, which finds every problem before any change.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use chronik_client::Deadline;
use serde_json::{Map, Value};

use super::concurrent::read_each;
use super::error::RegistryError;
use super::export::{Export, GLOBAL_CONTEXT, Settings};
use super::model::{Definition, RegistryConfig, SchemaVersion};
use super::names::{context_of, is_scope, qualify, scope_name};
use super::registry::Registry;
use super::replica::Replica;
use super::stored::StoredSettings;
use crate::error::AdminError;

const IMPORT: &str = "IMPORT";
const OPERATION: &str = "cannot import the schemas";
/// The subject and the schema that briefly hold an id, so that the registry never assigns it or a lower one.
const PLACEHOLDER_SUBJECT: &str = "chronik-import-placeholder";
const PLACEHOLDER_SCHEMA: &str = r#"{"type":"fixed","name":"ChronikImportPlaceholder","size":1}"#;

/// A subject or context, or `None` for the registry.
type Scope = Option<String>;
/// Receives the failure of a change. An error ends the import.
type Report<'a> = &'a mut dyn FnMut(AdminError) -> Result<(), AdminError>;

/// What an import has yet to do.
#[derive(Clone, Debug, Default)]
pub struct ImportPlan {
    /// The versions to add, each after those that it refers to.
    pub additions: Vec<SchemaVersion>,
    /// The subjects and versions to soft-delete, each before those that it refers to.
    pub deletions: Vec<(String, i32)>,
    /// The contexts whose next id must be raised, with the highest id that they must not assign.
    pub max_ids: Vec<(String, i32)>,
    /// The configs to set.
    pub configs: Vec<(Scope, RegistryConfig)>,
    /// The modes to set.
    pub modes: BTreeMap<Scope, String>,
    /// Why the import cannot succeed, each with its remedy.
    pub problems: Vec<String>,
    /// The versions that the registry stores, but cannot use fully.
    pub warnings: Vec<String>,
    /// The subjects and versions that are left out because of a problem.
    refused: BTreeSet<(String, i32)>,
    /// The current modes that the import suspends.
    suspended: BTreeMap<Scope, String>,
}

impl ImportPlan {
    /// Compares an export with a registry. `stored` tells which ids the registry has assigned to schemas that it no longer
    /// has.
    pub fn new(
        registry: &Registry,
        stored: Option<&StoredSettings>,
        export: &Export,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let names = export.settings.iter().filter_map(|settings| settings.subject.clone()).collect();
        let current = registry.export(&names, None, timeout).map_err(|error| error.during(OPERATION))?;
        let current = current.with_emptied_contexts(stored);
        let versions: BTreeMap<_, _> =
            current.versions.iter().map(|it| ((&*it.subject, it.version), it)).collect();
        let ids: BTreeMap<_, _> =
            current.versions.iter().map(|it| ((context_of(&it.subject), it.id), it)).collect();
        let exported: BTreeSet<_> = export.versions.iter().map(|it| (&*it.subject, it.version)).collect();
        let is_missing = |(subject, number): &(String, i32)| {
            let key = (subject.as_str(), *number);
            0 < *number && !exported.contains(&key) && !versions.contains_key(&key)
        };
        let mut plan = Self::default();
        for new in in_reference_order(&export.versions) {
            let (subject, context) = (&*new.subject, context_of(&new.subject));
            let existing = versions.get(&(subject, new.version));
            let conflicting = existing.or_else(|| ids.get(&(context, new.id))).filter(|old| {
                old.id != new.id || !is_same(registry, context, [&old.definition, &new.definition], timeout)
            });
            let cause = if let Some(old) = conflicting {
                Some(format!(
                    "conflicts with the registry's version {} of subject {} with id {}; import into an empty registry",
                    old.version, old.subject, old.id
                ))
            } else if existing.is_some() {
                None
            } else if is_scope(subject) {
                Some("has an empty subject name; give it a name in the file, which keeps the id".to_owned())
            } else {
                new.references().into_iter().find(is_missing).map(|(target, number)| {
                    format!("refers to version {number} of subject {target}, which is missing; add that to the file")
                })
            };
            if let Some(cause) = cause {
                let name = if subject.is_empty() { "''" } else { subject };
                plan.problems
                    .push(format!("version {} of subject {name} with id {} {cause}", new.version, new.id));
                plan.refused.insert((new.subject.clone(), new.version));
                continue;
            }
            if existing.is_none() {
                plan.additions.push(new.clone());
            }
            if new.deleted && existing.is_none_or(|old| !old.deleted) {
                plan.deletions.push((new.subject.clone(), new.version));
            }
        }
        plan.deletions.reverse();
        let highest = current.highest_versions();
        for (context, max_id) in &export.max_ids {
            let current_max =
                current.max_ids.get(context).copied().or_else(|| Some(highest.get(&**context)?.id));
            // An interrupted import may have left the placeholder.
            let left = versions.get(&(&qualify(context, PLACEHOLDER_SUBJECT), 1)).map(|it| it.id);
            let id = left.or_else(|| (current_max < Some(*max_id)).then_some(*max_id));
            plan.max_ids.extend(id.map(|id| (context.clone(), id)));
        }
        plan.add_settings(export, &current);
        if !plan.is_empty() {
            plan.try_out(registry, (&current, stored), export, timeout)?;
        }
        Ok(plan)
    }

    /// Adds the problems and warnings that Chronik's registry would report. Those of another one are unknown.
    fn try_out(
        &mut self,
        registry: &Registry,
        (current, stored): (&Export, Option<&StoredSettings>),
        export: &Export,
        timeout: Duration,
    ) -> Result<(), AdminError> {
        let (deadline, failed) = (Deadline::after(timeout), |error: RegistryError| error.during(OPERATION));
        let Some(status) = registry.status_if_chronik(deadline).map_err(failed)? else { return Ok(()) };
        if !self.suspended.is_empty() {
            registry.authorized_status(deadline).map_err(failed)?;
        }
        let denials = self.denials(registry, timeout).map_err(failed)?;
        self.problems.extend(denials);
        let replica = Arc::new(Replica::new(current, stored));
        let (copy, mut problems) = (Registry::new(replica.clone()), Vec::from_iter(status.obstacle()));
        let mut report = |error: AdminError| -> Result<(), AdminError> {
            problems.push(error.to_string());
            Ok(())
        };
        self.warnings = self.write(&copy, export, timeout, &mut report)?;
        set_modes(&copy, &self.final_modes(), timeout, &mut report)?;
        let needed_bytes = replica.needed_bytes();
        if let Some(bytes_max) = status.stored_bytes_max.filter(|bytes_max| *bytes_max < needed_bytes) {
            problems.push(format!(
                "the schemas need {needed_bytes} bytes, but max.schemas.bytes is {bytes_max}; raise it on every node"
            ));
        }
        self.problems.extend(problems);
        Ok(())
    }

    /// The changes of subjects that the user is not authorized to make.
    fn denials(&self, registry: &Registry, timeout: Duration) -> Result<Vec<String>, RegistryError> {
        let placeholders: Vec<_> = self.placeholders().collect();
        let added = self.additions.iter().chain(&placeholders).map(|it| ("register", &*it.subject));
        let deleted =
            self.deletions.iter().map(|it| &*it.0).chain(placeholders.iter().map(|it| &*it.subject));
        let scopes =
            self.configs.iter().map(|it| &it.0).chain(self.modes.keys()).chain(self.suspended.keys());
        let configured = scopes.filter_map(Option::as_deref).filter(|name| !is_scope(name));
        let changes: BTreeSet<(&str, &str)> = added
            .chain(deleted.map(|it| ("delete", it)))
            .chain(configured.map(|it| ("configure", it)))
            .collect();
        let denials = read_each(&Vec::from_iter(changes), |(action, subject)| {
            match registry.authorize(action, subject, Deadline::after(timeout)) {
                Err(error) if error.status() == Some(403) => Ok(Some(error.to_string())),
                result => result.map(|()| None),
            }
        })?;
        Ok(denials.into_iter().flatten().collect())
    }

    fn add_settings(&mut self, export: &Export, current: &Export) {
        let old: BTreeMap<&Scope, &Settings> = current.settings.iter().map(|it| (&it.subject, it)).collect();
        let deleted: BTreeSet<&str> = self.deletions.iter().map(|(subject, _)| &**subject).collect();
        for Settings { subject, config, mode } in &export.settings {
            // A subject loses its settings with its last version.
            let old = old.get(subject).filter(|_| subject.as_deref().is_none_or(|it| !deleted.contains(it)));
            let has =
                |(name, value)| old.and_then(|it| it.config.as_ref()?.get::<String>(name)) == Some(value);
            if let Some(config) = config.as_ref().filter(|config| !config.iter().all(has)) {
                self.configs.push((subject.clone(), config.clone()));
            }
            if let Some(mode) = mode.as_ref().filter(|mode| old.and_then(|it| it.mode.as_ref()) != Some(mode))
            {
                self.modes.insert(subject.clone(), mode.clone());
            }
        }
        if self.additions.is_empty()
            && deleted.is_empty()
            && self.max_ids.is_empty()
            && self.configs.is_empty()
        {
            return;
        }
        let placeholders: Vec<_> = self.placeholders().collect();
        let subjects = self.additions.iter().chain(&placeholders).map(|it| &*it.subject).chain(deleted);
        let subjects = subjects.chain(self.configs.iter().filter_map(|(subject, _)| subject.as_deref()));
        let scopes =
            subjects.flat_map(|it| [it, &qualify(context_of(it), ""), GLOBAL_CONTEXT].map(str::to_owned));
        let scopes: BTreeSet<Scope> = scopes.map(Some).chain([None]).collect();
        self.suspended = scopes
            .into_iter()
            .filter_map(|it| Some((old.get(&it)?.mode.clone()?, it)))
            .map(|(mode, it)| (it, mode))
            .collect();
        self.suspended.entry(None).or_insert_with(|| "READWRITE".to_owned());
    }

    fn placeholders(&self) -> impl Iterator<Item = SchemaVersion> {
        self.max_ids.iter().map(|(context, id)| SchemaVersion {
            subject: qualify(context, PLACEHOLDER_SUBJECT),
            version: 1,
            id: *id,
            definition: Definition { schema: PLACEHOLDER_SCHEMA.to_owned(), ..Definition::default() },
            ..SchemaVersion::default()
        })
    }

    /// Whether the registry already has everything.
    pub fn is_empty(&self) -> bool {
        self.suspended.is_empty() && self.modes.is_empty() && self.problems.is_empty()
    }

    fn final_modes(&self) -> BTreeMap<Scope, String> {
        self.suspended.clone().into_iter().chain(self.modes.clone()).collect()
    }

    /// Carries out the plan, unless it has problems. The registry is in the mode IMPORT meanwhile. After an error, it
    /// gets its previous modes.
    pub fn apply(&self, registry: &Registry, export: &Export, timeout: Duration) -> Result<(), AdminError> {
        if !self.problems.is_empty() {
            return Err(AdminError::Invalid(format!("{OPERATION}: {}", self.problems.join(". "))));
        }
        if let Err(error) = self.write(registry, export, timeout, &mut Err) {
            // Restoring fails if the registry is unavailable. The repeated import then sets the modes.
            drop(set_modes(registry, &self.suspended, timeout, &mut Err));
            return Err(error);
        }
        set_modes(registry, &self.final_modes(), timeout, &mut Err)
    }

    /// Makes all changes except those of the modes. Returns the registry's warnings.
    fn write(
        &self,
        registry: &Registry,
        export: &Export,
        timeout: Duration,
        report: Report<'_>,
    ) -> Result<Vec<String>, AdminError> {
        let deadline = || Deadline::after(timeout);
        let importing = self.suspended.keys().map(|scope| (scope.clone(), IMPORT.to_owned()));
        set_modes(registry, &importing.collect(), timeout, report)?;
        let (mut refused, mut warnings) = (self.refused.clone(), Vec::new());
        for new in &self.additions {
            let object = format!("version {} of subject {}", new.version, new.subject);
            let error = match registry.import(new, deadline()) {
                Ok(imported) if imported.id == new.id => {
                    warnings.extend(imported.warnings.iter().map(|warning| format!("{object}: {warning}")));
                    continue;
                }
                Ok(imported) => RegistryError::Invalid(format!(
                    "the registry has given it the id {} instead of {}",
                    imported.id, new.id
                )),
                Err(error) => error,
            };
            refused.insert((new.subject.clone(), new.version));
            report(error.during(format!("cannot import {object}")))?;
        }
        for (subject, version) in self.deletions.iter().filter(|it| !refused.contains(*it)) {
            if let Err(error) = registry.delete(subject, Some(*version), false, deadline()) {
                report(error.during(format!("cannot delete version {version} of subject {subject}")))?;
            }
        }
        for it in self.missing(registry, export, &refused, timeout)? {
            report(AdminError::Rejected {
                operation: format!("cannot import version {} of subject {}", it.version, it.subject),
                reason: format!("the registry has not kept it with the id {}", it.id),
            })?;
        }
        for placeholder in self.placeholders() {
            let delete = |permanent| registry.delete(&placeholder.subject, None, permanent, deadline());
            let result = registry
                .import(&placeholder, deadline())
                .and_then(|_| delete(false))
                .and_then(|()| delete(true));
            if let Err(error) = result {
                report(error.during(format!("cannot reserve the ids up to {}", placeholder.id)))?;
            }
        }
        for (scope, config) in &self.configs {
            if let Err(error) = registry.set_config(scope.as_deref(), config, deadline()) {
                report(error.during(format!("cannot set the config of {}", scope_name(scope.as_deref()))))?;
            }
        }
        Ok(warnings)
    }

    /// Reads the changed subjects back, and returns the versions that they lack. A registry may renumber a version, or
    /// drop a soft-deleted one with the same id.
    fn missing<'a>(
        &self,
        registry: &Registry,
        export: &'a Export,
        refused: &BTreeSet<(String, i32)>,
        timeout: Duration,
    ) -> Result<Vec<&'a SchemaVersion>, AdminError> {
        let is_accepted = |it: &&SchemaVersion| !refused.contains(&(it.subject.clone(), it.version));
        let subjects: BTreeSet<&str> =
            self.additions.iter().filter(is_accepted).map(|it| &*it.subject).collect();
        let histories = read_each(&Vec::from_iter(&subjects), |subject| registry.history(subject, timeout));
        let histories = histories.map_err(|error| error.during("cannot verify the imported schemas"))?;
        let key = |it: &SchemaVersion| (it.subject.clone(), it.version, it.id);
        let stored: BTreeSet<_> = histories.iter().flatten().map(key).collect();
        let accepted = export.versions.iter().filter(is_accepted);
        Ok(accepted.filter(|it| subjects.contains(&*it.subject) && !stored.contains(&key(it))).collect())
    }
}

/// Sets the registry's own mode last.
fn set_modes(
    registry: &Registry,
    modes: &BTreeMap<Scope, String>,
    timeout: Duration,
    report: Report<'_>,
) -> Result<(), AdminError> {
    for (scope, mode) in modes.iter().rev() {
        if let Err(error) = registry.set_mode(scope.as_deref(), mode, true, Deadline::after(timeout)) {
            report(
                error.during(format!("cannot set the mode of {} to {mode}", scope_name(scope.as_deref()))),
            )?;
        }
    }
    Ok(())
}

/// A value without its null and empty members, which registries differ in reporting.
fn without_empty(value: &Value) -> Option<Value> {
    match value {
        Value::Null => None,
        Value::Array(items) => (!items.is_empty()).then(|| items.iter().filter_map(without_empty).collect()),
        Value::Object(members) => {
            let kept = members.iter().filter_map(|(name, value)| Some((name.clone(), without_empty(value)?)));
            let kept: Map<String, Value> = kept.collect();
            (!kept.is_empty()).then_some(Value::Object(kept))
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => Some(value.clone()),
    }
}

/// Whether two definitions differ at most in their spelling. Registries print schemas differently.
fn is_same(registry: &Registry, context: &str, [old, new]: [&Definition; 2], timeout: Duration) -> bool {
    let parse = |it| Some(registry.parse(it, context, Deadline::after(timeout)).ok()?.0);
    let rest = |it: &Definition| {
        let annotations = [&it.metadata, &it.rule_set].map(|value| value.as_ref().and_then(without_empty));
        (it.format, it.references.clone(), annotations)
    };
    rest(old) == rest(new)
        && (old.schema == new.schema
            || parse(old)
                .zip(parse(new))
                .is_some_and(|(old, new)| old.normalized() == new.normalized() && old.has_same_indexes(&new)))
}

/// Sorts versions by id, except that each comes after those that it refers to.
fn in_reference_order(versions: &[SchemaVersion]) -> Vec<&SchemaVersion> {
    let mut unvisited: BTreeMap<_, _> =
        versions.iter().map(|it| ((it.subject.clone(), it.version), it)).collect();
    let mut roots: Vec<&SchemaVersion> = versions.iter().collect();
    roots.sort_by_key(|it| (it.id, it.version));
    let mut ordered = Vec::with_capacity(versions.len());
    for root in roots {
        let visit = |version| (version, SchemaVersion::references(version));
        let mut path = Vec::from_iter(unvisited.remove(&(root.subject.clone(), root.version)).map(visit));
        while let Some((version, references)) = path.last_mut() {
            if let Some(reference) = references.pop() {
                path.extend(unvisited.remove(&reference).map(visit));
            } else {
                ordered.push(*version);
                path.pop();
            }
        }
    }
    ordered
}
