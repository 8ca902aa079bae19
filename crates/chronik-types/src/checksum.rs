//! CRC-32C, the checksum of Kafka's record batches and of Chronik's own files and frames.
//!
//! The library's code is compiled into its callers. It stays in these two functions, because this crate is optimized for
//! speed in every profile.

use crc_fast::{CrcAlgorithm, Digest};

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

#[cfg(test)]
mod tests {
    use super::*;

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
