//! The regular expressions of a schema, with limits on compiling and matching them.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use chronik_regex::Regex;

use super::stack::with_large_stack;
use crate::limits::{Budget, BudgetExceeded};

/// The size of all compiled patterns of one schema, in bytes.
const COMPILED_BYTES_MAX: usize = 128 << 20;
/// The size that a refused pattern counts as.
const REFUSED_BYTES: usize = 1 << 20;
/// The steps of the matcher that take about as long as one step of a [`Budget`].
const MATCHER_STEPS_PER_STEP: u64 = 8;

/// The position of a pattern among those of its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct PatternId(usize);

/// Why a pattern cannot be compiled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Unusable {
    Invalid,
    /// The schema's other patterns have used up [`COMPILED_BYTES_MAX`].
    TooMany,
}

/// The result of a search.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Match {
    Yes,
    No,
    /// The pattern of a stored schema cannot be compiled.
    Unusable,
    /// The search has used the rest of the budget, or its limit of memory.
    Abandoned,
}

#[derive(Debug)]
struct Pattern {
    text: Arc<str>,
    compiled: OnceLock<Result<Regex, Unusable>>,
}

/// The distinct patterns of a schema. Each is compiled on its first use.
#[derive(Debug, Default)]
pub(super) struct Patterns {
    by_id: Vec<Pattern>,
    ids: BTreeMap<Arc<str>, PatternId>,
    compiled_bytes: AtomicUsize,
}

impl Patterns {
    pub(super) fn add(&mut self, text: &str) -> PatternId {
        *self.ids.entry(text.into()).or_insert_with_key(|text| {
            self.by_id.push(Pattern { text: Arc::clone(text), compiled: OnceLock::new() });
            PatternId(self.by_id.len() - 1)
        })
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    pub(super) fn text(&self, id: PatternId) -> &str {
        &self.by_id[id.0].text
    }

    pub(super) fn check(&self, id: PatternId) -> Result<(), Unusable> {
        self.compiled(id).map(drop)
    }

    /// Searches a text for a pattern, and spends the steps that this has taken.
    pub(super) fn search(
        &self,
        id: PatternId,
        text: &str,
        budget: &mut Budget,
    ) -> Result<Match, BudgetExceeded> {
        budget.spend(1)?;
        let Ok(regex) = self.compiled(id) else { return Ok(Match::Unusable) };
        let allowed = budget.left().saturating_mul(MATCHER_STEPS_PER_STEP);
        let mut steps_left = allowed;
        let found = regex.is_match(text, &mut steps_left);
        budget.spend((allowed - steps_left) / MATCHER_STEPS_PER_STEP)?;
        Ok(found.map_or(Match::Abandoned, |is_match| if is_match { Match::Yes } else { Match::No }))
    }

    fn compiled(&self, id: PatternId) -> Result<&Regex, Unusable> {
        let pattern = &self.by_id[id.0];
        // The compiler recurses for each nested group and quantifier.
        let compile = || with_large_stack(|| self.compile(&pattern.text)).unwrap_or(Err(Unusable::TooMany));
        pattern.compiled.get_or_init(compile).as_ref().map_err(|why| *why)
    }

    fn compile(&self, text: &str) -> Result<Regex, Unusable> {
        // The translation from ECMA 262 may parse a pattern again after each escape sequence.
        self.reserve(text.len().saturating_mul(1 + text.matches('\\').count()).saturating_mul(8))?;
        let regex = Regex::json_schema(text);
        // A pattern that repeats too much takes time before it is refused.
        self.reserve(regex.as_ref().map_or(REFUSED_BYTES, Regex::size_bytes))?;
        regex.ok_or(Unusable::Invalid)
    }

    fn reserve(&self, size_bytes: usize) -> Result<(), Unusable> {
        let add = |used: usize| used.checked_add(size_bytes).filter(|used| *used <= COMPILED_BYTES_MAX);
        let reserved = self.compiled_bytes.try_update(Ordering::Relaxed, Ordering::Relaxed, add);
        reserved.map(drop).map_err(|_| Unusable::TooMany)
    }
}
