//! Reads the complete contents of a registry.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use chronik_client::Deadline;
use serde::{Deserialize, Serialize};

use super::concurrent::read_each;
use super::error::RegistryError;
use super::model::{LEVEL, RegistryConfig, SchemaVersion, Version};
use super::names::{context_of, qualify};
use super::registry::Registry;
use super::stored::StoredSettings;

/// The context whose config and mode are the defaults of all others. Registries do not list it.
pub(super) const GLOBAL_CONTEXT: &str = ":.__GLOBAL:";
/// The mode that a registry reports for every name within the scope that has it.
const OVERRIDE: &str = "READONLY_OVERRIDE";

/// The contents of a registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Export {
    /// All versions, also those that are soft-deleted.
    pub versions: Vec<SchemaVersion>,
    /// The configs and modes.
    pub settings: Vec<Settings>,
    /// By context, the highest id that was assigned, if no version has it any more. Records may still name it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub max_ids: BTreeMap<String, i32>,
}

impl Export {
    /// Adds the highest id of each context that has assigned ids, but has no version left.
    pub(super) fn with_emptied_contexts(mut self, stored: Option<&StoredSettings>) -> Self {
        let (used, all) = (self.highest_versions(), stored.into_iter().flat_map(|it| it.max_ids.clone()));
        let emptied: Vec<_> = all.filter(|(name, id)| 0 < *id && !used.contains_key(&**name)).collect();
        self.max_ids.extend(emptied);
        self
    }

    /// The number of subjects that have a version that is not deleted, and the number of schemas.
    pub fn counts(&self) -> (usize, usize) {
        let subjects: BTreeSet<_> =
            self.versions.iter().filter(|it| !it.deleted).map(|it| &it.subject).collect();
        let schemas: BTreeSet<_> = self.versions.iter().map(|it| (context_of(&it.subject), it.id)).collect();
        (subjects.len(), schemas.len())
    }

    /// Describes the first reference to a version that the export lacks.
    pub fn dangling_reference(&self) -> Option<String> {
        let known: BTreeSet<_> = self.versions.iter().map(|it| (&*it.subject, it.version)).collect();
        self.versions.iter().find_map(|it| {
            let is_missing =
                |(subject, number): &(String, i32)| *number > 0 && !known.contains(&(subject, *number));
            let (subject, number) = it.references().into_iter().find(is_missing)?;
            Some(format!(
                "it lacks version {number} of subject {subject}, which subject {} refers to",
                it.subject
            ))
        })
    }

    /// The version with the highest id in each context.
    pub(super) fn highest_versions(&self) -> BTreeMap<&str, &SchemaVersion> {
        let mut versions: Vec<_> = self.versions.iter().collect();
        versions.sort_by_key(|it| it.id);
        versions.into_iter().map(|it| (context_of(&it.subject), it)).collect()
    }
}

/// The config and the mode that are set on a subject, a context or the registry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The subject or context, or `None` for the registry.
    pub subject: Option<String>,
    /// The config.
    pub config: Option<RegistryConfig>,
    /// The mode.
    pub mode: Option<String>,
}

impl Registry {
    /// Reads everything that the user may read. `timeout` applies to each request.
    ///
    /// The REST API does not list names that have a config or a mode but no version, such as aliases. `stored` has all
    /// of them, and `names` adds some.
    pub fn export(
        &self,
        names: &BTreeSet<String>,
        stored: Option<&StoredSettings>,
        timeout: Duration,
    ) -> Result<Export, RegistryError> {
        let deadline = || Deadline::after(timeout);
        let subjects = self.subjects(true, deadline())?;
        let mut names = names.clone();
        if let Some(stored) = stored {
            names.extend(stored.names.keys().cloned());
        } else {
            names.extend(self.contexts(deadline())?.iter().map(|context| qualify(context, "")));
            names.extend(subjects.iter().cloned());
        }
        let settings = self.all_settings(names, stored, timeout)?;
        let is_alias = |it: &&Settings| it.config.as_ref().is_some_and(|config| config.contains_key("alias"));
        let aliases: BTreeSet<_> = settings.iter().filter(is_alias).flat_map(|it| &it.subject).collect();
        let histories = read_each(&subjects, |subject| {
            if !aliases.contains(subject) {
                return self.history(subject, timeout);
            }
            // Requests that name the subject reach the alias's target.
            let listed = self.list(subject, "deleted=true", deadline())?;
            Ok(listed.into_iter().filter(|version| version.subject == *subject).collect())
        })?;
        let versions = histories.into_iter().flatten().collect();
        let (export, mut max_ids) = (Export { versions, settings, ..Export::default() }, BTreeMap::new());
        for (context, version) in export.highest_versions() {
            let max_id = self.max_id(version, deadline())?.filter(|max_id| *max_id > version.id);
            max_ids.extend(max_id.map(|max_id| (context.to_owned(), max_id)));
        }
        Ok(Export { max_ids, ..export }.with_emptied_contexts(stored))
    }

    /// The settings of the registry, and those that the names have themselves.
    fn all_settings(
        &self,
        mut names: BTreeSet<String>,
        stored: Option<&StoredSettings>,
        timeout: Duration,
    ) -> Result<Vec<Settings>, RegistryError> {
        let mut global = self.settings(None, timeout)?;
        // An import ends with this mode.
        global.mode.get_or_insert_with(|| "READWRITE".to_owned());
        // An unrecognized context is an invalid subject in some registries.
        let defaults =
            self.settings(Some(GLOBAL_CONTEXT), timeout).or_else(|error| match error.status() {
                Some(400..500) => Ok(Settings::default()),
                _ => Err(error),
            })?;
        names.retain(|name| !name.is_empty() && name != GLOBAL_CONTEXT);
        let own = read_each(&Vec::from_iter(names), |name| self.settings(Some(name), timeout))?;
        let mut all: Vec<Settings> = [global, defaults].into_iter().chain(own).collect();
        let overriding = all.iter().filter(|it| it.mode.as_deref() == Some(OVERRIDE));
        let overriding: BTreeSet<String> =
            overriding.map(|it| it.subject.clone().unwrap_or_default()).collect();
        for Settings { subject, config, mode } in &mut all {
            let Some(name) = subject.as_deref() else { continue };
            let lacks_level =
                stored.is_some_and(|all| all.names.get(name).is_none_or(|it| it.level.is_none()));
            let stored = stored.and_then(|stored| stored.names.get(name));
            let scopes = ["", GLOBAL_CONTEXT, &qualify(context_of(name), "")];
            if scopes.iter().any(|scope| *scope != name && overriding.contains(*scope)) {
                *mode = stored.and_then(|it| it.mode.clone());
            }
            // A config without a level is reported with the inherited one.
            if let Some(config) = config.as_mut().filter(|_| lacks_level) {
                config.remove(LEVEL);
            }
            config.take_if(|config| config.is_empty());
        }
        all.retain(|settings| settings.config.is_some() || settings.mode.is_some());
        Ok(all)
    }

    /// All versions of a subject, also those that are soft-deleted. `timeout` applies to each request.
    pub fn history(&self, subject: &str, timeout: Duration) -> Result<Vec<SchemaVersion>, RegistryError> {
        let deadline = || Deadline::after(timeout);
        let all = self.versions(subject, true, deadline())?;
        let live = match self.versions(subject, false, deadline()) {
            Err(error) if error.is_not_found() => BTreeSet::new(),
            live => BTreeSet::from_iter(live?),
        };
        let read = |number: i32| {
            let version = self.version(subject, Version::Number(number), deadline())?;
            let subject = qualify(context_of(subject), &version.subject);
            Ok(SchemaVersion { subject, deleted: !live.contains(&number), ..version })
        };
        all.into_iter().map(read).collect()
    }

    fn settings(&self, subject: Option<&str>, timeout: Duration) -> Result<Settings, RegistryError> {
        let mode = match self.mode(subject, false, Deadline::after(timeout)) {
            // The registry has no modes.
            Err(error) if error.status() == Some(404) => None,
            mode => mode?,
        };
        let config = self.config(subject, false, Deadline::after(timeout))?;
        Ok(Settings { subject: subject.map(ToOwned::to_owned), config, mode })
    }
}
