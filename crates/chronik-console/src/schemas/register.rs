//! Checks and registers schemas, as `schema check` and `schema create` do.

use std::sync::Arc;

use chronik_admin::schemas::{
    Candidate, Definition, Reference, Registry, RegistryError, context_of, parse_reference, qualify,
};
use chronik_admin::{AdminError, Operations, cluster_operations};
use chronik_client::Deadline;
use chronik_schema::Format;
use serde::Deserialize;
use serde_json::{Value, json};

use super::merged;
use crate::changes::{CHANGE_TIMEOUT, parse_body};
use crate::collector::Collector;
use crate::response::ConsoleResponse;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Form {
    subject: String,
    #[serde(rename = "type")]
    format: String,
    schema: String,
    /// Each is `NAME=SUBJECT` or `NAME=SUBJECT:VERSION`.
    #[serde(default)]
    references: Vec<String>,
    #[serde(default)]
    normalize: bool,
}

/// Checks a schema, and registers it if `registers` is set.
pub(crate) fn handle(collector: &Arc<Collector>, registers: bool, body: &[u8]) -> ConsoleResponse {
    let client = match collector.client() {
        Ok(client) => client,
        Err(reason) => return ConsoleResponse::error(503, &reason),
    };
    let deadline = Deadline::after(CHANGE_TIMEOUT);
    // An external registry sees only the node's credentials, and cannot apply the user's ACLs.
    if collector.external_registry().is_some()
        && !cluster_operations(&client, deadline).is_some_and(Operations::may_alter)
    {
        return ConsoleResponse::error(403, "Changing an external registry requires ALTER on the cluster.");
    }
    match parse_body(body)
        .and_then(|form: Form| form.submit(&collector.registry(&client), registers, deadline))
    {
        Ok(result) => ConsoleResponse::json(&result),
        Err(error) => ConsoleResponse::failure(&error, 409),
    }
}

impl Form {
    fn definition(&self, registry: &Registry, deadline: Deadline) -> Result<Definition, AdminError> {
        let invalid = |problem: &str| AdminError::Invalid(problem.to_owned());
        let format = Format::from_name(&self.format)
            .ok_or_else(|| invalid("the type must be AVRO, PROTOBUF or JSON"))?;
        let schema = self.schema.trim_start_matches('\u{feff}').replace("\r\n", "\n");
        if self.subject.trim().is_empty() || schema.trim().is_empty() {
            return Err(invalid("enter a subject and a schema"));
        }
        let mut references: Vec<Reference> = Vec::new();
        for text in &self.references {
            let (name, subject, version) = parse_reference(text.trim())
                .map_err(|expected| invalid(&format!("invalid reference '{text}'; {expected}")))?;
            if references.iter().any(|it| it.name == name) {
                return Err(invalid(&format!("the reference {name} is given twice; remove one")));
            }
            let qualified = qualify(context_of(self.subject.trim()), &subject);
            let found = registry.version(&qualified, version, deadline);
            let found = found
                .map_err(|error| error.during(format!("cannot read {}", version.describe(&qualified))))?;
            references.push(Reference { name, subject, version: found.version });
        }
        Ok(Definition { format, schema, references, ..Definition::default() })
    }

    fn submit(&self, registry: &Registry, registers: bool, deadline: Deadline) -> Result<Value, AdminError> {
        let (subject, definition) = (self.subject.trim(), self.definition(registry, deadline)?);
        let candidate = Candidate { subject, definition: &definition, normalize: self.normalize };
        let verb = if registers { "register the schema in" } else { "check the schema against" };
        let failed = |error: RegistryError| error.during(format!("cannot {verb} subject {subject}"));
        if !registers {
            let (mut result, exists) = candidate.check(registry, None, deadline).map_err(failed)?;
            result.warnings.extend(candidate.caveats(registry, exists, deadline));
            return Ok(merged(json!(result), json!({ "has_versions": exists })));
        }
        let (registered, is_new) = candidate.register(registry, deadline).map_err(failed)?;
        let verb = if is_new { "Registered" } else { "Already registered" };
        let version = registered.version.map_or_default(|version| format!(", version {version}"));
        let warnings: Vec<String> =
            registered.warnings.iter().map(|warning| format!(" Warning: {warning}")).collect();
        let done = format!("{verb}: subject {subject}{version}, id {}.{}", registered.id, warnings.concat());
        Ok(json!({ "done": done, "version": registered.version, "id": registered.id, "is_new": is_new }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_registry::FakeRegistry;

    #[test]
    fn check_registers_nothing_and_a_known_schema_is_not_reported_as_new() {
        let fake = FakeRegistry::new(
            [
                ("/subjects/a/versions?deleted=false", json!([1])),
                ("/subjects/a/versions?", json!({ "id": 7, "version": 1 })),
                ("/compatibility/subjects/a/versions", json!({ "is_compatible": false, "messages": ["no"] })),
            ],
            None,
        );
        let registry = Registry::new(Arc::<FakeRegistry>::clone(&fake));
        let form: Form = parse_body(br#"{"subject": " a", "type": "AVRO", "schema": "\"int\""}"#).unwrap();
        let submit = |registers| form.submit(&registry, registers, Deadline::after(CHANGE_TIMEOUT)).unwrap();
        assert_eq!(
            submit(false),
            json!({ "is_compatible": false, "messages": ["no"], "warnings": [], "has_versions": true })
        );
        assert!(fake.requests.lock().iter().all(|target| target != "/subjects/a/versions?"));
        assert_eq!(submit(true)["done"], "Already registered: subject a, version 1, id 7.");
    }
}
