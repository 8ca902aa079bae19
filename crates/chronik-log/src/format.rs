//! The data formats that have changed what a log directory stores.

use std::sync::atomic::{AtomicU8, Ordering};

/// What a log directory may store. Each format includes the earlier ones, and builds that lack it cannot read it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LogFormat {
    /// Only what 0.6.0 can read.
    Initial,
    /// Checkpoints have the holes and the checksums of transaction indexes, and recovery sets aside what it drops.
    Guarantee,
    /// The journal has the end of each cleaned segment.
    KeptEnd,
    /// The journal confirms the gaps of appends, and the checkpoint the cleaner's offsets.
    Confirmation,
    /// The identity of a log directory has a checksum.
    CheckedIds,
}

/// The format in use, which never falls.
#[derive(Debug)]
pub(crate) struct CurrentFormat(AtomicU8);

impl CurrentFormat {
    pub(crate) fn new(format: LogFormat) -> Self {
        Self(AtomicU8::new(format as u8))
    }

    pub(crate) fn raise(&self, format: LogFormat) {
        self.0.fetch_max(format as u8, Ordering::Release);
    }

    pub(crate) fn includes(&self, format: LogFormat) -> bool {
        format as u8 <= self.0.load(Ordering::Acquire)
    }
}
