//! The shape of a schema. Alternatives of one JSON type are joined, so decoding needs no validation to choose one.

use std::collections::{BTreeMap, BTreeSet};

use super::JsonSchema;
use super::graph::{Declared, Graph, Id, Node};
use super::typed::default_value;
use super::values::Types;
use crate::SchemaError;
use crate::shape::{Expander, Scalar, Shape};
use crate::typed::{Encoding, Fields, Leaf, Typed, Typing};

/// The combinations of `anyOf` and `oneOf` for one value. With more, the value becomes JSON text.
const CASES_MAX: usize = 1_000;
/// The subschemas that are searched for a property's default.
const DEFAULT_PLACES_MAX: usize = 16;

/// Subschemas that all apply to a value.
type Case = Vec<Id>;

impl JsonSchema {
    pub(crate) fn typed(&self, typing: Typing) -> Result<Typed, SchemaError> {
        Shaper { graph: &self.graph, expander: Expander::new(typing) }.shape(vec![vec![self.graph.root]], 0)
    }
}

struct Shaper<'a> {
    graph: &'a Graph,
    expander: Expander,
}

impl Shaper<'_> {
    /// The shape of a value that matches any of the cases.
    fn shape(&mut self, cases: Vec<Case>, depth: usize) -> Result<Typed, SchemaError> {
        let graph = self.graph;
        let Some(cases) = self.expand(cases)? else { return Ok(Scalar::Json.into()) };
        for id in cases.iter().flatten().filter(|id| 0 < depth && graph[**id].is_target) {
            if self.expander.is_recursive(id.0, &|id| parts(&graph.nodes[id]))? {
                return Ok(Scalar::Json.into());
            }
        }
        let cases: Vec<Vec<_>> =
            cases.iter().map(|case| case.iter().map(|id| &graph[*id]).collect()).collect();
        let all = cases.iter().fold(Types::NONE, |all, case| all | types(case));
        let branches: Vec<_> = all.members().filter(|(_, kind)| *kind != Types::NULL).collect();
        if all == Types::ALL || branches.is_empty() {
            return Ok(Scalar::Json.into());
        }
        if let [(_, kind)] = branches[..] {
            return self.branch(&cases, kind, depth);
        }
        let mut fields = Fields::default();
        for (name, kind) in branches {
            let depth = self.expander.descend(depth)?;
            let typed = self.branch(&cases, kind, depth)?;
            fields.add(&mut self.expander, name, typed, None)?;
        }
        Ok(fields.into_union())
    }

    fn part(&mut self, cases: Vec<Case>, depth: usize) -> Result<Typed, SchemaError> {
        let depth = self.expander.descend(depth)?;
        self.shape(cases, depth)
    }

    /// Follows references and `allOf`, and makes a case of each choice in `anyOf` and `oneOf`.
    fn expand(&mut self, mut cases: Vec<Case>) -> Result<Option<Vec<Case>>, SchemaError> {
        cases.dedup();
        let mut expanded = Vec::new();
        let mut pending: Vec<_> =
            cases.iter().rev().map(|case| (BTreeSet::new(), case.chunks(1).collect::<Vec<_>>())).collect();
        while let Some((mut chosen, mut choices)) = pending.pop() {
            while let Some(choice) = choices.pop() {
                let [first, others @ ..] = choice else { continue };
                if !others.is_empty() {
                    self.expander.spend(chosen.len() + choices.len())?;
                    pending.push((chosen.clone(), [&choices[..], &[others]].concat()));
                }
                if CASES_MAX <= expanded.len() + pending.len() {
                    return Ok(None);
                }
                let node = &self.graph[*first];
                if chosen.insert(first.0) {
                    self.expander.spend(1 + node.all_of.len())?;
                    choices.extend(node.all_of.chunks(1).chain([&node.any_of[..], &node.one_of[..]]));
                }
            }
            let size = |node: &Node| node.properties.len() + node.values.as_ref().map_or(0, BTreeSet::len);
            self.expander.spend(chosen.iter().map(|id| size(&self.graph.nodes[*id])).sum())?;
            expanded.push(chosen.into_iter().map(Id).collect());
        }
        Ok(Some(expanded))
    }

    /// The shape of the values of one JSON type.
    fn branch(&mut self, cases: &[Vec<&Node>], kind: Types, depth: usize) -> Result<Typed, SchemaError> {
        let cases: Vec<_> = cases.iter().filter(|case| types(case).overlaps(kind)).collect();
        let inner = |keyword: fn(&Node) -> Option<Id>| {
            cases.iter().map(|case| case.iter().copied().filter_map(keyword).collect()).collect::<Vec<Case>>()
        };
        let declared =
            common(&cases, |node| node.declared).filter(|_| self.expander.typing == Typing::Declared);
        let leaf = if let Some(Declared::Leaf(leaf)) = declared { Some(leaf) } else { None };
        let logical = common(&cases, |node| node.logical).filter(|_| kind != Types::INTEGER);
        if let Some(leaf) = leaf.into_iter().chain(logical).find(|leaf| represents(kind, *leaf)) {
            return Ok(leaf.into());
        }
        Ok(match kind {
            Types::BOOLEAN => Scalar::Boolean.into(),
            Types::INTEGER => Scalar::Long.into(),
            Types::NUMBER => Scalar::Double.into(),
            Types::STRING => Scalar::String.into(),
            Types::ARRAY => {
                let items = inner(|node| node.items.filter(|_| node.prefix_items.is_empty()));
                let list = Typed::list(self.part(items, depth)?);
                if declared == Some(Declared::Map) { list.into_map() } else { list }
            }
            _ if cases.iter().copied().flatten().any(|node| !node.properties.is_empty()) => {
                self.object(&cases, depth)?
            }
            _ => {
                let values =
                    inner(|node| node.additional_properties.filter(|_| node.pattern_properties.is_empty()));
                let typed = self.part(values, depth)?;
                if let Shape::Scalar(Scalar::Json) = typed.shape {
                    typed
                } else {
                    Typed::map(Leaf(Scalar::String, Encoding::Plain), typed)
                }
            }
        })
    }

    fn object(&mut self, cases: &[&Vec<&Node>], depth: usize) -> Result<Typed, SchemaError> {
        let mut properties: BTreeMap<&str, BTreeMap<usize, Case>> = BTreeMap::new();
        for (at, case) in cases.iter().enumerate() {
            for (name, id) in case.iter().flat_map(|node| &node.properties) {
                // These steps also bound the memory of the map.
                self.expander.spend(32)?;
                properties.entry(name).or_default().entry(at).or_default().push(*id);
            }
        }
        // Subschemas are numbered in the order of the text.
        let mut properties = Vec::from_iter(properties);
        properties.sort_by_key(|(_, cases)| cases.values().flatten().next().map(|id| id.0));
        let mut fields = Fields::default();
        let (graph, typing) = (self.graph, self.expander.typing);
        for (name, places) in properties {
            // A default must hold whichever case a value matches.
            let is_shared = typing == Typing::Declared && places.len() == cases.len();
            let defaults = places.values().filter(|_| is_shared).map(|case| default(graph, case));
            let text = defaults.reduce(|all, one| all.filter(|_| all == one)).flatten();
            let typed = self.part(places.into_values().collect(), depth)?;
            let default = text.and_then(|text| default_value(&typed, typing, text));
            fields.add(&mut self.expander, name, typed, default)?;
        }
        let record = common(cases, |node| node.record.as_deref()).unwrap_or_default();
        Ok(fields.into_struct(record.to_owned(), String::new()))
    }
}

/// The annotation that all cases agree on.
fn common<'a, T: Copy + PartialEq>(
    cases: &[&Vec<&'a Node>],
    annotation: impl Fn(&'a Node) -> Option<T>,
) -> Option<T> {
    let found = cases.iter().map(|case| case.iter().copied().find_map(&annotation));
    found.reduce(|all, one| all.filter(|_| all == one)).flatten()
}

/// Whether values of one JSON type can represent a declared type.
fn represents(kind: Types, leaf: Leaf) -> bool {
    let types = match leaf {
        Leaf(_, Encoding::Unscaled(_)) => Types::NUMBER | Types::STRING,
        Leaf(_, Encoding::Count { .. } | Encoding::NonFinite) | Leaf(Scalar::Int | Scalar::Long, _) => {
            Types::NUMBER
        }
        Leaf(_, Encoding::Text) | Leaf(Scalar::Binary, _) => Types::STRING,
        Leaf(_, Encoding::Scaled) => Types::OBJECT,
        _ => Types::NONE,
    };
    types.contains(kind)
}

/// The text of the nearest default: in the subschemas, those that they refer to, or their only alternative to null.
fn default<'a>(graph: &'a Graph, case: &[Id]) -> Option<&'a str> {
    let mut places: Vec<_> = case.iter().take(DEFAULT_PLACES_MAX).collect();
    for at in 0..DEFAULT_PLACES_MAX {
        let node = &graph[**places.get(at)?];
        if node.has_default {
            return node.default.as_deref();
        }
        places.extend(node.all_of.iter().take(DEFAULT_PLACES_MAX));
        for choice in [&node.any_of, &node.one_of] {
            match &choice[..] {
                [null, other] | [other, null] if graph[*null].types == Types::NULL => places.push(other),
                _ => {}
            }
        }
    }
    None
}

fn parts(node: &Node) -> Vec<usize> {
    let inner = node.properties.values().chain(&node.additional_properties).chain(&node.items);
    inner.chain(&node.all_of).chain(&node.any_of).chain(&node.one_of).map(|id| id.0).collect()
}

/// The types that a case allows. Many schemas declare properties, but omit `"type": "object"`.
fn types(case: &[&Node]) -> Types {
    let listed = |keys: &BTreeSet<String>| {
        keys.iter()
            .fold(Types::NONE, |all, key| all | Types::of(&serde_json::from_str(key).unwrap_or_default()))
    };
    let types = case
        .iter()
        .fold(Types::ALL, |all, node| all & node.types & node.values.as_ref().map_or(Types::ALL, listed));
    if types == Types::ALL && case.iter().any(|node| !node.properties.is_empty()) {
        Types::OBJECT
    } else {
        types
    }
}
