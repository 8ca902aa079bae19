//! Parses SCRAM credentials as `kafka-storage` and `kafka-configs` take them: `SCRAM-SHA-256=[password=secret]`.

use chronik_security::{ITERATIONS_MAX, ITERATIONS_MIN, ScramMechanism};

use super::error::{ToolError, fail};

/// A credential from the command line.
pub(super) struct Credential<'a> {
    pub(super) mechanism: ScramMechanism,
    pub(super) iterations: u32,
    fields: Vec<(&'a str, &'a str)>,
}

impl<'a> Credential<'a> {
    /// Parses `password`, `iterations` and the fields in `others`. Errors never contain a value.
    pub(super) fn parse(mechanism: &str, text: &'a str, others: &[&str]) -> Result<Self, ToolError> {
        let Some(mechanism) = mechanism_named(mechanism) else {
            return fail("expected SCRAM-SHA-256=[...] or SCRAM-SHA-512=[...]");
        };
        let text = text.strip_prefix('[').and_then(|text| text.strip_suffix(']')).unwrap_or(text);
        let known = [&["password", "iterations"], others].concat();
        let field = |text: &'a str| {
            let (name, value) = text.split_once('=').filter(|(name, _)| known.contains(name))?;
            Some((name, value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value)))
        };
        let Some(fields) = text.split(',').map(field).collect() else {
            return fail(format!(
                "a {} credential has only the fields {}",
                mechanism.name(),
                known.join(", ")
            ));
        };
        let mut credential = Self { mechanism, iterations: ITERATIONS_MIN, fields };
        if let Some(text) = credential.field("iterations") {
            let iterations =
                text.parse().ok().filter(|count| (ITERATIONS_MIN..=ITERATIONS_MAX).contains(count));
            let Some(iterations) = iterations else {
                return fail(format!("iterations must be between {ITERATIONS_MIN} and {ITERATIONS_MAX}"));
            };
            credential.iterations = iterations;
        }
        Ok(credential)
    }

    pub(super) fn field(&self, name: &str) -> Option<&'a str> {
        self.fields.iter().rev().find(|(field, _)| *field == name).map(|(_, value)| *value)
    }
}

pub(super) fn mechanism_named(name: &str) -> Option<ScramMechanism> {
    ScramMechanism::ALL.into_iter().find(|mechanism| mechanism.name() == name)
}
