//! A power loss takes the newest records of `__transaction_state`, while a topic keeps the producer's epochs.

use chronik_controller::TRANSACTIONS_TOPIC;
use chronik_disk::Crash;
use chronik_metadata::{
    AssignPartition, CreateTopic, RECOVERY_FORMAT, SetFormatVersion, SetPartitionLeader, UpdateIsr,
};
use chronik_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse};
use chronik_types::{ErrorCode, NodeId, Offset, ProducerEpoch, ProducerId, TopicId};

use super::leadership::{INDEX, apply, three_brokers};
use super::transaction_coordinator::{add, begin, end};
use super::transactions::{batch, outcomes, produce};
use super::{Fixture, NODE};
use crate::clock::Clock as _;

const STATE: TopicId = TopicId(9);

/// A single node, and a node of a cluster before and after its finalization. Each leads `a` and the transaction log.
fn nodes() -> [Fixture; 3] {
    let nodes = [Fixture::new(), three_brokers(), three_brokers()];
    for (fixture, format) in nodes.iter().zip([RECOVERY_FORMAT, RECOVERY_FORMAT - 1, RECOVERY_FORMAT]) {
        apply(fixture, vec![SetFormatVersion::new(format).into()]);
        let replicas = if fixture.broker.cluster.is_in_cluster() { &[NODE, NodeId(2)][..] } else { &[NODE] };
        for (name, id) in [("a", TopicId(8)), (TRANSACTIONS_TOPIC, STATE)] {
            let create = CreateTopic::new(name, id, 1, replicas.len().try_into().unwrap());
            let lead = SetPartitionLeader::new(id, INDEX, Some(NODE));
            apply(
                fixture,
                vec![create.into(), AssignPartition::new(id, INDEX, replicas).into(), lead.into()],
            );
        }
        fixture.advance(100);
    }
    nodes
}

fn renew_epoch(fixture: &Fixture, topic: TopicId) {
    let election = SetPartitionLeader::new(topic, INDEX, Some(NODE));
    apply(fixture, vec![SetPartitionLeader { always_new_epoch: true, ..election }.into()]);
    fixture.advance(100);
}

/// The topic gets a new leader epoch too.
fn lose_state_from(fixture: Fixture, offset: i64) -> Fixture {
    let fixture = lose_only_state_from(fixture, offset);
    if fixture.broker.cluster.is_in_cluster() {
        renew_epoch(&fixture, TopicId(8));
    }
    fixture
}

fn lose_only_state_from(fixture: Fixture, offset: i64) -> Fixture {
    let partition = fixture.partition(TRANSACTIONS_TOPIC, 0);
    partition.log().truncate_to(fixture.clock.now(), Offset(offset)).unwrap();
    partition.set_follower_high_watermark(Offset(offset));
    drop(partition);
    let fixture = if fixture.broker.cluster.is_in_cluster() {
        let election =
            SetPartitionLeader { unclean: true, ..SetPartitionLeader::new(STATE, INDEX, Some(NODE)) };
        let isr = UpdateIsr::new(STATE, INDEX, &[NodeId(2)], None);
        apply(
            &fixture,
            vec![SetPartitionLeader::new(STATE, INDEX, None).into(), isr.into(), election.into()],
        );
        fixture
    } else {
        fixture.crash(Crash::Process).start()
    };
    fixture.advance(100);
    fixture
}

/// Starts a producer, which writes one record and leaves its transaction open.
fn start_and_write(fixture: &Fixture) -> (i64, i16) {
    let producer = begin(fixture);
    assert_eq!(add(fixture, producer, &[0]), [ErrorCode::None]);
    assert_eq!(
        outcomes(&produce(fixture, 11, &[(0, batch(producer.0, producer.1, 0))]), 11)[0].0,
        ErrorCode::None
    );
    producer
}

fn start_and_commit(fixture: &Fixture) -> (i64, i16) {
    let producer = start_and_write(fixture);
    assert_eq!(end(fixture, producer, true), ErrorCode::None);
    producer
}

fn is_stable(fixture: &Fixture) -> bool {
    fixture.partition("a", 0).log().open_transactions().is_empty()
}

#[test]
fn the_next_producer_works_and_fences_all_earlier_ones() {
    // The last remaining record is Empty, Ongoing, PrepareCommit or CompleteCommit.
    for (kept_count, reloads) in (1..=4).flat_map(|count| [(count, false), (count, true)]) {
        for fixture in nodes() {
            let zombies = [(); 5].map(|()| start_and_commit(&fixture));
            let fixture = lose_state_from(fixture, kept_count);
            if reloads {
                fixture.advance(11_000);
                renew_epoch(&fixture, STATE);
            }
            let (id, epoch) = start_and_commit(&fixture);
            for zombie in zombies {
                assert_ne!(add(&fixture, zombie, &[0]), [ErrorCode::None]);
                assert_ne!(end(&fixture, zombie, true), ErrorCode::None);
            }
            assert_eq!(start_and_commit(&fixture), (id, epoch + 1), "the id changes only once");
        }
    }
}

#[test]
fn the_next_producer_does_not_commit_a_forgotten_transaction_which_is_aborted_soon() {
    for fixture in nodes() {
        start_and_write(&fixture);
        let fixture = lose_state_from(fixture, 1);
        start_and_commit(&fixture);
        assert!(!is_stable(&fixture));
        (0..120).for_each(|_| fixture.advance(1_000));
        assert!(is_stable(&fixture));
    }
}

#[test]
fn a_forgotten_transaction_is_aborted_soon_although_its_partition_keeps_its_leader() {
    for mut fixture in nodes() {
        for _ in 0..2 {
            let kept_count = fixture.partition(TRANSACTIONS_TOPIC, 0).log().log_end_offset().get() + 1;
            start_and_write(&fixture);
            fixture = lose_only_state_from(fixture, kept_count);
            assert!(!is_stable(&fixture));
            (0..120).for_each(|_| fixture.advance(1_000));
            assert!(is_stable(&fixture));
            (0..20).for_each(|_| fixture.advance(60_000));
        }
    }
}

#[test]
fn a_long_transaction_that_the_coordinator_still_knows_is_not_aborted() {
    for fixture in nodes() {
        let init = InitProducerIdRequest {
            transactional_id: Some("t".to_owned()),
            transaction_timeout_ms: 600_000,
            producer_id: -1,
            producer_epoch: -1,
            ..Default::default()
        };
        let given: InitProducerIdResponse = fixture.call(4, &init);
        let producer = (given.producer_id, given.producer_epoch);
        let write = |fixture: &Fixture, sequence| {
            outcomes(&produce(fixture, 11, &[(0, batch(producer.0, producer.1, sequence))]), 11)[0].0
        };
        assert_eq!(
            (add(&fixture, producer, &[0]), write(&fixture, 0)),
            (vec![ErrorCode::None], ErrorCode::None)
        );
        let fixture = lose_only_state_from(fixture, 2);
        (0..300).for_each(|_| fixture.advance(1_000));
        let (id, epoch) = (ProducerId(producer.0), ProducerEpoch(producer.1));
        assert!(
            fixture.partition("a", 0).log().has_open_transaction(id, epoch),
            "it needs no new verification"
        );
        assert_eq!((is_stable(&fixture), write(&fixture, 1)), (false, ErrorCode::None));
        assert_eq!((end(&fixture, producer, true), is_stable(&fixture)), (ErrorCode::None, true));
    }
}

#[test]
fn a_producer_whose_state_has_survived_continues() {
    for fixture in nodes() {
        let producer = start_and_write(&fixture);
        let fixture = lose_state_from(fixture, 2);
        assert_eq!((end(&fixture, producer, true), is_stable(&fixture)), (ErrorCode::None, true));
    }
}

#[test]
fn an_ordinary_failover_keeps_the_producer_id() {
    let [_, _, fixture] = nodes();
    let (id, epoch) = start_and_commit(&fixture);
    renew_epoch(&fixture, STATE);
    assert_eq!(begin(&fixture), (id, epoch + 1));
}

/// Its other records and its marker may be set aside, or lost with their replica.
#[test]
fn the_abort_of_a_transaction_whose_marker_a_recovery_may_have_lost_is_reported() {
    for is_partition_recovered in [false, true] {
        let [_, _, fixture] = nodes();
        let fixture = if is_partition_recovered {
            start_and_commit(&fixture);
            let partition = fixture.partition("a", 0);
            partition.log().truncate_to(fixture.clock.now(), Offset(1)).unwrap();
            partition.set_follower_high_watermark(Offset(1));
            let elect = |leader| SetPartitionLeader {
                unclean: true,
                ..SetPartitionLeader::new(TopicId(8), INDEX, leader)
            };
            let isr = UpdateIsr::new(TopicId(8), INDEX, &[NodeId(2)], None);
            apply(&fixture, vec![elect(None).into(), isr.into(), elect(Some(NODE)).into()]);
            fixture
        } else {
            start_and_write(&fixture);
            lose_state_from(fixture, 1)
        };
        assert!(!is_stable(&fixture));
        (0..20).for_each(|_| fixture.advance(60_000));
        assert!(is_stable(&fixture));
        assert_eq!(0 < fixture.partition("a", 0).log().lost_offset_count(), is_partition_recovered);
    }
}
