//! What changes while a batch with `acks=1` waits: for the disk, or in its partition's queue.

use chronik_protocol::messages::ProduceResponse;
use chronik_protocol::records::BatchOptions;
use chronik_types::{ErrorCode, NodeId, Offset};

use super::leadership::{batch, elect_leader, produce_with_acks, replica_fetch, three_brokers};
use super::offload::DiskThreads;
use super::{Fixture, Pending, code, take_response};
use crate::clock::Clock as _;

fn produce(fixture: &Fixture) -> Pending {
    produce_with_acks(fixture, 9, batch(BatchOptions::default()), 1)
}

fn error(pending: &Pending) -> ErrorCode {
    let response: ProduceResponse = take_response(pending, 9);
    code(response.responses[0].partition_responses[0].error_code)
}

/// The leader of `shared-0`, which has one record.
fn leading() -> Fixture {
    let fixture = three_brokers();
    assert_eq!(error(&produce(&fixture)), ErrorCode::None);
    fixture
}

/// Blocks the write of one batch, queues another behind it, and calls `meanwhile`. Returns both requests.
fn during_write(fixture: &Fixture, meanwhile: impl FnOnce()) -> [Pending; 2] {
    let blocked = fixture.disk.block_next_write();
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| produce(fixture));
        blocked.wait_until_started();
        let queued = produce(fixture);
        meanwhile();
        blocked.release();
        [writer.join().unwrap(), queued]
    })
}

#[test]
fn a_leader_whose_lease_expires_during_a_write_acknowledges_nothing() {
    let fixture = leading();
    let [written, queued] = during_write(&fixture, || {
        *fixture.metadata.lease_until.lock() = fixture.clock.now().monotonic.plus_ms(1_500);
        fixture.advance(5_000);
    });
    assert_eq!(error(&queued), ErrorCode::NotLeaderOrFollower);
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(2));
    fixture.advance(0);
    assert_eq!(error(&written), ErrorCode::RequestTimedOut);
}

#[test]
fn a_leader_that_is_deposed_during_a_write_acknowledges_nothing() {
    let fixture = leading();
    let requests = during_write(&fixture, || elect_leader(&fixture, 2));
    assert_eq!(requests.each_ref().map(error), [ErrorCode::NotLeaderOrFollower; 2]);
}

#[test]
fn a_slow_write_alone_fails_no_request() {
    let fixture = leading();
    let requests = during_write(&fixture, || fixture.advance(5_000));
    assert_eq!(requests.each_ref().map(error), [ErrorCode::None; 2]);
}

#[test]
fn a_write_that_a_handover_overtakes_waits_for_its_commit() {
    let fixture = leading();
    let requests = during_write(&fixture, || fixture.partition("shared", 0).begin_handover());
    assert!(requests.iter().all(|it| it.lock().is_none()));
    for node in [2, 3] {
        replica_fetch(&fixture, node, 3, 0);
    }
    assert_eq!(requests.each_ref().map(error), [ErrorCode::None; 2]);
}

#[test]
fn a_queued_batch_times_out_if_a_handover_makes_it_wait() {
    for is_paused in [false, true] {
        let fixture = leading();
        let (partition, threads) = (fixture.partition("shared", 0), DiskThreads::after_a_pause(&fixture));
        let pending = produce(&fixture);
        partition.begin_handover();
        if is_paused {
            partition.hold_appends();
        }
        assert_eq!(threads.run(), 1);
        fixture.advance(999);
        assert!(pending.lock().is_none());
        fixture.advance(1);
        assert_eq!(error(&pending), ErrorCode::RequestTimedOut, "{is_paused}");
    }
}

#[test]
fn only_a_write_in_progress_delays_a_handover() {
    let fixture = leading();
    let partition = fixture.partition("shared", 0);
    for node in [2, 3] {
        replica_fetch(&fixture, node, 1, 0);
    }
    let is_ready = || partition.is_all_committed() && partition.is_all_replicated_to(NodeId(2));
    assert!(partition.without_appends(is_ready, |it| it));
    during_write(&fixture, || {
        assert!(!partition.is_all_committed() && !partition.is_all_replicated_to(NodeId(2)));
    });
}
