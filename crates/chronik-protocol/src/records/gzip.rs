//! Writes gzip, and decompresses it with the same rules as Java's `GZIPInputStream`, which Kafka's consumers use.
//!
//! Members may be concatenated. Trailing data that does not begin with a member's header is ignored. Java 17 also
//! ignores up to 18 bytes that do, but Java 25 fails there, so only a stored batch may have them.

use std::cell::Cell;
use std::io;

use flate2::{Compress, Compression, Crc, Decompress, FlushCompress, FlushDecompress, Status};

use super::BatchError;
use super::compression::Source;
use super::scratch::Scratch;

const MAGIC: [u8; 2] = [0x1f, 0x8b];
const DEFLATE: u8 = 8;
const HAS_HEADER_CHECKSUM: u8 = 2;
const HAS_EXTRA: u8 = 4;
const HAS_NAME: u8 = 8;
const HAS_COMMENT: u8 = 16;
/// A header without flags, time or operating system.
const HEADER: [u8; 10] = [0x1f, 0x8b, DEFLATE, 0, 0, 0, 0, 0, 0, 0xff];
/// The encoder's output is collected in pieces of this size.
const OUTPUT_BYTES: usize = 64 * 1024;
/// Trailing data of a stored batch is ignored up to this length, without being parsed.
const IGNORED_BYTES: usize = 18;

const CORRUPT: BatchError = BatchError::Decompression("the gzip stream is corrupt or truncated");

thread_local! {
    static CACHED_ENCODER: Cell<Option<(Compression, Compress)>> = const { Cell::new(None) };
    static CACHED_DECODER: Cell<Option<Decompress>> = const { Cell::new(None) };
}

/// Appends `input` to `out` as one member.
pub(super) fn compress(level: Compression, input: &[u8], out: &mut Vec<u8>) -> io::Result<()> {
    let cached = CACHED_ENCODER.take().filter(|(cached_level, _)| *cached_level == level);
    let mut encoder = cached.map_or_else(|| Compress::new(level, false), |(_, encoder)| encoder);
    out.extend(HEADER);
    let (mut piece, mut status) = (Scratch::new(OUTPUT_BYTES), Status::Ok);
    while status == Status::Ok {
        let consumed = usize::try_from(encoder.total_in()).map_err(io::Error::other)?;
        let before = encoder.total_out();
        status =
            encoder.compress(input.get(consumed..).unwrap_or_default(), &mut piece, FlushCompress::Finish)?;
        let written =
            usize::try_from(encoder.total_out().saturating_sub(before)).map_err(io::Error::other)?;
        out.extend_from_slice(piece.get(..written).unwrap_or_default());
    }
    if status != Status::StreamEnd {
        return Err(io::ErrorKind::WriteZero.into());
    }
    let mut checksum = Crc::new();
    checksum.update(input);
    out.extend([checksum.sum(), checksum.amount()].into_iter().flat_map(u32::to_le_bytes));
    encoder.reset();
    CACHED_ENCODER.set(Some((level, encoder)));
    Ok(())
}

/// Decompresses concatenated gzip members.
pub(super) struct GzipReader<'a> {
    source: Source,
    rest: &'a [u8],
    /// Returns to the thread's cache after the last member.
    inflater: Option<Decompress>,
    /// The CRC of the current member's output so far.
    checksum: Crc,
}

impl<'a> GzipReader<'a> {
    pub(super) fn new(input: &'a [u8], source: Source) -> Result<Self, BatchError> {
        let rest = skip_header(input).ok_or(CORRUPT)?;
        let inflater = CACHED_DECODER.take().unwrap_or_else(|| Decompress::new(false));
        Ok(Self { source, rest, inflater: Some(inflater), checksum: Crc::new() })
    }

    /// Reads into `target`. Returns 0 only at the end of the last member.
    pub(super) fn read(&mut self, target: &mut [u8]) -> Result<usize, BatchError> {
        // Each iteration produces output or consumes input, so the loop terminates.
        while let Some(inflater) = &mut self.inflater
            && !target.is_empty()
        {
            let (consumed, produced) = (inflater.total_in(), inflater.total_out());
            let status = inflater.decompress(self.rest, target, FlushDecompress::None);
            let status = status.map_err(|_| CORRUPT)?;
            let consumed =
                usize::try_from(inflater.total_in().saturating_sub(consumed)).map_err(|_| CORRUPT)?;
            let produced =
                usize::try_from(inflater.total_out().saturating_sub(produced)).map_err(|_| CORRUPT)?;
            self.rest = self.rest.get(consumed..).ok_or(CORRUPT)?;
            self.checksum.update(target.get(..produced).ok_or(CORRUPT)?);
            if status == Status::StreamEnd {
                inflater.reset(false);
                self.end_member()?;
            } else if consumed == 0 && produced == 0 {
                return Err(CORRUPT);
            }
            if produced > 0 {
                return Ok(produced);
            }
        }
        Ok(0)
    }

    fn end_member(&mut self) -> Result<(), BatchError> {
        let (&checksum, rest) = self.rest.split_first_chunk().ok_or(CORRUPT)?;
        let (&length, rest) = rest.split_first_chunk().ok_or(CORRUPT)?;
        let found = (self.checksum.sum(), self.checksum.amount());
        if (u32::from_le_bytes(checksum), u32::from_le_bytes(length)) != found {
            return Err(BatchError::Decompression("the gzip stream has a wrong checksum or length"));
        }
        match skip_header(rest).filter(|_| self.source == Source::Produced || IGNORED_BYTES < rest.len()) {
            Some(rest) => {
                self.rest = rest;
                self.checksum.reset();
            }
            None => CACHED_DECODER.set(self.inflater.take()),
        }
        Ok(())
    }
}

/// Returns the bytes after a member's header, or `None` if the header is invalid.
fn skip_header(member: &[u8]) -> Option<&[u8]> {
    let (&[magic_0, magic_1, method, flags, ..], mut rest) = member.split_first_chunk::<10>()?;
    if [magic_0, magic_1] != MAGIC || method != DEFLATE {
        return None;
    }
    if flags & HAS_EXTRA != 0 {
        let (&length, after) = rest.split_first_chunk()?;
        rest = after.get(usize::from(u16::from_le_bytes(length))..)?;
    }
    for text in [HAS_NAME, HAS_COMMENT] {
        if flags & text != 0 {
            let end = rest.iter().position(|&byte| byte == 0)?;
            rest = rest.get(end.checked_add(1)?..)?;
        }
    }
    if flags & HAS_HEADER_CHECKSUM != 0 {
        let mut checksum = Crc::new();
        checksum.update(member.get(..member.len().checked_sub(rest.len())?)?);
        let (&expected, after) = rest.split_first_chunk::<2>()?;
        let [low, high, ..] = checksum.sum().to_le_bytes();
        if [low, high] != expected {
            return None;
        }
        rest = after;
    }
    Some(rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_without_a_member_is_ignored_only_in_a_stored_batch() {
        let mut bytes = Vec::new();
        compress(Compression::fast(), b"records", &mut bytes).unwrap();
        bytes.extend(HEADER);
        for (source, end) in [(Source::Stored, Ok(0)), (Source::Produced, Err(CORRUPT))] {
            let (mut reader, mut target) = (GzipReader::new(&bytes, source).unwrap(), [0; 100]);
            assert_eq!((reader.read(&mut target), reader.read(&mut target)), (Ok(7), end));
        }
    }
}
