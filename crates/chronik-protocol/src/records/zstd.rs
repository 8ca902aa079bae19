//! Writes and decompresses zstd frames. Each thread caches an encoder and a decoder, because creating one costs more
//! than a small batch.

use std::cell::Cell;
use std::io;

use ::zstd::zstd_safe::{CCtx, DCtx, InBuffer, OutBuffer, ResetDirective, compress_bound, get_error_name};

use super::BatchError;
use super::scratch::Scratch;

/// An encoder or decoder that has grown beyond this size, for a large frame, is not cached.
const CACHED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// The size of the input chunks that Kafka's reader (zstd-jni) reads. That reader ignores a truncated last frame if an
/// earlier frame ended within the last chunk, regardless of how much output the truncated frame produced.
const JNI_CHUNK_BYTES: usize = 131_075;

/// The base-2 logarithms of the smallest window, the largest block, and the largest window that decoders accept.
const WINDOW_LOG_MIN: u8 = 10;
const BLOCK_LOG_MAX: u8 = 17;
const WINDOW_LOG_MAX: u8 = 27;
/// The flag of a frame that ends with a checksum.
const HAS_CHECKSUM: u8 = 4;
/// The type of a block that repeats one byte.
const RLE_BLOCK: u8 = 1;

const CORRUPT: BatchError = BatchError::Decompression("the zstd frame is corrupt or truncated");

thread_local! {
    static CACHED_DECODER: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
    static CACHED_ENCODER: Cell<Option<CCtx<'static>>> = const { Cell::new(None) };
}

/// Appends `input` to `out` as one frame that declares its content size.
pub(super) fn compress(level: i32, input: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let mut encoder = CACHED_ENCODER.take().or_else(CCtx::try_create).ok_or(io::ErrorKind::OutOfMemory)?;
    let mut frame = Scratch::new(compress_bound(input.len()));
    let written =
        encoder.compress(&mut *frame, input, level).map_err(|code| io::Error::other(get_error_name(code)))?;
    out.extend_from_slice(frame.get(..written).unwrap_or_default());
    if encoder.sizeof() <= CACHED_BYTES_MAX {
        CACHED_ENCODER.set(Some(encoder));
    }
    Ok(())
}

/// Returns the frame's header with a window that just covers its blocks, if it declares a larger one and no content
/// size. The decoder would allocate the whole window, which streaming encoders choose by level: from 512 KiB to 128 MiB.
/// No match reaches beyond the content, so the decoder accepts the same frames.
fn header_with_fitting_window(frame: &[u8]) -> Option<[u8; 6]> {
    let (header, mut rest) = frame.split_first_chunk::<6>()?;
    let mut header = *header;
    let [0x28, 0xb5, 0x2f, 0xfd, 0 | HAS_CHECKSUM, window] = &mut header else { return None };
    let (mut block_count, mut is_last) = (0_usize, false);
    while !is_last {
        let (&[low, middle, high], after) = rest.split_first_chunk()?;
        let size =
            if low >> 1 & 3 == RLE_BLOCK { 1 } else { u32::from_le_bytes([low, middle, high, 0]) >> 3 };
        rest = after.get(usize::try_from(size).ok()?..)?;
        (block_count, is_last) = (block_count.saturating_add(1), low & 1 == 1);
    }
    let encode = |log: u8| log.saturating_sub(WINDOW_LOG_MIN).saturating_mul(8);
    let count_log = u8::try_from(block_count.checked_next_power_of_two()?.ilog2()).ok()?;
    let fitting = encode(BLOCK_LOG_MAX.saturating_add(count_log));
    let declared = std::mem::replace(window, fitting);
    (fitting < declared && declared <= encode(WINDOW_LOG_MAX)).then_some(header)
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
            if !self.is_in_frame
                && let Some(header) = self.input.src.get(before..).and_then(header_with_fitting_window)
            {
                decoder
                    .decompress_stream(&mut output, &mut InBuffer::around(&header))
                    .map_err(|_| CORRUPT)?;
                self.input.set_pos(before.saturating_add(header.len()));
            }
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
    use std::io::Write;

    use super::*;
    use crate::records::{Compression, compress, decompress};

    /// A frame without a content size, as the Java client and librdkafka write it.
    fn streamed(text: &[u8], window_log: u8) -> Vec<u8> {
        let mut encoder = ::zstd::stream::Encoder::new(Vec::new(), 3).unwrap();
        encoder.write_all(text).unwrap();
        encoder.flush().unwrap();
        let mut frame = encoder.finish().unwrap();
        assert_eq!(frame[4], 0);
        frame[5] = (window_log - WINDOW_LOG_MIN) * 8;
        frame
    }

    #[test]
    fn decoder_memory_follows_the_content_and_not_the_declared_window() {
        let text = b"0123456789".repeat(1_500);
        for window_log in 19..=WINDOW_LOG_MAX {
            let frames = streamed(&text, window_log).repeat(2);
            assert_eq!(decompress(Compression::Zstd, &frames, usize::MAX), Ok(text.repeat(2)));
            assert!(CACHED_DECODER.take().unwrap().sizeof() < 1_000_000, "window of 2^{window_log} bytes");
        }
        // Consumers reject a larger window.
        let frame = streamed(&text, WINDOW_LOG_MAX + 1);
        assert_eq!(decompress(Compression::Zstd, &frame, usize::MAX), Err(CORRUPT));
    }

    #[test]
    fn match_across_all_blocks_fits_the_reduced_window() {
        let ends: Vec<u8> =
            (0..1_000_u32).flat_map(|at| at.wrapping_mul(0x9e37_79b9).to_be_bytes()).collect();
        let text = [&ends[..], &vec![0; 1_000_000], &ends].concat();
        let frame = streamed(&text, WINDOW_LOG_MAX);
        assert!(frame.len() < 2 * ends.len() && header_with_fitting_window(&frame).is_some());
        assert_eq!(decompress(Compression::Zstd, &frame, usize::MAX), Ok(text));
    }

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
