//! Reports the state of this broker's log directories to the cluster, and replaces the replicas of a lost one (ADR 69).
//!
//! The first report is in the batch of the registration, so no offline replica is elected in between.

use std::sync::Arc;

use chronik_controller::{BrokerChanges, elections};
use chronik_log::Impairment;
use chronik_metadata::{
    BrokerDirectories, Command, CommandBatch, MetadataImage, PARITY_FORMAT, PartitionKey, ProposeError,
    ReplicaFault, SetBrokerDirectories,
};
use chronik_types::{MonotonicMs, Now, TopicId, TopicPartition};
use parking_lot::Mutex;

use super::Controller;
use crate::partitions::topic_of_log;

/// The pause after a report, in milliseconds. It also joins the replacements of lost replicas into few reports.
const RETRY_MS: u64 = 100;

type Impaired = (TopicPartition, TopicId, Impairment);

/// The progress of reports.
#[derive(Default)]
pub(super) struct DirectoryReports(Mutex<State>);

#[derive(Default)]
struct State {
    /// The log manager's version of `impaired`.
    version: Option<u64>,
    impaired: Arc<[Impaired]>,
    is_proposing: bool,
    next_proposal_at: MonotonicMs,
    /// Since when the cluster has not known of an offline replica.
    unreported_since: Option<MonotonicMs>,
    /// The missing logs without another replica that this process has given up.
    recreated_count: usize,
    /// Why the registration waits for a missing log.
    wait_reason: Option<String>,
}

impl Controller {
    /// The replicas that the log manager cannot write, and whether that has changed since the last call.
    fn impaired(&self) -> (Arc<[Impaired]>, bool) {
        let (logs, mut state) = (&self.partitions.logs, self.directory_reports.0.lock());
        let version = logs.impaired_version();
        let has_changed = std::mem::replace(&mut state.version, version) != version;
        if has_changed {
            state.impaired = logs.impaired().into();
        }
        (Arc::clone(&state.impaired), has_changed)
    }

    fn report_of(&self, image: &MetadataImage, impaired: &[Impaired]) -> BrokerDirectories {
        let fault = |(name, topic_id, impairment): &Impaired| {
            // The topic may be newer than the image, which is outdated at the registration.
            let topic_id = if *topic_id == TopicId::ZERO { image.topic(&name.topic)?.id } else { *topic_id };
            let fault = match impairment {
                Impairment::Offline => ReplicaFault::Offline,
                Impairment::Lost => ReplicaFault::Lost,
                Impairment::Full => ReplicaFault::Full,
            };
            Some((PartitionKey { topic_id, index: name.partition }, fault))
        };
        let is_cordoned = self.partitions.logs.dirs().is_cordoned();
        BrokerDirectories { faults: impaired.iter().filter_map(fault).collect(), is_cordoned }
    }

    /// After the disk with the placement was replaced, records every replica without a log as lost. Returns false while
    /// that waits for the current metadata.
    pub(super) fn restore_placement(&self) -> bool {
        let logs = &self.partitions.logs;
        if !logs.dirs().is_placement_incomplete() {
            return true;
        }
        if logs.are_deletions_paused() {
            return false;
        }
        let (image, node) = (self.cluster.metadata.image(), self.cluster.node_id());
        // Before that format, all logs were on the replaced disk, and the registration says so.
        let topics = image.topics().filter(|_| PARITY_FORMAT <= image.format_version());
        let replicas = topics.flat_map(|topic| {
            let own = topic.partitions().filter(move |(_, state)| state.replicas.contains(&node));
            own.map(|(partition, _)| (TopicPartition { topic: Arc::clone(&topic.name), partition }, topic.id))
        });
        let restored = logs.dirs().restore_placement(replicas);
        if let Ok(count @ 1..) = restored {
            tracing::warn!(
                "{count} replicas have no log after the replacement of the data directory. Those that have a leader are \
                 copied from it again. The others stay offline until an unclean leader election"
            );
        }
        restored.is_ok()
    }

    /// Before the registration, gives up the missing logs that will not be reported as lost (ADR 74). Returns false
    /// while that waits for the current metadata.
    pub(super) fn release_missing_logs(&self) -> bool {
        let (logs, node) = (&self.partitions.logs, self.cluster.node_id());
        let missing = logs.dirs().missing();
        if !missing.is_empty() && logs.are_deletions_paused() {
            return false;
        }
        let (image, mut wait_reason) = (self.cluster.metadata.image(), None);
        let can_report = PARITY_FORMAT <= image.format_version();
        for (name, topic_id) in missing {
            match topic_of_log(&image, &name, topic_id).and_then(|topic| topic.partition(name.partition)) {
                Some(state) if *state.replicas == [node] && !(can_report && logs.dirs().are_several()) => {
                    tracing::error!(
                        "The log of {name} is missing, and has no other replica. It starts empty; its records are lost \
                         unless they are in remote storage"
                    );
                    self.directory_reports.0.lock().recreated_count += 1;
                }
                _ if can_report => continue,
                // The registration would make it the last known leader, and the other replicas would truncate.
                Some(state) if *state.isr == [node] && state.elr.is_empty() => {
                    wait_reason.get_or_insert_with(|| {
                        format!(
                            "The log of {name} is missing, and this node was its last in-sync replica. Restore its \
                             directory and restart the node, or run 'chronik leader elect {} -p {} --unclean' while \
                             all other replicas run, which loses the records that only this node had",
                            name.topic, name.partition
                        )
                    });
                    continue;
                }
                Some(_) | None => {}
            }
            logs.release(self.cluster.clock.now(), &name, topic_id);
        }
        let mut state = self.directory_reports.0.lock();
        if let Some(reason) = wait_reason.as_ref().filter(|_| state.wait_reason != wait_reason) {
            tracing::error!("{reason}");
        }
        state.wait_reason = wait_reason;
        true
    }

    /// Why the registration waits for a missing log, with the remedy. Only before the format that can report one.
    pub fn missing_log_wait_reason(&self) -> Option<String> {
        self.directory_reports.0.lock().wait_reason.clone()
    }

    /// The number of logs that were missing at this start, and have started empty because they had no other replica.
    pub fn recreated_log_count(&self) -> usize {
        self.directory_reports.0.lock().recreated_count
    }

    /// Whether the broker has a missing or failed directory, and its cluster's format has no record for that.
    pub(super) fn cannot_report_directories(&self) -> bool {
        self.cluster.metadata.image().format_version() < PARITY_FORMAT
            && self.partitions.logs.dirs().has_unavailable()
    }

    /// The report that belongs into the batch of the registration, if any.
    pub(super) fn first_directory_report(&self) -> Option<Command> {
        let image = self.cluster.metadata.image();
        let report = self.report_of(&image, &self.partitions.logs.impaired());
        (PARITY_FORMAT <= image.format_version() && report != BrokerDirectories::default())
            .then(|| SetBrokerDirectories::new(self.cluster.node_id(), None, &report).into())
    }

    /// Keeps the cluster's view of this broker's directories current. Returns when to run again.
    pub(super) fn report_directories(self: &Arc<Self>, now: Now) -> Option<MonotonicMs> {
        let image = self.cluster.metadata.image();
        let epoch = self.cluster.epoch_in(&image)?;
        let own = image.broker(self.cluster.node_id())?;
        let (mut impaired, mut has_changed) = self.impaired();
        if self.release_replicas(&image, &impaired) {
            (impaired, has_changed) = self.impaired();
        }
        if has_changed {
            self.fetchers.follow_directories();
        }
        let report = self.report_of(&image, &impaired);
        let can_report = PARITY_FORMAT <= image.format_version();
        let is_unreported = (can_report || self.cannot_report_directories())
            && report.faults.iter().any(|(key, fault)| *fault != ReplicaFault::Full && !own.is_offline(*key));
        let mut state = self.directory_reports.0.lock();
        state.unreported_since = is_unreported.then(|| state.unreported_since.unwrap_or(now.monotonic));
        let timeout_ms = if can_report { self.cluster.config.log_dir_failure_timeout_ms } else { 0 };
        if state.unreported_since.take_if(|since| timeout_ms <= now.monotonic.since_ms(*since)).is_some() {
            drop(state);
            tracing::error!(
                "Cannot report the failed log directory to the controller (log.dir.failure.timeout.ms)"
            );
            (self.restart_state.on_failure)();
            return None;
        }
        let commands = if can_report && report != *own.directories {
            vec![SetBrokerDirectories::new(own.id, Some(epoch), &report).into()]
        } else if !self.cluster.is_in_cluster() {
            // Nothing else elects a standalone node for the partitions of a directory that has returned.
            elections(&image, &BrokerChanges::default(), &|topic| self.cluster.topic_rules(&image, topic))
        } else {
            Vec::new()
        };
        if commands.is_empty() {
            return None;
        }
        let again = now.monotonic.plus_ms(RETRY_MS);
        if !state.is_proposing && state.next_proposal_at <= now.monotonic {
            (state.is_proposing, state.next_proposal_at) = (true, again);
            drop(state);
            let controller = Arc::clone(self);
            let done = Box::new(move |outcome: Result<_, ProposeError>| {
                if let Err(error) = outcome {
                    tracing::debug!("Cannot report the state of the log directories; will retry: {error}");
                }
                controller.directory_reports.0.lock().is_proposing = false;
            });
            self.cluster.metadata.propose(CommandBatch::new(commands), done);
        }
        Some(again)
    }

    /// Gives up the offline and lost replicas that the cluster does not count on. Returns whether there were any. The
    /// image has this process's registration, and so its first report.
    fn release_replicas(&self, image: &MetadataImage, impaired: &[Impaired]) -> bool {
        let (node, mut has_released) = (self.cluster.node_id(), false);
        for (name, topic_id, impairment) in impaired.iter().filter(|(_, _, it)| *it != Impairment::Full) {
            let state =
                topic_of_log(image, name, *topic_id).and_then(|topic| topic.partition(name.partition));
            let is_released = match state.filter(|state| state.replicas.contains(&node)) {
                // An open log is deleted as the metadata changes, and may be newer than this image.
                None => self.partitions.logs.get(name).is_none() && !self.cluster.config.recovers_quorum,
                Some(_) if *impairment == Impairment::Offline => false,
                // Only an unclean election can have made it the leader.
                Some(state) if state.leader == Some(node) => state.is_recovering,
                Some(state) => {
                    state.leader.is_some() && !state.isr.contains(&node) && !state.elr.contains(&node)
                }
            };
            if is_released {
                self.partitions.release(name, *topic_id);
                has_released = true;
            }
        }
        has_released
    }
}
