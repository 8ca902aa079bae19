//! Decodes and filters the records of `consume`, and reports those that cannot be decoded.

use std::collections::BTreeSet;

use chronik_admin::schemas::{Decoded, DecodedRecord, Decoder, Part, RegistryError};
use chronik_admin::{Filter, Record, counted};

use super::consume::Arguments;
use super::consume_outcome::incomplete;
use crate::error::CliError;
use crate::output::{PayloadFormat, note};
use crate::session::Session;

/// The number of different reasons that are reported.
const REASONS_MAX: usize = 10;

/// Selects the records to print.
pub(super) struct Selector<'a> {
    arguments: &'a Arguments,
    /// `None` if neither the output nor a filter needs decoded text.
    decoder: Option<Decoder>,
    reasons: BTreeSet<String>,
    /// The records that had to be decoded, but could not.
    failure_count: usize,
}

impl<'a> Selector<'a> {
    /// `shows_decoded` is whether the output has decoded text although no option requests it.
    pub(super) fn new(
        session: &mut Session,
        arguments: &'a Arguments,
        shows_decoded: bool,
    ) -> Result<Self, CliError> {
        let is_needed = shows_decoded || arguments.is_search() || arguments.payloads.has_schema();
        let decoder = is_needed.then(|| session.decoder()).transpose()?;
        Ok(Self { arguments, decoder, reasons: BTreeSet::new(), failure_count: 0 })
    }

    /// Returns the decoded record if it matches `--grep` and `--filter`.
    pub(super) fn select(&mut self, record: Record) -> Option<DecodedRecord> {
        let [(key, lacks_key), (value, lacks_value)] =
            [Part::Key, Part::Value].map(|part| self.decode(&record, part));
        self.failure_count += usize::from(lacks_key || lacks_value);
        let mut decoded = DecodedRecord { record, key, value };
        let passes = |filter: &Filter| filter.matches(&decoded.readable());
        let is_selected = self.arguments.grep.as_deref().is_none_or(|text| contains(&decoded, text))
            && self.arguments.filter.as_ref().is_none_or(passes);
        if self.arguments.payloads.of(Part::Value).is_some_and(|format| format != PayloadFormat::Schema) {
            // The value was decoded only for the search.
            decoded.value = Decoded::Absent;
        }
        is_selected.then_some(decoded)
    }

    /// Returns the result, and whether it makes the output incomplete.
    fn decode(&mut self, record: &Record, part: Part) -> (Decoded, bool) {
        let format = self.arguments.payloads.of(part);
        let is_required = format == Some(PayloadFormat::Schema);
        // A number can resemble a schema id, but these formats also suit a value that has a schema.
        let is_searched = part == Part::Value
            && self.arguments.is_search()
            && matches!(format, Some(PayloadFormat::Text | PayloadFormat::Hex | PayloadFormat::SchemaId));
        let Some(decoder) = self.decoder.as_mut().filter(|_| is_required || is_searched || format.is_none())
        else {
            return (Decoded::Absent, false);
        };
        let result = decoder.decode(record, part);
        let (reason, hides_matches) = match (&result, decoder.outage()) {
            (Decoded::Failed { .. }, Some(RegistryError::Missing)) if !is_required => {
                return (Decoded::Absent, false);
            }
            (Decoded::Failed { .. }, Some(missing @ RegistryError::Missing)) => {
                (format!("{missing}; name an external one with --schema-registry URL"), true)
            }
            // A key that is a number can name a schema that the user may not read.
            (Decoded::Failed { reason, is_blocked, .. }, outage) => {
                (reason.clone(), *is_blocked && (outage.is_some() || part == Part::Value))
            }
            (Decoded::Plain(cause), _) if is_required => (cause.to_string(), false),
            (Decoded::Absent | Decoded::Plain(_) | Decoded::Json { .. }, _) => return (result, false),
        };
        if self.reasons.len() < REASONS_MAX && self.reasons.insert(reason.clone()) {
            let Record { topic, partition, offset, .. } = record;
            note(&format!("cannot decode the {} of {topic}-{partition}:{offset}: {reason}", part.name()));
        }
        (result, is_required || (hides_matches && self.arguments.is_search()))
    }

    /// Fails if records could not be decoded as requested.
    pub(super) fn outcome(&self) -> Result<(), CliError> {
        if self.failure_count == 0 {
            return Ok(());
        }
        Err(incomplete(format!("{} could not be decoded", counted(self.failure_count, "record"))))
    }
}

/// Whether the stored bytes or the decoded text contain a text.
fn contains(DecodedRecord { record, key, value }: &DecodedRecord, text: &str) -> bool {
    let headers = record.headers.iter().flat_map(|(name, value)| [Some(name), value.as_ref()]);
    let stored = [record.key.as_ref(), record.value.as_ref()].into_iter().chain(headers).flatten();
    let decoded = [key.text(), value.text(), key.message_name(), value.message_name()];
    let decoded = decoded.into_iter().flatten().map(str::as_bytes);
    stored
        .map(|bytes| &**bytes)
        .chain(decoded)
        .any(|bytes| memchr::memmem::find(bytes, text.as_bytes()).is_some())
}
