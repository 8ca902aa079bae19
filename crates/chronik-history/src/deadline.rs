//! The assertion that writes and commits succeed in time.

use std::collections::BTreeMap;

use crate::violation::Report;
use crate::{Assertion, Call, Delivery, Operation, Outcome, Value};

/// What a client retries until it succeeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Goal<'a> {
    Produce(Value),
    CommitTransaction(u64),
    /// A client commits its latest offset instead of repeating one, until its generation ends.
    CommitOffset(&'a str, i32, i32),
}

fn goal_of(call: &Call) -> Option<Goal<'_>> {
    if let Operation::CommitTransaction { transaction, .. } = call.operation {
        Some(Goal::CommitTransaction(transaction))
    } else if let Operation::CommitOffset(it, None) = &call.operation {
        Some(Goal::CommitOffset(&it.group, it.index, it.generation))
    } else {
        call.produce().filter(|it| it.delivery != Delivery::Plain).map(|it| Goal::Produce(it.first))
    }
}

/// Checks some calls against the deadlines of the whole history.
pub(crate) fn check<'a>(
    history: &[Call],
    calls: &(impl Iterator<Item = &'a Call> + Clone),
    report: &mut Report<'_>,
) {
    for deadline in history {
        let Operation::Deadline(within_ms) = deadline.operation else { continue };
        let mut later: Vec<_> = calls.clone().filter(|call| deadline.start_ms < call.end_ms).collect();
        later.sort_by_key(|call| call.end_ms);
        let mut waiting = BTreeMap::new();
        for (call, goal) in later.into_iter().filter_map(|call| Some((call, goal_of(call)?))) {
            let since_ms = *waiting.entry(goal).or_insert(call.start_ms.max(deadline.start_ms));
            if since_ms.saturating_add(within_ms) < call.end_ms {
                let text =
                    format_args!("{goal:?} has not succeeded within {within_ms} ms after {since_ms} ms");
                report.add(Assertion::Deadline, call.end_ms, text);
                break;
            }
            if call.outcome == Outcome::Success {
                waiting.remove(&goal);
            }
        }
    }
}
