//! Confluent's wire format, which puts a schema's id before the payload or into a record header.

use std::fmt;
use std::str::FromStr;

use crate::error::PayloadError;
use crate::limits::MESSAGE_DEPTH_MAX;

/// The record header with the schema id of the key.
pub const KEY_HEADER: &str = "__key_schema_id";
/// The record header with the schema id of the value.
pub const VALUE_HEADER: &str = "__value_schema_id";

/// A schema's fingerprint, which is the same in every registry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Guid(pub [u8; 16]);

impl fmt::Display for Guid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (at, byte) in self.0.iter().enumerate() {
            write!(f, "{}{byte:02x}", if matches!(at, 4 | 6 | 8 | 10) { "-" } else { "" })?;
        }
        Ok(())
    }
}

impl FromStr for Guid {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let digits = text.replace('-', "");
        let is_guid = text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
            && digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        let number = u128::from_str_radix(&digits, 16).ok().filter(|_| is_guid).ok_or(())?;
        Ok(Self(number.to_be_bytes()))
    }
}

/// How a record names its schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum SchemaId {
    /// The id within a context.
    Id(i32),
    /// The GUID.
    Guid(Guid),
}

impl fmt::Display for SchemaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Id(id) => id.fmt(f),
            Self::Guid(guid) => guid.fmt(f),
        }
    }
}

/// Why a key or value names no schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotFramed {
    /// The bytes end before the id does.
    #[error("it is too short to have a schema id")]
    TooShort,
    /// The first byte announces neither an id nor a GUID.
    #[error("it starts with the byte {0}, not with a schema id")]
    UnknownMagic(u8),
}

/// A key or value, split into its schema id and its payload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Frame<'a> {
    /// The schema that the record names.
    pub id: SchemaId,
    /// The bytes after the id, if it is in a header.
    header_rest: Option<&'a [u8]>,
    /// The key or value without the id.
    rest: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Finds the schema id. `header` is the value of the record's last [`KEY_HEADER`] or [`VALUE_HEADER`], and takes
    /// precedence.
    #[inline]
    pub fn parse(header: Option<&'a [u8]>, bytes: &'a [u8]) -> Result<Self, NotFramed> {
        let (id, rest) = match *header.unwrap_or(bytes) {
            [0, a, b, c, d, ref rest @ ..] => (SchemaId::Id(i32::from_be_bytes([a, b, c, d])), rest),
            [1, ref rest @ ..] => {
                let (guid, rest) = rest.split_first_chunk().ok_or(NotFramed::TooShort)?;
                (SchemaId::Guid(Guid(*guid)), rest)
            }
            [] | [0, ..] => return Err(NotFramed::TooShort),
            [magic, ..] => return Err(NotFramed::UnknownMagic(magic)),
        };
        Ok(match header {
            Some(_) => Self { id, header_rest: Some(rest), rest: bytes },
            None => Self { id, header_rest: None, rest },
        })
    }

    /// The size of the key or value without the id.
    pub const fn size_bytes(&self) -> usize {
        self.rest.len()
    }

    /// The payload of an Avro or JSON record.
    pub(crate) fn payload(&self) -> &'a [u8] {
        self.rest
    }

    /// The message indexes and the payload of a Protobuf record. The indexes are a path through nested definitions.
    pub(crate) fn message(&self) -> Result<(Vec<usize>, &'a [u8]), PayloadError> {
        let mut input = self.header_rest.unwrap_or(self.rest);
        let invalid = || PayloadError("the message indexes after the schema id are invalid".to_owned());
        let count = if self.header_rest == Some(&[]) { Some(0) } else { read_index(&mut input) };
        let indexes = match count.filter(|count| *count <= MESSAGE_DEPTH_MAX + 1).ok_or_else(invalid)? {
            0 => vec![0],
            count => (0..count).map(|_| read_index(&mut input)).collect::<Option<_>>().ok_or_else(invalid)?,
        };
        Ok((indexes, if self.header_rest.is_some() { self.rest } else { input }))
    }
}

/// Reads a zigzag varint that must not be negative.
fn read_index(input: &mut &[u8]) -> Option<usize> {
    let zigzag = prost::encoding::decode_varint(input).ok().filter(|zigzag| zigzag & 1 == 0)?;
    usize::try_from(zigzag >> 1).ok()
}

/// The bytes before a payload. `message_indexes` is empty except for Protobuf.
pub(crate) fn prefix(id: i32, message_indexes: &[usize]) -> Vec<u8> {
    let mut bytes = [&[0][..], &id.to_be_bytes()].concat();
    match message_indexes {
        [] => {}
        [0] => bytes.push(0),
        indexes => {
            for number in std::iter::once(&indexes.len()).chain(indexes) {
                prost::encoding::encode_varint((*number as u64) << 1, &mut bytes);
            }
        }
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_takes_precedence_and_holds_the_message_indexes() {
        let guid: Guid = "095d71cf-1255-6b9d-5e33-0ad575b3df5d".parse().unwrap();
        assert_eq!(guid.to_string(), "095d71cf-1255-6b9d-5e33-0ad575b3df5d");
        let header = [&[1][..], &guid.0, &[4, 2, 0]].concat();
        let frame = Frame::parse(Some(&header), &[0, 0, 0, 0, 7]).unwrap();
        assert_eq!(frame.id, SchemaId::Guid(guid));
        assert_eq!(frame.message().unwrap(), (vec![1, 0], &[0, 0, 0, 0, 7][..]));
    }

    #[test]
    fn a_prefix_is_read_back() {
        for indexes in [&[0][..], &[1], &[0, 200]] {
            let bytes = [prefix(258, indexes), vec![9]].concat();
            let frame = Frame::parse(None, &bytes).unwrap();
            assert_eq!(
                (frame.id, frame.message().unwrap()),
                (SchemaId::Id(258), (indexes.to_vec(), &[9][..]))
            );
        }
    }

    #[test]
    fn other_bytes_are_not_a_frame() {
        assert_eq!(Frame::parse(None, &[0, 0, 0, 1]), Err(NotFramed::TooShort));
        assert_eq!(Frame::parse(None, &[1; 16]), Err(NotFramed::TooShort));
        assert_eq!(Frame::parse(None, b"{}"), Err(NotFramed::UnknownMagic(b'{')));
        assert!(Frame::parse(None, &[0, 0, 0, 0, 1, 1]).unwrap().message().is_err());
    }
}
