//! Avro container files with at most one block, which is not compressed.

use bytes::Bytes;

use super::unreadable;
use crate::error::TableError;

const MAGIC: &[u8] = b"Obj\x01";

/// The sync marker is a checksum of the records. Otherwise, cleanup would delete a file whose name is corrupt.
fn marker(records: &[u8]) -> [u8; 16] {
    const ODD: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;
    let mix = |sum: u128, word: u128| (sum ^ word).wrapping_mul(ODD).rotate_left(61);
    let (words, rest) = records.as_chunks();
    let sum = words.iter().fold(ODD, |sum, word| mix(sum, u128::from_le_bytes(*word)));
    rest.iter().fold(sum, |sum, byte| mix(sum, u128::from(*byte))).to_le_bytes()
}

#[derive(Default)]
pub(super) struct Encoder(pub(super) Vec<u8>);

impl Encoder {
    pub(super) fn long(&mut self, value: impl TryInto<i64>) {
        let value = value.try_into().unwrap_or(i64::MAX);
        let mut rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
        while rest >= 0x80 {
            self.0.push(rest.to_le_bytes()[0] | 0x80);
            rest >>= 7;
        }
        self.0.push(rest.to_le_bytes()[0]);
    }

    pub(super) fn bytes(&mut self, value: impl AsRef<[u8]>) {
        self.long(value.as_ref().len());
        self.0.extend_from_slice(value.as_ref());
    }

    pub(super) fn optional<T>(&mut self, value: Option<T>, write: impl FnOnce(&mut Self, T)) {
        self.long(value.is_some());
        if let Some(value) = value {
            write(self, value);
        }
    }

    /// Writes an array or a map.
    pub(super) fn items<T>(&mut self, items: impl Iterator<Item = T> + Clone, write: impl Fn(&mut Self, T)) {
        let count = items.clone().count();
        if count > 0 {
            self.long(count);
        }
        items.for_each(|item| write(self, item));
        self.long(0);
    }

    /// The file of the `count` records that were written.
    pub(super) fn into_file(self, header: &[(&str, String)], count: u64) -> Bytes {
        let (mut file, marker) = (Self(MAGIC.to_vec()), marker(&self.0));
        let common = [("avro.codec", "null".to_owned()), ("format-version", "2".to_owned())];
        file.items(header.iter().chain(&common), |file, (key, value)| {
            file.bytes(key);
            file.bytes(value);
        });
        file.0.extend(marker);
        if count > 0 {
            file.long(count);
            file.bytes(self.0);
            file.0.extend(marker);
        }
        file.0.into()
    }
}

/// Each method returns `None` if the bytes are invalid.
pub(super) struct Decoder<'a>(&'a [u8]);

impl<'a> Decoder<'a> {
    pub(super) fn byte(&mut self) -> Option<u8> {
        self.0.split_off_first().copied()
    }

    pub(super) fn long<T: TryFrom<i64>>(&mut self) -> Option<T> {
        let (mut value, mut shift) = (0, 0);
        loop {
            let byte = self.byte()?;
            value |= u64::from(byte & 0x7f).checked_shl(shift)?;
            if byte < 0x80 {
                return ((value >> 1).cast_signed() ^ -(value & 1).cast_signed()).try_into().ok();
            }
            shift += 7;
        }
    }

    pub(super) fn bytes(&mut self) -> Option<&'a [u8]> {
        let length: usize = self.long()?;
        self.0.split_off(..length)
    }

    pub(super) fn text(&mut self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    /// Reads a choice of two, such as whether an optional value follows.
    pub(super) fn flag(&mut self) -> Option<bool> {
        Some(self.byte()? != 0)
    }

    /// Reads an optional value that is always written.
    pub(super) fn present(&mut self) -> Option<&mut Self> {
        self.flag()?.then_some(self)
    }

    /// Reads an array or a map.
    pub(super) fn items(&mut self, mut read: impl FnMut(&mut Self) -> Option<()>) -> Option<()> {
        loop {
            match self.long::<u64>()? {
                0 => return Some(()),
                count => (0..count).try_for_each(|_| read(self))?,
            }
        }
    }
}

/// Reads the records of a file. `read` also gets the header's `partition-spec`.
pub(super) fn parse<T>(
    name: &str,
    bytes: &[u8],
    read: impl Fn(&mut Decoder<'_>, &str) -> Option<T>,
) -> Result<Vec<T>, TableError> {
    let records = || {
        let (mut file, mut spec) = (Decoder(bytes.strip_prefix(MAGIC)?), "");
        file.items(|file| {
            if let ("partition-spec", value) = (file.text()?, file.text()?) {
                spec = value;
            }
            Some(())
        })?;
        let sum = file.0.split_off(..16)?;
        if file.0.is_empty() {
            return (sum == marker(&[])).then(Vec::new);
        }
        let (count, mut block) = (file.long::<u64>()?, Decoder(file.bytes()?));
        if sum != file.0 || sum != marker(block.0) {
            return None;
        }
        let records: Option<Vec<T>> = (0..count).map(|_| read(&mut block, spec)).collect();
        records.filter(|_| block.0.is_empty())
    };
    records().ok_or_else(|| unreadable(name, "it is corrupt, or another program has written it"))
}
