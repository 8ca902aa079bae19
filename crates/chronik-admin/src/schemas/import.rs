//! Adds an export to a registry, with its ids and versions. It plans only what is missing, so it can be repeated.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_client::Deadline;

use super::concurrent::read_each;
use super::error::RegistryError;
use super::export::{Export, GLOBAL_CONTEXT, Settings};
use super::model::{Definition, RegistryConfig, SchemaVersion};
use super::names::{context_of, qualify, scope_name};
use super::registry::Registry;
use super::stored::StoredSettings;
use crate::error::AdminError;

const IMPORT: &str = "IMPORT";
const OPERATION: &str = "cannot import the schemas";
/// The subject and the schema that briefly hold an id, so that the registry never assigns it or a lower one.
const PLACEHOLDER_SUBJECT: &str = "chronik-import-placeholder";
const PLACEHOLDER_SCHEMA: &str = r#"{"type":"fixed","name":"ChronikImportPlaceholder","size":1}"#;

/// A subject or context, or `None` for the registry.
type Scope = Option<String>;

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
    /// The current modes that the import suspends.
    suspended: BTreeMap<Scope, String>,
}

impl ImportPlan {
    /// Compares an export with a registry. Fails if an id or a version names different schemas in them.
    /// `stored` tells which ids the registry has assigned in contexts without a version.
    pub fn new(
        registry: &Registry,
        stored: Option<&StoredSettings>,
        export: &Export,
        timeout: Duration,
    ) -> Result<Self, AdminError> {
        let names = export.settings.iter().filter_map(|settings| settings.subject.clone()).collect();
        let mut current = registry.export(&names, None, timeout).map_err(|error| error.during(OPERATION))?;
        let emptied = stored.map(|stored| stored.emptied_contexts(&current));
        current.max_ids.extend(emptied.into_iter().flatten());
        let versions: BTreeMap<_, _> =
            current.versions.iter().map(|it| ((&*it.subject, it.version), it)).collect();
        let ids: BTreeMap<_, _> =
            current.versions.iter().map(|it| ((context_of(&it.subject), it.id), it)).collect();
        let mut plan = Self::default();
        for new in in_reference_order(&export.versions) {
            let (subject, context) = (&*new.subject, context_of(&new.subject));
            let existing = versions.get(&(subject, new.version));
            if let Some(old) = existing.or_else(|| ids.get(&(context, new.id)))
                && (old.id != new.id
                    || !is_same(registry, context, [&old.definition, &new.definition], timeout))
            {
                return Err(AdminError::Invalid(format!(
                    "{OPERATION}: version {} of subject {subject} with id {} conflicts with the registry's version {} of \
                     subject {} with id {}. Nothing was changed; import into an empty registry",
                    new.version, new.id, old.version, old.subject, old.id
                )));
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
        Ok(plan)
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
        self.suspended.is_empty() && self.modes.is_empty()
    }

    /// Carries out the plan. The registry is in the mode IMPORT meanwhile. After an error, it gets its previous modes.
    pub fn apply(&self, registry: &Registry, export: &Export, timeout: Duration) -> Result<(), AdminError> {
        let mut modes = self.suspended.clone();
        if let Err(error) = self.write(registry, export, timeout) {
            // Restoring fails if the registry is unavailable. The repeated import then sets the modes.
            drop(set_modes(registry, &modes, timeout));
            return Err(error);
        }
        modes.extend(self.modes.clone());
        set_modes(registry, &modes, timeout)
    }

    fn write(&self, registry: &Registry, export: &Export, timeout: Duration) -> Result<(), AdminError> {
        let deadline = || Deadline::after(timeout);
        let failed = |operation: String| move |error: RegistryError| error.during(operation);
        let importing = self.suspended.keys().map(|scope| (scope.clone(), IMPORT.to_owned()));
        set_modes(registry, &importing.collect(), timeout)?;
        for new in &self.additions {
            let operation = format!("cannot import version {} of subject {}", new.version, new.subject);
            let id = registry.import(new, deadline()).map_err(failed(operation.clone()))?.id;
            if id != new.id {
                let reason = format!("the registry has given it the id {id} instead of {}", new.id);
                return Err(AdminError::Rejected { operation, reason });
            }
        }
        for (subject, version) in &self.deletions {
            let operation = format!("cannot delete version {version} of subject {subject}");
            registry.delete(subject, Some(*version), false, deadline()).map_err(failed(operation))?;
        }
        self.verify(registry, export, timeout)?;
        for placeholder in self.placeholders() {
            let delete = |permanent| registry.delete(&placeholder.subject, None, permanent, deadline());
            let result = registry
                .import(&placeholder, deadline())
                .and_then(|_| delete(false))
                .and_then(|()| delete(true));
            result.map_err(failed(format!("cannot reserve the ids up to {}", placeholder.id)))?;
        }
        self.configs.iter().try_for_each(|(scope, config)| {
            let operation = format!("cannot set the config of {}", scope_name(scope.as_deref()));
            registry.set_config(scope.as_deref(), config, deadline()).map_err(failed(operation))
        })
    }

    /// Reads the changed subjects back. A registry may renumber a version, or drop a soft-deleted one with the same id.
    fn verify(&self, registry: &Registry, export: &Export, timeout: Duration) -> Result<(), AdminError> {
        let subjects: BTreeSet<&str> = self.additions.iter().map(|it| &*it.subject).collect();
        let histories = read_each(&Vec::from_iter(&subjects), |subject| registry.history(subject, timeout));
        let histories = histories.map_err(|error| error.during("cannot verify the imported schemas"))?;
        let key = |it: &SchemaVersion| (it.subject.clone(), it.version, it.id);
        let stored: BTreeSet<_> = histories.iter().flatten().map(key).collect();
        match export.versions.iter().find(|it| subjects.contains(&*it.subject) && !stored.contains(&key(it)))
        {
            Some(it) => Err(AdminError::Rejected {
                operation: format!("cannot import version {} of subject {}", it.version, it.subject),
                reason: format!("the registry has not kept it with the id {}", it.id),
            }),
            None => Ok(()),
        }
    }
}

/// Sets the registry's own mode last.
fn set_modes(
    registry: &Registry,
    modes: &BTreeMap<Scope, String>,
    timeout: Duration,
) -> Result<(), AdminError> {
    modes.iter().rev().try_for_each(|(scope, mode)| {
        let result = registry.set_mode(scope.as_deref(), mode, true, Deadline::after(timeout));
        result.map_err(|error| {
            error.during(format!("cannot set the mode of {} to {mode}", scope_name(scope.as_deref())))
        })
    })
}

/// Whether two definitions differ at most in their spelling. Registries print schemas differently.
fn is_same(registry: &Registry, context: &str, [old, new]: [&Definition; 2], timeout: Duration) -> bool {
    let normalized = |it| Some(registry.parse(it, context, Deadline::after(timeout)).ok()?.0.normalized());
    let rest = |it: &Definition| Definition { schema: String::new(), ..it.clone() };
    old == new || (rest(old) == rest(new) && normalized(old).is_some_and(|old| Some(old) == normalized(new)))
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
