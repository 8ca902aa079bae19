//! The invariant checkers, with one module per subject. They record what clients and nodes observe, and report the
//! first violation.

mod aborts;
mod compaction;
mod excess;
mod groups;
mod heartbeat_groups;
mod history;
mod images;
mod mirrors;
mod periodic;
mod reassignments;
mod registry;
mod remote;
mod replicas;
mod shares;
mod survivors;
mod tables;
mod values;
mod watermarks;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use chronik_history::{Operation, Outcome};
use chronik_log::Log;
use chronik_metadata::{MetadataImage, MirrorResets, PartitionImage};
use chronik_types::{LeaderEpoch, NodeId, PartitionIndex, TopicId};

use super::effects::{Incarnation, node_id};
pub(super) use heartbeat_groups::Owner;
pub(super) use history::Request;
pub(super) use reassignments::Target;
pub(super) use registry::has_compacted_schemas;
pub(super) use remote::is_checkpoint;
pub(super) use replicas::stored;
pub(super) use shares::{Acknowledgement, Holder, ShareLeader};

/// An invariant. C1 to C13 are defined here, and the other ids in `docs/ARCHITECTURE.md`.
///
/// The first sixteen are the assertions of `chronik-history`, which defines them exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// C1, REPL-5: acknowledged records are present at the end, whichever replica leads.
    Acknowledged,
    /// C1: a topic disappears only if its deletion was requested.
    Topics,
    /// C2: an offset always holds the same record, also in the bucket and in dead letters.
    OneValue,
    /// C2: no record appears that was not sent to its partition, or that was refused.
    Sent,
    /// C3: only retries duplicate a record.
    Retries,
    /// C3: an idempotent producer's records appear once and in order. No two producers have the same id.
    Order,
    /// C3: an idempotent producer's next batch is not rejected as out of order.
    Sequence,
    /// C4: `read_committed` consumers read nothing of an open or aborted transaction.
    Isolation,
    /// C4: a fenced producer commits nothing.
    Fencing,
    /// C5: `read_committed` consumers read all of a committed transaction.
    Atomicity,
    /// C5: the offsets of a transaction are committed together with its records.
    TransactionOffsets,
    /// C6: a consumer skips no record.
    Skips,
    /// C6: no record disappears after it was read.
    StableReads,
    /// C8, REPL-4: no two responses name different leaders for one leader epoch.
    NamedLeaders,
    /// C10, GROUP-1, GROUP-2: a group's committed offsets are not lost.
    Commits,
    /// C11: after the faults, writes and commits succeed in time.
    Deadline,
    /// REPL-6: beyond the fault budget, nothing is lost silently, and exactly the lost records are set aside.
    Survivors,
    /// C7, REPL-1: within a leader epoch, the high watermark and the log start offset never decrease.
    Watermarks,
    /// REPL-2: the high watermark never exceeds the log end offset of an in-sync replica.
    ///
    /// A replica may lack uploaded records. A mirror's log counts as it is after its committed resets (ADR 105).
    InSync,
    /// C8, REPL-4: a leader epoch has one leader.
    OneLeader,
    /// META-1, META-2, META-3: all nodes see the same partition states, and each state is valid.
    Images,
    /// A reassignment ends on its acknowledged target, and a new replica is on disk before it joins the ISR.
    Reassignments,
    /// C9, REPL-3: replicas are byte-identical.
    SameBytes,
    /// LOG-1, LOG-2: offsets increase, epochs do not decrease, and every batch is intact.
    Logs,
    /// LOG-3: a log directory is offline after a failed sync.
    FailedSync,
    /// LOG-4: a log that has lost files never replaces the records of the other replicas.
    MissingFiles,
    /// C4, C5: the last stable offset never decreases within a leader epoch, and `read_committed` stops there.
    ///
    /// Each replica's `.txnindex` has exactly the aborted transactions in its log.
    Transactions,
    /// C10, GROUP-1, GROUP-2: a partition has one owner per generation, and only that generation commits.
    ///
    /// In consumer-protocol and streams groups, it has one owner per epoch and at any time.
    Groups,
    /// SHARE-1: within a leader epoch, a record has at most one live lock.
    ShareLocks,
    /// SHARE-2: a record is not delivered again after a confirmed accept or reject.
    ShareRedelivery,
    /// SHARE-3: a share group finishes every record, within the delivery limit.
    ///
    /// The lag reaches 0, and within a leader epoch each delivery raises the count. Records that are deleted or
    /// compacted away need not be delivered.
    ShareProgress,
    /// SHARE-4: a confirmed reject reaches the dead-letter queue.
    DeadLetters,
    /// SHARE-5: a `read_committed` share group receives no aborted record.
    ShareIsolation,
    /// The epoch of a share group's member never decreases.
    ShareEpochs,
    /// TIER-1: every retained record is local, or reachable from the newest checkpoint.
    Reachable,
    /// TIER-2: an uploaded offset never holds another record.
    FinalOffsets,
    /// TIER-3: the retained checkpoints and the current heads are fully readable.
    Checkpoints,
    /// TIER-4: after the faults, uploads catch up, replicas evict, and garbage disappears.
    RemoteProgress,
    /// TIER-5: nothing is evicted or deleted without proof of the bucket, and only a mistake withholds that proof.
    ///
    /// Followers may drop the records that a new leader has lost and skipped after power losses beyond the durability
    /// guarantee, even if the bucket has lost them too. An outdated clone deletes nothing, nor does a cluster in which
    /// a node is known to lack the bucket.
    Proof,
    /// TIER-6: a record is uploaded only after the schemas that preceded it.
    Schemas,
    /// After a mistake, lost objects are repaired or reported, and the documented remedy succeeds.
    Remedies,
    /// An undeleted topic has the records and the offsets of the deleted one.
    ///
    /// It may lack what its summary reports as missing.
    Undeletes,
    /// A consumer can read every retained offset, in either tier, and skips no record.
    RemoteReads,
    /// Producers continue during an outage of the bucket.
    Outage,
    /// A restore returns the newest checkpoint, and revives no deleted key.
    Restores,
    /// A restored group continues at an offset that it has committed, within the restored log.
    RestoredOffsets,
    /// LINK-1: a mirror has the source's batches at the same offsets, and accepts no others.
    ///
    /// Their leader epochs may differ, but not the aborted transactions. A compacted mirror needs only the latest
    /// record of each key. `_schemas` is not compared.
    Mirrors,
    /// LINK-2: a promotion succeeds for all its topics at once, with all records and group offsets.
    ///
    /// A mirror stops only if its source topic was deleted or truncated.
    Promotions,
    /// REG-1: an id never names two schemas.
    SchemaIds,
    /// REG-2: every node returns the text of an acknowledged schema that is not deleted.
    ///
    /// A soft-deleted schema is still found by its id and GUID, and all nodes end with the same versions. A subject in
    /// which clients delete permanently is checked only for REG-1, because a delayed deletion can take effect at any
    /// time.
    SchemaReads,
    /// Equal schemas have one id, a retry adds no version, and the versions of a subject are compatible.
    SchemaVersions,
    /// TABLE-1: below a version's offsets, each uploaded `read_committed` record has exactly one row.
    ///
    /// It may be expired, superseded, compacted before it was read, or in a recorded gap of deleted or given-up offsets.
    TableRows,
    /// TABLE-2: every retained snapshot is fully readable, and so is the version that its writer has published last.
    TableSnapshots,
    /// TABLE-3: merging changes no row, and statistics exclude none.
    TableMerges,
    /// TABLE-4: the other tables catch up while one fails. C11 and TIER-4 are also checked before it recovers.
    TableIsolation,
    /// TABLE-5: after the faults, superseded snapshots expire, and unreferenced files disappear.
    TableGarbage,
    /// TABLE-6: a node with a hold begins no commit, publication or deletion.
    TableHolds,
    /// After the faults, every table catches up, has the right hint, and is published.
    ///
    /// It needs a rebuild only if its mode has changed, or if a restore may have lost records that it has read.
    TableProgress,
    /// LEAD-3 to LEAD-5: writes resume while a partial failure lasts, few nodes are degraded, and standings end.
    Leadership,
    /// C11: the cluster recovers soon after the faults end.
    ///
    /// All nodes are active, ISRs are full, preferred leaders lead, producers are acknowledged, consumers have caught
    /// up, and each context of the registry accepts a schema. Only replicas have a log, unless a power loss has left a
    /// deleted topic's log without its topic id. `convergence.rs` has the time limits.
    Convergence,
    /// C13: soon after the faults, every producer writes, and every subscribed partition is consumed.
    ///
    /// A group skips no record, and keeps the offsets that it has used within their retention.
    Liveness,
    /// C12: nothing panics, and no process exits unless a fault has hit it.
    Panic,
    /// No client receives a fatal error.
    Errors,
    /// The simulator itself has a bug.
    Defect,
}

impl Rule {
    /// Every rule.
    pub const ALL: [Self; 64] = [
        Self::Retries,
        Self::Sent,
        Self::Sequence,
        Self::Atomicity,
        Self::Isolation,
        Self::Fencing,
        Self::TransactionOffsets,
        Self::StableReads,
        Self::NamedLeaders,
        Self::Topics,
        Self::Deadline,
        Self::Acknowledged,
        Self::Survivors,
        Self::OneValue,
        Self::Order,
        Self::Skips,
        Self::Watermarks,
        Self::InSync,
        Self::OneLeader,
        Self::Images,
        Self::Reassignments,
        Self::SameBytes,
        Self::Logs,
        Self::FailedSync,
        Self::MissingFiles,
        Self::Transactions,
        Self::Commits,
        Self::Groups,
        Self::ShareLocks,
        Self::ShareRedelivery,
        Self::ShareProgress,
        Self::DeadLetters,
        Self::ShareIsolation,
        Self::ShareEpochs,
        Self::Reachable,
        Self::FinalOffsets,
        Self::Checkpoints,
        Self::RemoteProgress,
        Self::Proof,
        Self::Schemas,
        Self::Remedies,
        Self::Undeletes,
        Self::RemoteReads,
        Self::Outage,
        Self::Restores,
        Self::RestoredOffsets,
        Self::Mirrors,
        Self::Promotions,
        Self::SchemaIds,
        Self::SchemaReads,
        Self::SchemaVersions,
        Self::TableRows,
        Self::TableSnapshots,
        Self::TableMerges,
        Self::TableIsolation,
        Self::TableGarbage,
        Self::TableHolds,
        Self::TableProgress,
        Self::Leadership,
        Self::Convergence,
        Self::Liveness,
        Self::Panic,
        Self::Errors,
        Self::Defect,
    ];

    fn ids(self) -> &'static str {
        match self {
            Self::Acknowledged => "C1 REPL-5",
            Self::Topics => "C1",
            Self::Survivors => "REPL-6",
            Self::OneValue | Self::Sent => "C2",
            Self::Retries | Self::Order | Self::Sequence => "C3",
            Self::Isolation | Self::Fencing => "C4",
            Self::Atomicity | Self::TransactionOffsets => "C5",
            Self::Skips | Self::StableReads => "C6",
            Self::Watermarks => "C7 REPL-1",
            Self::InSync => "REPL-2",
            Self::OneLeader | Self::NamedLeaders => "C8 REPL-4",
            Self::Images => "META",
            Self::Reassignments => "MOVE",
            Self::SameBytes => "C9 REPL-3",
            Self::Logs => "LOG-1 LOG-2",
            Self::FailedSync => "LOG-3",
            Self::MissingFiles => "LOG-4",
            Self::Transactions => "C4 C5",
            Self::Commits => "C10 GROUP",
            Self::Groups => "C10 GROUP members",
            Self::ShareLocks => "SHARE-1",
            Self::ShareRedelivery => "SHARE-2",
            Self::ShareProgress => "SHARE-3",
            Self::DeadLetters => "SHARE-4",
            Self::ShareIsolation => "SHARE-5",
            Self::ShareEpochs => "SHARE epochs",
            Self::Reachable => "TIER-1",
            Self::FinalOffsets => "TIER-2",
            Self::Checkpoints => "TIER-3",
            Self::RemoteProgress => "TIER-4",
            Self::Proof => "TIER-5",
            Self::Schemas => "TIER-6",
            Self::Remedies => "TIER remedy",
            Self::Undeletes => "TIER undelete",
            Self::RemoteReads => "TIER reads",
            Self::Outage => "TIER outage",
            Self::Restores => "TIER restore",
            Self::RestoredOffsets => "TIER offsets",
            Self::Mirrors => "LINK-1",
            Self::Promotions => "LINK-2",
            Self::SchemaIds => "REG-1",
            Self::SchemaReads => "REG-2",
            Self::SchemaVersions => "REG versions",
            Self::TableRows => "TABLE-1",
            Self::TableSnapshots => "TABLE-2",
            Self::TableMerges => "TABLE-3",
            Self::TableIsolation => "TABLE-4",
            Self::TableGarbage => "TABLE-5",
            Self::TableHolds => "TABLE-6",
            Self::TableProgress => "TABLE progress",
            Self::Leadership => "LEAD",
            Self::Convergence | Self::Deadline => "C11",
            Self::Liveness => "C13",
            Self::Panic => "C12",
            Self::Errors => "ERRORS",
            Self::Defect => "SIMULATION",
        }
    }
}

/// A violation of a rule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The violated rule.
    pub rule: Rule,
    /// A description of the violation.
    pub text: String,
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.rule.ids(), self.text)
    }
}

/// A partition, identified by topic id because topic names are reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartitionKey {
    pub(super) topic: TopicId,
    pub(super) partition: i32,
}

impl PartitionKey {
    pub(super) fn of(log: &Log) -> Self {
        Self { topic: log.topic_id(), partition: log.topic_partition().partition.get() }
    }
}

impl fmt::Display for PartitionKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.topic, self.partition)
    }
}

/// The content of a record: its producer, its number among that producer's records, and the intended topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Value {
    pub(super) producer: u32,
    pub(super) number: u64,
    pub(super) topic: TopicId,
}

/// The number of distinct record keys. It is small, so that compaction has records to remove.
const KEYS: u64 = 7;
/// The size of an encoded value, without padding.
const VALUE_BYTES: usize = 28;

impl Value {
    /// The record's key.
    pub(super) fn key(self) -> u8 {
        u8::try_from(self.number % KEYS).unwrap_or(0)
    }

    /// Encodes the value, padded to a length that depends on its number.
    pub(super) fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(VALUE_BYTES + 300);
        bytes.extend_from_slice(&self.producer.to_be_bytes());
        bytes.extend_from_slice(&self.number.to_be_bytes());
        bytes.extend_from_slice(&self.topic.to_bytes());
        let fill = usize::try_from(self.number.wrapping_mul(0x9e37_79b9) % 300).unwrap_or(0);
        bytes.resize(VALUE_BYTES + fill, u8::try_from(self.number % 251).unwrap_or(0));
        bytes
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Self> {
        let (producer, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let topic = rest.first_chunk()?;
        Some(Self {
            producer: u32::from_be_bytes(*producer),
            number: u64::from_be_bytes(*number),
            topic: TopicId::from_bytes(*topic),
        })
    }
}

/// The observations of a history, and its first violation.
#[derive(Default)]
pub(super) struct Checkers {
    finding: Option<Finding>,
    /// If set, violations of all other rules are ignored.
    pub(super) only: Option<Rule>,
    /// The virtual time.
    pub(super) now_ms: u64,
    history: history::History,
    /// The first value that was read, acknowledged or found in the bucket, by partition and offset.
    known: BTreeMap<PartitionKey, BTreeMap<i64, Value>>,
    /// The acknowledged subset of `known`.
    acknowledged: BTreeMap<PartitionKey, BTreeMap<i64, Value>>,
    /// The offsets whose value in `known` is not from a client.
    stored_first: BTreeSet<(PartitionKey, i64)>,
    producer_ids: BTreeSet<(i64, i16)>,
    /// The highest offset in a `DeleteRecords` request, by topic name and partition. A delayed request can hit a later
    /// topic with the same name.
    deleted_before: BTreeMap<(String, i32), i64>,
    /// The offsets at which the partitions of an old cluster start.
    pub(super) first_offsets: BTreeMap<PartitionKey, i64>,
    /// The resets of each mirror partition, from the newest image that any process has had.
    mirror_resets: BTreeMap<PartitionKey, MirrorResets>,
    excess: excess::Excess,
    survivors: survivors::Survivors,
    watermarks: BTreeMap<(u64, PartitionKey, LeaderEpoch), (i64, i64)>,
    leaders: BTreeMap<(TopicId, PartitionIndex, LeaderEpoch), NodeId>,
    partitions: BTreeMap<(TopicId, PartitionIndex, i32), Arc<PartitionImage>>,
    created: BTreeMap<TopicId, String>,
    /// The name of every topic that was created or seen in an image.
    names: BTreeMap<TopicId, String>,
    /// The number of deletion requests for each topic name.
    deletion_requests: BTreeMap<String, usize>,
    /// The observations of each group's members.
    groups: BTreeMap<String, groups::GroupHistory>,
    /// The observations of consumer-protocol and streams members, by group and partition.
    assignments: BTreeMap<(&'static str, i32), heartbeat_groups::PartitionHistory>,
    /// The last stable offset, by partition of the transactions' output and leader epoch.
    stable_offsets: BTreeMap<(i32, LeaderEpoch), i64>,
    reassignments: reassignments::ReassignmentHistory,
    /// The observations of the share group.
    pub(super) shares: shares::ShareHistory,
    /// The observations of remote storage.
    pub(super) remote: remote::RemoteHistory,
    /// The observations of Iceberg tables.
    pub(super) tables: tables::TableHistory,
    /// The observations of the schema registry.
    pub(super) registry: registry::RegistryHistory,
    /// The nodes that have applied each topic's deletion.
    deleted: BTreeMap<TopicId, BTreeSet<NodeId>>,
    /// The number of bit flips in disk reads. Each can corrupt one consumer's read.
    pub(super) flip_count: u64,
    /// The number of corrupt reads attributed to a bit flip so far.
    attributed_count: u64,
    /// Until this time, consumers may read records that are corrupt on disk.
    corrupt_until_ms: u64,
    /// Whether the cluster only mirrors another one.
    pub(super) is_link_destination: bool,
    /// Whether the logs are compacted.
    pub(super) is_compacted: bool,
    /// `min.insync.replicas`; 0 in a history that changes it.
    pub(super) min_insync: usize,
}

impl Checkers {
    /// Whether the history continues, because no violation has been found.
    pub(super) fn is_ok(&self) -> bool {
        self.finding.is_none()
    }

    /// The first violation.
    pub(super) fn finding(&self) -> Option<&Finding> {
        self.finding.as_ref()
    }

    /// Reports a violation. Only the first is kept, because later ones may be its consequences.
    pub(super) fn report(&mut self, rule: Rule, text: String) {
        if self.is_ok() && self.only.is_none_or(|only| only == rule) {
            self.finding = Some(Finding { rule, text });
        }
    }

    /// Reports a bug in the simulator itself.
    pub(super) fn defect(&mut self, text: &str) {
        self.report(Rule::Defect, text.to_owned());
    }

    /// Checks that a producer id and epoch are assigned only once.
    pub(super) fn producer_id(&mut self, id: i64, epoch: i16) {
        if !self.producer_ids.insert((id, epoch)) {
            self.report(Rule::Order, format!("producer id {id} was assigned to two producers"));
        }
    }

    /// Checks that a new topic has an unused id.
    pub(super) fn topic_created(&mut self, name: &str, id: TopicId) {
        self.topic_named(name, id);
        if let Some(earlier) = self.created.insert(id, name.to_owned()) {
            self.report(Rule::Images, format!("{name} was created with the id {id} of {earlier}"));
        }
    }

    pub(super) fn topic_name(&self, key: PartitionKey) -> &str {
        self.names.get(&key.topic).map_or("?", String::as_str)
    }

    /// The newest state of a partition that any node has applied, unless its topic is deleted.
    pub(super) fn partition_state(&self, key: PartitionKey) -> Option<&PartitionImage> {
        let (topic, index) = (key.topic, PartitionIndex(key.partition));
        let (_, state) =
            self.partitions.range((topic, index, i32::MIN)..=(topic, index, i32::MAX)).next_back()?;
        (!self.is_deleted(topic) && !state.replicas.is_empty()).then_some(state)
    }

    /// The same for all partitions.
    pub(super) fn partition_states(&self) -> impl Iterator<Item = (PartitionKey, &PartitionImage)> {
        self.names.keys().flat_map(move |&topic| {
            let keys = (0..).map(move |partition| PartitionKey { topic, partition });
            keys.map_while(|key| Some((key, self.partition_state(key)?)))
        })
    }

    fn topic_named(&mut self, name: &str, id: TopicId) {
        if self.names.insert(id, name.to_owned()).is_none() {
            self.record(self.now_ms, Outcome::Success, Operation::Topic { name: name.to_owned(), id: id.0 });
        }
    }

    /// Records that the admin client requested a topic's deletion.
    pub(super) fn deletion_requested(&mut self, name: &str) {
        *self.deletion_requests.entry(name.to_owned()).or_default() += 1;
        self.record(self.now_ms, Outcome::Unknown, Operation::DeleteTopic(name.to_owned()));
    }

    /// Records that a node has applied the deletion of these topics.
    pub(super) fn deleted(&mut self, incarnation: Incarnation, topics: &[TopicId]) {
        for topic in topics {
            self.deleted.entry(*topic).or_default().insert(node_id(incarnation.node));
        }
    }

    pub(super) fn is_deleted(&self, topic: TopicId) -> bool {
        self.deleted.contains_key(&topic)
    }

    /// Whether a node has applied the deletion of a topic, in any of its incarnations.
    fn has_deleted(&self, node: NodeId, topic: TopicId) -> bool {
        self.deleted.get(&topic).is_some_and(|nodes| nodes.contains(&node))
    }

    /// Checks the partitions that changed in a node's new image.
    pub(super) fn image(
        &mut self,
        incarnation: Incarnation,
        image: &MetadataImage,
        changed: &[(TopicId, PartitionIndex, Arc<PartitionImage>)],
    ) {
        for (topic, index, state) in changed {
            // From now on, this node's `Metadata` responses name the topic.
            if let Some(topic) = image.topic_by_id(*topic) {
                self.topic_named(&topic.name, topic.id);
            }
            self.partition_image(incarnation, image, (*topic, *index), state);
        }
    }
}
