//! Tests for the commands of links and mirrors.

use chronik_types::{Offset, ProducerId};

use super::*;
use crate::{GUARANTEE_FORMAT, RECOVERY_FORMAT};

const PASSWORD: &str = "correct horse";

fn set_link(revision: u64, expected_revision: u64) -> SetLink {
    let settings = LinkSettings { values: [("sasl.password".to_owned(), PASSWORD.into())].into() };
    let link = LinkImage { name: "old".to_owned(), revision, settings, ..LinkImage::default() };
    SetLink { link, expected_revision, producer_id_floor: 1 << 40 }
}

fn set_mirror(version: u64, state: MirrorState) -> SetMirror {
    let mirror = MirrorImage {
        topic: "orders".to_owned(),
        link: "old".to_owned(),
        version,
        topic_id: ORDERS.into(),
        state: state.into(),
        ..MirrorImage::default()
    };
    SetMirror { mirror, removes: false }
}

fn remove_link() -> Command {
    RemoveLink { name: "old".to_owned() }.into()
}

fn mirrored() -> MetadataImage {
    accept(&orders(), vec![set_link(7, 0).into(), set_mirror(0, MirrorState::Mirroring).into()])
}

#[test]
fn a_link_or_mirror_changes_only_from_the_expected_version() {
    refuse(&orders(), set_mirror(0, MirrorState::Mirroring));
    let image = mirrored();
    refuse(&image, set_link(8, 0));
    refuse(&image, set_mirror(0, MirrorState::Promoted));
    let image = accept(&image, vec![set_link(8, 7).into(), set_mirror(1, MirrorState::Stopped).into()]);
    assert_eq!(image.link("old").unwrap().revision, 8);
    assert_eq!(image.mirror_named("orders").unwrap().state(), MirrorState::Stopped);
}

/// A node that was cut off proposes to stop a mirror that `link resume --truncate` has replaced meanwhile.
#[test]
fn a_delayed_change_of_a_replaced_mirror_is_refused_despite_its_version() {
    let (mut removal, mut replacement) = [1, 0].map(|it| set_mirror(it, MirrorState::Mirroring)).into();
    (removal.removes, replacement.mirror.topic_id) = (true, TopicId(99).into());
    let format = SetFormatVersion::new(RECOVERY_FORMAT);
    let image = accept(&mirrored(), vec![format.into(), removal.into(), replacement.into()]);
    refuse(&image, set_mirror(1, MirrorState::Stopped));
}

#[test]
fn a_link_raises_the_producer_ids() {
    assert_eq!(mirrored().next_producer_id(), ProducerId(1 << 40));
}

#[test]
fn a_link_is_removed_only_without_read_only_topics() {
    refuse(&mirrored(), remove_link());
    let image = accept(&mirrored(), vec![DeleteTopic::new(ORDERS).into()]);
    assert!(image.mirror_named("orders").is_some());
    assert!(accept(&image, vec![remove_link()]).mirror_named("orders").is_none());
}

#[test]
fn a_promoted_mirror_outlives_its_link_until_its_topic_is_deleted() {
    let image = accept(&mirrored(), vec![set_mirror(1, MirrorState::Promoted).into(), remove_link()]);
    let topic = image.topic("orders").unwrap();
    assert!(image.mirror(topic).is_some() && image.read_only_mirror(topic).is_none());
    let image = accept(&image, vec![DeleteTopic::new(ORDERS).into()]);
    assert!(image.mirror_named("orders").is_none() && image.was_mirror_id(ORDERS));
}

#[test]
fn a_new_leader_epoch_must_be_later_than_the_current_one() {
    let partition = PartitionKey { topic_id: ORDERS, index: PartitionIndex(0) }.into();
    let begin = BeginLeaderEpoch { partition, leader_epoch: 40 };
    let image = accept(&orders(), vec![begin.into()]);
    let state = image.topic("orders").unwrap().partition(PartitionIndex(0)).unwrap();
    assert_eq!((state.leader, state.leader_epoch), (Some(NodeId(1)), LeaderEpoch(40)));
    refuse(&image, begin);
}

const KEY: PartitionKey = PartitionKey { topic_id: ORDERS, index: PartitionIndex(0) };

fn reset(leader_epoch: i32, offset: i64, empties: bool) -> Command {
    ResetMirror { partition: KEY.into(), reset: MirrorReset { leader_epoch, offset, empties } }.into()
}

fn after_resets(resets: Vec<Command>) -> MetadataImage {
    accept(&accept(&mirrored(), vec![SetFormatVersion::new(GUARANTEE_FORMAT).into()]), resets)
}

/// The offset of the reset that a log needs, and whether it empties the log.
fn missed(image: &MetadataImage, latest_epoch: Option<i32>, end: i64) -> Option<(i64, bool)> {
    let reset = image.mirror_resets(KEY)?.missed_by(latest_epoch.map(LeaderEpoch), Offset(end))?;
    Some((reset.offset, reset.empties))
}

#[test]
fn a_log_needs_the_resets_after_its_newest_epoch() {
    let resets =
        vec![reset(5, 90, false), reset(10, 100, true), reset(20, 150, false), reset(30, 180, false)];
    let image = after_resets(resets);
    for (latest_epoch, end, expected) in [
        (Some(4), 200, Some((100, true))),
        (Some(9), 50, Some((100, true))),
        (Some(10), 200, Some((150, false))),
        (Some(10), 150, None),
        (Some(20), 200, Some((180, false))),
        (Some(30), 200, None),
        (None, 0, Some((100, true))),
        (None, 100, None),
        (None, 200, None),
    ] {
        assert_eq!(missed(&image, latest_epoch, end), expected, "{latest_epoch:?} {end}");
    }
    let image = accept(&image, vec![reset(40, 70, false)]);
    assert_eq!([missed(&image, Some(9), 50), missed(&image, None, 70)], [Some((70, true)), None]);
}

#[test]
fn only_the_newest_resets_are_kept() {
    let image = after_resets((1..=17).map(|epoch| reset(epoch, epoch.into(), false)).collect());
    assert_eq!(missed(&image, Some(0), 100), Some((2, false)));
}

#[test]
fn a_reset_is_refused_after_its_epoch_a_promotion_or_an_upload_of_its_records() {
    let image = after_resets(vec![reset(10, 100, true)]);
    refuse(&image, reset(10, 0, true));
    refuse(&accept(&image, vec![set_mirror(1, MirrorState::Promoted).into()]), reset(11, 0, true));
    let contents = Some(RemoteContents { end_offset: 120, ..RemoteContents::default() });
    let head = RestoreHead { partition: KEY.into(), head: RemoteHead { contents, ..RemoteHead::default() } };
    let image = accept(&image, vec![head.into()]);
    refuse(&image, reset(11, 119, false));
    accept(&image, vec![reset(11, 120, false)]);
}

#[test]
fn resets_are_in_snapshots_outlast_a_promotion_and_end_with_their_topic() {
    let image = after_resets(vec![reset(10, 100, true)]);
    let image = accept(&image, vec![set_mirror(1, MirrorState::Promoted).into(), remove_link()]);
    let image = MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap();
    assert_eq!(missed(&image, Some(9), 50), Some((100, true)));
    assert_eq!(accept(&image, vec![DeleteTopic::new(ORDERS).into()]).mirror_resets(KEY), None);
}

#[test]
fn credentials_are_omitted_from_debug_output_and_backups() {
    let has_password = |image: &MetadataImage| {
        image.encode_snapshot().windows(PASSWORD.len()).any(|bytes| bytes == PASSWORD.as_bytes())
    };
    let image = mirrored();
    assert!(has_password(&image) && !has_password(&image.without_link_settings()));
    assert!(!format!("{image:?}").contains("sasl.password"));
}

#[test]
fn copied_groups_are_in_snapshots_and_end_with_their_link() {
    let entry = SetCopiedGroup {
        link: "old".to_owned(),
        group: "jobs".to_owned(),
        warnings: vec!["unreadable".to_owned()],
        ..SetCopiedGroup::default()
    };
    assert_eq!(accept(&orders(), vec![entry.clone().into()]).copied_group_count(), 0);
    let image = accept(&orders(), vec![set_link(7, 0).into(), entry.clone().into()]);
    let image = MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap();
    assert_eq!(image.copied_groups("old").collect::<Vec<_>>(), [&entry]);
    assert_eq!(accept(&image, vec![remove_link()]).copied_group_count(), 0);
}
