//! Tests of when standings begin and end, with the default times.

use chronik_metadata::{FenceBroker, MetadataLog as _, PathDelay, UnfenceBroker};

use super::*;
use crate::ranking::tests::World;

const PERIOD_MS: u64 = 30_000;
const NOBODY: [i32; 0] = [];

struct Controller {
    world: World,
    history: NodeHistory,
    now: MonotonicMs,
    settings: DemotionSettings,
}

impl Controller {
    fn new(count: i32) -> Self {
        let settings = DemotionSettings { is_enabled: true, latency_ms: 200, period_ms: PERIOD_MS };
        let mut controller =
            Self { world: World::new(count), history: NodeHistory::default(), now: MonotonicMs(0), settings };
        controller.pass(1, fast);
        controller
    }

    /// Passes seconds in which probes take `delay_ms`. Returns the impaired nodes.
    fn pass(&mut self, seconds: u64, delay_ms: impl Fn(i32, i32) -> u32) -> Vec<i32> {
        for _ in 0..seconds {
            self.now = self.now.plus_ms(1_000);
            let image = self.world.log.image();
            let report = |from: NodeId| {
                let others = image.brokers().filter(|to| to.id != from);
                let delay = |to: NodeId| PathDelay {
                    to,
                    probe_ms: delay_ms(from.get(), to.get()),
                    replication_ms: 0,
                };
                (from, (self.now, others.map(|to| delay(to.id)).collect()))
            };
            let reports = image.brokers().map(|from| report(from.id)).collect();
            self.history.observe(self.now, &image, true, PERIOD_MS);
            let change = self.history.next_change(self.now, &image, &reports, self.settings);
            self.world.apply(change.map(Into::into).into_iter().collect());
        }
        self.world.log.image().brokers().filter(|it| it.impairment.is_some()).map(|it| it.id.get()).collect()
    }

    fn fence_briefly(&mut self, node: i32) -> Vec<i32> {
        self.world.apply(vec![FenceBroker::new(NodeId(node), None).into()]);
        self.pass(1, fast);
        self.world.apply(vec![UnfenceBroker::new(NodeId(node), None).into()]);
        self.pass(1, fast)
    }
}

fn fast(_: i32, _: i32) -> u32 {
    2
}

fn slow(nodes: &[i32]) -> impl Fn(i32, i32) -> u32 {
    |from, to| if nodes.contains(&from) || nodes.contains(&to) { 400 } else { 2 }
}

#[test]
fn slow_node_is_degraded_until_its_paths_stay_good_and_longer_after_a_relapse() {
    let mut controller = Controller::new(3);
    for period_count in [1, 2, 4] {
        assert_eq!(controller.pass(4, slow(&[3])), [3]);
        let image = controller.world.log.image();
        let text =
            describe_impairment(NodeId(3), image.broker(NodeId(3)).unwrap().impairment.as_ref().unwrap());
        assert!(text.starts_with("node 3 is degraded: nodes 1 and 2 wait 400 ms for it"), "{text}");
        assert_eq!(controller.pass(period_count * 30, fast), [3]);
        assert_eq!(controller.pass(2, fast), NOBODY);
    }
}

#[test]
fn nobody_is_blamed_for_even_load_distance_one_path_or_a_brief_delay() {
    assert_eq!(Controller::new(3).pass(60, |from, _| 300 * from.unsigned_abs()), NOBODY);
    assert_eq!(Controller::new(2).pass(60, slow(&[2])), NOBODY);
    assert_eq!(
        Controller::new(3).pass(60, |from, to| if from + to == 3 { UNREACHABLE_MS } else { 2 }),
        NOBODY
    );
    assert_eq!(
        Controller::new(6).pass(60, |from, to| if from % 3 == to % 3 { 2 } else { 250 }),
        NOBODY,
        "three regions"
    );
    let mut controller = Controller::new(3);
    controller.pass(2, slow(&[3]));
    assert_eq!(controller.pass(1, fast), NOBODY);
    controller.settings.latency_ms = 400;
    assert_eq!(controller.pass(60, slow(&[3])), NOBODY);
}

#[test]
fn node_whose_medians_recover_last_is_blamed_only_if_it_stays_slow() {
    let mut controller = Controller::new(3);
    assert_eq!(controller.pass(30, slow(&[1, 2, 3])), NOBODY);
    assert_eq!(controller.pass(6, slow(&[2])), NOBODY);
    assert_eq!(controller.pass(3, slow(&[2])), [2]);
}

#[test]
fn lead_3_second_slow_node_in_another_rack_is_not_degraded() {
    let mut controller = Controller::new(7);
    assert_eq!(controller.pass(4, slow(&[7])), [7]);
    assert_eq!(controller.pass(60, slow(&[6, 7])), [7]);
}

#[test]
fn disabled_demotion_only_reports() {
    let mut controller = Controller::new(3);
    assert_eq!(controller.pass(4, slow(&[3])), [3]);
    assert_eq!(controller.world.log.image().standing(NodeId(3)), Standing::Degraded);
    controller.settings.is_enabled = false;
    assert_eq!(controller.pass(1, slow(&[3])), [3]);
    assert_eq!(controller.world.log.image().standing(NodeId(3)), Standing::Normal);
}

#[test]
fn third_fencing_in_ten_minutes_makes_a_node_unstable_for_a_minute() {
    let mut controller = Controller::new(3);
    for pause in [0, 400, 400, 250] {
        controller.pass(pause, fast);
        assert_eq!(controller.fence_briefly(2), NOBODY);
    }
    assert_eq!(controller.fence_briefly(2), [2]);
    assert_eq!(controller.pass(57, fast), [2]);
    assert_eq!(controller.pass(4, fast), NOBODY);
}

#[test]
fn returned_node_settles_until_it_has_caught_up_or_for_ten_minutes() {
    for (catches_up, seconds) in [(true, 60), (false, 599)] {
        let mut controller = Controller::new(3);
        assert!(controller.history.settling().is_empty(), "a first start is no return");
        controller.world.set_isr(&[1, 2]);
        controller.fence_briefly(3);
        assert_eq!(controller.pass(seconds, slow(&[3])), NOBODY, "catching up slows a node down");
        assert!(controller.history.settling().contains_key(&NodeId(3)));
        if catches_up {
            controller.world.set_isr(&[1, 2, 3]);
        }
        controller.pass(1, fast);
        assert!(controller.history.settling().is_empty());
    }
}

#[test]
fn node_that_stopped_before_the_controller_started_settles_too() {
    let mut controller = Controller::new(3);
    controller.world.set_isr(&[1, 2]);
    controller.history = NodeHistory::default();
    controller.fence_briefly(3);
    controller.pass(60, fast);
    assert!(controller.history.settling().contains_key(&NodeId(3)));
}

#[test]
fn only_a_minority_becomes_unstable() {
    let mut controller = Controller::new(3);
    let impaired = [2, 3, 2, 3, 2, 3].map(|node| controller.fence_briefly(node));
    assert_eq!(impaired[5], [2]);
}

#[test]
fn dead_degraded_node_makes_room_for_another() {
    let mut controller = Controller::new(5);
    assert_eq!(controller.pass(4, slow(&[5])), [5]);
    controller.world.apply(vec![FenceBroker::new(NodeId(5), None).into()]);
    assert_eq!(controller.pass(35, slow(&[4])), [4]);
}
