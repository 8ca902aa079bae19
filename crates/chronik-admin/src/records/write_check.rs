//! Warns if a tool is about to write a record with another partition or encoding than the topic's producers would.
//!
//! The evidence is the topic's subjects and its latest records. Each is read once, when a record first needs it. A
//! check never prevents a write.

use std::cell::OnceCell;
use std::collections::BTreeSet;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_schema::{Format, SchemaId};

use super::dead_letter::{dead_letter_partition, is_share_letter};
use super::sample::Sample;
use super::{NewRecord, Partitioner, Producer, Record};
use crate::layout::Layout;
use crate::permissions::topic_operations;
use crate::probe::Operations;
use crate::schemas::{Decoder, Part, Registry, RegistryError, SchemaVersion, Version};
use crate::text::counted;

/// How long the read of one piece of evidence may delay a write.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The number of schema ids that are checked, for keys and for values. Binary data can name a new id in every record.
const IDS_MAX: usize = 16;

/// The tool that writes. A warning names its options.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum WriteTool {
    /// `chronik produce`.
    Produce,
    /// `chronik replay`.
    #[default]
    Replay,
    /// The stand-in for one of Kafka's scripts.
    Script,
    /// The web console.
    Console,
}

impl WriteTool {
    /// Says how to set an option for partitions: a flag of the commands, or an action in the console.
    fn partition_remedy(self, flag: &str, action: &str) -> String {
        match self {
            Self::Produce | Self::Replay => format!("add {flag}"),
            Self::Script => format!("use 'chronik produce' with {flag}"),
            Self::Console => action.to_owned(),
        }
    }

    /// Says how to encode JSON with a schema, which is `latest` or `ID`.
    fn encoding_remedy(self, part: Part, schema: &str) -> String {
        let part = part.name();
        match self {
            Self::Produce => format!("to encode JSON, add --{part}-schema {schema}"),
            Self::Console if schema == "latest" => {
                format!("write it as JSON that is encoded with the latest schema (encode_{part})")
            }
            Self::Replay | Self::Script | Self::Console => {
                format!("to encode JSON, use 'chronik produce' with --{part}-schema {schema}")
            }
        }
    }
}

/// What has set the partition of a record, if it has one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PartitionSource {
    /// The user, whose choice is not checked.
    User,
    /// A copied record, whose topic may have had another number of partitions.
    Copy,
    /// The header of a dead letter whose record came from this topic.
    Letter,
}

/// Checks the records for one topic. It warns at most once about partitions, keys, values and the registry each.
#[derive(Debug)]
pub struct WriteCheck {
    evidence: Evidence,
    tool: WriteTool,
    /// The partitioner, if the user has chosen one.
    partitioner: Option<Partitioner>,
    has_checked_partitioner: bool,
    has_partition_warning: bool,
    has_registry_warning: bool,
    encodings: [EncodingCheck; 2],
}

#[derive(Debug)]
struct Evidence {
    client: Client,
    registry: Option<Registry>,
    topic: String,
    layout: Layout,
    partition_count: usize,
    operations: Operations,
    /// The error is the reason why the records cannot be read.
    sample: OnceCell<Result<Sample, String>>,
    /// The warning about the first subject that could not be read.
    registry_warning: OnceCell<String>,
}

#[derive(Debug)]
struct EncodingCheck {
    part: Part,
    /// The latest version of the part's subject, if it has one that can be read.
    latest: OnceCell<Option<SchemaVersion>>,
    /// The schemas that records have named. `None` stands for the records that name none.
    checked: BTreeSet<Option<SchemaId>>,
    has_warned: bool,
}

impl WriteCheck {
    /// Creates a check for the topic of a producer.
    pub fn new(
        producer: &Producer,
        registry: Option<Registry>,
        tool: WriteTool,
        partitioner: Option<Partitioner>,
        deadline: Deadline,
    ) -> Self {
        let (client, topic, layout) = producer.target();
        Self::with_layout(client.clone(), registry, topic, layout.clone(), tool, partitioner, deadline)
    }

    /// Creates a check, given the layout of this topic alone.
    pub(super) fn with_layout(
        client: Client,
        registry: Option<Registry>,
        topic: &str,
        layout: Layout,
        tool: WriteTool,
        partitioner: Option<Partitioner>,
        deadline: Deadline,
    ) -> Self {
        let operations = topic_operations(&client, [topic], deadline).remove(topic).unwrap_or_default();
        let (topic, partition_count) = (topic.to_owned(), layout.ids().count());
        let evidence = Evidence {
            client,
            registry,
            topic,
            layout,
            partition_count,
            operations,
            sample: OnceCell::new(),
            registry_warning: OnceCell::new(),
        };
        let encodings = [Part::Key, Part::Value].map(|part| EncodingCheck {
            part,
            latest: OnceCell::new(),
            checked: BTreeSet::new(),
            has_warned: false,
        });
        Self {
            evidence,
            tool,
            partitioner,
            has_checked_partitioner: false,
            has_partition_warning: false,
            has_registry_warning: false,
            encodings,
        }
    }

    /// Returns the partition that a dead letter's record returns to, if it came from this topic. The error is a warning
    /// that the partition does not exist.
    pub fn letter_partition(&self, letter: &Record) -> Result<Option<i32>, String> {
        let Evidence { topic, partition_count, .. } = &self.evidence;
        match dead_letter_partition(letter, topic) {
            Some(index) if usize::try_from(index).is_ok_and(|index| index >= *partition_count) => {
                Err(format!(
                    "letters name partitions that {topic} does not have, so their records are partitioned by key"
                ))
            }
            named => Ok(named),
        }
    }

    /// Returns whether a letter's record is a share group's copy, which lacks the headers of the original.
    pub fn has_lost_headers(letter: &Record, record: &Record) -> bool {
        record.topic == letter.topic && record.offset == letter.offset && is_share_letter(letter)
    }

    /// Returns the warning about records that [have lost their headers](Self::has_lost_headers), if there are any.
    pub fn lost_headers_warning(record_count: usize) -> Option<String> {
        (record_count > 0).then(|| {
            format!(
                "the headers of {} are lost: the originals were deleted or may not be read, and a share group's letter \
                 has only the key and the value",
                counted(record_count, "record")
            )
        })
    }

    /// Returns the new warnings about a record that is about to be written.
    pub fn warnings(&mut self, record: &NewRecord, source: PartitionSource) -> Vec<String> {
        let mut warnings = Vec::from_iter(self.partition_warning(record, source));
        for encoding in &mut self.encodings {
            warnings.extend(encoding.warning(&self.evidence, record, self.tool));
        }
        if let Some(warning) = self.evidence.registry_warning.get()
            && !std::mem::replace(&mut self.has_registry_warning, true)
        {
            warnings.push(warning.clone());
        }
        warnings
    }

    fn partition_warning(&mut self, record: &NewRecord, source: PartitionSource) -> Option<String> {
        let key = record.key.as_deref().filter(|key| !key.is_empty())?;
        if self.has_partition_warning || self.evidence.partition_count < 2 {
            return None;
        }
        let warning = match record.partition {
            None if std::mem::replace(&mut self.has_checked_partitioner, true) => None,
            None => self.partitioner_warning(),
            Some(_) if source == PartitionSource::User => None,
            Some(partition) => self.kept_partition_warning(key, partition, source),
        };
        self.has_partition_warning = warning.is_some();
        warning
    }

    /// Compares the partitioner with the topic's latest keys.
    fn partitioner_warning(&self) -> Option<String> {
        let (topic, used) = (&self.evidence.topic, self.partitioner.unwrap_or_default());
        let choose = |partitioner: Partitioner| {
            let flag = format!("--partitioner {partitioner}");
            self.tool.partition_remedy(&flag, &format!("choose the partitioner {partitioner}"))
        };
        let sample = match self.evidence.sample() {
            Ok(sample) => sample,
            Err(_) if self.partitioner.is_some() => return None,
            Err(reason) => {
                return Some(format!(
                    "cannot check that the producers of {topic} partition keys with {used}: {reason}; if they use \
                     librdkafka, {}",
                    choose(Partitioner::Crc32)
                ));
            }
        };
        let misplaced = Some(sample.misplaced_count(used)).filter(|count| *count > 0)?;
        let cause = match sample.alternative(used) {
            Some(other) => format!("They match the partitioner {other}; to use it, {}", choose(other)),
            None => "Either partitions were added, or its producers use a custom partitioner".to_owned(),
        };
        Some(format!(
            "the partitioner {used} would move {misplaced} of {} in the latest records of {topic} to another \
             partition, which breaks ordering, joins and compaction. {cause}",
            counted(sample.key_count(), "key")
        ))
    }

    /// Checks that a partitioner which the topic's producers may use would put a key into the partition that it keeps.
    fn kept_partition_warning(&self, key: &[u8], partition: i32, source: PartitionSource) -> Option<String> {
        let Evidence { topic, partition_count, .. } = &self.evidence;
        let sample = self.evidence.sample().as_ref().ok().filter(|sample| sample.key_count() > 0);
        let may_be_used = |candidate: &Partitioner| match (self.partitioner, sample) {
            (Some(chosen), _) => chosen == *candidate,
            (None, Some(sample)) => sample.misplaced_count(*candidate) == 0,
            // Without other records, the letter is the best evidence.
            (None, None) => source == PartitionSource::Copy,
        };
        let candidates = || Partitioner::ALL.into_iter().filter(may_be_used);
        if candidates().any(|it| it.partition(Some(key), *partition_count) == Some(partition)) {
            return None;
        }
        let expected = candidates().next()?;
        let remedy = self.tool.partition_remedy(
            &format!("--by-key --partitioner {expected}"),
            &format!("choose the partitioner {expected}, and in a replay also partition by key (by_key)"),
        );
        Some(format!(
            "a record keeps its partition {partition}, but the partitioner {expected} puts its key into partition {} of \
             {topic}, which has {}; to write it there, {remedy}",
            expected.partition(Some(key), *partition_count)?,
            counted(*partition_count, "partition")
        ))
    }
}

impl Evidence {
    fn sample(&self) -> &Result<Sample, String> {
        self.sample.get_or_init(|| {
            // A denied fetch would appear in the cluster's logs.
            if !self.operations.may_read() {
                return Err("the user lacks READ on the topic".to_owned());
            }
            Sample::read(&self.client, &self.layout, Deadline::after(EVIDENCE_TIMEOUT))
                .map_err(|error| error.to_string())
        })
    }

    fn latest_version(&self, part: Part) -> Option<SchemaVersion> {
        let registry = self.registry.as_ref()?;
        let client = self.operations.may_describe_configs().then(|| self.client.clone());
        let subject = Decoder::new(registry.clone(), client, EVIDENCE_TIMEOUT).subject(&self.topic, part);
        let found = registry.version(&subject, Version::Latest, Deadline::after(EVIDENCE_TIMEOUT));
        if let Err(error) = &found
            && !error.is_not_found()
            && *error != RegistryError::Missing
        {
            self.registry_warning.get_or_init(|| {
                format!("cannot check the encoding of the records against the subject {subject}: {error}")
            });
        }
        found.ok()
    }

    /// Returns whether the registry confirms that a schema is not a version of a subject.
    fn is_foreign(&self, id: i32, subject: &str) -> bool {
        let Some(registry) = &self.registry else { return false };
        // A registry may omit the context.
        let is_subject = |other: &str| other.rsplit(':').next() == subject.rsplit(':').next();
        match registry.usages(id, subject, Deadline::after(EVIDENCE_TIMEOUT)) {
            Ok(usages) => !usages.iter().any(|(other, _)| is_subject(other)),
            Err(error) => error.is_not_found(),
        }
    }
}

impl EncodingCheck {
    fn warning(&mut self, evidence: &Evidence, record: &NewRecord, tool: WriteTool) -> Option<String> {
        let (part, name, topic) = (self.part, self.part.name(), &evidence.topic);
        let bytes = if part == Part::Key { record.key.as_ref() } else { record.value.as_ref() }?;
        let id = part.frame(bytes, &record.headers).ok().map(|frame| frame.id);
        if self.has_warned || (id.is_some() && self.checked.len() >= IDS_MAX) || !self.checked.insert(id) {
            return None;
        }
        let has_schemas = || evidence.sample().as_ref().is_ok_and(|sample| sample.has_schemas(part));
        let warning = match (id, self.latest.get_or_init(|| evidence.latest_version(part))) {
            // A JSON Schema may also describe plain JSON.
            (None, Some(latest)) if latest.definition.format != Format::Json || has_schemas() => format!(
                "a {name} has no schema id, but the subject {} is {}, so the consumers of {topic} may fail to decode \
                 it; {}",
                latest.subject,
                latest.definition.format.name(),
                tool.encoding_remedy(part, "latest")
            ),
            // The producers name their subjects differently, or use another registry.
            (None, None) if has_schemas() => format!(
                "a {name} has no schema id, but the latest {name}s of {topic} begin with one, so its consumers may \
                 fail to decode it; {}",
                tool.encoding_remedy(part, "ID")
            ),
            (Some(SchemaId::Id(id)), Some(latest))
                if id != latest.id && evidence.is_foreign(id, &latest.subject) =>
            {
                format!(
                    "a {name} names schema {id}, which is not a version of the subject {}, so the consumers of {topic} \
                     may fail to decode it; {}",
                    latest.subject,
                    tool.encoding_remedy(part, "latest")
                )
            }
            _ => return None,
        };
        self.has_warned = true;
        Some(warning)
    }
}
