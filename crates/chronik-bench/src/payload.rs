//! The values of the records: a stamp that identifies and times the record, and a filler that compresses to about half.

use bytes::{Buf as _, BufMut as _};

/// The size of the stamp, and so of the smallest value.
pub const RECORD_BYTES_MIN: usize = 32;
/// The filler repeats after this many bytes, which is beyond the window of each codec at its default level.
const FILLER_BYTES: usize = 4 * 1024 * 1024;
/// The first half of each such block of the filler is zero, and the second is random.
const BLOCK_BYTES: usize = 64;

/// When a record was due, and when its producer accepted it, in microseconds since the start of the run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Times {
    pub(crate) scheduled_us: u64,
    pub(crate) sent_us: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Stamp {
    pub(crate) producer: u32,
    /// The number of earlier records of this producer in the partition.
    pub(crate) number: u64,
    pub(crate) times: Times,
}

/// What a consumer has read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    Intact(Stamp),
    /// It has this run's id, but not the bytes that were written.
    Corrupt,
    /// Another application or run has written it.
    Foreign,
}

/// Writes and checks the values of one run.
#[derive(Debug)]
pub(crate) struct Payloads {
    run_id: u32,
    /// The size of a value without its stamp.
    rest_bytes: usize,
    filler: Vec<u8>,
}

impl Payloads {
    pub(crate) fn new(record_bytes: usize) -> Result<Self, getrandom::Error> {
        let rest_bytes = record_bytes.saturating_sub(RECORD_BYTES_MIN);
        let mut filler = vec![0; FILLER_BYTES + rest_bytes];
        getrandom::fill(&mut filler)?;
        for block in filler.as_chunks_mut::<BLOCK_BYTES>().0 {
            block[..BLOCK_BYTES / 2].fill(0);
        }
        Ok(Self { run_id: getrandom::u32()?, rest_bytes, filler })
    }

    /// Replaces the content of `value`.
    pub(crate) fn write(&self, stamp: Stamp, value: &mut Vec<u8>) {
        value.clear();
        value.put_u32(self.run_id);
        value.put_u32(stamp.producer);
        value.put_u64(stamp.number);
        value.put_u64(stamp.times.scheduled_us);
        value.put_u64(stamp.times.sent_us);
        value.put_slice(self.filler_of(stamp.number));
    }

    pub(crate) fn read(&self, mut value: &[u8]) -> Value {
        if value.len() < RECORD_BYTES_MIN || value.get_u32() != self.run_id {
            return Value::Foreign;
        }
        let (producer, number) = (value.get_u32(), value.get_u64());
        let times = Times { scheduled_us: value.get_u64(), sent_us: value.get_u64() };
        if value == self.filler_of(number) {
            Value::Intact(Stamp { producer, number, times })
        } else {
            Value::Corrupt
        }
    }

    fn filler_of(&self, number: u64) -> &[u8] {
        let start = number.wrapping_mul(self.rest_bytes as u64) % FILLER_BYTES as u64;
        &self.filler[usize::try_from(start).unwrap_or(0)..][..self.rest_bytes]
    }
}

#[cfg(test)]
mod tests {
    use chronik_protocol::records::{Compression, compress};

    use super::*;

    fn stamp(number: u64) -> Stamp {
        Stamp { producer: 3, number, times: Times { scheduled_us: 5, sent_us: 8 } }
    }

    #[test]
    fn changed_truncated_and_foreign_values_are_told_from_intact_ones() {
        let (payloads, mut value) = (Payloads::new(100).unwrap(), Vec::new());
        payloads.write(stamp(u64::MAX), &mut value);
        assert_eq!((value.len(), payloads.read(&value)), (100, Value::Intact(stamp(u64::MAX))));
        assert_eq!(payloads.read(&value[..99]), Value::Corrupt);
        assert_eq!(payloads.read(&value[..10]), Value::Foreign);
        value[99] ^= 1;
        assert_eq!(payloads.read(&value), Value::Corrupt);
        value[0] ^= 1;
        assert_eq!(payloads.read(&value), Value::Foreign);
    }

    #[test]
    fn a_batch_of_values_compresses_to_about_half() {
        let (payloads, mut value, mut batch) = (Payloads::new(1024).unwrap(), Vec::new(), Vec::new());
        for number in 0..1_000 {
            payloads.write(stamp(number), &mut value);
            batch.extend_from_slice(&value);
        }
        for codec in [Compression::Lz4, Compression::Zstd] {
            let mut compressed = Vec::new();
            compress(codec, None, &batch, &mut compressed).unwrap();
            assert!(
                (45..65).contains(&(compressed.len() * 100 / batch.len())),
                "{codec:?}: {}",
                compressed.len()
            );
        }
    }
}
