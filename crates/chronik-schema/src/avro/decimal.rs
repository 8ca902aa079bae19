//! Converts between a decimal's digits and its unscaled value, a big-endian integer in two's complement.

/// The size of a value that is converted. Conversion takes quadratic time, and JSON parsers refuse much larger numbers.
pub(super) const BYTES_MAX: usize = 120;
/// The digits of the largest such value.
pub(super) const DIGITS_MAX: usize = 289;
const CHUNK: u64 = 1_000_000_000_000_000;

/// An integer, which is a decimal multiplied by ten to the power of its scale.
pub(crate) struct Unscaled {
    is_negative: bool,
    /// Without leading zeros, so zero has none.
    digits: String,
}

impl Unscaled {
    /// `None` if there are no bytes, or too many.
    pub(super) fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let is_negative = 0x80 <= *bytes.first().filter(|_| bytes.len() <= BYTES_MAX)?;
        let mut magnitude = bytes.to_vec();
        if is_negative {
            negate(&mut magnitude);
        }
        let mut digits = String::new();
        while magnitude.iter().any(|byte| *byte != 0) {
            let mut rest = 0_u64;
            for byte in &mut magnitude {
                rest = (rest << 8) | u64::from(*byte);
                *byte = (rest / CHUNK).to_le_bytes()[0];
                rest %= CHUNK;
            }
            digits.insert_str(0, &format!("{rest:015}"));
        }
        Some(Self { is_negative, digits: digits.trim_start_matches('0').to_owned() })
    }

    /// Scales a JSON number. The error completes a sentence about the number.
    pub(crate) fn parse(number: &str, scale: usize) -> Result<Self, String> {
        let too_large = || "is too large".to_owned();
        let (mantissa, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
        let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
        let all = [whole.trim_start_matches('-'), fraction].concat();
        let significant = all.trim_end_matches('0');
        let digits = significant.trim_start_matches('0');
        if digits.is_empty() {
            return Ok(Self { is_negative: false, digits: String::new() });
        }
        let exponent: isize = exponent.parse().map_err(|_| "has too large an exponent".to_owned())?;
        let zeros = (scale + all.len() - significant.len()).checked_add_signed(exponent);
        let zeros = zeros.and_then(|zeros| zeros.checked_sub(fraction.len()));
        let zeros = zeros.ok_or_else(|| format!("has more than {scale} digits after the point"))?;
        if DIGITS_MAX < zeros.saturating_add(digits.len()) {
            return Err(too_large());
        }
        Ok(Self { is_negative: whole.starts_with('-'), digits: digits.to_owned() + &"0".repeat(zeros) })
    }

    pub(super) fn precision(&self) -> usize {
        self.digits.len()
    }

    /// The decimal, with exactly `scale` digits after the point.
    pub(crate) fn to_text(&self, scale: usize) -> String {
        let digits = format!("{:0>1$}", self.digits, scale + 1);
        let (whole, fraction) = digits.split_at(digits.len() - scale);
        [if self.is_negative { "-" } else { "" }, whole, if scale == 0 { "" } else { "." }, fraction].concat()
    }

    /// The shortest encoding that has at least `size` bytes.
    pub(super) fn to_bytes(&self, size: usize) -> Vec<u8> {
        let size = size.max(1);
        let mut bytes = vec![0; size.max(self.digits.len() / 2 + 2)];
        for digit in self.digits.bytes() {
            let mut carry = digit - b'0';
            for byte in bytes.iter_mut().rev() {
                [carry, *byte] = (u16::from(*byte) * 10 + u16::from(carry)).to_be_bytes();
            }
        }
        if self.is_negative {
            negate(&mut bytes);
        }
        let padding =
            bytes.windows(2).take_while(|pair| matches!(pair, [0, 0..=0x7f] | [0xff, 0x80..=0xff])).count();
        bytes.split_off(padding.min(bytes.len() - size))
    }
}

fn negate(bytes: &mut [u8]) {
    let mut carry = true;
    for byte in bytes.iter_mut().rev() {
        (*byte, carry) = (!*byte).overflowing_add(u8::from(carry));
    }
}
