//! The records of `__transaction_state`, in Kafka's format: `DumpLogSegments --transaction-log-decoder` reads them, and
//! a log written by Kafka can be loaded unchanged.

use std::sync::Arc;

use bytes::Bytes;
use chronik_protocol::messages::transaction_log_value::PartitionsSchema;
use chronik_protocol::messages::{Message, TransactionLogKey, TransactionLogValue};
use chronik_protocol::wire::{DecodeError, Reader, Writer};
use chronik_types::{ProducerEpoch, ProducerId, TimestampMs};

use crate::runtime::{Producer, Record};

use super::transaction::{Partitions, Status, Transaction};

/// The version of a key.
const KEY: i16 = 0;
/// The version in which values are written. Kafka 3.8 and later read it, regardless of `transaction.version`.
const VALUE: i16 = 1;

/// Why a record of `__transaction_state` could not be read.
#[derive(Debug, thiserror::Error)]
pub enum TransactionReplayError {
    /// The key is malformed.
    #[error("reading the key of a record of __transaction_state")]
    Key(#[source] DecodeError),
    /// The value is malformed.
    #[error("reading the record of transactional id {id} in __transaction_state")]
    Value {
        /// The transactional id.
        id: String,
        /// The decoding error.
        #[source]
        source: DecodeError,
    },
    /// The transaction state is unknown.
    #[error("transactional id {id} has the unknown state {status} in __transaction_state")]
    Status {
        /// The transactional id.
        id: String,
        /// The number of the state.
        status: i8,
    },
}

/// The record of an id; `None` removes it.
pub(crate) fn record(id: &str, transaction: Option<&Transaction>) -> Record {
    let key = TransactionLogKey { transactional_id: id.to_owned() };
    Record {
        key: encode(KEY, &key),
        value: transaction.map(|transaction| encode(VALUE, &value(transaction))),
    }
}

fn value(transaction: &Transaction) -> TransactionLogValue {
    let partitions = transaction.partitions.topics().map(|(topic, partitions)| PartitionsSchema {
        topic: topic.to_string(),
        partition_ids: partitions.iter().copied().collect(),
    });
    TransactionLogValue {
        producer_id: transaction.producer.id.get(),
        previous_producer_id: transaction.previous_producer_id.get(),
        next_producer_id: transaction.next_producer_id.get(),
        producer_epoch: transaction.producer.epoch.get(),
        last_producer_epoch: transaction.last_epoch.get(),
        transaction_timeout_ms: transaction.timeout_ms,
        transaction_status: transaction.status as i8,
        transaction_partitions: (transaction.status != Status::Empty).then(|| partitions.collect()),
        transaction_last_update_timestamp_ms: transaction.updated.get(),
        transaction_start_timestamp_ms: transaction.started.get(),
        client_transaction_version: transaction.client_version,
        ..TransactionLogValue::default()
    }
}

fn encode<M: Message>(version: i16, message: &M) -> Bytes {
    let mut writer = Writer::new();
    writer.i16(version);
    message.encode(&mut writer, version).expect("every field of a record is written in its version");
    writer.into_bytes()
}

/// Decodes a record into its id and state; `None` for a tombstone.
pub(crate) fn read_record(
    record: &Record,
) -> Result<(Arc<str>, Option<Transaction>), TransactionReplayError> {
    let mut reader = Reader::new(&record.key);
    let key = reader.i16().and_then(|version| TransactionLogKey::decode(&mut reader, version));
    let id = key.map_err(TransactionReplayError::Key)?.transactional_id;
    let Some(value) = &record.value else { return Ok((id.into(), None)) };
    let mut reader = Reader::new(value);
    let value = reader.i16().and_then(|version| TransactionLogValue::decode(&mut reader, version));
    let value = match value {
        Ok(value) => value,
        Err(source) => return Err(TransactionReplayError::Value { id, source }),
    };
    let Some(status) = Status::from_number(value.transaction_status) else {
        return Err(TransactionReplayError::Status { id, status: value.transaction_status });
    };
    let mut partitions = Partitions::default();
    for topic in value.transaction_partitions.into_iter().flatten() {
        for partition in topic.partition_ids {
            partitions.insert(&topic.topic, partition);
        }
    }
    let transaction = Transaction {
        producer: Producer { id: ProducerId(value.producer_id), epoch: ProducerEpoch(value.producer_epoch) },
        previous_producer_id: ProducerId(value.previous_producer_id),
        next_producer_id: ProducerId(value.next_producer_id),
        last_epoch: ProducerEpoch(value.last_producer_epoch),
        timeout_ms: value.transaction_timeout_ms,
        status,
        partitions,
        updated: TimestampMs(value.transaction_last_update_timestamp_ms),
        started: TimestampMs(value.transaction_start_timestamp_ms),
        client_version: value.client_transaction_version,
    };
    Ok((id.into(), Some(transaction)))
}
