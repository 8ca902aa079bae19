//! Decompresses zstd frames. Each thread caches a decoder, because creating one costs more than decompressing a small
//! batch.

use std::cell::Cell;

use ::zstd::zstd_safe::{DCtx, InBuffer, OutBuffer, ResetDirective};

use super::BatchError;

/// A decoder that has grown beyond this size, for a frame with a large window, is not cached.
const CACHED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The size of the input chunks that Kafka's reader (zstd-jni) reads. That reader ignores a truncated last frame if an
/// earlier frame ended within the last chunk, regardless of how much output the truncated frame produced.
const JNI_CHUNK_BYTES: usize = 131_075;

const CORRUPT: BatchError = BatchError::Decompression("the zstd frame is corrupt or truncated");

thread_local! {
    static CACHED_DECODER: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

/// Decompresses concatenated frames until the input ends.
pub(super) struct ZstdReader<'a> {
    input: InBuffer<'a>,
    /// `None` once the reader is dropped.
    decoder: Option<DCtx<'static>>,
    is_in_frame: bool,
    /// The input position at which the last complete frame ends.
    frame_end: usize,
}

impl<'a> ZstdReader<'a> {
    pub(super) fn new(input: &'a [u8]) -> Result<Self, BatchError> {
        let decoder = CACHED_DECODER.take().or_else(DCtx::try_create);
        let decoder = decoder.ok_or(BatchError::Decompression("cannot create a zstd decoder"))?;
        Ok(Self { input: InBuffer::around(input), decoder: Some(decoder), is_in_frame: false, frame_end: 0 })
    }

    /// Reads into `target`. Returns 0 only at the end of the last frame.
    pub(super) fn read(&mut self, target: &mut [u8]) -> Result<usize, BatchError> {
        if target.is_empty() {
            return Ok(0);
        }
        let len = self.input.src.len();
        let last = len.saturating_sub(1);
        let last_chunk_start = last.saturating_sub(last % JNI_CHUNK_BYTES);
        let decoder = self.decoder.as_mut().ok_or(CORRUPT)?;
        // Each iteration produces output or consumes input, so the loop terminates.
        loop {
            if self.input.pos() == len && (!self.is_in_frame || last_chunk_start < self.frame_end) {
                return Ok(0);
            }
            let before = self.input.pos();
            let mut output = OutBuffer::around(target);
            let hint = decoder.decompress_stream(&mut output, &mut self.input).map_err(|_| CORRUPT)?;
            self.is_in_frame = hint != 0;
            if !self.is_in_frame {
                self.frame_end = self.input.pos();
            }
            let written = output.pos();
            if written > 0 {
                return Ok(written);
            }
            if self.input.pos() == before {
                return Err(CORRUPT);
            }
        }
    }
}

impl Drop for ZstdReader<'_> {
    fn drop(&mut self) {
        if let Some(mut decoder) = self.decoder.take()
            && decoder.sizeof() <= CACHED_BYTES_MAX
            && decoder.reset(ResetDirective::SessionOnly).is_ok()
        {
            CACHED_DECODER.set(Some(decoder));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{Compression, compress, decompress};

    #[test]
    fn cached_decoder_reads_concatenated_frames_after_abandoned_or_failed_reads() {
        let text: Vec<u8> = (0..300_000_u32).flat_map(|at| (at % 1_013).to_be_bytes()).collect();
        let mut frame = Vec::new();
        compress(Compression::Zstd, None, &text, &mut frame).unwrap();
        let twice = [&frame[..], &frame].concat();
        for _ in 0..3 {
            // An abandoned or failed reader leaves no state in the cached decoder.
            let mut abandoned = ZstdReader::new(&frame).unwrap();
            assert!(abandoned.read(&mut [0; 1_000]).unwrap() > 0);
            drop(abandoned);
            assert_eq!(decompress(Compression::Zstd, b"garbage garbage", 100), Err(CORRUPT));
            assert_eq!(
                decompress(Compression::Zstd, &twice, usize::MAX).unwrap(),
                [&text[..], &text].concat()
            );
        }
        assert_eq!(decompress(Compression::Zstd, b"", 100).unwrap(), b"");
        assert_eq!(decompress(Compression::Zstd, &frame[..frame.len() - 1], usize::MAX), Err(CORRUPT));
        assert_eq!(decompress(Compression::Zstd, &[&frame[..], b"more"].concat(), usize::MAX), Err(CORRUPT));
    }
}
