//! Logs each leader and ISR change once per cluster, with its cause.
//!
//! The Raft leader logs a change when it applies it. The cause is derived from the change and from the brokers' states
//! before and after it, so it does not depend on the proposer. Entries replayed at startup were logged by an earlier
//! process.
//!
//! A leader announces a commit before it applies and logs the entry, and may crash in between. Every other node
//! therefore keeps the lines of applied entries until the leader reports that it has applied them too, and logs them if
//! it becomes the next leader. A change from an earlier term can thus be logged twice, and its line says so.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::sync::Arc;

use chronik_metadata::{Delta, MetadataImage, PartitionChange, PartitionImage, QuorumState, Standing};
use chronik_types::{BrokerEpoch, LogIndex, NodeId, PartitionIndex, Term};
use parking_lot::Mutex;

use crate::audit::DETAIL_EVENT;
use crate::cluster::Cluster;

use super::change_summary::Summary;
use super::log_lines::list;

/// The maximum number of changes logged individually per metadata entry. The rest are grouped by cause, because writing
/// tens of thousands of lines would block the thread.
const LINES_PER_CHANGE_MAX: usize = 256;

/// The maximum size of the partition list on one line; the rest continues on another. This keeps lines readable and
/// well below the limits of log collectors (Docker splits at 16 KiB). A single name always fits.
const NAMES_PER_LINE_BYTES_MAX: usize = 4 << 10;

/// The maximum number of lines that a follower keeps, although it always keeps the last entry's. One proposal changes
/// at most 20,000 partitions, and the leader's next heartbeat, 100 ms later, confirms that they were logged.
const UNLOGGED_LINES_MAX: usize = 64 << 10;

/// The cause of a leader or ISR change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Cause {
    Fenced(NodeId),
    Stopping(NodeId),
    /// The broker gave up its leadership and left the ISR while staying active. Only its own log has the exact reason.
    Withdrawn(NodeId),
    /// The broker registered again after an unclean shutdown (KIP-966).
    MayHaveLostRecords(NodeId),
    /// No replica that is eligible to lead is active.
    NoEligibleReplica,
    /// The leader was elected from outside the ISR, so records may be lost.
    Unclean,
    /// The leader was elected from outside the ISR after the last known leader had reported its log.
    BestLog,
    Preferred,
    Returned(NodeId),
    /// The leader is the last known complete replica, but may have lost records since (KIP-704).
    MayLackRecords,
    /// The replica was in the ELR, and no ISR member is left (KIP-966).
    Eligible(NodeId),
    CaughtUp(NodeId),
    Lagging(NodeId),
    /// The partition was reassigned away from the broker.
    Removed(NodeId),
    Elected,
    /// The broker is demoted, unstable or degraded.
    Standing(NodeId, Standing),
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Fenced(node) => write!(f, "broker {node} is fenced"),
            Self::Stopping(node) => write!(f, "broker {node} is stopping"),
            Self::Withdrawn(node) => write!(f, "broker {node} has a disk fault or lacks records"),
            Self::MayHaveLostRecords(node) => write!(f, "broker {node} may have lost records"),
            Self::NoEligibleReplica => f.write_str("no eligible replica is active"),
            Self::Unclean => f.write_str("unclean election, records may be lost"),
            Self::BestLog => f.write_str("its log is the most complete"),
            Self::Preferred => f.write_str("it is the preferred leader"),
            Self::Returned(node) => write!(f, "broker {node} is active again"),
            Self::MayLackRecords => f.write_str("it may lack records"),
            Self::Eligible(node) => write!(f, "replica {node} was eligible to lead"),
            Self::CaughtUp(node) => write!(f, "replica {node} has caught up"),
            Self::Lagging(node) => write!(f, "replica {node} has fallen behind"),
            Self::Removed(node) => write!(f, "broker {node} is no longer a replica"),
            Self::Elected => f.write_str("it was elected"),
            Self::Standing(node, standing) => write!(f, "broker {node} is {standing}"),
        }
    }
}

/// The parts of a broker's registration that can cause a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct BrokerState {
    epoch: BrokerEpoch,
    is_fenced: bool,
    is_stopping: bool,
}

/// The states of all brokers.
type BrokerStates = BTreeMap<NodeId, BrokerState>;

/// Logs changes as they are applied.
#[derive(Debug, Default)]
pub(crate) struct ChangeLines {
    /// The brokers' states after the last change.
    broker_states: Mutex<BrokerStates>,
    /// On a follower, the lines that the leader is not known to have logged.
    unlogged: Mutex<UnloggedEntries>,
}

impl ChangeLines {
    /// Logs the changes of a new metadata entry if this node is the Raft leader, and keeps them otherwise.
    pub(crate) fn log(&self, cluster: &Cluster, image: &MetadataImage, delta: &Delta, is_replayed: bool) {
        self.follow(&cluster.metadata.quorum(), image, delta, is_replayed, |lines, earlier| {
            // A single node has no failover, but gives up its partitions at a restart.
            let summary = cluster.is_in_cluster().then(|| Summary::of(&lines));
            let (details, others): (Vec<Line>, Vec<Line>) =
                lines.into_iter().partition(|line| summary.as_ref().is_some_and(|it| it.covers(line)));
            log_lines(details, |line| tracing::info!(name: DETAIL_EVENT, "{line}{earlier}"));
            log_lines(others, |line| tracing::info!("{line}{earlier}"));
            for (topic, line) in summary.iter().flat_map(Summary::offline_lines) {
                tracing::warn!(topic, "{line}{earlier}");
            }
            for line in summary.iter().flat_map(Summary::cause_lines) {
                tracing::info!("{line}{earlier}");
            }
        });
    }

    fn follow(
        &self,
        quorum: &QuorumState,
        image: &MetadataImage,
        delta: &Delta,
        is_replayed: bool,
        mut log: impl FnMut(Vec<Line>, EarlierTermSuffix),
    ) {
        let before = self.update_broker_states(image, delta);
        let lines: Vec<Line> = if is_replayed {
            Vec::new()
        } else {
            delta.partitions_changed.iter().flat_map(|change| lines(&before, image, change)).collect()
        };
        let mut unlogged = self.unlogged.lock();
        unlogged.push(Entry { index: image.applied_index(), term: image.applied_term(), lines });
        unlogged.forget(quorum.leader_applied_index);
        // After a failover this node may apply the new controller's entries before it learns that it was deposed. The
        // new controller logs those.
        if !quorum.is_leader || quorum.term < image.applied_term() {
            return;
        }
        for Entry { term, lines, .. } in unlogged.entries.drain(..) {
            log(lines, EarlierTermSuffix((term < quorum.term).then_some(term)));
        }
        unlogged.line_count = 0;
    }

    /// Updates the brokers' states for a change, and returns their previous states.
    fn update_broker_states(&self, image: &MetadataImage, delta: &Delta) -> BrokerStates {
        let mut broker_states = self.broker_states.lock();
        if delta.brokers_changed.is_empty() && delta.partitions_changed.is_empty() {
            return BrokerStates::new();
        }
        let before = broker_states.clone();
        for node in &delta.brokers_changed {
            match broker_state(image, *node) {
                Some(now) => broker_states.insert(*node, now),
                None => broker_states.remove(node),
            };
        }
        before
    }
}

/// The lines of one metadata entry.
#[derive(Debug)]
struct Entry {
    index: LogIndex,
    term: Term,
    lines: Vec<Line>,
}

/// The entries that no node is known to have logged, in log order.
#[derive(Debug, Default)]
struct UnloggedEntries {
    entries: VecDeque<Entry>,
    line_count: usize,
}

impl UnloggedEntries {
    fn push(&mut self, entry: Entry) {
        if entry.lines.is_empty() {
            return;
        }
        self.line_count += entry.lines.len();
        self.entries.push_back(entry);
        while UNLOGGED_LINES_MAX < self.line_count && 1 < self.entries.len() {
            self.pop();
        }
    }

    /// Drops the entries up to `logged_index`, which the leader has logged.
    fn forget(&mut self, logged_index: LogIndex) {
        while self.entries.front().is_some_and(|entry| entry.index <= logged_index) {
            self.pop();
        }
    }

    fn pop(&mut self) {
        let count = self.entries.pop_front().map_or(0, |entry| entry.lines.len());
        self.line_count = self.line_count.saturating_sub(count);
    }
}

/// Several causes on one line.
struct Causes<'a>(&'a [Cause]);

impl fmt::Display for Causes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, cause) in self.0.iter().enumerate() {
            write!(f, "{}{cause}", if number == 0 { "" } else { ", " })?;
        }
        Ok(())
    }
}

/// A suffix for changes that the leader of an earlier term wrote, and may have logged.
struct EarlierTermSuffix(Option<Term>);

impl fmt::Display for EarlierTermSuffix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(term) => write!(f, " (written by the controller of term {term}, which may have logged it)"),
            None => Ok(()),
        }
    }
}

fn broker_state(image: &MetadataImage, node: NodeId) -> Option<BrokerState> {
    let broker = image.broker(node)?;
    Some(BrokerState {
        epoch: broker.epoch,
        is_fenced: broker.fenced,
        is_stopping: broker.in_controlled_shutdown,
    })
}

/// The kind of change to a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ChangeKind {
    Leader(Option<NodeId>),
    Isr,
    /// A reassignment started or changed.
    Reassigning,
    /// The replicas or their order changed.
    Replicas,
}

/// One change of one partition.
#[derive(Debug)]
pub(super) struct Line {
    pub(super) topic: Arc<str>,
    pub(super) partition: PartitionIndex,
    new: Arc<PartitionImage>,
    pub(super) kind: ChangeKind,
    pub(super) causes: Vec<Cause>,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { topic, partition, new, .. } = self;
        let (leader_epoch, partition_epoch) = (new.leader_epoch, new.partition_epoch);
        match self.kind {
            ChangeKind::Leader(Some(leader)) => {
                write!(f, "Leader of {topic}-{partition} is now {leader} (leader epoch {leader_epoch})")?;
            }
            ChangeKind::Leader(None) => {
                write!(f, "{topic}-{partition} has no leader (leader epoch {leader_epoch})")?;
            }
            ChangeKind::Isr => {
                let isr = list(&new.isr);
                write!(f, "ISR of {topic}-{partition} is now {isr} (partition epoch {partition_epoch})")?;
            }
            ChangeKind::Reassigning => {
                let origin = list(new.moving.as_ref().map_or(&[], |moving| &moving.origin));
                let target = list(new.target());
                write!(
                    f,
                    "Reassigning {topic}-{partition} from {origin} to {target} (partition epoch {partition_epoch})"
                )?;
            }
            ChangeKind::Replicas => {
                let replicas = list(&new.replicas);
                write!(
                    f,
                    "Replicas of {topic}-{partition} are now {replicas} (partition epoch {partition_epoch})"
                )?;
            }
        }
        if self.causes.is_empty() { Ok(()) } else { write!(f, ": {}", Causes(&self.causes)) }
    }
}

/// A topic name and partition index.
pub(super) type PartitionName = (Arc<str>, PartitionIndex);

/// Logs the first lines individually, and groups the rest by kind of change and cause.
fn log_lines(lines: Vec<Line>, mut log: impl FnMut(fmt::Arguments<'_>)) {
    let mut others: BTreeMap<(ChangeKind, Vec<Cause>), Vec<PartitionName>> = BTreeMap::new();
    for (number, line) in lines.into_iter().enumerate() {
        if number < LINES_PER_CHANGE_MAX {
            log(format_args!("{line}"));
        } else {
            others.entry((line.kind, line.causes)).or_default().push((line.topic, line.partition));
        }
    }
    for ((kind, causes), partitions) in &others {
        let causes = Causes(causes);
        for names in names(partitions) {
            match kind {
                ChangeKind::Leader(Some(leader)) => {
                    log(format_args!("Leader of {names} is now {leader}: {causes}"));
                }
                ChangeKind::Leader(None) => log(format_args!("{names} have no leader: {causes}")),
                ChangeKind::Isr => log(format_args!("ISR of {names} has changed: {causes}")),
                ChangeKind::Reassigning => log(format_args!("Reassigning {names}")),
                ChangeKind::Replicas => log(format_args!("Replicas of {names} have changed")),
            }
        }
    }
}

/// Formats partitions as `orders-[0,3,7-12], payments-[1]`, on as many lines as needed. `partitions` is grouped by
/// topic and sorted by index.
pub(super) fn names(partitions: &[PartitionName]) -> Vec<String> {
    let (mut lines, mut line) = (Vec::new(), String::new());
    for of_topic in partitions.chunk_by(|one, other| one.0 == other.0) {
        let mut is_open = false;
        for run in of_topic.chunk_by(|one, other| one.1.get().checked_add(1) == Some(other.1.get())) {
            let ([(topic, first), ..], [.., (_, last)]) = (run, run) else { continue };
            let run = if first == last { first.to_string() } else { format!("{first}-{last}") };
            let taken = [line.len(), topic.len(), run.len(), ", -[]".len()].iter().sum::<usize>();
            if !line.is_empty() && NAMES_PER_LINE_BYTES_MAX < taken {
                if std::mem::take(&mut is_open) {
                    line.push(']');
                }
                lines.push(std::mem::take(&mut line));
            }
            if std::mem::replace(&mut is_open, true) {
                line.push(',');
            } else {
                line.push_str(if line.is_empty() { "" } else { ", " });
                line.push_str(topic);
                line.push_str("-[");
            }
            line.push_str(&run);
        }
        line.push(']');
    }
    if !line.is_empty() {
        lines.push(line);
    }
    lines
}

/// Returns the lines for one partition's leader, ISR and replica changes.
fn lines(
    before: &BrokerStates,
    image: &MetadataImage,
    change: &PartitionChange,
) -> impl Iterator<Item = Line> {
    let unavailable = |lowest: Standing| {
        move |node: NodeId| {
            let stands_badly =
                || Some(image.standing(node)).filter(|it| lowest <= *it).map(|it| Cause::Standing(node, it));
            unavailability_cause(before.get(&node).copied(), broker_state(image, node), node)
                .or_else(stands_badly)
        }
    };
    let line = |kind, causes| {
        let (topic, new) = (Arc::clone(&change.topic), Arc::clone(&change.new));
        Line { topic, partition: change.partition, new, kind, causes }
    };
    let (old, new) = (change.old.as_deref(), &*change.new);
    let leader = old.filter(|old| old.leader != new.leader);
    let leader = leader.map(|old| {
        line(ChangeKind::Leader(new.leader), leader_causes(&unavailable(Standing::Demoted), old, new))
    });
    let isr = old.filter(|old| old.isr != new.isr && !old.isr.is_empty());
    let isr = isr.map(|old| line(ChangeKind::Isr, isr_causes(&unavailable(Standing::Degraded), old, new)));
    let moving = old.filter(|old| old.moving != new.moving && new.moving.is_some());
    let replicas_changed =
        old.filter(|old| new.moving.is_none() && (old.moving.is_some() || old.replicas != new.replicas));
    let moving = moving.map(|_| line(ChangeKind::Reassigning, Vec::new()));
    let replicas_changed = replicas_changed.map(|_| line(ChangeKind::Replicas, Vec::new()));
    leader.into_iter().chain(isr).chain(moving).chain(replicas_changed)
}

fn leader_causes(
    unavailable: &impl Fn(NodeId) -> Option<Cause>,
    old: &PartitionImage,
    new: &PartitionImage,
) -> Vec<Cause> {
    let cause = leader_cause(unavailable, old, new);
    let may_lack = new.is_recovering && new.leader.is_some() && cause != Cause::Unclean;
    [cause].into_iter().chain(may_lack.then_some(Cause::MayLackRecords)).collect()
}

/// Why a replica from outside the ISR and the ELR was elected.
fn outside_cause(old: &PartitionImage) -> Cause {
    let has_base = old.is_recovering && old.isr.iter().any(|base| old.report_of(*base).is_some());
    if has_base { Cause::BestLog } else { Cause::Unclean }
}

fn leader_cause(
    unavailable: &impl Fn(NodeId) -> Option<Cause>,
    old: &PartitionImage,
    new: &PartitionImage,
) -> Cause {
    if let Some(leader) = new.leader
        && !old.is_new()
        && !old.isr.contains(&leader)
        && !old.elr.contains(&leader)
    {
        return outside_cause(old);
    }
    let removed = old.leader.filter(|leader| !new.replicas.contains(leader)).map(Cause::Removed);
    let left = removed.or_else(|| old.leader.and_then(unavailable));
    match (left, old.leader, new.leader) {
        (Some(cause), _, _) => cause,
        (None, None, Some(leader)) => Cause::Returned(leader),
        (None, Some(former), Some(_)) if !new.isr.contains(&former) => Cause::Withdrawn(former),
        (None, Some(_), Some(leader)) if new.replicas.first() == Some(&leader) => Cause::Preferred,
        (None, _, Some(_)) => Cause::Elected,
        (None, _, None) => Cause::NoEligibleReplica,
    }
}

fn isr_causes(
    unavailable: &impl Fn(NodeId) -> Option<Cause>,
    old: &PartitionImage,
    new: &PartitionImage,
) -> Vec<Cause> {
    let only_in = |one: &PartitionImage, other: &PartitionImage| -> Vec<NodeId> {
        one.isr.iter().copied().filter(|node| !other.isr.contains(node)).collect()
    };
    let (left, joined) = (only_in(old, new), only_in(new, old));
    if !left.is_empty()
        && new.leader.is_some_and(|leader| !old.isr.contains(&leader) && !old.elr.contains(&leader))
    {
        return vec![outside_cause(old)];
    }
    let all_left = left.len() == old.isr.len();
    let why_joined = |node: NodeId| {
        if all_left && old.elr.contains(&node) { Cause::Eligible(node) } else { Cause::CaughtUp(node) }
    };
    let why_left = |node: NodeId| {
        if new.replicas.contains(&node) {
            unavailable(node).unwrap_or(if old.leader == Some(node) {
                Cause::Withdrawn(node)
            } else if old.rebooted.contains(&node) {
                Cause::MayHaveLostRecords(node)
            } else {
                Cause::Lagging(node)
            })
        } else {
            Cause::Removed(node)
        }
    };
    let left = left.into_iter().map(why_left);
    let causes: Vec<Cause> = left.chain(joined.into_iter().map(why_joined)).collect();
    if causes.is_empty() { vec![Cause::Elected] } else { causes }
}

/// Returns why a broker is unavailable, if it is. A broker counts as fenced even if the same entry unfences it.
fn unavailability_cause(
    before: Option<BrokerState>,
    now: Option<BrokerState>,
    node: NodeId,
) -> Option<Cause> {
    let now = now?;
    if before.is_some_and(|before| before.epoch != now.epoch) {
        Some(Cause::MayHaveLostRecords(node))
    } else if now.is_fenced || before.is_some_and(|before| before.is_fenced) {
        Some(Cause::Fenced(node))
    } else if now.is_stopping {
        Some(Cause::Stopping(node))
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use chronik_metadata::{
        BeginControlledShutdown, Command, CommandBatch, Endpoint, FenceBroker, RegisterBroker, UnfenceBroker,
    };
    use chronik_metadata::{InMemoryMetadata, MetadataLog as _};
    use chronik_types::{LeaderEpoch, PartitionEpoch, PartitionIndex, TopicId};

    use super::*;

    /// Broker 1 is fenced, 2 is stopping, and 3 and 4 are active.
    fn image() -> Arc<MetadataImage> {
        let log = InMemoryMetadata::new(NodeId(1));
        let apply = |commands: Vec<Command>| {
            log.propose(CommandBatch::new(commands), Box::new(|outcome| assert!(outcome.is_ok())));
        };
        for id in 1..=4 {
            let endpoint = Endpoint {
                listener: "PLAINTEXT".to_owned(),
                host: "h".to_owned(),
                port: 1,
                security_protocol: 0,
            };
            apply(vec![
                RegisterBroker::new(NodeId(id), 1, vec![endpoint]).into(),
                UnfenceBroker::new(NodeId(id), None).into(),
            ]);
        }
        let epoch = log.image().broker(NodeId(2)).unwrap().epoch;
        apply(vec![
            FenceBroker::new(NodeId(1), None).into(),
            BeginControlledShutdown::new(NodeId(2), epoch).into(),
        ]);
        log.image()
    }

    fn nodes(ids: &[i32]) -> Arc<[NodeId]> {
        ids.iter().copied().map(NodeId).collect()
    }

    fn state(leader: Option<i32>, isr: &[i32]) -> PartitionImage {
        PartitionImage {
            replicas: [3, 1, 2, 4].map(NodeId).into(),
            isr: nodes(isr),
            elr: [].into(),
            leader: leader.map(NodeId),
            is_recovering: false,
            recovery_count: 0,
            recovery_epoch: None,
            elected_logs: Arc::default(),
            last_leader: None,
            rebooted: Arc::default(),
            reports: Arc::default(),
            last_in_sync: None,
            moving: None,
            wanted: None,
            dropped: Arc::new([]),
            leader_epoch: LeaderEpoch(7),
            partition_epoch: PartitionEpoch(5),
        }
    }

    fn change(topic: &str, index: i32, old: PartitionImage, new: PartitionImage) -> PartitionChange {
        PartitionChange {
            topic: topic.into(),
            topic_id: TopicId(1),
            partition: PartitionIndex(index),
            old: Some(Arc::new(old)),
            new: Arc::new(new),
        }
    }

    fn broker_states(image: &MetadataImage) -> BrokerStates {
        image.brokers().filter_map(|broker| Some((broker.id, broker_state(image, broker.id)?))).collect()
    }

    /// Returns the lines logged for the changes of one entry.
    fn logged_for(before: &BrokerStates, image: &MetadataImage, changes: &[PartitionChange]) -> Vec<String> {
        let mut logged = Vec::new();
        let lines = changes.iter().flat_map(|change| lines(before, image, change));
        log_lines(lines.collect(), |line| logged.push(line.to_string()));
        logged
    }

    fn logged_after(
        four_was_fenced: bool,
        old: (Option<i32>, &[i32]),
        new: (Option<i32>, &[i32]),
    ) -> Vec<String> {
        let image = image();
        let mut before = broker_states(&image);
        // The state before an entry that both moves the broker's partitions and unfences it.
        if let Some(four) = before.get_mut(&NodeId(4)) {
            four.is_fenced = four_was_fenced;
        }
        logged_for(&before, &image, &[change("orders", 0, state(old.0, old.1), state(new.0, new.1))])
    }

    fn logged(old: (Option<i32>, &[i32]), new: (Option<i32>, &[i32])) -> Vec<String> {
        logged_after(false, old, new)
    }

    #[test]
    fn replica_that_leaves_the_isr_after_its_crash_is_not_logged_as_lagging() {
        let (image, old) = (image(), PartitionImage { rebooted: nodes(&[4]), ..state(Some(3), &[3, 4]) });
        assert_eq!(
            logged_for(&broker_states(&image), &image, &[change("orders", 0, old, state(Some(3), &[3]))]),
            ["ISR of orders-0 is now [3] (partition epoch 5): broker 4 may have lost records"]
        );
    }

    #[test]
    fn broker_unfenced_by_the_same_entry_is_logged_as_fenced() {
        let old = (Some(4), &[3, 4][..]);
        assert_eq!(
            logged_after(true, old, (Some(3), &[3])),
            [
                "Leader of orders-0 is now 3 (leader epoch 7): broker 4 is fenced",
                "ISR of orders-0 is now [3] (partition epoch 5): broker 4 is fenced"
            ]
        );
        assert_eq!(
            logged_after(true, (Some(4), &[4]), (None, &[4])),
            ["orders-0 has no leader (leader epoch 7): broker 4 is fenced"]
        );
        assert_eq!(
            logged((Some(4), &[4]), (None, &[4])),
            ["orders-0 has no leader (leader epoch 7): no eligible replica is active"]
        );
    }

    #[test]
    fn withdrawal_of_an_active_leader_is_not_attributed_to_a_full_disk() {
        let lines = logged((Some(4), &[3, 4]), (Some(3), &[3]));
        let causes: Vec<_> = lines.iter().filter_map(|line| line.rsplit(": ").next()).collect();
        assert_eq!(causes, ["broker 4 has a disk fault or lacks records"; 2]);
    }

    #[test]
    fn all_causes_of_a_change_are_logged() {
        assert_eq!(
            logged((Some(3), &[1, 2, 3]), (Some(3), &[3, 4])),
            [
                "ISR of orders-0 is now [3, 4] (partition epoch 5): broker 1 is fenced, broker 2 is stopping, replica 4 has caught up"
            ]
        );
    }

    #[test]
    fn kip_966_a_broker_that_has_registered_again_may_have_lost_records() {
        let node = NodeId(4);
        let now = broker_state(&image(), node);
        let before = now.map(|now| BrokerState { epoch: BrokerEpoch(now.epoch.get() - 1), ..now });
        assert_eq!(unavailability_cause(before, now, node), Some(Cause::MayHaveLostRecords(node)));
        assert_eq!(Cause::MayHaveLostRecords(node).to_string(), "broker 4 may have lost records");
    }

    /// Applies an entry that shrinks the ISR of `count` partitions, as Raft leader in term `leads_in` or as follower.
    /// Returns the logged lines.
    fn follow(
        lines: &ChangeLines,
        entry: (u64, u64),
        count: i32,
        leads_in: Option<u64>,
        leader_applied_index: u64,
    ) -> Vec<String> {
        let quorum = QuorumState {
            is_leader: leads_in.is_some(),
            term: Term(leads_in.unwrap_or(entry.1)),
            leader_applied_index: LogIndex(leader_applied_index),
            ..QuorumState::default()
        };
        let topic = format!("of-entry-{}", entry.0);
        let shrunk = |index| change(&topic, index, state(Some(3), &[3, 4]), state(Some(3), &[3]));
        let delta = Delta { partitions_changed: (0..count).map(shrunk).collect(), ..Delta::default() };
        let image = MetadataImage::default().skip(LogIndex(entry.0), Term(entry.1));
        let mut logged = Vec::new();
        lines.follow(&quorum, &image, &delta, false, |lines, earlier| {
            log_lines(lines, |line| logged.push(format!("{line}{earlier}")));
        });
        logged
    }

    #[test]
    fn new_leader_logs_changes_that_its_predecessor_may_have_missed() {
        let line = |index: u64, earlier: &str| {
            format!(
                "ISR of of-entry-{index}-0 is now [3] (partition epoch 5): replica 4 has fallen behind{earlier}"
            )
        };
        let nothing = Vec::<String>::new();
        let lines = ChangeLines::default();
        for index in 1..=4 {
            assert_eq!(follow(&lines, (index, 1), 1, None, 0), nothing, "a follower logs nothing");
        }
        let by_one = " (written by the controller of term 1, which may have logged it)";
        assert_eq!(
            follow(&lines, (5, 2), 0, Some(2), 2),
            [line(3, by_one), line(4, by_one)],
            "the previous leader is known to have applied 2 entries"
        );
        assert_eq!(follow(&lines, (6, 2), 1, Some(2), 2), [line(6, "")]);
        assert_eq!(
            follow(&lines, (7, 3), 1, Some(2), 2),
            nothing,
            "this node is deposed but does not know it yet"
        );
        assert_eq!(follow(&lines, (8, 3), 0, None, 6), nothing);
        let by_three = " (written by the controller of term 3, which may have logged it)";
        assert_eq!(follow(&lines, (9, 4), 0, Some(4), 6), [line(7, by_three)]);
    }

    #[test]
    fn unlogged_lines_are_bounded() {
        let unlogged = |lines: &ChangeLines| {
            let unlogged = lines.unlogged.lock();
            (unlogged.line_count, unlogged.entries.len())
        };
        let lines = ChangeLines::default();
        for index in 1..=70 {
            follow(&lines, (index, 1), 1_000, None, 0);
        }
        assert_eq!(unlogged(&lines), (65_000, 65));
        follow(&lines, (71, 1), 70_000, None, 0);
        assert_eq!(unlogged(&lines), (70_000, 1));
        follow(&lines, (72, 1), 0, None, 71);
        assert_eq!(unlogged(&lines), (0, 0));
    }

    #[test]
    fn kip_966_replica_from_the_elr_is_logged_as_eligible() {
        let image = image();
        let logged = |old: PartitionImage, elr: &[i32], new: PartitionImage| {
            let old = PartitionImage { elr: nodes(elr), ..old };
            logged_for(&broker_states(&image), &image, &[change("orders", 0, old, new)])
        };
        assert_eq!(
            logged(state(Some(1), &[1]), &[3], state(Some(3), &[3])),
            [
                "Leader of orders-0 is now 3 (leader epoch 7): broker 1 is fenced",
                "ISR of orders-0 is now [3] (partition epoch 5): broker 1 is fenced, replica 3 was eligible to lead"
            ]
        );
        assert_eq!(
            logged(state(None, &[1]), &[3, 4], state(None, &[3, 4])),
            ["ISR of orders-0 is now [3, 4] (partition epoch 5): \
                 broker 1 is fenced, replica 3 was eligible to lead, replica 4 was eligible to lead"],
            "the last ISR member lost records"
        );
        assert_eq!(
            logged(state(Some(3), &[1, 3]), &[4], state(Some(3), &[3, 4])),
            [
                "ISR of orders-0 is now [3, 4] (partition epoch 5): broker 1 is fenced, replica 4 has caught up"
            ],
            "it joins a remaining ISR member"
        );
    }

    #[test]
    fn kip_704_leader_that_may_lack_records_is_logged_as_such() {
        let image = image();
        let recovering = |leader| PartitionImage { is_recovering: true, ..state(leader, &[3]) };
        let logged = |old, new| logged_for(&broker_states(&image), &image, &[change("orders", 0, old, new)]);
        assert_eq!(
            logged(recovering(None), recovering(Some(3))),
            ["Leader of orders-0 is now 3 (leader epoch 7): broker 3 is active again, it may lack records"]
        );
        assert_eq!(
            logged(state(None, &[1]), recovering(Some(3))),
            [
                "Leader of orders-0 is now 3 (leader epoch 7): unclean election, records may be lost",
                "ISR of orders-0 is now [3] (partition epoch 5): unclean election, records may be lost"
            ]
        );
    }

    /// The last in-sync replica returned with an empty disk, and another replica now leads.
    #[test]
    fn election_with_an_empty_isr_is_logged_as_unclean() {
        let image = image();
        let recovering = |leader, isr: &[i32]| PartitionImage { is_recovering: true, ..state(leader, isr) };
        let change = change("orders", 0, recovering(None, &[]), recovering(Some(3), &[3]));
        assert_eq!(
            logged_for(&broker_states(&image), &image, &[change]),
            ["Leader of orders-0 is now 3 (leader epoch 7): unclean election, records may be lost"]
        );
    }

    /// Parses a partition list such as `t-[0,2-4]`.
    fn named(names: &str) -> Vec<(String, i32)> {
        let mut found = Vec::new();
        for of_topic in names.split_inclusive(']') {
            let (topic, runs) = of_topic.trim_start_matches(", ").rsplit_once("-[").unwrap();
            for run in runs.trim_end_matches(']').split(',') {
                let (first, last) = run.split_once('-').unwrap_or((run, run));
                let run = first.parse::<i32>().unwrap()..=last.parse().unwrap();
                found.extend(run.map(|index| (topic.to_owned(), index)));
            }
        }
        found
    }

    #[test]
    fn every_partition_of_a_large_change_is_named_once() {
        // Broker 1 led every second partition, and also the last 100 of each topic, which are left without a leader.
        let topics = ["long".repeat(62), "orders".to_owned(), "a-1".to_owned()];
        let mut changes = Vec::new();
        for topic in &topics {
            for index in 0..4_000 {
                let (leader, new) =
                    if index % 2 == 0 { (1, state(Some(3), &[3])) } else { (3, state(Some(3), &[3])) };
                changes.push(change(topic, index, state(Some(leader), &[1, 3]), new));
            }
            for index in 4_000..4_100 {
                changes.push(change(topic, index, state(Some(1), &[1]), state(None, &[1])));
            }
        }
        let image = image();
        let logged = logged_for(&broker_states(&image), &image, &changes);
        let (first, others) = logged.split_at(LINES_PER_CHANGE_MAX);
        assert!(first.iter().all(|line| line.contains(" epoch ")), "one by one");

        let mut found: BTreeMap<&str, Vec<(String, i32)>> = BTreeMap::new();
        for line in others {
            assert!(line.len() < NAMES_PER_LINE_BYTES_MAX + 100, "{} bytes", line.len());
            let line = line.strip_suffix(": broker 1 is fenced").unwrap();
            let (kind, names) = if let Some(names) = line.strip_suffix(" have no leader") {
                ("none", names)
            } else if let Some(names) = line.strip_suffix(" has changed") {
                ("isr", names.strip_prefix("ISR of ").unwrap())
            } else {
                ("led", line.strip_suffix(" is now 3").unwrap().strip_prefix("Leader of ").unwrap())
            };
            found.entry(kind).or_default().extend(named(names));
        }
        for line in first {
            let (kind, name) = if let Some(rest) = line.strip_prefix("ISR of ") {
                ("isr", rest)
            } else {
                ("led", line.strip_prefix("Leader of ").unwrap())
            };
            let (topic, index) = name.split_once(' ').unwrap().0.rsplit_once('-').unwrap();
            found.entry(kind).or_default().push((topic.to_owned(), index.parse().unwrap()));
        }
        let mut wanted: BTreeMap<&str, Vec<(String, i32)>> = BTreeMap::new();
        for topic in &topics {
            let name_of = |index| (topic.clone(), index);
            wanted.entry("isr").or_default().extend((0..4_000).map(name_of));
            wanted.entry("led").or_default().extend((0..4_000).step_by(2).map(name_of));
            wanted.entry("none").or_default().extend((4_000..4_100).map(name_of));
        }
        for partitions in found.values_mut().chain(wanted.values_mut()) {
            partitions.sort();
        }
        assert!(found == wanted, "every partition, once");
        assert!(others.len() < 20, "{} lines", others.len());
    }

    #[test]
    fn summary_has_a_line_for_the_node_and_one_for_each_offline_topic() {
        let failover = |index| change("orders", index, state(Some(1), &[1, 3]), state(Some(3), &[3]));
        let mut changes: Vec<PartitionChange> = (0..50).map(failover).collect();
        changes.push(change("solo", 2, state(Some(1), &[1]), state(None, &[1])));
        changes.push(change("slow", 0, state(Some(3), &[3, 4]), state(Some(3), &[3])));
        changes.push(change("__consumer_offsets", 0, state(Some(3), &[3]), state(Some(3), &[3, 4])));
        changes.push(change("risky", 0, state(Some(1), &[1]), state(Some(4), &[4])));
        let image = image();
        let before = broker_states(&image);
        let all: Vec<Line> = changes.iter().flat_map(|change| lines(&before, &image, change)).collect();
        let summary = Summary::of(&all);
        assert_eq!(
            summary.cause_lines().collect::<Vec<_>>(),
            ["50 ISR changes, 50 leader changes, 1 offline partition in 2 topics: broker 1 is fenced"]
        );
        let offline = "Topic 'solo' has 1 offline partition (no leader for solo-[2]): broker 1 is fenced";
        assert_eq!(summary.offline_lines().collect::<Vec<_>>(), [("solo", offline.to_owned())]);
        let shown: Vec<&str> =
            all.iter().filter(|line| !summary.covers(line)).map(|line| &*line.topic).collect();
        assert_eq!(shown, ["slow", "risky", "risky"]);
    }

    #[test]
    fn partitions_are_named_compactly() {
        let check = |partitions: &[(&str, i32)], wanted: &[&str]| {
            let partitions: Vec<_> =
                partitions.iter().map(|(topic, index)| ((*topic).into(), PartitionIndex(*index))).collect();
            assert_eq!(names(&partitions), wanted);
        };
        check(&[], &[]);
        check(&[("orders", 3)], &["orders-[3]"]);
        let orders = [0, 3, 7, 8, 9, 10, 11, 12].map(|index| ("orders", index));
        check(&orders, &["orders-[0,3,7-12]"]);
        check(&[("a", 0), ("a", 1), ("b-1", 2)], &["a-[0-1], b-1-[2]"]);
    }

    #[test]
    fn each_change_is_logged_with_its_cause() {
        assert_eq!(
            logged((Some(1), &[1, 3]), (Some(3), &[3])),
            [
                "Leader of orders-0 is now 3 (leader epoch 7): broker 1 is fenced",
                "ISR of orders-0 is now [3] (partition epoch 5): broker 1 is fenced"
            ]
        );
        assert_eq!(
            logged((Some(2), &[2, 3]), (Some(3), &[3])),
            [
                "Leader of orders-0 is now 3 (leader epoch 7): broker 2 is stopping",
                "ISR of orders-0 is now [3] (partition epoch 5): broker 2 is stopping"
            ]
        );
        assert_eq!(
            logged((Some(4), &[3, 4]), (Some(3), &[3, 4])),
            ["Leader of orders-0 is now 3 (leader epoch 7): it is the preferred leader"]
        );
        assert_eq!(
            logged((Some(1), &[1]), (None, &[1])),
            ["orders-0 has no leader (leader epoch 7): broker 1 is fenced"]
        );
        assert_eq!(
            logged((None, &[3]), (Some(3), &[3])),
            ["Leader of orders-0 is now 3 (leader epoch 7): broker 3 is active again"]
        );
        assert_eq!(
            logged((Some(3), &[3, 4]), (Some(3), &[3])),
            ["ISR of orders-0 is now [3] (partition epoch 5): replica 4 has fallen behind"]
        );
        assert_eq!(
            logged((Some(3), &[3]), (Some(3), &[3, 4])),
            ["ISR of orders-0 is now [3, 4] (partition epoch 5): replica 4 has caught up"]
        );
        assert_eq!(
            logged((None, &[1]), (Some(4), &[4])),
            [
                "Leader of orders-0 is now 4 (leader epoch 7): unclean election, records may be lost",
                "ISR of orders-0 is now [4] (partition epoch 5): unclean election, records may be lost"
            ]
        );
        assert_eq!(logged((Some(3), &[]), (Some(3), &[3, 4])), Vec::<String>::new(), "a new partition");
    }
}
