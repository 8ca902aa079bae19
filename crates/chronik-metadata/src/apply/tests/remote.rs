//! Tests for the remote storage records. Every step also checks `Delta::between` and the snapshot round trip.

use super::*;

const FIRST: PartitionKey = PartitionKey { topic_id: ORDERS, index: PartitionIndex(0) };
const SECOND: PartitionKey = PartitionKey { topic_id: ORDERS, index: PartitionIndex(1) };
const UNKNOWN: [PartitionKey; 2] = [
    PartitionKey { topic_id: ORDERS, index: PartitionIndex(2) },
    PartitionKey { topic_id: TopicId(1), index: PartitionIndex(0) },
];

fn claim(expected_generation: u64, generation: u64) -> SetRemoteState {
    let state = RemoteState { location: "s3://bucket".to_owned(), generation, ..RemoteState::default() };
    SetRemoteState { expected_generation, state: Some(state) }
}

fn commit(version: u64, end_offset: i64) -> CommitRemote {
    let contents = RemoteContents {
        manifest: format!("1-{version}-0.manifest"),
        end_offset,
        epochs: vec![EpochStart { epoch: 0, start_offset: 0 }],
        size: RemoteSize { bytes: 1000, max_timestamp: -1, ..RemoteSize::default() },
        full_upload_ms: 5,
    };
    let contents = Some(contents);
    CommitRemote {
        partition: FIRST.into(),
        leader_epoch: 0,
        generation: 1,
        version,
        start_offset: 0,
        contents,
    }
}

fn set_start(start_offset: i64) -> SetLogStart {
    SetLogStart { partition: FIRST.into(), start_offset, is_tiered: true, ..SetLogStart::default() }
}

fn mark(version: u64, end_offset: i64) -> MarkCheckpointed {
    MarkCheckpointed { partition: FIRST.into(), generation: 1, version, end_offset }
}

/// Version 1 of the first partition is uploaded, up to offset 100.
fn uploaded() -> MetadataImage {
    accept(&orders(), vec![claim(0, 1).into(), commit(1, 100).into()])
}

fn head(image: &MetadataImage) -> &RemoteHead {
    image.remote_head(FIRST).unwrap()
}

/// Applies a command that must change the head of the first partition, and nothing else.
fn change(image: &MetadataImage, command: impl Into<Command>) -> MetadataImage {
    let result = step(image, vec![command.into()]);
    assert_eq!(result.delta, Delta { heads_changed: vec![FIRST], ..Delta::default() });
    assert!(!result.delta.is_empty());
    result.image
}

/// Applies a command that must be accepted and have no effect.
fn ignore(image: &MetadataImage, command: impl Into<Command>) {
    let result = step(image, vec![command.into()]);
    assert_eq!(result.outcome, BatchOutcome::Applied(vec![CommandOutput::Done]));
    assert!(result.delta.is_empty());
    assert_eq!(result.image, image.skip(result.image.applied_index(), Term(3)));
}

#[test]
fn remote_records_require_their_format() {
    let commands: [Command; 7] = [
        SetRemoteLocation::default().into(),
        claim(0, 1).into(),
        NoteCheckpoint::default().into(),
        commit(1, 1).into(),
        set_start(0).into(),
        mark(1, 1).into(),
        RestoreHead::default().into(),
    ];
    assert_eq!(commands.map(|command| command.format_version()), [REMOTE_FORMAT; 7]);
}

#[test]
fn commit_replaces_the_contents_and_never_lowers_the_start() {
    let image = change(&uploaded(), CommitRemote { start_offset: 30, ..commit(2, 150) });
    let image = change(&image, commit(3, 200));
    let contents = commit(3, 200).contents;
    assert_eq!(
        *head(&image),
        RemoteHead { generation: 1, version: 3, start_offset: 30, contents, ..RemoteHead::default() }
    );
}

#[test]
fn commit_of_a_deposed_leader_has_no_effect() {
    let image = accept(&uploaded(), vec![lead(0, Some(2)).into()]);
    for leader_epoch in [0, 2] {
        ignore(&image, CommitRemote { leader_epoch, ..commit(2, 200) });
        ignore(&image, SetLogStart { leader_epoch, ..set_start(50) });
    }
    change(&image, CommitRemote { leader_epoch: 1, ..commit(2, 200) });
    let in_one_batch = accept(&uploaded(), vec![lead(0, Some(2)).into(), commit(2, 200).into()]);
    assert_eq!(head(&in_one_batch).version, 1);
}

#[test]
fn commit_needs_the_next_version_the_current_generation_and_a_partition() {
    for version in [0, 1, 3] {
        ignore(&uploaded(), commit(version, 200));
    }
    ignore(&orders(), commit(1, 100));
    ignore(&orders(), CommitRemote { generation: 0, ..commit(1, 100) });
    for key in UNKNOWN {
        ignore(&uploaded(), CommitRemote { partition: key.into(), ..commit(1, 100) });
        ignore(&uploaded(), SetLogStart { partition: key.into(), ..set_start(5) });
    }
    let image = accept(&uploaded(), vec![claim(1, 2).into()]);
    ignore(&image, commit(2, 200));
    assert_eq!(head(&change(&image, CommitRemote { generation: 2, ..commit(2, 200) })).generation, 2);
}

#[test]
fn outdated_command_does_not_affect_the_rest_of_its_batch() {
    let other = CommitRemote { partition: SECOND.into(), ..commit(1, 7) };
    let result = step(&uploaded(), vec![commit(1, 200).into(), other.into()]);
    assert_eq!(result.delta.heads_changed, [SECOND]);
    assert_eq!(result.image.remote_heads().map(|(_, head)| head.end_offset()).collect::<Vec<_>>(), [100, 7]);
}

#[test]
fn log_start_only_rises_and_does_not_fence_an_upload() {
    let image = change(&uploaded(), set_start(99));
    assert_eq!((head(&image).start_offset, head(&image).version, head(&image).is_tiered), (99, 1, true));
    ignore(&image, set_start(10));
    assert!(!head(&change(&image, SetLogStart { is_tiered: false, ..set_start(0) })).is_tiered);
    assert_eq!(head(&change(&image, commit(2, 200))).start_offset, 99);
}

#[test]
fn log_start_at_the_end_clears_the_contents_and_fences_an_upload() {
    let image = change(&change(&uploaded(), mark(1, 100)), set_start(100));
    let cleared = RemoteHead {
        generation: 1,
        version: 2,
        cleared_version: 2,
        start_offset: 100,
        is_tiered: true,
        ..RemoteHead::default()
    };
    assert_eq!((head(&image), head(&image).end_offset()), (&cleared, 100));
    ignore(&image, set_start(100));
    ignore(&image, commit(2, 200));
    assert_eq!(head(&change(&image, commit(3, 100))).contents, None);
}

#[test]
fn totals_are_replaced_only_for_their_version() {
    let size = RemoteSize { from_offset: 50, bytes: 400, ..RemoteSize::default() };
    for (size_version, bytes) in [(1, 400), (2, 1000)] {
        let image = change(&uploaded(), SetLogStart { size: Some(size), size_version, ..set_start(50) });
        assert_eq!(head(&image).contents.as_ref().unwrap().size.bytes, bytes);
    }
}

#[test]
fn checkpointed_end_rises_up_to_the_end_within_the_current_generation() {
    ignore(&uploaded(), MarkCheckpointed { generation: 2, ..mark(1, 100) });
    ignore(&uploaded(), MarkCheckpointed { partition: SECOND.into(), ..mark(1, 100) });
    let image = change(&change(&uploaded(), commit(2, 200)), mark(1, 100));
    assert_eq!(head(&image).checkpointed_end_offset, 100);
    ignore(&image, mark(1, 60));
    assert_eq!(head(&change(&image, mark(2, 999))).checkpointed_end_offset, 200);
}

#[test]
fn checkpoint_from_before_the_contents_were_cleared_covers_nothing() {
    let image = change(&change(&uploaded(), mark(1, 100)), CommitRemote { contents: None, ..commit(2, 0) });
    ignore(&image, mark(1, 100));
    let image = change(&image, commit(3, 80));
    assert_eq!(head(&image).checkpointed_end_offset, 0);
    ignore(&image, mark(1, 100));
    ignore(&image, mark(2, 100));
    assert_eq!(head(&change(&image, mark(3, 80))).checkpointed_end_offset, 80);
}

#[test]
fn deleting_a_topic_removes_its_heads_permanently() {
    let result =
        step(&uploaded(), vec![commit(2, 200).into(), DeleteTopic::new(ORDERS).into(), commit(1, 9).into()]);
    assert_eq!((result.image.remote_heads().count(), result.delta.heads_changed), (0, vec![]));
    ignore(&result.image, commit(1, 9));
}

#[test]
fn head_is_restored_only_for_a_partition_that_exists() {
    let restore = |key: PartitionKey, head| RestoreHead { partition: key.into(), head };
    let saved = head(&change(&uploaded(), set_start(5))).clone();
    assert_eq!(*head(&change(&orders(), restore(FIRST, saved.clone()))), saved);
    ignore(&orders(), restore(FIRST, RemoteHead { start_offset: -1, ..saved.clone() }));
    for key in UNKNOWN {
        ignore(&orders(), restore(key, saved.clone()));
    }
}

#[test]
fn claim_is_replaced_only_from_the_expected_generation() {
    ignore(&uploaded(), claim(0, 2));
    ignore(&uploaded(), SetRemoteState { expected_generation: 2, state: None });
    let image = accept(&uploaded(), vec![claim(1, 2).into()]);
    assert_eq!((image.remote_generation(), head(&image)), (2, head(&uploaded())));
}

#[test]
fn only_the_newest_checkpoint_of_the_current_generation_is_recorded() {
    let note = |generation, index| NoteCheckpoint { generation, index, taken_at_ms: 70 };
    ignore(&orders(), note(0, 9));
    let image = accept(&uploaded(), vec![note(1, 9).into()]);
    let state = image.remote_state().unwrap();
    assert_eq!((state.checkpointed_index, state.checkpointed_at_ms), (9, 70));
    ignore(&image, note(1, 8));
    ignore(&image, note(2, 10));
}

#[test]
fn delta_between_distant_images_has_the_changed_heads() {
    let other = CommitRemote { partition: SECOND.into(), ..commit(1, 7) };
    let both = accept(&uploaded(), vec![other.into()]);
    let later = change(&change(&both, commit(2, 200)), set_start(5));
    assert_eq!(Delta::between(&both, &later).heads_changed, [FIRST]);
    assert_eq!(Delta::between(&MetadataImage::default(), &later).heads_changed, [FIRST, SECOND]);
}

#[test]
fn image_that_has_stopped_using_remote_storage_encodes_as_if_it_never_had() {
    let locate = |location: &str| SetRemoteLocation { node_id: 2, location: location.to_owned() };
    let image = accept(&uploaded(), vec![locate("s3://bucket").into()]);
    assert_eq!([1, 2].map(|id| image.remote_location_of(NodeId(id))), [None, Some("s3://bucket")]);
    let image = change(&image, SetRemoteState { expected_generation: 1, state: None });
    let image = accept(&image, vec![locate("").into()]);
    assert_eq!(image.encode_snapshot(), orders().skip(image.applied_index(), Term(3)).encode_snapshot());
}

#[test]
fn commands_that_assume_other_tiering_than_the_config_change_only_the_start() {
    let tiering = |value: &str| {
        SetConfig::new(
            &ConfigResource::Topic("orders".into()),
            "remote.storage.enable",
            Some(value.to_owned()),
        )
    };
    let (untier, abandon) =
        (SetLogStart { is_tiered: false, ..set_start(5) }, CommitRemote { contents: None, ..commit(2, 0) });
    let earlier = accept(&uploaded(), vec![tiering("true").into(), set_start(0).into()]);
    assert!(!head(&change(&earlier, untier)).is_tiered);

    let image = accept(&earlier, vec![SetFormatVersion::new(GUARANTEE_FORMAT).into()]);
    let image = change(&image, untier);
    assert_eq!((head(&image).is_tiered, head(&image).start_offset), (true, 5));
    ignore(&image, abandon.clone());

    let image = accept(&image, vec![tiering("false").into(), untier.into()]);
    assert!(!head(&change(&image, set_start(6))).is_tiered);
    assert_eq!(head(&change(&image, abandon)).contents, None);
}
