//! Two replicas that have both lost segments. Each has a fixture in which it is broker 1, and the other is broker 2.

use chronik_metadata::{ConfigResource, SetConfig, SetPartitionLeader};
use chronik_protocol::records::BatchIter;
use chronik_types::{NodeId, Offset};

use super::followers::{
    apply_response, as_stored, batch, contents, empty_response, follower_request, only_partition, update_isr,
};
use super::gaps::{remove_segment, use_small_segments};
use super::leadership::{INDEX, TOPIC, apply, elect_leader, three_brokers};
use super::{Fixture, Task};
use crate::partition::LeaderResponse;
use crate::replication::to_leader_response;

/// A replica without a leader. Of its five segments with two records each, it has lost those with a bit in `lost`.
fn replica(lost: u8, policy: &str) -> Fixture {
    let fixture = three_brokers();
    let topic = ConfigResource::Topic("shared".into());
    apply(&fixture, vec![SetConfig::new(&topic, "cleanup.policy", Some(policy.to_owned())).into()]);
    elect_leader(&fixture, 2);
    use_small_segments(&fixture.partition("shared", 0));
    for at in 0..10 {
        let records = as_stored(batch("value"), at, 1);
        apply_response(&fixture, LeaderResponse { records, ..empty_response(1, at, 10) });
    }
    update_isr(&fixture, &[2]);
    apply(&fixture, vec![SetPartitionLeader::new(TOPIC, INDEX, None).into()]);
    let stopped = fixture.shut_down();
    for at in (0..5).filter(|at| lost >> at & 1 == 1) {
        remove_segment(&stopped.disk, "shared", 2 * at);
    }
    let fixture = stopped.start();
    fixture.partition("shared", 0);
    fixture
}

pub(super) fn elect_uncleanly(fixture: &Fixture, leader: i32) {
    let election = SetPartitionLeader::new(TOPIC, INDEX, Some(NodeId(leader)));
    let none = SetPartitionLeader::new(TOPIC, INDEX, None);
    apply(fixture, vec![none.into(), SetPartitionLeader { unclean: true, ..election }.into()]);
}

/// The follower fetches once, and so does an empty broker 3. Returns whether the leader still leads afterwards.
fn replicate(follower: &Fixture, leader: &Fixture) -> bool {
    let position = follower.partition("shared", 0).fetch_position();
    let led = leader.partition("shared", 0);
    let fetch = |node, from, log_start_offset| {
        let mut request = follower_request(led.leader_epoch().get(), from);
        request.replica_state.replica_id = node;
        request.topics[0].partitions[0].log_start_offset = log_start_offset;
        only_partition(leader.call(16, &request))
    };
    fetch(3, (0, -1), 0);
    let from = (position.fetch_offset.get(), position.last_fetched_epoch.get());
    apply_response(follower, to_leader_response(position, fetch(2, from, position.log_start_offset.get())));
    for task in [Task::Apply, Task::Controller, Task::Apply] {
        leader.advance(100);
        leader.run(task);
    }
    led.role().is_leading()
}

/// Replicates until the leadership has settled, and returns the leader and the follower.
fn converge(mut leader: Fixture, mut follower: Fixture) -> [Fixture; 2] {
    elect_uncleanly(&leader, 1);
    for _ in 0..2 {
        // The second time, this is the new epoch of a follower that has passed a hole in vain.
        elect_uncleanly(&follower, 2);
        for _ in 0..40 {
            if !replicate(&follower, &leader) {
                std::mem::swap(&mut leader, &mut follower);
                elect_uncleanly(&leader, 1);
            }
        }
    }
    [leader, follower]
}

fn offsets(fixture: &Fixture) -> Vec<i64> {
    let bytes = contents(&fixture.partition("shared", 0));
    let headers = BatchIter::new(&bytes).map(|batch| batch.unwrap().header);
    headers.filter(|it| 0 < it.record_count).map(|it| it.base_offset.get()).collect()
}

#[test]
fn both_replicas_get_every_segment_that_either_has_kept() {
    let losses = [0b0001, 0b0111, 0b0010, 0b1000, 0b0110, 0b0101, 0b1010];
    for policy in ["delete", "compact"] {
        for (first, second) in losses.into_iter().flat_map(|first| losses.map(|second| (first, second))) {
            let kept: Vec<i64> = (0..10).filter(|at| (first & second) >> (at / 2) & 1 == 0).collect();
            for fixture in converge(replica(first, policy), replica(second, policy)) {
                let case = format!("{policy}: the leader lost {first:04b}, and the follower {second:04b}");
                assert_eq!(fixture.partition("shared", 0).log().hole(), None, "{case}");
                assert_eq!(offsets(&fixture), kept, "{case}");
            }
        }
    }
}

#[test]
fn a_follower_that_has_lost_the_same_segments_as_its_leader_keeps_its_log() {
    for lost in [0b0001, 0b0110] {
        let [leader, follower] = [lost; 2].map(|lost| replica(lost, "delete"));
        elect_uncleanly(&leader, 1);
        elect_uncleanly(&follower, 2);
        let partition = follower.partition("shared", 0);
        for _ in 0..5 {
            assert_eq!(partition.log().log_end_offset(), Offset(10));
            assert!(replicate(&follower, &leader));
        }
        assert_eq!(partition.log().hole(), None);
    }
}

#[test]
fn a_follower_that_has_passed_a_hole_leaves_the_isr_if_it_does_not_take_over() {
    let [leader, follower] = [0b1000, 0b0010].map(|lost| replica(lost, "delete"));
    elect_uncleanly(&leader, 1);
    elect_uncleanly(&follower, 2);
    replicate(&follower, &leader);
    update_isr(&follower, &[1, 2]);
    for (ms, fetch_offset) in [(0, 10), (4_000, 10), (1_000, 2)] {
        follower.advance(ms);
        follower.run(Task::Controller);
        follower.run(Task::Apply);
        assert_eq!(follower.partition("shared", 0).fetch_position().fetch_offset, Offset(fetch_offset));
    }
}
