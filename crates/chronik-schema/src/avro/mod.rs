//! Apache Avro. Parsing, printing and compatibility give the results of Avro 1.12 for Java.

mod compatibility;
pub(crate) mod decimal;
mod decode;
mod defaults;
mod encode;
mod explain;
pub(crate) mod logical;
mod model;
mod output;
mod parse;
mod plain;
mod print;
mod scalars;
#[cfg(test)]
mod tests;
pub(crate) mod text;
mod typed;

use self::model::{TypeId, Types};
use self::print::Style;
use crate::copy::Scalars;
use crate::json::Json;
use crate::{Budget, BudgetExceeded, Comparison, Import, PayloadError, SchemaError, Strictness};

/// An Avro schema, with the types of its references.
#[derive(Debug)]
pub(crate) struct AvroSchema {
    types: Types,
    root: TypeId,
}

impl AvroSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import<'_>],
        strictness: Strictness,
    ) -> Result<Self, SchemaError> {
        let (schema, has_forward_references) = parse::parse(text, imports, strictness)?;
        if has_forward_references {
            // Printing moves each definition to its first use, which can exceed a limit or hide another type.
            let canonical = schema.canonical();
            let cause = match parse::parse(&canonical, imports, Strictness::Stored) {
                Ok((again, _)) if again.canonical() == canonical => return Ok(schema),
                Ok(_) => "a name refers to another type".to_owned(),
                Err(error) => error.0,
            };
            return Err(SchemaError(format!(
                "if each definition moves to the type's first use, {cause}; define types before their use"
            )));
        }
        Ok(schema)
    }

    pub(crate) fn canonical(&self) -> String {
        print::print(self, Style::Canonical)
    }

    pub(crate) fn normalized(&self) -> String {
        print::print(self, Style::Normalized)
    }

    pub(crate) fn resolved(&self) -> Result<String, SchemaError> {
        let text = print::print(self, Style::Resolved);
        parse::parse(&text, &[], Strictness::Stored)?;
        Ok(text)
    }

    pub(crate) fn resolved_normalized(&self) -> String {
        print::print(self, Style::ResolvedNormalized)
    }

    pub(crate) fn can_read(&self, writer: &Self, budget: &mut Budget) -> Result<Comparison, BudgetExceeded> {
        explain::explain(&compatibility::Graph::new(self, writer, budget)?, budget)
    }

    pub(crate) fn record_name(&self) -> Option<String> {
        self.types[self.root].name().map(ToString::to_string)
    }

    pub(crate) fn validate(&self, payload: &[u8], budget: &mut Budget) -> Result<(), PayloadError> {
        decode::decode(self, payload, budget, &mut ())
    }

    pub(crate) fn decode(&self, payload: &[u8], budget: &mut Budget) -> Result<String, PayloadError> {
        let mut output = output::JsonOutput::new(&self.types);
        decode::decode(self, payload, budget, &mut output)?;
        Ok(output.take_text())
    }

    pub(crate) fn collect(&self, payload: &[u8], scalars: &mut Scalars) -> Result<(), PayloadError> {
        decode::decode(self, payload, &mut Budget::for_payload(payload.len()), scalars)
    }

    pub(crate) fn encode(&self, value: &Json) -> Result<Vec<u8>, PayloadError> {
        encode::encode(self, value)
    }
}
