//! Checks a payload against a schema.
//!
//! The `jsonschema` crate checks the keywords that have no subschemas. It has no budget, and its errors for nested
//! unions can take exponential time and memory, so the subschemas are applied here, one step at a time.

use std::collections::{HashMap, HashSet};
use std::ptr;

use jsonschema::Draft;
use serde_json::{Map, Value, json};

use super::graph::{Assertions, Contains, Graph, Id, Node, text_steps};
use super::pattern::{Match, PatternId};
use super::selector::Selector;
use super::stack::with_large_stack;
use super::values::{self, Types};
use crate::error::PayloadError;
use crate::limits::{Budget, BudgetExceeded, DEPTH_MAX};
use crate::text;

/// The subschemas that may be applied inside each other.
const NESTING_MAX: usize = 6 * DEPTH_MAX;
/// The nesting that fits the caller's stack. A deeper walk starts again on a larger one.
const SHALLOW_NESTING_MAX: usize = 64;
/// The steps for starting again.
const RESTART_STEPS: u64 = 1_000;
/// The results that are remembered for the targets of references.
const RESULTS_MAX: usize = 50_000;
/// The further steps for a large schema, which may apply all its subschemas to each value, and for patterns, which may
/// read a text again from each position.
const SCHEMA_STEPS_MAX: u64 = 2_000_000;

pub(super) fn validate(graph: &Graph, payload: &Value, budget: &mut Budget) -> Result<(), PayloadError> {
    if DEPTH_MAX < depth(payload) {
        return Err(PayloadError(format!("the payload's nesting exceeds the limit of {DEPTH_MAX} levels")));
    }
    let schema_steps = if graph.patterns.is_empty() { graph.steps } else { SCHEMA_STEPS_MAX };
    budget.grant(size_steps(payload).saturating_mul(schema_steps).min(SCHEMA_STEPS_MAX));
    let walk = |budget: &mut Budget, nesting_left| {
        Walk { graph, budget, nesting_left, results: HashMap::new() }.apply(graph.root, payload, None)
    };
    let report = |stop| describe(graph, payload, stop);
    match walk(budget, SHALLOW_NESTING_MAX) {
        Err(Stop::Nesting) => {
            budget.spend(RESTART_STEPS)?;
            with_large_stack(|| walk(budget, NESTING_MAX).map_err(report))
                .unwrap_or_else(|| Err(report(Stop::Nesting)))
        }
        result => result.map_err(report),
    }
}

/// Why a value does not match a subschema.
#[derive(Clone, Copy)]
enum Cause {
    Type(Types),
    Assertion(Id),
    Pattern(PatternId),
    PropertyName,
    RepeatedItem,
    Contains(Contains),
    NoAlternative(&'static str),
    SeveralAlternatives,
    Not,
}

/// Why a walk ends early. Values are identified by address, so that their paths cost nothing until they are reported.
#[derive(Clone, Copy)]
enum Stop {
    Mismatch(*const Value, Cause),
    Budget(BudgetExceeded),
    Nesting,
    Backtracking(*const Value, PatternId),
}

impl From<BudgetExceeded> for Stop {
    fn from(error: BudgetExceeded) -> Self {
        Self::Budget(error)
    }
}

/// For each member or item of a value, whether a subschema has evaluated it. `None` if no keyword needs to know.
type Evaluated<'e> = Option<&'e mut [bool]>;

struct Walk<'a> {
    graph: &'a Graph,
    budget: &'a mut Budget,
    nesting_left: usize,
    results: HashMap<(Id, *const Value), Result<(), Stop>>,
}

impl Walk<'_> {
    fn apply(&mut self, id: Id, value: &Value, evaluated: Evaluated<'_>) -> Result<(), Stop> {
        self.budget.spend(1)?;
        let node = &self.graph[id];
        if !node.types.overlaps(Types::of(value)) {
            return Err(Stop::Mismatch(value, Cause::Type(node.types)));
        }
        if self.nesting_left == 0 {
            return Err(Stop::Nesting);
        }
        let key = (node.is_target && evaluated.is_none()).then_some((id, ptr::from_ref(value)));
        if let Some(result) = key.and_then(|key| self.recall(key)) {
            return result;
        }
        self.nesting_left -= 1;
        let result = self.apply_keywords(id, value, evaluated);
        self.nesting_left += 1;
        if let Some(key) = key {
            self.results.insert(key, result);
        }
        result
    }

    /// The known result for a subschema and a value. A subschema that leads back to itself adds no constraint.
    fn recall(&mut self, key: (Id, *const Value)) -> Option<Result<(), Stop>> {
        if RESULTS_MAX <= self.results.len() {
            self.results.clear();
        }
        let known = self.results.get(&key).copied();
        if known.is_none() {
            self.results.insert(key, Ok(()));
        }
        known
    }

    /// Applies a subschema that may fail. It evaluates members only if it matches.
    fn attempt(&mut self, id: Id, value: &Value, evaluated: Evaluated<'_>) -> Result<Option<Stop>, Stop> {
        let mut own = evaluated.as_deref().map(|evaluated| self.flags(evaluated.len())).transpose()?;
        match self.apply(id, value, own.as_deref_mut()) {
            Ok(()) => {
                for (flag, own) in evaluated.into_iter().flatten().zip(own.into_iter().flatten()) {
                    *flag |= own;
                }
                Ok(None)
            }
            Err(mismatch @ Stop::Mismatch(..)) => Ok(Some(mismatch)),
            Err(stop) => Err(stop),
        }
    }

    fn flags(&mut self, count: usize) -> Result<Vec<bool>, Stop> {
        self.budget.spend(text_steps(count))?;
        Ok(vec![false; count])
    }

    fn apply_keywords(&mut self, id: Id, value: &Value, mut outer: Evaluated<'_>) -> Result<(), Stop> {
        let node = &self.graph[id];
        self.check_assertions(id, value)?;
        let unevaluated = match value {
            Value::Object(members) => node.unevaluated_properties.map(|rest| (rest, members.len())),
            Value::Array(items) => node.unevaluated_items.map(|rest| (rest, items.len())),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => None,
        };
        let mut own = unevaluated.map(|(_, count)| self.flags(count)).transpose()?;
        let mut evaluated = own.as_deref_mut().or(outer.as_deref_mut());
        if let Value::Object(members) = value {
            self.apply_to_object(node, value, members, evaluated.as_deref_mut())?;
        } else if let Value::Array(items) = value {
            self.apply_to_array(node, value, items, evaluated.as_deref_mut())?;
        }
        self.apply_combinators(node, value, evaluated)?;
        if let (Some((rest, _)), Some(own)) = (unevaluated, own) {
            for (child, _) in children(value).zip(own).filter(|(_, is_evaluated)| !is_evaluated) {
                self.apply(rest, child, None)?;
            }
            outer.unwrap_or_default().fill(true);
        }
        Ok(())
    }

    fn check_assertions(&mut self, id: Id, value: &Value) -> Result<(), Stop> {
        let node = &self.graph[id];
        if let Some(assertions) = node.assertions.get_or_init(|| compile(node)) {
            self.budget.spend(assertions.steps + value.as_str().map_or(0, |text| text_steps(text.len())))?;
            if !assertions.validator.as_ref().is_ok_and(|validator| validator.is_valid(value)) {
                return Err(Stop::Mismatch(value, Cause::Assertion(id)));
            }
        }
        // The crate's hash ignores the nesting of arrays, so its check of `uniqueItems` can take quadratic time.
        if let Some(items) = value.as_array().filter(|_| node.has_unique_items) {
            self.budget.spend(4 * size_steps(value))?;
            if items.iter().map(values::key).collect::<HashSet<_>>().len() < items.len() {
                return Err(Stop::Mismatch(value, Cause::RepeatedItem));
            }
        }
        if let (Some(pattern), Value::String(text)) = (node.pattern, value)
            && self.search(pattern, text, value)? == Match::No
        {
            return Err(Stop::Mismatch(value, Cause::Pattern(pattern)));
        }
        Ok(())
    }

    fn search(&mut self, pattern: PatternId, text: &str, value: &Value) -> Result<Match, Stop> {
        match self.graph.patterns.search(pattern, text, self.budget)? {
            Match::Abandoned => Err(Stop::Backtracking(value, pattern)),
            found @ (Match::Yes | Match::No | Match::Unusable) => Ok(found),
        }
    }

    fn apply_to_object(
        &mut self,
        node: &Node,
        object: &Value,
        members: &Map<String, Value>,
        mut evaluated: Evaluated<'_>,
    ) -> Result<(), Stop> {
        if !node.described_types().overlaps(Types::OBJECT) {
            return Ok(());
        }
        for (at, (name, member)) in members.iter().enumerate() {
            self.budget.spend(text_steps(name.len()))?;
            let mut is_covered = false;
            if let Some(schema) = node.properties.get(name) {
                self.apply(*schema, member, None)?;
                is_covered = true;
            }
            for (pattern, schema) in &node.pattern_properties {
                let found = self.search(*pattern, name, member)?;
                if found == Match::Yes {
                    self.apply(*schema, member, None)?;
                }
                is_covered |= found != Match::No;
            }
            if let Some(schema) = node.additional_properties.filter(|_| !is_covered) {
                self.apply(schema, member, None)?;
                is_covered = true;
            }
            mark(&mut evaluated, at, is_covered);
            if let Some(schema) = node.property_names {
                self.check_name(schema, name, member)?;
            }
            if let Some(schema) = node.dependent_schemas.get(name) {
                self.apply(*schema, object, evaluated.as_deref_mut())?;
            }
        }
        Ok(())
    }

    fn check_name(&mut self, schema: Id, name: &str, member: &Value) -> Result<(), Stop> {
        // The name's address is temporary, so no result for it may be remembered or reported.
        let mut walk = Walk {
            graph: self.graph,
            budget: self.budget,
            nesting_left: self.nesting_left,
            results: HashMap::new(),
        };
        walk.apply(schema, &name.into(), None).map_err(|stop| match stop {
            Stop::Mismatch(..) => Stop::Mismatch(member, Cause::PropertyName),
            Stop::Backtracking(_, pattern) => Stop::Backtracking(member, pattern),
            Stop::Budget(_) | Stop::Nesting => stop,
        })
    }

    fn apply_to_array(
        &mut self,
        node: &Node,
        array: &Value,
        items: &[Value],
        mut evaluated: Evaluated<'_>,
    ) -> Result<(), Stop> {
        for (at, item) in items.iter().enumerate() {
            let Some(schema) = node.prefix_items.get(at).copied().or(node.items) else { break };
            self.apply(schema, item, None)?;
            mark(&mut evaluated, at, true);
        }
        let Some(contains) = node.contains else { return Ok(()) };
        let mut count = 0;
        for (at, item) in items.iter().enumerate() {
            let is_match = self.attempt(contains.schema, item, None)?.is_none();
            mark(&mut evaluated, at, is_match);
            count += u64::from(is_match);
        }
        if count < contains.min || contains.max < count {
            return Err(Stop::Mismatch(array, Cause::Contains(contains)));
        }
        Ok(())
    }

    fn apply_combinators(
        &mut self,
        node: &Node,
        value: &Value,
        mut evaluated: Evaluated<'_>,
    ) -> Result<(), Stop> {
        for schema in &node.all_of {
            self.apply(*schema, value, evaluated.as_deref_mut())?;
        }
        let unions = [("anyOf", &node.any_of), ("oneOf", &node.one_of)].into_iter().zip(&node.selectors);
        for ((keyword, all), selector) in unions.filter(|((_, all), _)| !all.is_empty()) {
            let selector = selector.get_or_init(|| Selector::new(self.graph, all).map(Box::new));
            let selected = self.select(selector.as_deref(), value)?;
            self.apply_union(keyword, selected.as_ref().unwrap_or(all), value, evaluated.as_deref_mut())?;
        }
        if let Some(schema) = node.not
            && self.attempt(schema, value, None)?.is_none()
        {
            return Err(Stop::Mismatch(value, Cause::Not));
        }
        let Some(condition) = node.condition else { return Ok(()) };
        let is_met = self.attempt(condition.test, value, evaluated.as_deref_mut())?.is_none();
        self.apply(if is_met { condition.then } else { condition.otherwise }, value, evaluated)
    }

    /// The alternatives that a value can match, unless it can match all.
    fn select(&mut self, selector: Option<&Selector>, value: &Value) -> Result<Option<Vec<Id>>, Stop> {
        let Some((selector, tag)) = selector.and_then(|it| Some((it, it.tag(value)?))) else {
            return Ok(None);
        };
        let candidates = selector.candidates(tag);
        self.budget.spend(size_steps(tag) + text_steps(candidates.len()))?;
        Ok(Some(candidates))
    }

    fn apply_union(
        &mut self,
        keyword: &'static str,
        alternatives: &[Id],
        value: &Value,
        mut evaluated: Evaluated<'_>,
    ) -> Result<(), Stop> {
        let (mut matches, mut candidates, mut last) = (0, 0, None);
        for schema in alternatives {
            match self.attempt(*schema, value, evaluated.as_deref_mut())? {
                None if keyword == "anyOf" && evaluated.is_none() => return Ok(()),
                None => matches += 1,
                Some(Stop::Mismatch(at, Cause::Type(_))) if ptr::eq(at, value) => {}
                mismatch => (candidates, last) = (candidates + 1, mismatch),
            }
        }
        match matches {
            // If only one alternative has the value's type, its mismatch is the more useful one.
            0 => Err(last
                .filter(|_| candidates == 1)
                .unwrap_or(Stop::Mismatch(value, Cause::NoAlternative(keyword)))),
            2.. if keyword == "oneOf" => Err(Stop::Mismatch(value, Cause::SeveralAlternatives)),
            _ => Ok(()),
        }
    }
}

fn mark(evaluated: &mut Evaluated<'_>, at: usize, is_evaluated: bool) {
    if let Some(flag) = evaluated.as_deref_mut().and_then(|flags| flags.get_mut(at)) {
        *flag |= is_evaluated;
    }
}

/// Compiles a node's keywords that have no subschemas, if it has any.
fn compile(node: &Node) -> Option<Box<Assertions>> {
    let values = node.values.as_ref().map(|keys| {
        keys.iter().map(|key| serde_json::from_str(key).unwrap_or_default()).collect::<Vec<Value>>()
    });
    // Strings are looked up in a set, and other values may be compared one by one.
    let compared = values.iter().filter(|values| !values.iter().all(Value::is_string)).flatten();
    let names = node.dependent_required.iter().flat_map(|(name, names)| names.iter().chain([name]));
    let steps = compared.map(size_steps).sum::<u64>() / 16
        + names.chain(&node.required).map(|name| text_steps(name.len())).sum::<u64>();
    let others = [
        ("enum", values.map(Value::from)),
        ("multipleOf", node.multiple_of.clone().map(Value::from)),
        // Checking the format `regex` would compile a payload's text.
        ("format", node.format.clone().filter(|format| format != "regex").map(Value::from)),
        ("required", (!node.required.is_empty()).then(|| json!(node.required))),
        ("dependencies", (!node.dependent_required.is_empty()).then(|| json!(node.dependent_required))),
    ];
    let bounds = node.bounds.iter().map(|(bound, limit)| (bound.keyword, Some(limit.clone().into())));
    let keywords: Map<_, _> =
        bounds.chain(others).filter_map(|(keyword, value)| Some((keyword.to_owned(), value?))).collect();
    (!keywords.is_empty()).then(|| {
        let validator = jsonschema::options().offline().with_draft(Draft::Draft7).build(&keywords.into());
        Box::new(Assertions { validator: validator.map_err(|error| error.to_string()), steps })
    })
}

fn children(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_object().into_iter().flat_map(Map::values).chain(value.as_array().into_iter().flatten())
}

fn depth(value: &Value) -> usize {
    usize::from(value.is_object() || value.is_array()) + children(value).map(depth).max().unwrap_or(0)
}

/// The steps for reading a whole value.
fn size_steps(value: &Value) -> u64 {
    let names = value.as_object().into_iter().flat_map(Map::keys).map(String::len).sum::<usize>();
    text_steps(names + value.as_str().map_or(0, str::len)) + children(value).map(size_steps).sum::<u64>()
}

/// The value at an address, and its path, such as `.lines[0].price`.
fn locate(value: &Value, address: *const Value) -> Option<(&Value, String)> {
    if ptr::eq(value, address) {
        return Some((value, String::new()));
    }
    let (at, (found, rest)) =
        children(value).enumerate().find_map(|(at, child)| Some((at, locate(child, address)?)))?;
    Some(match value.as_object().and_then(|members| members.keys().nth(at)) {
        Some(name) => (found, format!(".{}{rest}", text::field(name))),
        None => (found, format!("[{at}]{rest}")),
    })
}

fn describe(graph: &Graph, payload: &Value, stop: Stop) -> PayloadError {
    let pattern = |id| text::excerpt(graph.patterns.text(id));
    let at = |address, describe: &dyn Fn(&Value) -> String| {
        let (value, path) = locate(payload, address).unwrap_or((payload, String::new()));
        let (field, cause) = (path.strip_prefix('.').unwrap_or(&path), describe(value));
        PayloadError(if field.is_empty() { cause } else { format!("field {field}: {cause}") })
    };
    match stop {
        Stop::Budget(error) => error.into(),
        Stop::Nesting => PayloadError(format!(
            "the payload is too complex: it needs more than the limit of {NESTING_MAX} nested subschemas"
        )),
        Stop::Backtracking(address, id) => at(address, &|_| {
            format!(
                "the pattern {} is too complex: it exceeds the limit on backtracking; simplify it",
                pattern(id)
            )
        }),
        Stop::Mismatch(address, cause) => at(address, &|value| match cause {
            Cause::Type(Types::NONE) => "the schema does not allow it".to_owned(),
            Cause::Type(types) => {
                format!("expected {}, but found {}", types.describe(), Types::of(value).describe())
            }
            Cause::Assertion(id) => text::shorten(&failed_assertion(&graph[id], value).unwrap_or_default()),
            Cause::Pattern(id) => format!("the value does not match the pattern {}", pattern(id)),
            Cause::RepeatedItem => "the items must be unique".to_owned(),
            Cause::PropertyName => "the name does not match propertyNames".to_owned(),
            Cause::Contains(Contains { min, max: u64::MAX, .. }) => {
                format!("at least {min} of the items must match contains")
            }
            Cause::Contains(Contains { min, max, .. }) => {
                format!("{min} to {max} of the items must match contains")
            }
            Cause::NoAlternative(keyword) => format!("the value matches no alternative of {keyword}"),
            Cause::SeveralAlternatives => "the value matches several alternatives of oneOf".to_owned(),
            Cause::Not => "the value matches the schema under not".to_owned(),
        }),
    }
}

fn failed_assertion(node: &Node, value: &Value) -> Option<String> {
    Some(match &node.assertions.get()?.as_ref()?.validator {
        Ok(validator) => validator.validate(value).err()?.masked_with("the value").to_string(),
        Err(cause) => format!("its schema cannot be used: {cause}"),
    })
}
