//! The rules for types, enums, bounds, patterns, `not` and conditions.

use serde_json::Number;

use super::{Checked, Comparer, Step};
use crate::json_schema::graph::{Id, Node};
use crate::json_schema::values::{Types, is_multiple, order};
use crate::text;

/// The changes of a keyword that the levels allow.
pub(super) const RAISED: &str = "BACKWARD only allows raising it, and FORWARD lowering it";
pub(super) const LOWERED: &str = "BACKWARD only allows lowering it, and FORWARD raising it";
const DIVIDED: &str = "BACKWARD only allows a divisor of it, and FORWARD a multiple";
const REMOVED: &str = "BACKWARD only allows removing it, and FORWARD adding it";

impl Comparer<'_> {
    /// Compares the keywords other than `allOf`, `anyOf` and `oneOf`. The writer's values have these types.
    pub(super) fn compare_keywords(&mut self, reader: Id, writer: Id, types: Types) -> Checked {
        let (reader, writer) = (&self.reader()[reader], &self.writer()[writer]);
        if !self.compare_types(reader, writer, types) {
            return Ok(());
        }
        self.budget.spend(1 + reader.steps + writer.steps)?;
        let types = types & reader.types;
        self.compare_values(reader, writer);
        self.compare_bounds(reader, writer, types);
        if types.overlaps(Types::NUMBER) {
            self.compare_multiples(reader.multiple_of.as_ref(), writer.multiple_of.as_ref());
        }
        if types.overlaps(Types::STRING) {
            self.compare_strings(reader, writer);
        }
        if types.overlaps(Types::OBJECT) {
            self.compare_objects(reader, writer)?;
        }
        if types.overlaps(Types::ARRAY) {
            self.compare_arrays(reader, writer)?;
        }
        self.compare_negations(reader, writer)?;
        self.compare_conditions(reader, writer)
    }

    /// Returns whether the types are close enough to compare the other keywords.
    fn compare_types(&mut self, reader: &Node, writer: &Node, types: Types) -> bool {
        // A schema with `properties` and no `type` is meant for objects, and likewise for the other types.
        let described = writer.described_types();
        let written = if types == Types::ALL && described != Types::NONE { described } else { types };
        let read = reader.types;
        if read.contains(written) {
            return true;
        }
        let kind = match (written, read) {
            (Types::NUMBER, Types::INTEGER) => "TYPE_NARROWED",
            _ if written.is_union() && read.is_union() && written.contains(read) => "SUM_TYPE_NARROWED",
            _ if written.is_union() && read.is_union() => "COMBINED_TYPE_SUBSCHEMAS_CHANGED",
            _ => "TYPE_CHANGED",
        };
        self.reject(kind, Step::Here, |field| {
            let (read, written) = (read.describe(), written.describe());
            (
                format!("{field} allows {written} in the writer's schema, but {read} in the reader's schema"),
                "keep the type, and use another property for the new one".to_owned(),
            )
        });
        read.overlaps(written)
    }

    fn compare_values(&mut self, reader: &Node, writer: &Node) {
        let Some(read) = &reader.values else { return };
        let Some(written) = &writer.values else {
            return self.reject("TYPE_CHANGED", Step::Keyword("enum"), |field| {
                (
                    format!("{field} is limited to listed values in the reader's schema, but not in the writer's schema"),
                    "use enum or const in both schemas, or in neither".to_owned(),
                )
            });
        };
        if let Some(missing) = written.difference(read).next() {
            let kind = if read.is_subset(written) { "ENUM_ARRAY_NARROWED" } else { "ENUM_ARRAY_CHANGED" };
            self.reject(kind, Step::Keyword("enum"), |field| {
                let missing = text::shorten(missing);
                (
                    format!(
                        "{field} may be {missing} in the writer's schema, but not in the reader's schema"
                    ),
                    "keep the values; BACKWARD only allows adding values, and FORWARD removing them"
                        .to_owned(),
                )
            });
        }
    }

    fn compare_bounds(&mut self, reader: &Node, writer: &Node, types: Types) {
        for (bound, read) in reader.bounds.iter().filter(|(bound, _)| bound.types.overlaps(types)) {
            let Some(written) = writer.bound(bound.keyword) else {
                self.reject_added(bound.added, bound.keyword, read);
                continue;
            };
            let (lower, upper) = if bound.is_upper { (written, read) } else { (read, written) };
            if order(lower, upper).is_gt() {
                let allowed = if bound.is_upper { RAISED } else { LOWERED };
                self.reject_changed(bound.tightened, bound.keyword, [read, written], allowed);
            }
        }
    }

    fn compare_multiples(&mut self, read: Option<&Number>, written: Option<&Number>) {
        match (read, written) {
            (Some(read), None) => self.reject_added("MULTIPLE_OF_ADDED", "multipleOf", read),
            (Some(read), Some(written)) if !is_multiple(written, read) => {
                let kind =
                    if is_multiple(read, written) { "MULTIPLE_OF_EXPANDED" } else { "MULTIPLE_OF_CHANGED" };
                self.reject_changed(kind, "multipleOf", [read, written], DIVIDED);
            }
            _ => {}
        }
    }

    fn compare_strings(&mut self, reader: &Node, writer: &Node) {
        let read = reader.pattern.map(|id| self.reader().patterns.text(id));
        match (read, writer.pattern.map(|id| self.writer().patterns.text(id))) {
            (Some(read), None) => self.reject_added("PATTERN_ADDED", "pattern", &text::excerpt(read)),
            (Some(read), Some(written)) if read != written => {
                self.reject_changed(
                    "PATTERN_CHANGED",
                    "pattern",
                    [&text::excerpt(read), &text::excerpt(written)],
                    REMOVED,
                );
            }
            _ => {}
        }
        match (&reader.format, &writer.format) {
            (Some(read), None) => self.reject_added("FORMAT_ADDED", "format", read),
            (Some(read), Some(written)) if read != written => {
                self.reject_changed("FORMAT_CHANGED", "format", [read, written], REMOVED);
            }
            _ => {}
        }
    }

    fn compare_negations(&mut self, reader: &Node, writer: &Node) -> Checked {
        if let Some(read) = reader.not
            && !self.holds(self.reversed(read, writer.not.unwrap_or(Id::NOTHING)))?
        {
            self.reject("NOT_TYPE_EXTENDED", Step::Keyword("not"), |field| {
                (
                    format!(
                        "the keyword not excludes more values of {field} in the reader's schema \
                         than in the writer's schema"
                    ),
                    "keep the keyword not as it was".to_owned(),
                )
            });
        }
        Ok(())
    }

    fn compare_conditions(&mut self, reader: &Node, writer: &Node) -> Checked {
        match (reader.condition, writer.condition) {
            (Some(_), None) => self.reject_added("PRODUCT_TYPE_EXTENDED", "if", &"with then or else"),
            (Some(read), Some(written)) => {
                self.require(Step::Keyword("then"), self.schemas(read.then, written.then))?;
                self.require(Step::Keyword("else"), self.schemas(read.otherwise, written.otherwise))?;
                // A value that changes its branch must match the new one.
                let is_then_safe = self.holds(self.reversed(read.test, written.test))?
                    || self.holds(self.schemas(read.then, written.otherwise))?;
                let is_else_safe = self.holds(self.schemas(read.test, written.test))?
                    || self.holds(self.schemas(read.otherwise, written.then))?;
                if !(is_then_safe && is_else_safe) {
                    self.reject("CONDITION_CHANGED", Step::Keyword("if"), |field| {
                        (
                            format!(
                                "the keyword if selects another branch for some values of {field} in the reader's \
                                 schema than in the writer's schema"
                            ),
                            "keep the keyword if as it was".to_owned(),
                        )
                    });
                }
            }
            _ => {}
        }
        Ok(())
    }

    pub(super) fn reject_added(
        &mut self,
        kind: &'static str,
        keyword: &'static str,
        value: &dyn std::fmt::Display,
    ) {
        self.reject(kind, Step::Keyword(keyword), |field| {
            (
                format!(
                    "{field} has {keyword} {value} in the reader's schema, but not in the writer's schema"
                ),
                format!("use {keyword} in both schemas, or in neither; {REMOVED}"),
            )
        });
    }

    pub(super) fn reject_changed(
        &mut self,
        kind: &'static str,
        keyword: &'static str,
        [read, written]: [&dyn std::fmt::Display; 2],
        allowed: &str,
    ) {
        self.reject(kind, Step::Keyword(keyword), |field| {
            (
                format!("{field} has {keyword} {read} in the reader's schema, but {written} in the writer's schema"),
                format!("keep {keyword} as it was; {allowed}"),
            )
        });
    }
}
