//! Finds and aborts hanging transactions: those that are open in a partition but unknown to every coordinator.

use std::collections::BTreeSet;

use chronik_client::{Client, Deadline};
use chronik_protocol::messages::WriteTxnMarkersRequest;
use chronik_protocol::messages::write_txn_markers_request::{WritableTxnMarker, WritableTxnMarkerTopic};
use chronik_types::{TimestampMs, TopicPartition};

use super::coordinators::{Transaction, list_transactions};
use super::producers::{ActiveProducer, describe_producers, leader};
use crate::access::check_cluster_response;
use crate::error::AdminError;
use crate::layout::Layout;

/// Returns the hanging transactions in these partitions whose last write is not after `written_before`.
pub fn find_hanging(
    client: &Client,
    layout: &Layout,
    ids: &[TopicPartition],
    written_before: TimestampMs,
    deadline: Deadline,
) -> Result<Vec<ActiveProducer>, AdminError> {
    let mut open = describe_producers(client, layout, ids, deadline)?;
    open.retain(|it| it.transaction_start_offset.is_some() && it.last_timestamp <= written_before);
    if open.is_empty() {
        return Ok(open);
    }
    let producer_ids: Vec<i64> = open.iter().map(|it| it.producer_id).collect();
    let transactions = list_transactions(client, &producer_ids, deadline)?;
    open.retain(|producer| !transactions.iter().any(|transaction| owns(transaction, producer)));
    // A transaction that completed between the two requests is not hanging.
    let key =
        |it: &ActiveProducer| (it.topic.clone(), it.partition, it.producer_id, it.transaction_start_offset);
    let still_open: BTreeSet<_> =
        describe_producers(client, layout, ids, deadline)?.iter().map(key).collect();
    open.retain(|producer| still_open.contains(&key(producer)));
    Ok(open)
}

/// Returns the transaction whose coordinator will still write this producer's marker, if there is one.
pub fn owning_transaction(
    client: &Client,
    producer: &ActiveProducer,
    deadline: Deadline,
) -> Result<Option<Transaction>, AdminError> {
    let transactions = list_transactions(client, &[producer.producer_id], deadline)?;
    Ok(transactions.into_iter().find(|transaction| owns(transaction, producer)))
}

fn owns(transaction: &Transaction, producer: &ActiveProducer) -> bool {
    let mut topics = transaction.topics.iter();
    transaction.producer_id == producer.producer_id
        && topics.any(|it| it.topic == producer.topic && it.partitions.contains(&producer.partition))
}

/// Writes an abort marker for the producer's open transaction to one partition.
pub fn abort_transaction(
    client: &Client,
    layout: &Layout,
    producer: &ActiveProducer,
    deadline: Deadline,
) -> Result<(), AdminError> {
    write_marker(client, layout, producer, (producer.partition, false), deadline)
}

/// Writes a commit marker instead. Only a transaction that is known to be committed may get one.
pub fn commit_transaction(
    client: &Client,
    layout: &Layout,
    producer: &ActiveProducer,
    deadline: Deadline,
) -> Result<(), AdminError> {
    write_marker(client, layout, producer, (producer.partition, true), deadline)
}

/// Fails if the user may not abort a transaction, and writes nothing.
pub fn validate_abort(
    client: &Client,
    layout: &Layout,
    producer: &ActiveProducer,
    deadline: Deadline,
) -> Result<(), AdminError> {
    // The API cannot validate, so this names a partition that does not exist.
    match write_marker(client, layout, producer, (-1, false), deadline) {
        Err(AdminError::Rejected { .. }) => Ok(()),
        result => result,
    }
}

/// Sends the leader of the producer's partition a marker for the partition `index`.
fn write_marker(
    client: &Client,
    layout: &Layout,
    producer: &ActiveProducer,
    (index, commits): (i32, bool),
    deadline: Deadline,
) -> Result<(), AdminError> {
    let id = TopicPartition::new(producer.topic.as_str(), producer.partition);
    let topic = WritableTxnMarkerTopic {
        name: producer.topic.clone(),
        partition_indexes: vec![index],
        ..Default::default()
    };
    let marker = WritableTxnMarker {
        producer_id: producer.producer_id,
        producer_epoch: i16::try_from(producer.producer_epoch).unwrap_or(i16::MAX),
        transaction_result: commits,
        topics: vec![topic],
        coordinator_epoch: producer.coordinator_epoch.unwrap_or(0),
        ..Default::default()
    };
    let verb = if commits { "commit" } else { "abort" };
    let node = leader(layout, &id, &format!("{verb} a transaction in"))?;
    let response = client.node(node, &WriteTxnMarkersRequest { markers: vec![marker] }, deadline)?;
    let topics = response.markers.iter().flat_map(|marker| &marker.topics);
    topics.flat_map(|topic| &topic.partitions).try_for_each(|partition| {
        check_cluster_response(
            format!("cannot {verb} the transaction in {id}"),
            "ALTER",
            partition.error_code,
            None,
        )
    })
}
