use chronik_protocol::messages::fetch_response::{AbortedTransaction, PartitionData};
use chronik_protocol::records::{BatchBuilder, BatchOptions, ControlType, EndTxnMarker};
use chronik_types::{Offset, ProducerEpoch, ProducerId, TimestampMs};

use super::*;

fn builder(base: i64, is_control: bool) -> BatchBuilder {
    BatchBuilder::new(BatchOptions {
        base_offset: Offset(base),
        producer_id: ProducerId(7),
        producer_epoch: ProducerEpoch(0),
        base_sequence: if is_control { -1 } else { 0 },
        is_transactional: true,
        is_control,
        ..BatchOptions::default()
    })
}

/// Builds a batch that spans `base..=last`, with records at `offsets`.
fn batch(base: i64, offsets: &[i64], last: i64) -> Vec<u8> {
    let mut builder = builder(base, false);
    for offset in offsets {
        builder.append_at(Offset(*offset), TimestampMs(1), None, None, &[]).unwrap();
    }
    builder.finish_at(Offset(last)).unwrap().to_vec()
}

fn marker(offset: i64, control_type: ControlType) -> Vec<u8> {
    let mut builder = builder(offset, true);
    builder.append_marker(TimestampMs(1), EndTxnMarker { control_type, coordinator_epoch: 0 }).unwrap();
    builder.finish().unwrap().to_vec()
}

/// Offsets 0, 1 and 7 are committed records, and 3 and 4 are aborted. Compaction has removed 6, 8 and 9.
fn log() -> PartitionData {
    let batches = [
        batch(0, &[0, 1], 1),
        marker(2, ControlType::Commit),
        batch(3, &[3, 4], 4),
        marker(5, ControlType::Abort),
        batch(7, &[7], 9),
        marker(10, ControlType::Commit),
    ];
    PartitionData {
        records: Some(batches.concat().into()),
        aborted_transactions: Some(vec![AbortedTransaction { producer_id: 7, first_offset: 3 }]),
        ..PartitionData::default()
    }
}

fn id() -> TopicPartition {
    TopicPartition::new("orders", 0)
}

fn boundaries(positions: &[i64], end: i64) -> Boundaries {
    let mut boundaries = Boundaries::default();
    for position in positions {
        boundaries.add(&id(), *position, end, end);
    }
    boundaries
}

fn counted_from(positions: &[i64]) -> RecordCounts {
    let (mut counts, ..) = RecordCounts::default().carry_over(boundaries(positions, 11));
    for examined in counts.0.values_mut() {
        examined.kind = Kind::Transactional;
        for part in &mut examined.parts {
            part.read(&log()).unwrap();
        }
    }
    counts
}

#[test]
fn markers_aborted_records_and_compacted_offsets_do_not_count() {
    let all: Vec<i64> = (0..11).collect();
    for (from, records) in all.iter().zip([3, 2, 1, 1, 1, 1, 1, 1, 0, 0, 0]) {
        let wanted = Count { records, is_bound: false };
        assert_eq!(counted_from(&[*from]).between(&id(), *from, 11), wanted, "alone from {from}");
        assert_eq!(counted_from(&all).between(&id(), *from, 11), wanted, "among others from {from}");
    }
    assert_eq!(counted_from(&[0, 3]).between(&id(), 0, 3).describe(), "2 records");
}

#[test]
fn unread_offsets_count_as_records_and_make_the_result_a_bound() {
    let counts = counted_from(&[8]);
    assert_eq!(counts.between(&id(), 8, 13).to_string(), "≤ 2");
    assert_eq!(counts.between(&id(), 5, 11).describe(), "at most 3 records");
    assert_eq!(counts.between(&id(), 12, 11), Count::default());
    assert_eq!(RecordCounts::default().between(&id(), 0, 1_000).to_string(), "1,000");
}

#[test]
fn results_are_continued_unless_the_log_has_become_shorter() {
    let (counts, new, grown) = counted_from(&[0]).carry_over(boundaries(&[0], 15));
    assert_eq!(counts.0[&id()].parts, [Part { from: 0, until: 15, next: 11, records: 3 }]);
    assert_eq!((new.len(), grown.len()), (0, 0));
    let (counts, new, _) = counts.carry_over(boundaries(&[0], 4));
    assert_eq!((counts.between(&id(), 0, 4).records, new), (4, vec![id()]));
    assert_eq!(counts.carry_over(boundaries(&[0], 5)).2, [id()]);
}

#[test]
fn long_range_is_read_only_up_to_its_first_record() {
    let is_open = |until, records| Part { from: 0, until, next: 50, records }.is_open();
    assert_eq!([is_open(1_000_000, 0), is_open(1_000_000, 1), is_open(100, 1)], [true, false, true]);
}
