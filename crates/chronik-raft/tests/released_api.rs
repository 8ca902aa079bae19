//! This crate's signatures expose types of `chronik-metadata` and `chronik-disk`, so their released names must keep
//! compiling.
#![expect(deprecated, reason = "the test uses the former names")]

use chronik_disk::{Disk, DiskFile};
use chronik_metadata::{Application, CommandBatch, Known, MetadataImage, RequestId};

/// A program for 0.1.0, which had no `chronik-metadata`. `cargo-semver-checks` cannot follow these re-exports.
mod release_1 {
    use std::sync::mpsc::channel;

    #[expect(unused_imports, reason = "each released name must resolve")]
    use chronik_raft::{
        Applied, BarrierDone, InMemoryMetadata, LivenessChange, LivenessListener, MetadataListener,
        MetadataLog, ProposalDone, ProposeError, QuorumState, ReplicaState,
        metadata::{
            AllocateProducerIds, Application, ApplyError, AssignPartition, BatchOutcome,
            BeginControlledShutdown, BrokerImage, COMMANDS_PER_BATCH_MAX, Command, CommandBatch,
            CommandError, CommandKind, CommandOutput, ConfigMap, ConfigResource, CreateTopic, DeleteTopic,
            Delta, Endpoint, ExpectedConfig, FORMAT_VERSION_MAX, FenceBroker, MetadataImage, PartitionChange,
            PartitionImage, REQUESTS_OUTSTANDING_MAX, RegisterBroker, RequestId, SNAPSHOT_VERSION_MAX,
            SetClusterId, SetConfig, SetFormatVersion, SetPartitionLeader, SnapshotError, TopicImage,
            UnfenceBroker, UpdateIsr,
        },
    };
    use chronik_types::{NodeId, PartitionEpoch, PartitionIndex, TopicId, TopicPartition};

    #[test]
    fn program_creates_a_partition_through_this_crate_alone() {
        let (node, topic, index) = (NodeId(1), TopicId(7), PartitionIndex(0));
        let endpoint =
            Endpoint { listener: "PLAINTEXT".into(), host: "h".into(), port: 1, security_protocol: 0 };
        let commands: Vec<Command> = vec![
            RegisterBroker::new(node, 1, vec![endpoint]).into(),
            CreateTopic::new("orders", topic, 1, 1).into(),
            AssignPartition::new(topic, index, &[node]).into(),
            SetPartitionLeader::new(topic, index, Some(node)).into(),
            UpdateIsr::new(topic, index, &[node], Some(PartitionEpoch(1))).into(),
        ];
        let log = InMemoryMetadata::new(node);
        let (sender, outcomes) = channel::<Result<Applied, ProposeError>>();
        log.propose(CommandBatch::new(commands), Box::new(move |outcome| sender.send(outcome).unwrap()));
        assert_eq!(outcomes.try_recv().unwrap().unwrap().outputs.len(), 5);
        assert_eq!(log.image().partition(&TopicPartition::new("orders", 0)).unwrap().leader, Some(node));
    }
}

#[test]
#[expect(clippy::let_underscore_must_use, reason = "the closures only need to compile")]
fn released_names_of_exposed_types_still_compile() {
    let _: fn(&MetadataImage, _, _, &CommandBatch) -> Result<Application, _> = MetadataImage::apply;
    let _: fn(&MetadataImage, RequestId) -> Known = MetadataImage::known_request;
    let _: fn(&MetadataImage, chronik_types::TopicId) -> bool = MetadataImage::was_mirror_id;
    let _: fn(&dyn Disk, _) -> _ = |disk, path| disk.remove_file_if_there(path);
    let _: fn(&dyn DiskFile) = |file| file.forget(0, 0);
    assert_eq!(CommandBatch::new(Vec::new()).answered_below, 0);
}
