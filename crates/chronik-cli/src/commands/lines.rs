//! Lines of standard input, taken as they come.

use std::io::{BufRead, BufReader, Read};

use bytes::Bytes;

use crate::error::CliError;

/// The longest line. No broker takes a record of that size without being told to.
const LINE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Reads lines, and says when it has to wait for more.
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

    /// The number of the last line, from 1.
    pub(super) const fn number(&self) -> usize {
        self.number
    }

    /// The next line without its end. `before_waiting` runs whenever what has come is used up.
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
                return Err(CliError::Usage(format!("line {} is longer than any record", self.number + 1)));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_is_there_once() {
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
        let wanted = [(1, "a"), (2, ""), (3, "b\r"), (4, "last")];
        assert_eq!(all, wanted.map(|(number, line)| (number, Bytes::from(line))));
        assert_eq!(waits, 3, "at the beginning, before the end of the last line, and at the end");
    }
}
