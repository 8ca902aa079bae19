//! Reads credential files as editors save them: with a byte order mark, with CRLF, or in UTF-16.

use std::fs::File;
use std::io::{self, Read as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::FileExt as _;
use std::path::Path;

use chronik_types::text::decode_properties;
use parking_lot::Mutex;

use crate::variables::trim;

/// How much of a file is read. A bundle of all public CA certificates has a fiftieth of it.
const FILE_BYTES_MAX: u64 = 16 << 20;

fn read_bytes(path: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(FILE_BYTES_MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn decode(bytes: &[u8]) -> io::Result<String> {
    let text =
        decode_properties(bytes).map_err(|cause| io::Error::other(format!("{cause}; save it as UTF-8")))?;
    Ok(trim(&text).to_owned())
}

/// The trimmed text of a file.
pub(crate) fn read_text(path: &str) -> io::Result<String> {
    decode(&read_bytes(path)?)
}

/// The trimmed text of a file, as a file in memory. The library takes only a path, and uses that file's bytes unchanged.
pub(crate) struct CleanCopy {
    original: String,
    file: File,
    text: Mutex<String>,
}

impl CleanCopy {
    /// `None` if the original is clean or cannot be copied. The library then reads it, and reports any error.
    pub(super) fn if_needed(original: &str) -> Option<Self> {
        // A pipe can be read only once.
        let bytes = Path::new(original).is_file().then(|| read_bytes(original))?.ok()?;
        if decode(&bytes).ok()?.as_bytes() == bytes {
            return None;
        }
        let copy = Self { original: original.to_owned(), file: memory_file()?, text: Mutex::default() };
        copy.update().and_then(|()| File::open(copy.path())).is_ok().then_some(copy)
    }

    pub(super) fn path(&self) -> String {
        format!("/proc/self/fd/{}", self.file.as_raw_fd())
    }

    /// Copies the original again, because tokens are rotated.
    pub(crate) fn update(&self) -> io::Result<()> {
        let mut copied = self.text.lock();
        let text = read_text(&self.original)?;
        if *copied != text {
            self.file.write_all_at(text.as_bytes(), 0)?;
            self.file.set_len(text.len() as u64)?;
            *copied = text;
        }
        Ok(())
    }
}

#[cfg(target_os = "linux")]
fn memory_file() -> Option<File> {
    rustix::fs::memfd_create("credentials", rustix::fs::MemfdFlags::CLOEXEC).ok().map(File::from)
}

#[cfg(not(target_os = "linux"))]
fn memory_file() -> Option<File> {
    None
}
