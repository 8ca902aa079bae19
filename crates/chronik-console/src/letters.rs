//! Shows and filters a dead letter by the record that has failed, which a share group's letter only refers to.

use std::time::Duration;

use chronik_admin::schemas::DecodedRecord;
use chronik_admin::{AdminError, Originals, Record, dead_letter_origin, with_error_headers};
use chronik_client::Client;

use crate::decoding::TopicDecoder;
use crate::display::{DisplayRecord, OriginalRecord};

/// How long a view waits for one original.
const ORIGINAL_TIMEOUT: Duration = Duration::from_secs(3);

/// Completes the dead letters of one request.
pub(crate) struct Letters {
    originals: Originals,
    /// The first failure that is caused by an unavailable partition, and not by a letter.
    pub(crate) outage: Option<String>,
}

/// A stored record, and for a dead letter its original or why that is missing.
pub(crate) struct Viewed {
    pub(crate) stored: DecodedRecord,
    original: Option<Result<DecodedRecord, String>>,
}

impl Letters {
    pub(crate) const fn new(client: Client) -> Self {
        Self { originals: Originals::new(client, ORIGINAL_TIMEOUT), outage: None }
    }

    pub(crate) fn view(&mut self, record: Record, decoder: &mut TopicDecoder) -> Viewed {
        let stored = decoder.decode(record);
        let letter = &stored.record;
        let original = dead_letter_origin(letter).map(|_| match self.originals.record_of(letter) {
            Ok(record) if has_same_payload(&record, letter) => {
                Ok(DecodedRecord { record, key: stored.key.clone(), value: stored.value.clone() })
            }
            Ok(record) => Ok(decoder.decode(record)),
            Err(AdminError::Invalid(cause)) => Err(cause),
            Err(error) => Err(self.outage.get_or_insert_with(|| error.to_string()).clone()),
        });
        Viewed { stored, original }
    }
}

/// Returns whether a record is the letter itself without its error headers, so that both decode alike.
fn has_same_payload(record: &Record, letter: &Record) -> bool {
    (&record.topic, record.partition, record.offset) == (&letter.topic, letter.partition, letter.offset)
        && (&record.key, &record.value) == (&letter.key, &letter.value)
}

impl Viewed {
    /// Returns the record that a filter sees, unless it is the stored one.
    pub(crate) fn readable(&self) -> Option<Record> {
        let Self { stored, original } = self;
        match original {
            Some(Ok(original)) => Some(with_error_headers(original.readable(), &stored.record)),
            Some(Err(_)) | None => {
                stored.key.text().or_else(|| stored.value.text()).map(|_| stored.readable())
            }
        }
    }

    /// Returns the record in display form, with up to `max` bytes of each part.
    pub(crate) fn display(&self, decoder: &mut TopicDecoder, max: usize) -> DisplayRecord {
        let mut shown = decoder.display(&self.stored, max);
        match &self.original {
            Some(Ok(original)) => {
                let (topic, record) = (original.record.topic.to_string(), decoder.display(original, max));
                shown.original = Some(Box::new(OriginalRecord { topic, record }));
            }
            Some(Err(cause)) => shown.original_error = Some(cause.clone()),
            None => {}
        }
        shown
    }
}
