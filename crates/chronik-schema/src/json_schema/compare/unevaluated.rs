//! The rules for `unevaluatedProperties` and `unevaluatedItems`, which apply to what all other subschemas leave over.
//!
//! Whatever the writer evaluates, the reader must evaluate too, or accept as unevaluated. A subschema that applies only
//! to some values is paired with the reader's at the same position.

use std::collections::{BTreeMap, HashSet};
use std::ptr;

use super::{Checked, Comparer, Step};
use crate::comparison::Policy;
use crate::json_schema::graph::{Graph, Id, Node};
use crate::text;

/// The children of a value that a keyword is about.
#[derive(Clone, Copy)]
pub(super) enum Children {
    Properties,
    Items,
}

impl Children {
    fn unevaluated(self, node: &Node) -> Option<Id> {
        match self {
            Self::Properties => node.unevaluated_properties,
            Self::Items => node.unevaluated_items,
        }
    }
}

/// The children that a keyword evaluates.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Selection<'a> {
    Name(&'a str),
    Pattern(&'a str),
    Index(usize),
    Contains,
    Rest,
}

/// A keyword whose subschema applies only to some values.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Branch<'a> {
    Alternative,
    If,
    Then,
    Else,
    Dependent(&'a str),
}

/// What a subschema evaluates, with its references and `allOf`s.
#[derive(Default)]
struct Evaluation<'a> {
    /// The schemas of the children that it always evaluates.
    selections: BTreeMap<Selection<'a>, Vec<Id>>,
    /// Each conditional subschema, after the one that decides whether it applies.
    branches: BTreeMap<Branch<'a>, Vec<(Id, Id)>>,
}

impl<'a> Evaluation<'a> {
    /// Adds a node's own keywords, and returns their number.
    fn add(&mut self, graph: &'a Graph, node: &'a Node, children: Children, unevaluated: Option<Id>) -> u64 {
        let mut selections = Vec::new();
        let rest = match children {
            Children::Properties => {
                selections.extend(node.properties.iter().map(|(name, id)| (Selection::Name(name), *id)));
                let patterns = node.pattern_properties.iter();
                selections.extend(
                    patterns.map(|(pattern, id)| (Selection::Pattern(graph.patterns.text(*pattern)), *id)),
                );
                node.additional_properties
            }
            Children::Items => {
                selections
                    .extend(node.prefix_items.iter().enumerate().map(|(at, id)| (Selection::Index(at), *id)));
                selections.extend(node.contains.map(|contains| (Selection::Contains, contains.schema)));
                node.items
            }
        };
        selections.extend(rest.or(unevaluated).map(|id| (Selection::Rest, id)));
        let alternatives = node.any_of.iter().chain(&node.one_of).map(|id| (Branch::Alternative, *id, *id));
        let conditions = node.condition.into_iter().flat_map(|it| {
            [
                (Branch::If, it.test, it.test),
                (Branch::Then, it.test, it.then),
                (Branch::Else, it.test, it.otherwise),
            ]
        });
        let dependents =
            node.dependent_schemas.iter().map(|(name, id)| (Branch::Dependent(name), Id::ANYTHING, *id));
        let mut count = 0;
        for (branch, test, id) in alternatives.chain(conditions).chain(dependents) {
            self.branches.entry(branch).or_default().push((test, id));
            count += 1;
        }
        for (selection, id) in selections {
            self.selections.entry(selection).or_default().push(id);
            count += 1;
        }
        count
    }
}

impl<'a> Comparer<'a> {
    pub(super) fn compare_unevaluated(
        &mut self,
        children: Children,
        reader: &'a Node,
        writer: &'a Node,
    ) -> Checked {
        let Some(read) = children.unevaluated(reader) else { return Ok(()) };
        let (keyword, kind) = match children {
            Children::Properties => ("unevaluatedProperties", "UNEVALUATED_PROPERTIES_NARROWED"),
            Children::Items => ("unevaluatedItems", "UNEVALUATED_ITEMS_NARROWED"),
        };
        let lost = if matches!((children, self.policy), (Children::Properties, Policy::Lenient)) {
            // As for `additionalProperties`, only two schemas for the values are compared.
            let written = writer.unevaluated_properties.filter(|_| read != Id::NOTHING);
            (!self.holds(self.schemas(read, written.unwrap_or(Id::NOTHING)))?).then_some(Selection::Rest)
        } else {
            self.find_unread(children, read, reader, writer)?
        };
        if let Some(lost) = lost {
            self.reject(kind, Step::Keyword(keyword), |field| {
                let what = match lost {
                    Selection::Name(name) => format!("the property {}", text::excerpt(name)),
                    Selection::Pattern(pattern) => format!("the properties with the pattern {}", text::excerpt(pattern)),
                    Selection::Index(at) => format!("item {at}"),
                    Selection::Contains => "the items that match contains".to_owned(),
                    Selection::Rest => "the remaining values".to_owned(),
                };
                (
                    format!("{keyword} of {field} restricts {what} more in the reader's schema than the writer's schema does"),
                    format!("keep {keyword}, and the subschemas beside it, as they were"),
                )
            });
        }
        Ok(())
    }

    /// Returns children of the writer's values that the reader may leave to `unevaluated`, which may refuse them.
    fn find_unread(
        &mut self,
        children: Children,
        unevaluated: Id,
        reader: &'a Node,
        writer: &'a Node,
    ) -> Checked<Option<Selection<'a>>> {
        let always = self.evaluation(self.reader(), reader, children, None)?;
        let own = self.evaluation(self.writer(), writer, children, None)?;
        if always.selections.contains_key(&Selection::Rest) {
            return Ok(None);
        }
        let rest = children.unevaluated(writer).unwrap_or_default();
        if !own.selections.contains_key(&Selection::Rest) && !self.holds(self.schemas(unevaluated, rest))? {
            return Ok(Some(Selection::Rest));
        }
        let (mut pending, mut seen) = (Vec::new(), HashSet::new());
        let mut lost = self.find_unread_in(unevaluated, [&always, &always], &own, &mut pending)?;
        while let Some((read, written)) = pending.pop().filter(|_| lost.is_none()) {
            if seen.insert((read, written)) {
                let (read, written) = (&self.reader()[read], &self.writer()[written]);
                let read = self.evaluation(self.reader(), read, children, children.unevaluated(read))?;
                let written =
                    self.evaluation(self.writer(), written, children, children.unevaluated(written))?;
                lost = self.find_unread_in(unevaluated, [&always, &read], &written, &mut pending)?;
            }
        }
        Ok(lost)
    }

    /// Checks one of the writer's subschemas against what the reader always evaluates, and against its counterpart. Adds
    /// the pairs of their branches to `pending`.
    fn find_unread_in(
        &mut self,
        unevaluated: Id,
        readers: [&Evaluation<'a>; 2],
        writer: &Evaluation<'a>,
        pending: &mut Vec<(Id, Id)>,
    ) -> Checked<Option<Selection<'a>>> {
        if readers[1].selections.contains_key(&Selection::Rest) {
            return Ok(None);
        }
        for (selection, schemas) in &writer.selections {
            for written in schemas {
                let mut is_read = false;
                for read in readers.iter().filter_map(|it| it.selections.get(selection)).flatten() {
                    is_read =
                        *selection != Selection::Contains || self.holds(self.schemas(*read, *written))?;
                    if is_read {
                        break;
                    }
                }
                if !is_read && !self.holds(self.schemas(unevaluated, *written))? {
                    return Ok(Some(*selection));
                }
            }
        }
        for (branch, schemas) in &writer.branches {
            for (at, (written_test, written)) in schemas.iter().enumerate() {
                let mut counterpart = Id::ANYTHING;
                if let Some((test, read)) = readers[1].branches.get(branch).and_then(|all| all.get(at)) {
                    let is_else = *branch == Branch::Else;
                    let pair = if is_else {
                        self.reversed(*test, *written_test)
                    } else {
                        self.schemas(*test, *written_test)
                    };
                    if self.holds(pair)? {
                        counterpart = *read;
                    }
                }
                pending.push((counterpart, *written));
            }
        }
        Ok(None)
    }

    /// Collects what a node evaluates. `unevaluated` stands for its own keyword of that name.
    fn evaluation(
        &mut self,
        graph: &'a Graph,
        root: &'a Node,
        children: Children,
        unevaluated: Option<Id>,
    ) -> Checked<Evaluation<'a>> {
        let mut evaluation = Evaluation::default();
        let (mut pending, mut seen) = (vec![(root, unevaluated)], HashSet::new());
        while let Some((node, unevaluated)) = pending.pop() {
            self.budget.spend(1)?;
            if seen.insert(ptr::from_ref(node)) {
                self.budget.spend(node.steps + evaluation.add(graph, node, children, unevaluated))?;
                pending.extend(
                    node.all_of.iter().rev().map(|id| (&graph[*id], children.unevaluated(&graph[*id]))),
                );
            }
        }
        Ok(evaluation)
    }
}
