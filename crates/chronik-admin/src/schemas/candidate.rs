//! Checks and registers a schema that a user has supplied.

use chronik_client::Deadline;

use super::error::RegistryError;
use super::model::{Compatibility, Definition, LEVEL, Registered, Version};
use super::registry::Registry;

/// A schema for a subject.
#[derive(Clone, Copy, Debug)]
pub struct Candidate<'a> {
    /// The subject.
    pub subject: &'a str,
    /// The schema.
    pub definition: &'a Definition,
    /// Whether differences in order and spelling are ignored.
    pub normalize: bool,
}

impl Candidate<'_> {
    fn versions(&self, registry: &Registry, deadline: Deadline) -> Result<Vec<i32>, RegistryError> {
        match registry.versions(self.subject, false, deadline) {
            Err(error) if error.is_not_found() => Ok(Vec::new()),
            versions => versions,
        }
    }

    /// Checks the schema against one version, or else as the subject's compatibility level requires. Also returns
    /// whether the subject has versions.
    pub fn check(
        &self,
        registry: &Registry,
        version: Option<Version>,
        deadline: Deadline,
    ) -> Result<(Compatibility, bool), RegistryError> {
        let exists = !self.versions(registry, deadline)?.is_empty();
        match registry.check(self.subject, version, self.definition, self.normalize, deadline) {
            Err(error) if error.is_not_found() && !exists && version.is_none() => Ok((
                Compatibility { is_compatible: true, messages: Vec::new(), warnings: Vec::new() },
                exists,
            )),
            result => Ok((result?, exists)),
        }
    }

    /// Returns the reasons why a passed check may mean little. Another registry may not let the user read them.
    pub fn caveats(&self, registry: &Registry, has_versions: bool, deadline: Deadline) -> Vec<String> {
        let subject = self.subject;
        let config = registry.config(Some(subject), true, deadline).ok().flatten().unwrap_or_default();
        let is_unchecked = has_versions && config.get(LEVEL).is_some_and(|level| level == "NONE");
        let unchecked =
            is_unchecked.then(|| "nothing was compared, because the compatibility level is NONE".to_owned());
        let obstacle = registry.write_obstacle(subject, deadline).ok().flatten();
        let refused = obstacle.map(|cause| format!("subject {subject} accepts no new version now: {cause}"));
        unchecked.into_iter().chain(refused).collect()
    }

    /// Registers the schema. Also returns whether the subject has a new version.
    pub fn register(
        &self,
        registry: &Registry,
        deadline: Deadline,
    ) -> Result<(Registered, bool), RegistryError> {
        let before = self.versions(registry, deadline)?;
        let mut registered = registry.register(self.subject, self.definition, self.normalize, deadline)?;
        if registered.version.is_none() {
            let found = registry.lookup(self.subject, self.definition, self.normalize, deadline)?;
            registered.version = found.map(|found| found.version);
        }
        let is_new = registered.version.is_none_or(|version| !before.contains(&version));
        Ok((registered, is_new))
    }
}

/// Parses `NAME=SUBJECT` or `NAME=SUBJECT:VERSION`.
pub fn parse_reference(text: &str) -> Result<(String, String, Version), String> {
    let parts = text.split_once('=').filter(|(name, subject)| !name.is_empty() && !subject.is_empty());
    let (name, subject) = parts.ok_or("expected NAME=SUBJECT or NAME=SUBJECT:VERSION")?;
    let versioned =
        subject.rsplit_once(':').and_then(|(subject, version)| Some((subject, version.parse().ok()?)));
    let (subject, version) = versioned.unwrap_or((subject, Version::Latest));
    Ok((name.to_owned(), subject.to_owned(), version))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_may_have_colons_in_its_name_and_subject() {
        let parsed = |name: &str, subject: &str, version| Ok((name.to_owned(), subject.to_owned(), version));
        assert_eq!(
            parse_reference("http://x/a.json=:.c:a:2"),
            parsed("http://x/a.json", ":.c:a", Version::Number(2))
        );
        assert_eq!(parse_reference("a.A=:.c:a"), parsed("a.A", ":.c:a", Version::Latest));
        assert!(parse_reference("a.A").is_err() && parse_reference("a.A=").is_err());
    }
}
