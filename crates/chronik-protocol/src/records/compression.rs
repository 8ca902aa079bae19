//! Compresses and decompresses a batch's records in the formats that Kafka's clients use.
//!
//! Lengths declared in compressed data are never trusted. Output buffers grow only as data is produced, and every
//! reader stops at its caller's limit. A decompression bomb therefore causes an error instead of a large allocation.

use std::cell::Cell;
use std::io::{self, Read, Write};

use super::gzip::{self, GzipReader};
use super::lz4::{self, Lz4Reader};
use super::scratch::Scratch;
use super::snappy::{self, SnappyReader};
use super::zstd::{self, ZstdReader};
use super::{BatchError, Compression};

/// Data is decompressed in chunks of this size.
pub(super) const CHUNK_BYTES: usize = 16 * 1024;

thread_local! {
    static DECOMPRESSION_COUNT: Cell<u64> = const { Cell::new(0) };
}

/// The number of streams that this thread has begun to decompress, for tests of cost.
#[doc(hidden)]
pub fn decompression_count() -> u64 {
    DECOMPRESSION_COUNT.get()
}

/// The valid levels of one codec, for `compression.gzip.level` and similar settings (KIP-390).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompressionLevels {
    /// The lowest level.
    pub min: i32,
    /// The highest level.
    pub max: i32,
    /// The default level. For gzip this is −1, which is valid although it is below `min`.
    pub default: i32,
}

impl Compression {
    /// Returns this codec's levels, or `None` if it has none.
    pub const fn levels(self) -> Option<CompressionLevels> {
        match self {
            Self::None | Self::Snappy => None,
            Self::Gzip => Some(CompressionLevels { min: 1, max: 9, default: -1 }),
            Self::Lz4 => Some(CompressionLevels { min: 1, max: 17, default: 9 }),
            Self::Zstd => Some(CompressionLevels { min: -131_072, max: 22, default: 3 }),
        }
    }

    /// The name in `compression.type`.
    pub const fn name(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::Gzip => "gzip",
            Self::Snappy => "snappy",
            Self::Lz4 => "lz4",
            Self::Zstd => "zstd",
        }
    }

    /// Parses a codec name from `compression.type`. The caller handles the values `producer` and `uncompressed`.
    pub fn from_name(name: &str) -> Option<Self> {
        [Self::None, Self::Gzip, Self::Snappy, Self::Lz4, Self::Zstd]
            .into_iter()
            .find(|codec| codec.name() == name)
    }
}

impl CompressionLevels {
    /// Whether `level` is valid.
    pub const fn allows(self, level: i32) -> bool {
        (self.min <= level && level <= self.max) || level == self.default
    }
}

/// A compression error.
#[derive(Debug, thiserror::Error)]
pub enum CompressError {
    /// The codec has no such level.
    #[error("{} has no compression level {level}", codec.name())]
    Level {
        /// The codec.
        codec: Compression,
        /// The requested level.
        level: i32,
    },
    /// The codec failed.
    #[error("{} compression failed", codec.name())]
    Codec {
        /// The codec.
        codec: Compression,
        /// The codec's error.
        #[source]
        source: io::Error,
    },
}

/// Compresses `input` and appends the result to `out`.
///
/// `level` is one of [`Compression::levels`], or `None` for the default. The lz4 encoder has a single level: valid
/// levels are accepted but have no effect.
pub fn compress(
    codec: Compression,
    level: Option<i32>,
    input: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), CompressError> {
    let chosen = match (codec.levels(), level) {
        (Some(levels), None) => levels.default,
        (Some(levels), Some(level)) if levels.allows(level) => level,
        (None, None) => 0,
        (_, Some(level)) => return Err(CompressError::Level { codec, level }),
    };
    let written = match codec {
        Compression::None => {
            out.extend_from_slice(input);
            Ok(())
        }
        Compression::Gzip => gzip::compress(gzip_level(Some(chosen)), input, out),
        Compression::Snappy => snappy::compress(input, out),
        Compression::Lz4 => lz4::compress(input, out),
        Compression::Zstd => zstd::compress(chosen, input, out),
    };
    written.map_err(|source| CompressError::Codec { codec, source })
}

/// Converts a gzip level to flate2's type. −1 selects flate2's default.
pub(super) fn gzip_level(level: Option<i32>) -> flate2::Compression {
    let level = level.and_then(|level| u32::try_from(level).ok());
    level.map_or_else(flate2::Compression::default, flate2::Compression::new)
}

/// Creates an LZ4 encoder with Kafka's frame settings.
pub(super) fn lz4_encoder<W: Write>(out: W) -> lz4_flex::frame::FrameEncoder<W> {
    // Kafka's reader rejects linked blocks, and its writer uses 64 KiB blocks.
    let frame = lz4_flex::frame::FrameInfo::new()
        .block_mode(lz4_flex::frame::BlockMode::Independent)
        .block_size(lz4_flex::frame::BlockSize::Max64KB);
    lz4_flex::frame::FrameEncoder::with_frame_info(frame, out)
}

/// Decompresses all of `input`. Returns [`BatchError::Inflated`] if the output exceeds `bytes_max`.
pub fn decompress(codec: Compression, input: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    let mut stream = Inflate::stored(codec, input, bytes_max)?;
    let (mut out, mut chunk) = (Vec::new(), Scratch::new(0));
    while stream.read_chunk(&mut chunk, CHUNK_BYTES)? > 0 {
        out.extend_from_slice(&chunk);
        chunk.resize(0);
    }
    Ok(out)
}

/// A streaming decompressor with a limit on its output.
pub(super) struct Inflate<'a> {
    reader: Reader<'a>,
    /// The remaining output allowance.
    bytes_left: usize,
    bytes_max: usize,
}

/// The origin of a stream, which determines how strictly it is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// A producer sent it, so Kafka's consumers must be able to read it.
    Produced,
    /// It is already in a log.
    Stored,
}

enum Reader<'a> {
    Plain(&'a [u8]),
    Gzip(Box<GzipReader<'a>>),
    Snappy(Box<SnappyReader<'a>>),
    Lz4(Box<Lz4Reader<'a>>),
    Zstd(ZstdReader<'a>),
}

impl<'a> Inflate<'a> {
    /// Creates a decompressor for a batch that is already in a log.
    pub(super) fn stored(codec: Compression, input: &'a [u8], bytes_max: usize) -> Result<Self, BatchError> {
        Self::new(codec, input, bytes_max, Source::Stored)
    }

    /// Creates a decompressor for a batch from a producer. It accepts only streams that Kafka's consumers can read.
    pub(super) fn produced(
        codec: Compression,
        input: &'a [u8],
        bytes_max: usize,
    ) -> Result<Self, BatchError> {
        Self::new(codec, input, bytes_max, Source::Produced)
    }

    fn new(
        codec: Compression,
        input: &'a [u8],
        bytes_max: usize,
        source: Source,
    ) -> Result<Self, BatchError> {
        DECOMPRESSION_COUNT.set(DECOMPRESSION_COUNT.get().wrapping_add(1));
        let reader = match codec {
            Compression::None => Reader::Plain(input),
            Compression::Gzip => Reader::Gzip(Box::new(GzipReader::new(input, source)?)),
            Compression::Snappy => Reader::Snappy(Box::new(SnappyReader::new(input, bytes_max))),
            Compression::Lz4 => Reader::Lz4(Box::new(Lz4Reader::new(input, source)?)),
            Compression::Zstd => Reader::Zstd(ZstdReader::new(input)?),
        };
        Ok(Self { reader, bytes_left: bytes_max, bytes_max })
    }

    /// Whether Kafka's readers ignore trailing data after the last record for this codec.
    pub(super) const fn ignores_trailing_data(&self) -> bool {
        matches!(self.reader, Reader::Lz4(_))
    }

    /// Appends up to `wanted_bytes` bytes to `out` and returns the count, which is 0 only at the end of the stream.
    pub(super) fn read_chunk(&mut self, out: &mut Scratch, wanted_bytes: usize) -> Result<usize, BatchError> {
        // Request one byte more than the limit, to distinguish a stream that ends at the limit from a longer one.
        let capacity = wanted_bytes.min(self.bytes_left.saturating_add(1));
        let before = out.len();
        out.resize(before.saturating_add(capacity));
        let read = self.read(out.get_mut(before..).unwrap_or_default());
        out.resize(before.saturating_add(*read.as_ref().unwrap_or(&0)));
        read
    }

    /// Reads into `target` and returns the number of bytes, which is 0 only at the end of the stream.
    pub(super) fn read(&mut self, target: &mut [u8]) -> Result<usize, BatchError> {
        let read = match &mut self.reader {
            Reader::Plain(rest) => read_some(rest, target, "the data is unreadable"),
            Reader::Gzip(reader) => reader.read(target),
            Reader::Snappy(reader) => reader.read(target),
            Reader::Lz4(reader) => reader.read(target),
            Reader::Zstd(reader) => reader.read(target),
        };
        let read = read?;
        match self.bytes_left.checked_sub(read) {
            Some(left) => self.bytes_left = left,
            None => return Err(BatchError::Inflated { bytes_max: self.bytes_max }),
        }
        Ok(read)
    }
}

fn read_some(reader: &mut impl Read, target: &mut [u8], failure: &'static str) -> Result<usize, BatchError> {
    reader.read(target).map_err(|_| BatchError::Decompression(failure))
}

#[cfg(test)]
mod tests {
    use super::*;

    const CODECS: [Compression; 5] =
        [Compression::None, Compression::Gzip, Compression::Snappy, Compression::Lz4, Compression::Zstd];

    fn compressed(codec: Compression, level: Option<i32>, input: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        compress(codec, level, input, &mut out).unwrap();
        out
    }

    #[test]
    fn every_codec_round_trips() {
        let mut noise = Vec::new();
        let mut state = 7_u64;
        for _ in 0..100_000 {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
            noise.push(state.to_be_bytes()[0]);
        }
        let inputs: [&[u8]; 4] = [b"", b"x", &vec![b'a'; 200_000], &noise];
        for codec in CODECS {
            for input in inputs {
                let bytes = compressed(codec, None, input);
                assert_eq!(decompress(codec, &bytes, input.len()).unwrap(), input, "{codec:?}");
            }
        }
    }

    #[test]
    fn decompression_bomb_is_rejected() {
        let zeros = vec![0; 4 * 1024 * 1024];
        for codec in CODECS {
            let bytes = compressed(codec, None, &zeros);
            assert_eq!(decompress(codec, &bytes, zeros.len()).unwrap().len(), zeros.len());
            for bytes_max in [0, 1, CHUNK_BYTES, zeros.len() - 1] {
                let error = decompress(codec, &bytes, bytes_max).unwrap_err();
                assert_eq!(error, BatchError::Inflated { bytes_max }, "{codec:?}");
            }
        }
    }

    #[test]
    fn truncated_stream_is_rejected() {
        let input: Vec<u8> = (0..600_u32).flat_map(u32::to_be_bytes).collect();
        for codec in CODECS {
            if codec == Compression::None {
                continue;
            }
            let bytes = compressed(codec, None, &input);
            for cut in 1..bytes.len() {
                // A snappy stream has no total length, so truncation at a block boundary is undetectable.
                let result = decompress(codec, &bytes[..cut], input.len());
                if codec == Compression::Snappy {
                    assert!(result.is_err() || result.unwrap().len() < input.len());
                } else {
                    assert!(result.is_err(), "{codec:?} truncated at {cut} of {}", bytes.len());
                }
            }
        }
    }

    #[test]
    fn levels_match_kafka() {
        for codec in CODECS {
            let Some(levels) = codec.levels() else {
                assert!(compress(codec, Some(1), b"abc", &mut Vec::new()).is_err());
                continue;
            };
            for level in [levels.min, levels.default, levels.max] {
                let bytes = compressed(codec, Some(level), b"abcabcabcabcabcabc");
                assert_eq!(decompress(codec, &bytes, 18).unwrap(), b"abcabcabcabcabcabc");
            }
            for level in [levels.min - 1, levels.max + 1].into_iter().filter(|&level| level != levels.default)
            {
                assert!(compress(codec, Some(level), b"abc", &mut Vec::new()).is_err(), "{codec:?} {level}");
            }
        }
    }
}
