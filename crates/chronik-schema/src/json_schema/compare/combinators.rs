//! The rules for `allOf`, `anyOf`, `oneOf` and references.

use std::collections::HashSet;

use super::{Checked, Comparer, Pair, Step, Term, matching};
use crate::comparison::Policy;
use crate::json_schema::graph::{Graph, Id};
use crate::json_schema::values::Types;
use crate::limits::Budget;

/// The terms that a value must all match, with references and nested `allOf`s expanded.
fn conjuncts(graph: &Graph, term: Term, budget: &mut Budget) -> Checked<Vec<Term>> {
    let Term::Whole(id) = term else { return Ok(vec![term]) };
    let (mut terms, mut pending, mut seen) = (Vec::new(), vec![id], HashSet::new());
    while let Some(id) = pending.pop() {
        budget.spend(1)?;
        let node = &graph[id];
        if node.is_target && !seen.insert(id) {
            continue;
        }
        terms.extend(node.has_own_keywords().then_some(Term::Own(id, node.types)));
        terms.extend((!node.any_of.is_empty()).then_some(Term::AnyOf(id)));
        terms.extend((!node.one_of.is_empty()).then_some(Term::OneOf(id)));
        pending.extend(node.all_of.iter().rev());
    }
    Ok(terms)
}

/// The types that all these terms allow.
fn common_types(terms: &[Term]) -> Types {
    terms.iter().fold(Types::ALL, |all, term| if let Term::Own(_, types) = term { all & *types } else { all })
}

/// The alternatives of a union or of a `type` array. Other terms have none.
fn alternatives(graph: &Graph, term: Term) -> Vec<Term> {
    match term {
        Term::AnyOf(id) => graph[id].any_of.iter().copied().map(Term::Whole).collect(),
        Term::OneOf(id) => graph[id].one_of.iter().copied().map(Term::Whole).collect(),
        Term::Own(id, types) if types.is_union() => {
            types.members().map(|(_, types)| Term::Own(id, types)).collect()
        }
        Term::Own(..) | Term::Whole(_) => Vec::new(),
    }
}

fn keyword(term: Term) -> &'static str {
    match term {
        Term::AnyOf(_) => "anyOf",
        Term::OneOf(_) => "oneOf",
        Term::Own(..) | Term::Whole(_) => "type",
    }
}

fn digests(graph: &Graph, terms: &[Term]) -> Vec<u64> {
    terms.iter().map(|term| graph[term.id()].digest).collect()
}

impl Comparer<'_> {
    /// Applies the rules to the current pair.
    pub(super) fn compare_terms(&mut self) -> Checked {
        let pair = self.pair();
        let readers = conjuncts(self.reader(), pair.reader, self.budget)?;
        let mut writers = conjuncts(self.writer(), pair.writer, self.budget)?;
        let types = common_types(&writers);
        if readers.is_empty() || types == Types::NONE {
            return Ok(());
        }
        for writer in &mut writers {
            if let Term::Own(_, own) = writer {
                *own = types;
            }
        }
        if writers.is_empty() {
            writers.push(Term::Own(Id::ANYTHING, Types::ALL));
        }
        match (&readers[..], &writers[..]) {
            (&[Term::Own(reader, _)], &[Term::Own(writer, types)]) => {
                self.compare_keywords(reader, writer, types)
            }
            (&[reader @ Term::Own(..)], &[writer]) => self.compare_with_union(reader, writer),
            (&[reader @ (Term::AnyOf(_) | Term::OneOf(_))], _) => self.compare_union(reader, &writers),
            _ => self.compare_products(&readers, &writers),
        }
    }

    /// Only the writer is a union.
    fn compare_with_union(&mut self, reader: Term, writer: Term) -> Checked {
        let types = self.reader()[reader.id()].types;
        if types != Types::ALL && !types.is_union() {
            self.reject("TYPE_CHANGED", Step::Here, |field| {
                let keyword = keyword(writer);
                (
                    format!(
                        "{field} has {keyword} in the writer's schema, but only {} in the reader's schema",
                        types.describe()
                    ),
                    format!("use {keyword} in both schemas, or in neither"),
                )
            });
            return Ok(());
        }
        for (at, alternative) in alternatives(self.writer(), writer).into_iter().enumerate() {
            self.require(Step::Index(keyword(writer), at), self.terms(reader, alternative))?;
        }
        Ok(())
    }

    /// The reader is a union.
    fn compare_union(&mut self, reader: Term, writers: &[Term]) -> Checked {
        let (name, whole) = (keyword(reader), self.pair().writer);
        let readers = alternatives(self.reader(), reader);
        let written = if let [writer] = writers { alternatives(self.writer(), *writer) } else { Vec::new() };
        self.budget.spend((readers.len() + written.len()) as u64)?;
        // Values may match several alternatives of `anyOf`, which `oneOf` forbids.
        let is_stricter = matches!((reader, writers), (Term::OneOf(_), [Term::AnyOf(_) | Term::Own(..)]));
        let mut assigned = Vec::new();
        if !written.is_empty() && !is_stricter {
            let (rows, columns) = (digests(self.writer(), &written), digests(self.reader(), &readers));
            assigned = matching::assign(&rows, &columns, |row, column| {
                self.holds(self.terms(readers[column], written[row]))
            })?;
            if assigned.iter().all(Option::is_some) {
                for (writer, at) in written.iter().zip(assigned.iter().flatten()) {
                    self.require(Step::Index(name, *at), self.terms(readers[*at], *writer))?;
                }
                return self.compare_new_alternatives(
                    reader,
                    &assigned.into_iter().flatten().collect(),
                    &written,
                );
            }
        }
        let containing = readers.iter().enumerate().map(|(at, term)| (Step::Index(name, at), *term, whole));
        let parts = writers.iter().filter(|_| 1 < writers.len()).map(|writer| (Step::Here, reader, *writer));
        let mut found = None;
        for (step, reader, writer) in containing.chain(parts) {
            // Each candidate is requested, so that one more pass decides even if most of them fail.
            if self.holds(self.terms(reader, writer))? {
                found = found.or(Some((step, self.terms(reader, writer))));
            }
        }
        if let Some((step, pair)) = found {
            if let Step::Index(_, at) = step {
                self.compare_new_alternatives(reader, &HashSet::from([at]), &[whole])?;
            }
            return self.require(step, pair);
        }

        if is_stricter && !written.is_empty() {
            self.reject("COMBINED_TYPE_CHANGED", Step::Here, |field| {
                let before = writers.first().copied().map_or("anyOf", keyword);
                (
                    format!(
                        "{field} has oneOf in the reader's schema, but {before} lists its \
                         alternatives in the writer's schema"
                    ),
                    "keep the keyword that lists the alternatives".to_owned(),
                )
            });
            return Ok(());
        }
        let kind = if readers.len() < written.len() {
            "SUM_TYPE_NARROWED"
        } else {
            "COMBINED_TYPE_SUBSCHEMAS_CHANGED"
        };
        let missing = assigned.iter().position(Option::is_none);
        self.reject(kind, Step::Here, |field| {
            let what = missing.map_or_else(|| "the values".to_owned(), |at| format!("alternative {at}"));
            (
                format!(
                    "{name} of {field} in the reader's schema has nothing that reads {what} of \
                     the writer's schema"
                ),
                "keep the alternatives compatible; BACKWARD only allows adding one, and FORWARD removing one"
                    .to_owned(),
            )
        });
        let taken: HashSet<_> = assigned.iter().flatten().collect();
        let free = readers.iter().copied().enumerate().filter(|(at, _)| !taken.contains(at)).collect();
        self.explain(name, free, missing.map_or(whole, |at| written[at]))
    }

    /// Rejects a new alternative of `oneOf` that includes one of the writer's, or is included in it, because a value must
    /// not match two. Only a report can do so: while deciding, a pair that holds may yet turn out not to.
    fn compare_new_alternatives(
        &mut self,
        reader: Term,
        taken: &HashSet<usize>,
        written: &[Term],
    ) -> Checked {
        if !matches!(reader, Term::OneOf(_)) || !self.is_reporting() || self.policy == Policy::Lenient {
            return Ok(());
        }
        let readers = alternatives(self.reader(), reader).into_iter().enumerate();
        for (at, new) in readers.filter(|(at, _)| !taken.contains(at)) {
            let types = common_types(&conjuncts(self.reader(), new, self.budget)?);
            for old in written {
                let inside = Pair { reader: *old, writer: new, is_reversed: !self.pair().is_reversed };
                if types.overlaps(common_types(&conjuncts(self.writer(), *old, self.budget)?))
                    && (self.holds(self.terms(new, *old))? || self.holds(inside)?)
                {
                    self.reject("SUM_TYPE_OVERLAPS", Step::Index("oneOf", at), |field| {
                        (
                            format!(
                                "values of {field} that the writer's schema allows match two alternatives of oneOf in \
                                 the reader's schema"
                            ),
                            "let the alternatives exclude each other, for example with a required const".to_owned(),
                        )
                    });
                    break;
                }
            }
        }
        Ok(())
    }

    /// Reports the differences from the only alternative that could have been meant for `writer`, if there is one.
    fn explain(&mut self, keyword: &'static str, mut free: Vec<(usize, Term)>, writer: Term) -> Checked {
        if !self.is_reporting() {
            return Ok(());
        }
        if 1 < free.len() {
            let types = common_types(&conjuncts(self.writer(), writer, self.budget)?);
            for (at, reader) in std::mem::take(&mut free) {
                if common_types(&conjuncts(self.reader(), reader, self.budget)?).overlaps(types) {
                    free.push((at, reader));
                }
            }
        }
        match free[..] {
            [(at, reader)] => self.require(Step::Index(keyword, at), self.terms(reader, writer)),
            _ => Ok(()),
        }
    }

    /// Each of the reader's terms needs one of the writer's that is at least as strict.
    fn compare_products(&mut self, readers: &[Term], writers: &[Term]) -> Checked {
        let (rows, columns) = (digests(self.reader(), readers), digests(self.writer(), writers));
        let assigned = matching::assign(&rows, &columns, |row, column| {
            self.holds(self.terms(readers[row], writers[column]))
        })?;
        if let Some(missing) = assigned.iter().position(Option::is_none) {
            let is_longer = writers.len() < readers.len();
            let kind = if is_longer { "PRODUCT_TYPE_EXTENDED" } else { "COMBINED_TYPE_SUBSCHEMAS_CHANGED" };
            self.reject(kind, Step::Here, |field| {
                (
                    format!(
                        "{field} must match a subschema in the reader's schema that has no \
                         counterpart in the writer's schema"
                    ),
                    "keep the subschemas compatible; BACKWARD only allows removing one, and FORWARD adding one".to_owned(),
                )
            });
            let taken: HashSet<_> = assigned.iter().flatten().collect();
            let mut free = writers.iter().enumerate().filter(|(at, _)| !taken.contains(at));
            if let (Some((_, writer)), None) = (free.next(), free.next()) {
                self.require(self.step_to(readers, missing), self.terms(readers[missing], *writer))?;
            }
            return Ok(());
        }
        for (at, column) in assigned.into_iter().flatten().enumerate() {
            self.require(self.step_to(readers, at), self.terms(readers[at], writers[column]))?;
        }
        Ok(())
    }

    /// The step to one of the reader's conjuncts. The subschema's own come first.
    fn step_to(&self, readers: &[Term], at: usize) -> Step<'static> {
        let own = readers.iter().take_while(|term| term.id() == self.pair().reader.id()).count();
        if at < own || readers.len() == 1 { Step::Here } else { Step::Index("allOf", at - own) }
    }
}
