//! What the undeletion of a topic returns (ADR 57).

use chronik_metadata::DeletedTopic;

/// The only config of a `CreateTopics` request with which 0.4.0 undeletes a topic. Its value is the topic's id.
pub const UNDELETE_CONFIG: &str = "chronik.undelete.topic.id";
/// The maximum number of lines about partitions in a summary.
pub const PARTITION_LINES_MAX: usize = 20;

/// What a deleted topic had, and does not get back. It names no group, because groups have ACLs of their own.
pub fn missing(deleted: &DeletedTopic) -> Vec<String> {
    let mut of_partitions = deleted.partitions.iter().enumerate().filter_map(|(index, partition)| {
        let end = partition.offsets().end;
        let cause = match partition.log {
            None => format!(
                "may lack records from offset {end} on, because its leader was unavailable at the deletion"
            ),
            Some(log) if end < log.end_offset => {
                format!(
                    "lacks the offsets {end} to {}, which were not uploaded before the deletion",
                    log.end_offset - 1
                )
            }
            Some(log) if log.has_aborted => {
                "had an open transaction, which the deletion has aborted".to_owned()
            }
            Some(_) => return None,
        };
        Some(format!("partition {index} {cause}"))
    });
    let mut lines: Vec<_> = of_partitions.by_ref().take(PARTITION_LINES_MAX).collect();
    if let count @ 1.. = of_partitions.count() {
        lines.push(format!("{count} more partitions are incomplete"));
    }
    if deleted.former_location.is_some() {
        lines.push("its records are in a bucket that the cluster no longer uses".to_owned());
    }
    if deleted.lacks_groups {
        let cause = "a coordinator was unavailable at the deletion, or had too many";
        lines.push(format!("some groups may lack their offsets, because {cause}"));
    }
    if let count @ 1.. = deleted.rejected_group_count {
        lines.push(format!(
            "the offsets of {count} groups were rejected; the logs of their coordinators name them"
        ));
    }
    lines
}

/// The configs that a deleted topic gets back.
pub fn configs(deleted: &DeletedTopic) -> impl Iterator<Item = (&String, &String)> {
    deleted.configs.iter().filter(|(name, _)| crate::restore::is_restored_config(name))
}
