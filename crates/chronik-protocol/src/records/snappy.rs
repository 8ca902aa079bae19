//! Snappy compression with the framing that Kafka's clients use.
//!
//! The Java client writes the snappy-java stream format: a 16-byte header, then length-prefixed blocks of up to 32 KiB.
//! Other clients write larger blocks, or a single raw block without a header, which snappy-java also reads.

use std::cell::RefCell;
use std::io::{self, Write};

use super::BatchError;
use super::scratch::Scratch;

/// `0x82 "SNAPPY" 0x00`. In the header it is followed by the format version and the minimum compatible version.
const MAGIC: [u8; 8] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0];
/// The prefix by which snappy-java distinguishes a concatenated stream's header from a block length.
const MAGIC_HEAD: [u8; 4] = [0x82, b'S', b'N', b'A'];
/// The minimum version that snappy-java accepts for a concatenated stream. It does not check the first stream's
/// version.
const VERSION_MIN: i32 = 1;
const HEADER: [u8; 16] = [0x82, b'S', b'N', b'A', b'P', b'P', b'Y', 0, 0, 0, 0, 1, 0, 0, 0, 1];
/// The block size that snappy-java writes.
const BLOCK_BYTES: usize = 32 * 1024;
/// A snappy element of 3 or more bytes expands to at most 64 bytes, and one of 2 bytes to at most 11. A block that
/// declares a larger expansion factor than this is corrupt, and is rejected before allocation.
const EXPANSION_MAX: usize = 64;

const CORRUPT: BatchError = BatchError::Decompression("the snappy stream is corrupt or truncated");

thread_local! {
    static ENCODER: RefCell<snap::raw::Encoder> = RefCell::new(snap::raw::Encoder::new());
}

/// Appends `input` to `out` in the stream format of snappy-java.
pub(super) fn compress(input: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let mut writer = BlockWriter::new(out)?;
    input.chunks(BLOCK_BYTES).try_for_each(|block| writer.write_block(block))
}

/// Writes the stream format of snappy-java, block by block.
pub(super) struct BlockWriter<W> {
    out: W,
    /// The input that does not fill a block yet.
    block: Vec<u8>,
}

impl<W: Write> BlockWriter<W> {
    pub(super) fn new(mut out: W) -> io::Result<Self> {
        out.write_all(&HEADER)?;
        Ok(Self { out, block: Vec::new() })
    }

    pub(super) fn write_all(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        while let Some((block, rest)) = bytes.split_at_checked(BLOCK_BYTES.saturating_sub(self.block.len())) {
            // A complete block in the input is compressed without copying.
            if self.block.is_empty() {
                self.write_block(block)?;
            } else {
                let mut buffered = std::mem::take(&mut self.block);
                buffered.extend_from_slice(block);
                self.write_block(&buffered)?;
                buffered.clear();
                self.block = buffered;
            }
            bytes = rest;
        }
        self.block.extend_from_slice(bytes);
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<W> {
        if !self.block.is_empty() {
            let block = std::mem::take(&mut self.block);
            self.write_block(&block)?;
        }
        Ok(self.out)
    }

    fn write_block(&mut self, block: &[u8]) -> io::Result<()> {
        let mut compressed = Scratch::new(snap::raw::max_compress_len(block.len()));
        let written = ENCODER.with_borrow_mut(|encoder| encoder.compress(block, &mut compressed))?;
        let length = u32::try_from(written).map_err(io::Error::other)?.to_be_bytes();
        self.out.write_all(&length)?;
        self.out.write_all(compressed.get(..written).unwrap_or_default())
    }
}

/// Reads the stream format and raw blocks, one block at a time.
pub(super) struct SnappyReader<'a> {
    rest: &'a [u8],
    framed: bool,
    block: Scratch,
    /// The number of bytes of `block` that were already returned.
    consumed: usize,
    /// The remaining output allowance for later blocks.
    bytes_left: usize,
    bytes_max: usize,
}

impl<'a> SnappyReader<'a> {
    pub(super) fn new(input: &'a [u8], bytes_max: usize) -> Self {
        let after_header = input.get(HEADER.len()..).filter(|_| input.starts_with(&MAGIC));
        Self {
            rest: after_header.unwrap_or(input),
            framed: after_header.is_some(),
            block: Scratch::new(0),
            consumed: 0,
            bytes_left: bytes_max,
            bytes_max,
        }
    }

    /// Reads into `target`. Returns 0 only at the end of the stream.
    pub(super) fn read(&mut self, target: &mut [u8]) -> Result<usize, BatchError> {
        loop {
            let ready = self.block.get(self.consumed..).unwrap_or_default();
            if !ready.is_empty() || target.is_empty() {
                let count = ready.len().min(target.len());
                let (Some(to), Some(from)) = (target.get_mut(..count), ready.get(..count)) else {
                    return Err(CORRUPT);
                };
                to.copy_from_slice(from);
                self.consumed = self.consumed.saturating_add(count);
                return Ok(count);
            }
            if self.rest.is_empty() {
                return Ok(0);
            }
            self.next_block()?;
        }
    }

    /// Every call consumes at least one input byte, so the caller's loop terminates.
    fn next_block(&mut self) -> Result<(), BatchError> {
        let compressed = if self.framed {
            // Streams may be concatenated, each with its own header.
            while self.rest.starts_with(&MAGIC_HEAD) {
                self.rest = skip_header(self.rest)?;
            }
            // Trailing bytes that are too few for a block length are ignored.
            let Some((&length, rest)) = self.rest.split_first_chunk::<4>() else {
                self.rest = &[];
                return Ok(());
            };
            let length = usize::try_from(u32::from_be_bytes(length)).map_err(|_| CORRUPT)?;
            let (block, rest) = rest.split_at_checked(length).ok_or(CORRUPT)?;
            self.rest = rest;
            block
        } else {
            std::mem::take(&mut self.rest)
        };
        let length = snap::raw::decompress_len(compressed).map_err(|_| CORRUPT)?;
        if length > compressed.len().saturating_mul(EXPANSION_MAX) {
            return Err(CORRUPT);
        }
        self.bytes_left =
            self.bytes_left.checked_sub(length).ok_or(BatchError::Inflated { bytes_max: self.bytes_max })?;
        self.block.resize(length);
        self.consumed = 0;
        let written = snap::raw::Decoder::new().decompress(compressed, &mut self.block).map_err(|_| CORRUPT);
        self.block.resize(written.unwrap_or(0));
        written.map(drop)
    }
}

/// Returns the bytes after a concatenated stream's header. If only the start of the magic matches, returns an empty
/// slice, which ends the input.
fn skip_header(stream: &[u8]) -> Result<&[u8], BatchError> {
    let (header, rest) = stream.split_at_checked(HEADER.len()).ok_or(CORRUPT)?;
    let Some(versions) = header.strip_prefix(&MAGIC) else { return Ok(&[]) };
    let &version = versions.first_chunk().ok_or(CORRUPT)?;
    if i32::from_be_bytes(version) < VERSION_MIN { Err(CORRUPT) } else { Ok(rest) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::records::{Compression, decompress};

    fn read(input: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
        decompress(Compression::Snappy, input, bytes_max)
    }

    #[test]
    fn raw_blocks_and_any_framing_are_read() {
        let text: Vec<u8> = (0..30_000_u32).flat_map(|i| (i / 7).to_be_bytes()).collect();
        let raw = snap::raw::Encoder::new().compress_vec(&text).unwrap();
        assert_eq!(read(&raw, text.len()).unwrap(), text);

        for block_bytes in [1, 13, 70_000, 200_000] {
            let mut framed = HEADER.to_vec();
            for block in text.chunks(block_bytes).take(300) {
                let block = snap::raw::Encoder::new().compress_vec(block).unwrap();
                framed.extend(u32::try_from(block.len()).unwrap().to_be_bytes());
                framed.extend(block);
            }
            let expected = &text[..text.len().min(block_bytes * 300)];
            assert_eq!(read(&framed, text.len()).unwrap(), expected);
            // Two concatenated streams.
            let twice = [framed.clone(), framed].concat();
            assert_eq!(read(&twice, 2 * text.len()).unwrap(), [expected, expected].concat());
        }
        assert_eq!(read(&HEADER, 0).unwrap(), b"");
    }

    #[test]
    fn block_size_matches_snappy_java() {
        let mut out = Vec::new();
        compress(&vec![1; BLOCK_BYTES + 1], &mut out).unwrap();
        let first = u32::from_be_bytes(*out[16..].first_chunk().unwrap());
        let first_block = &out[20..][..first as usize];
        assert_eq!(snap::raw::decompress_len(first_block).unwrap(), BLOCK_BYTES);
    }

    #[test]
    fn oversized_block_lengths_are_rejected_without_allocating() {
        // A raw block that declares 4 GiB.
        for bytes_max in [1_000, usize::MAX] {
            assert_eq!(read(&[0xff, 0xff, 0xff, 0xff, 0x0f, 0], bytes_max), Err(CORRUPT));
        }
        let mut framed = HEADER.to_vec();
        framed.extend([0xff, 0xff, 0xff, 0xff, 0]);
        assert_eq!(read(&framed, usize::MAX), Err(CORRUPT));
        // Like snappy-java, ignore an incomplete block length.
        framed.truncate(18);
        assert_eq!(read(&framed, usize::MAX), Ok(Vec::new()));
    }
}
