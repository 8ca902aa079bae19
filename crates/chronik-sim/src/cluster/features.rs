//! The features that a history combines: how a seed chooses them, and how often each was used.

use std::fmt;
use std::ops::AddAssign;

use super::Options;
use super::plan::Plan;
use crate::rng::Rng;

/// The percentage of seeds in which each feature is likely. Independent choices would rarely combine many.
const DENSE_PERCENT: u64 = 4;
/// The percentage of seeds that choose nothing beyond the fault budget. Some of the others stay inside by chance.
const WITHIN_BUDGET_PERCENT: u64 = 35;

impl Options {
    /// Adds the features that the seed chooses, and those that the others need. A forced feature changes no other draw.
    pub(super) fn complete(&mut self, seed: u64) {
        let mut rng = Rng::new(seed ^ 0xfea7_0e55);
        let is_dense = rng.chance(DENSE_PERCENT);
        self.within_budget |= Rng::new(seed ^ 0xb0d6_e700).chance(WITHIN_BUDGET_PERCENT) && self.mixed;
        let choices = [
            (&mut self.transactions, 25),
            (&mut self.consumer_protocol, 20),
            (&mut self.streams, 20),
            (&mut self.shares, 20),
            (&mut self.remote, 50),
            (&mut self.link, 15),
            (&mut self.cancels, 8),
        ];
        for (is_on, percent) in choices {
            *is_on |= self.mixed && rng.chance(if is_dense { 85 } else { percent });
        }
        if self.liveness {
            (self.remote, self.link) = (false, false);
        }
        if self.power_cuts {
            (self.remote, self.link, self.shares) = (false, false, false);
        }
        // A link would lose a source whose nodes all change their addresses.
        self.link &= !self.new_addresses;
        // It would also mirror the operator's topics.
        self.link &= !self.undelete && !self.schemas;
        self.shares &= !self.truncation;
        self.destination_remote |= rng.chance(35) && self.mixed && self.link;
        self.truncation |= rng.chance(30)
            && self.mixed
            && !self.within_budget
            && self.link
            && !self.shares
            && !self.compacted
            && self.faults.is_empty();
        // Both registries would use the same topic.
        self.registry |= Rng::new(seed ^ 0x7e61_5751).chance(if is_dense { 85 } else { 20 })
            && self.mixed
            && !self.schemas;
        let mut rng = Rng::new(seed ^ 0x01d_d18d);
        for (is_on, percent) in [(&mut self.disks, 20), (&mut self.old, 20), (&mut self.missing_files, 52)] {
            *is_on |= rng.chance(if is_dense { 60 } else { percent }) && self.mixed;
        }
        self.slow_disks |= rng.chance(if is_dense { 60 } else { 20 }) && self.mixed;
        let mut rng = Rng::new(seed ^ 0x7ab1_e5e5);
        self.tables |= rng.chance(if is_dense { 60 } else { 25 }) && self.mixed && self.remote;
        self.sessions |= rng.chance(if is_dense { 60 } else { 15 }) && self.mixed;
        self.pipelining |= Rng::new(seed ^ 0x0919_e11e).chance(if is_dense { 60 } else { 20 }) && self.mixed;
        self.partial_failures |=
            Rng::new(seed ^ 0x9a27_fea7).chance(if is_dense { 60 } else { 30 }) && self.mixed;
        self.link |= self.truncation || self.destination_remote;
        self.transactions |= self.link;
        self.remote |= self.restore || self.mistakes || self.undelete || self.schemas || self.tables;
        self.power_cuts |= Rng::new(seed ^ 0x0ff_c075).chance(60)
            && self.mixed
            && !self.within_budget
            && self.faults.is_empty()
            && !self.missing_files
            && !self.liveness;
        // Histories with a bucket or a link choose such losses themselves, together with unclean elections.
        self.power_cuts &= !self.remote && !self.link && !self.shares;
        // Their pause moves the wall clocks by more than a bucket or a link allows, and they need all their records.
        self.liveness |= Rng::new(seed ^ 0x11fe_11fe).chance(60) && self.mixed && !self.old;
        self.liveness &= !self.remote && !self.link && !self.power_cuts;
        self.old &= !self.liveness;
    }
}

/// A feature's name, and whether a plan has it.
type Feature = (&'static str, fn(&Plan) -> bool);

const FEATURES: [Feature; 26] = [
    ("transactions", |plan| 0 < plan.transactor_count),
    ("compaction", |plan| plan.is_compacted),
    ("classic group", |plan| 0 < plan.member_count),
    ("consumer protocol", |plan| 0 < plan.consumer_member_count),
    ("streams group", |plan| 0 < plan.streams_member_count),
    ("share group", |plan| plan.shares.is_some()),
    ("transactional share reads", |plan| plan.shares.is_some() && 0 < plan.transactor_count),
    ("bucket", |plan| plan.remote.is_some()),
    ("tiering", |plan| plan.remote.as_ref().is_some_and(|it| it.tiered[..plan.topic_count].contains(&true))),
    ("restore", |plan| plan.remote.as_ref().is_some_and(|it| it.disaster.is_some())),
    ("link", |plan| plan.link.is_some()),
    ("source with a bucket", |plan| plan.link.is_some() && plan.remote.is_some()),
    ("destination with a bucket", |plan| plan.link.is_some_and(|it| it.has_bucket)),
    ("source truncation", |plan| plan.link.is_some_and(|it| it.truncates)),
    ("schema registry", |plan| plan.registry.is_some()),
    ("reassignment", |plan| plan.admin.reassigns),
    ("new addresses", |plan| plan.changes_addresses),
    ("several disks", |plan| 1 < plan.disk_count),
    ("old", |plan| plan.is_old),
    ("missing files", |plan| plan.deletes_files),
    ("slow disks", |plan| plan.has_slow_disks),
    ("partial failures", |plan| plan.has_partial_failures),
    ("tables", |plan| plan.tables.is_some()),
    ("console sessions", |plan| plan.has_sessions),
    ("pipelining", |plan| plan.has_pipelining),
    ("liveness", |plan| plan.checks_liveness),
];

/// The number of histories with each feature.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeatureCounts([u64; FEATURES.len()]);

impl FeatureCounts {
    pub(super) fn of(plan: &Plan) -> Self {
        Self(FEATURES.map(|(_, is_in)| is_in(plan).into()))
    }
}

impl AddAssign for FeatureCounts {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }
}

impl fmt::Display for FeatureCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each = FEATURES.iter().zip(self.0).map(|((name, _), count)| format!("{name} {count}"));
        f.write_str(&each.collect::<Vec<_>>().join(", "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_combine_all_features_that_do_not_exclude_each_other() {
        let options = Options { mixed: true, ..Options::default() };
        let plans: Vec<_> = (0..5_000).map(|seed| Plan::of_seed(seed, options.clone()).0).collect();
        let mut missing = Vec::new();
        for (at, (one, has_one)) in FEATURES.iter().enumerate() {
            for (other, has_other) in &FEATURES[at..] {
                if !plans.iter().any(|plan| has_one(plan) && has_other(plan)) {
                    missing.push((*one, *other));
                }
            }
        }
        let excluded = [
            ("compaction", "tiering"),
            ("compaction", "source truncation"),
            ("share group", "source truncation"),
            ("transactional share reads", "source truncation"),
            ("link", "new addresses"),
            ("source with a bucket", "new addresses"),
            ("destination with a bucket", "new addresses"),
            ("source truncation", "new addresses"),
            ("source truncation", "missing files"),
        ];
        let (of_liveness, missing): (Vec<_>, Vec<_>) = missing.into_iter().partition(|it| it.1 == "liveness");
        assert_eq!(missing, excluded);
        let of_liveness: Vec<_> = of_liveness.into_iter().map(|it| it.0).collect();
        assert_eq!(
            of_liveness.join(", "),
            "bucket, tiering, restore, link, source with a bucket, destination with a bucket, source truncation, old, tables"
        );
    }
}
