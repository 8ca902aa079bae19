//! Follows a link until it has copied the records that the source had at one moment.

use std::collections::BTreeMap;

use chronik_protocol::messages::describe_links_response::MirrorPartition;

use super::Link;

/// The source's end offsets at one moment, and how far the mirrors are from them.
#[derive(Clone, Debug)]
pub struct CatchUp {
    topics: BTreeMap<String, BTreeMap<i32, Goal>>,
}

#[derive(Clone, Copy, Debug, Default)]
struct Goal {
    /// The source's end offset, once it is known.
    end: Option<u64>,
    /// The last known high watermark.
    position: Option<u64>,
    /// The number of offsets since the first known high watermark.
    copied: u64,
    is_reached: bool,
}

impl Goal {
    fn update(&mut self, partition: &MirrorPartition) {
        // An end offset that has decreased can no longer be reached.
        self.end = self.end.into_iter().chain(u64::try_from(partition.source_end_offset).ok()).min();
        let position = u64::try_from(partition.high_watermark).ok();
        if let Some((before, now)) = self.position.zip(position) {
            self.copied = self.copied.saturating_add(now.saturating_sub(before));
        }
        self.position = position.or(self.position);
        self.is_reached = partition.is_verified && position.zip(self.end).is_some_and(|(at, end)| at >= end);
    }
}

impl CatchUp {
    /// Takes the source's end offsets in `link` as the goal.
    pub fn new(link: &Link) -> Self {
        let topics = link.topics.iter().map(|topic| {
            (topic.name.clone(), topic.partitions.iter().map(|it| (it.index, Goal::default())).collect())
        });
        let mut catch_up = Self { topics: topics.collect() };
        catch_up.update(link);
        catch_up
    }

    /// Records a later description. Topics that were promoted or deleted meanwhile no longer count.
    pub fn update(&mut self, link: &Link) {
        let mut before = std::mem::take(&mut self.topics);
        for topic in link.topics.iter().filter(|topic| !topic.is_promoted()) {
            let Some((name, mut goals)) = before.remove_entry(&topic.name) else { continue };
            for goal in goals.values_mut() {
                goal.is_reached = false;
            }
            for partition in &topic.partitions {
                if let Some(goal) = goals.get_mut(&partition.index) {
                    goal.update(partition);
                }
            }
            self.topics.insert(name, goals);
        }
    }

    /// Returns whether every partition is verified and has committed the records up to its goal.
    pub fn is_done(&self) -> bool {
        self.goals().all(|goal| goal.is_reached)
    }

    /// Returns the number of offsets that were copied since the first description.
    pub fn copied_records(&self) -> u64 {
        self.goals().fold(0, |sum, goal| sum.saturating_add(goal.copied))
    }

    /// Returns the number of offsets up to the goal, in the partitions for which it is known.
    pub fn remaining_records(&self) -> u64 {
        let remaining = self.goals().filter_map(|goal| Some(goal.end?.saturating_sub(goal.position?)));
        remaining.fold(0, u64::saturating_add)
    }

    fn goals(&self) -> impl Iterator<Item = &Goal> {
        self.topics.values().flat_map(BTreeMap::values)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links::Mirror;

    /// Builds a link with one topic from each partition's high watermark, source end offset and verification.
    fn link(state: &str, partitions: &[(i64, i64, bool)]) -> Link {
        let partitions =
            partitions.iter().zip(0..).map(|((high_watermark, end, is_verified), index)| MirrorPartition {
                index,
                high_watermark: *high_watermark,
                source_end_offset: *end,
                is_verified: *is_verified,
                ..MirrorPartition::default()
            });
        let (name, state) = ("orders".to_owned(), state.to_owned());
        let topic = Mirror { name, state, partitions: partitions.collect(), ..Mirror::default() };
        Link { topics: vec![topic], ..Link::default() }
    }

    #[test]
    fn records_and_partitions_added_after_the_start_are_not_awaited() {
        let mut catch_up = CatchUp::new(&link("mirroring", &[(10, 100, true)]));
        assert_eq!((catch_up.is_done(), catch_up.remaining_records()), (false, 90));
        catch_up.update(&link("mirroring", &[(100, 500, true), (0, 7, true)]));
        assert_eq!(
            (catch_up.is_done(), catch_up.copied_records(), catch_up.remaining_records()),
            (true, 90, 0)
        );
    }

    #[test]
    fn unverified_unknown_and_missing_partitions_are_awaited() {
        let mut catch_up = CatchUp::new(&link("mirroring", &[(5, -1, true)]));
        assert!(!catch_up.is_done());
        for partitions in [&[(5, 5, false)][..], &[(-1, 5, true)], &[]] {
            catch_up.update(&link("mirroring", partitions));
            assert!(!catch_up.is_done(), "{partitions:?}");
        }
        catch_up.update(&link("mirroring", &[(5, -1, true)]));
        assert!(catch_up.is_done());
    }

    #[test]
    fn promoted_and_deleted_topics_are_not_awaited() {
        for later in [link("promoted", &[]), Link::default()] {
            let mut catch_up = CatchUp::new(&link("mirroring", &[(0, 9, true)]));
            catch_up.update(&later);
            assert!(catch_up.is_done());
        }
    }
}
