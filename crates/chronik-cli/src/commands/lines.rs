//! Reads standard input line by line, without waiting for a full buffer.
//!
//! Unless it is read verbatim, a byte order mark is removed, UTF-16 is converted to UTF-8, and lines may end in CRLF.
//! They may end in CR if the input ends in CR and has no LF. Other bytes need not be text.

use std::collections::VecDeque;
use std::io::{BufRead, BufReader, Read};

use bytes::Bytes;

use crate::error::CliError;
use crate::output::note;

/// The maximum line length. It is far above any broker's default record size limit.
pub(super) const LINE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// How the input is split and decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encoding {
    /// Nothing has been read yet.
    Unknown,
    Verbatim,
    /// UTF-8 or any other bytes.
    Bytes,
    Utf16 {
        is_little_endian: bool,
    },
}

impl Encoding {
    /// Recognizes UTF-16 by its byte order mark, or by four printable ASCII characters.
    fn detect(start: &[u8]) -> Self {
        let is_text =
            |bytes: [&u8; 4]| bytes.iter().all(|it| it.is_ascii_graphic() || it.is_ascii_whitespace());
        match start {
            [0xff, 0xfe, ..] => Self::Utf16 { is_little_endian: true },
            [0xfe, 0xff, ..] => Self::Utf16 { is_little_endian: false },
            [a, 0, b, 0, c, 0, d, 0, ..] if is_text([a, b, c, d]) => Self::Utf16 { is_little_endian: true },
            [0, a, 0, b, 0, c, 0, d, ..] if is_text([a, b, c, d]) => Self::Utf16 { is_little_endian: false },
            _ => Self::Bytes,
        }
    }

    /// Returns whether `line` ends with a complete line feed.
    fn ends_line(self, line: &[u8]) -> bool {
        let Self::Utf16 { is_little_endian } = self else { return line.ends_with(b"\n") };
        line.len().is_multiple_of(2) && line.ends_with(if is_little_endian { b"\n\0" } else { b"\0\n" })
    }
}

/// A line reader that notifies its caller before it blocks.
#[derive(Debug)]
pub(super) struct Lines<R> {
    input: BufReader<R>,
    encoding: Encoding,
    number: usize,
    /// The remaining lines of an input whose lines end in CR.
    pending: VecDeque<Bytes>,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(input: R, is_verbatim: bool) -> Self {
        const BUFFER_BYTES: usize = 256 * 1024;
        let encoding = if is_verbatim { Encoding::Verbatim } else { Encoding::Unknown };
        Self {
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            encoding,
            number: 0,
            pending: VecDeque::new(),
        }
    }

    /// Returns the 1-based number of the last line read.
    pub(super) const fn number(&self) -> usize {
        self.number
    }

    /// Returns the next line without its line ending. Calls `before_waiting` whenever the buffer is empty and a read
    /// may block.
    pub(super) fn next(
        &mut self,
        before_waiting: impl FnMut() -> Result<(), CliError>,
    ) -> Result<Option<Bytes>, CliError> {
        self.number += 1;
        if let Some(line) = self.pending.pop_front() {
            return Ok(Some(line));
        }
        let line = self.read(before_waiting)?;
        let line = self.decode(line)?;
        let is_text = self.encoding != Encoding::Verbatim;
        let mut text = &line[..];
        if is_text && self.number == 1 {
            text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
            if let Some(lines) = text.strip_suffix(b"\r") {
                self.pending = lines.split(|byte| *byte == b'\r').map(|it| line.slice_ref(it)).collect();
                return Ok(self.pending.pop_front());
            }
        }
        if text.is_empty() {
            return Ok(None);
        }
        text = text.strip_suffix(b"\n").unwrap_or(text);
        Ok(Some(line.slice_ref(text.strip_suffix(b"\r").filter(|_| is_text).unwrap_or(text))))
    }

    /// Reads up to and including the next line feed, or to the end of the input.
    fn read(
        &mut self,
        mut before_waiting: impl FnMut() -> Result<(), CliError>,
    ) -> Result<Vec<u8>, CliError> {
        let mut line = Vec::new();
        while !self.encoding.ends_line(&line) {
            if self.input.buffer().is_empty() {
                before_waiting()?;
            }
            let failed = |source| CliError::File { path: "standard input".to_owned(), source };
            let chunk = self.input.fill_buf().map_err(failed)?;
            if chunk.is_empty() {
                break;
            }
            // One byte may be half of a byte order mark.
            if self.encoding == Encoding::Unknown && line.len() + chunk.len() > 1 {
                self.encoding = Encoding::detect(&[&line, &chunk[..chunk.len().min(8)]].concat());
                if self.encoding != Encoding::Bytes {
                    note("converting the input from UTF-16 to UTF-8; use --verbatim to keep its bytes");
                }
            }
            // In UTF-16, the byte after a line feed may complete it.
            let end = if line.ends_with(b"\n") { Some(0) } else { memchr::memchr(b'\n', chunk) };
            let used = end.map_or(chunk.len(), |end| end + 1);
            line.extend_from_slice(&chunk[..used]);
            self.input.consume(used);
            if line.len() > LINE_BYTES_MAX {
                return Err(CliError::Usage(format!(
                    "line {} exceeds the maximum length of 256 MiB",
                    self.number
                )));
            }
        }
        if self.encoding == Encoding::Unknown {
            self.encoding = Encoding::Bytes;
        }
        Ok(line)
    }

    fn decode(&self, line: Vec<u8>) -> Result<Bytes, CliError> {
        let Encoding::Utf16 { is_little_endian } = self.encoding else { return Ok(line.into()) };
        let unit = if is_little_endian { u16::from_le_bytes } else { u16::from_be_bytes };
        let (pairs, rest) = line.as_chunks();
        let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
        // A NUL indicates UTF-32 or binary data.
        text.ok().filter(|text| rest.is_empty() && !text.contains('\0')).map(Bytes::from).ok_or_else(|| {
            CliError::Usage(format!(
                "the input starts like UTF-16, but line {} is not valid UTF-16; save it as UTF-8, or use --verbatim",
                self.number
            ))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: impl Read, is_verbatim: bool) -> Result<Vec<Bytes>, CliError> {
        let mut lines = Lines::new(input, is_verbatim);
        std::iter::from_fn(|| lines.next(|| Ok(())).transpose()).collect()
    }

    #[test]
    fn each_line_is_returned_once_with_its_number() {
        let mut lines = Lines::new(&b"a\n\nb\r\nlast"[..], false);
        let mut waits = 0;
        let mut all = Vec::new();
        while let Some(line) = lines
            .next(|| {
                waits += 1;
                Ok(())
            })
            .unwrap()
        {
            all.push((lines.number(), line));
        }
        let expected = [(1, "a"), (2, ""), (3, "b"), (4, "last")];
        assert_eq!(all, expected.map(|(number, line)| (number, Bytes::from(line))));
        assert_eq!(waits, 3, "at the start, before the end of the last line, and at the end of the input");
    }

    #[test]
    fn encodings_and_line_endings_give_the_same_lines_wherever_a_read_ends() {
        // U+0A0A, U+0A00 and U+0100 contain the bytes of a UTF-16 line feed.
        let expected = ["key:\u{a0a}\u{100}\u{a00}\u{100}😀", "", "gone:"];
        for ending in ["\n", "\r\n", "\r"] {
            let plain = expected.join(ending) + ending;
            for text in [format!("\u{feff}{plain}"), plain] {
                let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
                for input in [text.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                    for cut in if text.starts_with('k') { 8 } else { 1 }..input.len() {
                        let (first, second) = input.split_at(cut);
                        assert_eq!(
                            read(first.chain(second), false).unwrap(),
                            expected,
                            "{input:x?} at {cut}"
                        );
                    }
                }
            }
        }
        assert!(read("\u{feff}".as_bytes(), false).unwrap().is_empty());
    }

    #[test]
    fn binary_lines_are_kept() {
        assert_eq!(read(&b"\0\xff\ra\n"[..], false).unwrap(), [&b"\0\xff\ra"[..]]);
        assert_eq!(
            read(&b"\xff\xfea\r\n\xef\xbb\xbf\n"[..], true).unwrap(),
            [&b"\xff\xfea\r"[..], b"\xef\xbb\xbf"]
        );
        assert!(read(&b"\xff\xfea"[..], false).unwrap_err().to_string().contains("--verbatim"));
    }
}
