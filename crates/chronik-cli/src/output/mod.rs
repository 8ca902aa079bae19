//! Command output. Data goes to standard output; everything else goes to standard error.

mod clean;
mod hints;
mod pattern;
mod payload;
mod progress;
mod records;
mod table;
mod units;

use std::collections::BTreeSet;
use std::io::{self, BufWriter, IsTerminal as _, StdoutLock, Write};

use chronik_admin::{Finding, Level, Subject};
use serde::Serialize;
use serde_json::ser::Formatter as _;

pub(crate) use clean::clean;
pub use hints::{Hints, program_alias};
pub(crate) use pattern::Pattern;
pub(crate) use payload::{PayloadFormat, PayloadFormats};
pub(crate) use progress::Progress;
pub(crate) use records::{RecordFormat, RecordPrinter};
pub(crate) use table::Table;
pub(crate) use units::{bytes, dash, ids, partitions};

/// Buffered standard output with its terminal and color settings.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Output {
    stdout: BufWriter<Sink>,
    is_terminal: bool,
    has_color: bool,
    /// Whether the next write clears the screen first.
    begins_frame: bool,
    has_frame: bool,
}

#[derive(Debug)]
enum Sink {
    Stdout(StdoutLock<'static>),
    Memory(Vec<u8>),
}

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Stdout(stdout) => stdout.write(bytes),
            Self::Memory(memory) => memory.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Stdout(stdout) => stdout.flush(),
            Self::Memory(_) => Ok(()),
        }
    }
}

impl Output {
    /// Creates the output. If `has_color` is `None`, colors are used only on a terminal.
    pub(crate) fn new(has_color: Option<bool>) -> Self {
        let is_terminal = io::stdout().is_terminal();
        Self {
            stdout: BufWriter::new(Sink::Stdout(io::stdout().lock())),
            is_terminal,
            has_color: has_color.unwrap_or(is_terminal),
            begins_frame: false,
            has_frame: false,
        }
    }

    /// Creates an output that keeps its data for [`Self::into_captured`].
    pub(crate) fn captured() -> Self {
        let stdout = BufWriter::new(Sink::Memory(Vec::new()));
        Self { stdout, is_terminal: false, has_color: false, begins_frame: false, has_frame: false }
    }

    /// Returns the data of a [captured](Self::captured) output.
    pub(crate) fn into_captured(self) -> Vec<u8> {
        match self.stdout.into_inner() {
            Ok(Sink::Memory(memory)) => memory,
            Ok(Sink::Stdout(_)) | Err(_) => Vec::new(),
        }
    }

    /// Returns whether standard output is a terminal.
    pub(crate) const fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Returns the terminal width, or `None` if lines must not be truncated.
    pub(crate) fn width(&self) -> Option<usize> {
        if !self.is_terminal {
            return None;
        }
        let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
        Some(usize::from(size.ws_col)).filter(|width| *width > 0)
    }

    pub(crate) fn raw(&mut self, bytes: &[u8]) -> io::Result<()> {
        if std::mem::take(&mut self.begins_frame) {
            // Many terminals add the screen to the scrollback on `2J`, so later frames overwrite it instead.
            let is_first = !std::mem::replace(&mut self.has_frame, true);
            self.stdout.write_all(if is_first { b"\x1b[H\x1b[2J" } else { b"\x1b[H\x1b[J" })?;
        }
        self.stdout.write_all(bytes)
    }

    /// Writes a line, completing the commands that it suggests and escaping control characters.
    pub(crate) fn line(&mut self, text: &str) -> io::Result<()> {
        self.data_line(&hints::complete(text))
    }

    /// Writes a line that has users' text and suggests no command, escaping control characters.
    pub(crate) fn data_line(&mut self, text: &str) -> io::Result<()> {
        self.raw(clean(text).as_bytes())?;
        self.raw(b"\n")
    }

    pub(crate) fn table(&mut self, table: &Table) -> io::Result<()> {
        let text = table.render(self.width());
        self.raw(text.as_bytes())
    }

    /// Writes a JSON document on one line, with all control characters escaped.
    pub(crate) fn json(&mut self, document: &impl Serialize) -> io::Result<()> {
        document
            .serialize(&mut serde_json::Serializer::with_formatter(&mut self.stdout, clean::JsonEscapes))?;
        self.raw(b"\n")
    }

    /// Writes a line of JSON text, with all control characters escaped.
    pub(crate) fn json_line(&mut self, text: &str) -> io::Result<()> {
        clean::JsonEscapes.write_raw_fragment(&mut self.stdout, text)?;
        self.raw(b"\n")
    }

    /// Writes each finding with its severity marker and, if `with_checks` is set, the name of its check. The remedy
    /// follows on the next line.
    pub(crate) fn findings(&mut self, findings: &[Finding], with_checks: bool) -> io::Result<()> {
        for finding in findings {
            let (sign, color) = match finding.level {
                Level::Error => ("x", "31"),
                Level::Warning => ("!", "33"),
                Level::Note => ("i", "36"),
            };
            let sign =
                if self.has_color { format!("\u{1b}[{color}m{sign}\u{1b}[0m") } else { sign.to_owned() };
            let (check, indent) = if with_checks {
                (format!("{:<12}", finding.check), " ".repeat(12))
            } else {
                Default::default()
            };
            self.raw(format!("{sign} {check}").as_bytes())?;
            // Clients choose the names of groups and members, and such a sentence suggests no command.
            if matches!(finding.about, Some(Subject::Group(_))) {
                self.data_line(&finding.sentence)?;
            } else {
                self.line(&finding.sentence)?;
            }
            if let Some(advice) = &finding.advice {
                self.line(&format!("  {indent}{advice}"))?;
            }
        }
        Ok(())
    }

    /// Makes the next write clear the terminal. Deferring this keeps the old frame visible until the new one is ready.
    pub(crate) const fn begin_frame(&mut self) {
        self.begins_frame = self.is_terminal;
    }

    /// Flushes standard output, then writes a message to standard error.
    pub(crate) fn remark(&mut self, text: &str) -> io::Result<()> {
        self.flush()?;
        note(text);
        Ok(())
    }

    /// Flushes the buffer. This also clears the screen if the current frame is empty.
    pub(crate) fn flush(&mut self) -> io::Result<()> {
        self.raw(b"")?;
        self.stdout.flush()
    }
}

/// Writes each distinct warning to standard error.
pub(crate) fn warn(warnings: impl IntoIterator<Item = String>) {
    let mut seen = BTreeSet::new();
    for warning in warnings.into_iter().filter(|warning| seen.insert(warning.clone())) {
        note(&format!("warning: {warning}"));
    }
}

/// Writes a message to standard error, completing the commands that it suggests.
pub(crate) fn note(text: &str) {
    // A failure to write to standard error cannot be reported.
    drop(writeln!(io::stderr().lock(), "{}", clean(&hints::complete(text))));
}
