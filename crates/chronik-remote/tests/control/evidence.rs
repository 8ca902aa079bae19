//! The evidence that eviction and deletion need (TIER-5).

use std::sync::Arc;

use chronik_metadata::{
    AddCheckpointWriter, FenceBroker, MetadataImage, NoteCheckpoint, REMOTE_TRUST_FORMAT, RemoteState,
    ReportBucket, SetFormatVersion, SetRemoteLocation, SetRemoteState, UnfenceBroker,
};
use chronik_remote::evidence::{Doubt, ExamineError, Examiner};
use chronik_remote::hold::{Evidence, Hold};
use chronik_remote::owner;
use chronik_types::{MonotonicMs, NodeId};

use crate::cluster::{Cluster, partition, run};

/// A cluster with an upload and a checkpoint.
fn running() -> Cluster {
    let mut cluster = Cluster::new();
    cluster.apply(vec![SetFormatVersion::new(REMOTE_TRUST_FORMAT).into()]);
    cluster.create_topic("orders", 1, 1);
    cluster.upload(partition(1, 0), 1);
    elect(&cluster, 1);
    cluster.checkpoint(1);
    cluster
}

fn elect(cluster: &Cluster, token: u64) {
    cluster.apply(vec![AddCheckpointWriter { token }.into()]);
}

/// Commits entries, as a start does, so that the index shows no difference between two copies.
fn advance(cluster: &Cluster, count: usize) {
    (0..count).for_each(|_| cluster.apply(vec![NoteCheckpoint::default().into()]));
}

fn examine(examiner: &mut Examiner, cluster: &Cluster, is_controller: bool) -> Option<Doubt> {
    run(examiner.examine(&cluster.store(), &cluster.image(), is_controller, async { Some(cluster.image()) }))
        .unwrap()
}

/// The doubt of a controller that has just started.
fn doubt(cluster: &Cluster) -> Option<Doubt> {
    examine(&mut Examiner::default(), cluster, true)
}

#[test]
fn own_checkpoints_are_recognized_also_if_unrecorded_or_older_than_all_known_controllers() {
    let mut cluster = running();
    for token in 2..80 {
        cluster.put_checkpoint();
        elect(&cluster, token);
        cluster.checkpoint(1);
        assert_eq!(doubt(&cluster), None, "{token}");
    }
    assert_eq!(MetadataImage::decode_snapshot(&cluster.image().encode_snapshot()).unwrap(), *cluster.image());
}

#[test]
fn examination_reads_only_the_new_checkpoint() {
    let (mut cluster, mut examiner) = (running(), Examiner::default());
    examine(&mut examiner, &cluster, false);
    let id = cluster.checkpoint(1);
    cluster.bucket.requests.lock().clear();
    examine(&mut examiner, &cluster, false);
    let expected = ["list checkpoints/", "get owner/2", "get owner/1", &format!("get {id}")];
    assert_eq!(*cluster.bucket.requests.lock(), expected);
}

#[test]
fn lagging_node_doubts_nothing_without_a_current_image() {
    let mut cluster = running();
    let (stale, store, mut examiner) = (cluster.image(), cluster.store(), Examiner::default());
    elect(&cluster, 2);
    cluster.checkpoint(1);
    assert_eq!(
        run(examiner.examine(&store, &stale, false, async { None })),
        Err(ExamineError::OutdatedImage)
    );
    assert_eq!(run(examiner.examine(&store, &stale, false, async { Some(cluster.image()) })), Ok(None));
}

#[test]
fn copy_that_starts_after_the_original_has_restarted_finds_the_bucket_ahead() {
    let mut original = running();
    let copy = original.copy();
    elect(&original, 2);
    original.checkpoint(1);
    advance(&copy, 10);
    assert_eq!([doubt(&original), doubt(&copy)], [None, Some(Doubt::Ahead)]);
}

#[test]
fn copies_that_start_together_both_find_the_fork_also_after_a_restart() {
    let mut original = running();
    let mut copy = original.copy();
    advance(&copy, 3);
    for (token, cluster) in [(2, &mut original), (3, &mut copy)] {
        elect(cluster, token);
        cluster.checkpoint(1);
        advance(cluster, 10);
    }
    assert_eq!([doubt(&original), doubt(&copy)], [Some(Doubt::Forked), Some(Doubt::Forked)]);
}

#[test]
fn cleanup_that_lists_the_checkpoint_of_a_copy_deletes_nothing() {
    let mut original = running();
    let mut copy = original.copy();
    elect(&copy, 2);
    copy.upload(partition(1, 0), 1);
    copy.checkpoint(1);
    advance(&original, 10);
    original.upload(partition(1, 0), 1);
    original.checkpoint(1_000);
    let (before, image) = (original.bucket.keys(""), original.image());
    let mut cleanup = chronik_remote::cleanup::Cleanup::new(original.store(), 500);
    run(cleanup.pass(MonotonicMs(0), &image, async { Some(original.image()) })).unwrap();
    assert_eq!(original.bucket.keys(""), before);
}

#[test]
fn running_cluster_never_takes_the_checkpoint_of_its_snapshot_for_its_own_future() {
    let (mut original, mut examiner) = (running(), Examiner::default());
    assert_eq!(examine(&mut examiner, &original, true), None);
    let mut copy = original.copy();
    advance(&copy, 10);
    elect(&copy, 2);
    copy.checkpoint(1);
    assert_eq!(examine(&mut examiner, &original, true), Some(Doubt::Forked));
    original.checkpoint(1);
    original.checkpoint(1);
    assert_eq!(doubt(&copy), Some(Doubt::Forked));
}

#[test]
fn missing_owner_is_written_again_only_beside_the_recorded_checkpoint() {
    let cluster = running();
    cluster.bucket.memory.objects().remove(&owner::key(1));
    assert_eq!((doubt(&cluster), cluster.bucket.keys("owner/").len()), (None, 1));
    cluster.bucket.memory.objects().clear();
    cluster.put_checkpoint();
    assert_eq!((doubt(&cluster), cluster.bucket.keys("owner/").len()), (Some(Doubt::Unrecognized), 0));
}

#[test]
fn older_copy_is_accepted_only_by_the_controller_and_only_with_all_uploads() {
    let mut cluster = running();
    let older = cluster.bucket.memory.objects().clone();
    cluster.checkpoint(1);
    cluster.bucket.memory.objects().clone_from(&older);
    assert_eq!(
        [doubt(&cluster), examine(&mut Examiner::default(), &cluster, false)],
        [None, Some(Doubt::Outdated)]
    );
    cluster.upload(partition(1, 0), 1);
    *cluster.bucket.memory.objects() = older;
    assert_eq!(doubt(&cluster), Some(Doubt::Outdated));
}

#[test]
fn takeover_is_found_even_without_its_owner_object() {
    let cluster = running();
    Cluster::claiming(Arc::clone(&cluster.bucket), "new", 2).checkpoint(1);
    assert_eq!(doubt(&cluster), Some(Doubt::TakenOver("new".to_owned())));
    cluster.bucket.memory.objects().remove(&owner::key(2));
    assert_eq!(doubt(&cluster), Some(Doubt::Forked));
}

#[test]
fn proof_needs_fresh_evidence_a_checkpoint_and_the_agreement_of_all_running_nodes() {
    let (mut cluster, node) = (running(), NodeId(1));
    let evidence = Evidence { generation: 1, at: MonotonicMs(0), doubt: None };
    let hold = |cluster: &Cluster, at_ms| Hold::find(&cluster.image(), &evidence, MonotonicMs(at_ms), 30_000);
    let location = |location: &str| SetRemoteLocation { node_id: 1, location: location.to_owned() }.into();
    let state = Some(RemoteState { generation: 1, location: "a".to_owned(), ..RemoteState::default() });
    let unfence = UnfenceBroker::new(node, None);
    cluster.apply(vec![
        SetRemoteState { expected_generation: 1, state }.into(),
        location("a"),
        unfence.into(),
    ]);
    assert_eq!(hold(&cluster, 0), Some(Hold::Starting));
    cluster.checkpoint(1);
    assert_eq!([hold(&cluster, 65_000), hold(&cluster, 65_001)], [None, Some(Hold::Unverified)]);
    assert_eq!(Hold::find(&cluster.image(), &Evidence::default(), MonotonicMs(0), 1), Some(Hold::Unverified));
    for (command, expected) in [
        (
            ReportBucket { node_id: 1, is_other_bucket: true, ..ReportBucket::default() }.into(),
            Some(Hold::OtherBucket(node)),
        ),
        (location("b"), Some(Hold::OtherUrl(node))),
        (location(""), Some(Hold::OtherUrl(node))),
        (FenceBroker::new(node, None).into(), None),
    ] {
        cluster.apply(vec![command]);
        assert_eq!(hold(&cluster, 0), expected);
    }
}
