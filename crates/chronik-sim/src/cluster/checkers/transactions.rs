//! C4 and C5: of a transaction consumers of decided records see all in all partitions, and its offsets, or nothing.

use std::collections::{BTreeMap, BTreeSet};

use chronik_types::LeaderEpoch;

use super::super::clients::{Attempt, COPY_PARTITIONS};
use super::{Checkers, Rule};

/// What is known of transactions. Each writes one number, which is committed once, whatever is aborted before.
#[derive(Default)]
pub(super) struct TransactionHistory {
    /// Those whose commit was asked for.
    asked: BTreeSet<Attempt>,
    /// Those whose commit was acknowledged, by id and number.
    committed: BTreeMap<(u32, u64), Attempt>,
    /// What readers have seen, by id and number, with the partitions.
    seen: BTreeMap<(u32, u64), (Attempt, BTreeSet<i32>)>,
    /// The last number of each id in each partition.
    last: BTreeMap<(u32, i32), u64>,
    /// How far each id has got in the end.
    ends: BTreeMap<u32, u64>,
    /// Who has taken over each id last.
    newest: BTreeMap<u32, (i64, i16)>,
    /// Those whose producer had been replaced before it first asked for their commit.
    too_late: BTreeSet<Attempt>,
    /// Up to where everything is decided, by partition and leader epoch.
    stable: BTreeMap<(i32, LeaderEpoch), i64>,
}

impl Checkers {
    /// A producer has taken over an id: all before it are zombies from now on.
    pub(in crate::cluster) fn producer_takes_over(&mut self, id: u32, producer: (i64, i16)) {
        let newest = self.transactions.newest.entry(id).or_insert(producer);
        *newest = producer.max(*newest);
    }

    /// Who has taken over an id last.
    pub(in crate::cluster) fn newest_producer(&self, id: u32) -> Option<(i64, i16)> {
        self.transactions.newest.get(&id).copied()
    }

    /// A producer asks for a commit, which may take place from now on unless another has taken its place.
    pub(in crate::cluster) fn attempt_may_commit(&mut self, attempt: Attempt, producer: Option<(i64, i16)>) {
        let newest = self.newest_producer(attempt.id);
        if self.transactions.asked.insert(attempt) && producer < newest {
            self.transactions.too_late.insert(attempt);
        }
    }

    /// A reader is told up to where everything in a partition is decided, which never goes back within a leader epoch.
    pub(in crate::cluster) fn stable_offset(
        &mut self,
        partition: i32,
        epoch: LeaderEpoch,
        offset: i64,
    ) -> Result<(), String> {
        let known = self.transactions.stable.insert((partition, epoch), offset).unwrap_or(offset);
        if offset < known {
            return Err(format!(
                "in leader epoch {epoch} the last stable offset went back from {known} to {offset}"
            ));
        }
        Ok(())
    }

    /// A commit is acknowledged.
    pub(in crate::cluster) fn attempt_committed(&mut self, attempt: Attempt) {
        let earlier = self.transactions.committed.insert((attempt.id, attempt.number), attempt);
        if let Some(earlier) = earlier.filter(|earlier| *earlier != attempt) {
            self.report(Rule::Transactions, format!("{earlier:?} was committed, and so is {attempt:?}"));
        }
    }

    /// A consumer of decided records has read one.
    pub(in crate::cluster) fn attempt_is_read(
        &mut self,
        partition: i32,
        attempt: Attempt,
    ) -> Result<(), String> {
        let history = &mut self.transactions;
        let key = (attempt.id, attempt.number);
        if !history.asked.contains(&attempt) {
            return Err(format!("{attempt:?} is read, and nobody has asked for its commit"));
        }
        if history.too_late.contains(&attempt) {
            return Err(format!("{attempt:?} is read, and its producer had been replaced"));
        }
        if let Some(earlier) = history.last.insert((attempt.id, partition), attempt.number)
            && attempt.number <= earlier
        {
            return Err(format!("{attempt:?} is read after number {earlier}"));
        }
        let (seen, partitions) = history.seen.entry(key).or_insert((attempt, BTreeSet::new()));
        if *seen != attempt {
            return Err(format!("{seen:?} is read, and {attempt:?} is, too"));
        }
        partitions.insert(partition);
        Ok(())
    }

    /// One of those with this id has ended, and knows that the id has got so far.
    pub(in crate::cluster) fn transactor_ends(&mut self, id: u32, position: u64) {
        let end = self.transactions.ends.entry(id).or_default();
        *end = position.max(*end);
    }

    /// What has come of all transactions.
    pub(super) fn final_transactions(&mut self) {
        let history = std::mem::take(&mut self.transactions);
        if let Some(text) = history.fault() {
            self.report(Rule::Transactions, text);
        }
    }
}

impl TransactionHistory {
    fn fault(&self) -> Option<String> {
        for (id, end) in &self.ends {
            for number in 0..*end {
                let seen = self.seen.get(&(*id, number));
                let partitions: BTreeSet<i32> = Attempt::partitions(number).collect();
                if seen.is_none_or(|(_, seen)| *seen != partitions) {
                    return Some(format!(
                        "the offsets of {id} are at {end}, and of number {number} in {partitions:?} of {COPY_PARTITIONS} \
                         partitions {seen:?} was read"
                    ));
                }
            }
        }
        let beyond = |key: &(u32, u64)| self.ends.get(&key.0).is_some_and(|end| *end <= key.1);
        if let Some((_, seen)) = self.seen.iter().find(|(key, _)| beyond(key)) {
            return Some(format!("{seen:?} was read, and the offsets are at {:?}", self.ends));
        }
        let lost = |(key, attempt): &(&(u32, u64), &Attempt)| {
            self.seen.get(key).is_none_or(|(seen, _)| seen != *attempt)
        };
        let lost = self.committed.iter().find(lost);
        lost.map(|(_, attempt)| format!("{attempt:?} was committed, and another one was read, or none"))
    }
}
