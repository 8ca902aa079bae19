//! The assertions about leaders and topics.

use std::collections::{BTreeMap, BTreeSet};

use crate::violation::Report;
use crate::{Assertion, Call, Operation, Outcome};

/// Checks the calls of one partition.
pub(crate) fn check_leaders(calls: &[&Call], report: &mut Report<'_>) {
    let mut leaders: BTreeMap<i32, BTreeMap<i32, u64>> = BTreeMap::new();
    for call in calls {
        if let Operation::Leader { epoch, node, .. } = call.operation {
            let at_ms = leaders.entry(epoch).or_default().entry(node).or_insert(call.end_ms);
            *at_ms = call.end_ms.min(*at_ms);
        }
    }
    for (epoch, nodes) in leaders {
        let mut nodes: Vec<_> = nodes.into_iter().map(|(node, at_ms)| (at_ms, node)).collect();
        nodes.sort_unstable();
        if let [(_, first), (at_ms, second), ..] = nodes[..] {
            let text =
                format_args!("responses name the leaders {first} and {second} for leader epoch {epoch}");
            report.add(Assertion::OneLeader, at_ms, text);
        }
    }
}

/// A request deletes at most one topic with its name.
pub(crate) fn check_topics(calls: &[Call], report: &mut Report<'_>) {
    for listing in calls {
        let Operation::ListTopics(listed) = &listing.operation else { continue };
        let mut names: BTreeMap<&str, (BTreeSet<u128>, usize)> = BTreeMap::new();
        for call in calls {
            if let Operation::Topic { name, id } = &call.operation
                && call.end_ms < listing.start_ms
                && !listed.contains(id)
            {
                names.entry(name).or_default().0.insert(*id);
            } else if let Operation::DeleteTopic(name) = &call.operation
                && call.start_ms <= listing.end_ms
                && call.outcome != Outcome::Refusal
            {
                names.entry(name).or_default().1 += 1;
            }
        }
        for (name, (gone, requested)) in names {
            if requested < gone.len() {
                let text = format_args!(
                    "{requested} deletions of {name} were requested, but {} are gone",
                    gone.len()
                );
                report.add(Assertion::Topics, listing.end_ms, text);
            }
        }
    }
}
