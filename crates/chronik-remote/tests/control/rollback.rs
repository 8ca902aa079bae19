//! A cluster whose metadata has lost entries adopts the bucket's heads.

use std::collections::BTreeSet;
use std::sync::Arc;

use chronik_metadata::{
    BeginDeletion, ConfigResource, FinishDeletion, RaiseLeaderEpoch, SetConfig, UndeleteTopic,
};
use chronik_remote::rollback::{adopt_heads, is_ahead, unknown_topics};
use chronik_types::TopicId;

use crate::cluster::{Cluster, RECORDS, partition, run};

/// Two clusters with the same history and bucket.
fn copies() -> (Cluster, Cluster) {
    let lost = Cluster::new();
    let mut both = [Cluster::claiming(Arc::clone(&lost.bucket), "old", 1), lost];
    for cluster in &mut both {
        cluster.create_topic("orders", 1, 3);
        (0..3).for_each(|index| cluster.upload(partition(1, index), 2));
    }
    both.into()
}

#[test]
fn checkpoint_of_the_own_history_is_not_ahead() {
    let (mut cluster, _) = copies();
    let checkpoint = cluster.image();
    assert!(!is_ahead(&checkpoint, &cluster.image()));
    cluster.checkpoint(0);
    cluster.upload(partition(1, 0), 1);
    cluster.set_start(partition(1, 1), 2 * RECORDS);
    assert!(!is_ahead(&checkpoint, &cluster.image()));
}

#[test]
fn newer_heads_and_start_offsets_are_adopted_once_in_a_new_leader_epoch() {
    let (mut survivor, mut lost) = copies();
    let (topic, keys) = (ConfigResource::Topic("orders".into()), [0, 1, 2].map(|index| partition(1, index)));
    lost.apply(vec![
        RaiseLeaderEpoch { partition: keys[0].into(), leader_epoch: 50 }.into(),
        SetConfig::new(&topic, "remote.storage.enable", Some("true".to_owned())).into(),
    ]);
    lost.upload(keys[0], 1);
    lost.set_start(keys[0], 0);
    lost.set_start(keys[1], RECORDS);
    lost.create_topic("unknown", 2, 1);
    lost.upload(partition(2, 0), 1);
    // The survivor's index overtakes the lost one.
    (0..20).for_each(|_| survivor.upload(keys[2], 1));
    let own = survivor.head(keys[2]);
    assert!(is_ahead(&lost.image(), &survivor.image()));
    survivor.apply(adopt_heads(&lost.image(), &survivor.image()).concat());
    assert_eq!(survivor.head(keys[0]).contents, lost.head(keys[0]).contents);
    assert!(50 < survivor.leader_epoch(keys[0]));
    assert_eq!(survivor.image().config(&topic, "remote.storage.enable"), Some("true"));
    assert_eq!((survivor.head(keys[1]).start_offset, survivor.head(keys[2])), (RECORDS, own));
    assert!(adopt_heads(&lost.image(), &survivor.image()).is_empty());
    assert_eq!(run(unknown_topics(&survivor.store(), &survivor.image())), Ok(BTreeSet::from([TopicId(2)])));
}

#[test]
fn prefix_of_a_deleted_topic_is_unknown_only_if_another_history_has_undeleted_it() {
    let ((survivor, mut lost), topic_id) = (copies(), TopicId(1).into());
    lost.checkpoint(1);
    for cluster in [&survivor, &lost] {
        let finish = FinishDeletion { topic_id, ..FinishDeletion::default() };
        cluster.apply(vec![BeginDeletion { topic_id }.into(), finish.into()]);
    }
    let unknown = || run(unknown_topics(&survivor.store(), &survivor.image())).unwrap();
    assert_eq!(unknown(), BTreeSet::new());
    lost.create_topic("orders", 2, 3);
    lost.apply(vec![UndeleteTopic { deleted_id: topic_id, topic_id: TopicId(2).into() }.into()]);
    lost.checkpoint(1);
    assert_eq!(unknown(), BTreeSet::from([TopicId(1)]));
}
