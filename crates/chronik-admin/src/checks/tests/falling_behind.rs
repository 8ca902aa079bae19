//! Tests of the check for groups that fall behind.

use super::*;
use crate::groups::{GroupList, ShareLag};

/// Checks a group that gets from one position to another, while the end moves from 6,000 to 6,500 in 5 s.
fn run(kind: &str, from: i64, to: i64) -> Vec<String> {
    let groups = |position: i64, end: i64| {
        let lag = (kind == "share").then(|| (orders(0), ShareLag::Records(end.abs_diff(position))));
        let group = Group {
            id: "billing".into(),
            kind: kind.into(),
            members: vec![Member::default()],
            commits: Some([(orders(0), if lag.is_some() { 0 } else { position })].into()),
            share_lags: lag.into_iter().collect(),
            ..Group::default()
        };
        GroupList { groups: vec![group], missing: Vec::new() }
    };
    let snapshot = Snapshot { ends: offsets(6_000, 0), groups: groups(from, 6_000), ..Snapshot::default() };
    let (ends, groups) = (offsets(6_500, 0), groups(to, 6_500));
    messages(lag::check(
        &snapshot,
        &SecondSample { ends, groups, elapsed_ms: 5_000, ..SecondSample::default() },
    ))
}

#[test]
fn slow_group_is_named_with_both_rates() {
    let wanted = "billing is falling behind on 1 partition: producers write 100 records per second, and it consumes 10; \
                  its lag there is 5,850";
    assert_eq!([run("classic", 600, 650), run("share", 600, 650)], [[wanted]; 2]);
}

#[test]
fn group_that_keeps_up_is_not_falling_behind() {
    for (case, from, to) in [
        ("a small commit at the end", 5_990, 6_010),
        ("a steady backlog", 600, 1_050),
        ("catching up", 600, 3_000),
        ("no commit between the samples", 5_000, 5_000),
        ("a reset", 600, 0),
    ] {
        assert_eq!(run("classic", from, to), [""; 0], "{case}");
    }
}
