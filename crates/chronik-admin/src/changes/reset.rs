//! Plans and applies the reset of a group's committed offsets, or of a share group's start offsets.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use chronik_client::{Client, Deadline};
use chronik_types::TopicPartition;
use serde::Serialize;
use thiserror::Error;

use super::commit_offsets;
use super::members::{GroupChange, Removal};
use super::share_offsets::{require_share_groups, reset_share_offsets};
use crate::counts::{Boundaries, Count, RecordCounts};
use crate::error::AdminError;
use crate::groups::{GroupDetail, describe_group, no_group};
use crate::layout::Layout;
use crate::permissions::{READ, require_on_topics};
use crate::position::{Position, Resolved, Selection};
use crate::text::counted;

/// Why a change cannot be planned.
#[derive(Debug, Error)]
pub enum PlanError {
    /// The user's arguments do not fit the group or its topics.
    #[error("{0}")]
    Usage(String),
    /// A request has failed, or the change would.
    #[error(transparent)]
    Failed(#[from] AdminError),
}

/// A group whose offsets are about to be set.
#[derive(Debug)]
pub struct OffsetTarget {
    name: String,
    /// The group, unless setting the offsets creates it.
    pub group: Option<GroupDetail>,
    /// Whether it is, or becomes, a share group.
    pub is_share: bool,
    /// The members that are removed first.
    pub removal: Removal,
}

impl OffsetTarget {
    /// Checks that a group's offsets can be set. `is_share` requires a share group.
    pub fn find(
        client: &Client,
        name: &str,
        is_share: bool,
        removes_members: bool,
        deadline: Deadline,
    ) -> Result<Self, PlanError> {
        let group = match describe_group(client, name, deadline) {
            Ok(group) => group,
            Err(AdminError::Invalid(_)) => {
                if is_share {
                    require_share_groups(client, name, deadline)?;
                }
                return Ok(Self {
                    name: name.to_owned(),
                    group: None,
                    is_share,
                    removal: Removal::default(),
                });
            }
            Err(error) => return Err(error.into()),
        };
        let removal = Removal::plan(client, &group, GroupChange::Reset, removes_members, deadline)?;
        if is_share && !group.is_share() {
            return Err(PlanError::Usage(format!(
                "cannot use --share: {name} is a {} group; choose another group id, or delete this group first",
                group.kind
            )));
        }
        Ok(Self { name: name.to_owned(), is_share: group.is_share(), group: Some(group), removal })
    }

    /// Fails unless the user may set offsets in these topics.
    pub fn check_topics<'a>(
        &self,
        client: &Client,
        topics: impl IntoIterator<Item = &'a str>,
        deadline: Deadline,
    ) -> Result<(), AdminError> {
        require_on_topics(client, &format!("cannot reset {}", self.name), READ, topics, deadline)
    }
}

/// The partitions and the position of a reset.
#[derive(Clone, Copy, Debug)]
pub struct ResetScope<'a> {
    /// The position. A shift counts from the committed offsets.
    pub to: Position,
    /// Topics such as `orders` or `orders:0,1`. If empty, those that the group consumes.
    pub topics: &'a [String],
    /// The partitions of the topics that list none. If empty, all partitions.
    pub partitions: &'a [i32],
}

/// The new offset of one partition.
#[derive(Clone, Debug, Serialize)]
pub struct OffsetChange {
    /// The topic.
    pub topic: String,
    /// The partition index.
    pub partition: i32,
    /// The committed offset, or the start offset of a share group.
    pub committed: Option<i64>,
    /// The new offset.
    pub becomes: i64,
    /// The effect, such as `1 record is skipped`.
    #[serde(skip)]
    pub effect: String,
}

/// A reset that is ready to be applied.
#[derive(Debug)]
pub struct ResetPlan {
    /// The group.
    pub target: OffsetTarget,
    /// The new offsets.
    pub changes: Vec<OffsetChange>,
    /// What else the user should know before confirming.
    pub notes: Vec<String>,
}

type Positions = BTreeMap<TopicPartition, Resolved>;

impl ResetPlan {
    /// Resolves the position in the selected partitions.
    pub fn new(
        client: &Client,
        target: OffsetTarget,
        scope: ResetScope<'_>,
        deadline: Deadline,
    ) -> Result<Self, PlanError> {
        let (layout, positions) = scope.resolve(client, &target, deadline)?;
        Self::of_positions(client, target, scope.to, &layout, positions, deadline)
    }

    /// Plans to keep the committed offsets, even those outside the log. `topics` and `partitions` are as in
    /// [`ResetScope`].
    pub fn unchanged(
        client: &Client,
        target: OffsetTarget,
        (topics, partitions): (&[String], &[i32]),
        deadline: Deadline,
    ) -> Result<Self, PlanError> {
        let scope = ResetScope { to: Position::Shift(0), topics, partitions };
        let (layout, mut positions) = scope.resolve(client, &target, deadline)?;
        for found in positions.values_mut() {
            (found.start, found.end) = (0, i64::MAX);
        }
        Self::of_positions(client, target, scope.to, &layout, positions, deadline)
    }

    /// Plans a reset to an offset for each partition. `topics` and `partitions` select among them, as in
    /// [`ResetScope`].
    pub fn to_offsets(
        client: &Client,
        target: OffsetTarget,
        offsets: &BTreeMap<TopicPartition, i64>,
        (topics, partitions): (&[String], &[i32]),
        deadline: Deadline,
    ) -> Result<Self, PlanError> {
        let refuse = |problem: String| Err(PlanError::Usage(format!("nothing was changed: {problem}")));
        let mut all: Vec<String> = offsets.keys().map(|id| id.topic.to_string()).collect();
        all.dedup();
        let is_selective = !topics.is_empty() || !partitions.is_empty();
        let scope = ResetScope {
            to: Position::Start,
            topics: if topics.is_empty() { &all } else { topics },
            partitions,
        };
        let (layout, mut positions) = scope.resolve(client, &target, deadline)?;
        if !is_selective && let Some(id) = offsets.keys().find(|id| !positions.contains_key(*id)) {
            return refuse(format!("{id} does not exist; remove its offset"));
        }
        positions.retain(|id, found| offsets.get(id).map(|offset| found.wanted = *offset).is_some());
        if positions.is_empty() {
            return refuse("no offset is given for the selected partitions; select others".to_owned());
        }
        if let Some((id, found)) = positions.iter().find(|(_, found)| found.wanted > found.end) {
            return refuse(format!(
                "offset {} is past the end of {id}, which is offset {}; use a smaller offset",
                found.wanted, found.end
            ));
        }
        Self::of_positions(client, target, scope.to, &layout, positions, deadline)
    }

    fn of_positions(
        client: &Client,
        target: OffsetTarget,
        to: Position,
        layout: &Layout,
        mut positions: Positions,
        deadline: Deadline,
    ) -> Result<Self, PlanError> {
        let mut notes: Vec<String> = target.removal.note().into_iter().collect();
        target.check_topics(client, layout.topics.keys().map(|name| &**name), deadline)?;
        if target.group.is_none() {
            notes.push(format!("group {} does not exist, and will be created", target.name));
        } else if target.is_share {
            notes.push("acknowledged records after the new start offsets will be delivered again".to_owned());
        } else if target.group.as_ref().is_some_and(|group| group.topology.is_some()) {
            notes.push("the state stores and internal topics are not reset".to_owned());
        }
        let partitions = target.group.iter().flat_map(|group| &group.partitions);
        let commits: BTreeMap<TopicPartition, i64> = partitions
            .filter_map(|it| Some((TopicPartition::new(&*it.topic, it.partition), it.committed?)))
            .collect();
        notes.extend(adjust(to, &mut positions, &target.name, &commits)?);

        // The existing offsets between the old position and the new one.
        let passed = |id: &TopicPartition, found: &Resolved| {
            let old = Resolved { wanted: *commits.get(id)?, ..*found }.clamped();
            Some((old.min(found.clamped()), old.max(found.clamped())))
        };
        let mut boundaries = Boundaries::default();
        for (id, found) in positions.iter().filter(|_| !target.is_share) {
            if let Some((from, until)) = passed(id, found) {
                boundaries.add(id, from, until, found.end);
            }
        }
        let counts = RecordCounts::default().update(client, layout, boundaries, deadline);
        let changes = positions.iter().map(|(id, found)| {
            let (committed, becomes) = (commits.get(id).copied(), found.clamped());
            let count = passed(id, found).map(|(from, until)| counts.between(id, from, until));
            let is_forward = matches!(to, Position::Shift(1..)) && becomes < found.end;
            if is_forward && count.is_some_and(|count| count.records == 0) {
                notes.push(format!(
                    "the shift passes no record of {id}, only markers or removed offsets; use a larger one"
                ));
            }
            let effect = if target.is_share {
                share_effect(committed, becomes)
            } else {
                effect(committed, becomes, count.unwrap_or_default())
            };
            OffsetChange {
                topic: id.topic.to_string(),
                partition: id.partition.0,
                committed,
                becomes,
                effect,
            }
        });
        let changes = changes.collect();
        Ok(Self { target, changes, notes })
    }

    /// Removes the members if that was planned, and sets the offsets.
    pub fn apply(&self, client: &Client, deadline: Deadline) -> Result<(), AdminError> {
        self.target.removal.apply(client, deadline)?;
        let offsets =
            self.changes.iter().map(|it| (TopicPartition::new(&*it.topic, it.partition), it.becomes));
        let reset = if self.target.is_share { reset_share_offsets } else { commit_offsets };
        reset(client, &self.target.name, &offsets.collect(), deadline)
    }
}

/// Topics, and the partitions that are selected in each of them.
type Selected = (Vec<String>, Vec<i32>);

impl ResetScope<'_> {
    fn resolve(
        &self,
        client: &Client,
        target: &OffsetTarget,
        deadline: Deadline,
    ) -> Result<(Layout, Positions), PlanError> {
        let (mut layout, mut positions) = (Layout::default(), Positions::new());
        for (topics, partitions) in self.selections(target)? {
            let selection = Selection { topics: &topics, partitions: &partitions, group: None };
            let selected = selection.layout(client, deadline)?;
            positions.extend(self.to.resolve(client, &selected, &selection.ids(&selected)?, deadline)?);
            layout.topics.extend(selected.topics);
        }
        Ok((layout, positions))
    }

    fn selections(&self, target: &OffsetTarget) -> Result<Vec<Selected>, PlanError> {
        if self.topics.is_empty() {
            let group = target.group.as_ref().ok_or_else(|| no_group(&target.name))?;
            let topics = group.reset_topics();
            if topics.is_empty() {
                let (name, why) =
                    (&target.name, group.offsets_error.as_deref().unwrap_or("it has no offsets"));
                return Err(PlanError::Usage(format!(
                    "cannot reset {name}: {why}; select topics with --topic"
                )));
            }
            return Ok(vec![(topics.into_iter().collect(), self.partitions.to_vec())]);
        }
        if !self.partitions.is_empty() && self.topics.iter().all(|text| text.contains(':')) {
            let problem =
                "the partitions are selected twice; list them either after the topic's colon or separately";
            return Err(PlanError::Usage(problem.to_owned()));
        }
        let selections = self.topics.iter().map(|text| {
            let Some((topic, list)) = text.split_once(':') else {
                return Ok((vec![text.clone()], self.partitions.to_vec()));
            };
            let partitions: Result<Vec<i32>, _> = list.split(',').map(|it| it.trim().parse()).collect();
            let invalid =
                |_| PlanError::Usage(format!("invalid topic '{text}'; expected orders or orders:0,1"));
            Ok((vec![topic.to_owned()], partitions.map_err(invalid)?))
        });
        selections.collect()
    }
}

/// Makes a shift relative to the committed offsets, and drops the partitions that have none. Rejects an offset past
/// the end. Returns notes on the partitions that do not get the requested offset.
fn adjust(
    to: Position,
    positions: &mut Positions,
    group: &str,
    commits: &BTreeMap<TopicPartition, i64>,
) -> Result<Vec<String>, PlanError> {
    let mut notes = Vec::new();
    if let Position::Shift(by) = to {
        if positions.keys().all(|id| !commits.contains_key(id)) {
            return Err(PlanError::Usage(format!(
                "cannot shift {group}: it has no committed offset in these partitions; reset it to an offset or a time"
            )));
        }
        positions.retain(|id, found| {
            let Some(offset) = commits.get(id) else {
                notes.push(format!("{id} has no committed offset to shift"));
                return false;
            };
            found.wanted = offset.saturating_add(by);
            true
        });
    } else if let Some(problem) =
        to.past_end(positions, |id, it| *commits.get(id).unwrap_or(&it.start) < it.end)
    {
        return Err(PlanError::Usage(format!("nothing was changed: {problem}")));
    }
    let subject = if matches!(to, Position::Shift(_)) { "shift" } else { "reset" };
    for (id, found) in positions.iter().filter(|(_, found)| found.clamped() != found.wanted) {
        let limit = if found.wanted > found.end { "end" } else { "start" };
        notes.push(format!("the {subject} stops at the {limit} of {id}, offset {}", found.clamped()));
    }
    Ok(notes)
}

fn effect(committed: Option<i64>, becomes: i64, count: Count) -> String {
    let are = if count.records == 1 { "is" } else { "are" };
    match committed.map(|offset| becomes.cmp(&offset)) {
        None => "first commit".to_owned(),
        Some(Ordering::Less) => format!("{} {are} replayed", count.describe()),
        Some(Ordering::Equal) => "no change".to_owned(),
        Some(Ordering::Greater) => format!("{} {are} skipped", count.describe()),
    }
}

/// Describes a new start offset. The number of affected records is unknown, because some may have been acknowledged.
fn share_effect(start_offset: Option<i64>, becomes: i64) -> String {
    match start_offset.map(|offset| (becomes.cmp(&offset), counted(offset.abs_diff(becomes), "offset"))) {
        None => "first start offset".to_owned(),
        Some((Ordering::Less, offsets)) => format!("{offsets} back"),
        Some((Ordering::Equal, _)) => "same start offset".to_owned(),
        Some((Ordering::Greater, offsets)) => format!("{offsets} forward"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Adjusts a position in two partitions with the offsets 5 to 9. Only the first has a commit, at offset 7.
    fn adjusted(to: Position, wanted: i64) -> Result<(Vec<i64>, Vec<String>), String> {
        let id = |index| TopicPartition::new("t", index);
        let mut positions: Positions =
            (0..2).map(|index| (id(index), Resolved { start: 5, end: 10, wanted })).collect();
        let notes =
            adjust(to, &mut positions, "g", &[(id(0), 7)].into()).map_err(|error| error.to_string())?;
        Ok((positions.into_values().map(Resolved::clamped).collect(), notes))
    }

    #[test]
    fn position_that_cannot_be_reached_is_noted_or_rejected() {
        let (offsets, notes) = adjusted(Position::Shift(9), 0).unwrap();
        assert_eq!(offsets, [10]);
        assert_eq!(
            notes,
            ["t-1 has no committed offset to shift", "the shift stops at the end of t-0, offset 10"]
        );
        let (offsets, notes) = adjusted(Position::Offset(2), 2).unwrap();
        assert_eq!((offsets, &*notes[0]), (vec![5, 5], "the reset stops at the start of t-0, offset 5"));
        assert!(adjusted(Position::Offset(11), 11).unwrap_err().contains("past the end of t-0"));
    }
}
