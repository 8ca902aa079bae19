//! Reads key material from a file or a setting.

use std::fmt;
use std::io::Read as _;
use std::path::PathBuf;

use chronik_security::Secret;
use zeroize::Zeroizing;

use crate::error::{Problem, StoreError};

/// The size of the largest file. A system's CA bundle has about 250 kB.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// The length of the shortest base64 private key, which is Ed25519.
const BASE64_KEY_CHARS_MIN: usize = 64;

/// Where key material comes from.
#[derive(Clone)]
pub enum Source {
    /// A file.
    File(PathBuf),
    /// The value of the setting with this name.
    Setting(String, Secret),
    /// Bytes that were read earlier, or on another machine.
    Loaded(Content),
}

/// The bytes of a [`Source`].
#[derive(Clone, PartialEq, Eq)]
pub struct Content {
    pub(crate) origin: String,
    pub(crate) bytes: Zeroizing<Vec<u8>>,
}

impl Source {
    /// The file at `path`, the value of `setting`. Fails if the value is key material, which must not reach a message.
    pub fn file(setting: &str, path: &str) -> Result<Self, StoreError> {
        if Self::is_key_material(path) {
            return Err(StoreError { origin: setting.to_owned(), problem: Problem::NotAPath });
        }
        Ok(Self::File(path.into()))
    }

    /// Whether a value is PEM text, or the base64 encoding of DER, JKS or PEM data.
    pub fn is_key_material(value: &str) -> bool {
        let is_base64 = value.len() >= BASE64_KEY_CHARS_MIN
            && ["MI", "MC", "MH", "ME", "/u3+7Q", "LS0tLS"].iter().any(|start| value.starts_with(start))
            && value.chars().all(|char| char.is_ascii_alphanumeric() || "+/= \r\n".contains(char));
        is_base64 || value.contains("--BEGIN ")
    }

    /// Reads the current content.
    pub fn read(&self) -> Result<Content, StoreError> {
        let mut content = Content { origin: self.to_string(), bytes: Zeroizing::default() };
        match self {
            Self::Setting(_, text) => content.bytes.extend(text.expose().as_bytes()),
            Self::Loaded(loaded) => return Ok(loaded.clone()),
            Self::File(path) => {
                #[expect(clippy::disallowed_methods, reason = "key stores are not in the data directory")]
                let file = std::fs::File::open(path);
                let read =
                    file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut content.bytes));
                if read.map_err(|error| content.error(Problem::Unreadable(error)))? as u64 > FILE_BYTES_MAX {
                    return Err(content.error(Problem::TooLarge(FILE_BYTES_MAX)));
                }
            }
        }
        Ok(content)
    }
}

impl Content {
    /// Wraps bytes. Errors call them `origin`.
    pub fn new(origin: &str, bytes: Vec<u8>) -> Self {
        Self { origin: origin.to_owned(), bytes: Zeroizing::new(bytes) }
    }

    /// The bytes, which may contain a private key.
    pub fn expose(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn error(&self, problem: Problem) -> StoreError {
        StoreError { origin: self.origin.clone(), problem }
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::File(path) => path.display().fmt(f),
            Self::Setting(name, _) => f.write_str(name),
            Self::Loaded(content) => f.write_str(&content.origin),
        }
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.origin)
    }
}
