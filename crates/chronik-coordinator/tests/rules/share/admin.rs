//! Resetting and deleting the state of a share group.

use chronik_coordinator::RequestId;
use chronik_protocol::messages::AlterShareGroupOffsetsRequest;
use chronik_protocol::messages::alter_share_group_offsets_request::{
    AlterShareGroupOffsetsRequestPartition, AlterShareGroupOffsetsRequestTopic,
};

use super::*;
use crate::common::TestTopics;

impl Group {
    /// Starts to reset partition 0.
    fn reset(&mut self, start_offset: i64) -> RequestId {
        let partitions = vec![AlterShareGroupOffsetsRequestPartition { partition_index: 0, start_offset }];
        let topics = vec![AlterShareGroupOffsetsRequestTopic { topic_name: "t0".to_owned(), partitions }];
        let request = AlterShareGroupOffsetsRequest { group_id: "g".to_owned(), topics };
        let harness = &mut self.harness;
        let context = harness.context_v(0);
        let effects =
            harness.coordinator.alter_share_group_offsets(harness.now, &context, &request, &TestTopics);
        harness.execute(effects);
        context.request_id
    }

    fn delete(&mut self) -> RequestId {
        let context = self.harness.context_v(3);
        let effects = self.harness.coordinator.delete_groups(self.harness.now, &context, &["g".to_owned()]);
        self.harness.execute(effects);
        context.request_id
    }

    fn error_of(&self, request_id: RequestId) -> Option<ErrorCode> {
        let response = self.harness.response(request_id)?;
        if let Response::DeleteGroups(results) = response {
            return Some(error(results[0].error_code));
        }
        let Response::AlterShareGroupOffsets(response) = response else { panic!("{response:?}") };
        Some(error(response.error_code))
    }
}

#[test]
fn a_reset_needs_an_empty_group_raises_the_state_epoch_and_holds_back_joins() {
    let mut group = Group::of_one();
    let refused = group.reset(7);
    assert_eq!(group.error_of(refused), Some(ErrorCode::NonEmptyGroup));
    group.call(&beat("a", -1)).unwrap();
    let request = group.reset(7);
    assert_eq!(
        (group.error_of(request), group.call(&join("a"))),
        (None, Err(ErrorCode::CoordinatorLoadInProgress))
    );
    assert_eq!(group.complete_change(ErrorCode::None), [(0, initialize(5, 7))]);
    assert_eq!(
        (group.error_of(request), group.call(&join("a"))),
        (Some(ErrorCode::None), Ok((6, Some(vec![0, 1]))))
    );
}

/// Initializing the partition again without the offset would skip its records.
#[test]
fn a_new_coordinator_leaves_the_state_of_an_interrupted_reset_alone() {
    let mut group = Group::emptied();
    let request = group.reset(7);
    group.harness.fail_over();
    assert_eq!((group.error_of(request), group.started_change()), (Some(ErrorCode::NotCoordinator), None));
    assert_eq!(group.initialized(), [(T0, vec![0, 1])]);
}

#[test]
fn a_reset_that_times_out_is_not_retried() {
    let mut group = Group::emptied();
    let request = group.reset(7);
    let change = group.started_change().unwrap();
    group.harness.advance(20_000);
    assert_eq!(group.error_of(request), Some(ErrorCode::CoordinatorNotAvailable));
    group.report(&change, ErrorCode::CoordinatorNotAvailable);
    group.harness.advance(5_000);
    assert_eq!(group.started_change(), None);
}

/// Detects this bug: a crash during the deletion of a share group leaves its state behind.
#[test]
fn a_new_coordinator_finishes_deleting_the_state_and_the_group_goes_last() {
    let mut group = Group::emptied();
    let interrupted = group.delete();
    group.started_change().unwrap();
    group.harness.fail_over();
    assert_eq!(group.error_of(interrupted), Some(ErrorCode::NotCoordinator));
    assert_eq!(
        group.complete_change(ErrorCode::None),
        [(0, StateRequest::Delete), (1, StateRequest::Delete)]
    );
    assert_eq!(
        (group.initialized(), group.harness.coordinator.list_groups(&[], &[]).unwrap().len()),
        (Vec::new(), 1)
    );
    let request = group.delete();
    assert_eq!(group.error_of(request), Some(ErrorCode::None));
    group.harness.fail_over();
    assert!(group.harness.coordinator.list_groups(&[], &[]).unwrap().is_empty());
}

#[test]
fn in_the_last_epoch_members_are_still_assigned_and_a_reset_is_refused() {
    const LAST: i32 = i32::MAX;
    let mut group = Group::emptied();
    group.harness.age(&[11, 12], 2, LAST - 1);
    assert_eq!(group.call(&join("a")), Ok((LAST, Some(vec![0, 1]))));
    group.harness.auto_commit = false;
    assert_eq!(group.call(&join("b")), Err(ErrorCode::RequestTimedOut), "the join is in flight");
    assert_eq!(group.call(&beat("a", LAST)), Err(ErrorCode::RequestTimedOut));
    group.harness.commit_all();
    group.harness.auto_commit = true;
    let mut assigned = ["a", "b"].map(|member| group.call(&join(member)).unwrap());
    assigned.sort();
    assert_eq!(assigned, [(LAST, Some(vec![0])), (LAST, Some(vec![1]))]);
    let record_count = group.harness.log.len();
    assert_eq!((group.call(&beat("a", LAST)), group.harness.log.len()), (Ok((LAST, None)), record_count));

    group.call(&beat("b", -1)).unwrap();
    group.harness.fail_over();
    assert_eq!(group.call(&beat("a", LAST)), Ok((LAST, Some(vec![0, 1]))));
    group.call(&beat("a", -1)).unwrap();
    let refused = group.reset(0);
    assert_eq!((group.error_of(refused), group.started_change()), (Some(ErrorCode::InvalidRequest), None));
    let deleted = group.delete();
    group.complete_change(ErrorCode::None);
    assert_eq!(group.error_of(deleted), Some(ErrorCode::None));
    group.reset(0);
    assert_eq!(group.complete_change(ErrorCode::None), [(0, initialize(2, 0))]);
}
