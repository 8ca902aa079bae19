//! Decodes and filters the records of `consume`, and reports those that cannot be decoded.

use std::collections::BTreeSet;

use chronik_admin::schemas::{Decoded, DecodedRecord, Decoder, Part, RegistryError};
use chronik_admin::{Filter, Originals, Record, counted, is_share_letter, with_error_headers};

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
    /// `None` if neither the output nor a filter needs the records that dead letters refer to.
    originals: Option<Originals>,
    /// Whether the output is a table for people, and not the stored bytes.
    is_table: bool,
    /// Why a search may have missed dead letters.
    outage: Option<String>,
}

impl<'a> Selector<'a> {
    /// `shows_decoded` is whether the output has decoded text although no option requests it.
    pub(super) fn new(
        session: &mut Session,
        arguments: &'a Arguments,
        shows_decoded: bool,
        is_table: bool,
    ) -> Result<Self, CliError> {
        let is_needed = shows_decoded || arguments.is_search() || arguments.payloads.has_schema();
        let decoder = is_needed.then(|| session.decoder()).transpose()?;
        let client = (is_table || arguments.is_search()).then(|| session.connect()).transpose()?;
        let originals = client.map(|client| Originals::new(client, session.timeout()));
        Ok(Self {
            arguments,
            decoder,
            reasons: BTreeSet::new(),
            failure_count: 0,
            originals,
            is_table,
            outage: None,
        })
    }

    /// Returns the decoded record if it matches `--grep` and `--filter`. Those, and a table, see the record that a
    /// share group's dead letter refers to.
    pub(super) fn select(&mut self, stored: Record) -> Option<DecodedRecord> {
        if !is_share_letter(&stored) {
            return self.matching(stored);
        }
        let original = self.original(&stored);
        if !self.is_table && stored.key.is_none() && stored.value.is_none() {
            self.report(
                "these dead letters have no copy of their records; their headers have the records' offsets"
                    .to_owned(),
            );
        }
        let Some(original) = original else { return self.matching(stored) };
        let mut found = self.matching(original)?;
        if !self.is_table {
            let (letter, _) = self.decode_record(stored);
            return Some(self.for_output(letter));
        }
        self.report("these dead letters are shown with the keys and values of their records".to_owned());
        found.record = Record { key: found.record.key, value: found.record.value, ..stored };
        Some(found)
    }

    fn original(&mut self, letter: &Record) -> Option<Record> {
        let error = match self.originals.as_mut()?.record_of(letter) {
            Ok(record) => return Some(with_error_headers(record, letter)),
            Err(error) => error,
        };
        if error.is_unavailable() && self.arguments.is_search() {
            self.outage.get_or_insert_with(|| error.to_string());
        }
        let Record { topic, partition, offset, .. } = letter;
        self.report(format!("cannot read the record of {topic}-{partition}:{offset}: {error}"));
        None
    }

    fn report(&mut self, message: String) {
        if self.reasons.len() < REASONS_MAX && !self.reasons.contains(&message) {
            note(&message);
            self.reasons.insert(message);
        }
    }

    /// Returns the result, and whether it makes the output incomplete.
    fn decode_record(&mut self, record: Record) -> (DecodedRecord, bool) {
        let [(key, lacks_key), (value, lacks_value)] =
            [Part::Key, Part::Value].map(|part| self.decode(&record, part));
        (DecodedRecord { record, key, value }, lacks_key || lacks_value)
    }

    fn matching(&mut self, record: Record) -> Option<DecodedRecord> {
        let (decoded, is_incomplete) = self.decode_record(record);
        self.failure_count += usize::from(is_incomplete);
        let passes = |filter: &Filter| filter.matches(&decoded.readable());
        let is_selected = self.arguments.grep.as_deref().is_none_or(|text| contains(&decoded, text))
            && self.arguments.filter.as_ref().is_none_or(passes);
        is_selected.then(|| self.for_output(decoded))
    }

    fn for_output(&self, mut decoded: DecodedRecord) -> DecodedRecord {
        if self.arguments.payloads.of(Part::Value).is_some_and(|format| format != PayloadFormat::Schema) {
            // The value was decoded only for the search.
            decoded.value = Decoded::Absent;
        }
        decoded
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

    /// Fails if records could not be read or decoded as requested.
    pub(super) fn outcome(&self) -> Result<(), CliError> {
        if let Some(cause) = &self.outage {
            return Err(incomplete(format!("the search needs the records of the dead letters: {cause}")));
        }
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
