use std::ops::Range;

use chronik_protocol::records::{BATCH_HEADER_BYTES, BatchBuilder, BatchOptions};

use super::*;
use crate::legacy::convert;

const EPOCH: LeaderEpoch = LeaderEpoch(4);
/// It ends with `last()`.
const LOG: MirrorLog = MirrorLog {
    lost: None,
    leader_epoch: Some(EPOCH),
    start: Offset(0),
    end: Offset(10),
    high_watermark: Offset(10),
    is_compacted: false,
    delete_retention_ms: 1_000,
};
const COMPACTED: MirrorLog = MirrorLog { is_compacted: true, ..LOG };

fn batch(offsets: Range<i64>, value: &[u8]) -> Bytes {
    let base_offset = Offset(offsets.start);
    let mut builder =
        BatchBuilder::new(BatchOptions { base_offset, partition_leader_epoch: EPOCH, ..Default::default() });
    for _ in offsets {
        builder.append(TimestampMs(1), None, Some(value), &[]).unwrap();
    }
    builder.finish().unwrap().freeze()
}

fn last() -> Bytes {
    batch(8..10, b"a")
}

fn assigned() -> PartitionCopy {
    let mut copy = PartitionCopy::new(EPOCH, Some(TimestampMs(0)));
    copy.assign(Assignment { leader_epoch: 2, ..Assignment::default() });
    copy
}

/// Fetches for `LOG`, and handles the response when the log is `log`.
fn respond(copy: &mut PartitionCopy, log: &MirrorLog, batches: &[Bytes], end: i64) -> Outcome {
    let fetch = copy.next_fetch(&LOG).unwrap();
    let data = PartitionData {
        high_watermark: end,
        last_stable_offset: end,
        log_start_offset: 5,
        ..Default::default()
    };
    let records = convert(batches.concat().into());
    copy.on_response(TimestampMs(5_000), &fetch, log, &data, records, first_header(&last())).unwrap()
}

#[test]
fn first_response_must_contain_the_last_batch() {
    let append = |it: Option<&Bytes>, has_gap| Outcome::Append { batches: it.cloned(), has_gap, error: None };
    let (next, later, suspect) = (batch(10..12, b"b"), batch(11..12, b"b"), Outcome::Suspect);
    let damaged = MirrorLog { lost: Some((Offset(4), Offset(6))), ..LOG };
    let expired = MirrorLog { lost: Some((Offset(3), Offset(5))), ..LOG };
    let recent = MirrorLog { delete_retention_ms: 9_000, ..COMPACTED };
    for (case, log, batches, end, expected) in [
        ("caught up", LOG, vec![last()], 10, append(None, false)),
        ("more records", LOG, vec![last(), next.clone()], 12, append(Some(&next), false)),
        ("partial batch", LOG, vec![last(), next.slice(..70)], 12, append(None, false)),
        ("no room", LOG, vec![], 12, Outcome::Unchanged),
        ("compacted away", recent, vec![later.clone()], 12, append(Some(&later), true)),
        ("compacted long ago", COMPACTED, vec![later.clone()], 12, suspect(Suspect::MissedTombstones)),
        ("damaged", damaged, vec![last()], 10, suspect(Suspect::LostRecords)),
        ("damaged, and other bytes", damaged, vec![batch(8..10, b"x")], 10, suspect(Suspect::Diverged)),
        ("damaged where the source has deleted", expired, vec![last()], 10, append(None, false)),
        ("shorter", LOG, vec![], 9, suspect(Suspect::OutOfRange)),
        ("other bytes", LOG, vec![batch(8..10, b"x")], 10, suspect(Suspect::Diverged)),
        ("other end", LOG, vec![batch(8..11, b"a")], 11, suspect(Suspect::Diverged)),
        ("other base", COMPACTED, vec![batch(9..10, b"a")], 10, suspect(Suspect::Diverged)),
        ("followed another leader", MirrorLog { end: Offset(12), ..LOG }, vec![last()], 12, Outcome::Stale),
        ("deposed", MirrorLog { leader_epoch: None, ..LOG }, vec![], 9, Outcome::Stale),
        ("elected again", MirrorLog { leader_epoch: Some(LeaderEpoch(6)), ..LOG }, vec![], 9, Outcome::Stale),
    ] {
        let mut copy = assigned();
        assert_eq!(respond(&mut copy, &log, &batches, end), expected, "{case}");
        assert_eq!(copy.is_verified(), matches!(expected, Outcome::Append { .. }), "{case}");
        assert_eq!(copy.wanted_start(&log), copy.is_verified().then_some(Offset(5)), "{case}");
    }
}

#[test]
fn older_leader_of_the_source_is_used_only_after_a_failure() {
    let needs = |copy: &PartitionCopy| {
        [1, 2, 3].map(|leader_epoch| copy.needs(&Assignment { leader_epoch, ..Assignment::default() }))
    };
    let mut copy = assigned();
    assert_eq!(needs(&copy), [false, false, true]);
    copy.unassign(None);
    assert_eq!(needs(&copy), [true; 3]);
}

#[test]
fn fetches_pause_until_the_previous_window_is_committed() {
    let (mut copy, large) = (assigned(), [batch(10..11, &vec![0; WINDOW_BYTES])]);
    respond(&mut copy, &LOG, &large, 99);
    respond(&mut copy, &LOG, &large, 99);
    let waiting = MirrorLog { high_watermark: Offset(9), ..LOG };
    assert_eq!(copy.next_fetch(&waiting), None);
    assert!(copy.next_fetch(&MirrorLog { lost: Some((Offset(8), Offset(9))), ..waiting }).is_some());
    assert!(copy.next_fetch(&LOG).is_some());
}

#[test]
fn gap_is_probed_after_several_empty_responses() {
    let mut copy = assigned();
    respond(&mut copy, &COMPACTED, &[last()], 12);
    let probes = [(); 5].map(|()| copy.on_empty_response(&COMPACTED) && copy.take_probe());
    assert_eq!(probes, [false, false, false, true, false]);
    assert!(!copy.on_empty_response(&LOG));
}

#[test]
fn marker_is_missing_only_if_the_transaction_stays_open() {
    let mut copy = assigned();
    respond(&mut copy, &LOG, &[last()], 10);
    for (now, stable, expected) in [(0, 8, false), (20_000, 10, false), (40_000, 8, false), (70_000, 8, true)]
    {
        assert_eq!(copy.lacks_marker(MonotonicMs(now), &LOG, Offset(stable)), expected, "{now}");
    }
}

#[test]
fn corrupt_batch_of_the_source_is_no_evidence_of_a_truncation() {
    // Its producer id, its base sequence, and a record, which the mirror already has.
    for (position, is_usable) in [(50, false), (56, false), (BATCH_HEADER_BYTES + 6, true)] {
        let (mut copy, mut bytes) = (assigned(), last().to_vec());
        bytes[position] ^= 2;
        let fetch = copy.next_fetch(&LOG).unwrap();
        let data = PartitionData { high_watermark: 10, ..Default::default() };
        let outcome = copy.on_response(
            TimestampMs(0),
            &fetch,
            &LOG,
            &data,
            convert(bytes.into()),
            first_header(&last()),
        );
        assert_eq!(matches!(outcome, Err(LinkError::InvalidBatch(_))), !is_usable, "{position}: {outcome:?}");
        assert_eq!(copy.is_verified(), is_usable, "{position}");
    }
}
