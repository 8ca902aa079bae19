//! FOLD: with no write pending, the coordinator equals one that replays the log, compacted or not.

use std::fmt::Debug;

use chronik_coordinator::{Coordinator as _, Record};

use crate::consumer_groups::compaction::compact;
use crate::consumer_groups::plan::GROUP;
use crate::consumer_groups::world::World;
use crate::harness::Simulation as _;

/// The time within which the coordinator repeats a failed write of a consumer group, in milliseconds.
const RETRY_MS: u64 = 1_000;

impl World {
    pub(in crate::consumer_groups) fn check_fold(&mut self) -> Result<(), String> {
        self.settle()?;
        let mut compacted = compact(&self.harness.log, &mut self.harness.rng);
        self.plant_bug_in_compacted_log(&mut compacted);
        self.compare_with_replay(&self.harness.log, "log")?;
        self.compare_with_replay(&compacted, "compacted log")
    }

    /// Commits all writes, including the retries of failed ones, and checks the requests that remain open.
    pub(super) fn settle(&mut self) -> Result<(), String> {
        let faults = std::mem::replace(&mut self.harness.faults, false);
        self.commit_all()?;
        if std::mem::take(&mut self.has_failed_write) {
            self.advance(RETRY_MS)?;
            self.commit_all()?;
        }
        self.harness.faults = faults;
        self.check_no_request_outlives_conversion()?;
        self.check_only_rebalance_waits()
    }

    fn compare_with_replay(&self, log: &[Record], source: &str) -> Result<(), String> {
        let live = &self.harness.coordinator;
        let mut replica = self.harness.replay(log, 0)?;
        drop(replica.loaded(self.harness.clock.now()));
        self.check_offsets(&replica)?;
        compare(source, &self.fetch_offsets(live), &self.fetch_offsets(&replica))?;
        // A classic group writes its members only at the end of a rebalance. The retry of a downgrade waits for that.
        let classic = live.describe_group(5, GROUP);
        if classic.group_state.ends_with("Rebalance") {
            return Ok(());
        }
        let (ours, theirs) = (live.describe_consumer_group(GROUP), replica.describe_consumer_group(GROUP));
        if ours.error_code == 0 || theirs.error_code == 0 {
            return compare(source, &ours, &theirs);
        }
        if classic.group_state == "Stable" {
            compare(source, &classic, &replica.describe_group(5, GROUP))
        } else {
            Ok(())
        }
    }
}

fn compare<T: Debug + PartialEq>(source: &str, live: &T, replayed: &T) -> Result<(), String> {
    if live == replayed {
        Ok(())
    } else {
        Err(format!("FOLD: the {source} gives {replayed:?} instead of {live:?}"))
    }
}
