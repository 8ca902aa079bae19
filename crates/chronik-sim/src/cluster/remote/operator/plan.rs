//! What a seed lets the operator do, and how often that has happened.

use std::fmt;
use std::ops::AddAssign;

use super::{PAGED_TOPIC, SCHEMAS_TOPIC};
use crate::cluster::Options;
use crate::cluster::plan::Plan;
use crate::cluster::remote::Disaster;
use crate::rng::Rng;

/// The size of the objects, and of the records, that fill a page.
pub(super) const PAGED_BYTES: u16 = 600;

/// An operator's mistake with the bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cluster) enum Mistake {
    /// A node restarts without the URL.
    NoUrl,
    /// A node restarts with the URL of an empty bucket.
    OtherUrl,
    /// A node restarts with the same URL, which reaches an empty bucket.
    OtherBucket,
    /// A node of a restored cluster has no URL.
    RestoreWithoutUrl,
    /// A node of a restored cluster has the URL of an empty bucket.
    RestoreWithOtherUrl,
    /// Copies of all disks start at once.
    CurrentClone,
    /// Copies of all disks start after the original has written more checkpoints.
    OutdatedClone,
    /// The bucket is empty for a while.
    Unmounted,
    /// The bucket is an older copy for a while.
    OlderCopyMounted,
    /// The bucket is emptied.
    Emptied,
    /// An older copy replaces the bucket.
    RolledBack,
    LostData,
    LostManifest,
    LostPage,
    LostOwner,
    LostCheckpoint,
    /// A data object is lost after the clients have stopped, and is never put back.
    GivenUp,
}

impl Mistake {
    const ALL: [Self; 17] = [
        Self::NoUrl,
        Self::OtherUrl,
        Self::OtherBucket,
        Self::RestoreWithoutUrl,
        Self::RestoreWithOtherUrl,
        Self::CurrentClone,
        Self::OutdatedClone,
        Self::Unmounted,
        Self::OlderCopyMounted,
        Self::Emptied,
        Self::RolledBack,
        Self::LostData,
        Self::LostManifest,
        Self::LostPage,
        Self::LostOwner,
        Self::LostCheckpoint,
        Self::GivenUp,
    ];

    pub(in crate::cluster) fn is_in_restore(self) -> bool {
        matches!(self, Self::RestoreWithoutUrl | Self::RestoreWithOtherUrl)
    }

    pub(in crate::cluster) fn is_clone(self) -> bool {
        matches!(self, Self::CurrentClone | Self::OutdatedClone)
    }

    /// Whether it replaces the bucket only for a while.
    pub(super) fn is_mount(self) -> bool {
        matches!(self, Self::Unmounted | Self::OlderCopyMounted)
    }

    /// Whether it concerns the settings of one node.
    pub(in crate::cluster) fn is_of_one_node(self) -> bool {
        self.is_in_restore() || matches!(self, Self::NoUrl | Self::OtherUrl | Self::OtherBucket)
    }
}

/// The operator's part in a history. Times count from the beginning of the load.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::cluster) struct OperatorPlan {
    pub(in crate::cluster) mistake: Option<Mistake>,
    pub(super) mistake_after_ms: u64,
    /// The time until the operator reverts it, if that is possible.
    pub(super) mistake_ms: u64,
    pub(in crate::cluster) undelete_after_ms: Option<u64>,
    pub(in crate::cluster) has_schemas: bool,
    /// Whether a restore names the time of a random checkpoint.
    pub(in crate::cluster) restores_to_time: bool,
}

impl OperatorPlan {
    /// Draws the operator's part with a generator of its own, and adapts the plan of the bucket to it.
    pub(in crate::cluster) fn add_to(plan: &mut Plan, seed: u64, options: &Options) {
        let Some(remote) = plan.remote.as_mut() else { return };
        let rng = &mut Rng::new(seed ^ 0x09e7_a702);
        // A link would mirror the operator's topics.
        let may_add_topics = plan.link.is_none();
        let mut choose =
            |is_forced, percent| rng.chance(percent) && options.mixed && !remote.is_quiet || is_forced;
        let (errs, undeletes) =
            (choose(options.mistakes, 90), choose(options.undelete, 65) && may_add_topics);
        let (has_schemas, restores_to_time) =
            (choose(options.schemas, 55) && may_add_topics && plan.registry.is_none(), choose(false, 40));
        let mistake = match Mistake::ALL[rng.index(Mistake::ALL.len())] {
            _ if options.within_budget && !options.mistakes => {
                [Mistake::NoUrl, Mistake::OtherUrl, Mistake::OtherBucket][rng.index(3)]
            }
            // A page needs hundreds of uploads.
            Mistake::LostPage if plan.is_compacted || !may_add_topics || rng.chance(40) => {
                Mistake::LostManifest
            }
            Mistake::GivenUp if plan.link.is_some() || options.restore => Mistake::LostData,
            mistake => mistake,
        };
        remote.operator = Self {
            mistake: errs.then_some(mistake),
            mistake_after_ms: rng.below(plan.load_ms * 3 / 4),
            mistake_ms: 100 + rng.below(3_500),
            undelete_after_ms: undeletes.then_some(plan.load_ms / 4 + rng.below(plan.load_ms / 2)),
            has_schemas,
            restores_to_time,
        };
        remote.is_quiet &= !errs && !undeletes;
        if undeletes {
            remote.checkpoint_retention_ms = remote.checkpoint_retention_ms.max(500);
        }
        if remote.operator.mistake == Some(Mistake::LostPage) {
            (remote.object_bytes, remote.bucket.delay_ms_max) = (PAGED_BYTES.into(), 2);
        }
        remote.disaster = match remote.operator.mistake {
            Some(Mistake::GivenUp) => None,
            Some(mistake) if mistake.is_in_restore() => remote.disaster.or(Some(Disaster::UnderLoad)),
            // Only the disks can repair the bucket.
            Some(mistake) if !mistake.is_of_one_node() => remote.disaster.and(Some(Disaster::AtTheEnd)),
            _ => remote.disaster,
        };
    }

    /// The operator's part in the restored cluster.
    pub(in crate::cluster) fn after_restore(self) -> Self {
        Self { mistake: self.mistake.filter(|it| it.is_in_restore()), undelete_after_ms: None, ..self }
    }

    /// The topics that the admin client creates for the operator.
    pub(in crate::cluster) fn topics(self) -> impl Iterator<Item = String> {
        let paged = (self.mistake == Some(Mistake::LostPage)).then_some(PAGED_TOPIC);
        self.has_schemas.then_some(SCHEMAS_TOPIC).into_iter().chain(paged).map(str::to_owned)
    }
}

/// What operators have done, as opposed to what was planned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct OperatorCounts {
    pub(super) mistakes: [u64; Mistake::ALL.len()],
    /// Successful reclaims.
    pub reclaims: u64,
    /// Partitions whose lost records were reported, and then put back.
    pub put_back: u64,
    /// Partitions whose lost records were reported, and then given up.
    pub given_up: u64,
    /// Undeleted topics.
    pub undeletes: u64,
    /// Restores that named a time.
    pub timed_restores: u64,
}

impl OperatorCounts {
    /// The number of mistakes. A history has at most one.
    pub fn mistake_count(&self) -> u64 {
        self.mistakes.iter().sum()
    }
}

impl AddAssign for OperatorCounts {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.mistakes.iter_mut().zip(other.mistakes) {
            *count += more;
        }
        self.reclaims += other.reclaims;
        self.put_back += other.put_back;
        self.given_up += other.given_up;
        self.undeletes += other.undeletes;
        self.timed_restores += other.timed_restores;
    }
}

impl fmt::Display for OperatorCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { mistakes, reclaims, put_back, given_up, undeletes, timed_restores } = self;
        let each = Mistake::ALL.map(|kind| format!("{kind:?} {}", mistakes[kind as usize])).join(", ");
        write!(
            f,
            "{} mistakes ({each}), {reclaims} reclaims, {put_back} losses put back, {given_up} given up, {undeletes} \
             undeletes, {timed_restores} restores to a time",
            self.mistake_count()
        )
    }
}
