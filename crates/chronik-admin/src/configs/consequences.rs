//! Finds the records that a change of configs deletes, and the writes that it stops.
//!
//! It compares each topic's effective values before and after the change, so it makes no difference whether a value is
//! set, unset or inherited.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use chronik_client::{Client, Deadline};
use chronik_controller::configs::{MIN_INSYNC_REPLICAS, TopicConfigDef, list_items};
use chronik_types::{TimestampMs, TopicPartition};

use super::defaults::Defaults;
use super::{Config, Resource, Source, describe_configs};
use crate::disks::{disks, replica_bytes};
use crate::error::AdminError;
use crate::groups::fetch_groups;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, offsets_at};
use crate::reassignments::lack_of_spare_replica;
use crate::text::{abbreviated_list, counted, format_duration};

const POLICY: &str = "cleanup.policy";
const RETENTION_MS: &str = "retention.ms";
const RETENTION_BYTES: &str = "retention.bytes";
const TIERED: &str = "remote.storage.enable";
const BACKUP: &str = "remote.backup.enable";
const SKIP_LOST: &str = "remote.lost.objects.skip";
const UNCLEAN: &str = "unclean.leader.election.enable";
const TABLE_RETENTION: &str = "iceberg.retention.ms";
const TOMBSTONE_RETENTION: &str = "delete.retention.ms";
const COMPACTION_LAG: &str = "min.compaction.lag.ms";
/// The topic configs that [`TopicChange::risks`] reads.
const CONFIGS: [&str; 11] = [
    POLICY,
    RETENTION_MS,
    RETENTION_BYTES,
    TIERED,
    BACKUP,
    SKIP_LOST,
    UNCLEAN,
    TABLE_RETENTION,
    TOMBSTONE_RETENTION,
    COMPACTION_LAG,
    MIN_INSYNC_REPLICAS,
];
/// The maximum number of sentences. A change of a default can concern every topic.
const SENTENCES_MAX: usize = 20;

/// The new values of one resource's configs. `None` unsets a config.
pub type Alteration = (Resource, Vec<(String, Option<String>)>);

/// Describes what valid changes would destroy, and the parts of that which cannot be determined.
pub fn config_consequences(
    client: &Client,
    alterations: &[Alteration],
    now: TimestampMs,
    deadline: Deadline,
) -> Vec<String> {
    let mut found = Vec::new();
    if let Err(error) = add_consequences(client, alterations, now, &mut found, deadline) {
        found.push(format!("cannot tell whether this deletes records: {error}"));
    }
    if let Some(omitted @ 1..) = found.len().checked_sub(SENTENCES_MAX) {
        found.truncate(SENTENCES_MAX);
        found.push(format!("the plan omits {} of this kind", counted(omitted, "more warning")));
    }
    found
}

fn add_consequences(
    client: &Client,
    alterations: &[Alteration],
    now: TimestampMs,
    found: &mut Vec<String>,
    deadline: Deadline,
) -> Result<(), AdminError> {
    let mut at_risk: BTreeMap<Risk, Vec<String>> = BTreeMap::new();
    for change in topic_changes(client, alterations, found, deadline)? {
        for risk in change.risks() {
            at_risk.entry(risk).or_default().push(change.topic.clone());
        }
    }
    if at_risk.is_empty() {
        return Ok(());
    }
    let names: BTreeSet<&String> = at_risk.values().flatten().collect();
    let layout = Layout::fetch_existing(client, names, deadline)?;
    let mut survey = Survey { client, layout: &layout, now, deadline, found, deleted: BTreeMap::new() };
    for (risk, topics) in &at_risk {
        survey.add(*risk, topics)?;
    }
    survey.add_groups();
    Ok(())
}

/// Returns the topics whose effective values may change. Those that cannot be examined are reported in `found`.
fn topic_changes(
    client: &Client,
    alterations: &[Alteration],
    found: &mut Vec<String>,
    deadline: Deadline,
) -> Result<Vec<TopicChange>, AdminError> {
    let defs = || CONFIGS.into_iter().filter_map(TopicConfigDef::find);
    let (mut cluster_defaults, mut topics) = (None, Vec::new());
    for (resource, changes) in alterations {
        let node = if let Resource::Node(id) = resource { Some(*id) } else { None };
        let mut values = Values::new();
        match resource {
            Resource::Topic(topic) => {
                for (name, value) in changes {
                    let Some(def) = defs().find(|def| def.name == name.as_str()) else { continue };
                    if value.is_none() && def.broker_synonym.is_some() && cluster_defaults.is_none() {
                        cluster_defaults = Some(Defaults::fetch(client, None, deadline)?);
                    }
                    let inherited = || {
                        cluster_defaults
                            .as_ref()
                            .map_or_else(|| def.default.to_owned(), |it| it.inherited(def))
                    };
                    values.insert(def.name, value.clone().unwrap_or_else(inherited));
                }
                topics.extend((!values.is_empty()).then(|| (topic.clone(), values, None)));
            }
            Resource::Node(_) | Resource::AllNodes => {
                let is_changed =
                    |def: &&TopicConfigDef| changes.iter().any(|it| def.broker_synonym == Some(&it.0));
                if !defs().any(|def| is_changed(&def)) {
                    continue;
                }
                let mut defaults = Defaults::fetch(client, node, deadline)?;
                let old: Values =
                    defs().filter(is_changed).map(|def| (def.name, defaults.inherited(def))).collect();
                for (name, value) in changes {
                    defaults.set(name, node.map_or(Source::Cluster, |_| Source::Node), value.clone());
                }
                values.extend(defs().filter(is_changed).map(|def| (def.name, defaults.inherited(def))));
                let (layout, readable) = Layout::with_readable_configs(client, deadline)?;
                if let count @ 1.. = layout.topics.len().saturating_sub(readable.len()) {
                    let count = counted(count, "topic");
                    found.push(format!(
                        "cannot tell what this deletes in {count}; that requires DESCRIBE_CONFIGS"
                    ));
                }
                let has_replica = |name: &str| {
                    let mut partitions =
                        layout.topics.get(name).into_iter().flat_map(|topic| &topic.partitions);
                    partitions.any(|it| node.is_none_or(|node| it.replicas.contains(&node)))
                };
                let inheriting = readable.iter().filter(|name| has_replica(name));
                topics.extend(inheriting.map(|name| (name.to_string(), values.clone(), Some(old.clone()))));
            }
            Resource::Group(_) => {}
        }
    }
    let resources: Vec<Resource> = topics.iter().map(|it| Resource::Topic(it.0.clone())).collect();
    let described = describe_configs(client, &resources, Some(&CONFIGS), deadline)?;
    let mut changes = Vec::new();
    for ((topic, values, old_defaults), configs) in topics.into_iter().zip(described) {
        match configs {
            Ok(configs) => changes.push(TopicChange::new(topic, &configs, values, old_defaults)),
            Err(reason) => {
                found.push(format!("cannot tell whether this deletes records of {topic}: {reason}"));
            }
        }
    }
    Ok(changes)
}

/// Values of [`CONFIGS`], by name.
type Values = BTreeMap<&'static str, String>;

/// A topic's effective values before and after a change.
struct TopicChange {
    topic: String,
    before: Values,
    after: Values,
}

/// A way in which a change can harm a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Risk {
    /// Records expire at this age, in milliseconds.
    Age(i64),
    /// Partitions are limited to this size.
    Size {
        bytes: u64,
        is_tiered: bool,
    },
    Compaction,
    EndOfTiering,
    /// Writes need this many in-sync replicas.
    MinInSync(usize),
    UncleanElection,
    /// A loss that no request can measure. The topics' names follow the text.
    Unmeasured(&'static str),
}

impl TopicChange {
    /// With `old_defaults`, the new values are defaults, which the topic's own values override.
    fn new(topic: String, current: &[Config], mut values: Values, old_defaults: Option<Values>) -> Self {
        let find = |name: &str| current.iter().find(|config| config.name == name);
        let mut before: Values =
            CONFIGS.into_iter().filter_map(|name| Some((name, find(name)?.value.clone()?))).collect();
        if let Some(mut old_defaults) = old_defaults {
            values.retain(|name, _| find(name).is_none_or(|config| config.source != Source::Topic));
            // The node that has described the topic may have other defaults than the one that changes. Only it knows the
            // built-in default, which can depend on the topic.
            old_defaults.retain(|name, _| values.contains_key(name) && *name != MIN_INSYNC_REPLICAS);
            before.extend(old_defaults);
        }
        let after = before.clone().into_iter().chain(values).collect();
        Self { topic, before, after }
    }

    fn risks(&self) -> Vec<Risk> {
        let Self { before, after, .. } = self;
        let has = |values: &Values, name: &str, item: &str| {
            values.get(name).is_some_and(|value| list_items(value).any(|it| it.eq_ignore_ascii_case(item)))
        };
        let gains = |name, item| !has(before, name, item) && has(after, name, item);
        // A limit is absent if it is negative, or if the cleanup policy does not apply it.
        let limit = |values: &Values, name: &str, policy: Option<&str>| {
            let number = values.get(name)?.trim().parse::<i64>().ok();
            number.filter(|it| 0 <= *it && policy.is_none_or(|policy| has(values, POLICY, policy)))
        };
        let lowered = |name, policy| {
            limit(after, name, policy).filter(|new| limit(before, name, policy).is_none_or(|old| *new < old))
        };
        let compacts_sooner =
            |name| has(before, POLICY, "compact") && lowered(name, Some("compact")).is_some();
        let is_tiered = has(after, TIERED, "true");
        let min_in_sync = limit(after, MIN_INSYNC_REPLICAS, None)
            .filter(|new| limit(before, MIN_INSYNC_REPLICAS, None).is_some_and(|old| old < *new));
        let unmeasured = [
            (
                compacts_sooner(TOMBSTONE_RETENTION),
                "compaction deletes older tombstones, which a lagging consumer then misses, in",
            ),
            (
                compacts_sooner(COMPACTION_LAG),
                "compaction deletes the superseded records that the longer lag has kept in",
            ),
            (
                lowered(TABLE_RETENTION, None).is_some(),
                "this deletes an unknown number of older rows from the table of",
            ),
            (
                gains(SKIP_LOST, "true"),
                "this gives up all records whose objects the bucket lacks, even temporarily, in",
            ),
            (
                has(before, BACKUP, "true") && gains(BACKUP, "false") && !is_tiered,
                "this gives up the backup, so that neither a restore nor an undelete returns the records of",
            ),
        ];
        let measured = [
            lowered(RETENTION_MS, Some("delete")).map(Risk::Age),
            lowered(RETENTION_BYTES, Some("delete"))
                .map(|it| Risk::Size { bytes: it.unsigned_abs(), is_tiered }),
            gains(POLICY, "compact").then_some(Risk::Compaction),
            (has(before, TIERED, "true") && !is_tiered).then_some(Risk::EndOfTiering),
            min_in_sync.and_then(|it| usize::try_from(it).ok()).map(Risk::MinInSync),
            gains(UNCLEAN, "true").then_some(Risk::UncleanElection),
        ];
        let unmeasured = unmeasured.into_iter().filter(|it| it.0).map(|it| Risk::Unmeasured(it.1));
        measured.into_iter().flatten().chain(unmeasured).collect()
    }
}

/// Measures risks, with one round of requests for all topics that share one.
struct Survey<'a> {
    client: &'a Client,
    layout: &'a Layout,
    now: TimestampMs,
    deadline: Deadline,
    found: &'a mut Vec<String>,
    /// The offsets that are known to be deleted from the starts of the logs.
    deleted: BTreeMap<TopicPartition, Range<i64>>,
}

impl Survey<'_> {
    fn add(&mut self, risk: Risk, topics: &[String]) -> Result<(), AdminError> {
        match risk {
            Risk::Age(ms) => {
                let oldest = TimestampMs(self.now.0.saturating_sub(ms).max(0));
                let age = format_duration(ms);
                let expired =
                    self.add_records(topics, OffsetSpec::UncommittedTime(oldest), |topic, amount| {
                        format!("retention deletes {amount} of {topic}: those older than {age}")
                    })?;
                self.deleted.extend(expired);
            }
            Risk::Size { bytes, is_tiered } => self.add_excess(topics, bytes, is_tiered),
            Risk::Compaction => {
                self.add_records(topics, OffsetSpec::End, |topic, amount| {
                    format!("compaction deletes {amount} of {topic}: those without a key, and all but the latest of each key")
                })?;
            }
            Risk::EndOfTiering => {
                self.add_records(topics, OffsetSpec::LocalStart, |topic, amount| {
                    format!(
                        "this deletes {amount} of {topic}: those that its leaders have only in remote storage"
                    )
                })?;
                let topics = abbreviated_list(topics);
                self.found.push(format!(
                    "this deletes the records of {topics} that any replica has evicted from its disk"
                ));
            }
            Risk::MinInSync(min) => topics.iter().for_each(|topic| self.add_stopped_writes(topic, min)),
            Risk::UncleanElection => {
                for topic in topics {
                    let partitions = self.partitions(topic).filter_map(|id| self.layout.partition(&id));
                    if let count @ 1.. =
                        partitions.filter(|it| it.leader.is_none() && 1 < it.replicas.len()).count()
                    {
                        self.found.push(format!(
                            "this allows an immediate unclean election in {} of {topic}, which loses the records that \
                             only offline replicas have; their number is unknown",
                            counted(count, "offline partition")
                        ));
                    }
                }
            }
            Risk::Unmeasured(text) => self.found.push(format!("{text} {}", abbreviated_list(topics))),
        }
        Ok(())
    }

    fn partitions(&self, topic: &str) -> std::vec::IntoIter<TopicPartition> {
        let partitions = self.layout.topics.get(topic).into_iter().flat_map(|it| &it.partitions);
        partitions.map(|it| TopicPartition::new(topic, it.index)).collect::<Vec<_>>().into_iter()
    }

    /// Adds a sentence for each topic that has, or may have, records before `until`. Returns their offsets.
    fn add_records(
        &mut self,
        topics: &[String],
        until: OffsetSpec,
        sentence: impl Fn(&str, &str) -> String,
    ) -> Result<BTreeMap<TopicPartition, Range<i64>>, AdminError> {
        let ids: Vec<TopicPartition> = topics.iter().flat_map(|topic| self.partitions(topic)).collect();
        let find = |spec| offsets_at(self.client, self.layout, ids.iter().cloned(), spec, self.deadline);
        let (starts, ends, limits) = (find(OffsetSpec::Start)?, find(OffsetSpec::End)?, find(until)?);
        let mut ranges = BTreeMap::new();
        for topic in topics {
            let (mut count, mut unknown_count) = (0_u64, 0);
            for id in self.partitions(topic) {
                let (Some(start), Some(end), Some(limit)) = (starts.get(&id), ends.get(&id), limits.get(&id))
                else {
                    unknown_count += 1;
                    continue;
                };
                // A lookup by time finds nothing if all records are older.
                let range = start.offset..if limit.offset < 0 { end.offset } else { limit.offset };
                if !range.is_empty() {
                    count = count.saturating_add(range.end.abs_diff(range.start));
                    ranges.insert(id, range);
                }
            }
            self.found.extend(amount(count, "record", unknown_count).map(|amount| sentence(topic, &amount)));
        }
        Ok(ranges)
    }

    fn add_excess(&mut self, topics: &[String], limit_bytes: u64, is_tiered: bool) {
        let limit = counted(limit_bytes, "byte");
        let disks = disks(self.client, self.layout, Some(topics), self.deadline);
        for topic in topics {
            let (mut excess, mut unknown_count) = (0_u64, 0);
            for id in self.partitions(topic) {
                // The disks show neither evicted records, nor those that only an offline leader has.
                let leader = self.layout.partition(&id).and_then(|it| it.leader).filter(|_| !is_tiered);
                match leader.and_then(|leader| replica_bytes(&disks, &id, Some(leader))) {
                    Some(bytes) => excess = excess.saturating_add(bytes.saturating_sub(limit_bytes)),
                    None => unknown_count += 1,
                }
            }
            self.found.extend(amount(excess, "byte", unknown_count).map(|amount| {
                format!(
                    "retention deletes {amount} of {topic}: the oldest records beyond {limit} per partition"
                )
            }));
        }
    }

    fn add_stopped_writes(&mut self, name: &str, min_in_sync: usize) {
        let Some(topic) = self.layout.topics.get(name) else { return };
        // A leader never requires more replicas than its partition has.
        let replica_count = topic.replica_count();
        if replica_count < min_in_sync {
            self.found.push(format!(
                "{MIN_INSYNC_REPLICAS}={min_in_sync} counts as {replica_count} for {name}, which has no more replicas"
            ));
        }
        if replica_count == 1 {
            return;
        }
        let stopped =
            topic.partitions.iter().filter(|it| it.in_sync.len() < min_in_sync.min(it.replicas.len()));
        if let count @ 1.. = stopped.count() {
            self.found.push(format!(
                "this stops writes with acks=all to {} of {name}, until more replicas are in sync",
                counted(count, "partition")
            ));
        }
        self.found.extend(lack_of_spare_replica(name, replica_count, min_in_sync));
    }

    /// Names the groups that have not read all of the deleted offsets.
    fn add_groups(&mut self) {
        if self.deleted.is_empty() {
            return;
        }
        let listed = fetch_groups(self.client, self.deadline);
        let behind = listed.groups.iter().filter(|group| group.loss_by_trim(&self.deleted).is_some());
        let behind: Vec<&str> = behind.map(|group| group.id.as_str()).collect();
        if !behind.is_empty() {
            self.found.push(format!(
                "these groups have not read all expiring records: {}",
                abbreviated_list(&behind)
            ));
        }
        self.found
            .extend(listed.missing.first().map(|reason| format!("more groups may be affected: {reason}")));
    }
}

/// Formats an upper bound, and the number of partitions that it does not cover. Returns `None` if nothing is deleted.
fn amount(count: u64, noun: &str, unknown_count: usize) -> Option<String> {
    let unknown = format!("an unknown number of {noun}s in {}", counted(unknown_count, "partition"));
    match (count, unknown_count) {
        (0, 0) => None,
        (0, _) => Some(unknown),
        (_, 0) => Some(format!("up to {}", counted(count, noun))),
        (_, _) => Some(format!("up to {}, and {unknown}", counted(count, noun))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn values(words: &'static str) -> Values {
        words.split(' ').filter_map(|word| word.split_once('=')).map(|it| (it.0, it.1.to_owned())).collect()
    }

    #[test]
    fn only_a_change_that_keeps_less_is_a_risk() {
        let size = Risk::Size { bytes: 9, is_tiered: false };
        for (before, change, expected) in [
            ("cleanup.policy=delete retention.ms=5", "retention.ms=4", &[Risk::Age(4)][..]),
            ("cleanup.policy=delete retention.ms=-1", "retention.ms=4", &[Risk::Age(4)]),
            ("cleanup.policy=delete retention.ms=5", "retention.ms=6", &[]),
            ("cleanup.policy=delete retention.ms=5", "retention.ms=-1", &[]),
            ("cleanup.policy=compact retention.ms=5", "retention.ms=4", &[]),
            (
                "cleanup.policy=compact retention.ms=5 retention.bytes=9",
                "cleanup.policy=delete",
                &[Risk::Age(5), size],
            ),
            (
                "cleanup.policy=delete delete.retention.ms=5",
                "cleanup.policy=compact,delete",
                &[Risk::Compaction],
            ),
            ("remote.storage.enable=true", "remote.storage.enable=False", &[Risk::EndOfTiering]),
            ("remote.storage.enable=true remote.backup.enable=true", "remote.backup.enable=false", &[]),
            ("min.insync.replicas=2", "min.insync.replicas=3", &[Risk::MinInSync(3)]),
            ("min.insync.replicas=2", "min.insync.replicas=1", &[]),
        ] {
            let after = values(before).into_iter().chain(values(change)).collect();
            let topic = TopicChange { topic: String::new(), before: values(before), after };
            assert_eq!(topic.risks(), expected, "{before}: {change}");
        }
    }

    #[test]
    fn all_examined_configs_are_topic_configs() {
        assert_eq!(CONFIGS.into_iter().find(|name| TopicConfigDef::find(name).is_none()), None);
    }
}
