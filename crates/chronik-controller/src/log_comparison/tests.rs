//! A log is written as the leader epochs of its records: `001` has two records of epoch 0, and one of epoch 1. A lost
//! record is `_`, and a deleted one `.`.

use std::sync::{Arc, mpsc};

use chronik_metadata::{
    AssignPartition, Command, CommandBatch, CreateTopic, Endpoint, EpochStart, FenceBroker, GUARANTEE_FORMAT,
    InMemoryMetadata, KeepSyncedReplicas, MetadataLog as _, RegisterBroker, ReportLog, SetFormatVersion,
    SetPartitionLeader, UnfenceBroker, UpdateIsr,
};
use chronik_types::{PartitionIndex, TopicId};

use super::*;
use crate::{BrokerChanges, ElectionError, ElectionType, RequestedElections, TopicRules, elections};

const KEY: PartitionKey = PartitionKey { topic_id: TopicId(7), index: PartitionIndex(0) };

#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Graceful,
    Killed,
    PowerLoss,
    /// A power loss with the synced marker.
    Synced,
    Emptied,
}
use Restart::{Emptied, Graceful, Killed, PowerLoss, Synced};

fn log(broker_id: i32, text: &str) -> LogReport {
    let mut log = LogReport { broker_id, ..LogReport::default() };
    for (start_offset, letter) in (0..).zip(text.chars()) {
        log.end_offset += 1;
        match (letter, letter.to_digit(10).map(u32::cast_signed)) {
            (_, Some(epoch)) => log.epochs.push(EpochStart { epoch, start_offset }),
            ('.', _) => log.start_offset += 1,
            _ => {
                let start = log.gaps.pop_if(|it| it.end_offset == start_offset).map(|it| it.start_offset);
                log.gaps
                    .push(LogGap { start_offset: start.unwrap_or(start_offset), end_offset: log.end_offset });
            }
        }
    }
    log
}

struct World {
    metadata: InMemoryMetadata,
    deadlines: ReportDeadlines,
    now: MonotonicMs,
    is_unclean_allowed: bool,
}

impl World {
    /// Broker 1 leads, and the minimum ISR is 2.
    fn new(isr: &[i32]) -> Self {
        Self::in_format(GUARANTEE_FORMAT, isr)
    }

    fn in_format(format: u32, isr: &[i32]) -> Self {
        let (metadata, deadlines) = (InMemoryMetadata::new(NodeId(1)), ReportDeadlines::default());
        let world = Self { metadata, deadlines, now: MonotonicMs(0), is_unclean_allowed: false };
        assert!(world.apply(vec![SetFormatVersion::new(format).into()]));
        world.restart(&[1, 2, 3], Graceful);
        let isr: Vec<_> = isr.iter().copied().map(NodeId).collect();
        assert!(world.apply(vec![
            CreateTopic::new("t", KEY.topic_id, 1, 3).into(),
            AssignPartition::new(KEY.topic_id, KEY.index, &[1, 2, 3].map(NodeId)).into(),
            SetPartitionLeader::new(KEY.topic_id, KEY.index, Some(NodeId(1))).into(),
            UpdateIsr::new(KEY.topic_id, KEY.index, &isr, None).into(),
        ]));
        world
    }

    /// All have lost power, and broker 3 is the base.
    fn after_power_loss() -> Self {
        let world = Self::new(&[1, 2, 3]);
        world.restart(&[1, 2, 3], PowerLoss);
        world
    }

    fn apply(&self, commands: Vec<Command>) -> bool {
        let (sender, outcome) = mpsc::channel();
        self.metadata
            .propose(CommandBatch::new(commands), Box::new(move |it| sender.send(it.is_ok()).unwrap()));
        outcome.recv().unwrap()
    }

    fn state(&self) -> Arc<PartitionImage> {
        Arc::clone(self.metadata.image().topic_by_id(KEY.topic_id).unwrap().partition(KEY.index).unwrap())
    }

    fn restart(&self, ids: &[i32], restart: Restart) {
        for id in ids.iter().copied().map(NodeId) {
            let image = self.metadata.image();
            let epoch = image.broker(id).map(|broker| broker.epoch.get());
            let endpoint = Endpoint { host: "h".to_owned(), port: 1, ..Endpoint::default() };
            let registration = RegisterBroker {
                previous_broker_epoch: if matches!(restart, Graceful | Killed) { epoch } else { Some(-1) },
                disk_epoch: epoch.filter(|_| restart != Emptied),
                has_nothing: restart == Emptied,
                is_after_unclean_exit: restart != Graceful,
                ..RegisterBroker::new(id, image.applied_index().get().into(), vec![endpoint])
            };
            let marker = (restart == Synced).then(|| KeepSyncedReplicas::new([KEY.topic_id]).into());
            let commands =
                marker.into_iter().chain([registration.into(), UnfenceBroker::new(id, None).into()]);
            assert!(self.apply(commands.collect()));
        }
    }

    fn stop(&self, id: i32) {
        assert!(self.apply(vec![FenceBroker::new(NodeId(id), None).into()]));
    }

    fn report_command(&self, id: i32, text: &str) -> Vec<Command> {
        let epoch = self.metadata.image().broker(NodeId(id)).unwrap().epoch;
        vec![ReportLog::new(KEY, self.state().leader_epoch, epoch, log(id, text)).into()]
    }

    fn report(&self, id: i32, text: &str) {
        assert!(self.apply(self.report_command(id, text)));
    }

    fn plan(&mut self) -> Vec<Command> {
        let image = self.metadata.image();
        let changes =
            BrokerChanges { overdue: self.deadlines.update(&image, self.now), ..BrokerChanges::default() };
        elections(&image, &changes, &|_| TopicRules {
            is_unclean_allowed: self.is_unclean_allowed,
            min_insync: 2,
        })
    }

    fn elect_after(&mut self, ms: u64) -> Option<i32> {
        self.now = self.now.plus_ms(ms);
        let commands = self.plan();
        assert!(commands.is_empty() || self.apply(commands));
        self.state().leader.map(NodeId::get)
    }

    fn elect(&mut self, logs: [&str; 3]) -> Option<i32> {
        (1..).zip(logs).for_each(|(id, text)| self.report(id, text));
        self.elect_after(0)
    }

    fn request(&self, election: ElectionType, may_wait: bool) -> Result<Option<i32>, ElectionError> {
        let image = self.metadata.image();
        let preferences = crate::Preferences::default();
        let mut plan = RequestedElections::new(&image, &preferences, election);
        plan.elect("t", KEY.index)?;
        assert!(
            may_wait && plan.awaits_reports()
                || self.apply(plan.into_elections().into_iter().map(Command::from).collect())
        );
        Ok(self.state().leader.map(NodeId::get))
    }
}

#[test]
fn best_log_that_contains_the_base_leads() {
    for (logs, winner, case) in [
        (["", "0", ""], 2, "the base has lost a record"),
        (["00", "000", "0"], 2, "the longest extension"),
        (["00", "00", "00"], 3, "the base wins a tie"),
        (["1", "", "0"], 3, "a deposed leader has another record in a later epoch"),
        (["00", "1", ""], 2, "a longer log is from an earlier epoch"),
        (["0000", "001", "001"], 3, "a longer log has diverged"),
        (["0", "...1", "00"], 2, "a log starts after the base's end"),
        (["...0", "", "11"], 3, "such a log is from an earlier epoch"),
        (["00", "", "..."], 3, "the base's records have expired"),
        (["0_000", "0000", "000"], 2, "a longer log lacks a record of the base"),
        (["___00", "", "00"], 3, "a log has lost its start"),
        (["__00", "_000", "___0"], 2, "the fewest lost records"),
        (["", "0111", "0__"], 2, "the base has lost its last segment"),
        (["", "000", "__"], 2, "the base has lost its only segment"),
    ] {
        let mut world = World::after_power_loss();
        assert_eq!(world.elect(logs), Some(winner), "{case}");
        let state = world.state();
        assert_eq!((&*state.isr, &*state.elr, state.reports.len()), (&[NodeId(winner)][..], &[][..], 0));
        assert_eq!((state.recovery_epoch, state.recovery_count), (Some(state.leader_epoch), 1));
    }
}

#[test]
fn member_that_has_lost_records_stays_untrusted_after_a_graceful_restart() {
    let mut world = World::after_power_loss();
    world.restart(&[3], Graceful);
    assert_eq!(world.elect_after(0), None);
    assert_eq!(world.elect(["", "0", ""]), Some(2));
}

#[test]
fn intact_member_leads_although_another_replica_has_more() {
    // Broker 3 is outside the ISR with unsynced records, or a power loss has undone its truncation.
    for (isr, restart) in [(&[1, 2][..], Graceful), (&[1, 2, 3], PowerLoss)] {
        let mut world = World::new(isr);
        world.restart(&[3], restart);
        world.restart(&[1], PowerLoss);
        world.restart(&[2], Graceful);
        assert_eq!(world.elect(["", "0", "00"]), Some(2));
        assert_eq!(world.state().recovery_epoch, None);
    }
}

#[test]
fn report_ends_with_its_broker_epoch() {
    let mut world = World::after_power_loss();
    let delayed = world.report_command(2, "00");
    (1..).zip(["0", "00", ""]).for_each(|(id, text)| world.report(id, text));
    let election = world.plan();
    world.restart(&[2], Emptied);
    assert!(!world.apply(election) && !world.apply(delayed));
    assert_eq!(world.elect_after(0), None);
    world.report(2, "");
    assert_eq!(world.elect_after(0), Some(1));
}

#[test]
fn report_ends_with_its_leader_epoch() {
    let mut world = World::after_power_loss();
    let delayed = world.report_command(2, "11");
    assert_eq!(world.elect(["", "11", "0"]), Some(3));
    world.restart(&[3], PowerLoss);
    assert!(world.apply(delayed) && world.state().reports.is_empty());
}

#[test]
fn election_waits_for_the_base_and_then_for_a_limited_time() {
    let mut world = World::after_power_loss();
    world.stop(1);
    world.report(2, "0");
    assert_eq!([0, 10 * REPORT_WAIT_MS].map(|ms| world.elect_after(ms)), [None, None]);
    world.report(3, "");
    assert_eq!([0, REPORT_WAIT_MS - 1, 1].map(|ms| world.elect_after(ms)), [None, None, Some(2)]);
}

#[test]
fn emptied_base_needs_an_unclean_election_which_chooses_the_best_log() {
    for is_requested in [false, true] {
        let mut world = World::new(&[1]);
        world.restart(&[1], Emptied);
        assert_eq!((world.elect(["", "0", "00"]), world.elect_after(REPORT_WAIT_MS)), (None, None));
        world.is_unclean_allowed = true;
        let leader = if is_requested {
            world.request(ElectionType::Unclean, true).unwrap()
        } else {
            world.elect_after(0)
        };
        assert_eq!(leader, Some(3));
    }
}

#[test]
fn unclean_election_waits_only_for_active_replicas() {
    let mut world = World { is_unclean_allowed: true, ..World::new(&[1]) };
    world.stop(1);
    assert_eq!(world.elect_after(0), None);
    world.report(2, "0");
    assert_eq!((world.elect_after(0), world.request(ElectionType::Unclean, true)), (None, Ok(None)));
    world.report(3, "00");
    assert_eq!(world.elect_after(0), Some(3));
    assert_eq!(world.state().recovery_epoch, Some(world.state().leader_epoch));
}

#[test]
fn only_an_unclean_request_ends_the_wait() {
    for has_base in [false, true] {
        let world = World::after_power_loss();
        world.stop(1);
        world.report(2, "00");
        if has_base {
            world.report(3, "0");
        }
        assert_eq!(
            world.request(ElectionType::Preferred, false),
            Err(ElectionError::PreferredLeaderNotAvailable)
        );
        assert_eq!(world.request(ElectionType::Unclean, has_base), Ok(Some(2)));
    }
}

#[test]
fn rebooted_replicas_lead_without_the_third_only_with_the_synced_marker() {
    for (restart, leader) in [(PowerLoss, None), (Synced, Some(2))] {
        let mut world = World::new(&[1, 2, 3]);
        world.stop(3);
        world.restart(&[1, 2], restart);
        // This disk has lost a synced record.
        world.report(1, "0");
        assert_eq!(world.elect_after(0), None);
        world.report(2, "00");
        assert_eq!(world.elect_after(0), leader);
        assert!(
            LeaderEpoch(0) < world.state().leader_epoch,
            "the leader may have lost unacknowledged records"
        );
    }
}

#[test]
fn single_rebooted_member_leads_after_the_wait() {
    let mut world = World::new(&[1, 2, 3]);
    (2..=3).for_each(|id| world.stop(id));
    world.restart(&[1], Synced);
    world.report(1, "0");
    assert_eq!([0, REPORT_WAIT_MS].map(|ms| world.elect_after(ms)), [None, Some(1)]);
    assert_eq!(
        (world.state().rebooted.len(), world.state().recovery_epoch),
        (0, Some(world.state().leader_epoch))
    );
}

#[test]
fn rebooted_member_gets_a_recovery_epoch_if_a_better_one_is_fenced_after_its_report() {
    for (other, is_recovery) in [("0", false), ("00", true)] {
        let mut world = World::new(&[1, 2]);
        world.restart(&[1, 2], Synced);
        world.report(1, "0");
        world.report(2, other);
        world.stop(2);
        assert_eq!([0, REPORT_WAIT_MS].map(|ms| world.elect_after(ms)), [None, Some(1)]);
        assert_eq!(world.state().recovery_epoch.is_some(), is_recovery);
    }
}

#[test]
fn rebooted_member_is_trusted_again_once_it_has_rejoined_the_isr() {
    let mut world = World::new(&[1, 2]);
    world.restart(&[2], Synced);
    assert_eq!(world.elect_after(0), Some(1));
    assert_eq!((&*world.state().elr, &*world.state().rebooted), (&[NodeId(2)][..], &[NodeId(2)][..]));
    assert!(world.apply(vec![UpdateIsr::new(KEY.topic_id, KEY.index, &[1, 2].map(NodeId), None).into()]));
    world.stop(1);
    assert_eq!(world.elect_after(0), Some(2));
}

#[test]
fn rebooted_member_is_compared_if_the_others_leave_later() {
    let mut world = World::new(&[1, 2, 3]);
    world.restart(&[1], Synced);
    world.restart(&[2, 3], PowerLoss);
    assert_eq!(world.elect(["0", "00", ""]), Some(2));
}

#[test]
fn last_member_is_compared_despite_its_synced_marker() {
    let mut world = World::new(&[1]);
    world.restart(&[1], Synced);
    assert_eq!(world.elect(["0", "00", ""]), Some(2));
}

#[test]
fn best_of_two_killed_members_leads_without_a_recovery() {
    for (logs, winner) in [(["0", "00"], 2), (["00", ""], 1), (["00", "00"], 1)] {
        let mut world = World::new(&[1, 2, 3]);
        world.stop(3);
        world.restart(&[1, 2], Killed);
        world.report(1, logs[0]);
        assert_eq!(world.elect_after(0), None);
        world.report(2, logs[1]);
        assert_eq!(world.elect_after(0), Some(winner));
        assert_eq!((world.state().recovery_epoch, world.state().recovery_count), (None, 0));
    }
}

#[test]
fn trusted_member_leads_at_once_after_a_kill() {
    let mut world = World::new(&[1, 2, 3]);
    world.restart(&[1, 2], Killed);
    world.restart(&[3], Graceful);
    assert_eq!(world.elect_after(0), Some(3));
    assert_eq!((&*world.state().isr, world.state().recovery_epoch), (&[NodeId(3)][..], None));
}

#[test]
fn killed_member_that_returns_alone_leads_after_the_wait_in_a_recovery_epoch() {
    for isr in [&[1, 2, 3][..], &[1]] {
        let mut world = World::new(isr);
        (2..=3).for_each(|id| world.stop(id));
        world.restart(&[1], Killed);
        // A graceful restart proves nothing about the earlier exit.
        world.restart(&[1], Graceful);
        world.report(1, "0");
        assert_eq!([0, REPORT_WAIT_MS - 1, 1].map(|ms| world.elect_after(ms)), [None, None, Some(1)]);
        assert_eq!(world.state().recovery_epoch, Some(world.state().leader_epoch));
    }
}

#[test]
fn killed_leader_keeps_leading_if_it_is_the_only_replica_or_the_upgrade_is_not_finalized() {
    for (format, topic_id) in [(GUARANTEE_FORMAT - 1, KEY.topic_id), (GUARANTEE_FORMAT, TopicId(8))] {
        let world = World::in_format(format, &[1, 2, 3]);
        assert!(world.apply(vec![
            CreateTopic::new("single", TopicId(8), 1, 1).into(),
            AssignPartition::new(TopicId(8), KEY.index, &[NodeId(1)]).into(),
            SetPartitionLeader::new(TopicId(8), KEY.index, Some(NodeId(1))).into(),
        ]));
        let state = || world.metadata.image().topic_by_id(topic_id).unwrap().partition(KEY.index).cloned();
        let before = state();
        world.restart(&[1], Killed);
        assert_eq!(state(), before);
    }
}

#[test]
fn last_known_leader_leads_until_the_upgrade_is_finalized() {
    let mut world = World::in_format(RECOVERY_FORMAT - 1, &[1, 2, 3]);
    world.restart(&[1, 2, 3], PowerLoss);
    assert_eq!((world.elect_after(0), world.state().recovery_epoch), (Some(3), None));
}

#[test]
fn snapshot_has_the_reports_and_the_recovery_epoch() {
    let mut world = World::after_power_loss();
    world.elect(["", "", "0"]);
    world.restart(&[3], PowerLoss);
    world.report(2, ".0_1");
    let image = MetadataImage::decode_snapshot(&world.metadata.image().encode_snapshot()).unwrap();
    assert_eq!(image.topic_by_id(KEY.topic_id).unwrap().partition(KEY.index), Some(&world.state()));
}
