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
    [&magic[..], &version, body].iter().fold(0, |crc, part| crc32c::crc32c_append(crc, part)).to_be_bytes()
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
