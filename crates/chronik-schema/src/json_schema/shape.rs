//! The shape of a schema. Alternatives of one JSON type are joined, so decoding needs no validation to choose one.

use std::collections::{BTreeMap, BTreeSet};

use super::JsonSchema;
use super::graph::{Graph, Id, Node};
use super::values::Types;
use crate::SchemaError;
use crate::shape::{Expander, Members, Scalar, Shape};

/// The combinations of `anyOf` and `oneOf` for one value. With more, the value becomes JSON text.
const CASES_MAX: usize = 1_000;

/// Subschemas that all apply to a value.
type Case = Vec<Id>;

impl JsonSchema {
    pub(crate) fn shape(&self) -> Result<Shape, SchemaError> {
        Shaper { graph: &self.graph, expander: Expander::new() }.shape(vec![vec![self.graph.root]], 0)
    }
}

struct Shaper<'a> {
    graph: &'a Graph,
    expander: Expander,
}

impl Shaper<'_> {
    /// The shape of a value that matches any of the cases.
    fn shape(&mut self, cases: Vec<Case>, depth: usize) -> Result<Shape, SchemaError> {
        let graph = self.graph;
        let Some(cases) = self.expand(cases)? else { return Ok(Shape::JSON) };
        for id in cases.iter().flatten().filter(|id| 0 < depth && graph[**id].is_target) {
            if self.expander.is_recursive(id.0, &|id| parts(&graph.nodes[id]))? {
                return Ok(Shape::JSON);
            }
        }
        let cases: Vec<Vec<_>> =
            cases.iter().map(|case| case.iter().map(|id| &graph[*id]).collect()).collect();
        let all = cases.iter().fold(Types::NONE, |all, case| all | types(case));
        let branches: Vec<_> = all.members().filter(|(_, kind)| *kind != Types::NULL).collect();
        if all == Types::ALL || branches.is_empty() {
            return Ok(Shape::JSON);
        }
        if let [(_, kind)] = branches[..] {
            return self.branch(&cases, kind, depth);
        }
        let mut members = Vec::new();
        for (name, kind) in branches {
            let depth = self.expander.descend(depth)?;
            let shape = self.branch(&cases, kind, depth)?;
            members.push(self.expander.member(name, shape)?);
        }
        Ok(Shape::Union(Members::new(members)))
    }

    fn part(&mut self, cases: Vec<Case>, depth: usize) -> Result<Shape, SchemaError> {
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
    fn branch(&mut self, cases: &[Vec<&Node>], kind: Types, depth: usize) -> Result<Shape, SchemaError> {
        let cases: Vec<_> = cases.iter().filter(|case| types(case).overlaps(kind)).collect();
        let inner = |keyword: fn(&Node) -> Option<Id>| {
            cases.iter().map(|case| case.iter().copied().filter_map(keyword).collect()).collect::<Vec<Case>>()
        };
        let all_have = |time| cases.iter().all(|case| case.iter().any(|node| node.time == Some(time)));
        Ok(match kind {
            Types::BOOLEAN => Shape::Scalar(Scalar::Boolean),
            Types::INTEGER => Shape::Scalar(Scalar::Long),
            Types::NUMBER => Shape::Scalar(Scalar::Double),
            Types::STRING if all_have(Scalar::Instant) => Shape::Scalar(Scalar::Instant),
            Types::STRING if all_have(Scalar::Date) => Shape::Scalar(Scalar::Date),
            Types::STRING => Shape::Scalar(Scalar::String),
            Types::ARRAY => {
                let items = inner(|node| node.items.filter(|_| node.prefix_items.is_empty()));
                Shape::List(self.part(items, depth)?.into())
            }
            _ if cases.iter().copied().flatten().any(|node| !node.properties.is_empty()) => {
                self.object(&cases, depth)?
            }
            _ => {
                let values =
                    inner(|node| node.additional_properties.filter(|_| node.pattern_properties.is_empty()));
                let shape = self.part(values, depth)?;
                if let Shape::Scalar(Scalar::Json) = shape {
                    shape
                } else {
                    Shape::Map(Scalar::String, shape.into())
                }
            }
        })
    }

    fn object(&mut self, cases: &[&Vec<&Node>], depth: usize) -> Result<Shape, SchemaError> {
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
        let mut members = Vec::new();
        for (name, cases) in properties {
            let shape = self.part(cases.into_values().collect(), depth)?;
            members.push(self.expander.member(name, shape)?);
        }
        Ok(Shape::Struct(Members::new(members)))
    }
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
