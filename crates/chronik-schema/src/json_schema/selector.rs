//! Finds the alternatives of a long `anyOf` or `oneOf` that a value can match, without trying the others.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};

use serde_json::Value;

use super::graph::{Graph, Id, Node};
use super::values;

/// A union with up to this many alternatives needs no selector.
const PLAIN_ALTERNATIVES_MAX: usize = 16;
/// The properties that are considered as the tag, and the number of those that are tried.
const SAMPLED_PROPERTIES_MAX: usize = 256;
const TRIED_PROPERTIES_MAX: usize = 8;
/// The subschemas that are followed from one, through `allOf` and references.
const CONJUNCTS_MAX: usize = 16;
/// The number and the size of the constants of one alternative.
const CONSTANTS_MAX: usize = 16;
const CONSTANT_BYTES_MAX: usize = 512;

/// The alternatives of a union, by the constants that they require of a value or of one of its properties.
#[derive(Debug)]
pub(super) struct Selector {
    property: Option<String>,
    /// The hash of each constant, with its alternative, sorted by hash.
    tagged: Vec<(u64, Id)>,
    /// The alternatives without constants.
    others: Vec<Id>,
}

impl Selector {
    /// The selector that leaves the fewest alternatives, if the union is long.
    pub(super) fn new(graph: &Graph, alternatives: &[Id]) -> Option<Self> {
        if alternatives.len() <= PLAIN_ALTERNATIVES_MAX {
            return None;
        }
        let nodes = alternatives.iter().take(PLAIN_ALTERNATIVES_MAX).flat_map(|id| conjuncts(graph, *id));
        let sampled = nodes.flat_map(|node| &node.properties).take(SAMPLED_PROPERTIES_MAX);
        let tags = sampled.filter(|(_, id)| constants(graph, **id).is_some()).take(TRIED_PROPERTIES_MAX);
        let properties: BTreeSet<_> = tags.map(|(name, _)| Some(name.as_str())).chain([None]).collect();
        properties.into_iter().map(|it| Self::by(graph, alternatives, it)).min_by_key(Self::most_candidates)
    }

    fn by(graph: &Graph, alternatives: &[Id], property: Option<&str>) -> Self {
        let (mut tagged, mut others) = (Vec::new(), Vec::new());
        for id in alternatives {
            let allowed = match property {
                Some(name) => conjuncts(graph, *id)
                    .into_iter()
                    .find_map(|node| constants(graph, *node.properties.get(name)?)),
                None => constants(graph, *id),
            };
            match allowed {
                Some(keys) => tagged.extend(keys.iter().map(|key| (hash(key), *id))),
                None => others.push(*id),
            }
        }
        tagged.sort_by_key(|(hash, _)| *hash);
        Self { property: property.map(str::to_owned), tagged, others }
    }

    fn most_candidates(&self) -> usize {
        let groups = self.tagged.chunk_by(|left, right| left.0 == right.0);
        self.others.len() + groups.map(<[_]>::len).max().unwrap_or(0)
    }

    /// The part of a value that selects its alternatives. Without one, the value can match any of them.
    pub(super) fn tag<'a>(&self, value: &'a Value) -> Option<&'a Value> {
        let tag = self.property.as_ref().map_or(Some(value), |name| value.get(name));
        tag.filter(|tag| !tag.is_object() && !tag.is_array())
    }

    /// The alternatives that a value with this tag can match.
    pub(super) fn candidates(&self, tag: &Value) -> Vec<Id> {
        let wanted = hash(&values::key(tag));
        let rest = &self.tagged[self.tagged.partition_point(|(hash, _)| *hash < wanted)..];
        let tagged = rest.iter().take_while(|(hash, _)| *hash == wanted).map(|(_, id)| id);
        tagged.chain(&self.others).copied().collect()
    }
}

/// A subschema, and some of those that a value must match with it.
fn conjuncts(graph: &Graph, id: Id) -> Vec<&Node> {
    let (mut nodes, mut at) = (vec![&graph[id]], 0);
    while let Some(&node) = nodes.get(at) {
        let free = CONJUNCTS_MAX - nodes.len();
        nodes.extend(node.all_of.iter().take(free).map(|id| &graph[*id]));
        at += 1;
    }
    nodes
}

/// The keys of the values that a subschema allows, if they are few and short.
fn constants(graph: &Graph, id: Id) -> Option<&BTreeSet<String>> {
    conjuncts(graph, id).into_iter().filter_map(|node| node.values.as_ref()).find(|keys| {
        keys.len() <= CONSTANTS_MAX && keys.iter().map(String::len).sum::<usize>() <= CONSTANT_BYTES_MAX
    })
}

fn hash(key: &str) -> u64 {
    let mut hasher = DefaultHasher::new();
    key.hash(&mut hasher);
    hasher.finish()
}
