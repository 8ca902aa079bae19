//! Reads standard input line by line, without waiting for a full buffer.

use std::io::{BufRead, BufReader, Read};

use bytes::Bytes;

use crate::error::CliError;

/// The maximum line length. It is far above any broker's default record size limit.
const LINE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// A line reader that notifies its caller before it blocks.
#[derive(Debug)]
pub(super) struct Lines<R> {
    input: BufReader<R>,
    number: usize,
}

impl<R: Read> Lines<R> {
    pub(super) fn new(input: R) -> Self {
        const BUFFER_BYTES: usize = 256 * 1024;
        Self { input: BufReader::with_capacity(BUFFER_BYTES, input), number: 0 }
    }

    /// Returns the 1-based number of the last line read.
    pub(super) const fn number(&self) -> usize {
        self.number
    }

    /// Returns the next line without its `\n`. Calls `before_waiting` whenever the buffer is empty and a read may
    /// block.
    pub(super) fn next(
        &mut self,
        mut before_waiting: impl FnMut() -> Result<(), CliError>,
    ) -> Result<Option<Bytes>, CliError> {
        let mut line = Vec::new();
        loop {
            if self.input.buffer().is_empty() {
                before_waiting()?;
            }
            let failed = |source| CliError::File { path: "standard input".to_owned(), source };
            let chunk = self.input.fill_buf().map_err(failed)?;
            if chunk.is_empty() {
                self.number += 1;
                return Ok((!line.is_empty()).then(|| Bytes::from(line)));
            }
            let end = memchr::memchr(b'\n', chunk);
            line.extend_from_slice(chunk.get(..end.unwrap_or(chunk.len())).unwrap_or_default());
            let used = end.map_or(chunk.len(), |end| end + 1);
            self.input.consume(used);
            if end.is_some() {
                self.number += 1;
                return Ok(Some(Bytes::from(line)));
            }
            if line.len() > LINE_BYTES_MAX {
                return Err(CliError::Usage(format!(
                    "line {} exceeds the maximum length of 256 MiB",
                    self.number + 1
                )));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_returned_once_with_its_number() {
        let mut lines = Lines::new(&b"a\n\nb\r\nlast"[..]);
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
        let expected = [(1, "a"), (2, ""), (3, "b\r"), (4, "last")];
        assert_eq!(all, expected.map(|(number, line)| (number, Bytes::from(line))));
        assert_eq!(waits, 3, "at the start, before the end of the last line, and at the end of the input");
    }
}
