//! Iterates over the batches in a slice of a log.

use super::{BatchError, BatchHeader};

/// One batch, borrowed from a slice of a log.
#[derive(Clone, Copy, Debug)]
pub struct Batch<'a> {
    /// Its header. The CRC has not been checked.
    pub header: BatchHeader,
    /// The whole batch, including the header: `header.size_bytes` bytes.
    pub bytes: &'a [u8],
    /// The batch's position in the slice.
    pub position: usize,
}

/// Iterates over the batches in a log slice that starts at a batch boundary.
///
/// A partial batch at the end stops the iteration without an error, because a fetch may truncate its last batch and a
/// crash may tear the last write. [`BatchIter::position`] then returns the end of the last complete batch. An invalid
/// header yields one error and ends the iteration. Every item consumes at least a header, so the iteration always
/// terminates.
#[derive(Clone, Debug)]
pub struct BatchIter<'a> {
    bytes: &'a [u8],
    position: usize,
    failed: bool,
}

impl<'a> BatchIter<'a> {
    /// Creates an iterator at the start of `bytes`.
    pub const fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, position: 0, failed: false }
    }

    /// The position in the slice at which the last returned batch ends.
    pub const fn position(&self) -> usize {
        self.position
    }

    /// The number of bytes not yet returned. After the iteration ends, this is the size of the torn tail.
    pub fn remaining_bytes(&self) -> usize {
        self.bytes.len().saturating_sub(self.position)
    }
}

impl<'a> Iterator for BatchIter<'a> {
    type Item = Result<Batch<'a>, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let rest = self.bytes.get(self.position..)?;
        let header = match BatchHeader::parse(rest) {
            Ok(header) => header,
            Err(BatchError::Truncated { .. }) => return None,
            Err(error) => {
                self.failed = true;
                return Some(Err(error));
            }
        };
        let bytes = rest.get(..header.size_bytes)?;
        let position = self.position;
        self.position = position.saturating_add(header.size_bytes);
        Some(Ok(Batch { header, bytes, position }))
    }
}
