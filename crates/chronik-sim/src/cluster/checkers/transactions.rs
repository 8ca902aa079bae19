//! C4 and C5: `read_committed` consumers see either all of a transaction, in every partition and with its offsets, or
//! none of it.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::LeaderEpoch;

use super::super::clients::{Attempt, OUTPUT_PARTITIONS};
use super::{Checkers, Rule};

/// The observations of transactions. Each transaction writes one number. A number is committed exactly once, however
/// many attempts were aborted before.
#[derive(Default)]
pub(super) struct TransactionHistory {
    /// The attempts whose commit was requested.
    requested: BTreeSet<Attempt>,
    /// The attempts whose commit was acknowledged, by transactional id and number.
    committed: BTreeMap<(u32, u64), Attempt>,
    /// The attempts that consumers have read, and in which partitions, by transactional id and number.
    seen: BTreeMap<(u32, u64), (Attempt, BTreeSet<i32>)>,
    /// The last number read for each transactional id and partition.
    last: BTreeMap<(u32, i32), u64>,
    /// The final position of each transactional id.
    ends: BTreeMap<u32, u64>,
    /// The latest producer id and epoch of each transactional id.
    newest: BTreeMap<u32, (i64, i16)>,
    /// The attempts whose producer was already fenced when it first requested the commit.
    fenced: BTreeSet<Attempt>,
    /// The last stable offset, by partition and leader epoch.
    stable: BTreeMap<(i32, LeaderEpoch), i64>,
}

impl Checkers {
    /// Records that a producer has initialized a transactional id, which fences all earlier producers.
    pub(in crate::cluster) fn producer_takes_over(&mut self, id: u32, producer: (i64, i16)) {
        let newest = self.transactions.newest.entry(id).or_insert(producer);
        *newest = producer.max(*newest);
    }

    /// The latest producer to initialize a transactional id.
    pub(in crate::cluster) fn newest_producer(&self, id: u32) -> Option<(i64, i16)> {
        self.transactions.newest.get(&id).copied()
    }

    /// Records a commit request. The commit may take effect from now on, unless the producer is already fenced.
    pub(in crate::cluster) fn attempt_may_commit(&mut self, attempt: Attempt, producer: Option<(i64, i16)>) {
        let newest = self.newest_producer(attempt.id);
        if self.transactions.requested.insert(attempt) && producer < newest {
            self.transactions.fenced.insert(attempt);
        }
    }

    /// Checks that the last stable offset in fetch responses never decreases within a leader epoch.
    pub(in crate::cluster) fn stable_offset(
        &mut self,
        partition: i32,
        epoch: LeaderEpoch,
        offset: i64,
    ) -> Result<(), String> {
        let known = self.transactions.stable.insert((partition, epoch), offset).unwrap_or(offset);
        if offset < known {
            return Err(format!(
                "in leader epoch {epoch} the last stable offset decreased from {known} to {offset}"
            ));
        }
        Ok(())
    }

    /// Checks an acknowledged commit.
    pub(in crate::cluster) fn attempt_committed(&mut self, attempt: Attempt) {
        let earlier = self.transactions.committed.insert((attempt.id, attempt.number), attempt);
        if let Some(earlier) = earlier.filter(|earlier| *earlier != attempt) {
            self.report(Rule::Transactions, format!("both {earlier:?} and {attempt:?} were committed"));
        }
    }

    /// Checks a record that a `read_committed` consumer has read.
    pub(in crate::cluster) fn attempt_is_read(
        &mut self,
        partition: i32,
        attempt: Attempt,
    ) -> Result<(), String> {
        let history = &mut self.transactions;
        let key = (attempt.id, attempt.number);
        if !history.requested.contains(&attempt) {
            return Err(format!("{attempt:?} is visible, but its commit was never requested"));
        }
        if history.fenced.contains(&attempt) {
            return Err(format!("{attempt:?} is visible, but its producer was fenced"));
        }
        if let Some(earlier) = history.last.insert((attempt.id, partition), attempt.number)
            && attempt.number <= earlier
        {
            return Err(format!("{attempt:?} is visible after number {earlier}"));
        }
        let (seen, partitions) = history.seen.entry(key).or_insert((attempt, BTreeSet::new()));
        if *seen != attempt {
            return Err(format!("{attempt:?} is visible in addition to {seen:?}"));
        }
        partitions.insert(partition);
        Ok(())
    }

    /// Records the position at which a producer with this transactional id finished.
    pub(in crate::cluster) fn transactor_ends(&mut self, id: u32, position: u64) {
        let end = self.transactions.ends.entry(id).or_default();
        *end = position.max(*end);
    }

    /// Checks the final outcome of all transactions.
    pub(super) fn final_transactions(&mut self) {
        if let Some(text) = self.transactions.find_violation() {
            self.report_unless_output_lost(text);
        }
    }
}

impl TransactionHistory {
    fn find_violation(&self) -> Option<String> {
        for (id, end) in &self.ends {
            for number in 0..*end {
                let seen = self.seen.get(&(*id, number));
                let partitions: BTreeSet<i32> = Attempt::partitions(number).collect();
                if seen.is_none_or(|(_, seen)| *seen != partitions) {
                    return Some(format!(
                        "the position of {id} is {end} and number {number} belongs in {partitions:?} of \
                         {OUTPUT_PARTITIONS} partitions, but {seen:?} was read"
                    ));
                }
            }
        }
        let beyond = |key: &(u32, u64)| self.ends.get(&key.0).is_some_and(|end| *end <= key.1);
        if let Some((_, seen)) = self.seen.iter().find(|(key, _)| beyond(key)) {
            return Some(format!("{seen:?} was read, but the positions are {:?}", self.ends));
        }
        let lost = |(key, attempt): &(&(u32, u64), &Attempt)| {
            self.seen.get(key).is_none_or(|(seen, _)| seen != *attempt)
        };
        let lost = self.committed.iter().find(lost);
        lost.map(|(_, attempt)| format!("{attempt:?} was committed, but another attempt or none was read"))
    }
}
