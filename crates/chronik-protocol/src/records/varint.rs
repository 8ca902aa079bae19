//! The zigzag varints inside records, and a bounds-checked cursor that reads them.

use super::BatchError;

/// The maximum encoded size of a 32-bit varint.
pub(super) const VARINT_BYTES_MAX: usize = 5;
/// The maximum encoded size of a 64-bit varint.
pub(super) const VARLONG_BYTES_MAX: usize = 10;

const TRUNCATED: BatchError = BatchError::Inconsistent("a record ends in the middle of a field");

/// Reads the fields of a record from the front of a slice.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cursor<'a> {
    rest: &'a [u8],
}

impl<'a> Cursor<'a> {
    pub(super) const fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns the unread bytes.
    pub(super) const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    #[inline]
    pub(super) fn byte(&mut self) -> Result<u8, BatchError> {
        let (&first, rest) = self.rest.split_first().ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(first)
    }

    /// Reads a signed 32-bit varint. Overflow is an error.
    #[inline]
    pub(super) fn varint(&mut self) -> Result<i32, BatchError> {
        // Almost every length inside a record fits one byte, and almost every record's own length fits two.
        if let [first, rest @ ..] = self.rest
            && *first < 0x80
        {
            self.rest = rest;
            return Ok(zigzag_32(u32::from(*first)));
        }
        if let [first, second, rest @ ..] = self.rest
            && *second < 0x80
        {
            self.rest = rest;
            return Ok(zigzag_32(u32::from(*first & 0x7f) | u32::from(*second) << 7));
        }
        self.long_varint()
    }

    #[cold]
    fn long_varint(&mut self) -> Result<i32, BatchError> {
        let value = self.unsigned(VARINT_BYTES_MAX)?;
        u32::try_from(value).map(zigzag_32).map_err(|_| BatchError::Inconsistent("a varint exceeds 32 bits"))
    }

    /// Reads a signed 64-bit varint. Overflow is an error.
    #[inline]
    pub(super) fn varlong(&mut self) -> Result<i64, BatchError> {
        // Most timestamp deltas are zero or small.
        if let [first, rest @ ..] = self.rest
            && *first < 0x80
        {
            self.rest = rest;
            return Ok(zigzag_64(u64::from(*first)));
        }
        if let [first, second, rest @ ..] = self.rest
            && *second < 0x80
        {
            self.rest = rest;
            return Ok(zigzag_64(u64::from(*first & 0x7f) | u64::from(*second) << 7));
        }
        self.unsigned(VARLONG_BYTES_MAX).map(zigzag_64)
    }

    fn unsigned(&mut self, bytes_max: usize) -> Result<u64, BatchError> {
        let mut value = 0_u64;
        let mut shift = 0_u32;
        for _ in 0..bytes_max {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            // Detect overflow, which the shift would silently discard.
            let placed = bits.wrapping_shl(shift);
            if placed.wrapping_shr(shift) != bits {
                return Err(BatchError::Inconsistent("a varint exceeds 64 bits"));
            }
            value |= placed;
            if byte & 0x80 == 0 {
                return Ok(value);
            }
            shift = shift.wrapping_add(7);
        }
        Err(BatchError::Inconsistent("a varint has too many bytes"))
    }

    #[inline]
    pub(super) fn bytes(&mut self, length: usize) -> Result<&'a [u8], BatchError> {
        let (taken, rest) = self.rest.split_at_checked(length).ok_or(TRUNCATED)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads length-prefixed bytes. As in Kafka's readers, any negative length means null.
    #[inline]
    pub(super) fn nullable_bytes(&mut self) -> Result<Option<&'a [u8]>, BatchError> {
        match usize::try_from(self.varint()?) {
            Ok(length) => self.bytes(length).map(Some),
            Err(_negative) => Ok(None),
        }
    }
}

const fn zigzag_32(value: u32) -> i32 {
    (value >> 1).cast_signed() ^ (value & 1).cast_signed().wrapping_neg()
}

const fn zigzag_64(value: u64) -> i64 {
    (value >> 1).cast_signed() ^ (value & 1).cast_signed().wrapping_neg()
}

/// Appends a signed varint. The encoding is the same for 32-bit and 64-bit values.
#[inline]
pub(super) fn put_varint(out: &mut impl bytes::BufMut, value: i64) {
    let mut rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
    while rest >= 0x80 {
        out.put_u8(low_byte(rest) | 0x80);
        rest >>= 7;
    }
    out.put_u8(low_byte(rest));
}

/// Returns the number of bytes that [`put_varint`] writes for `value`.
#[inline]
pub(super) const fn varint_bytes(value: i64) -> usize {
    let rest = ((value << 1) ^ (value >> 63)).cast_unsigned();
    let bits = 64_u32.saturating_sub((rest | 1).leading_zeros());
    bits.div_ceil(7) as usize
}

const fn low_byte(value: u64) -> u8 {
    (value & 0x7f) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(value: i64) {
        let mut out = Vec::new();
        put_varint(&mut out, value);
        assert_eq!(out.len(), varint_bytes(value), "{value}");
        let mut cursor = Cursor::new(&out);
        assert_eq!(cursor.varlong(), Ok(value));
        assert!(cursor.rest().is_empty());
        let as_32 = Cursor::new(&out).varint();
        assert_eq!(as_32.ok(), i32::try_from(value).ok(), "{value}");
        for cut in 0..out.len() {
            assert!(Cursor::new(&out[..cut]).varlong().is_err());
        }
    }

    #[test]
    fn integers_round_trip() {
        for shift in 0..64 {
            for near in [-2, -1, 0, 1, 2] {
                check((1_i64 << shift).wrapping_add(near));
                check((1_i64 << shift).wrapping_neg().wrapping_add(near));
            }
        }
        check(i64::MAX);
        check(i64::MIN);
    }

    #[test]
    fn overlong_and_overflowing_varints_are_errors() {
        assert!(Cursor::new(&[0x80, 0x80, 0x80, 0x80, 0x80, 0x00]).varint().is_err());
        assert!(Cursor::new(&[0xff, 0xff, 0xff, 0xff, 0x1f]).varint().is_err());
        assert_eq!(Cursor::new(&[0xff, 0xff, 0xff, 0xff, 0x0f]).varint(), Ok(i32::MIN));
        assert!(Cursor::new(&[0xff; 11]).varlong().is_err());
        let mut too_much = [0xff; 10];
        too_much[9] = 0x02;
        assert!(Cursor::new(&too_much).varlong().is_err());
        too_much[9] = 0x01;
        assert_eq!(Cursor::new(&too_much).varlong(), Ok(i64::MIN));
    }
}
