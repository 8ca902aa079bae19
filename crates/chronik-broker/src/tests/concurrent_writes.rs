//! Threads that access a partition while another thread writes to it.

use std::sync::{Arc, mpsc};
use std::time::Duration;

use chronik_log::{AppendError, AppendOrigin, Appended};
use chronik_metadata::{CommandBatch, MetadataLog as _, UpdateIsr};
use chronik_types::{ErrorCode, NodeId, Offset, PartitionIndex};
use parking_lot::Mutex;

use super::Fixture;
use super::followers::{apply_response, as_stored, batch, empty_response, write};
use super::leadership::{TOPIC, elect_leader, three_brokers};
use crate::clock::Clock as _;
use crate::partition::{Confirmation, LeaderResponse};

/// How long to wait for a thread before assuming that it is blocked.
const TIMEOUT: Duration = Duration::from_secs(20);

type Outcome = Arc<Mutex<Option<Result<Appended, AppendError>>>>;

/// Runs `work` on another thread, and returns whether it finished in time.
fn on_other_thread(work: impl FnOnce() + Send + 'static) -> bool {
    let (sender, receiver) = mpsc::channel::<()>();
    std::thread::spawn(move || {
        work();
        drop(sender);
    });
    receiver.recv_timeout(TIMEOUT) == Err(mpsc::RecvTimeoutError::Disconnected)
}

/// Appends a client's batch from another thread during the next disk write.
fn send_during_next_write(fixture: &Fixture) -> Outcome {
    let outcome = Outcome::default();
    let slot = Arc::clone(&outcome);
    let (partition, now) = (fixture.partition("shared", 0), fixture.clock.now());
    fixture.disk.during_next_write(move || {
        let finished = on_other_thread(move || {
            let done = Box::new(move |_, appended| *slot.lock() = Some(appended));
            let late = batch("late");
            partition.append_with(now, late, AppendOrigin::Client, Confirmation::Appended, done);
        });
        assert!(finished, "the second thread queues its batch for the writing thread");
    });
    outcome
}

/// Changes the ISR from another thread during the next disk write.
fn change_isr_during_next_write(fixture: &Fixture, isr: &'static [i32]) -> Arc<Mutex<bool>> {
    // Open the partition first, because opening also writes.
    assert_eq!(fixture.partition("shared", 0).log().log_end_offset(), Offset(0));
    let has_finished = Arc::new(Mutex::new(false));
    let (slot, metadata) = (Arc::clone(&has_finished), Arc::clone(&fixture.metadata));
    fixture.disk.during_next_write(move || {
        *slot.lock() = on_other_thread(move || {
            let isr: Vec<NodeId> = isr.iter().copied().map(NodeId).collect();
            let change = UpdateIsr::new(TOPIC, PartitionIndex(0), &isr, None);
            let batch = CommandBatch::new(vec![change.into()]);
            metadata.propose(batch, Box::new(|outcome| assert!(outcome.is_ok(), "{outcome:?}")));
        });
    });
    has_finished
}

/// Replicates one record from the leader of `epoch`.
fn replicate_record(fixture: &Fixture, epoch: i32, offset: i64) {
    let records = as_stored(batch("copied"), offset, epoch);
    let position =
        apply_response(fixture, LeaderResponse { records, ..empty_response(epoch, offset, offset) });
    assert_eq!(position, (offset + 1, epoch));
}

#[test]
fn a_produce_during_a_follower_write_gets_not_leader() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let outcome = send_during_next_write(&fixture);
    replicate_record(&fixture, 1, 0);
    assert!(!fixture.disk.has_write_hook());
    let refused = outcome.lock().take().expect("the append completes after the follower's write");
    assert_eq!(refused.unwrap_err().error_code(), ErrorCode::NotLeaderOrFollower);
    elect_leader(&fixture, 1);
    assert_eq!(
        fixture.partition("shared", 0).log().log_end_offset(),
        Offset(1),
        "the rejected batch is not written later"
    );
}

#[test]
fn a_batch_that_is_queued_during_a_role_change_gets_a_response() {
    let fixture = three_brokers();
    let outcome = Outcome::default();
    let (partition, slot) = (fixture.partition("shared", 0), Arc::clone(&outcome));
    partition.hold_appends();
    let done = Box::new(move |_, appended| *slot.lock() = Some(appended));
    partition.append_with(
        fixture.clock.now(),
        batch("late"),
        AppendOrigin::Client,
        Confirmation::Appended,
        done,
    );
    assert!(outcome.lock().is_none());
    elect_leader(&fixture, 2);
    let refused = outcome.lock().take().expect("the role change drains the queue");
    assert_eq!(refused.unwrap_err().error_code(), ErrorCode::NotLeaderOrFollower);
}

#[test]
fn a_produce_during_another_producers_write_is_appended_by_that_thread() {
    let fixture = three_brokers();
    let outcome = send_during_next_write(&fixture);
    assert!(write(&fixture, batch("a")).is_ok());
    assert!(!fixture.disk.has_write_hook());
    assert_eq!(
        outcome.lock().take().expect("the writing thread completes the append").unwrap().first_offset,
        Offset(1)
    );
}

#[test]
fn an_isr_change_does_not_wait_for_a_leader_write() {
    let fixture = three_brokers();
    let has_finished = change_isr_during_next_write(&fixture, &[1, 2]);
    assert!(write(&fixture, batch("a")).is_ok());
    assert!(*has_finished.lock(), "the ISR change is blocked by a stalled disk");
    let partition = fixture.partition("shared", 0);
    assert_eq!(partition.log().log_end_offset(), Offset(1));
}

#[test]
fn an_isr_change_does_not_wait_for_a_follower_write() {
    let fixture = three_brokers();
    elect_leader(&fixture, 2);
    let has_finished = change_isr_during_next_write(&fixture, &[2, 3]);
    replicate_record(&fixture, 1, 0);
    assert!(*has_finished.lock(), "the ISR change is blocked by a stalled disk");
    replicate_record(&fixture, 1, 1);
}
