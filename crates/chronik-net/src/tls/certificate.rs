//! What certificates say beside what TLS itself looks at: whose they are, as Java writes it, and until when they are valid.
//!
//! The signatures of a client's certificate have been checked when its subject is read. So this only walks over DER: elements of
//! a tag, a length and a content, one in the other.

use std::fmt::Write as _;

/// The types of elements that are looked at.
mod tag {
    pub(super) const OID: u8 = 0x06;
    pub(super) const UTF8_STRING: u8 = 0x0c;
    pub(super) const PRINTABLE_STRING: u8 = 0x13;
    pub(super) const T61_STRING: u8 = 0x14;
    pub(super) const IA5_STRING: u8 = 0x16;
    pub(super) const UTC_TIME: u8 = 0x17;
    pub(super) const GENERALIZED_TIME: u8 = 0x18;
    pub(super) const GENERAL_STRING: u8 = 0x1b;
    pub(super) const BMP_STRING: u8 = 0x1e;
    pub(super) const SEQUENCE: u8 = 0x30;
    pub(super) const SET: u8 = 0x31;
    pub(super) const VERSION: u8 = 0xa0;
}

/// The attributes that RFC 2253 has names for, by the content of their ids. Java writes all others as numbers.
const NAMES: [(&[u8], &str); 9] = [
    (&[0x55, 4, 3], "CN"),
    (&[0x55, 4, 6], "C"),
    (&[0x55, 4, 7], "L"),
    (&[0x55, 4, 8], "ST"),
    (&[0x55, 4, 10], "O"),
    (&[0x55, 4, 11], "OU"),
    (&[0x55, 4, 9], "STREET"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25], "DC"),
    (&[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 1], "UID"),
];

/// What stands after a backslash.
const ESCAPED: &str = ",=+<>#;\"\\";

/// Seconds of a day.
const DAY_S: i64 = 86_400;

/// What is read of a certificate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// Whose it is, as Java's `X500Principal.getName()` writes it: `CN=alice,OU=eng,C=US`.
    pub(crate) subject: String,
    /// The last second in which it is valid, since 1970.
    pub(crate) not_after_s: i64,
}

impl Certificate {
    /// Reads a certificate in DER; `None` where it is none.
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        let mut certificate = content(&mut &*der, tag::SEQUENCE)?;
        let mut fields = content(&mut certificate, tag::SEQUENCE)?;
        if fields.first() == Some(&tag::VERSION) {
            Element::take(&mut fields)?;
        }
        let (_serial, _algorithm, _issuer) =
            (Element::take(&mut fields)?, Element::take(&mut fields)?, Element::take(&mut fields)?);
        let mut validity = content(&mut fields, tag::SEQUENCE)?;
        Element::take(&mut validity)?;
        let not_after_s = seconds(&Element::take(&mut validity)?)?;
        Some(Self { subject: name(content(&mut fields, tag::SEQUENCE)?)?, not_after_s })
    }
}

/// One element.
struct Element<'a> {
    tag: u8,
    content: &'a [u8],
    /// The element with its tag and length.
    whole: &'a [u8],
}

impl<'a> Element<'a> {
    fn take(input: &mut &'a [u8]) -> Option<Self> {
        let all = *input;
        let (tag, rest) = all.split_first()?;
        let (first, mut rest) = rest.split_first()?;
        let len_bytes = if *first < 0x80 {
            usize::from(*first)
        } else {
            let digit_count = usize::from(*first & 0x7f);
            // A longer one is no certificate's.
            if !(1..=4).contains(&digit_count) {
                return None;
            }
            let (digits, after) = rest.split_at_checked(digit_count)?;
            rest = after;
            digits.iter().fold(0, |len_bytes, digit| (len_bytes << 8) | usize::from(*digit))
        };
        let (content, after) = rest.split_at_checked(len_bytes)?;
        *input = after;
        Some(Self { tag: *tag, content, whole: all.get(..all.len() - after.len())? })
    }
}

/// The content of the next element, which has to be of this type.
fn content<'a>(input: &mut &'a [u8], tag: u8) -> Option<&'a [u8]> {
    Element::take(input).filter(|element| element.tag == tag).map(|element| element.content)
}

/// A name as RFC 2253 writes it, the last part first.
fn name(mut parts: &[u8]) -> Option<String> {
    let mut texts = Vec::new();
    while !parts.is_empty() {
        let mut attributes = content(&mut parts, tag::SET)?;
        let mut text = String::new();
        while !attributes.is_empty() {
            let mut attribute = content(&mut attributes, tag::SEQUENCE)?;
            let id = content(&mut attribute, tag::OID)?;
            let value = Element::take(&mut attribute)?;
            if !text.is_empty() {
                text.push('+');
            }
            write_attribute(&mut text, id, &value)?;
        }
        texts.push(text);
    }
    texts.reverse();
    Some(texts.join(","))
}

fn write_attribute(text: &mut String, id: &[u8], value: &Element<'_>) -> Option<()> {
    let known = NAMES.iter().find(|(known, _)| *known == id);
    let is_text = matches!(
        value.tag,
        tag::UTF8_STRING
            | tag::PRINTABLE_STRING
            | tag::T61_STRING
            | tag::IA5_STRING
            | tag::GENERAL_STRING
            | tag::BMP_STRING
    );
    match known {
        Some((_, name)) => text.push_str(name),
        None => write_id(text, id)?,
    }
    text.push('=');
    if known.is_none() || !is_text {
        text.push('#');
        return value.whole.iter().try_for_each(|byte| write!(text, "{byte:02x}").ok());
    }
    // Java takes every kind of text for UTF-8.
    let plain = String::from_utf8_lossy(value.content);
    let is_blank = |char: char| matches!(char, ' ' | '\r');
    let inner = plain.trim_matches(is_blank);
    let lead = plain.len() - plain.trim_start_matches(is_blank).len();
    for (at, char) in plain.char_indices() {
        let is_at_an_end = at < lead || lead + inner.len() <= at;
        if char == '\0' {
            text.push_str("\\00");
            continue;
        }
        if ESCAPED.contains(char) || is_at_an_end {
            text.push('\\');
        }
        text.push(char);
    }
    Some(())
}

/// An id as numbers with dots between them: the first byte holds two of them, and each further number has 7 bits in a byte.
fn write_id(text: &mut String, id: &[u8]) -> Option<()> {
    let mut number: u64 = 0;
    let mut is_first = true;
    for byte in id {
        number = number.checked_mul(128)? + u64::from(byte & 0x7f);
        if 0x80 <= *byte {
            continue;
        }
        if is_first {
            let root = (number / 40).min(2);
            write!(text, "{root}.{}", number - 40 * root).ok()?;
        } else {
            write!(text, ".{number}").ok()?;
        }
        (number, is_first) = (0, false);
    }
    (!is_first).then_some(())
}

/// A time as seconds since 1970.
fn seconds(time: &Element<'_>) -> Option<i64> {
    let digits = time.content.strip_suffix(b"Z")?;
    if !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    let number = |range: std::ops::Range<usize>| {
        digits.get(range).map(|digits| digits.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0')))
    };
    let (year, rest) = match time.tag {
        // Two digits stand for 1950 to 2049.
        tag::UTC_TIME => (number(0..2).map(|year| if year < 50 { 2_000 + year } else { 1_900 + year })?, 2),
        tag::GENERALIZED_TIME => (number(0..4)?, 4),
        _ => return None,
    };
    let part = |index: usize| number(rest + 2 * index..rest + 2 * index + 2);
    let (month, day) = (part(0)?, part(1)?);
    if !(1..=12).contains(&month) {
        return None;
    }
    // Years begin in March here, so that a leap day is a year's last: 153 days are five months, of which three have 31.
    let (year, month) = if month < 3 { (year - 1, month + 9) } else { (year, month - 3) };
    let leap_days = year / 4 - year / 100 + year / 400;
    let days = 365 * year + leap_days + (153 * month + 2) / 5 + day - 1 - DAYS_TO_1970;
    Some(days * DAY_S + part(2)? * 3_600 + part(3)? * 60 + part(4)?)
}

/// Days from the first of March of the year 0 to the first of January 1970.
const DAYS_TO_1970: i64 = 719_468;

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn bytes(hex: &str) -> Vec<u8> {
        let digits: Vec<char> = hex.chars().collect();
        digits
            .chunks(2)
            .map(|pair| u8::from_str_radix(&pair.iter().collect::<String>(), 16).expect("hexadecimal"))
            .collect()
    }

    fn subject(hex: &str) -> Option<String> {
        name(content(&mut bytes(hex).as_slice(), tag::SEQUENCE)?)
    }

    /// Names that OpenSSL has made, and what Java 17 prints of them.
    #[test]
    fn names_are_written_as_java_writes_them() {
        for (hex, expected) in [
            (
                "3070310b3009060355040613025553310b300906035504080c024341310b300906035504070c02534631133011060355040a0c0a41\
                 636d652c20496e632e310c300a060355040b0c03656e67310e300c06035504030c05616c6963653114301206092a864886f70d01\
                 090116056140622e63",
                "1.2.840.113549.1.9.1=#16056140622e63,CN=alice,OU=eng,O=Acme\\, Inc.,L=SF,ST=CA,C=US",
            ),
            ("301f311d300a06035504030c03626f62300f060a0992268993f22c6401010c0137", "CN=bob+UID=7"),
            ("30163114301206035504030c0b23686173683c6c743e5c5c", "CN=\\#hash\\<lt\\>\\\\\\\\"),
            ("301c311a301806035504030c11206c65616420616e6420747261696c2020", "CN=\\ lead and trail\\ \\ "),
            (
                "30818e31133011060a0992268993f22c6401191603636f6d31173015060a0992268993f22c64011916076578616d706c65310f300d\
                 06035504090c064d61696e2031310a30080603550405130135310b3009060355040c0c024472310c300a06035504040c035375\
                 72310e300c060355042a0c05476976656e310a300806035504030c0161310a300806035504030c0162",
                "CN=b,CN=a,2.5.4.42=#0c05476976656e,2.5.4.4=#0c03537572,2.5.4.12=#0c024472,2.5.4.5=#130135,STREET=Main 1,\
                 DC=example,DC=com",
            ),
            ("3000", ""),
        ] {
            assert_eq!(subject(&hex.replace(char::is_whitespace, "")).as_deref(), Some(expected));
        }
    }

    #[test]
    fn times_are_seconds_since_1970() {
        let read = |tag, text: &str| seconds(&Element { tag, content: text.as_bytes(), whole: &[] });
        assert_eq!(read(tag::UTC_TIME, "700101000000Z"), Some(0));
        assert_eq!(read(tag::UTC_TIME, "240229123456Z"), Some(1_709_210_096));
        assert_eq!(read(tag::GENERALIZED_TIME, "20500301000000Z"), Some(2_529_705_600));
        assert_eq!(read(tag::GENERALIZED_TIME, "99991231235959Z"), Some(253_402_300_799));
        for text in ["", "Z", "7001010000Z", "701301000000Z", "700101000000", "70010100000xZ"] {
            assert_eq!(read(tag::UTC_TIME, text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            drop(Certificate::read(&bytes));
            drop(name(&bytes));
        }
    }
}
