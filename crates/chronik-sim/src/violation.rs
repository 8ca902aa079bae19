//! The result of a `groups`, `consumer-groups`, `transactions` or `identity` history.

use crate::trace::Trace;

/// A history that violated an invariant.
#[derive(Clone, Debug)]
pub struct Violation {
    /// The seed of the history.
    pub seed: u64,
    /// The checker's name, a colon, and a description of the violation.
    pub finding: String,
    /// The trace, or nothing if tracing was off.
    pub lines: Vec<String>,
}

/// The hash and lines of a history's trace, or the violation that ended the history.
pub type RunResult = Result<(u64, Vec<String>), Box<Violation>>;

/// Attaches the trace to the outcome of a history's checks.
pub(crate) fn with_trace(seed: u64, outcome: Result<(), String>, trace: &Trace) -> RunResult {
    let lines = trace.lines().to_vec();
    match outcome {
        Ok(()) => Ok((trace.hash(), lines)),
        Err(finding) => Err(Box::new(Violation { seed, finding, lines })),
    }
}
