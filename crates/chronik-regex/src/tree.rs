//! A parsed pattern, from the syntax trees of `regex-syntax` and `fancy-regex`.

use std::sync::Arc;

use fancy_regex::{Assertion, Expr, LookAround};
use regex_automata::util::look::Look;
use regex_syntax::hir::{Class, Hir, HirKind};

use crate::COMPILED_BYTES_MAX;

/// A set of characters.
#[derive(Debug)]
pub(crate) struct Set {
    /// One bit for each ASCII member.
    ascii: u128,
    /// The first and last members of sorted ranges.
    ranges: Vec<(char, char)>,
}

impl Set {
    #[inline]
    pub(crate) fn contains(&self, found: char) -> bool {
        if found.is_ascii() {
            return (self.ascii >> u32::from(found)) & 1 == 1;
        }
        let index = self.ranges.partition_point(|(_, last)| *last < found);
        self.ranges.get(index).is_some_and(|(first, _)| *first <= found)
    }
}

/// A part of a pattern that is matched on its own. Once it has matched, its other choices are not tried.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Isolated {
    Atomic,
    Around { is_behind: bool, is_negated: bool },
}

impl Isolated {
    /// Whether it reads the text from right to left, given the direction of the enclosing part.
    pub(crate) const fn is_backward(self, outside: bool) -> bool {
        if let Self::Around { is_behind, .. } = self { is_behind } else { outside }
    }
}

pub(crate) enum Node {
    Char(Arc<Set>),
    Look(Look),
    Sequence(Vec<Node>),
    Choice(Vec<Node>),
    /// `max` is `usize::MAX` if there is no limit.
    Repeat {
        node: Box<Node>,
        min: usize,
        max: usize,
        is_greedy: bool,
    },
    /// A capturing group and its number, from 1.
    Group(usize, Box<Node>),
    Backreference {
        group: usize,
        ignores_case: bool,
    },
    /// The first node if the group has matched, or else the second.
    IfGroup(usize, Box<[Node; 2]>),
    Isolated(Isolated, Box<Node>),
}

impl Node {
    /// Whether the node may match without consuming a character.
    pub(crate) fn may_be_empty(&self) -> bool {
        match self {
            Self::Char(_) => false,
            Self::Sequence(nodes) => nodes.iter().all(Self::may_be_empty),
            Self::Choice(nodes) => nodes.iter().any(Self::may_be_empty),
            Self::Repeat { node, min, .. } => *min == 0 || node.may_be_empty(),
            Self::Group(_, node) | Self::Isolated(Isolated::Atomic, node) => node.may_be_empty(),
            Self::Look(_)
            | Self::Backreference { .. }
            | Self::IfGroup(..)
            | Self::Isolated(Isolated::Around { .. }, _) => true,
        }
    }
}

pub(crate) struct Tree {
    pub(crate) root: Node,
    /// The highest group that the pattern refers to, or 0. Later groups need not capture.
    pub(crate) last_group: usize,
    /// The size of all sets.
    pub(crate) size_bytes: usize,
}

impl Tree {
    /// Parses the syntax of the `regex` crate.
    pub(crate) fn standard(pattern: &str) -> Option<Self> {
        let mut reader = Reader::default();
        let root = reader.standard(&regex_syntax::parse(pattern).ok()?)?;
        Some(Self { root, last_group: 0, size_bytes: reader.size_bytes })
    }

    /// Parses the syntax of `fancy-regex`, as far as Java or ECMA 262 have its constructs.
    pub(crate) fn extended(pattern: &str) -> Option<Self> {
        let mut reader = Reader::default();
        let root = reader.extended(&Expr::parse_tree(pattern).ok()?.expr)?;
        let Reader { size_bytes, group_count, last_group } = reader;
        (last_group <= group_count).then_some(Self { root, last_group, size_bytes })
    }

    /// The pattern that matches only a whole text.
    pub(crate) fn anchored(self) -> Self {
        Self { root: Node::Sequence(vec![Node::Look(Look::Start), self.root, Node::Look(Look::End)]), ..self }
    }
}

#[derive(Default)]
struct Reader {
    size_bytes: usize,
    group_count: usize,
    last_group: usize,
}

impl Reader {
    fn set(&mut self, ranges: Vec<(char, char)>) -> Option<Node> {
        self.size_bytes += size_of::<Set>() + size_of_val(ranges.as_slice());
        let members = ranges.iter().flat_map(|(first, last)| u32::from(*first)..=u32::from(*last).min(127));
        let ascii = members.fold(0_u128, |bits, member| bits | (1 << member));
        (self.size_bytes <= COMPILED_BYTES_MAX).then(|| Node::Char(Arc::new(Set { ascii, ranges })))
    }

    fn standard(&mut self, hir: &Hir) -> Option<Node> {
        Some(match hir.kind() {
            HirKind::Empty => Node::Sequence(Vec::new()),
            HirKind::Literal(literal) => {
                let chars = str::from_utf8(&literal.0).ok()?.chars();
                let mut nodes = chars.map(|it| self.set(vec![(it, it)])).collect::<Option<Vec<_>>>()?;
                if nodes.len() == 1 { nodes.pop()? } else { Node::Sequence(nodes) }
            }
            HirKind::Class(Class::Unicode(class)) => {
                self.set(class.iter().map(|range| (range.start(), range.end())).collect())?
            }
            // Its members are ASCII, because the parser accepts only patterns that match UTF-8.
            HirKind::Class(Class::Bytes(class)) => {
                self.set(class.iter().map(|it| (char::from(it.start()), char::from(it.end()))).collect())?
            }
            HirKind::Look(look) => Node::Look(Look::from_repr(look.as_repr())?),
            HirKind::Repetition(repetition) => Node::Repeat {
                node: Box::new(self.standard(&repetition.sub)?),
                min: repetition.min as usize,
                max: repetition.max.map_or(usize::MAX, |max| max as usize),
                is_greedy: repetition.greedy,
            },
            HirKind::Capture(capture) => self.standard(&capture.sub)?,
            HirKind::Concat(parts) => {
                Node::Sequence(parts.iter().map(|part| self.standard(part)).collect::<Option<_>>()?)
            }
            HirKind::Alternation(parts) => {
                Node::Choice(parts.iter().map(|part| self.standard(part)).collect::<Option<_>>()?)
            }
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the other constructs are those of Oniguruma")]
    fn extended(&mut self, expr: &Expr) -> Option<Node> {
        Some(match expr {
            Expr::Assertion(Assertion::EndTextIgnoreTrailingNewlines { .. }) => {
                self.extended(&Expr::parse_tree(r"(?=\n?\z)").ok()?.expr)?
            }
            Expr::Empty
            | Expr::Any { .. }
            | Expr::Assertion(_)
            | Expr::Literal { .. }
            | Expr::Delegate { .. } => {
                let mut text = String::new();
                expr.to_str(&mut text, 0);
                self.standard(&regex_syntax::parse(&text).ok()?)?
            }
            Expr::ContinueFromPreviousMatchEnd => Node::Look(Look::Start),
            Expr::Concat(parts) => {
                Node::Sequence(parts.iter().map(|part| self.extended(part)).collect::<Option<_>>()?)
            }
            Expr::Alt(parts) => {
                Node::Choice(parts.iter().map(|part| self.extended(part)).collect::<Option<_>>()?)
            }
            Expr::Repeat { child, lo, hi, greedy } if lo <= hi => {
                Node::Repeat { node: Box::new(self.extended(child)?), min: *lo, max: *hi, is_greedy: *greedy }
            }
            Expr::Group(inner) => {
                self.group_count += 1;
                let number = self.group_count;
                Node::Group(number, Box::new(self.extended(inner)?))
            }
            Expr::Backref { group, casei } => {
                Node::Backreference { group: self.refer(*group)?, ignores_case: *casei }
            }
            Expr::Conditional { condition, true_branch, false_branch } => {
                let Expr::BackrefExistsCondition { group, .. } = &**condition else { return None };
                let branches = [self.extended(true_branch)?, self.extended(false_branch)?];
                Node::IfGroup(self.refer(*group)?, Box::new(branches))
            }
            Expr::AtomicGroup(inner) => Node::Isolated(Isolated::Atomic, Box::new(self.extended(inner)?)),
            Expr::LookAround(inner, kind) => {
                let is_behind = matches!(kind, LookAround::LookBehind | LookAround::LookBehindNeg);
                let is_negated = matches!(kind, LookAround::LookAheadNeg | LookAround::LookBehindNeg);
                Node::Isolated(Isolated::Around { is_behind, is_negated }, Box::new(self.extended(inner)?))
            }
            _ => return None,
        })
    }

    fn refer(&mut self, group: usize) -> Option<usize> {
        self.last_group = self.last_group.max(group);
        (0 < group).then_some(group)
    }
}
