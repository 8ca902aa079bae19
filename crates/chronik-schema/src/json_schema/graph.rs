//! A schema as a graph of subschemas, in the terms of draft 2020-12.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;
use std::sync::OnceLock;

use jsonschema::Validator;
use serde_json::Number;

use super::pattern::{PatternId, Patterns};
use super::selector::Selector;
use super::values::Types;
use crate::typed::Leaf;

/// The position of a subschema in its graph.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Id(pub(super) usize);

impl Id {
    /// The schema `true`, which is also the value of an absent keyword.
    pub(super) const ANYTHING: Self = Self(0);
    /// The schema `false`.
    pub(super) const NOTHING: Self = Self(1);
}

#[derive(Debug)]
pub(super) struct Graph {
    pub(super) root: Id,
    pub(super) nodes: Vec<Node>,
    pub(super) patterns: Patterns,
    /// The steps for applying every subschema to one value.
    pub(super) steps: u64,
}

impl Graph {
    /// Whether a subschema, or the one that it stands for, has a `default`.
    pub(super) fn has_default(&self, id: Id) -> bool {
        const REFERENCES_MAX: usize = 16;
        let target = |id: &Id| if let [target] = self[*id].all_of[..] { Some(target) } else { None };
        std::iter::successors(Some(id), target).take(REFERENCES_MAX).any(|id| self[id].has_default)
    }
}

impl Index<Id> for Graph {
    type Output = Node;

    fn index(&self, id: Id) -> &Node {
        &self.nodes[id.0]
    }
}

/// A keyword that sets a lower or an upper limit.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Bound {
    pub(super) keyword: &'static str,
    /// The values that it applies to.
    pub(super) types: Types,
    pub(super) is_upper: bool,
    /// The kind of difference if the reader adds it.
    pub(super) added: &'static str,
    /// The kind of difference if the reader's limit is tighter.
    pub(super) tightened: &'static str,
}

macro_rules! bounds {
    ($($keyword:literal, $types:ident, $is_upper:literal, $kind:literal, $change:literal;)*) => {
        [$(Bound {
            keyword: $keyword,
            types: Types::$types,
            is_upper: $is_upper,
            added: concat!($kind, "_ADDED"),
            tightened: concat!($kind, $change),
        }),*]
    };
}

pub(super) static BOUNDS: [Bound; 10] = bounds! {
    "maxLength", STRING, true, "MAX_LENGTH", "_DECREASED";
    "minLength", STRING, false, "MIN_LENGTH", "_INCREASED";
    "maximum", NUMBER, true, "MAXIMUM", "_DECREASED";
    "minimum", NUMBER, false, "MINIMUM", "_INCREASED";
    "exclusiveMaximum", NUMBER, true, "EXCLUSIVE_MAXIMUM", "_DECREASED";
    "exclusiveMinimum", NUMBER, false, "EXCLUSIVE_MINIMUM", "_INCREASED";
    "maxItems", ARRAY, true, "MAX_ITEMS", "_DECREASED";
    "minItems", ARRAY, false, "MIN_ITEMS", "_INCREASED";
    "maxProperties", OBJECT, true, "MAX_PROPERTIES", "_DECREASED";
    "minProperties", OBJECT, false, "MIN_PROPERTIES", "_INCREASED";
};

/// `if`, `then` and `else`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Condition {
    pub(super) test: Id,
    pub(super) then: Id,
    pub(super) otherwise: Id,
}

/// `contains`, `minContains` and `maxContains`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contains {
    pub(super) schema: Id,
    pub(super) min: u64,
    pub(super) max: u64,
}

/// A type that only annotations declare.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Declared {
    Leaf(Leaf),
    /// A map, which is an array of entries unless its keys are strings.
    Map,
}

/// One subschema. The default accepts every value.
#[derive(Debug, Default)]
pub(super) struct Node {
    pub(super) types: Types,
    /// The keys of the values that `enum` and `const` allow.
    pub(super) values: Option<BTreeSet<String>>,
    pub(super) bounds: Vec<(&'static Bound, Number)>,
    pub(super) multiple_of: Option<Number>,
    pub(super) pattern: Option<PatternId>,
    /// The format, if the draft makes it an assertion.
    pub(super) format: Option<String>,
    /// The type that the format `date` or `date-time` declares in any draft, or Kafka Connect's decimal.
    pub(super) logical: Option<Leaf>,
    /// The type that Confluent's converter or `contentEncoding` declares.
    pub(super) declared: Option<Declared>,
    /// The name of a struct of Kafka Connect.
    pub(super) record: Option<Box<str>>,

    pub(super) properties: BTreeMap<String, Id>,
    pub(super) pattern_properties: Vec<(PatternId, Id)>,
    pub(super) additional_properties: Option<Id>,
    pub(super) unevaluated_properties: Option<Id>,
    pub(super) property_names: Option<Id>,
    pub(super) required: BTreeSet<String>,
    pub(super) dependent_required: BTreeMap<String, BTreeSet<String>>,
    pub(super) dependent_schemas: BTreeMap<String, Id>,

    pub(super) prefix_items: Vec<Id>,
    /// The schema of the items after the prefix.
    pub(super) items: Option<Id>,
    pub(super) unevaluated_items: Option<Id>,
    pub(super) contains: Option<Contains>,
    pub(super) has_unique_items: bool,

    /// Also the targets of references, and the only member of an `anyOf` or `oneOf`.
    pub(super) all_of: Vec<Id>,
    pub(super) any_of: Vec<Id>,
    pub(super) one_of: Vec<Id>,
    pub(super) not: Option<Id>,
    pub(super) condition: Option<Condition>,

    pub(super) has_default: bool,
    /// The text of the default, unless it is too large for a shape.
    pub(super) default: Option<Box<str>>,
    /// Whether a reference leads here. Only such a node can be reached twice for one value.
    pub(super) is_target: bool,
    /// A hash of the first levels of the text, to guess which subschemas of two versions correspond.
    pub(super) digest: u64,
    /// The steps for reading all names and values of this node once.
    pub(super) steps: u64,
    /// The keywords without subschemas, compiled for the first payload.
    pub(super) assertions: OnceLock<Option<Box<Assertions>>>,
    /// For `anyOf` and for `oneOf`, built for the first payload.
    pub(super) selectors: [OnceLock<Option<Box<Selector>>>; 2],
}

/// The compiled keywords of a node that have no subschemas.
#[derive(Debug)]
pub(super) struct Assertions {
    pub(super) validator: Result<Validator, String>,
    /// The steps for one check, apart from those that depend on the value's size.
    pub(super) steps: u64,
}

impl Node {
    pub(super) fn bound(&self, keyword: &str) -> Option<&Number> {
        self.bounds.iter().find(|(bound, _)| bound.keyword == keyword).map(|(_, limit)| limit)
    }

    /// The types for which this node has specific keywords.
    pub(super) fn described_types(&self) -> Types {
        let has_object_keywords = !(self.properties.is_empty()
            && self.pattern_properties.is_empty()
            && self.required.is_empty()
            && self.dependent_required.is_empty()
            && self.dependent_schemas.is_empty())
            || self.additional_properties.or(self.unevaluated_properties).or(self.property_names).is_some();
        let has_array_keywords = !self.prefix_items.is_empty()
            || self.items.or(self.unevaluated_items).is_some()
            || self.contains.is_some()
            || self.has_unique_items;
        let others = [
            (has_object_keywords, Types::OBJECT),
            (has_array_keywords, Types::ARRAY),
            (self.pattern.is_some(), Types::STRING),
            (self.multiple_of.is_some(), Types::NUMBER),
        ];
        let others = others.into_iter().filter_map(|(is_present, types)| is_present.then_some(types));
        self.bounds
            .iter()
            .map(|(bound, _)| bound.types)
            .chain(others)
            .fold(Types::NONE, |all, types| all | types)
    }

    /// Whether the node restricts values other than through `allOf`, `anyOf` and `oneOf`.
    pub(super) fn has_own_keywords(&self) -> bool {
        self.types != Types::ALL
            || self.values.is_some()
            || self.format.is_some()
            || self.not.is_some()
            || self.condition.is_some()
            || self.described_types() != Types::NONE
    }
}

/// The steps for reading a text of this size.
pub(super) fn text_steps(size_bytes: usize) -> u64 {
    1 + size_bytes as u64 / 32
}
