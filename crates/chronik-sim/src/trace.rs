//! A textual record of a history's events, with a hash for comparing two runs. Tracing is usually off, because
//! formatting takes longer than the events themselves.

/// The offset basis and prime of 64-bit FNV-1a.
const BASIS: u64 = 0xcbf2_9ce4_8422_2325;
const PRIME: u64 = 0x0000_0100_0000_01b3;

/// The events of a history, in order.
#[derive(Clone, Debug)]
pub struct Trace {
    hash: u64,
    lines: Option<Vec<String>>,
}

impl Trace {
    /// Creates a trace. If `is_enabled` is false, it discards all events.
    pub fn new(is_enabled: bool) -> Self {
        Self { hash: BASIS, lines: is_enabled.then(Vec::new) }
    }

    /// Records one event.
    pub fn record(&mut self, event: std::fmt::Arguments<'_>) {
        let Some(lines) = &mut self.lines else { return };
        let line = event.to_string();
        for byte in line.bytes().chain(*b"\n") {
            self.hash = (self.hash ^ u64::from(byte)).wrapping_mul(PRIME);
        }
        lines.push(line);
    }

    /// The hash of the recorded lines. It is a constant if tracing is off.
    pub fn hash(&self) -> u64 {
        self.hash
    }

    /// The recorded lines.
    pub fn lines(&self) -> &[String] {
        self.lines.as_deref().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hash_depends_on_order_and_line_boundaries() {
        let hash = |events: &[&str]| {
            let mut trace = Trace::new(true);
            for event in events {
                trace.record(format_args!("{event}"));
            }
            assert_eq!(trace.lines(), events);
            trace.hash()
        };
        assert_eq!(hash(&["a", "b"]), hash(&["a", "b"]));
        assert_ne!(hash(&["a", "b"]), hash(&["b", "a"]));
        assert_ne!(hash(&["a", "b"]), hash(&["ab"]));
        assert_eq!(hash(&[]), BASIS);
    }
}
