//! Regular expressions for clients' patterns and texts, with look-around and backreferences (ADR 80).
//!
//! Other crates parse a pattern. The matcher is Chronik's own, because no library reports the work that a search has
//! done. With that count, a caller can accept every cheap search, and still stop an expensive one.
//!
//! A pattern that Kafka gives to `java.util.regex` is a [`Regex`]. Chronik's own options take a [`WholePattern`].

pub mod java;
mod matcher;
mod program;
#[cfg(test)]
mod tests;
mod tree;
mod whole;

use jsonschema_regex::{is_valid_ecma_regex, to_rust_regex, to_standard_regex};

use self::program::Program;
use self::tree::Tree;
pub use self::whole::{InvalidPattern, WholePattern};

/// The size of one compiled pattern, in bytes.
const COMPILED_BYTES_MAX: usize = 16 << 20;
/// The steps for one name.
const NAME_STEPS_MAX: u64 = 10_000_000;

/// A search has used all its steps, or its limit of memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TooComplex;

/// A compiled pattern.
#[derive(Debug)]
pub struct Regex(Program);

impl Regex {
    /// Compiles a pattern of JSON Schema, which may match any part of a text. Its syntax is that of ECMA 262, or else
    /// Java's, which Confluent's registry accepts. Returns `None` if it is invalid or too large.
    pub fn json_schema(pattern: &str) -> Option<Self> {
        let as_java = || Tree::extended(&java::translate_for_schema(pattern).ok()?.pattern);
        // The translation from ECMA 262 accepts this class and nested classes, but with other members.
        let is_java =
            pattern.contains("{Punct}") || (pattern.contains("]]") && !is_valid_ecma_regex(pattern));
        let tree = (if is_java { as_java() } else { None })
            .or_else(|| Tree::standard(&to_standard_regex(pattern).ok()?))
            .or_else(|| Tree::extended(&to_rust_regex(pattern).ok()?))
            .or_else(as_java)
            // Stored schemas may have the syntax of Rust's libraries.
            .or_else(|| Tree::extended(pattern));
        Program::compile(&tree?).map(Self)
    }

    /// Compiles a pattern in Java's syntax that must match a whole text. Returns `None` if it is invalid or too large.
    pub fn java_whole(pattern: &str) -> Option<Self> {
        let translated = java::translate(pattern).ok().and_then(|it| Tree::extended(&it.pattern));
        // Stored patterns may have the syntax of Rust's libraries.
        Program::compile(&translated.or_else(|| Tree::standard(pattern))?.anchored()).map(Self)
    }

    /// The memory that the pattern takes.
    pub const fn size_bytes(&self) -> usize {
        self.0.size_bytes
    }

    /// Searches a text, and subtracts the steps that it takes. A step reads one character or makes one decision.
    pub fn is_match(&self, text: &str, steps_left: &mut u64) -> Result<bool, TooComplex> {
        matcher::is_match(&self.0, text, steps_left)
    }

    /// Searches a short text, such as the name of a topic, with a budget of its own.
    pub fn matches_name(&self, name: &str) -> Result<bool, TooComplex> {
        let mut steps_left = NAME_STEPS_MAX;
        self.is_match(name, &mut steps_left)
    }
}
