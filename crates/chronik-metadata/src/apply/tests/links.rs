//! Tests for the commands of links and mirrors.

use chronik_types::ProducerId;

use super::*;
use crate::RECOVERY_FORMAT;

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
