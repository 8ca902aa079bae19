//! A replica of a mirror that learns of a reset only from the metadata.

use std::ops::Range;

use chronik_disk::Crash;
use chronik_metadata::{
    FenceBroker, GUARANTEE_FORMAT, LinkImage, MirrorImage, MirrorReset, MirrorState, PartitionKey,
    ResetMirror, SetFormatVersion, SetLink, SetMirror, SetPartitionLeader,
};
use chronik_types::NodeId;

use crate::node::Task;
use crate::partition::{LeaderResponse, Proof};
use crate::tests::followers::{apply_response, as_stored, batch, empty_response, update_isr};
use crate::tests::leadership::{INDEX, TOPIC, apply, elect_leader, three_brokers};
use crate::tests::{Fixture, NODE};

/// The resets of a log with the offsets 0 to 5: a skip, a new copy and a truncation, with the offsets that remain.
const RESETS: [(i64, bool, Range<i64>); 3] = [(9, true, 9..9), (2, true, 2..2), (4, false, 0..4)];

/// This broker follows the mirror `shared-0`, is in its ISR, and has six committed records.
fn follower() -> Fixture {
    let fixture = three_brokers();
    let link = LinkImage { name: "old".to_owned(), revision: 1, ..Default::default() };
    let (topic, topic_id) = ("shared".to_owned(), TOPIC.into());
    let mirror = MirrorImage { topic, link: link.name.clone(), topic_id, ..Default::default() };
    apply(&fixture, vec![SetFormatVersion::new(GUARANTEE_FORMAT).into()]);
    apply(
        &fixture,
        vec![SetLink { link, ..Default::default() }.into(), SetMirror { mirror, removes: false }.into()],
    );
    elect_leader(&fixture, 2);
    replicate(&fixture, 0..6);
    fixture
}

fn leader_epoch(fixture: &Fixture) -> i32 {
    fixture.image().topic("shared").unwrap().partition(INDEX).unwrap().leader_epoch.get()
}

fn replicate(fixture: &Fixture, offsets: Range<i64>) {
    let epoch = leader_epoch(fixture);
    let records = offsets.clone().flat_map(|offset| as_stored(batch("value"), offset, epoch)).collect();
    let response = LeaderResponse { records, ..empty_response(epoch, offsets.start, offsets.end) };
    assert_eq!(apply_response(fixture, response).0, offsets.end);
}

fn reset(fixture: &Fixture, offset: i64, empties: bool) {
    let partition = PartitionKey { topic_id: TOPIC, index: INDEX }.into();
    let reset = MirrorReset { leader_epoch: leader_epoch(fixture) + 1, offset, empties };
    apply(fixture, vec![ResetMirror { partition, reset }.into()]);
}

fn offsets(fixture: &Fixture) -> Range<i64> {
    let partition = fixture.partition("shared", 0);
    assert!(partition.high_watermark() <= partition.log().log_end_offset());
    partition.log().log_start_offset().get()..partition.log().log_end_offset().get()
}

#[test]
fn follower_makes_a_reset_before_it_fetches() {
    for (offset, empties, expected) in RESETS {
        let fixture = follower();
        reset(&fixture, offset, empties);
        assert_eq!(fixture.partition("shared", 0).fetch_position().fetch_offset.get(), offset);
        assert_eq!(offsets(&fixture), expected);
    }
}

#[test]
fn follower_that_has_missed_a_reset_makes_it_before_it_leads_even_after_a_promotion() {
    for state in [MirrorState::Mirroring, MirrorState::Promoted] {
        for (offset, empties, expected) in RESETS {
            // The partition is not open after the restart.
            let fixture = follower().restart();
            reset(&fixture, offset, empties);
            let mut mirror = MirrorImage::clone(fixture.image().mirror_named("shared").unwrap());
            mirror.set_state(state);
            apply(&fixture, vec![SetMirror { mirror, removes: false }.into()]);
            elect_leader(&fixture, NODE.get());
            assert_eq!(offsets(&fixture), expected, "{state:?}");
            assert!(fixture.partition("shared", 0).check_leader(Proof::None).is_ok());
        }
    }
}

#[test]
fn follower_that_has_missed_a_reset_makes_it_before_it_reports_its_log() {
    for (offset, empties, expected) in RESETS {
        let fixture = follower().restart();
        reset(&fixture, offset, empties);
        update_isr(&fixture, &[2]);
        let offline = SetPartitionLeader::new(TOPIC, INDEX, None);
        apply(&fixture, vec![FenceBroker::new(NodeId(2), None).into(), offline.into()]);
        let report = (0..50).find_map(|_| {
            fixture.advance(100);
            fixture.run(Task::Controller);
            fixture.run(Task::Sync);
            fixture.image().topic("shared")?.partition(INDEX)?.report_of(NODE).cloned()
        });
        assert_eq!(report.map(|it| it.start_offset..it.end_offset), Some(expected));
    }
}

#[test]
fn records_after_a_reset_survive_restarts_and_elections() {
    for (offset, empties, expected) in RESETS {
        let mut fixture = follower();
        reset(&fixture, offset, empties);
        replicate(&fixture, offset..offset + 3);
        for leader in [3, 2] {
            fixture = fixture.crash(Crash::Process).start();
            elect_leader(&fixture, leader);
            assert_eq!(offsets(&fixture), expected.start..offset + 3);
        }
    }
}
