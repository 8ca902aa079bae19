//! Statistics of histories, which show whether the injected faults have any effect.

use std::fmt;
use std::ops::AddAssign;

use super::budget::BudgetCounts;
use super::disks::DiskCounts;
use super::features::FeatureCounts;
use super::jobs::JobCounts;
use super::missing_files::MissingFileCounts;
use super::plan::Fault;
use super::registry::RegistryCounts;
use super::remote::OperatorCounts;
use super::tables::TableCounts;

/// The statistics of one or more histories.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Events processed.
    pub events: u64,
    /// Records acknowledged with `acks=all`.
    pub acknowledged: u64,
    /// Records read by consumers.
    pub read: u64,
    /// Faults that took effect, except those that affect a single message.
    pub faults: FaultCounts,
    /// Faults that affected a single message.
    pub messages: MessageCounts,
    /// The jobs of the disk threads and pools.
    pub jobs: JobCounts,
    /// Topics that were deleted and then recreated.
    pub topics_deleted: u64,
    /// Reassignments that were started or cancelled.
    pub partitions_moved: u64,
    /// Reassignments that were cancelled.
    pub moves_cancelled: u64,
    /// Restarts at a new address.
    pub addresses_changed: u64,
    /// Nodes that were decommissioned.
    pub nodes_removed: u64,
    /// Log compactions that completed or were abandoned.
    pub logs_cleaned: u64,
    /// Process exits, for any reason.
    pub exits: u64,
    /// Batches in the replicas of promoted topics.
    pub promoted: u64,
    /// Mirrors that were resumed after their source had truncated them.
    pub truncated: u64,
    /// Group offsets that were compared after a restore.
    pub restored_offsets: u64,
    /// The histories with each feature.
    pub features: FeatureCounts,
    /// The activity of the share group.
    pub shares: ShareCounts,
    /// The use of remote storage.
    pub remote: RemoteCounts,
    /// The operator's actions on the bucket.
    pub operator: OperatorCounts,
    /// The events of nodes with several disks.
    pub disks: DiskCounts,
    /// The damage to files and directories.
    pub missing_files: MissingFileCounts,
    /// Transactional producers that received a new producer id, because the old one had no epoch left.
    pub rotations: u64,
    /// The histories inside and beyond the fault budget.
    pub budget: BudgetCounts,
    /// The use of the schema registry.
    pub registry: RegistryCounts,
    /// The activity of Iceberg tables.
    pub tables: TableCounts,
}

impl AddAssign for Counts {
    fn add_assign(&mut self, other: Self) {
        self.events += other.events;
        self.acknowledged += other.acknowledged;
        self.read += other.read;
        self.faults += other.faults;
        self.messages += other.messages;
        self.jobs += other.jobs;
        self.topics_deleted += other.topics_deleted;
        self.partitions_moved += other.partitions_moved;
        self.moves_cancelled += other.moves_cancelled;
        self.addresses_changed += other.addresses_changed;
        self.nodes_removed += other.nodes_removed;
        self.logs_cleaned += other.logs_cleaned;
        self.exits += other.exits;
        self.promoted += other.promoted;
        self.truncated += other.truncated;
        self.restored_offsets += other.restored_offsets;
        self.features += other.features;
        self.shares += other.shares;
        self.remote += other.remote;
        self.operator += other.operator;
        self.disks += other.disks;
        self.missing_files += other.missing_files;
        self.rotations += other.rotations;
        self.budget += other.budget;
        self.registry += other.registry;
        self.tables += other.tables;
    }
}

/// The use of the bucket, and its faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RemoteCounts {
    /// Objects that were written.
    pub puts: u64,
    /// Reads of objects.
    pub gets: u64,
    /// Keys in deletions.
    pub deleted: u64,
    /// Operations that failed.
    pub failures: u64,
    /// Writes that took effect after their error, or after their process had exited.
    pub late_writes: u64,
    /// Reads that returned wrong or too few bytes.
    pub corrupt_reads: u64,
    /// Outages, for one node or for all.
    pub outages: u64,
    /// Clusters that were restored.
    pub restores: u64,
}

impl AddAssign for RemoteCounts {
    fn add_assign(&mut self, other: Self) {
        self.puts += other.puts;
        self.gets += other.gets;
        self.deleted += other.deleted;
        self.failures += other.failures;
        self.late_writes += other.late_writes;
        self.corrupt_reads += other.corrupt_reads;
        self.outages += other.outages;
        self.restores += other.restores;
    }
}

impl fmt::Display for RemoteCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { puts, gets, deleted, failures, late_writes, corrupt_reads, outages, restores } = self;
        write!(
            f,
            "{puts} objects written, {gets} reads, {deleted} deleted, {failures} failed operations, {late_writes} \
             late writes, {corrupt_reads} corrupt reads, {outages} outages, {restores} restores"
        )
    }
}

/// The activity of a share group, in records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShareCounts {
    /// All deliveries.
    pub deliveries: u64,
    /// Deliveries with a delivery count above 1.
    pub redeliveries: u64,
    /// Acknowledgements that a broker confirmed.
    pub confirmed: u64,
    /// Distinct records in the dead-letter queue at the end.
    pub dead_letters: u64,
}

impl AddAssign for ShareCounts {
    fn add_assign(&mut self, other: Self) {
        self.deliveries += other.deliveries;
        self.redeliveries += other.redeliveries;
        self.confirmed += other.confirmed;
        self.dead_letters += other.dead_letters;
    }
}

impl fmt::Display for ShareCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} deliveries, {} redeliveries, {} acknowledgements confirmed, {} dead letters",
            self.deliveries, self.redeliveries, self.confirmed, self.dead_letters
        )
    }
}

/// The counts of faults that affect a single message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageCounts {
    /// Raft messages that were lost.
    pub lost: u64,
    /// Raft messages that were duplicated.
    pub duplicated: u64,
    /// Raft messages that were delayed, so that later ones could overtake them.
    pub late: u64,
    /// Requests that arrived after their sender had given up, and may have retried on another connection.
    pub late_requests: u64,
}

impl AddAssign for MessageCounts {
    fn add_assign(&mut self, other: Self) {
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.late += other.late;
        self.late_requests += other.late_requests;
    }
}

impl fmt::Display for MessageCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{} lost, {} duplicated, {} delayed, {} requests delivered after their timeout",
            self.lost, self.duplicated, self.late, self.late_requests
        )
    }
}

/// How often each kind of fault took effect. A fault is not counted if its process was not running, or if the disk was
/// not read, written or synced while it would have failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FaultCounts([u64; Fault::ALL.len()]);

impl FaultCounts {
    pub(super) fn add(&mut self, fault: Fault) {
        self.0[fault as usize] += 1;
    }

    pub(super) fn add_many(&mut self, fault: Fault, count: u64) {
        self.0[fault as usize] += count;
    }

    /// The count for one kind of fault.
    pub fn of(&self, fault: Fault) -> u64 {
        self.0[fault as usize]
    }

    /// The count for all kinds of fault.
    pub fn total(&self) -> u64 {
        self.0.iter().sum()
    }
}

impl AddAssign for FaultCounts {
    fn add_assign(&mut self, other: Self) {
        for (count, more) in self.0.iter_mut().zip(other.0) {
            *count += more;
        }
    }
}

impl fmt::Display for FaultCounts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "";
        for fault in Fault::ALL.into_iter().filter(|fault| self.of(*fault) > 0) {
            write!(f, "{separator}{fault:?} {}", self.of(fault))?;
            separator = ", ";
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_fault_has_its_own_count() {
        let mut counts = FaultCounts::default();
        for (index, fault) in Fault::ALL.into_iter().enumerate() {
            assert_eq!(fault as usize, index, "{fault:?}");
            counts.add(fault);
        }
        assert!(Fault::ALL.into_iter().all(|fault| counts.of(fault) == 1));
        assert_eq!(counts.total(), Fault::ALL.len() as u64);
    }

    #[test]
    fn display_lists_only_faults_that_occurred() {
        let mut counts = FaultCounts::default();
        assert_eq!(counts.to_string(), "");
        counts.add(Fault::PowerLoss);
        let mut sum = counts;
        counts.add(Fault::Crash);
        sum += counts;
        assert_eq!(sum.to_string(), "Crash 1, PowerLoss 2");
    }
}
