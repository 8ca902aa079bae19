use super::*;
use crate::LinkError;

/// The source's end offset, its last stable offset, and the mirror's high watermark.
type Row = [i64; 3];

const IDLE: Row = [5, 5, 5];

/// A poll of the topics `a`, `b` and `c`.
fn poll(rows: &[Row]) -> Poll {
    let mut poll = Poll::default();
    for (topic, &[end, stable, high_watermark]) in ["a", "b", "c"].into_iter().zip(rows) {
        poll.ends.insert((topic.into(), 0), end);
        poll.last_stable.insert((topic.into(), 0), stable);
        let report = MirrorPartition { high_watermark, is_verified: true, ..Default::default() };
        poll.leaders.insert(topic.to_owned(), [(0, report)].into());
    }
    poll
}

/// Checks that the result of each poll contains a text.
fn run(promotion: &mut Promotion, polls: &[(u64, Row, &str)]) {
    for (now, row, expected) in polls {
        let result = promotion.on_poll(MonotonicMs(*now), &poll(&[*row]));
        let text = result.map_or_else(|blocker| blocker.to_string(), |step| format!("{step:?}"));
        assert!(text.contains(expected), "at {now} of {polls:?}: {text}");
    }
}

fn begun() -> Promotion {
    let mut promotion = Promotion::default();
    run(&mut promotion, &[(0, IDLE, "Begin"), (0, IDLE, "quiet")]);
    promotion
}

#[test]
fn promotion_begins_once_the_mirrors_keep_up() {
    for polls in [
        &[(0, [9, 9, 5], "a-0 has a lag of 4"), (900, [20, 20, 9], "Begin")][..],
        &[(0, [9, 9, 5], "lag"), (1_000, [20, 20, 8], "lag"), (1_100, [21, 21, 9], "lag")],
        // A poll of a distant source takes longer than the allowed lag.
        &[(0, [9, 9, 5], "lag"), (2_000, [20, 20, 18], "Begin")],
    ] {
        run(&mut Promotion::default(), polls);
    }
}

#[test]
fn promotion_finishes_after_a_quiet_period() {
    for polls in [
        &[(2_999, IDLE, "quiet"), (3_000, IDLE, "Finish")][..],
        &[(1_000, [6; 3], "a-0 is still"), (3_999, [6; 3], "a-0 is still"), (4_000, [6; 3], "Finish")],
        &[(1_000, [6, 5, 6], "a-0 is still"), (9_000, [6, 5, 6], "a-0 has an open transaction at offset 5")],
        &[(3_000, [5, 5, 4], "a-0 has a lag of 1"), (3_100, IDLE, "Finish")],
    ] {
        run(&mut begun(), polls);
    }
    let mut promotion = begun();
    promotion.on_failed_poll();
    run(&mut promotion, &[(5_000, IDLE, "quiet"), (8_000, IDLE, "Finish")]);
}

#[test]
fn change_during_the_last_copy_prevents_the_promotion() {
    for (copied, last, is_confirmed) in [
        (&[IDLE][..], &[IDLE][..], true),
        (&[[6; 3]], &[[6; 3]], false),
        (&[[5, 5, 4]], &[IDLE], false),
        (&[], &[IDLE], false),
        (&[IDLE; 2], &[IDLE; 2], false),
    ] {
        let result = begun().confirm(MonotonicMs(4_000), &poll(copied).leaders, &poll(last));
        assert_eq!(result.is_ok(), is_confirmed, "{copied:?} {last:?}");
    }
}

#[test]
fn refusal_names_the_topics_at_fault_or_else_all() {
    let blocker = begun().on_poll(MonotonicMs(1), &poll(&[[6; 3], IDLE, [5, 5, 4]])).unwrap_err();
    for (cause, ending) in [
        (blocker.into(), "(also waiting for c); mirroring continues"),
        (Blocker::NotQuiet.into(), "Not promoted: a, b, c"),
        (LinkError::NoBroker, "Not promoted: a, b, c"),
    ] {
        let error = LinkError::TimedOut { timeout_ms: 5_000, cause: Box::new(cause) };
        let text = error.naming(&["a", "b", "c"].map(str::to_owned)).to_string();
        assert!(text.ends_with(ending), "{text}");
    }
}
