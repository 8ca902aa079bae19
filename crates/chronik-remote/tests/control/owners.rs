//! Claims of a bucket, and races between them.

use std::sync::Arc;

use chronik_remote::owner::{self, Owner};
use chronik_remote::takeover::{Activity, TakeoverError};

use crate::cluster::{Cluster, TestBucket, run};

fn owner(generation: u64, identity: &str) -> Owner {
    Owner { generation, identity: identity.to_owned() }
}

#[test]
fn second_cluster_finds_the_first_even_if_it_reports_the_same_id() {
    let store = Arc::<TestBucket>::default().store();
    assert_eq!(run(owner::claim(&store, "id+a", 0)), Ok(owner(1, "id+a")));
    assert_eq!(run(owner::claim(&store, "id+b", 0)), Ok(owner(1, "id+a")));
    assert_eq!(run(owner::create(&store, 1, "id+b")), Ok(owner(1, "id+a")), "both saw an empty bucket");
}

#[test]
fn claim_whose_response_is_lost_succeeds() {
    let bucket = Arc::<TestBucket>::default();
    *bucket.failing.lock() = Some("put".to_owned());
    assert_eq!(run(owner::claim(&bucket.store(), "a", 0)), Ok(owner(1, "a")));
}

#[test]
fn own_claim_is_reused_only_while_it_has_no_checkpoint() {
    let mut cluster = Cluster::new();
    assert_eq!(run(owner::claim(&cluster.store(), "old", 0)), Ok(owner(1, "old")));
    cluster.checkpoint(0);
    assert_eq!(run(owner::claim(&cluster.store(), "old", 0)), Ok(owner(2, "old")));
    assert_eq!(run(owner::claim(&cluster.store(), "old", 9)), Ok(owner(10, "old")));
    assert_eq!(run(owner::newest(&cluster.store())), Ok(Some(owner(10, "old"))));
}

#[test]
fn successor_is_another_cluster_or_a_copy_that_writes_checkpoints() {
    let cluster = Cluster::new();
    let successor = || run(owner::successor(&cluster.store(), &owner(1, "old"))).unwrap();
    let mut copy = Cluster::claiming(Arc::clone(&cluster.bucket), "old", 2);
    assert_eq!(successor(), None, "a deposed controller may have left the claim");
    run(owner::create(&cluster.store(), 3, "new")).unwrap();
    assert_eq!(successor(), Some(owner(3, "new")));
    copy.checkpoint(0);
    assert_eq!(successor(), Some(owner(2, "old")));
}

#[test]
fn one_of_two_restorers_takes_the_bucket_over() {
    let mut cluster = Cluster::new();
    cluster.checkpoint(0);
    let store = cluster.store();
    let seen = run(Activity::read(&store)).unwrap();
    assert_eq!(run(seen.take_over(&store, "a", 0)), Ok(2));
    assert_eq!(run(seen.take_over(&store, "b", 0)), Err(TakeoverError::Taken("a".to_owned())));
    let resumed = run(Activity::read(&store)).unwrap();
    assert_eq!(run(resumed.take_over(&store, "a", 0)), Ok(2), "a new controller continues");
}

#[test]
fn checkpoint_below_the_newest_counts_as_activity() {
    let mut cluster = Cluster::new();
    let (store, mut copy) = (cluster.store(), cluster.copy());
    cluster.create_topic("orders", 1, 1);
    cluster.checkpoint(0);
    let before = run(Activity::read(&store)).unwrap();
    copy.checkpoint(0);
    let after = run(Activity::read(&store)).unwrap();
    assert_eq!([after.has_changed_since(&before), before.has_changed_since(&after)], [true, false]);
}

#[test]
fn wait_for_the_owner_shrinks_once_its_checkpoint_is_older_than_any_clock_skew() {
    let mut cluster = Cluster::new();
    cluster.checkpoint(0);
    let store = cluster.store();
    let activity = run(Activity::read(&store)).unwrap();
    let waits_ms =
        [-99_000, 0, 30_000, 60_000, 70_000].map(|now_ms| run(activity.silence_ms(&store, now_ms)).unwrap());
    assert_eq!(waits_ms, [40_000, 40_000, 40_000, 10_000, 0]);
}
