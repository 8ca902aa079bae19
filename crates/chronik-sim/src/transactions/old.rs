//! The state of a transactional id whose producer id has only a few epochs left.

use chronik_coordinator::Record;
use chronik_protocol::messages::{Message, TransactionLogKey, TransactionLogValue};
use chronik_protocol::wire::Writer;
use chronik_types::TimestampMs;

use crate::rng::Rng;

/// The highest epoch that a producer receives.
const EPOCH_MAX: i16 = i16::MAX - 1;
/// The numbers of epochs that may be left. Without `transaction.version` 2, a producer uses few.
const EPOCHS_LEFT: [i16; 6] = [0, 1, 2, 2, 3, 6];

/// The record of an idle transactional id.
pub(crate) fn old_transactional_id(
    id: &str,
    producer_id: i64,
    timeout_ms: i32,
    now: TimestampMs,
    rng: &mut Rng,
) -> Record {
    let value = TransactionLogValue {
        producer_id,
        producer_epoch: EPOCH_MAX - EPOCHS_LEFT[rng.index(EPOCHS_LEFT.len())],
        transaction_timeout_ms: timeout_ms,
        transaction_partitions: None,
        transaction_last_update_timestamp_ms: now.get(),
        transaction_start_timestamp_ms: -1,
        ..TransactionLogValue::default()
    };
    Record {
        key: encode(0, &TransactionLogKey { transactional_id: id.to_owned() }),
        value: Some(encode(1, &value)),
    }
}

fn encode(version: i16, message: &impl Message) -> bytes::Bytes {
    let mut writer = Writer::new();
    writer.i16(version);
    message.encode(&mut writer, version).expect("the version has every field that is set");
    writer.into_bytes()
}
