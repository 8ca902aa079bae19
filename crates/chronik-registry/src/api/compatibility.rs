//! Compares a schema with the versions of a subject, as its level asks.

use std::sync::Arc;

use chronik_schema::{Budget, BudgetExceeded, Difference};
use serde_json::json;

use super::candidate::Candidate;
use super::{Call, ok};
use crate::annotations::Annotations;
use crate::error::Error;
use crate::names::{self, Name};
use crate::state::{Filter, Version};
use crate::{Action, Response};

/// The warnings in a response.
const WARNINGS_MAX: usize = 20;

#[derive(Default)]
pub(super) struct Verdict {
    /// Why the schema is incompatible. It is compatible if there are none.
    pub(super) messages: Vec<String>,
    pub(super) warnings: Vec<String>,
}

/// A difference in terms of the new and the old schema.
fn describe(difference: &Difference, version: i32, is_new_the_reader: bool) -> String {
    let (reader, writer) = if is_new_the_reader { ("new", "old") } else { ("old", "new") };
    let translate = |text: &str| {
        let text = text.replace("reader's schema", &format!("{reader} schema"));
        text.replace("writer's schema", &format!("{writer} schema")).trim_end_matches('.').to_owned()
    };
    let Difference { kind, path, reason, remedy } = difference;
    format!(
        "{kind} at {path}, compared with version {version}: {}. Remedy: {}.",
        translate(reason),
        translate(remedy)
    )
}

fn too_complex(version: i32, cause: BudgetExceeded) -> Error {
    Error::invalid_schema(format!(
        "it is too complex to compare with version {version}: {cause}; simplify it, or set the compatibility level NONE"
    ))
}

impl<'a> Call<'a> {
    /// The versions that a new one follows, the newest first.
    pub(super) fn live_versions(&self, subject: &str) -> impl Iterator<Item = &'a Arc<Version>> + use<'a> {
        self.state.subject(subject).into_iter().flat_map(|subject| subject.newest_first(Filter::Live))
    }

    /// Compares a schema with `versions`, the newest first, up to the first that is incompatible.
    pub(super) fn compare(
        &self,
        candidate: &Candidate<'_>,
        annotations: &Annotations,
        versions: impl IntoIterator<Item = &'a Arc<Version>>,
    ) -> Result<Verdict, Error> {
        let config = self.state.config(&candidate.subject);
        let (level, policy, group) = (config.level(), config.policy(), config.group());
        let mut verdict = Verdict::default();
        if !level.is_backward() && !level.is_forward() {
            return Ok(verdict);
        }
        let in_group = versions.into_iter().filter(|version| {
            group.is_none_or(|name| {
                version.content.annotations.metadata.property(name) == annotations.metadata.property(name)
            })
        });
        for version in in_group.take(if level.is_transitive() { usize::MAX } else { 1 }) {
            let (new, number) = (&candidate.parsed()?.schema, version.number);
            match self.environment.cache.of(self.state, version) {
                Ok(old) => {
                    let directions = [(level.is_backward(), new, &*old, true), (level.is_forward(), &*old, new, false)];
                    for (_, reader, writer, is_new_the_reader) in directions.into_iter().filter(|found| found.0) {
                        let comparison = reader.can_read(writer, policy, &mut Budget::for_comparison());
                        let comparison = comparison.map_err(|cause| too_complex(number, cause))?;
                        let describe = |difference| describe(difference, number, is_new_the_reader);
                        verdict.messages.extend(comparison.incompatibilities.iter().map(describe));
                        let room = WARNINGS_MAX - verdict.warnings.len();
                        verdict.warnings.extend(comparison.warnings.iter().take(room).map(describe));
                    }
                }
                Err(cause) => verdict.messages.push(format!(
                    "OLD_SCHEMA_INVALID at /, compared with version {number}: the old schema cannot be parsed: {cause}. \
                     Remedy: delete that version, or set the compatibility level NONE for this registration."
                )),
            }
            if !verdict.messages.is_empty() {
                // Applications match the parts in braces.
                let (level, subject) = (level.name(), &candidate.subject);
                verdict.messages.push(format!(
                    "The compatibility level is {level}. Change it with `chronik schema config`, or PUT \
                     /config/{subject}. {{oldSchemaVersion: {number}}} {{compatibility: '{level}'}}"
                ));
                break;
            }
        }
        Ok(verdict)
    }

    pub(super) fn test_compatibility(&'a self, name: &Name, number: Option<i32>) -> Result<Response, Error> {
        let subject = self.enter(Action::Read, name)?;
        // Any schema may be the first, so only a numbered version must exist.
        let requested = number.and_then(|number| self.state.version(&subject, number, Filter::Live));
        if let (Some(number @ 1..), None) = (number, requested) {
            return Err(Error::version_not_found(number));
        }
        let versions = self.live_versions(&subject).take_while(|_| number.is_none()).chain(requested);
        let verdict = Candidate::new(self, subject).and_then(|candidate| {
            if self.registered(&candidate).is_none() {
                self.check_name(&candidate.subject, names::check_subject)?;
                candidate.check_new_references(Filter::Live)?;
                candidate.check_rules()?;
            }
            let warning = candidate.check_valid()?;
            let mut verdict = self.compare(&candidate, &candidate.new_annotations(), versions)?;
            verdict.warnings.extend(warning);
            Ok(verdict)
        });
        let is_verbose = self.query.flag("verbose");
        let verdict = match verdict {
            Err(Error::Refused { code: Error::INVALID_SCHEMA, message }) if is_verbose => {
                Verdict { messages: vec![message], warnings: Vec::new() }
            }
            verdict => verdict?,
        };
        let mut body = json!({ "is_compatible": verdict.messages.is_empty() });
        if is_verbose {
            body["messages"] = verdict.messages.into();
        }
        if !verdict.warnings.is_empty() {
            body["warnings"] = verdict.warnings.into();
        }
        Ok(ok(&body))
    }
}
