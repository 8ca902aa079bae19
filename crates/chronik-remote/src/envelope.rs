//! The framing of all remote formats: a magic number (4 bytes), a version (4), the CRC-32C of these and the body (4),
//! and the body, which is a Protocol Buffers message. Integers are big-endian.

use bytes::Bytes;
use prost::Message;

use crate::error::RemoteError;

/// The version that this build writes, and the newest that it reads. A field that is safe to ignore needs no new one.
const VERSION: u32 = 1;

/// Identifies the kind of body.
pub(crate) type Magic = [u8; 4];

fn checksum(magic: Magic, version: [u8; 4], body: &[u8]) -> [u8; 4] {
    [&magic[..], &version, body]
        .iter()
        .fold(0, |crc, part| chronik_types::crc32c_append(crc, part))
        .to_be_bytes()
}

pub(crate) fn seal(magic: Magic, message: &impl Message) -> Bytes {
    let (version, body) = (VERSION.to_be_bytes(), message.encode_to_vec());
    [&magic[..], &version, &checksum(magic, version, &body), &body].concat().into()
}

/// Verifies and decodes the bytes of the object `key`.
pub(crate) fn open<T: Message + Default>(magic: Magic, key: &str, bytes: &[u8]) -> Result<T, RemoteError> {
    let corrupt = |reason| RemoteError::corrupt(key, reason);
    let rest = bytes.strip_prefix(&magic).ok_or_else(|| corrupt("its magic number is wrong"))?;
    let (version, rest) = rest.split_first_chunk().ok_or_else(|| corrupt("it is truncated"))?;
    let (crc, body) = rest.split_first_chunk().ok_or_else(|| corrupt("it is truncated"))?;
    if *crc != checksum(magic, *version, body) {
        return Err(corrupt("its checksum is wrong"));
    }
    match u32::from_be_bytes(*version) {
        found if VERSION < found => Err(RemoteError::UnknownVersion { key: key.to_owned(), found }),
        _ => T::decode(body).map_err(|_| corrupt("it cannot be decoded")),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::fmt::Write;

    use super::*;

    const MAGIC: Magic = *b"TEST";

    pub(crate) fn hex(bytes: &[u8]) -> String {
        bytes.iter().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").unwrap();
            text
        })
    }

    /// Checks that every flipped bit, every truncation and an added byte are reported as corruption.
    pub(crate) fn assert_damage_is_detected<T>(
        bytes: &[u8],
        decode: impl Fn(&[u8]) -> Result<T, RemoteError>,
    ) {
        let is_corrupt = |bytes: &[u8]| matches!(decode(bytes), Err(RemoteError::Corrupt { .. }));
        assert!(decode(bytes).is_ok());
        for position in 0..bytes.len() {
            assert!(is_corrupt(&bytes[..position]), "{position} bytes");
            for bit in 0..8 {
                let mut damaged = bytes.to_vec();
                damaged[position] ^= 1 << bit;
                assert!(is_corrupt(&damaged), "bit {bit} of byte {position}");
            }
        }
        assert!(is_corrupt(&[bytes, &[0]].concat()));
    }

    fn framed(version: u32, body: &[u8]) -> Vec<u8> {
        let version = version.to_be_bytes();
        [&MAGIC[..], &version, &checksum(MAGIC, version, body), body].concat()
    }

    #[test]
    fn message_opens_only_intact_and_with_its_own_magic() {
        let sealed = seal(MAGIC, &"text".to_owned());
        assert_eq!(open::<String>(MAGIC, "key", &sealed).unwrap(), "text");
        assert!(open::<String>(*b"ELSE", "key", &sealed).is_err());
        assert_damage_is_detected(&sealed, |bytes| open::<String>(MAGIC, "key", bytes));
    }

    #[test]
    fn newer_version_is_not_reported_as_corruption() {
        let error = open::<String>(MAGIC, "key", &framed(VERSION + 1, b"")).unwrap_err();
        assert_eq!(error, RemoteError::UnknownVersion { key: "key".to_owned(), found: VERSION + 1 });
    }

    #[test]
    fn unknown_field_is_ignored_and_an_invalid_body_is_corrupt() {
        assert_eq!(open::<u32>(MAGIC, "key", &framed(VERSION, &[0x08, 5, 0x78, 1])), Ok(5));
        let error = open::<u32>(MAGIC, "key", &framed(VERSION, &[0x08])).unwrap_err();
        assert_eq!(error, RemoteError::corrupt("key", "it cannot be decoded"));
    }
}
