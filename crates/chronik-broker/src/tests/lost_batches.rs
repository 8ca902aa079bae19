//! A producer does not wait for batches that are lost or forgotten, but still for those in flight (ADR 14).

use chronik_metadata::{RECOVERY_FORMAT, SetFormatVersion, UpdateIsr};
use chronik_protocol::messages::ProduceResponse;
use chronik_protocol::records::BatchOptions;
use chronik_types::ErrorCode::{self, LeaderNotAvailable as Wait, OutOfOrderSequenceNumber as OutOfOrder};
use chronik_types::{NodeId, ProducerId};

use super::followers::update_isr;
use super::holes::elect_uncleanly;
use super::leadership::{
    INDEX, TOPIC, apply, batch, elect_leader, idempotent_options, produce_batch, replica_fetch, three_brokers,
};
use super::{Fixture, code, take_response};

const STORED: ErrorCode = ErrorCode::None;
const KNOWN: i64 = 1;
const UNKNOWN: i64 = 2;

/// Produces one batch for each sequence number, and returns the error codes.
fn produce<const N: usize>(fixture: &Fixture, producer: i64, sequences: [i32; N]) -> [ErrorCode; N] {
    sequences.map(|sequence| {
        let options = BatchOptions { producer_id: ProducerId(producer), ..idempotent_options(sequence) };
        let pending = produce_batch(fixture, 9, batch(options));
        for node in [2, 3] {
            replica_fetch(fixture, node, fixture.partition("shared", 0).log().log_end_offset().get(), 0);
        }
        code(take_response::<ProduceResponse>(&pending, 9).responses[0].partition_responses[0].error_code)
    })
}

/// This broker has the first batch of [`KNOWN`], and leads again after an unclean election.
fn recovered() -> Fixture {
    let fixture = three_brokers();
    apply(&fixture, vec![SetFormatVersion::new(RECOVERY_FORMAT).into()]);
    assert_eq!(produce(&fixture, KNOWN, [0]), [STORED]);
    elect_leader(&fixture, 2);
    update_isr(&fixture, &[2]);
    elect_uncleanly(&fixture, 1);
    let has_recovered = UpdateIsr { has_recovered: true, ..UpdateIsr::new(TOPIC, INDEX, &[NodeId(1)], None) };
    apply(&fixture, vec![has_recovered.into()]);
    update_isr(&fixture, &[1, 2, 3]);
    fixture
}

fn elect_cleanly(fixture: &Fixture) {
    elect_leader(fixture, 2);
    elect_leader(fixture, 1);
}

#[test]
fn retries_of_the_earliest_batch_end_the_wait_for_lost_ones() {
    let fixture = recovered();
    assert_eq!(produce(&fixture, KNOWN, [5, 6, 5, 6, 5]), [Wait, Wait, Wait, Wait, OutOfOrder]);
    assert_eq!(produce(&fixture, UNKNOWN, [5, 6, 5, 6, 5, 6]), [Wait, Wait, Wait, Wait, STORED, STORED]);
}

#[test]
fn batches_that_have_overtaken_others_still_wait_for_them() {
    let fixture = recovered();
    assert_eq!(produce(&fixture, KNOWN, [3, 4, 5, 2, 3, 4, 5]), [Wait; 7]);
    assert_eq!(produce(&fixture, KNOWN, [1, 2, 3, 4, 5]), [STORED; 5]);
    assert_eq!(produce(&fixture, UNKNOWN, [2, 3, 4, 2]), [Wait; 4]);
    assert_eq!(produce(&fixture, UNKNOWN, [0, 2, 1, 2]), [STORED, Wait, STORED, STORED]);
}

#[test]
fn later_leaders_end_the_wait_only_for_a_producer_whose_last_batch_precedes_the_recovery() {
    let (fixture, later) = (recovered(), 3);
    assert_eq!(produce(&fixture, later, [0]), [STORED]);
    elect_cleanly(&fixture);
    assert_eq!(produce(&fixture, KNOWN, [5; 3]), [Wait, Wait, OutOfOrder]);
    assert_eq!(produce(&fixture, later, [5; 4]), [Wait; 4]);
}

#[test]
fn after_a_clean_election_retries_end_the_wait_of_an_unknown_producer() {
    let fixture = three_brokers();
    elect_cleanly(&fixture);
    assert_eq!(produce(&fixture, UNKNOWN, [5, 6, 5]), [Wait; 3]);
    elect_cleanly(&fixture);
    assert_eq!(produce(&fixture, UNKNOWN, [5, 6, 5, 5, 6]), [Wait, Wait, Wait, STORED, STORED]);
}
