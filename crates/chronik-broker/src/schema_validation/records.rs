//! Checks the records of one batch against a topic's rules.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_log::{AppendError, SchemaViolations, ValidatedBatch};
use chronik_protocol::records::{
    Accepted, RECORD_FAULTS_MAX, RECORDS_INFLATED_BYTES_MAX, Record, RecordIter,
};
use chronik_registry::{DEFAULT_CONTEXT, SchemaCache, State};
use chronik_schema::{
    Budget, Format, Frame, KEY_HEADER, NotFramed, Schema, SchemaError, SchemaId, VALUE_HEADER,
};
use smallvec::SmallVec;

use crate::config::{SchemaRules, SubjectStrategy};
use crate::partition::Partition;

const PARTS: [&str; 2] = ["key", "value"];
const HEADERS: [&str; 2] = [KEY_HEADER, VALUE_HEADER];
/// The steps after which the check of a batch pauses, so that other senders get their turn.
const TURN_STEPS: u64 = 500_000;
/// The bytes of records that take about as long to read as one step.
const BYTES_PER_STEP: usize = 16;
/// The uncompressed size of one record, unless `max.message.bytes` is larger. A worker holds the record in memory.
const RECORD_BYTES_MAX: usize = 8 << 20;
/// The ids that the check of one batch remembers. Each keeps its parsed schema in memory.
const REMEMBERED_IDS_MAX: usize = 16;
/// The length of the cause in one record's message, in characters.
const CAUSE_CHARS_MAX: usize = 500;

/// The frame of a record's key (0) or value (1), or `None` for a null.
#[inline]
fn frame<'a>(record: &Record<'a>, part: usize) -> Option<Result<Frame<'a>, NotFramed>> {
    let bytes = [record.key, record.value][part]?;
    let header = record.headers.iter().filter(|header| header.key == HEADERS[part].as_bytes()).last();
    Some(Frame::parse(header.and_then(|header| header.value), bytes))
}

/// Looks up ids without parsing a schema. Each id is looked up once per batch.
pub(super) struct IdCheck<'a> {
    rules: &'a SchemaRules,
    state: &'a State,
    /// The accepted ids of keys and of values, sorted.
    ids: [SmallVec<SchemaId, 4>; 2],
    /// The keys and values that the log need not show: those that start with the last accepted id.
    skipped: [Accepted; 2],
    is_accepted: bool,
}

impl<'a> IdCheck<'a> {
    /// Whether the rules need no parsed schema.
    pub(super) fn suffices(rules: &SchemaRules) -> bool {
        !rules.checks_payloads && rules.strategies.iter().flatten().all(|it| *it == SubjectStrategy::Topic)
    }

    pub(super) fn new(rules: &'a SchemaRules, state: &'a State) -> Self {
        let skipped = rules.strategies.map(|strategy| strategy.map_or(Accepted::Any, |_| Accepted::Null));
        Self { rules, state, ids: Default::default(), skipped, is_accepted: true }
    }

    pub(super) const fn is_accepted(&self) -> bool {
        self.is_accepted
    }

    /// A [`RecordVisitor`](chronik_protocol::records::RecordVisitor).
    pub(super) fn visit(&mut self, record: Option<&Record<'_>>) -> [Accepted; 2] {
        self.is_accepted = self.is_accepted
            && record.is_some_and(|record| self.accepts(record, 0) && self.accepts(record, 1));
        if self.is_accepted { self.skipped } else { [Accepted::Any; 2] }
    }

    #[inline]
    fn accepts(&mut self, record: &Record<'_>, part: usize) -> bool {
        let id = match self.rules.strategies[part].and_then(|_| frame(record, part)) {
            None => return true,
            Some(Err(_)) => return false,
            Some(Ok(frame)) => frame.id,
        };
        if let Err(position) = self.ids[part].binary_search(&id) {
            if !self.state.subject_has_schema(&self.rules.context, &self.rules.topic_subjects[part], id) {
                return false;
            }
            self.ids[part].insert(position, id);
        }
        if let SchemaId::Id(id) = id {
            let mut prefix = [0; 5];
            prefix[1..].copy_from_slice(&id.to_be_bytes());
            self.skipped[part] = Accepted::Prefix(prefix);
        }
        true
    }
}

/// The result of [`check`].
pub(crate) enum Verdict {
    Valid,
    Invalid(AppendError),
    /// The state lacks an id, but may be outdated.
    Unknown,
    /// The records before this index are valid, and the turn is over.
    Paused(i32),
}

/// Why a key or value is invalid, and the remedy.
enum Fault {
    Unregistered(String),
    Malformed(String),
}

/// Checks the records from the index `start`, for one turn. Each key and value has a budget of its own, so its result
/// does not depend on the batch. `is_current` tells that the state has every schema that the producer can have registered.
pub(crate) fn check(
    partition: &Partition,
    rules: &SchemaRules,
    (state, cache): (&State, &SchemaCache),
    batch: &ValidatedBatch,
    start: i32,
    is_current: bool,
) -> Verdict {
    let topic = &*partition.topic;
    let bytes_max = partition.log().config().max_message_bytes.max(RECORD_BYTES_MAX);
    let mut check = FullCheck { topic, rules, state, cache, steps: 0, registered: Default::default() };
    let (mut violations, mut turn_steps) = (Vec::new(), TURN_STEPS);
    let mut records = match RecordIter::new(batch.bytes(), RECORDS_INFLATED_BYTES_MAX) {
        Ok(records) => records,
        Err(error) => return Verdict::Invalid(AppendError::Batch(error)),
    };
    for index in 0..=i32::MAX {
        let size_bytes = records.next_record_bytes().unwrap_or(0);
        if bytes_max < size_bytes {
            let message = format!(
                "Topic '{topic}' rejects the record: it has {size_bytes} bytes when decompressed, but validation reads \
                 at most {bytes_max}; split it, or raise max.message.bytes"
            );
            violations.push((index, message));
            break;
        }
        let record = match records.next_record() {
            Ok(Some(record)) => record,
            Ok(None) => break,
            Err(error) => return Verdict::Invalid(AppendError::Batch(error)),
        };
        let read_steps = 1 + (size_bytes / BYTES_PER_STEP) as u64;
        if index < start {
            // Each turn decompresses these records again, so it also checks that much more.
            turn_steps += read_steps;
            continue;
        }
        if turn_steps <= check.steps {
            if violations.is_empty() {
                return Verdict::Paused(index);
            }
            break;
        }
        check.steps += read_steps;
        match (0..2).find_map(|part| Some((PARTS[part], check.part(&record, part).err()?))) {
            None => {}
            Some((_, Fault::Unregistered(_))) if !is_current => return Verdict::Unknown,
            Some((part, Fault::Unregistered(cause) | Fault::Malformed(cause))) => {
                violations.push((index, format!("Topic '{topic}' rejects the record's {part}: {cause}")));
            }
        }
        if violations.len() == RECORD_FAULTS_MAX {
            break;
        }
    }
    if violations.is_empty() {
        Verdict::Valid
    } else {
        Verdict::Invalid(AppendError::Schemas(SchemaViolations(violations.into())))
    }
}

/// An id that is registered under its subject.
struct Registered {
    subject: String,
    /// The schema, if payloads are checked.
    schema: Option<Arc<Schema>>,
    /// The schema and the last message, if the subject depends on each record's message indexes.
    message: Option<(Arc<Schema>, String)>,
}

struct FullCheck<'a> {
    topic: &'a str,
    rules: &'a SchemaRules,
    state: &'a State,
    cache: &'a SchemaCache,
    /// The steps of this turn so far.
    steps: u64,
    /// For keys and for values, at most [`REMEMBERED_IDS_MAX`] each.
    registered: [BTreeMap<SchemaId, Registered>; 2],
}

impl FullCheck<'_> {
    fn part(&mut self, record: &Record<'_>, part: usize) -> Result<(), Fault> {
        let Some(strategy) = self.rules.strategies[part] else { return Ok(()) };
        let Some(frame) = frame(record, part) else { return Ok(()) };
        let frame = frame
            .map_err(|cause| Fault::Malformed(format!("{cause}; use a schema registry's serializer")))?;
        let is_same =
            |(schema, name): &(Arc<Schema>, String)| schema.record_name(&frame).as_ref() == Some(name);
        if !self.registered[part]
            .get(&frame.id)
            .is_some_and(|known| known.message.as_ref().is_none_or(is_same))
        {
            let found = self.look_up(strategy, &frame, part)?;
            if self.registered[part].len() == REMEMBERED_IDS_MAX {
                self.registered[part].pop_first();
            }
            self.registered[part].insert(frame.id, found);
        }
        let Some(Registered { subject, schema: Some(schema), .. }) = self.registered[part].get(&frame.id)
        else {
            return Ok(());
        };
        let mut budget = Budget::for_payload([record.key, record.value][part].map_or(0, <[u8]>::len));
        let validated = schema.validate(&frame, &mut budget);
        self.steps += budget.used();
        validated.map_err(|cause| {
            Fault::Malformed(format!(
                "it does not match schema {} of subject '{}': {}; serialize it with that schema",
                frame.id,
                qualified(self.rules, subject),
                shown(&cause.0)
            ))
        })
    }

    fn look_up(
        &self,
        strategy: SubjectStrategy,
        frame: &Frame<'_>,
        part: usize,
    ) -> Result<Registered, Fault> {
        let (rules, id) = (self.rules, frame.id);
        let named = (strategy != SubjectStrategy::Topic).then(|| self.record_name(frame)).transpose()?;
        let subject = match &named {
            None => rules.topic_subjects[part].clone(),
            Some((_, name)) if strategy == SubjectStrategy::Record => name.clone(),
            Some((_, name)) => format!("{}-{name}", self.topic),
        };
        if !self.state.subject_has_schema(&rules.context, &subject, id) {
            return Err(Fault::Unregistered(format!(
                "schema {id} is not registered under subject '{}'; register it there, or correct the serializer's \
                 registry and subject name strategy",
                qualified(rules, &subject)
            )));
        }
        // An alias may lead to another context, in which the id names another schema.
        let parse = || self.cache.parsed_in_subject(self.state, &rules.context, &subject, id);
        let schema = rules.checks_payloads.then(|| self.usable(id, parse())).transpose()?;
        let message = named.filter(|(schema, _)| schema.format() == Format::Protobuf);
        Ok(Registered { subject, schema, message })
    }

    /// The record's schema, and the name that it gives the record.
    fn record_name(&self, frame: &Frame<'_>) -> Result<(Arc<Schema>, String), Fault> {
        let schema = self.usable(frame.id, self.cache.parsed(self.state, &self.rules.context, frame.id))?;
        let name = schema.record_name(frame).ok_or_else(|| {
            Fault::Malformed(format!(
                "schema {} gives it no record name for the subject; use a named schema, or TopicNameStrategy",
                frame.id
            ))
        })?;
        Ok((schema, name))
    }

    fn usable(
        &self,
        id: SchemaId,
        parsed: Option<Result<Arc<Schema>, SchemaError>>,
    ) -> Result<Arc<Schema>, Fault> {
        let parsed = parsed.ok_or_else(|| {
            Fault::Unregistered(format!(
                "context '{}' has no schema {id}; register it, or correct the serializer's registry",
                shown(&self.rules.context)
            ))
        })?;
        parsed.map_err(|cause| {
            Fault::Malformed(format!("schema {id} is invalid: {}; register a valid version", shown(&cause.0)))
        })
    }
}

/// A subject as the registry's API names it.
fn qualified(rules: &SchemaRules, subject: &str) -> String {
    match rules.context.as_str() {
        DEFAULT_CONTEXT => shown(subject),
        context => shown(&format!(":{context}:{subject}")),
    }
}

fn shown(text: &str) -> String {
    text.chars().filter(|it| !it.is_control()).take(CAUSE_CHARS_MAX).collect()
}
