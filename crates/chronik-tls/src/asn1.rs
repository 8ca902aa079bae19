//! Splits ASN.1 data into elements and keeps their exact bytes, which signatures and subject names depend on.
//!
//! The typed decoders of the `der` crate reject inputs that Java accepts: long serial numbers, `UniversalString`
//! values, OID arcs above 32 bits, and the BER encoding of some PKCS12 files.

use std::fmt::Write as _;

pub(crate) const BOOLEAN: u8 = 0x01;
pub(crate) const INTEGER: u8 = 0x02;
pub(crate) const BIT_STRING: u8 = 0x03;
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const NULL: u8 = 0x05;
pub(crate) const OID: u8 = 0x06;
pub(crate) const SEQUENCE: u8 = 0x30;
pub(crate) const SET: u8 = 0x31;
/// The tag `[0]` of a constructed element. `[n]` is `CONTEXT + n`.
pub(crate) const CONTEXT: u8 = 0xa0;

const CONSTRUCTED: u8 = 0x20;
/// The deepest nesting of BER elements with an indefinite length.
const DEPTH_MAX: usize = 16;

/// One element.
#[derive(Clone, Copy)]
pub(crate) struct Element<'a> {
    pub(crate) tag: u8,
    pub(crate) value: &'a [u8],
    /// The whole encoding, with tag and length.
    pub(crate) encoded: &'a [u8],
}

impl<'a> Element<'a> {
    pub(crate) fn children(self) -> Reader<'a> {
        Reader(self.value)
    }

    /// The bytes of an octet string, which BER may split into chunks.
    pub(crate) fn octets(self) -> Option<Vec<u8>> {
        if self.tag & CONSTRUCTED == 0 {
            return Some(self.value.to_vec());
        }
        Some(self.children().all(OCTET_STRING)?.iter().flat_map(|chunk| chunk.value).copied().collect())
    }
}

/// A list of elements. Each method returns `None` if the data is malformed or the next element has another tag.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a>(pub(crate) &'a [u8]);

impl<'a> Reader<'a> {
    pub(crate) fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn any(&mut self) -> Option<Element<'a>> {
        self.nested(0)
    }

    fn nested(&mut self, depth: usize) -> Option<Element<'a>> {
        let ([tag, length], rest) = self.0.split_first_chunk()?;
        let (value, rest) = match usize::from(*length) {
            length @ 0..0x80 => rest.split_at_checked(length)?,
            0x80 if depth < DEPTH_MAX && tag & CONSTRUCTED != 0 => {
                let mut children = Reader(rest);
                while !children.0.starts_with(&[0, 0]) {
                    children.nested(depth + 1)?;
                }
                (rest.get(..rest.len() - children.0.len())?, children.0.get(2..)?)
            }
            long @ 0x81..=0x84 => {
                let (digits, rest) = rest.split_at_checked(long - 0x80)?;
                rest.split_at_checked(digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit)))?
            }
            _ => return None,
        };
        let encoded = self.0.get(..self.0.len() - rest.len())?;
        self.0 = rest;
        Some(Element { tag: *tag, value, encoded })
    }

    /// Takes the next element only if it has this tag.
    pub(crate) fn take(&mut self, tag: u8) -> Option<Element<'a>> {
        if self.0.first() == Some(&tag) { self.any() } else { None }
    }

    /// Takes a constructed element and returns its children.
    pub(crate) fn enter(&mut self, tag: u8) -> Option<Self> {
        self.take(tag).map(Element::children)
    }

    /// Takes the remaining elements, which must all have this tag.
    pub(crate) fn all(mut self, tag: u8) -> Option<Vec<Element<'a>>> {
        let elements = std::iter::from_fn(|| self.take(tag)).collect();
        self.is_empty().then_some(elements)
    }

    pub(crate) fn integer(&mut self) -> Option<u32> {
        let digits = self.take(INTEGER)?.value;
        digits.iter().try_fold(0_u32, |sum, digit| sum.checked_mul(256)?.checked_add(u32::from(*digit)))
    }

    /// Takes an OID and returns its dotted form. Arcs have 7 bits per byte, and the first number holds two arcs.
    pub(crate) fn oid(&mut self) -> Option<String> {
        let bytes = self.take(OID)?.value;
        let mut text = String::new();
        let mut number: u128 = 0;
        for byte in bytes {
            number = number.checked_mul(128)? + u128::from(byte & 0x7f);
            if *byte >= 0x80 {
                continue;
            }
            if text.is_empty() {
                let root = (number / 40).min(2);
                write!(text, "{root}.{}", number - 40 * root).ok()?;
            } else {
                write!(text, ".{number}").ok()?;
            }
            number = 0;
        }
        (*bytes.last()? < 0x80).then_some(text)
    }
}

/// The DER encoding of an element whose value is the concatenation of `parts`.
pub(crate) fn encode(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let digits: Vec<u8> = length.to_be_bytes().into_iter().skip_while(|digit| *digit == 0).collect();
    let mut encoded = vec![tag];
    if length >= 0x80 {
        encoded.push(0x80 | digits.len().to_le_bytes()[0]);
    } else if length == 0 {
        encoded.push(0);
    }
    encoded.extend(digits);
    encoded.extend(parts.iter().copied().flatten());
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_lengths_are_read_back() {
        for length in [0, 1, 127, 128, 255, 256, 70_000] {
            let value = vec![7; length];
            assert_eq!(Reader(&encode(OCTET_STRING, &[&value])).any().unwrap().value, value);
        }
    }

    #[test]
    fn chunked_octet_strings_of_indefinite_length_are_joined() {
        let mut reader = Reader(&[0x24, 0x80, 4, 2, 0, 0, 4, 1, 9, 0, 0, 2, 1, 5]);
        assert_eq!(reader.any().unwrap().octets().unwrap(), [0, 0, 9]);
        assert_eq!(reader.integer(), Some(5));
    }

    #[test]
    fn deep_nesting_is_rejected() {
        let nested = [[SEQUENCE, 0x80].repeat(100_000), vec![0; 200_000]].concat();
        assert!(Reader(&nested).any().is_none());
    }
}
