//! Decides whether a reader's schema accepts a writer's documents, keyword by keyword.
//!
//! The verdicts are those of Confluent's rules, which are close to "the writer's documents are a subset of the
//! reader's". `tests/oracle.rs` names the differences. The keywords that those rules ignore are compared too.
//!
//! The rules look at one pair of subschemas at a time, and nothing recurses. To report, each pair that must be
//! compatible is visited once. To choose among alternatives, [`Comparer::holds`] assumes that new pairs are compatible,
//! and checks a pair again whenever one that it relied on turns out not to be. Recursive schemas need nothing more.

mod combinators;
mod containers;
mod matching;
mod scalars;
mod unevaluated;

use std::collections::{HashMap, HashSet, VecDeque};

use super::graph::{Graph, Id};
use super::values::Types;
use crate::comparison::{Comparison, Difference, Policy};
use crate::limits::{Budget, BudgetExceeded, DEPTH_MAX};
use crate::text;

/// The steps for remembering a pair, which bound the memory of a comparison.
const PAIR_STEPS: u64 = 16;

type Checked<T = ()> = Result<T, BudgetExceeded>;

/// A subschema, or some of its keywords.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Term {
    Whole(Id),
    /// The keywords other than `allOf`, `anyOf` and `oneOf`, for values of these types.
    Own(Id, Types),
    AnyOf(Id),
    OneOf(Id),
}

impl Term {
    fn id(self) -> Id {
        let (Self::Whole(id) | Self::Own(id, _) | Self::AnyOf(id) | Self::OneOf(id)) = self;
        id
    }
}

/// The claim that `reader` accepts the values of `writer`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Pair {
    reader: Term,
    writer: Term,
    /// Whether the two schemas have changed roles, as they do under `not`.
    is_reversed: bool,
}

/// The way from a subschema to one inside it.
#[derive(Clone, Copy)]
enum Step<'a> {
    Here,
    Keyword(&'static str),
    Name(&'static str, &'a str),
    Index(&'static str, usize),
}

/// What is known about a pair.
struct Verdict {
    pair: Pair,
    holds: bool,
    is_queued: bool,
    /// The verdicts that rely on this one.
    dependents: Vec<usize>,
}

struct Visit<'a> {
    pair: Pair,
    parent: usize,
    step: Step<'a>,
}

#[derive(Clone, Copy)]
enum Mode {
    /// The rules report the differences of this visit.
    Report(usize),
    /// The rules only decide this verdict.
    Decide(usize),
}

struct Comparer<'a> {
    graphs: [&'a Graph; 2],
    policy: Policy,
    budget: &'a mut Budget,
    mode: Mode,
    verdicts: Vec<Verdict>,
    verdicts_by_pair: HashMap<Pair, usize>,
    undecided: VecDeque<usize>,
    visits: Vec<Visit<'a>>,
    visited: HashSet<Pair>,
    comparison: Comparison,
}

pub(super) fn compare(
    reader: &Graph,
    writer: &Graph,
    policy: Policy,
    budget: &mut Budget,
) -> Checked<Comparison> {
    let pair =
        Pair { reader: Term::Whole(reader.root), writer: Term::Whole(writer.root), is_reversed: false };
    let mut comparer = Comparer {
        graphs: [reader, writer],
        policy,
        budget,
        mode: Mode::Report(0),
        verdicts: Vec::new(),
        verdicts_by_pair: HashMap::new(),
        undecided: VecDeque::new(),
        visits: vec![Visit { pair, parent: 0, step: Step::Here }],
        visited: HashSet::from([pair]),
        comparison: Comparison::default(),
    };
    let mut next = 0;
    while next < comparer.visits.len()
        && comparer.comparison.incompatibilities.len() < Comparison::FINDINGS_MAX
    {
        comparer.mode = Mode::Report(next);
        comparer.compare_terms()?;
        next += 1;
    }
    Ok(comparer.comparison)
}

impl<'a> Comparer<'a> {
    /// The pair that the rules are looking at.
    fn pair(&self) -> Pair {
        match self.mode {
            Mode::Report(visit) => self.visits[visit].pair,
            Mode::Decide(verdict) => self.verdicts[verdict].pair,
        }
    }

    fn reader(&self) -> &'a Graph {
        self.graphs[usize::from(self.pair().is_reversed)]
    }

    fn writer(&self) -> &'a Graph {
        self.graphs[usize::from(!self.pair().is_reversed)]
    }

    fn terms(&self, reader: Term, writer: Term) -> Pair {
        Pair { reader, writer, is_reversed: self.pair().is_reversed }
    }

    fn schemas(&self, reader: Id, writer: Id) -> Pair {
        self.terms(Term::Whole(reader), Term::Whole(writer))
    }

    /// Two subschemas with their roles exchanged.
    fn reversed(&self, reader: Id, writer: Id) -> Pair {
        Pair { is_reversed: !self.pair().is_reversed, ..self.schemas(writer, reader) }
    }

    fn is_reporting(&self) -> bool {
        matches!(self.mode, Mode::Report(_))
    }

    /// Whether a pair is compatible. While deciding, `true` is provisional.
    fn holds(&mut self, pair: Pair) -> Checked<bool> {
        self.budget.spend(1)?;
        if let Mode::Decide(current) = self.mode
            && !self.verdicts[current].holds
        {
            return Ok(false);
        }
        let next = self.verdicts.len();
        let index = *self.verdicts_by_pair.entry(pair).or_insert(next);
        if index == next {
            self.budget.spend(PAIR_STEPS)?;
            self.verdicts.push(Verdict { pair, holds: true, is_queued: true, dependents: Vec::new() });
            self.undecided.push_back(index);
        }
        match self.mode {
            Mode::Decide(current) if self.verdicts[index].holds => {
                self.verdicts[index].dependents.push(current);
            }
            Mode::Decide(_) => {}
            Mode::Report(_) => self.decide()?,
        }
        Ok(self.verdicts[index].holds)
    }

    fn decide(&mut self) -> Checked {
        let mode = self.mode;
        while let Some(index) = self.undecided.pop_front() {
            self.verdicts[index].is_queued = false;
            self.mode = Mode::Decide(index);
            self.compare_terms()?;
            if self.verdicts[index].holds {
                continue;
            }
            for dependent in std::mem::take(&mut self.verdicts[index].dependents) {
                let verdict = &mut self.verdicts[dependent];
                if verdict.holds && !verdict.is_queued {
                    verdict.is_queued = true;
                    self.undecided.push_back(dependent);
                }
            }
        }
        self.mode = mode;
        Ok(())
    }

    /// Makes the current pair depend on another.
    fn require(&mut self, step: Step<'a>, pair: Pair) -> Checked {
        match self.mode {
            Mode::Decide(current) => self.verdicts[current].holds = self.holds(pair)?,
            Mode::Report(parent) => {
                self.budget.spend(1)?;
                if self.visited.insert(pair) {
                    self.budget.spend(PAIR_STEPS)?;
                    self.visits.push(Visit { pair, parent, step });
                }
            }
        }
        Ok(())
    }

    /// Records an incompatibility. `texts` gets the name of the field at `step`, and returns the reason and the remedy.
    fn reject(&mut self, kind: &'static str, step: Step<'a>, texts: impl FnOnce(&str) -> (String, String)) {
        match self.mode {
            Mode::Decide(current) => self.verdicts[current].holds = false,
            Mode::Report(visit) if self.comparison.incompatibilities.len() < Comparison::FINDINGS_MAX => {
                self.comparison.reject(self.difference(visit, kind, step, texts));
            }
            Mode::Report(_) => {}
        }
    }

    fn difference(
        &self,
        visit: usize,
        kind: &'static str,
        last: Step<'a>,
        texts: impl FnOnce(&str) -> (String, String),
    ) -> Difference {
        let visits = std::iter::successors(Some(visit), |at| (*at != 0).then(|| self.visits[*at].parent));
        let mut steps: Vec<_> = [last].into_iter().chain(visits.map(|at| self.visits[at].step)).collect();
        let mut path = if DEPTH_MAX < steps.len() { "#/..." } else { "#" }.to_owned();
        steps.truncate(DEPTH_MAX);
        let mut field = String::new();
        for step in steps.into_iter().rev() {
            let segment = match step {
                Step::Here => String::new(),
                Step::Keyword(keyword) => format!("/{keyword}"),
                Step::Name(keyword, name) => format!("/{keyword}/{}", text::segment(name)),
                Step::Index(keyword, at) => format!("/{keyword}/{at}"),
            };
            path += &segment;
            let part = match step {
                Step::Name("properties", name) => format!(".{}", text::field(name)),
                Step::Name("patternProperties", _) | Step::Keyword("additionalProperties") => ".*".to_owned(),
                Step::Keyword("items" | "additionalItems") => "[]".to_owned(),
                Step::Index("items", at) => format!("[{at}]"),
                Step::Here | Step::Keyword(_) | Step::Name(..) | Step::Index(..) => String::new(),
            };
            field += &part;
        }
        let (reason, remedy) = texts(&match field.strip_prefix('.') {
            Some("*") => "an additional property".to_owned(),
            Some(property) => format!("the property '{property}'"),
            None if field.is_empty() => "the document".to_owned(),
            None => format!("the item '{field}'"),
        });
        Difference { kind, path: if path == "#" { "#/".to_owned() } else { path }, reason, remedy }
    }
}
