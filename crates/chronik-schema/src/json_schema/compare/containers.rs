//! The rules for objects and arrays, whose content models are open, closed or partially open.

use std::collections::BTreeMap;

use super::scalars::{LOWERED, RAISED};
use super::unevaluated::Children;
use super::{Checked, Comparer, Pair, Step, Term};
use crate::comparison::Policy;
use crate::json_schema::graph::{Contains, Graph, Id, Node};
use crate::json_schema::pattern::Match;
use crate::json_schema::values::Types;
use crate::text;

const KEEP_PATTERNS: &str =
    "keep the patterns as they were, or set the subject's compatibilityPolicy to LENIENT";

/// What a schema allows beyond its named properties or its tuple.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Model {
    Open,
    Closed,
    PartiallyOpen,
}

impl Model {
    fn of(graph: &Graph, rest: Id) -> Self {
        let node = &graph[rest];
        let has_combinators = !(node.all_of.is_empty() && node.any_of.is_empty() && node.one_of.is_empty());
        if node.types == Types::NONE {
            Self::Closed
        } else if node.has_own_keywords() || has_combinators {
            Self::PartiallyOpen
        } else {
            Self::Open
        }
    }
}

fn patterns<'a>(graph: &'a Graph, object: &Node) -> BTreeMap<&'a str, Id> {
    object.pattern_properties.iter().map(|(pattern, id)| (graph.patterns.text(*pattern), *id)).collect()
}

impl<'a> Comparer<'a> {
    pub(super) fn compare_objects(&mut self, reader: &'a Node, writer: &'a Node) -> Checked {
        self.compare_required(reader, writer);
        for (name, read) in &reader.properties {
            match writer.properties.get(name) {
                Some(written) => {
                    self.require(Step::Name("properties", name), self.schemas(*read, *written))?;
                }
                None if self.policy == Policy::Lenient => {}
                None => self.compare_added_property(name, *read, writer)?,
            }
        }
        for (name, written) in &writer.properties {
            self.compare_written_property(name, *written, reader, writer)?;
        }
        self.compare_other_properties(reader, writer)?;
        self.compare_dependencies(reader, writer)?;
        if let Some(read) = reader.property_names {
            let written = writer.property_names.map_or(Term::Own(Id::ANYTHING, Types::STRING), Term::Whole);
            self.require(Step::Keyword("propertyNames"), self.terms(Term::Whole(read), written))?;
        }
        self.compare_unevaluated(Children::Properties, reader, writer)
    }

    fn compare_required(&mut self, reader: &'a Node, writer: &'a Node) {
        for name in reader.required.difference(&writer.required) {
            if reader.properties.get(name).is_some_and(|id| self.reader().has_default(*id)) {
                continue;
            }
            let is_new = reader.properties.contains_key(name) && !writer.properties.contains_key(name);
            let (kind, keyword) =
                match Model::of(self.writer(), writer.additional_properties.unwrap_or_default()) {
                    _ if !is_new => ("REQUIRED_ATTRIBUTE_ADDED", "required"),
                    Model::Open => ("REQUIRED_PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", "properties"),
                    Model::Closed | Model::PartiallyOpen => {
                        ("REQUIRED_PROPERTY_ADDED_TO_UNOPEN_CONTENT_MODEL", "properties")
                    }
                };
            self.reject(kind, Step::Name(keyword, name), |field| {
                let field =
                    if is_new { field.to_owned() } else { format!("{} in {field}", text::excerpt(name)) };
                (
                    format!("the reader's schema requires {field}, but the writer's schema does not"),
                    "keep required as it was, or give the property a default in the version that requires it"
                        .to_owned(),
                )
            });
        }
    }

    /// The schemas of an object's patterns that match a name.
    fn matching(&mut self, graph: &Graph, object: &Node, name: &str) -> Checked<Vec<Id>> {
        let mut schemas = Vec::new();
        for (pattern, schema) in &object.pattern_properties {
            if graph.patterns.search(*pattern, name, self.budget)? == Match::Yes {
                schemas.push(*schema);
            }
        }
        Ok(schemas)
    }

    /// Whether `reader` accepts the values that match all of `writers`.
    fn reads_any(&mut self, reader: Id, writers: &[Id]) -> Checked<bool> {
        writers
            .iter()
            .try_fold(false, |is_read, writer| Ok(is_read || self.holds(self.schemas(reader, *writer))?))
    }

    /// Only the reader names this property.
    fn compare_added_property(&mut self, name: &'a str, read: Id, writer: &Node) -> Checked {
        let mut written = self.matching(self.writer(), writer, name)?;
        let rest = writer.additional_properties.unwrap_or_default();
        let is_open = written.is_empty() && Model::of(self.writer(), rest) == Model::Open;
        if written.is_empty() {
            written.push(rest);
        }
        if self.reads_any(read, &written)? {
            return Ok(());
        }
        let step = Step::Name("properties", name);
        if is_open {
            self.reject("PROPERTY_ADDED_TO_OPEN_CONTENT_MODEL", step, |field| {
                (
                    format!(
                        "only the reader's schema defines {field}, and the writer's schema has \
                         an open content model, which allows any value for it"
                    ),
                    "set the subject's compatibilityPolicy to LENIENT, or use \"additionalProperties\": \
                     false from the first version on"
                        .to_owned(),
                )
            });
        } else {
            self.reject("PROPERTY_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL", step, |field| {
                (
                    format!(
                        "only the reader's schema defines {field}, and the writer's schema \
                         allows other values for it"
                    ),
                    "let the property accept all values of additionalProperties or patternProperties, or set the \
                     subject's compatibilityPolicy to LENIENT".to_owned(),
                )
            });
        }
        Ok(())
    }

    /// Checks a property that the writer names against the reader's patterns and `additionalProperties`.
    fn compare_written_property(
        &mut self,
        name: &'a str,
        written: Id,
        reader: &Node,
        writer: &Node,
    ) -> Checked {
        let is_removed = !reader.properties.contains_key(name);
        if is_removed && self.policy == Policy::Lenient {
            return Ok(());
        }
        let mut readers = self.matching(self.reader(), reader, name)?;
        let rest = reader.additional_properties.unwrap_or_default();
        let is_closed = readers.is_empty() && Model::of(self.reader(), rest) == Model::Closed;
        if readers.is_empty() {
            readers.extend(reader.additional_properties.filter(|_| is_removed));
        }
        let step = Step::Name("properties", name);
        for read in readers {
            let mut writers = self.matching(self.writer(), writer, name)?;
            writers.push(written);
            if self.reads_any(read, &writers)? {
                continue;
            }
            if !is_removed {
                return self.require(step, self.schemas(read, written));
            }
            let (kind, cause) = if is_closed {
                ("PROPERTY_REMOVED_FROM_CLOSED_CONTENT_MODEL", "has a closed content model")
            } else {
                (
                    "PROPERTY_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                    "does not allow its values otherwise",
                )
            };
            self.reject(kind, step, |field| {
                (
                    format!("only the writer's schema defines {field}, and the reader's schema {cause}"),
                    "define the property in both schemas or in neither, or set the subject's \
                     compatibilityPolicy to LENIENT"
                        .to_owned(),
                )
            });
            break;
        }
        Ok(())
    }

    /// Compares the properties that neither schema names. Different patterns are assumed to match different names.
    fn compare_other_properties(&mut self, reader: &Node, writer: &Node) -> Checked {
        let (read_patterns, written_patterns) =
            (patterns(self.reader(), reader), patterns(self.writer(), writer));
        let read_rest = reader.additional_properties.unwrap_or_default();
        let written_rest = writer.additional_properties.unwrap_or_default();
        let is_strict = self.policy == Policy::Strict;
        for (pattern, read) in &read_patterns {
            let step = Step::Name("patternProperties", pattern);
            if let Some(written) = written_patterns.get(pattern) {
                self.require(step, self.schemas(*read, *written))?;
            } else if is_strict && !self.holds(self.schemas(*read, written_rest))? {
                self.reject("ADDITIONAL_PROPERTIES_NARROWED", step, |field| {
                    (
                        format!(
                            "only the reader's schema has the pattern {} for {field}, and the \
                             writer's schema allows other values",
                            text::excerpt(pattern)
                        ),
                        KEEP_PATTERNS.to_owned(),
                    )
                });
            }
        }
        for (pattern, written) in
            written_patterns.iter().filter(|(text, _)| !read_patterns.contains_key(*text))
        {
            if is_strict && !self.holds(self.schemas(read_rest, *written))? {
                self.reject(
                    "ADDITIONAL_PROPERTIES_NARROWED",
                    Step::Name("patternProperties", pattern),
                    |field| {
                        (
                            format!(
                                "only the writer's schema has the pattern {} for {field}, and the \
                             reader's schema does not allow its values otherwise",
                                text::excerpt(pattern)
                            ),
                            KEEP_PATTERNS.to_owned(),
                        )
                    },
                );
            }
        }
        let kinds = ["ADDITIONAL_PROPERTIES_REMOVED", "ADDITIONAL_PROPERTIES_NARROWED"];
        self.compare_rest("additionalProperties", read_rest, written_rest, is_strict.then_some(kinds))
    }

    /// Compares the schemas of the remaining properties or items. `kinds` are for closing and for narrowing the model.
    fn compare_rest(
        &mut self,
        keyword: &'static str,
        read: Id,
        written: Id,
        kinds: Option<[&'static str; 2]>,
    ) -> Checked {
        let (step, pair) = (Step::Keyword(keyword), self.schemas(read, written));
        let (kind, verb) = match (Model::of(self.reader(), read), Model::of(self.writer(), written), kinds) {
            (Model::PartiallyOpen, Model::PartiallyOpen, _) => return self.require(step, pair),
            (Model::Open, ..) | (_, Model::Closed, _) | (.., None) => return Ok(()),
            (Model::Closed, _, Some([closed, _])) => (closed, "forbids"),
            (Model::PartiallyOpen, Model::Open, Some([_, narrowed])) => (narrowed, "restricts"),
        };
        if !self.holds(pair)? {
            self.reject(kind, step, |field| {
                (
                    format!(
                        "{keyword} {verb} {field} in the reader's schema, but not in the writer's schema"
                    ),
                    format!("keep {keyword} as it was"),
                )
            });
        }
        Ok(())
    }

    fn compare_dependencies(&mut self, reader: &'a Node, writer: &Node) -> Checked {
        for (name, read) in &reader.dependent_required {
            let written = writer.dependent_required.get(name);
            let Some(added) =
                read.iter().find(|other| written.is_none_or(|written| !written.contains(*other)))
            else {
                continue;
            };
            let kind = match written {
                None => "DEPENDENCY_ARRAY_ADDED",
                Some(written) if written.is_subset(read) => "DEPENDENCY_ARRAY_EXTENDED",
                Some(_) => "DEPENDENCY_ARRAY_CHANGED",
            };
            self.reject(kind, Step::Name("dependencies", name), |field| {
                let (name, added) = (text::excerpt(name), text::excerpt(added));
                (
                    format!(
                        "{name} in {field} requires {added} in the reader's schema, but not in \
                         the writer's schema"
                    ),
                    format!("keep the dependencies of {name} as they were"),
                )
            });
        }
        for (name, read) in &reader.dependent_schemas {
            let step = Step::Name("dependencies", name);
            if let Some(written) = writer.dependent_schemas.get(name) {
                self.require(step, self.schemas(*read, *written))?;
                continue;
            }
            self.reject("DEPENDENCY_SCHEMA_ADDED", step, |field| {
                let name = text::excerpt(name);
                (
                    format!(
                        "{name} in {field} has a dependent schema in the reader's schema, but \
                         not in the writer's schema"
                    ),
                    format!("keep the dependencies of {name} as they were"),
                )
            });
        }
        Ok(())
    }

    pub(super) fn compare_arrays(&mut self, reader: &'a Node, writer: &'a Node) -> Checked {
        if reader.has_unique_items && !writer.has_unique_items {
            self.reject_added("UNIQUE_ITEMS_ADDED", "uniqueItems", &true);
        }
        let (read_rest, written_rest) = (reader.items.unwrap_or_default(), writer.items.unwrap_or_default());
        let length = reader.prefix_items.len().max(writer.prefix_items.len());
        for at in 0..length {
            let (read, written) = (reader.prefix_items.get(at), writer.prefix_items.get(at));
            let pair = self.schemas(*read.unwrap_or(&read_rest), *written.unwrap_or(&written_rest));
            let kind = match (read, written) {
                (Some(_), Some(_)) => {
                    self.require(Step::Index("items", at), pair)?;
                    continue;
                }
                (Some(_), None) if Model::of(self.writer(), written_rest) == Model::Open => {
                    "ITEM_ADDED_TO_OPEN_CONTENT_MODEL"
                }
                (Some(_), None) => "ITEM_ADDED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
                _ if Model::of(self.reader(), read_rest) == Model::Closed => {
                    "ITEM_REMOVED_FROM_CLOSED_CONTENT_MODEL"
                }
                _ => "ITEM_REMOVED_NOT_COVERED_BY_PARTIALLY_OPEN_CONTENT_MODEL",
            };
            self.compare_item(kind, at, pair)?;
        }
        if length == 0 {
            self.compare_rest("items", read_rest, written_rest, Some(["SCHEMA_ADDED"; 2]))?;
        } else {
            let kinds = ["ADDITIONAL_ITEMS_REMOVED", "ADDITIONAL_ITEMS_NARROWED"];
            self.compare_rest("additionalItems", read_rest, written_rest, Some(kinds))?;
        }
        if let Some(read) = reader.contains {
            self.compare_contains(read, writer.contains)?;
        }
        self.compare_unevaluated(Children::Items, reader, writer)
    }

    /// A minimum needs all the writer's matches to stay matches, and a maximum needs that there are no new ones.
    fn compare_contains(&mut self, read: Contains, written: Option<Contains>) -> Checked {
        let (has_min, has_max) = (0 < read.min, read.max < u64::MAX);
        let Some(written) = written else {
            if has_min || has_max {
                self.reject_added("CONTAINS_ADDED", "contains", &"with a limit on its matches");
            }
            return Ok(());
        };
        if written.min < read.min {
            self.reject_changed("MIN_CONTAINS_INCREASED", "minContains", [&read.min, &written.min], LOWERED);
        }
        if has_max && written.max == u64::MAX {
            self.reject_added("MAX_CONTAINS_ADDED", "maxContains", &read.max);
        } else if read.max < written.max {
            self.reject_changed("MAX_CONTAINS_DECREASED", "maxContains", [&read.max, &written.max], RAISED);
        }
        if has_min {
            self.require(Step::Keyword("contains"), self.schemas(read.schema, written.schema))?;
        }
        if has_max && !self.holds(self.reversed(read.schema, written.schema))? {
            self.reject("CONTAINS_EXTENDED", Step::Keyword("contains"), |field| {
                (
                    format!(
                        "more items of {field} count toward maxContains in the reader's schema than in the writer's schema"
                    ),
                    "keep contains as it was".to_owned(),
                )
            });
        }
        Ok(())
    }

    /// Checks a position that only one of the tuples has.
    fn compare_item(&mut self, kind: &'static str, at: usize, pair: Pair) -> Checked {
        if !self.holds(pair)? {
            self.reject(kind, Step::Index("items", at), |field| {
                (
                    format!(
                        "the tuples differ in length, and the writer's schema allows values for \
                         {field} that the reader's schema does not"
                    ),
                    "keep the tuple's length; under BACKWARD, only a tuple that forbids additional items can grow".to_owned(),
                )
            });
        }
        Ok(())
    }
}
