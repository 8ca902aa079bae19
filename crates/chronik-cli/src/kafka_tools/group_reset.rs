//! `kafka-consumer-groups --reset-offsets`, and the choice of offsets that the other group scripts share.

use std::collections::BTreeMap;

use chronik_admin::{
    Group, Layout, OffsetSpec, commit_offsets, missing_offset_error, offsets_at, parse_timestamp,
};
use chronik_types::TopicPartition;

use super::Call;
use super::connect::Cluster;
use super::consumer_groups::print_error;
use super::error::{ToolError, fail};
use super::flags::Flags;
use super::print::row;
use crate::clock::now;
use crate::offsets_file::{self, OffsetsFile};
use crate::output::note;

pub(super) const FLAGS: &str = "topic= all-topics execute dry-run to-earliest to-latest to-current to-offset= to-datetime= shift-by= \
     from-file= export";
/// The flags that choose the new offsets.
pub(super) const TARGETS: [&str; 6] =
    ["to-earliest", "to-latest", "to-current", "to-offset", "to-datetime", "shift-by"];

type Offsets = BTreeMap<TopicPartition, i64>;

/// Resets each group, which need not exist yet.
pub(super) fn run<'a>(
    call: &mut Call,
    cluster: &Cluster,
    flags: &Flags,
    groups: impl Iterator<Item = (&'a str, Option<&'a Group>)>,
) -> Result<(), ToolError> {
    let (target, mut resets) = (Target::new(flags)?, Vec::new());
    for (id, group) in groups {
        if let Some(Group { state, .. }) = group.filter(|group| group.is_active()) {
            let text = format!(
                "Assignments can only be reset if the group '{id}' is inactive, but the current state is {state}."
            );
            print_error(call, &text);
            continue;
        }
        let Some(commits) = group.map_or(Some(BTreeMap::new()), |group| group.commits.clone()) else {
            return fail(format!("cannot fetch the offsets of group {id}"));
        };
        let Some(offsets) = target.offsets(cluster, flags, id, commits.keys(), &commits)? else {
            print_error(call, &format!("No reset plan for group {id} found"));
            continue;
        };
        if flags.has("execute") && !offsets.is_empty() {
            commit_offsets(&cluster.client, id, &offsets, cluster.deadline())?;
        }
        resets.push((id, offsets));
    }
    print(call, flags, &resets)
}

/// Prints the new offsets of groups as a table, or with `--export` as CSV.
pub(super) fn print(call: &mut Call, flags: &Flags, resets: &[(&str, Offsets)]) -> Result<(), ToolError> {
    let entries = resets
        .iter()
        .flat_map(|(group, offsets)| offsets.iter().map(move |(id, offset)| (*group, id, *offset)));
    if flags.has("export") {
        let has_groups = flags.all("group").len() != 1;
        let lines: String = entries
            .map(|(group, id, offset)| offsets_file::line(has_groups.then_some(group), id, offset))
            .collect();
        call.out.raw((lines + "\n").as_bytes())?;
        return Ok(());
    }
    let mut rows = vec![row(&[&"GROUP", &"TOPIC", &"PARTITION", &"NEW-OFFSET"])];
    rows.extend(entries.map(|(group, id, offset)| row(&[&group, &id.topic, &id.partition.0, &offset])));
    call.out.line("");
    call.out.table(&[15, 15, 10], " ", &rows);
    Ok(())
}

/// What chooses the new offsets.
pub(super) enum Target {
    /// One of [`TARGETS`].
    Flag(&'static str),
    File(OffsetsFile),
}

impl Target {
    /// Checks the flags of a reset.
    pub(super) fn new(flags: &Flags) -> Result<Self, ToolError> {
        let target = if let Some(path) = flags.one("from-file")? {
            flags.reject_with("from-file", &TARGETS)?;
            let file = OffsetsFile::read(path)?;
            if !file.has_groups() && flags.all("group").len() != 1 {
                return fail(format!("{path} names no groups; select one with --group"));
            }
            Self::File(file)
        } else {
            let flag = flags.action(&TARGETS)?;
            flags.action(&["topic", "all-topics"])?;
            Self::Flag(flag)
        };
        if flags.has("execute") {
            flags.reject_with("execute", &["dry-run"])?;
        } else if !flags.has("dry-run") {
            note("WARN: No action will be performed as the --execute option is missing.");
        }
        Ok(target)
    }

    /// Returns the new offsets of a group that has the partitions `all`, or `None` if the file does not list it.
    pub(super) fn offsets<'a>(
        &self,
        cluster: &Cluster,
        flags: &Flags,
        group: &str,
        all: impl Iterator<Item = &'a TopicPartition>,
        commits: &Offsets,
    ) -> Result<Option<Offsets>, ToolError> {
        match self {
            Self::Flag(flag) => {
                new_offsets(cluster, flags, flag, partitions(cluster, flags, all)?, commits).map(Some)
            }
            // As in Kafka, `--topic` does not restrict the file, and its offsets are limited to those that exist.
            Self::File(file) => file
                .offsets(group)
                .map(|listed| {
                    new_offsets(cluster, flags, "to-current", listed.keys().cloned().collect(), listed)
                })
                .transpose(),
        }
    }
}

/// Returns the partitions of `--topic`, or `all` for `--all-topics`.
pub(super) fn partitions<'a>(
    cluster: &Cluster,
    flags: &Flags,
    all: impl Iterator<Item = &'a TopicPartition>,
) -> Result<Vec<TopicPartition>, ToolError> {
    let layout = Layout::fetch_all(&cluster.client, cluster.deadline())?;
    let mut ids: Vec<TopicPartition> =
        if flags.has("all-topics") { all.cloned().collect() } else { Vec::new() };
    for text in flags.all("topic") {
        let (topic, indexes) = text.split_once(':').map_or((text, None), |(topic, list)| (topic, Some(list)));
        if !layout.topics.contains_key(topic) {
            return fail(format!("topic {topic} does not exist"));
        }
        match indexes.map(|list| list.split(',').map(str::parse).collect::<Result<Vec<i32>, _>>()) {
            None => ids.extend(layout.ids().filter(|id| *id.topic == *topic)),
            Some(Ok(indexes)) => {
                ids.extend(indexes.into_iter().map(|index| TopicPartition::new(topic, index)));
            }
            Some(Err(_)) => return fail(format!("invalid --topic '{text}'; expected TOPIC or TOPIC:0,1,2")),
        }
    }
    Ok(ids)
}

/// Returns the offset that `target` chooses in each partition.
pub(super) fn new_offsets(
    cluster: &Cluster,
    flags: &Flags,
    target: &str,
    ids: Vec<TopicPartition>,
    commits: &BTreeMap<TopicPartition, i64>,
) -> Result<BTreeMap<TopicPartition, i64>, ToolError> {
    let (client, deadline) = (&cluster.client, cluster.deadline());
    let layout = Layout::fetch_all(client, deadline)?;
    let starts = offsets_at(client, &layout, ids.iter().cloned(), OffsetSpec::Start, deadline)?;
    let ends = offsets_at(client, &layout, ids.iter().cloned(), OffsetSpec::End, deadline)?;
    let by_time = match flags.one("to-datetime")?.map(|text| parse_timestamp(text, now())) {
        Some(Some(time)) => {
            offsets_at(client, &layout, ids.iter().cloned(), OffsetSpec::Raw(time.0.max(0)), deadline)?
        }
        Some(None) => return fail("--to-datetime must have the form 2026-12-21T21:30:00.000"),
        None => BTreeMap::new(),
    };
    let (absolute, shift) = (flags.number::<i64>("to-offset")?, flags.number::<i64>("shift-by")?);
    let offset = |id: TopicPartition| {
        let Some((start, end)) = starts.get(&id).zip(ends.get(&id)).map(|(a, b)| (a.offset, b.offset)) else {
            return Err(missing_offset_error(client, &layout, &id, deadline).into());
        };
        let wanted = match (target, commits.get(&id)) {
            ("to-earliest", _) => start,
            ("to-datetime", _) => match by_time.get(&id) {
                Some(found) if found.offset >= 0 => found.offset,
                Some(_) => end,
                None => return Err(missing_offset_error(client, &layout, &id, deadline).into()),
            },
            ("to-offset", _) => absolute.unwrap_or_default(),
            ("to-latest", _) | ("to-current", None) => end,
            (_, Some(committed)) => committed.saturating_add(shift.unwrap_or_default()),
            (_, None) => {
                return fail(format!(
                    "Cannot shift offset for partition {id} since there is no current committed offset"
                ));
            }
        };
        let offset = wanted.min(end).max(start);
        if offset != wanted {
            note(&format!(
                "WARN New offset ({wanted}) is out of range for {id}. Value will be set to {offset}"
            ));
        }
        Ok((id, offset))
    };
    ids.into_iter().map(offset).collect()
}
