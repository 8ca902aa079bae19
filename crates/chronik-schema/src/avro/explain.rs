//! Describes the mismatches in a compatibility graph, and the changes that alter the meaning of values.

use super::compatibility::{Condition, Graph, Mismatch, Pair, PairId, Step};
use super::logical::Logical;
use super::model::{Field, Kind, Type};
use crate::limits::DEPTH_MAX;
use crate::text::excerpt;
use crate::{Budget, BudgetExceeded, Comparison, Difference};

/// The missing symbols that a message lists.
const SYMBOLS_MAX: usize = 10;

pub(super) fn explain(graph: &Graph<'_>, budget: &mut Budget) -> Result<Comparison, BudgetExceeded> {
    let mut report = Report { graph, visits: Vec::new(), comparison: Comparison::default() };
    // The visit of each pair of records, and the visits that enclose the current one.
    let mut record_visits: Vec<Option<usize>> = vec![None; graph.pairs.len()];
    let mut enclosing: Vec<usize> = Vec::new();
    // The conditions to visit, each with the visit of its pair.
    let mut pending = vec![(None, Condition::Inner(Step::ReaderBranch, 0))];
    while let Some((outer, condition)) = pending.pop() {
        budget.spend(1)?;
        enclosing.truncate(enclosing.partition_point(|visit| Some(*visit) <= outer));
        let (step, id) = match condition {
            Condition::Inner(step, id) => (step, id),
            Condition::Broken(mismatch) => {
                report.fail(outer);
                report.reject(outer.unwrap_or_default(), Some(mismatch));
                continue;
            }
        };
        let pair = &graph.pairs[id];
        // Other pairs cannot be recursive, and are reported for each field that has them.
        let kinds = (&graph.readers[pair.reader].kind, &graph.writers[pair.writer].kind);
        let visit = report.visits.len();
        if let Some(first) = record_visits[id] {
            // A union that only leads back to an enclosing record is not a finding of its own.
            if report.visits[first].has_failed && enclosing.binary_search(&first).is_err() {
                report.fail(outer);
            }
            continue;
        }
        record_visits[id] = matches!(kinds, (Kind::Record(_), Kind::Record(_))).then_some(visit);
        enclosing.push(visit);
        let field_visit = match (step, outer) {
            (Step::Field(at), Some(outer)) => Some((outer, at)),
            _ => outer.and_then(|outer| report.visits[outer].field),
        };
        report.visits.push(Visit { outer, step, pair: id, field: field_visit, has_failed: false });
        report.warn(visit);
        if pair.is_choice {
            if pair.conditions.is_empty() {
                report.fail(Some(visit));
            }
            budget.spend(pair.conditions.len() as u64)?;
            pending.extend(best_choice(graph, pair).map(|condition| (Some(visit), condition)));
        } else {
            pending.extend(pair.conditions.iter().rev().map(|condition| (Some(visit), *condition)));
        }
    }
    Ok(report.comparison)
}

/// The branch that a reader would use, or else the most similar one.
fn best_choice(graph: &Graph<'_>, pair: &Pair) -> Option<Condition> {
    let writer = &graph.writers[pair.writer];
    pair.conditions.iter().copied().min_by_key(|condition| {
        let Condition::Inner(_, id) = condition else { return (true, true) };
        let reader = &graph.readers[graph.pairs[*id].reader];
        let is_same = reader.kind.keyword() == writer.kind.keyword() && reader.name() == writer.name();
        (!graph.pairs[*id].is_compatible, !is_same)
    })
}

/// A pair, and the way to it.
struct Visit {
    outer: Option<usize>,
    step: Step,
    pair: PairId,
    /// The innermost field: the visit of its record, and its position.
    field: Option<(usize, usize)>,
    /// Whether a mismatch was found inside.
    has_failed: bool,
}

struct Report<'a> {
    graph: &'a Graph<'a>,
    visits: Vec<Visit>,
    comparison: Comparison,
}

impl<'a> Report<'a> {
    fn types(&self, visit: usize) -> (&'a Type, &'a Type) {
        let pair = &self.graph.pairs[self.visits[visit].pair];
        (&self.graph.readers[pair.reader], &self.graph.writers[pair.writer])
    }

    fn field(&self, visit: usize, at: usize) -> Option<&'a Field> {
        if let Kind::Record(record) = &self.types(visit).0.kind { record.fields.get(at) } else { None }
    }

    fn field_title(&self, visit: usize, at: usize) -> String {
        let name = self.field(visit, at).map_or_default(|field| excerpt(&field.name));
        format!("the field {name} of {}", excerpt(&self.types(visit).0.label()))
    }

    /// The value that a visit compares, such as "an item of the field 'a' of 'R'".
    fn subject(&self, visit: usize) -> String {
        let steps =
            self.steps(visit).find(|step| !matches!(step, Step::WriterBranch(_) | Step::ReaderBranch));
        let part = match steps {
            Some(Step::Items) => "an item of ",
            Some(Step::Values) => "a value of ",
            _ => "",
        };
        let owner = self.visits[visit].field.map(|(visit, at)| self.field_title(visit, at));
        format!("{part}{}", owner.as_deref().unwrap_or("the top-level value"))
    }

    /// The steps to a visit, from the inside.
    fn steps(&self, visit: usize) -> impl Iterator<Item = Step> {
        std::iter::successors(Some(visit), |visit| self.visits[*visit].outer)
            .map(|visit| self.visits[visit].step)
    }

    fn path(&self, visit: usize, suffix: &str) -> String {
        let mut steps = self.steps(visit).filter_map(|step| match step {
            Step::Field(at) => Some(format!("/fields/{at}/type")),
            Step::Items => Some("/items".to_owned()),
            Step::Values => Some("/values".to_owned()),
            Step::WriterBranch(at) => Some(format!("/{at}")),
            Step::ReaderBranch => None,
        });
        let mut parts: Vec<_> = steps.by_ref().take(DEPTH_MAX).collect();
        parts.extend(steps.next().map(|_| "/...".to_owned()));
        parts.reverse();
        let path = parts.concat() + suffix;
        if path.is_empty() { "/".to_owned() } else { path }
    }

    /// Marks a visit and those around it as failed, and reports the innermost union among them.
    fn fail(&mut self, mut next: Option<usize>) {
        let mut union = None;
        while let Some(visit) = next.filter(|visit| !self.visits[*visit].has_failed) {
            self.visits[visit].has_failed = true;
            union = union.or(self.graph.pairs[self.visits[visit].pair].is_choice.then_some(visit));
            next = self.visits[visit].outer;
        }
        if let Some(visit) = union {
            self.reject(visit, None);
        }
    }

    /// Reports a mismatch, or else that no branch of the reader's union is compatible.
    fn reject(&mut self, visit: usize, mismatch: Option<Mismatch>) {
        if Comparison::FINDINGS_MAX <= self.comparison.incompatibilities.len() {
            return;
        }
        let (reader, writer) = self.types(visit);
        let (subject, read, written) = (self.subject(visit), title(reader), title(writer));
        let is_branch = matches!(self.visits[visit].step, Step::WriterBranch(_));
        let verb = if is_branch { "can be " } else { "" };
        let differs =
            format!("{subject} is {read} in the reader's schema, but {verb}{written} in the writer's schema");
        let (kind, suffix, reason, remedy) = match mismatch {
            None => {
                let has_similar = !self.graph.pairs[self.visits[visit].pair].conditions.is_empty();
                let reason = format!(
                    "{subject} can be {written} in the writer's schema, but the union in the reader's schema \
                     has no branch that reads it"
                );
                let remedy = if has_similar {
                    format!("make the two versions of {written} compatible")
                } else {
                    format!("keep {written} in both schemas, or use a new field with a default")
                };
                ("MISSING_UNION_BRANCH", String::new(), reason, remedy)
            }
            Some(Mismatch::Type) => {
                let remedy = if is_branch {
                    format!("use a union with {written} in both schemas, or use a new field with a default")
                } else {
                    "keep the type, or add a field with another name and a default".to_owned()
                };
                ("TYPE_MISMATCH", String::new(), differs, remedy)
            }
            Some(Mismatch::Name) => {
                let remedy =
                    "keep the name; BACKWARD also allows a new name with the old one in aliases".to_owned();
                ("NAME_MISMATCH", "/name".to_owned(), differs, remedy)
            }
            Some(Mismatch::Size) => {
                let remedy = "keep the size, or add a field with another name and a default".to_owned();
                ("FIXED_SIZE_MISMATCH", "/size".to_owned(), differs, remedy)
            }
            Some(Mismatch::Symbols) => {
                let symbols = missing_symbols(reader, writer);
                let reason = format!(
                    "{subject} can be {symbols} in the writer's schema, which {read} in the reader's schema lacks"
                );
                let remedy =
                    "keep the symbols, or give the enum a default; under FORWARD and FULL, the default \
                    must be registered before a symbol is added"
                        .to_owned();
                ("MISSING_ENUM_SYMBOLS", "/symbols".to_owned(), reason, remedy)
            }
            Some(Mismatch::MissingDefault(at)) => {
                let field = self.field_title(visit, at);
                let reason = format!(
                    "{field} has no default in the reader's schema, and is missing in the writer's schema"
                );
                let remedy = "give an added field a default; to remove a field under FORWARD or FULL, first \
                    register a version that gives it a default"
                    .to_owned();
                ("READER_FIELD_MISSING_DEFAULT_VALUE", format!("/fields/{at}"), reason, remedy)
            }
            Some(Mismatch::AmbiguousField(at)) => {
                let field = self.field_title(visit, at);
                let reason = format!(
                    "the aliases of {field} in the reader's schema match several fields in the writer's schema"
                );
                let remedy = "remove aliases or fields until only one field matches".to_owned();
                ("NAME_MISMATCH", format!("/fields/{at}/aliases"), reason, remedy)
            }
        };
        self.comparison.reject(Difference { kind, path: self.path(visit, &suffix), reason, remedy });
    }

    fn warn(&mut self, visit: usize) {
        let (reader, writer) = self.types(visit);
        let (Some(read), Some(written)) = (reader.logical, writer.logical) else { return };
        let kind = match (read, written) {
            (Logical::Decimal(read), Logical::Decimal(written)) if read.scale != written.scale => {
                "DECIMAL_SCALE_CHANGED"
            }
            (Logical::Time(read), Logical::Time(written)) if read != written => "TIME_UNIT_CHANGED",
            _ => return,
        };
        let is_full = Comparison::FINDINGS_MAX <= self.comparison.warnings.len();
        if is_full || !self.graph.pairs[self.visits[visit].pair].is_compatible {
            return;
        }
        let reason = format!(
            "{} is {read} in the reader's schema, but {written} in the writer's schema, and Avro does not convert \
             the values",
            self.subject(visit)
        );
        let remedy = "keep the logical type, or add a field with another name and a default".to_owned();
        self.comparison.warn(Difference { kind, path: self.path(visit, ""), reason, remedy });
    }
}

fn title(described: &Type) -> String {
    let keyword = described.kind.keyword();
    match (&described.kind, described.name()) {
        (Kind::Fixed(size), _) => format!("fixed {} of {size} bytes", excerpt(&described.label())),
        (_, Some(name)) => format!("{keyword} {}", excerpt(&name.to_string())),
        (_, None) => keyword.to_owned(),
    }
}

fn missing_symbols(reader: &Type, writer: &Type) -> String {
    let (Kind::Enum(reader), Kind::Enum(writer)) = (&reader.kind, &writer.kind) else { return String::new() };
    let mut missing = writer.symbols.iter().filter(|symbol| !reader.positions.contains_key(*symbol));
    let mut listed: Vec<_> = missing.by_ref().take(SYMBOLS_MAX).map(|symbol| excerpt(symbol)).collect();
    listed.extend(missing.next().map(|_| "...".to_owned()));
    listed.join(", ")
}
