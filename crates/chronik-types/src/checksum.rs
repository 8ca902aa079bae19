//! CRC-32C, the checksum of Kafka's record batches and of Chronik's own files and frames.
//!
//! The library's code is compiled into its callers. It stays in the first two functions, because this crate is optimized for
//! speed in every profile.

use crc_fast::{CrcAlgorithm, Digest};

/// What precedes the checksum of a text file.
const CHECKSUM_LINE: &str = "\nchecksum=";

/// Returns the CRC-32C of `bytes`.
#[inline(never)]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// Returns the CRC-32C of some bytes whose CRC-32C is `crc`, followed by `bytes`. That of no bytes is 0.
#[expect(clippy::cast_possible_truncation, reason = "a digest returns checksums of all widths as u64")]
#[inline(never)]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, u64::from(!crc));
    digest.update(bytes);
    digest.finalize() as u32
}

/// Returns the contents of a text file, with a last line that has the checksum of the others.
pub fn with_checksum(text: &str) -> String {
    let text = text.trim_end();
    format!("{text}{CHECKSUM_LINE}{:08x}\n", crc32c(text.as_bytes()))
}

/// Returns the text of a file without the line that [`with_checksum`] has added, or `None` if it is corrupt. A file
/// without that line is returned whole.
pub fn checked_text(contents: &[u8]) -> Option<&str> {
    let whole = str::from_utf8(contents).ok()?;
    let Some((text, _)) = whole.rsplit_once(CHECKSUM_LINE) else { return Some(whole) };
    (with_checksum(text) == whole).then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_flipped_bit_changes_a_text_with_a_checksum() {
        let text = "node.id=1\ngeneration=3";
        let contents = with_checksum(text).into_bytes();
        assert_eq!([&contents, text.as_bytes()].map(checked_text), [Some(text); 2]);
        for bit in 0..8 * contents.len() {
            let mut flipped = contents.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(checked_text(&flipped).is_none_or(|found| found.starts_with(text)), "{bit}");
        }
    }

    /// The definition in RFC 3720, bit by bit.
    fn append_byte(crc: u32, byte: u8) -> u32 {
        !(0..8).fold(!crc ^ u32::from(byte), |crc, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78))
    }

    /// The library chooses its code by the length and the alignment of its input.
    #[test]
    fn every_length_and_alignment_has_the_defined_checksum() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        let data: Vec<u8> = (0..4_200_u32).map(|it| it.wrapping_mul(0x9e37_79b1).to_be_bytes()[0]).collect();
        for start in 0..65 {
            let (data, mut expected) = (&data[start..], 0);
            for (length, byte) in data.iter().enumerate() {
                assert_eq!(crc32c(&data[..length]), expected, "{length} bytes from {start}");
                let (head, tail) = data[..length].split_at(length / 3);
                assert_eq!(crc32c_append(crc32c(head), tail), expected, "{length} bytes from {start}");
                expected = append_byte(expected, *byte);
            }
        }
    }
}
