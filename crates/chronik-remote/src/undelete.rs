//! The messages of `chronik topic undelete`, which travel in Kafka's requests (ADR 57).
//!
//! `DescribeConfigs` for [`RESOURCE_TYPE`] returns a [`Summary`] for each deleted topic of the resource's name, or for
//! all if that is empty. `CreateTopics` with [`UNDELETE_CONFIG`] undeletes one.

use chronik_metadata::DeletedTopic;
use chronik_types::TopicId;

/// The config resource type of deleted topics. Kafka's types are powers of two.
pub const RESOURCE_TYPE: i8 = 100;
/// The only config of a request to undelete a topic. Its value is the deleted topic's id.
pub const UNDELETE_CONFIG: &str = "chronik.undelete.topic.id";
/// The maximum number of lines about partitions in a summary.
const PARTITION_LINES_MAX: usize = 20;

/// What the undeletion of a topic returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Summary {
    /// The deleted topic's name.
    pub name: String,
    /// Its id.
    pub topic_id: TopicId,
    /// When it was deleted, in milliseconds since the epoch.
    pub deleted_at_ms: i64,
    /// From when on it cannot be undeleted.
    pub expires_at_ms: i64,
    /// The number of partitions.
    pub partition_count: usize,
    /// The number of offsets in them.
    pub record_count: i64,
    /// The number of groups with saved offsets. After the undeletion, of those that do not have them back yet.
    pub group_count: usize,
    /// The topic's name since its undeletion.
    pub undeleted_as: Option<String>,
    /// What the topic had, and does not get back.
    pub missing: Vec<String>,
    /// Before the undeletion, the configs that it changes.
    pub warnings: Vec<String>,
    /// After the undeletion, the number of partitions that the responding broker leads and has checked.
    pub checked_count: usize,
    /// The records of these partitions that the bucket has lost.
    pub losses: Vec<String>,
}

impl Summary {
    /// Summarizes a deleted topic.
    pub fn of(deleted: &DeletedTopic, undeleted_as: Option<String>) -> Self {
        let lengths = deleted.partitions.iter().map(|it| it.offsets().end.saturating_sub(it.offsets().start));
        Self {
            name: deleted.name.clone(),
            topic_id: deleted.topic_id.get(),
            deleted_at_ms: deleted.deleted_at_ms,
            expires_at_ms: deleted.expires_at_ms,
            partition_count: deleted.partitions.len(),
            record_count: lengths.fold(0, i64::saturating_add),
            group_count: deleted.groups.len(),
            undeleted_as,
            missing: missing(deleted),
            warnings: Vec::new(),
            checked_count: 0,
            losses: Vec::new(),
        }
    }

    /// The names and values of the configs in a response.
    pub fn into_entries(mut self) -> impl Iterator<Item = (&'static str, String)> {
        self.losses.truncate(PARTITION_LINES_MAX);
        let entries = [
            ("name", self.name),
            ("id", self.topic_id.to_string()),
            ("deleted.at.ms", self.deleted_at_ms.to_string()),
            ("expires.at.ms", self.expires_at_ms.to_string()),
            ("partitions", self.partition_count.to_string()),
            ("records", self.record_count.to_string()),
            ("groups", self.group_count.to_string()),
            ("checked.partitions", self.checked_count.to_string()),
            ("losses", self.losses.join("\n")),
            ("missing", self.missing.join("\n")),
            ("warnings", self.warnings.join("\n")),
        ];
        entries.into_iter().chain(self.undeleted_as.map(|name| ("undeleted.as", name)))
    }

    /// Reads the configs of a response, which `value` looks up by name.
    pub fn parse<'a>(value: impl Fn(&str) -> Option<&'a str>) -> Option<Self> {
        Some(Self {
            name: value("name")?.to_owned(),
            topic_id: TopicId::parse(value("id")?)?,
            deleted_at_ms: value("deleted.at.ms")?.parse().ok()?,
            expires_at_ms: value("expires.at.ms")?.parse().ok()?,
            partition_count: value("partitions")?.parse().ok()?,
            record_count: value("records")?.parse().ok()?,
            group_count: value("groups")?.parse().ok()?,
            undeleted_as: value("undeleted.as").map(str::to_owned),
            missing: value("missing")?.lines().map(str::to_owned).collect(),
            // Release 4 sends none.
            warnings: value("warnings").unwrap_or_default().lines().map(str::to_owned).collect(),
            checked_count: value("checked.partitions")?.parse().ok()?,
            losses: value("losses")?.lines().map(str::to_owned).collect(),
        })
    }
}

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
