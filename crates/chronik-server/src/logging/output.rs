//! A bounded queue of log lines, and the thread that writes them.
//!
//! Logging never blocks. A terminal stopped with Ctrl-S, or a hung collector at the other end of a pipe, blocks only
//! the writer thread. Lines beyond [`QUEUED_BYTES_MAX`] are dropped and counted, and a notice is written in their place
//! once output resumes.

use std::collections::VecDeque;
use std::io;
use std::os::fd::AsFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use rustix::io::Errno;

use crate::os::system::small_thread;

/// The capacity of the queue: about 40,000 lines, or several minutes of a busy node. An empty queue accepts a line of
/// any length.
pub(crate) const QUEUED_BYTES_MAX: usize = 4 << 20;
/// The delay before retrying a non-blocking output that is full.
const FULL_PAUSE: Duration = Duration::from_millis(10);

/// Writes bytes to the output. It may block.
pub(crate) type Sink = Box<dyn FnMut(&[u8]) + Send>;
/// Formats the notice for a number of dropped lines.
pub(crate) type Notice = Box<dyn Fn(u64) -> String + Send>;

/// A queue of lines, and the thread that writes them.
pub(crate) struct LogOutput(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    /// Signalled when a line is queued.
    queued: Condvar,
    /// Signalled when everything queued has been written.
    written: Condvar,
    dropped_count: AtomicU64,
}

#[derive(Default)]
struct State {
    lines: VecDeque<String>,
    lines_bytes: usize,
    /// Lines dropped after the queued ones. While this is non-zero all new lines are dropped too, so that the notice
    /// marks the exact position of the gap.
    dropped_count: u64,
    is_writing: bool,
}

impl State {
    fn is_idle(&self) -> bool {
        self.lines.is_empty() && self.dropped_count == 0 && !self.is_writing
    }
}

impl LogOutput {
    /// Starts the thread. It lives as long as the process.
    pub(crate) fn start(sink: Sink, notice: Notice) -> io::Result<Self> {
        let shared = Arc::new(Shared::default());
        let of_thread = Arc::clone(&shared);
        let write = move || write_all_lines(&of_thread, sink, &notice);
        small_thread().name("log-output".to_owned()).spawn(write)?;
        Ok(Self(shared))
    }

    /// Queues a line, or drops it if the queue is full. Never waits for the output.
    pub(crate) fn write(&self, line: String) {
        let mut state = self.0.state.lock();
        let is_full = !state.lines.is_empty() && QUEUED_BYTES_MAX < state.lines_bytes + line.len();
        if is_full || 0 < state.dropped_count {
            state.dropped_count += 1;
            self.0.dropped_count.fetch_add(1, Ordering::Relaxed);
            return;
        }
        state.lines_bytes += line.len();
        state.lines.push_back(line);
        let is_first = state.lines.len() == 1;
        drop(state);
        if is_first {
            self.0.queued.notify_one();
        }
    }

    /// Waits up to `timeout` until all queued lines are written.
    pub(crate) fn flush(&self, timeout: Duration) {
        let mut state = self.0.state.lock();
        self.0.written.wait_while_for(&mut state, |state| !state.is_idle(), timeout);
    }

    /// The number of lines dropped since startup.
    pub(crate) fn dropped_count(&self) -> u64 {
        self.0.dropped_count.load(Ordering::Relaxed)
    }
}

fn write_all_lines(shared: &Shared, mut sink: Sink, notice: &Notice) {
    loop {
        let (lines, dropped_count) = {
            let mut state = shared.state.lock();
            state.is_writing = false;
            if state.is_idle() {
                shared.written.notify_all();
            }
            shared.queued.wait_while(&mut state, |state| state.is_idle());
            state.is_writing = true;
            state.lines_bytes = 0;
            (std::mem::take(&mut state.lines), std::mem::take(&mut state.dropped_count))
        };
        for line in lines {
            sink(line.as_bytes());
        }
        if 0 < dropped_count {
            sink(notice(dropped_count).as_bytes());
        }
    }
}

/// Writes to standard output or standard error. Errors are ignored, so the process keeps running if the reader has
/// exited (`chronik-server | head -1`).
pub(crate) fn write_to(output: impl AsFd, mut bytes: &[u8]) {
    drop(try_write_to(output, &mut bytes));
}

/// Writes all bytes. After an error, `bytes` are those that are not written.
pub(crate) fn try_write_to(output: impl AsFd, bytes: &mut &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        match rustix::io::write(&output, bytes) {
            Ok(written) => *bytes = bytes.get(written..).unwrap_or_default(),
            Err(Errno::INTR) => {}
            // Another process that shares the terminal or pipe may have made it non-blocking.
            Err(Errno::AGAIN) => std::thread::park_timeout(FULL_PAUSE),
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// An output that blocks until the test receives each line.
    fn blocking_output() -> (LogOutput, mpsc::Receiver<String>) {
        let (sender, reader) = mpsc::sync_channel(0);
        let sink = Box::new(move |line: &[u8]| {
            // The reader is gone at the end of a test.
            drop(sender.send(String::from_utf8(line.to_vec()).unwrap()));
        });
        let output = LogOutput::start(sink, Box::new(|count| format!("{count} dropped"))).unwrap();
        (output, reader)
    }

    #[test]
    fn blocked_output_drops_lines_and_marks_the_gap() {
        let (output, reader) = blocking_output();
        let long = |name: &str| format!("{name}{}", " ".repeat(QUEUED_BYTES_MAX / 2 - name.len()));
        let next = || reader.recv_timeout(TIMEOUT).unwrap().trim_end().to_owned();
        output.write("first".to_owned());
        while !output.0.state.lock().is_writing {
            std::thread::yield_now();
        }
        // The writer thread is blocked on the first line, and the queue holds two more.
        for name in ["a", "b", "c"] {
            output.write(long(name));
        }
        output.write("short".to_owned());
        assert_eq!(output.dropped_count(), 2, "a short line would fit, but would hide the gap");
        output.flush(Duration::from_millis(10));
        assert_eq!([next(), next(), next(), next()], ["first", "a", "b", "2 dropped"]);
        output.write("after".to_owned());
        assert_eq!(next(), "after");
        output.flush(TIMEOUT);
        assert!(output.0.state.lock().is_idle());
        assert_eq!(output.dropped_count(), 2);
    }

    #[test]
    fn empty_queue_accepts_a_line_of_any_length() {
        let (output, reader) = blocking_output();
        output.write("x".repeat(2 * QUEUED_BYTES_MAX));
        assert_eq!(reader.recv_timeout(TIMEOUT).unwrap().len(), 2 * QUEUED_BYTES_MAX);
    }
}
