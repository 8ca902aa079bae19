//! Encodes JSON, which may be in the readable form of the decoder, or in Avro's JSON encoding.

use std::collections::BTreeMap;

use super::AvroSchema;
use super::decimal::Unscaled;
use super::logical::{Decimal, Logical, big_decimal};
use super::model::{Kind, Record, Type, TypeId, Types};
use super::output::{OVERSIZED_DECIMAL, RAW_BYTES};
use super::text::{Path, describe, is_integer, parse_non_finite};
use crate::json::Json;
use crate::limits::{DEPTH_MAX, OUTPUT_BYTES_MAX};
use crate::text::{excerpt, shorten};
use crate::{Budget, BudgetExceeded, Guid, PayloadError};

/// The steps that any value may take, mostly for defaults.
const BASE_STEPS: u64 = 200_000;
/// The further steps for each JSON value, which may be tried with every branch of a union.
const STEPS_PER_VALUE: u64 = 256;
/// The further steps for each JSON value and each field or branch of the widest type, and their limit.
const STEPS_PER_PART: u64 = 8;
const PART_STEPS_MAX: u64 = 50_000_000;
/// The bytes of a text that count as a step.
const BYTES_PER_STEP: usize = 64;
/// The steps for the default of one field of a shape. A larger default would exceed its limit anyway.
const DEFAULT_STEPS: u64 = 500;
/// The branches of a union that a message lists.
const LABELS_MAX: usize = 10;

pub(super) fn encode(schema: &AvroSchema, value: &Json) -> Result<Vec<u8>, PayloadError> {
    let root = &schema.types[schema.root];
    if matches!(root.kind, Kind::Bytes) {
        // Confluent's serializers omit the length.
        return bytes(root, value, Form::Readable).map_err(Failure::into_error);
    }
    part(&schema.types, schema.root, value, false, &mut budget(schema, value))
}

/// The steps for encoding a value.
pub(super) fn budget(schema: &AvroSchema, value: &Json) -> Budget {
    let weight = total_weight(value);
    let width = schema.types.iter().map(part_count).max().unwrap_or(0) as u64;
    let part_steps = (STEPS_PER_PART * width).saturating_mul(weight).min(PART_STEPS_MAX);
    Budget::new(BASE_STEPS + STEPS_PER_VALUE * weight + part_steps)
}

/// Encodes a value of one of a schema's types.
pub(super) fn part(
    types: &Types,
    id: TypeId,
    value: &Json,
    is_default: bool,
    budget: &mut Budget,
) -> Result<Vec<u8>, PayloadError> {
    let mut encoder = Encoder::new(types, budget);
    let form = if is_default { Form::Default } else { Form::Readable };
    encoder.value(id, value, form, 0).map(|()| encoder.out).map_err(Failure::into_error)
}

/// Encodes the default of a field, unless it is invalid or large.
pub(super) fn default(types: &Types, id: TypeId, value: &Json) -> Option<Vec<u8>> {
    part(types, id, value, true, &mut Budget::new(DEFAULT_STEPS)).ok()
}

/// Whether the encoder needs the name of a union's branch to choose it for a value that the decoder has printed.
pub(super) fn needs_name(
    types: &Types,
    id: TypeId,
    position: usize,
    text: &str,
    budget: &mut Budget,
) -> bool {
    if budget.spend(1 + text.len() as u64 / 4).is_err() {
        return true;
    }
    let Ok(value) = Json::parse(text) else { return true };
    Encoder::new(types, budget).needs_name(id, position, &value, 0).unwrap_or(true)
}

/// The number of a type's fields or branches.
fn part_count(of: &Type) -> usize {
    if let Kind::Record(record) = &of.kind { record.fields.len() } else { branches_of(of).len() }
}

fn branches_of(of: &Type) -> &[TypeId] {
    if let Kind::Union(branches) = &of.kind { branches } else { &[] }
}

/// The steps for a value without its parts.
fn weight(value: &Json) -> u64 {
    let length = if let Json::String(text) | Json::Number(text) = value { text.len() } else { 0 };
    1 + (length / BYTES_PER_STEP) as u64
}

fn total_weight(value: &Json) -> u64 {
    let items = value.as_array().unwrap_or_default().iter().map(total_weight);
    let members = value.as_object().unwrap_or_default().iter();
    let members = members.map(|(name, value)| (name.len() / BYTES_PER_STEP) as u64 + total_weight(value));
    weight(value) + items.chain(members).sum::<u64>()
}

/// How a value is written.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    /// In either form.
    Readable,
    /// Inside the name of a union's branch, so the string of a decimal is its bytes.
    Wrapped,
    /// As the default of a field, which has no wrapped unions, and may have unknown fields.
    Default,
}

/// How closely a value matches a branch of a union. The best match that encodes is used.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Match {
    /// The value names the branch, and would be ambiguous without that name.
    Required,
    /// The decoder prints values of the branch in this way.
    Exact,
    /// The value names the branch.
    Wrapped,
    Converted,
    /// A double may lose digits.
    Approximate,
    /// A float may lose more digits.
    Rounded,
}

impl Match {
    const fn is_named(self) -> bool {
        matches!(self, Self::Required | Self::Wrapped)
    }
}

/// A match, and the position of its branch.
type Candidate = (Match, usize);

/// The branch that a value is encoded with.
#[derive(Clone, Copy)]
struct Choice {
    candidate: Candidate,
    /// Whether a later branch matches as closely.
    is_tied: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Severity {
    /// The value is of another JSON type.
    WrongType,
    Invalid,
    /// The value fits several branches of a union, so no other branch of an enclosing union is tried.
    Ambiguous,
    /// A limit is exceeded, so no other branch is tried.
    Fatal,
}

#[derive(Clone)]
struct Failure {
    severity: Severity,
    path: Path,
    cause: String,
}

impl Failure {
    fn new(severity: Severity, cause: String) -> Self {
        Self { severity, path: Path::default(), cause }
    }

    fn into_error(self) -> PayloadError {
        PayloadError(self.path.message(self.cause))
    }

    fn within(mut self, prepend: impl FnOnce(&mut Path)) -> Self {
        prepend(&mut self.path);
        self
    }
}

impl From<BudgetExceeded> for Failure {
    fn from(error: BudgetExceeded) -> Self {
        Self::new(Severity::Fatal, format!("the value is too complex: {error}"))
    }
}

fn invalid(value: &Json, predicate: impl AsRef<str>) -> Failure {
    Failure::new(Severity::Invalid, format!("{} {}", describe(value), predicate.as_ref()))
}

fn wrong_type(expected: &str, value: &Json) -> Failure {
    Failure::new(Severity::WrongType, format!("expected {expected}, but found {}", describe(value)))
}

fn name_of(expected: &Type) -> String {
    expected.logical.map_or_else(|| excerpt(&expected.label()), |logical| format!("'{logical}'"))
}

struct Encoder<'a> {
    types: &'a Types,
    out: Vec<u8>,
    /// The outcome for each union and object or array. Without it, nested unions take exponential time.
    choices: BTreeMap<(TypeId, *const Json), Result<Choice, Failure>>,
    budget: &'a mut Budget,
}

impl<'a> Encoder<'a> {
    const fn new(types: &'a Types, budget: &'a mut Budget) -> Self {
        Self { types, out: Vec::new(), choices: BTreeMap::new(), budget }
    }

    fn value(&mut self, id: TypeId, value: &'a Json, form: Form, depth: usize) -> Result<(), Failure> {
        self.budget.spend(weight(value))?;
        let expected = &self.types[id];
        let inner_form = if form == Form::Default { form } else { Form::Readable };
        match (&expected.kind, value) {
            (Kind::Union(_), _) => _ = self.union(id, value, form, depth)?,
            (Kind::Array(_) | Kind::Map(_) | Kind::Record(_), Json::Array(_) | Json::Object(_))
                if DEPTH_MAX <= depth =>
            {
                let cause = format!("the nesting exceeds the limit of {DEPTH_MAX} levels");
                return Err(Failure::new(Severity::Fatal, cause));
            }
            (Kind::Array(item), Json::Array(items)) => {
                self.start_block(items.len());
                for (index, value) in items.iter().enumerate() {
                    self.value(*item, value, inner_form, depth + 1)
                        .map_err(|failure| failure.within(|path| path.prepend_index(index)))?;
                }
                self.out.push(0);
            }
            (Kind::Map(item), Json::Object(members)) => {
                self.start_block(members.len());
                for (key, value) in members {
                    self.budget.spend((key.len() / BYTES_PER_STEP) as u64)?;
                    self.with_length(key.as_bytes());
                    self.value(*item, value, inner_form, depth + 1)
                        .map_err(|failure| failure.within(|path| path.prepend_name(key)))?;
                }
                self.out.push(0);
            }
            (Kind::Record(record), Json::Object(members)) => {
                self.record(expected, record, members, inner_form, depth + 1)?;
            }
            _ => self.scalar(expected, value, form)?,
        }
        if OUTPUT_BYTES_MAX < self.out.len() {
            let cause = format!("the payload exceeds the limit of {OUTPUT_BYTES_MAX} bytes");
            return Err(Failure::new(Severity::Fatal, cause));
        }
        Ok(())
    }

    fn scalar(&mut self, expected: &Type, value: &Json, form: Form) -> Result<(), Failure> {
        let out_of_range = || invalid(value, format!("is out of range for {}", name_of(expected)));
        let non_finite = value.as_str().and_then(parse_non_finite);
        match (&expected.kind, value) {
            (Kind::Null, Json::Null) => {}
            (Kind::Boolean, Json::Bool(value)) => self.out.push(u8::from(*value)),
            (Kind::Int | Kind::Long, _) => {
                let is_in_range =
                    |number: &i64| matches!(expected.kind, Kind::Long) || i32::try_from(*number).is_ok();
                self.long(integer(expected, value)?.filter(is_in_range).ok_or_else(out_of_range)?);
            }
            (Kind::Float, Json::Number(digits)) => {
                let number = digits.parse().ok().filter(|number: &f32| number.is_finite());
                self.out.extend(number.ok_or_else(out_of_range)?.to_le_bytes());
            }
            (Kind::Double, Json::Number(digits)) => {
                let number = digits.parse().ok().filter(|number: &f64| number.is_finite());
                self.out.extend(number.ok_or_else(out_of_range)?.to_le_bytes());
            }
            (Kind::Float, Json::String(name)) if non_finite.is_some() => {
                self.out.extend(name.parse().unwrap_or(f32::NAN).to_le_bytes());
            }
            (Kind::Double, _) if non_finite.is_some() => {
                self.out.extend(non_finite.unwrap_or_default().to_le_bytes());
            }
            (Kind::String, Json::String(text)) => self.with_length(text.as_bytes()),
            (Kind::Bytes, _) => self.with_length(&bytes(expected, value, form)?),
            (Kind::Fixed(size), _) => {
                let bytes = bytes(expected, value, form)?;
                if bytes.len() != *size {
                    let length = bytes.len();
                    return Err(invalid(
                        value,
                        format!("has {length} bytes, but {} has {size}", name_of(expected)),
                    ));
                }
                self.out.extend(bytes);
            }
            (Kind::Enum(enumeration), Json::String(symbol)) => {
                let unknown = || invalid(value, format!("is not a symbol of {}", name_of(expected)));
                self.count(*enumeration.positions.get(symbol).ok_or_else(unknown)?);
            }
            _ => return Err(wrong_type(&name_of(expected), value)),
        }
        Ok(())
    }

    fn record(
        &mut self,
        expected: &Type,
        record: &'a Record,
        members: &'a [(String, Json)],
        form: Form,
        depth: usize,
    ) -> Result<(), Failure> {
        let failure =
            |name: &str, cause| Failure::new(Severity::Invalid, cause).within(|path| path.prepend_name(name));
        let mut given = BTreeMap::new();
        for (name, value) in members {
            self.budget.spend(1)?;
            match record.positions.get(name) {
                Some(position) => drop(given.insert(*position, value)),
                None if form == Form::Default => {}
                None => return Err(failure(name, format!("{} has no such field", name_of(expected)))),
            }
        }
        for (position, field) in record.fields.iter().enumerate() {
            let (value, form) = match (given.get(&position), &field.default) {
                (Some(value), _) => (*value, form),
                (None, Some(default)) => (default, Form::Default),
                (None, None) => {
                    return Err(failure(&field.name, "it is missing, and has no default".to_owned()));
                }
            };
            self.value(field.type_id, value, form, depth).map_err(|mut failure| {
                if !given.contains_key(&position) && failure.severity != Severity::Fatal {
                    failure = Failure::new(
                        Severity::Invalid,
                        "it is missing, and its default is invalid".to_owned(),
                    );
                }
                failure.within(|path| path.prepend_name(&field.name))
            })?;
        }
        Ok(())
    }

    fn union(&mut self, id: TypeId, value: &'a Json, form: Form, depth: usize) -> Result<Choice, Failure> {
        let key = (id, std::ptr::from_ref(value));
        if let Some(known) = self.choices.get(&key) {
            let choice = known.clone()?;
            return self.branch(id, choice.candidate, value, form, depth).map(|()| choice);
        }
        let outcome = self.choose(id, value, form, depth);
        if matches!(value, Json::Array(_) | Json::Object(_)) {
            self.choices.insert(key, outcome.clone());
        }
        outcome
    }

    fn branches(&self, id: TypeId) -> &'a [TypeId] {
        branches_of(&self.types[id])
    }

    fn branch_type(&self, id: TypeId, position: usize) -> &'a Type {
        &self.types[self.branches(id)[position]]
    }

    /// Whether a value alone does not lead to this branch, and to no other.
    fn needs_name(
        &mut self,
        id: TypeId,
        position: usize,
        value: &'a Json,
        depth: usize,
    ) -> Result<bool, Failure> {
        let start = self.out.len();
        let outcome = self.union(id, value, Form::Readable, depth);
        self.out.truncate(start);
        match outcome {
            Ok(Choice { candidate: (closeness, chosen), is_tied }) => {
                Ok(is_tied || closeness.is_named() || chosen != position)
            }
            Err(failure) if failure.severity == Severity::Fatal => Err(failure),
            Err(_) => Ok(true),
        }
    }

    /// The ways to read a value as a branch, the best first.
    fn candidates(
        &mut self,
        id: TypeId,
        value: &'a Json,
        form: Form,
        depth: usize,
    ) -> Result<Vec<Candidate>, Failure> {
        let types: Vec<_> =
            (0..self.branches(id).len()).map(|position| self.branch_type(id, position)).collect();
        self.budget.spend(types.len() as u64)?;
        let closeness =
            |branch| if form == Form::Default { Match::Exact } else { plain_match(branch, value) };
        let mut candidates: Vec<Candidate> = types.iter().copied().map(closeness).zip(0..).collect();
        if form != Form::Default
            && let Some([(label, inner)]) = value.as_object()
        {
            // A map or a record can have the same member, and takes precedence unless the name is needed.
            let has_rival = types.iter().any(|it| matches!(it.kind, Kind::Map(_)) || part_count(it) == 1);
            for position in labelled(&types, label) {
                let is_required = has_rival && self.needs_name(id, position, inner, depth)?;
                candidates.push((if is_required { Match::Required } else { Match::Wrapped }, position));
            }
        }
        candidates.sort_unstable();
        Ok(candidates)
    }

    /// Encodes the value with the best branch. The error is that of the branch that came furthest.
    fn choose(&mut self, id: TypeId, value: &'a Json, form: Form, depth: usize) -> Result<Choice, Failure> {
        let (candidates, start) = (self.candidates(id, value, form, depth)?, self.out.len());
        let mut best: Option<((bool, usize, Severity), Failure)> = None;
        for (at, &candidate) in candidates.iter().enumerate() {
            let Err(failure) = self.branch(id, candidate, value, form, depth) else {
                let later: &[Candidate] = if form == Form::Default { &[] } else { &candidates[at + 1..] };
                return match self.rival(id, candidate, later, value, depth)? {
                    Some(rival) if value.as_object().is_some() => {
                        Err(self.ambiguous(id, [candidate.1, rival]))
                    }
                    rival => Ok(Choice { candidate, is_tied: rival.is_some() }),
                };
            };
            if Severity::Ambiguous <= failure.severity {
                return Err(failure);
            }
            self.out.truncate(start);
            let progress = (candidate.0.is_named(), failure.path.depth(), failure.severity);
            if best.as_ref().map_or((false, 0, Severity::WrongType), |(progress, _)| *progress) < progress {
                best = Some((progress, failure));
            }
        }
        Err(best.map_or_else(|| self.no_branch(self.branches(id), value), |(_, failure)| failure))
    }

    /// The position of another branch that an object fits too, or that prints any other value in the same way.
    fn rival(
        &mut self,
        id: TypeId,
        (chosen, _): Candidate,
        later: &[Candidate],
        value: &'a Json,
        depth: usize,
    ) -> Result<Option<usize>, Failure> {
        let end = self.out.len();
        for &(closeness, position) in later {
            let branch = self.branch_type(id, position);
            let competes = if value.as_object().is_some() {
                closeness.is_named() == chosen.is_named()
            } else {
                closeness == chosen && !is_respelled(branch, value)
            };
            if !competes || matches!(branch.kind, Kind::Null) {
                continue;
            }
            let outcome = self.branch(id, (closeness, position), value, Form::Readable, depth);
            self.out.truncate(end);
            match outcome {
                Ok(()) => return Ok(Some(position)),
                Err(failure) if Severity::Ambiguous <= failure.severity => return Err(failure),
                Err(_) => {}
            }
        }
        Ok(None)
    }

    fn ambiguous(&self, id: TypeId, positions: [usize; 2]) -> Failure {
        let [first, second] = positions.map(|position| shorten(&self.branch_type(id, position).label()));
        let cause = format!(
            "the object fits both '{first}' and '{second}'; name its type, as in {{\"{second}\": {{...}}}}"
        );
        Failure::new(Severity::Ambiguous, cause)
    }

    fn no_branch(&self, branches: &[TypeId], value: &Json) -> Failure {
        let mut labels: Vec<_> =
            branches.iter().take(LABELS_MAX).map(|id| name_of(&self.types[*id])).collect();
        labels.extend((LABELS_MAX < branches.len()).then(|| "...".to_owned()));
        wrong_type(&format!("one of [{}]", labels.join(", ")), value)
    }

    fn branch(
        &mut self,
        id: TypeId,
        (closeness, position): Candidate,
        value: &'a Json,
        form: Form,
        depth: usize,
    ) -> Result<(), Failure> {
        self.count(position);
        let branch = self.branches(id)[position];
        match value.as_object() {
            Some([(_, inner)]) if closeness.is_named() => self.value(branch, inner, Form::Wrapped, depth),
            _ => self.value(branch, value, form, depth),
        }
    }

    fn long(&mut self, number: i64) {
        prost::encoding::encode_varint(((number << 1) ^ (number >> 63)).cast_unsigned(), &mut self.out);
    }

    fn count(&mut self, count: usize) {
        self.long((count as u64).cast_signed());
    }

    fn start_block(&mut self, count: usize) {
        if 0 < count {
            self.count(count);
        }
    }

    fn with_length(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.out.extend(bytes);
    }
}

/// The positions of the branches with a full name, or else of those with this simple name.
fn labelled(branches: &[&Type], label: &str) -> Vec<usize> {
    let (space, simple) = label.rsplit_once('.').unwrap_or(("", label));
    let is_exact = |branch: &&Type| match branch.name() {
        Some(name) => name.simple == simple && *name.space == *space,
        None => branch.kind.keyword() == label,
    };
    let has_simple_name =
        |position: &usize| branches[*position].name().is_some_and(|name| name.simple == label);
    match branches.iter().position(is_exact) {
        Some(position) => vec![position],
        None => (0..branches.len()).filter(has_simple_name).collect(),
    }
}

/// Whether a string is a time or a UUID that the decoder would print differently.
fn is_respelled(branch: &Type, value: &Json) -> bool {
    let Json::String(text) = value else { return false };
    match branch.logical {
        Some(Logical::Time(time)) => time.parse(text).and_then(|it| time.to_text(it)).as_ref() != Some(text),
        Some(Logical::Uuid) => text.bytes().any(|byte| byte.is_ascii_uppercase()),
        Some(Logical::Decimal(_)) | None => false,
    }
}

fn plain_match(branch: &Type, value: &Json) -> Match {
    let is_exact = match (&branch.kind, branch.logical, value) {
        (_, Some(Logical::Decimal(decimal)), Json::Number(digits)) => {
            digits.split_once('.').map_or(0, |(_, fraction)| fraction.len()) == decimal.scale
        }
        (_, Some(Logical::Decimal(_)), _)
        | (_, Some(Logical::Time(_)), Json::Number(_))
        | (_, Some(Logical::Uuid), Json::Object(_))
        | (Kind::Float | Kind::Double, _, Json::String(_)) => false,
        (Kind::Int | Kind::Long, _, Json::Number(digits)) => is_integer(digits),
        (Kind::Float, _, Json::Number(digits)) => {
            let is_exact = digits.parse::<f32>().is_ok_and(|number| format!("{number:?}") == *digits);
            return if is_exact { Match::Exact } else { Match::Rounded };
        }
        (Kind::Double, _, Json::Number(digits)) => {
            let is_exact = digits.parse::<f64>().is_ok_and(|number| format!("{number:?}") == *digits);
            return if is_exact { Match::Exact } else { Match::Approximate };
        }
        (Kind::Record(record), _, Json::Object(members)) => record.fields.len() == members.len(),
        _ => true,
    };
    if is_exact { Match::Exact } else { Match::Converted }
}

/// `None` if the number is out of range.
fn integer(expected: &Type, value: &Json) -> Result<Option<i64>, Failure> {
    match (value, expected.logical) {
        (Json::Number(digits), _) if is_integer(digits) => Ok(digits.parse().ok()),
        (Json::Number(digits), _) => {
            let integer =
                Unscaled::parse(digits, 0).map_err(|_| invalid(value, "is not an integer of 64 bits"))?;
            Ok(integer.to_text(0).parse().ok())
        }
        (Json::String(text), Some(Logical::Time(time))) => time.parse(text).map(Some).ok_or_else(|| {
            let example = time.to_text(0).unwrap_or_default();
            invalid(
                value,
                format!("is not a {}; write it like '{example}', or as a number", name_of(expected)),
            )
        }),
        _ => Err(wrong_type(&name_of(expected), value)),
    }
}

/// The content of a `bytes` or fixed value.
fn bytes(expected: &Type, value: &Json, form: Form) -> Result<Vec<u8>, Failure> {
    if let Some(Logical::Decimal(decimal)) = expected.logical
        && let Some(unscaled) = unscaled(decimal, value, form)?
    {
        return Ok(unscaled.to_bytes(if let Kind::Fixed(size) = expected.kind { size } else { 1 }));
    }
    let text = match (expected.logical, value, value.as_object()) {
        (Some(_), _, Some([(name, Json::String(text))])) if name == RAW_BYTES => text,
        (Some(Logical::Uuid), Json::String(text), _)
            if form == Form::Readable || text.chars().count() != 16 =>
        {
            let not_uuid = |()| invalid(value, format!("is not a UUID; write it like '{}'", Guid([0; 16])));
            return text.parse().map(|Guid(uuid)| uuid.to_vec()).map_err(not_uuid);
        }
        (_, Json::String(text), _) => text,
        _ => return Err(wrong_type(&name_of(expected), value)),
    };
    let bytes: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
    let bytes = bytes.map_err(|_| {
        invalid(value, "is not bytes; write each byte as a character from \\u0000 to \\u00FF")
    })?;
    let is_named =
        |(name, json): &(String, Json)| name == "logicalType" && json.as_str() == Some("big-decimal");
    if form == Form::Readable && expected.properties.iter().any(is_named) && big_decimal(&bytes).is_none() {
        return Err(invalid(
            value,
            "is not a 'big-decimal'; write the bytes of its unscaled value and its scale",
        ));
    }
    Ok(bytes)
}

/// `None` if the value is not the digits of a decimal.
fn unscaled(decimal: Decimal, value: &Json, form: Form) -> Result<Option<Unscaled>, Failure> {
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let (digits, precision) = match (value, value.as_object()) {
        (Json::Number(digits), _) => (digits, decimal.precision),
        (_, Some([(name, Json::Number(digits))])) if name == OVERSIZED_DECIMAL => (digits, usize::MAX),
        (Json::String(text), _) if form == Form::Readable => {
            let parts = text.strip_prefix('-').unwrap_or(text).split_once('.');
            if !parts.is_some_and(|(whole, fraction)| is_digits(whole) && is_digits(fraction)) {
                let remedy =
                    format!("write a number without quotes, or its bytes as {{\"{RAW_BYTES}\": \"...\"}}");
                return Err(invalid(value, format!("is not a {}; {remedy}", Logical::Decimal(decimal))));
            }
            (text, decimal.precision)
        }
        _ => return Ok(None),
    };
    let unscaled = Unscaled::parse(digits, decimal.scale).map_err(|predicate| invalid(value, predicate))?;
    if precision < unscaled.precision() {
        return Err(invalid(value, format!("has too many digits for {}", Logical::Decimal(decimal))));
    }
    Ok(Some(unscaled))
}
