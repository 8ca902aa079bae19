//! Checks a history of client calls against Chronik's guarantee (ADR 106).
//!
//! The checker reads only what clients have sent and received. It knows nothing about brokers or faults, and makes no
//! exception. A history may end at any time, and its calls may be in any order.

mod call;
mod deadline;
mod groups;
mod metadata;
mod partition;
mod producers;
mod retention;
#[cfg(test)]
mod tests;
mod transactions;
mod violation;

use std::collections::BTreeMap;

pub use call::{
    Call, Delivery, GroupOffset, Operation, Outcome, Partition, Produce, ProducerEpoch, Read, Run,
    TopicConfig, Value,
};
pub use violation::{Assertion, Violation};

use partition::PartitionHistory;
use retention::Retention;
use transactions::Transactions;
use violation::Report;

/// Returns the violations of a history, in the order in which its calls prove them.
///
/// A history stores runs of records. Only one partition at a time is expanded to single records.
pub fn check(calls: &[Call]) -> Vec<Violation> {
    let mut names = BTreeMap::new();
    let mut partitions: BTreeMap<Partition, Vec<&Call>> = BTreeMap::new();
    for call in calls {
        if let Operation::Topic { name, id } = &call.operation {
            names.insert(*id, name.as_str());
        }
        if let Some(partition) = call.operation.partition() {
            partitions.entry(partition).or_default().push(call);
        }
    }
    let mut report = Report::new(&names);
    let transactions = Transactions::new(calls, &partitions);
    for (partition, own) in &partitions {
        let retention = Retention::new(calls, names.get(&partition.topic).copied(), partition.index);
        let history = PartitionHistory::new(own, retention, &transactions);
        report.partition = Some(*partition);
        history.check_producers(&mut report);
        history.check_reads(&mut report);
        metadata::check_leaders(own, &mut report);
        deadline::check(calls, &own.iter().copied(), &mut report);
    }
    report.partition = None;
    transactions.check_fencing(&mut report);
    groups::check(calls, &transactions, &mut report);
    metadata::check_topics(calls, &mut report);
    deadline::check(calls, &calls.iter().filter(|call| call.operation.partition().is_none()), &mut report);
    report.into_violations()
}
