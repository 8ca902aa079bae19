//! Makes a history's mistake, and reverts it if that is possible.

use std::collections::BTreeMap;

use bytes::Bytes;
use chronik_remote::checkpoint::CheckpointId;
use chronik_remote::{MemoryBucket, owner};

use super::plan::PAGED_BYTES;
use super::{Mistake, PAGED_TOPIC};
use crate::cluster::effects::{Incarnation, position};
use crate::cluster::event::Event;
use crate::cluster::remote::bucket::{OTHER_URL, URL};
use crate::cluster::world::World;

/// The records that fill a page, and how many of them are sent at each periodic check.
const PAGED_COUNT: i64 = 300;
const PAGED_BURST: usize = 12;
/// The time limit for a restore to begin, during which the bucket has faults.
const SURVEY_MS_MAX: u64 = 600_000;

/// How far the mistake has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Stage {
    #[default]
    Planned,
    Made {
        until_ms: u64,
    },
    /// The settings and mounts are right, and no clone runs. Objects may still be lost.
    Reverted,
}

/// The state of the mistake.
#[derive(Default)]
pub(in crate::cluster) struct Progress {
    pub(super) stage: Stage,
    /// The processes with wrong settings, which follow each other on one node, and their URL.
    misconfigured: Option<(std::ops::RangeInclusive<Incarnation>, Option<&'static str>)>,
    /// The bucket that they reach.
    other: MemoryBucket,
    /// An older copy of the bucket, or the bucket itself while it is replaced.
    aside: BTreeMap<String, Bytes>,
}

impl Progress {
    /// Whether the bucket had this object when it was replaced.
    pub(in crate::cluster) fn has_replaced(&self, key: &str) -> bool {
        self.stage != Stage::Planned && self.aside.contains_key(key)
    }

    /// The URL of a process.
    pub(in crate::cluster) fn url_of(&self, process: Incarnation) -> Option<&'static str> {
        self.misconfigured
            .as_ref()
            .filter(|(range, _)| range.contains(&process))
            .map_or(Some(URL), |(_, url)| *url)
    }

    /// The bucket that a process reaches instead of the cluster's.
    pub(in crate::cluster) fn other_bucket_of(&self, process: Incarnation) -> Option<&MemoryBucket> {
        self.misconfigured.as_ref().filter(|(range, _)| range.contains(&process)).map(|_| &self.other)
    }

    pub(in crate::cluster) fn is_made(&self) -> bool {
        self.stage != Stage::Planned
    }
}

impl World {
    pub(super) fn advance_mistake(&mut self, is_due: bool) {
        let Some(mistake) = self.operator_plan().mistake else { return };
        match self.operator.mistake.stage {
            Stage::Planned if mistake.is_in_restore() || mistake == Mistake::GivenUp => {}
            Stage::Planned => {
                if mistake == Mistake::LostPage {
                    self.fill_page();
                }
                if is_due && self.try_mistake(mistake).is_some() {
                    self.note_mistake(mistake);
                }
            }
            // The restore must succeed without that node.
            Stage::Made { .. } if mistake == Mistake::RestoreWithoutUrl && !self.is_healed => {}
            Stage::Made { until_ms } if until_ms <= self.now_ms => self.revert(mistake),
            Stage::Made { .. } | Stage::Reverted => {}
        }
    }

    pub(super) fn note_mistake(&mut self, mistake: Mistake) {
        self.trace.record(format_args!("{} MISTAKE {mistake:?}", self.now_ms));
        self.counts.operator.mistakes[mistake as usize] += 1;
        self.operator.mistake.stage = Stage::Made { until_ms: self.now_ms + self.operator_plan().mistake_ms };
    }

    /// Makes the mistake, unless the cluster or the bucket lacks what it needs yet.
    pub(super) fn try_mistake(&mut self, mistake: Mistake) -> Option<()> {
        let image = self.checkers.newest_image()?;
        let noted = CheckpointId::last_noted(&image)?;
        match mistake {
            Mistake::NoUrl | Mistake::RestoreWithoutUrl => self.misconfigure(None),
            Mistake::OtherUrl | Mistake::RestoreWithOtherUrl => self.misconfigure(Some(OTHER_URL)),
            Mistake::OtherBucket => self.misconfigure(Some(URL)),
            Mistake::CurrentClone | Mistake::OutdatedClone => {
                self.start_clone(mistake == Mistake::OutdatedClone)?;
            }
            Mistake::Unmounted | Mistake::Emptied => self.exchange_buckets(),
            Mistake::OlderCopyMounted | Mistake::RolledBack => {
                let copy = &mut self.operator.mistake.aside;
                if copy.is_empty() {
                    copy.clone_from(&self.bucket.store.objects());
                }
                self.rng.chance(6).then(|| self.exchange_buckets())?;
            }
            Mistake::LostData | Mistake::GivenUp => self.lose_any(".data")?,
            Mistake::LostManifest => self.lose_any(".manifest")?,
            Mistake::LostPage => self.lose_any(".page")?,
            Mistake::LostOwner => self.lose(&owner::key(noted.generation))?,
            Mistake::LostCheckpoint => self.lose(&noted.key())?,
        }
        Some(())
    }

    fn revert(&mut self, mistake: Mistake) {
        self.trace.record(format_args!("{} OPERATOR notices {mistake:?}", self.now_ms));
        self.operator.mistake.stage = Stage::Reverted;
        self.operator.clone = None;
        if mistake.is_mount() {
            self.exchange_buckets();
        }
        if let Some((range, _)) = &mut self.operator.mistake.misconfigured {
            let node = range.start().node;
            *range = *range.start()..=Incarnation { node, number: self.nodes[node].incarnation_count };
            self.restart_now(node);
        }
    }

    /// Gives one node of a cluster that is about to be restored the wrong settings, if that is the mistake.
    pub(in crate::cluster) fn misconfigure_restore(&mut self) {
        let Some(mistake) = self.operator_plan().mistake else { return };
        self.misconfigure((mistake == Mistake::RestoreWithOtherUrl).then_some(OTHER_URL));
        self.note_mistake(mistake);
        // A topic that is created before any node has asked for the restore prevents it.
        self.are_clients_stopped = true;
        self.wait_until(SURVEY_MS_MAX, "with a misconfigured node", |world| {
            let has_begun = world.checkers.newest_image().is_some_and(|image| image.remote_state().is_some());
            (!has_begun).then(|| "the restore has not begun".to_owned())
        });
        self.are_clients_stopped = false;
        for client in 0..self.clients.len() {
            self.at(self.now_ms, Event::Wake { client });
        }
    }

    fn misconfigure(&mut self, url: Option<&'static str>) {
        let present: Vec<_> = self.nodes.iter().filter(|node| !node.membership.is_gone()).collect();
        let node = position(present[self.rng.index(present.len())].id);
        let [first, last] =
            [self.nodes[node].incarnation_count + 1, u64::MAX].map(|number| Incarnation { node, number });
        self.trace.record(format_args!(
            "{} OPERATOR gives node {} the URL {url:?}",
            self.now_ms, self.nodes[node].id
        ));
        self.operator.mistake.misconfigured = Some((first..=last, url));
        self.restart_now(node);
    }

    fn restart_now(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            self.end(node, chronik_disk::Crash::Process);
        }
        self.at(self.now_ms + 1, Event::Start { node });
    }

    /// Exchanges the objects that all nodes reach for those that are set aside.
    fn exchange_buckets(&mut self) {
        let aside = &mut self.operator.mistake.aside;
        std::mem::swap(aside, &mut *self.bucket.store.objects());
        self.checkers.objects_lost(&self.bucket.store, aside.clone());
        if !self.operator_plan().mistake.is_some_and(Mistake::is_mount) {
            let present = self.bucket.store.objects();
            for key in self.operator.mistake.aside.keys().filter(|key| !present.contains_key(*key)) {
                self.checkers.table_file_diverged(key);
            }
        }
    }

    /// Whether writes reach a bucket that the right one will replace.
    pub(in crate::cluster) fn is_wrong_bucket_mounted(&self) -> bool {
        self.operator_plan().mistake.is_some_and(Mistake::is_mount)
            && matches!(self.operator.mistake.stage, Stage::Made { .. })
    }

    /// Whether the right bucket has returned.
    pub(in crate::cluster) fn is_remounted(&self) -> bool {
        self.operator_plan().mistake.is_some_and(Mistake::is_mount)
            && self.operator.mistake.stage == Stage::Reverted
    }

    /// Loses a random object that a head refers to.
    fn lose_any(&mut self, extension: &str) -> Option<()> {
        let mut keys = self.checkers.needed_keys();
        keys.retain(|key| key.ends_with(extension));
        let key = keys.get(self.rng.index(keys.len()))?;
        self.lose(key)
    }

    fn lose(&mut self, key: &str) -> Option<()> {
        let lost = self.bucket.store.objects().remove_entry(key)?;
        self.trace.record(format_args!("{} OPERATOR deletes {key}", self.now_ms));
        self.checkers.objects_lost(&self.bucket.store, [lost].into());
        Some(())
    }

    fn fill_page(&mut self) {
        let mut logs =
            self.nodes.iter().flat_map(|node| &node.process).flat_map(|process| process.logs.logs());
        if !logs.any(|log| {
            &*log.topic_partition().topic == PAGED_TOPIC && PAGED_COUNT <= log.log_end_offset().get()
        }) {
            for _ in 0..PAGED_BURST {
                self.produce(PAGED_TOPIC, &vec![0; PAGED_BYTES.into()]);
            }
        }
    }
}
