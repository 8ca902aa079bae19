//! Nothing is evicted or deleted without proof (TIER-5), and every hold has a way out.

use std::collections::BTreeMap;

use chronik_metadata::{ConfigResource, ReportBucket, SetConfig, SetRemoteLocation};
use chronik_remote::flush::{FlushResult, RECLAIM_CONFIG, RESULT_CONFIG};
use chronik_remote::owner::{self, Owner};
use futures_util::FutureExt as _;

use super::adoption::lose_from;
use super::retention::{delete_records, set_config};
use super::{NODE, Setup, TIERED, apply};

fn hold(setup: &Setup) -> Option<&'static str> {
    setup.stats().hold.map(|hold| hold.name())
}

/// Returns the causes of a refusal.
pub(super) fn reclaim(setup: &Setup) -> Vec<String> {
    let all = ConfigResource::BrokerDefault;
    apply(&setup.fixture, vec![SetConfig::new(&all, RECLAIM_CONFIG, Some("7".to_owned())).into()]);
    setup.pass(60_000);
    FlushResult::parse(setup.fixture.image().config(&all, RESULT_CONFIG).unwrap()).unwrap().causes
}

fn claim_for_another(setup: &Setup, generation: u64) {
    let owner = Owner { generation, identity: "other".to_owned() };
    setup.bucket.inner.objects().insert(owner::key(generation), owner.encode());
}

#[test]
fn bucket_that_is_exchanged_for_any_time_loses_no_record() {
    for (is_older_copy, away_ms) in
        [(false, 500), (false, 3_000), (false, 30_000), (true, 500), (true, 30_000)]
    {
        let setup = Setup::new(&TIERED);
        let other = if is_older_copy { setup.bucket.inner.objects().clone() } else { BTreeMap::new() };
        setup.upload(1);
        let own = std::mem::replace(&mut *setup.bucket.inner.objects(), other);
        setup.append(300);
        setup.pass(away_ms);
        assert_eq!(setup.local_offsets(), 2..302, "{away_ms}");
        *setup.bucket.inner.objects() = own;
        setup.pass(30_000);
        assert_eq!((hold(&setup), setup.local_offsets()), (None, 302..302), "{away_ms}");
        assert_eq!(setup.restart_with(|_| ()).consume(0), (0..302).collect::<Vec<_>>());
    }
}

#[test]
fn emptied_bucket_stays_untouched_until_it_is_reclaimed() {
    let setup = Setup::new(&[]);
    setup.upload(2);
    setup.bucket.inner.objects().clear();
    setup.upload(1);
    assert_eq!((hold(&setup), setup.keys("").len()), (Some("unrecognized_bucket"), 0));
    assert_eq!((reclaim(&setup), hold(&setup)), (Vec::new(), None));
    lose_from(&setup, 0);
    setup.pass(5_000);
    assert_eq!(setup.consume(0), (0..6).collect::<Vec<_>>());
}

#[test]
fn uploads_resume_in_a_reclaimed_older_copy_once_the_lost_records_are_given_up() {
    for is_trimmed in [false, true] {
        let setup = Setup::new(&TIERED);
        setup.upload(1);
        let older = setup.bucket.inner.objects().clone();
        setup.upload(1);
        *setup.bucket.inner.objects() = older;
        let setup = setup.restart_with(|_| ());
        setup.upload(1);
        assert_eq!(hold(&setup), Some("outdated_bucket"));
        assert_eq!(
            (reclaim(&setup), setup.stats().damaged_count, setup.local_offsets()),
            (Vec::new(), 1, 4..6)
        );
        let kept = if is_trimmed {
            vec![delete_records(&setup, 4), 5]
        } else {
            set_config(&setup, "remote.lost.objects.skip", "true");
            vec![0, 1, 2, 4, 5]
        };
        setup.pass(30_000);
        assert_eq!((setup.local_offsets(), setup.consume(kept[0])), (6..6, kept));
    }
}

#[test]
fn takeover_stops_eviction_and_deletion_until_the_bucket_is_reclaimed() {
    let setup = Setup::new(&[("remote.storage.enable", "true")]);
    setup.upload(1);
    claim_for_another(&setup, 2);
    setup.pass(3_000);
    set_config(&setup, "local.retention.ms", "1");
    setup.pass(30_000);
    assert_eq!((hold(&setup), setup.local_offsets()), (Some("taken_over"), 0..2));
    let deletion = setup.fixture.broker.remote.store().unwrap().delete(setup.keys(".data"));
    assert!(deletion.now_or_never().unwrap().is_err());
    assert_eq!((reclaim(&setup), setup.local_offsets(), setup.consume(0)), (Vec::new(), 2..2, vec![0, 1]));
}

#[test]
fn corrupt_owner_object_is_left_behind_by_reclaiming() {
    let setup = Setup::new(&TIERED);
    setup.bucket.inner.objects().insert(owner::key(1), "damaged".into());
    setup.upload(1);
    assert_eq!((hold(&setup), setup.local_offsets()), (Some("unrecognized_bucket"), 0..2));
    assert_eq!((reclaim(&setup), setup.local_offsets()), (Vec::new(), 2..2));
}

#[test]
fn bucket_of_an_unrelated_cluster_cannot_be_reclaimed() {
    let setup = Setup::new(&[]);
    setup.bucket.inner.objects().clear();
    claim_for_another(&setup, 1);
    assert!(reclaim(&setup)[0].contains("belongs to another cluster"));
    assert_eq!(setup.keys(""), [owner::key(1)]);
}

#[test]
fn node_without_the_url_stops_the_eviction_on_the_others() {
    let setup = Setup::new(&TIERED);
    setup.fixture.add_broker(2, false);
    setup.upload(1);
    assert_eq!(
        (hold(&setup), setup.head().end_offset(), setup.local_offsets()),
        (Some("other_url"), 2, 0..2)
    );
    let location = setup.fixture.image().remote_location_of(NODE).unwrap().to_owned();
    apply(&setup.fixture, vec![SetRemoteLocation { node_id: 2, location }.into()]);
    setup.pass(5_000);
    assert_eq!(setup.local_offsets(), 2..2);
}

#[test]
fn leader_without_the_url_waits_for_it_instead_of_giving_the_records_up() {
    let setup = Setup::new(&[]);
    setup.upload(2);
    lose_from(&setup, 0);
    let mut store = None;
    let setup = setup.restart_with(|config| store = config.remote.store.take());
    setup.pass(60_000);
    assert_eq!((setup.stats().adopting_count, setup.head().end_offset()), (1, 4));
    let setup = setup.restart_with(|config| config.remote.store = store);
    setup.pass(5_000);
    assert_eq!(setup.consume(0), [0, 1, 2, 3]);
}

#[test]
fn backup_ends_only_if_all_nodes_turn_it_off() {
    let setup = Setup::new(&[]);
    let report = |backs_up| ReportBucket { node_id: 2, backs_up, ..ReportBucket::default() }.into();
    let off =
        SetConfig::new(&ConfigResource::Broker(NODE), "log.remote.backup.enable", Some("false".to_owned()));
    setup.fixture.add_broker(2, true);
    apply(&setup.fixture, vec![report(true), off.into()]);
    setup.upload(1);
    assert_eq!(setup.head().end_offset(), 2);
    apply(&setup.fixture, vec![report(false)]);
    setup.pass(5_000);
    assert_eq!(setup.head().contents, None);
}
