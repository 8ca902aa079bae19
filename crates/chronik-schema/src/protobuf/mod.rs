//! Protocol Buffers.
//!
//! Source text and descriptors are read into one form (`read`), whose names are then resolved (`link`) and whose
//! options are interpreted (`options`). Printing uses that form; comparison and payloads use the linked `Types`.
//! prost-reflect's pool cannot take their place: it refuses schemas that other registries accept.

mod arrange;
mod builtin;
mod compare;
mod decode;
mod descriptor;
mod encode;
mod imports;
mod indexes;
mod lexer;
mod link;
mod mistakes;
pub(crate) mod naming;
mod options;
mod plain;
mod print;
mod read;
mod scalars;
mod setting;
mod source;
#[cfg(test)]
mod tests;
mod typed;
mod types;
mod validate;
mod well_known;
mod wire;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message as _;

use self::descriptor::File;
use self::naming::{Message, TYPE_MEMBER};
use self::types::{Expansion, MessageType, Nested, Types};
use self::validate::{Strings, validate};
use self::wire::Raw;
use crate::comparison::Comparison;
use crate::copy::Scalars;
use crate::error::{PayloadError, SchemaError};
use crate::json::{Json, quote};
use crate::limits::{self, Budget, BudgetExceeded};
use crate::schema::{Import, Strictness};

#[derive(Debug)]
pub(crate) struct ProtobufSchema {
    canonical: String,
    /// With qualified names and interpreted options.
    file: File,
    types: Types,
}

impl ProtobufSchema {
    pub(crate) fn parse(
        text: &str,
        imports: &[Import<'_>],
        strictness: Strictness,
    ) -> Result<Self, SchemaError> {
        let check_size =
            |text: &str| if strictness == Strictness::New { limits::check_text(text) } else { Ok(()) };
        check_size(text)?;
        let is_serialized = Self::is_serialized(text);
        let schema = Self::build(text, is_serialized, imports, strictness)?;
        if !is_serialized || strictness == Strictness::Stored {
            return Ok(schema);
        }
        // A descriptor can hold what source text cannot, and only the text is stored.
        check_size(&schema.canonical)?;
        Self::build(&schema.canonical, false, imports, strictness)
            .map_err(|cause| SchemaError(format!("the descriptor is invalid as source text: {cause}")))
    }

    fn build(
        text: &str,
        is_serialized: bool,
        imports: &[Import<'_>],
        strictness: Strictness,
    ) -> Result<Self, SchemaError> {
        let expansion = &mut Expansion::default();
        let file = read::text(text, strictness, expansion)?;
        let written = (!is_serialized).then(|| print::print(&file));
        if strictness == Strictness::New && written.as_deref() == Some("") {
            return Err(SchemaError("the schema is empty".to_owned()));
        }
        let has_meta = match &written {
            Some(text) => text.contains("(confluent.") || text.contains("(.confluent."),
            None => descriptor_has_meta(text),
        };
        let mut files = imports::load(file, has_meta, imports, strictness, expansion)?;
        let types = link::link(&mut files, strictness, expansion)?;
        let mut file = files.swap_remove(0);
        options::interpret(&mut file, &types, strictness, expansion)?;
        Ok(Self { canonical: written.unwrap_or_else(|| print::print(&file)), file, types })
    }

    pub(crate) fn canonical(&self) -> String {
        self.canonical.clone()
    }

    pub(crate) fn normalized(&self) -> String {
        let text = print::print(&arrange::sorted(self.file.clone()));
        // The syntax `proto2` is left out, but an empty text is no schema.
        if text.is_empty() { self.canonical() } else { text }
    }

    pub(crate) fn without_extensions(&self) -> Result<String, SchemaError> {
        // Unlike `self.file`, this has the names as they were written.
        let mut file = read::text(&self.canonical, Strictness::Stored, &mut Expansion::default())?;
        file.extensions.clear();
        let mut pending: Vec<_> = file.messages.iter_mut().collect();
        while let Some(message) = pending.pop() {
            message.extensions.clear();
            message.extension_ranges.clear();
            pending.extend(&mut message.messages);
        }
        Ok(print::print(&file))
    }

    pub(crate) fn serialized(&self) -> String {
        STANDARD.encode(arrange::for_descriptor(self.file.clone()).encode_to_vec())
    }

    pub(crate) fn is_serialized(text: &str) -> bool {
        read::descriptor_bytes(text).is_some()
    }

    pub(crate) fn can_read(&self, writer: &Self, budget: &mut Budget) -> Result<Comparison, BudgetExceeded> {
        compare::can_read(self, writer, budget)
    }

    pub(crate) fn record_name(&self, indexes: &[usize]) -> Option<String> {
        self.candidates(indexes).next().map(|message| message.name.clone())
    }

    pub(crate) fn validate(
        &self,
        indexes: &[usize],
        payload: &[u8],
        budget: &mut Budget,
    ) -> Result<(), PayloadError> {
        self.validated(indexes, payload, budget).map(drop)
    }

    pub(crate) fn decode(
        &self,
        indexes: &[usize],
        payload: &[u8],
        budget: &mut Budget,
    ) -> Result<String, PayloadError> {
        let message = self.validated(indexes, payload, budget)?;
        decode::decode(&self.types, message, &[Raw::Bytes(payload)], budget)
            .map_err(|mismatch| mismatch.into_error(message))
    }

    pub(crate) fn message(&self, indexes: &[usize], payload: &[u8], text: &str) -> Option<Message> {
        let message = self.validated(indexes, payload, &mut Budget::for_payload(payload.len())).ok()?;
        naming::describe(&self.types, message, text)
    }

    pub(crate) fn has_message(&self, name: &str) -> bool {
        self.find(Some(name)).is_ok()
    }

    pub(crate) fn collect(
        &self,
        indexes: &[usize],
        payload: &[u8],
        into: &mut Scalars,
    ) -> Result<(), PayloadError> {
        let message = self.validated(indexes, payload, &mut Budget::for_payload(payload.len()))?;
        scalars::collect(&self.types, message, &[Raw::Bytes(payload)], into);
        Ok(())
    }

    pub(crate) fn encode(
        &self,
        message: Option<&str>,
        value: &Json,
    ) -> Result<(Vec<usize>, Vec<u8>), PayloadError> {
        let (indexes, message) = self.find(message.or_else(|| value.get(TYPE_MEMBER)?.as_str()))?;
        let payload = encode::encode(&self.types, message, value, 0).and_then(|payload| {
            // This finds missing required fields.
            validate(
                &self.types,
                message,
                &payload,
                Strings::Utf8,
                0,
                &mut Budget::for_payload(payload.len()),
            )?;
            Ok(payload)
        });
        Ok((indexes, payload.map_err(|mismatch| mismatch.into_error(message))?))
    }

    /// The messages that a record's indexes can mean, because serializers count map entries differently.
    fn candidates(&self, indexes: &[usize]) -> impl Iterator<Item = &MessageType> {
        let countings: [fn(&Nested, usize) -> Option<&usize>; 3] = [
            // Java counts the messages in the text.
            |nested, index| nested.written.get(index),
            // JavaScript counts no map entries.
            |nested, index| nested.ordinary.get(index),
            // Python and Go also count those that the text only implies.
            |nested, index| nested.written.get(index.saturating_sub(nested.implied)),
        ];
        let mut seen = [None; 3];
        countings.into_iter().enumerate().filter_map(move |(at, counting)| {
            let (mut nested, mut found) = (&self.types.top, None);
            for index in indexes {
                let message = *counting(nested, *index)?;
                (nested, found) = (&self.types.messages[message].nested, Some(message));
            }
            seen[at] = found;
            Some(&self.types.messages[found?])
                .filter(|message| !message.is_map_entry && !seen[..at].contains(&found))
        })
    }

    /// The first message that the indexes can mean and that the payload matches.
    fn validated(
        &self,
        indexes: &[usize],
        payload: &[u8],
        budget: &mut Budget,
    ) -> Result<&MessageType, PayloadError> {
        self.matching(indexes, payload, Strings::Utf8, budget)
    }

    fn matching(
        &self,
        indexes: &[usize],
        payload: &[u8],
        strings: Strings,
        budget: &mut Budget,
    ) -> Result<&MessageType, PayloadError> {
        let mut error = None;
        for message in self.candidates(indexes) {
            match validate(&self.types, message, payload, strings, 0, budget) {
                Ok(()) => return Ok(message),
                Err(mismatch) => _ = error.get_or_insert_with(|| mismatch.into_error(message)),
            }
        }
        Err(error.unwrap_or_else(|| {
            PayloadError(format!("the schema has no message with the indexes {indexes:?}"))
        }))
    }

    /// A message and its indexes, by its full name or the end of it. The default is the first message.
    fn find(&self, name: Option<&str>) -> Result<(Vec<usize>, &MessageType), PayloadError> {
        let (mut all, mut pending) = (Vec::new(), vec![(Vec::new(), &self.types.top)]);
        while let Some((path, nested)) = pending.pop() {
            for (at, index) in nested.written.iter().enumerate() {
                let (path, message) = ([&path[..], &[at]].concat(), &self.types.messages[*index]);
                pending.push((path.clone(), &message.nested));
                all.extend((!message.is_map_entry).then_some((path, message)));
            }
        }
        let Some(name) = name.map(|name| name.trim_start_matches('.')) else {
            return all
                .into_iter()
                .next()
                .ok_or_else(|| PayloadError("the schema defines no message".to_owned()));
        };
        let exact = all.iter().find(|(_, message)| message.name == name);
        let exact = exact.or_else(|| all.iter().find(|(_, message)| message.local_name() == name));
        let suffix = format!(".{name}");
        let matches: Vec<_> = all.iter().filter(|(_, message)| message.name.ends_with(&suffix)).collect();
        let (cause, choices) = match (exact, &matches[..]) {
            (Some(found), _) | (None, &[found]) => return Ok(found.clone()),
            (None, []) => ("no message", all.iter().collect()),
            (None, _) => ("several messages", matches),
        };
        let choices = encode::listed(choices.iter().map(|(_, message)| &message.name));
        Err(PayloadError(format!("the schema has {cause} named {}; use one of: {choices}", quote(name))))
    }
}

/// Whether a descriptor may have one of Confluent's options: it contains the key of their field, number 1088.
fn descriptor_has_meta(text: &str) -> bool {
    read::descriptor_bytes(text).is_some_and(|bytes| bytes.windows(2).any(|key| key == [0x82, 0x44]))
}
