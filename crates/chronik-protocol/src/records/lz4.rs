//! Writes LZ4 frames, and decompresses them with the same rules as Kafka.
//!
//! Kafka's reader (`Lz4BlockInputStream`) supports a subset of the format, and a Java consumer gets stuck permanently
//! at a batch that uses other features. Produced batches are therefore restricted to that subset:
//!
//! | Kafka checks | Kafka ignores |
//! |---|---|
//! | version, reserved bits, block size | the content size |
//! | that blocks are independent | the value of the content checksum, which must still be present if flagged |
//! | the header checksum | any data after the first frame |
//! | block checksums, if present | |
//!
//! Batches that were stored before these checks existed remain readable. They may have linked blocks, incorrect
//! checksums, or records in several frames.

use std::io;

use lz4_flex::block::DecompressError;
use twox_hash::XxHash32;

use super::BatchError;
use super::compression::Source;
use super::scratch::Scratch;

const MAGIC: [u8; 4] = 0x184d_2204_u32.to_le_bytes();
/// The maximum distance of a back-reference into earlier blocks.
const WINDOW_BYTES: usize = 64 * 1024;
/// The frame descriptor that Kafka writes: independent blocks of up to [`BLOCK_BYTES`], and the descriptor's checksum.
const DESCRIPTOR: [u8; 3] = [0x60, 0x40, 0x82];
const BLOCK_BYTES: usize = 64 * 1024;
/// Marks the length of a block that is not compressed.
const STORED: u32 = 0x8000_0000;
/// A block does not state its decompressed size, and the frame's limit may be far larger: franz-go always declares
/// 4 MiB. So a block gets this multiple of its compressed size, and that space is multiplied again until it suffices.
const GROWTH_FACTOR: usize = 8;
/// The minimum number of bytes after the literals of a non-final sequence: a match, and a final sequence with at least
/// five literals.
const AFTER_LITERALS_MIN: usize = 8;

const CORRUPT: BatchError = BatchError::Decompression("the lz4 frame is corrupt or truncated");

/// Appends `input` to `out` as one frame.
pub(super) fn compress(input: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    out.extend(MAGIC.into_iter().chain(DESCRIPTOR));
    for block in input.chunks(BLOCK_BYTES) {
        let mut compressed = Scratch::new(lz4_flex::block::get_maximum_output_size(block.len()));
        let written = lz4_flex::block::compress_into(block, &mut compressed).map_err(io::Error::other)?;
        compressed.resize(written);
        let (bytes, flag) = if written < block.len() { (&*compressed, 0) } else { (block, STORED) };
        out.extend((u32::try_from(bytes.len()).map_err(io::Error::other)? | flag).to_le_bytes());
        out.extend_from_slice(bytes);
    }
    out.extend(0_u32.to_le_bytes());
    Ok(())
}

/// Decompresses a single produced frame, or concatenated stored frames until the input ends.
pub(super) struct Lz4Reader<'a> {
    source: Source,
    rest: &'a [u8],
    /// The current frame; `None` before the first frame and after an end mark.
    frame: Option<Frame>,
    /// The back-reference window, followed by the current decompressed block.
    output: Scratch,
    consumed: usize,
}

#[derive(Clone, Copy)]
struct Frame {
    block_bytes_max: usize,
    linked_blocks: bool,
    block_checksums: bool,
    content_checksum: bool,
}

impl<'a> Lz4Reader<'a> {
    pub(super) fn new(input: &'a [u8], source: Source) -> Result<Self, BatchError> {
        // Even empty content is compressed to a frame.
        if input.is_empty() {
            return Err(CORRUPT);
        }
        Ok(Self { source, rest: input, frame: None, output: Scratch::new(0), consumed: 0 })
    }

    /// Reads into `target`. Returns 0 only at the end of the last frame.
    pub(super) fn read(&mut self, target: &mut [u8]) -> Result<usize, BatchError> {
        loop {
            let ready = self.output.get(self.consumed..).unwrap_or_default();
            if !ready.is_empty() || target.is_empty() {
                let count = ready.len().min(target.len());
                let (Some(to), Some(from)) = (target.get_mut(..count), ready.get(..count)) else {
                    return Err(CORRUPT);
                };
                to.copy_from_slice(from);
                self.consumed = self.consumed.saturating_add(count);
                return Ok(count);
            }
            match self.frame {
                None if self.rest.is_empty() => return Ok(0),
                None => self.frame = Some(self.frame_header()?),
                Some(frame) => self.next_block(frame)?,
            }
        }
    }

    fn take(&mut self, count: usize) -> Result<&'a [u8], BatchError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(CORRUPT)?;
        self.rest = rest;
        Ok(taken)
    }

    fn frame_header(&mut self) -> Result<Frame, BatchError> {
        self.output.resize(0);
        self.consumed = 0;
        if self.take(4)? != MAGIC {
            return Err(BatchError::Decompression("the lz4 frame has a wrong magic number"));
        }
        let descriptor = self.rest;
        let &[flags, block] = self.take(2)? else { return Err(CORRUPT) };
        // Require version 1, a clear reserved bit and no dictionary, since none is shared with the producer.
        if flags & 0b1100_0011 != 0b0100_0000 {
            return Err(BatchError::Decompression("the lz4 frame has an unknown version or a dictionary"));
        }
        let block_bytes_max = match block >> 4 & 7 {
            4 => 64 * 1024,
            5 => 256 * 1024,
            6 => 1024 * 1024,
            7 => 4 * 1024 * 1024,
            _ => return Err(BatchError::Decompression("the lz4 frame has an unknown block size")),
        };
        if flags & 0b1000 != 0 {
            self.take(8)?;
        }
        let descriptor = descriptor.get(..descriptor.len().saturating_sub(self.rest.len()));
        let &[checksum] = self.take(1)? else { return Err(CORRUPT) };
        let frame = Frame {
            block_bytes_max,
            linked_blocks: flags & 0b10_0000 == 0,
            block_checksums: flags & 0b1_0000 != 0,
            content_checksum: flags & 0b100 != 0,
        };
        if self.source == Source::Produced {
            if frame.linked_blocks {
                return Err(BatchError::Decompression(
                    "the lz4 frame has linked blocks, which Kafka consumers cannot read",
                ));
            }
            if block & 0b1000_1111 != 0 {
                return Err(BatchError::Decompression("the lz4 frame has reserved bits set"));
            }
            let [_, expected, ..] = XxHash32::oneshot(0, descriptor.unwrap_or_default()).to_le_bytes();
            if checksum != expected {
                return Err(BatchError::Decompression("the lz4 frame has a wrong header checksum"));
            }
        }
        Ok(frame)
    }

    /// Every call consumes at least four input bytes, so the caller's loop terminates.
    fn next_block(&mut self, frame: Frame) -> Result<(), BatchError> {
        let &length = self.take(4)?.first_chunk().ok_or(CORRUPT)?;
        let length = u32::from_le_bytes(length);
        let is_stored = length & STORED != 0;
        let length = usize::try_from(length & !STORED).map_err(|_| CORRUPT)?;
        if length == 0 {
            if frame.content_checksum {
                self.take(4)?;
            }
            self.end_frame();
            return Ok(());
        }
        if length > frame.block_bytes_max {
            return Err(CORRUPT);
        }
        let block = self.take(length)?;
        if frame.block_checksums {
            let &checksum = self.take(4)?.first_chunk().ok_or(CORRUPT)?;
            if self.source == Source::Produced && u32::from_le_bytes(checksum) != XxHash32::oneshot(0, block)
            {
                return Err(BatchError::Decompression("the lz4 frame has a block with a wrong checksum"));
            }
        }
        let window = if frame.linked_blocks { WINDOW_BYTES } else { 0 };
        // Dropping less than a window would move the whole window for each small block.
        let dropped = self.output.len().saturating_sub(window);
        if window <= dropped {
            self.output.copy_within(dropped.., 0);
            self.output.resize(window);
        }
        self.consumed = self.output.len();
        if is_stored {
            self.output.resize(self.consumed.saturating_add(length));
            self.output.get_mut(self.consumed..).ok_or(CORRUPT)?.copy_from_slice(block);
            return Ok(());
        }
        let written = self.decompress_block(block, frame.block_bytes_max);
        self.output.resize(self.consumed.saturating_add(written.unwrap_or(0)));
        let written = written?;
        if self.source == Source::Produced {
            let decoded = self.output.get(self.consumed..).unwrap_or_default();
            if may_end_early(block, decoded) && ends_early(block) {
                return Err(CORRUPT);
            }
            // Kafka's reader treats an empty block as the end of the frame.
            if written == 0 {
                self.end_frame();
            }
        }
        Ok(())
    }

    /// Decompresses a block into the output after the window, and returns its size.
    fn decompress_block(&mut self, block: &[u8], bytes_max: usize) -> Result<usize, BatchError> {
        let mut space = block.len();
        loop {
            let free = self.output.capacity().saturating_sub(self.consumed);
            space = space.saturating_mul(GROWTH_FACTOR).max(free).min(bytes_max);
            self.output.resize(self.consumed.saturating_add(space));
            let (window, target) = self.output.split_at_mut_checked(self.consumed).ok_or(CORRUPT)?;
            let written = if window.is_empty() {
                lz4_flex::block::decompress_into(block, target)
            } else {
                lz4_flex::block::decompress_into_with_dict(block, target, window)
            };
            if space == bytes_max || !matches!(written, Err(DecompressError::OutputTooSmall { .. })) {
                return written.map_err(|_| CORRUPT);
            }
        }
    }

    fn end_frame(&mut self) {
        self.frame = None;
        if self.source == Source::Produced {
            self.rest = &[];
        }
    }
}

/// Whether the block's last bytes could be a match and a final sequence with fewer than five literals. This cheap test
/// rules out most blocks before [`ends_early`] scans them. The token alone would not: the last byte of a record without
/// headers is 0, which looks like one.
fn may_end_early(block: &[u8], decoded: &[u8]) -> bool {
    let mut tokens = block.iter().rev().take(5).enumerate();
    tokens.any(|(literals, token)| {
        let before_token = block.get(..block.len().saturating_sub(literals).saturating_sub(1));
        let matched = decoded.get(..decoded.len().saturating_sub(literals)).unwrap_or_default();
        // Up to four bytes of the match's length lie between its offset and the token.
        let mut offsets = before_token.unwrap_or_default().array_windows().rev().take(5);
        usize::from(token >> 4) == literals
            && offsets.any(|offset| repeats_end(matched, u16::from_le_bytes(*offset).into()))
    })
}

/// Whether the last four bytes, which is the shortest match, also occur `distance` bytes earlier.
fn repeats_end(bytes: &[u8], distance: usize) -> bool {
    let earlier = bytes.len().checked_sub(distance).and_then(|end| bytes.get(..end)?.last_chunk::<4>());
    earlier.is_some() && earlier == bytes.last_chunk()
}

/// Whether a decodable block has a match closer to its end than the format allows. The reference LZ4 decoder rejects
/// such a block, but other decoders accept it.
fn ends_early(block: &[u8]) -> bool {
    let mut rest = block;
    loop {
        let Some((token, after)) = rest.split_first() else { return false };
        let Some(after) = length(after, token >> 4).and_then(|(literals, after)| after.get(literals..))
        else {
            return false;
        };
        if after.len() < AFTER_LITERALS_MIN {
            return !after.is_empty();
        }
        let Some((_, after)) = after.get(2..).and_then(|after| length(after, token & 15)) else {
            return false;
        };
        rest = after;
    }
}

/// Decodes a length whose first four bits are in a token, and returns it with the remaining bytes.
fn length(mut rest: &[u8], in_token: u8) -> Option<(usize, &[u8])> {
    let mut length = usize::from(in_token);
    if in_token == 15 {
        loop {
            let (&more, after) = rest.split_first()?;
            length = length.saturating_add(usize::from(more));
            rest = after;
            if more < u8::MAX {
                break;
            }
        }
    }
    Some((length, rest))
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use lz4_flex::frame::{BlockMode, BlockSize, FrameEncoder, FrameInfo};

    use super::*;
    use crate::records::{Compression, decompress};

    fn read(input: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
        decompress(Compression::Lz4, input, bytes_max)
    }

    fn frame(info: FrameInfo, text: &[u8]) -> Vec<u8> {
        let mut encoder = FrameEncoder::with_frame_info(info, Vec::new());
        encoder.write_all(text).unwrap();
        encoder.finish().unwrap()
    }

    #[test]
    fn every_kind_of_frame_is_read() {
        let text: Vec<u8> = (0..100_000_u32).flat_map(|i| (i % 3_001 * 7).to_be_bytes()).collect();
        for mode in [BlockMode::Independent, BlockMode::Linked] {
            for size in [BlockSize::Max64KB, BlockSize::Max256KB, BlockSize::Max1MB, BlockSize::Max4MB] {
                for checksums in [false, true] {
                    let info = FrameInfo::new()
                        .block_mode(mode)
                        .block_size(size)
                        .block_checksums(checksums)
                        .content_checksum(checksums)
                        .content_size(checksums.then_some(text.len() as u64));
                    let bytes = frame(info, &text);
                    assert_eq!(read(&bytes, text.len()).unwrap(), text);
                    let twice = [&bytes[..], &bytes].concat();
                    assert_eq!(read(&twice, 2 * text.len()).unwrap(), [&text[..], &text].concat());
                }
            }
        }
    }

    #[test]
    fn block_may_expand_only_to_the_declared_size() {
        for (length, fits) in [(BLOCK_BYTES + 1, false), (BLOCK_BYTES, true)] {
            let mut bytes = frame(FrameInfo::new().block_size(BlockSize::Max4MB), &vec![7; length]);
            assert_eq!(read(&bytes, usize::MAX), Ok(vec![7; length]));
            // This byte declares the block size. The descriptor's checksum is not checked in a stored frame.
            bytes[5] = DESCRIPTOR[1];
            assert_eq!(read(&bytes, usize::MAX).is_ok(), fits);
        }
    }

    #[test]
    fn match_cannot_refer_to_an_earlier_batch_in_the_reused_buffer() {
        for (distance, is_valid) in [(1, true), (0, false), (2, false)] {
            let block = [0x10, b'x', distance, 0, 0x50, 1, 2, 3, 4, 5];
            let bytes = [&MAGIC[..], &DESCRIPTOR, &[10, 0, 0, 0], &block, &[0; 4]].concat();
            assert_eq!(read(&bytes, usize::MAX).is_ok(), is_valid);
        }
    }

    #[test]
    fn no_block_that_ends_early_escapes_the_scan() {
        let (alphabet, mut early_count) = ([0, 2, 0x0f, 0x10, 0x40], 0);
        for (token, length) in [0x90, 0x9f].into_iter().flat_map(|token| (3..=7).map(move |it| (token, it))) {
            for number in 0..5_usize.pow(length) {
                let tail = (0..length).map(|digit| alphabet[number / 5_usize.pow(digit) % 5]);
                let block: Vec<u8> = [token].into_iter().chain(*b"abcdefghi").chain(tail).collect();
                let mut decoded = [0; 512];
                if let Ok(written) = lz4_flex::block::decompress_into(&block, &mut decoded) {
                    assert!(ends_early(&block) && may_end_early(&block, &decoded[..written]), "{block:?}");
                    early_count += 1;
                }
            }
        }
        assert!(500 < early_count, "{early_count}");
    }

    #[test]
    fn block_that_ends_with_a_record_without_headers_is_not_scanned() {
        let records = b"{\"id\":17,\"state\":\"paid\"}\0".repeat(30);
        assert!(!may_end_early(&lz4_flex::block::compress(&records), &records));
    }

    #[test]
    fn wrong_content_checksum_is_ignored() {
        let mut bytes = frame(FrameInfo::new().content_checksum(true), b"hello, hello, hello");
        *bytes.last_mut().unwrap() ^= 0xff;
        assert_eq!(read(&bytes, 100).unwrap(), b"hello, hello, hello");
        bytes.pop();
        assert_eq!(read(&bytes, 100), Err(CORRUPT));
    }

    #[test]
    fn oversized_block_lengths_are_rejected_without_allocating() {
        let start = [4, 0x22, 0x4d, 0x18, 0x60, 0x70, 0];
        for length in [0x7fff_ffff_u32, 0xffff_ffff, 4 * 1024 * 1024 + 1, 5] {
            let bytes = [&start[..], &length.to_le_bytes(), &[1, 2, 3, 4]].concat();
            assert_eq!(read(&bytes, usize::MAX), Err(CORRUPT));
        }
        // A block of the frame's maximum block size, and one that is a byte longer.
        for (length, fits) in [(64 * 1024, true), (64 * 1024 + 1, false)] {
            let block = vec![7; usize::try_from(length).unwrap()];
            let stored = (length | 0x8000_0000_u32).to_le_bytes();
            let bytes = [&[4, 0x22, 0x4d, 0x18, 0x60, 0x40, 0], &stored[..], &block, &[0; 4]].concat();
            assert_eq!(read(&bytes, usize::MAX), if fits { Ok(block) } else { Err(CORRUPT) });
        }
        assert_eq!(read(&[&start[..], &[0; 4]].concat(), 0), Ok(Vec::new()));
        assert!(read(&[5, 0x22, 0x4d, 0x18, 0x60, 0x70, 0, 0, 0, 0, 0], 9).is_err());
    }
}
