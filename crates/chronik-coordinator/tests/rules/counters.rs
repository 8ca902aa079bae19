//! A classic group's generation at its limit. See `docs/contributing/counters.md`.

use chronik_types::ErrorCode;

use crate::common::{Commit, Harness, Join};

impl Harness {
    /// Overwrites the number at `position` in the values of all records of these types, and loads the log again.
    pub(crate) fn age(&mut self, record_types: &[i16], position: usize, number: i32) {
        for record in &mut self.log {
            let has_type = |record_type: &i16| record.key.starts_with(&record_type.to_be_bytes());
            if let Some(value) = record.value.as_mut().filter(|_| record_types.iter().any(has_type)) {
                *value = [&value[..position], &number.to_be_bytes(), &value[position + 4..]].concat().into();
            }
        }
        self.fail_over();
    }
}

#[test]
fn the_generation_wraps_to_one_while_a_commit_is_in_flight() {
    let mut harness = Harness::new();
    let mut members = harness.stable_group("g", 2);
    // The generation follows the version and the protocol type.
    harness.age(&[2], 4 + "consumer".len(), i32::MAX);
    assert_eq!(harness.heartbeat("g", i32::MAX, &members[0]), ErrorCode::None);
    harness.auto_commit = false;
    let commit = Commit { generation: i32::MAX, member_id: &members[0], offset: 7, ..Commit::default() };
    let commit = harness.send_commit(&commit);
    let (join, added) = harness.send_new(&Join::default());
    for member_id in &members {
        harness.send_join(&Join { member_id, ..Join::default() });
    }
    assert_eq!((harness.joined(join).generation_id, harness.commit_error(commit)), (1, None));
    harness.commit_all();
    harness.auto_commit = true;
    assert_eq!((harness.commit_error(commit), harness.fetched("g", "t0", 0)), (Some(ErrorCode::None), 7));
    members.push(added);
    harness.settle("g", 1, &members);
    harness.fail_over();
    let errors = [i32::MAX, 1].map(|generation| harness.heartbeat("g", generation, &members[0]));
    assert_eq!(errors, [ErrorCode::IllegalGeneration, ErrorCode::None]);
}
