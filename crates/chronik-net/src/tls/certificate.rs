//! Reads a certificate's subject, in Java's format, and its expiry time.
//!
//! rustls has verified a client's certificate before its subject is read. Only the two fields are decoded:
//! `x509_cert::Certificate` rejects some certificates that rustls accepts (long serial numbers, `UniversalString`
//! values), and it sorts multi-valued RDNs. Either would change the principal that ACLs match.

use std::fmt::Write as _;

use x509_cert::der::{AnyRef, Decode as _, Tag, Tagged as _};
use x509_cert::time::Time;

/// The attribute types that RFC 2253 names, by encoded OID. Java writes all others as dotted numbers.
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

/// The characters that are escaped with a backslash.
const ESCAPED: &str = ",=+<>#;\"\\";

/// The fields of a certificate that the broker uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Certificate {
    /// The subject, as Java's `X500Principal.getName()` writes it: `CN=alice,OU=eng,C=US`.
    pub(crate) subject: String,
    /// The last second of validity, as Unix time.
    pub(crate) not_after_s: i64,
}

impl Certificate {
    /// Parses a DER certificate. Returns `None` if it is malformed.
    pub(crate) fn read(der: &[u8]) -> Option<Self> {
        let mut certificate = content(&mut &*der, Tag::Sequence)?;
        let mut fields = content(&mut certificate, Tag::Sequence)?;
        // The version is optional and precedes the serial number.
        if next(&mut fields)?.tag().is_context_specific() {
            next(&mut fields)?;
        }
        let (_algorithm, _issuer) = (next(&mut fields)?, next(&mut fields)?);
        let mut validity = content(&mut fields, Tag::Sequence)?;
        let _not_before = next(&mut validity)?;
        let not_after_s = unix_seconds(validity)?;
        Some(Self { subject: name(content(&mut fields, Tag::Sequence)?)?, not_after_s })
    }
}

/// Takes the next DER element from `input`.
fn next<'a>(input: &mut &'a [u8]) -> Option<AnyRef<'a>> {
    let (element, rest) = AnyRef::from_der_partial(input).ok()?;
    *input = rest;
    Some(element)
}

/// Takes the next element and returns its content, if it has this tag.
fn content<'a>(input: &mut &'a [u8], tag: Tag) -> Option<&'a [u8]> {
    next(input).filter(|element| element.tag() == tag).map(AnyRef::value)
}

/// Formats a distinguished name as in RFC 2253, last RDN first.
fn name(mut parts: &[u8]) -> Option<String> {
    let mut texts = Vec::new();
    while !parts.is_empty() {
        let mut attributes = content(&mut parts, Tag::Set)?;
        let mut text = String::new();
        while !attributes.is_empty() {
            let mut attribute = content(&mut attributes, Tag::Sequence)?;
            let id = content(&mut attribute, Tag::ObjectIdentifier)?;
            if !text.is_empty() {
                text.push('+');
            }
            write_attribute(&mut text, id, attribute)?;
        }
        texts.push(text);
    }
    texts.reverse();
    Some(texts.join(","))
}

/// Writes `type=value`. `value` is the DER encoding, which is written in hexadecimal unless it is a string of a named
/// type.
fn write_attribute(text: &mut String, id: &[u8], value: &[u8]) -> Option<()> {
    const STRING_TAGS: [Tag; 6] = [
        Tag::Utf8String,
        Tag::PrintableString,
        Tag::TeletexString,
        Tag::Ia5String,
        Tag::GeneralString,
        Tag::BmpString,
    ];
    let known = NAMES.iter().find(|(known, _)| *known == id);
    let string = next(&mut &*value).filter(|value| STRING_TAGS.contains(&value.tag()));
    match known {
        Some((_, name)) => text.push_str(name),
        None => write_id(text, id)?,
    }
    text.push('=');
    let (Some(_), Some(string)) = (known, string) else {
        text.push('#');
        return value.iter().try_for_each(|byte| write!(text, "{byte:02x}").ok());
    };
    // Java decodes every string type as UTF-8.
    let plain = String::from_utf8_lossy(string.value());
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

/// Writes an OID in dotted form. Arcs have 7 bits per byte, and the first encoded number holds two arcs.
/// `ObjectIdentifier` is not used, because it limits arcs to 32 bits.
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

/// Converts a DER time to Unix time.
fn unix_seconds(der: &[u8]) -> Option<i64> {
    Time::from_der(der).ok()?.to_unix_duration().as_secs().try_into().ok()
}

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
        name(content(&mut bytes(hex).as_slice(), Tag::Sequence)?)
    }

    /// The names were generated by OpenSSL, and the expected strings by Java 17.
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
    fn unsorted_attributes_and_universal_strings_are_kept() {
        let unsorted = "301f311d300f060a0992268993f22c6401010c0137300a06035504030c03626f62";
        assert_eq!(subject(unsorted).as_deref(), Some("UID=7+CN=bob"));
        assert_eq!(subject("300f310d300b06035504031c0400000061").as_deref(), Some("CN=#1c0400000061"));
    }

    #[test]
    fn times_are_seconds_since_1970() {
        const UTC_TIME: u8 = 0x17;
        const GENERALIZED_TIME: u8 = 0x18;
        let read = |tag: u8, text: &str| {
            unix_seconds(&[&[tag, u8::try_from(text.len()).unwrap()], text.as_bytes()].concat())
        };
        assert_eq!(read(UTC_TIME, "700101000000Z"), Some(0));
        assert_eq!(read(UTC_TIME, "240229123456Z"), Some(1_709_210_096));
        assert_eq!(read(GENERALIZED_TIME, "20500301000000Z"), Some(2_529_705_600));
        assert_eq!(read(GENERALIZED_TIME, "99991231235959Z"), Some(253_402_300_799));
        for text in ["", "Z", "7001010000Z", "701301000000Z", "700101000000", "70010100000xZ"] {
            assert_eq!(read(UTC_TIME, text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            drop(Certificate::read(&bytes));
            drop(name(&bytes));
        }
    }
}
