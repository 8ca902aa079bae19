//! Decodes and encodes the keys and values of one topic with the schema registry.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::schemas::{
    Decoded, DecodedRecord, Decoder, Part, Registry, RegistryError, Version, context_of,
};
use chronik_admin::{AdminError, NewRecord, Record};
use chronik_client::{Client, Deadline};

use crate::collector::Collector;
use crate::display::{DisplayRecord, SchemaUse};

/// How long a scan waits for one schema.
const SCHEMA_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a decoder is reused. It bounds how long a change of the topic's context is not noticed.
const DECODER_LIFETIME: Duration = Duration::from_mins(1);

/// The decoder of one topic. A console keeps its latest one, so that following a topic parses no schema twice.
pub(crate) struct TopicDecoder {
    topic: String,
    registry: Registry,
    decoder: Decoder,
    expiry: Deadline,
    /// The first failure in this request that was caused by the registry, and not by a record.
    outage: Option<String>,
}

impl TopicDecoder {
    pub(crate) fn new(topic: &str, registry: Registry, client: Option<Client>) -> Self {
        let decoder = Decoder::new(registry.clone(), client, SCHEMA_TIMEOUT);
        Self {
            topic: topic.to_owned(),
            registry,
            decoder,
            expiry: Deadline::after(DECODER_LIFETIME),
            outage: None,
        }
    }

    /// Runs `work` with the console's decoder for a topic.
    pub(crate) fn with<T>(
        collector: &Arc<Collector>,
        client: &Client,
        topic: &str,
        work: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let kept =
            collector.swap_decoder(None).filter(|it| it.topic == topic && it.expiry.remaining().is_some());
        let mut decoder =
            kept.unwrap_or_else(|| Self::new(topic, collector.registry(client), Some(client.clone())));
        decoder.outage = None;
        // An external registry does not know the console's user.
        if collector.external_registry().is_none() {
            decoder.decoder.reauthorize();
        }
        let result = work(&mut decoder);
        collector.swap_decoder(Some(decoder));
        result
    }

    /// Returns why the registry has left records of this request undecoded.
    pub(crate) fn outage(&self) -> Option<String> {
        self.outage.clone()
    }

    /// Returns the topic's subject for keys or values.
    pub(crate) fn subject(&mut self, part: Part) -> String {
        self.decoder.subject(&self.topic, part)
    }

    /// Decodes a record. Without a registry, nothing is decoded, and nothing is reported.
    pub(crate) fn decode(&mut self, record: Record) -> DecodedRecord {
        let (key, value) = (self.decode_part(&record, Part::Key), self.decode_part(&record, Part::Value));
        DecodedRecord { record, key, value }
    }

    pub(crate) fn decode_part(&mut self, record: &Record, part: Part) -> Decoded {
        let decoded = self.decoder.decode(record, part);
        match (&decoded, self.decoder.outage()) {
            (Decoded::Failed { .. }, Some(RegistryError::Missing)) => return Decoded::Absent,
            (Decoded::Failed { reason, is_blocked: true, .. }, outage) if self.outage.is_none() => {
                // A key that is a number can name a schema that the user may not read.
                let denial = || (part == Part::Value).then(|| reason.clone());
                self.outage = outage.map(ToString::to_string).or_else(denial);
            }
            _ => {}
        }
        decoded
    }

    /// Returns a record in display form, with up to `max` bytes of each part.
    pub(crate) fn display(&mut self, decoded: &DecodedRecord, max: usize) -> DisplayRecord {
        let topic = &decoded.record.topic;
        let mut schema = |part, decoded| SchemaUse::of(decoded, || self.decoder.subject(topic, part), max);
        let mut shown = DisplayRecord::of(&decoded.record, max);
        shown.key_schema = schema(Part::Key, &decoded.key);
        shown.value_schema = schema(Part::Value, &decoded.value);
        shown
    }

    /// Replaces the JSON text of a key or value with its encoding in the subject's latest schema. Null stays null.
    pub(crate) fn encode(
        &mut self,
        record: &mut NewRecord,
        part: Part,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        let bytes = match part {
            Part::Key => &mut record.key,
            Part::Value => &mut record.value,
        };
        let Some(bytes) = bytes else { return Ok(()) };
        let subject = self.decoder.subject(&self.topic, part);
        let operation = format!("cannot encode the {} with the latest schema of {subject}", part.name());
        let failed = |error: RegistryError| error.during(&operation);
        let latest = self.registry.version(&subject, Version::Latest, deadline).map_err(failed)?;
        let (schema, _) =
            self.registry.parse(&latest.definition, context_of(&subject), deadline).map_err(failed)?;
        let invalid = |cause: &dyn std::fmt::Display| AdminError::Invalid(format!("{operation}: {cause}"));
        let json = std::str::from_utf8(bytes).map_err(|_| invalid(&"it is not UTF-8 text"))?;
        *bytes = schema.encode(latest.id, None, json).map_err(|error| invalid(&error))?.into();
        // Consumers would prefer the id in this header.
        record.headers.retain(|(name, _)| **name != *part.header().as_bytes());
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use chronik_admin::Filter;
    use chronik_types::TimestampMs;
    use serde_json::{Value, json};

    use super::*;
    use crate::fake_registry::FakeRegistry;

    const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;
    const TEXT: &str = r#"{"id":1152921504606846977}"#;

    fn decoder(failure: Option<RegistryError>) -> TopicDecoder {
        let version = json!({ "subject": "t-value", "version": 1, "id": 7, "schema": ORDER });
        let routes = [("/schemas/ids/7", version.clone()), ("/subjects/t-value/versions/latest", version)];
        TopicDecoder::new("t", Registry::new(FakeRegistry::new(routes, failure)), None)
    }

    fn record(value: &[u8]) -> Record {
        let (value, timestamp) = (Some(Bytes::copy_from_slice(value)), TimestampMs(0));
        Record {
            topic: "t".into(),
            partition: 0,
            offset: 0,
            timestamp,
            key: None,
            value,
            headers: Vec::new(),
        }
    }

    fn shown(decoder: &mut TopicDecoder, value: &[u8]) -> Value {
        let result = decoder.decode(record(value));
        json!(decoder.display(&result, 100))
    }

    fn encode(text: &'static str) -> Result<Bytes, AdminError> {
        let headers = vec![(Part::Value.header().into(), Some(Bytes::from_static(b"\0\0\0\0\x01")))];
        let mut written = NewRecord { value: Some(text.into()), headers, ..NewRecord::default() };
        for part in [Part::Key, Part::Value] {
            decoder(None).encode(&mut written, part, Deadline::after(SCHEMA_TIMEOUT))?;
        }
        assert_eq!((written.key, written.headers), (None, Vec::new()));
        Ok(written.value.unwrap())
    }

    #[test]
    fn encoded_value_is_decoded_with_its_digits_and_keeps_its_raw_form() {
        let (mut decoder, bytes) = (decoder(None), encode(TEXT).unwrap());
        let shown = shown(&mut decoder, &bytes);
        let expected = json!({ "id": 7, "subject": "t-value", "format": "AVRO", "decoded": TEXT });
        assert_eq!(shown["value_schema"], expected);
        assert_eq!(shown["value"]["hex"], "0000000007828080808080808020");
        let readable = decoder.decode(record(&bytes)).readable();
        assert!(Filter::parse("$.id = 1152921504606846977").unwrap().matches(&readable));
    }

    #[test]
    fn json_that_does_not_match_the_schema_is_not_encoded() {
        let error = encode(r#"{"id":"x"}"#).unwrap_err().to_string();
        assert!(error.starts_with("cannot encode the value with the latest schema of t-value: "), "{error}");
    }

    /// Case 28: an integer resembles a frame, or a payload is truncated.
    #[test]
    fn undecodable_value_is_shown_raw_with_the_reason() {
        let mut decoder = decoder(None);
        for (value, reason) in [
            (&(9_i64 << 24).to_be_bytes()[..], "the registry has no schema 9"),
            (b"\0\0\0\0\x07\x80", "it does not match schema 7"),
        ] {
            let shown = shown(&mut decoder, value);
            assert!(shown["value_schema"]["error"].as_str().unwrap().starts_with(reason), "{shown}");
            assert_eq!(shown["value"], json!(DisplayRecord::of(&record(value), 100))["value"]);
        }
        assert_eq!(decoder.outage(), None);
    }

    #[test]
    fn missing_registry_adds_nothing_and_an_unreachable_one_is_reported() {
        let value = b"\0\0\0\0\x07\x02";
        let mut missing = decoder(Some(RegistryError::Missing));
        assert_eq!(shown(&mut missing, value), json!(DisplayRecord::of(&record(value), 100)));
        assert_eq!(missing.outage(), None);
        let mut down = decoder(Some(RegistryError::Unavailable("it is down".to_owned())));
        assert_eq!(shown(&mut down, value)["value_schema"]["error"], "cannot read schema 7: it is down");
        assert_eq!(down.outage().as_deref(), Some("it is down"));
    }
}
