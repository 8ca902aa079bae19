//! Property tests for the metadata state machine's invariants, over random command sequences.

use std::collections::{BTreeMap, BTreeSet};

use chronik_metadata::{
    AclMessage, AddAcl, AdmitNode, AllocateProducerIds, AssignPartition, BatchOutcome, Command, CommandBatch,
    ConfigResource, CreateTopic, DeleteTopic, Delta, Endpoint, FenceBroker, ForgetNode, MemberImage,
    MetadataImage, Reassignment, RegisterBroker, RemoveAcl, RemoveScramCredential, RequestId, SetClientQuota,
    SetClusterId, SetConfig, SetFeatureLevel, SetPartitionLeader, SetReplicas, SetScramCredential,
    SetSecured, UnfenceBroker, UpdateIsr,
};
use chronik_security::{QuotaEntity, QuotaName, ScramCredential, ScramMechanism};
use chronik_types::{BrokerEpoch, DiskId, LogIndex, NodeId, PartitionEpoch, PartitionIndex, Term, TopicId};
use proptest::prelude::*;

fn node() -> impl Strategy<Value = NodeId> {
    (0..5_i32).prop_map(NodeId)
}

fn nodes() -> impl Strategy<Value = Vec<NodeId>> {
    prop::collection::vec(node(), 0..4)
}

fn topic_id() -> impl Strategy<Value = TopicId> {
    (1..5_u128).prop_map(TopicId)
}

fn partition() -> impl Strategy<Value = PartitionIndex> {
    (-1..4_i32).prop_map(PartitionIndex)
}

fn endpoint() -> Endpoint {
    Endpoint { listener: "PLAINTEXT".to_owned(), host: "host".to_owned(), port: 9092, security_protocol: 0 }
}

/// Uses few names and ids, so that commands interact. Many are rejected, as intended.
fn command() -> impl Strategy<Value = Command> {
    prop_oneof![
        1 => (node(), 0..3_u128)
            .prop_map(|(id, incarnation)| RegisterBroker::new(id, incarnation, vec![endpoint()]).into()),
        1 => node().prop_map(|id| FenceBroker::new(id, None).into()),
        1 => node().prop_map(|id| UnfenceBroker::new(id, None).into()),
        2 => (0..4_u8, topic_id())
            .prop_map(|(name, id)| CreateTopic::new(format!("topic-{name}"), id, 3, 2).into()),
        4 => (topic_id(), partition(), nodes())
            .prop_map(|(id, partition, replicas)| AssignPartition::new(id, partition, &replicas).into()),
        4 => (topic_id(), partition(), prop::option::of(node()), any::<bool>(), any::<bool>()).prop_map(
            |(id, partition, leader, unclean, always_new_epoch)| {
                let command = SetPartitionLeader::new(id, partition, leader);
                SetPartitionLeader { unclean, always_new_epoch, ..command }.into()
            }
        ),
        4 => (topic_id(), partition(), nodes(), prop::option::of(0..6_i32)).prop_map(
            |(id, partition, isr, epoch)| {
                UpdateIsr::new(id, partition, &isr, epoch.map(PartitionEpoch)).into()
            }
        ),
        4 => (topic_id(), partition(), 0..6_i32, nodes(), prop::option::of((nodes(), nodes(), any::<bool>())), prop::option::of(0..5_u32))
            .prop_map(|(id, partition, epoch, replicas, moving, wanted)| {
                let moving = moving.map(|(origin, target, is_automatic)| Reassignment {
                    origin: origin.into(),
                    target: target.into(),
                    is_automatic,
                });
                let command =
                    SetReplicas::new(id, partition, PartitionEpoch(epoch), &replicas, moving.as_ref());
                command.with_wanted(wanted).into()
            }),
        1 => topic_id().prop_map(|id| DeleteTopic::new(id).into()),
        1 => (0..4_u8, 0..2_u8, prop::option::of("[ab]?")).prop_map(|(name, key, value)| {
            let resource = ConfigResource::Topic(format!("topic-{name}").into());
            SetConfig::new(&resource, format!("key-{key}"), value).into()
        }),
        1 => (node(), 0..9_i64, 0..100_i32)
            .prop_map(|(id, epoch, count)| AllocateProducerIds::new(id, BrokerEpoch(epoch), count).into()),
        1 => "[xy]".prop_map(|id| SetClusterId::new(id).into()),
        2 => (node(), 0..6_u128, 0..6_u128).prop_map(|(id, disk_id, replaced)| {
            let (host, disk_id) = ("host".to_owned(), DiskId(disk_id));
            let member = MemberImage { id, disk_id, host, kafka_port: 9092, raft_port: 9192 };
            AdmitNode::new(&member).replacing(DiskId(replaced)).into()
        }),
        2 => (node(), 0..6_u128).prop_map(|(id, disk_id)| ForgetNode::new(id, DiskId(disk_id)).into()),
        1 => ("(transaction|group|share|streams)\\.version", -1..4_i16)
            .prop_map(|(name, level)| SetFeatureLevel::new(name, level).into()),
        2 => (any::<bool>(), "[ab]?", 2..5_i32, "(User|Group):a").prop_map(|(is_added, name, operation, principal)| {
            let acl = Some(AclMessage {
                resource_type: 2,
                pattern_type: 3,
                name,
                principal,
                host: "*".to_owned(),
                operation,
                permission: 3,
            });
            if is_added { AddAcl { acl }.into() } else { RemoveAcl { acl }.into() }
        }),
        2 => (any::<bool>(), "[ab]", 0..3_u8).prop_map(|(is_set, user, byte)| {
            let credential = ScramCredential {
                salt: [byte; 2].into(),
                iterations: 4096,
                stored_key: [1].into(),
                server_key: [2].into(),
            };
            let mechanism = ScramMechanism::Sha256;
            if is_set {
                SetScramCredential::new(user, mechanism, &credential).into()
            } else {
                RemoveScramCredential::new(user, mechanism).into()
            }
        }),
        1 => any::<bool>().prop_map(|is_secured| SetSecured::new(is_secured).into()),
        2 => (prop::option::of("[ab]"), any::<bool>(), prop::option::of(-1..3_i8)).prop_map(
            |(user, is_also_by_ip, value)| {
                let user = Some(QuotaName::from(user.as_deref()));
                let ip = is_also_by_ip.then_some(QuotaName::Default);
                let entity = QuotaEntity { user, client_id: None, ip };
                SetClientQuota::new(&entity, "producer_byte_rate", value.map(f64::from)).into()
            }
        ),
    ]
}

fn batch() -> impl Strategy<Value = CommandBatch> {
    // Short batches, because one rejected command rejects them all.
    let commands = prop::collection::vec(command(), 1..4);
    (commands, prop::option::weighted(0.3, 0..6_u64)).prop_map(|(commands, sequence)| {
        let batch = CommandBatch::new(commands);
        match sequence {
            Some(sequence) => batch.with_request_id(RequestId { node_id: 1, incarnation: 2, sequence }),
            None => batch,
        }
    })
}

/// Creates brokers and an assigned topic, so that runs do not start from an empty image.
fn prelude() -> CommandBatch {
    let all = [NodeId(0), NodeId(1), NodeId(2)];
    let mut commands: Vec<Command> =
        (0..4).map(|id| RegisterBroker::new(NodeId(id), 1, vec![endpoint()]).into()).collect();
    commands.push(CreateTopic::new("topic-0", TopicId(1), 2, 3).into());
    for index in 0..2 {
        let index = PartitionIndex(index);
        commands.push(AssignPartition::new(TopicId(1), index, &all).into());
        commands.push(SetPartitionLeader::new(TopicId(1), index, Some(NodeId(0))).into());
        commands.push(UpdateIsr::new(TopicId(1), index, &all, Some(PartitionEpoch(1))).into());
    }
    CommandBatch::new(commands)
}

/// Checks META-2 to META-4 and the MOVE invariants between consecutive images.
fn check_partitions(old: &MetadataImage, new: &MetadataImage) {
    for topic in new.topics() {
        let by_id = new.topic_by_id(topic.id).expect("both maps have the same topics");
        assert_eq!(by_id, topic);
        let old_topic = old.topic_by_id(topic.id);
        assert!(old_topic.is_none_or(|old| old.partition_count() <= topic.partition_count()));
        for (index, now) in topic.partitions() {
            let distinct: BTreeSet<_> = now.replicas.iter().collect();
            assert!(!now.replicas.is_empty() && distinct.len() == now.replicas.len());
            assert!(now.isr.iter().all(|node| now.replicas.contains(node)), "META-3: {now:?}");
            assert!(now.leader.is_none_or(|leader| now.isr.contains(&leader)), "META-3: {now:?}");
            let Some(before) = old_topic.and_then(|old| old.partition(index)) else { continue };
            if let Some(moving) = &now.moving {
                let both = moving.origin.iter().chain(moving.target.iter());
                assert!(both.into_iter().all(|node| now.replicas.contains(node)), "MOVE-2: {now:?}");
            }
            let has_again = now.replicas.iter().any(|node| before.dropped.contains(node));
            assert!(
                !has_again || before.leader_epoch < now.leader_epoch,
                "MOVE-3: {before:?} became {now:?}"
            );
            let steps = now.partition_epoch.get() - before.partition_epoch.get();
            assert_eq!(steps == 0, before == now, "META-2: {before:?} became {now:?}");
            assert!(0 <= steps && before.leader_epoch <= now.leader_epoch);
            let same_leader_epoch = before.leader_epoch == now.leader_epoch;
            assert!(!same_leader_epoch || before.leader == now.leader, "{before:?} became {now:?}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    #[test]
    fn random_batches_preserve_the_invariants(batches in prop::collection::vec(batch(), 1..40)) {
        let mut image = MetadataImage::default();
        let mut completed: BTreeMap<u64, (LogIndex, BatchOutcome)> = BTreeMap::new();
        for (batch, index) in std::iter::once(prelude()).chain(batches).zip(1..) {
            let (index, term) = (LogIndex(index), Term(1));
            let step = image.apply(index, term, &batch).unwrap();
            check_partitions(&image, &step.image);
            prop_assert_eq!(&step.delta, &Delta::between(&image, &step.image));
            // META-1: an image restored from a snapshot behaves identically.
            let restored = MetadataImage::decode_snapshot(&image.encode_snapshot()).unwrap();
            prop_assert_eq!(&restored, &image, "the derived indexes are equal too");
            let same = restored.apply(index, term, &batch).unwrap();
            prop_assert_eq!(same.image.encode_snapshot(), step.image.encode_snapshot());
            prop_assert_eq!(&same.outcome, &step.outcome);
            match &step.outcome {
                BatchOutcome::Applied(outputs) if step.first_index == index => {
                    prop_assert_eq!(outputs.len(), batch.commands.len());
                }
                // A batch that reuses an applied request id is treated as a duplicate.
                BatchOutcome::Applied(_) => prop_assert!(step.delta.is_empty()),
                BatchOutcome::Refused { .. } => {
                    prop_assert!(step.delta.is_empty());
                    prop_assert_eq!(&Delta::between(&image, &step.image), &Delta::default());
                    prop_assert_eq!(image.next_producer_id(), step.image.next_producer_id());
                    prop_assert!(batch.request_id.is_some() || step.image == image.skip(index, term));
                }
            }
            if let Some(id) = batch.request_id {
                let now = (step.first_index, step.outcome.clone());
                let (first, outcome) = completed.entry(id.sequence).or_insert(now.clone());
                prop_assert_eq!(*first, now.0, "a request takes effect once");
                let applied = |outcome: &BatchOutcome| matches!(outcome, BatchOutcome::Applied(_));
                prop_assert_eq!(applied(outcome), applied(&now.1), "a rejected request stays rejected");
            }
            image = step.image;
        }
    }

    #[test]
    fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..300)) {
        drop(CommandBatch::decode_entry(LogIndex(1), &bytes));
        drop(MetadataImage::decode_snapshot(&bytes));
    }
}
