//! The fields of an X.509 certificate, of any version.

use x509_cert::der::Decode as _;
use x509_cert::time::Time;

use crate::asn1::{
    self, BIT_STRING, BOOLEAN, CONTEXT, Element, INTEGER, OCTET_STRING, OID, Reader, SEQUENCE,
};
use crate::name;

const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const SUBJECT_ALT_NAME: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];

/// Bits in the first byte of the key usage.
const DIGITAL_SIGNATURE: u8 = 0x80;
const KEY_CERT_SIGN: u8 = 0x04;

/// Tags of subject alternative names.
pub(crate) const DNS_NAME: u8 = 0x82;
pub(crate) const IP_ADDRESS: u8 = 0x87;

/// The subject of a DER certificate, as Java's `X500Principal.getName()` writes it: `CN=alice,OU=eng,C=US`. Returns
/// `None` if the certificate is malformed.
pub fn subject(der: &[u8]) -> Option<String> {
    name::format(Certificate::parse(der)?.subject)
}

/// A `SubjectPublicKeyInfo`.
#[derive(Clone, Copy)]
pub(crate) struct PublicKey<'a> {
    pub(crate) algorithm: Element<'a>,
    pub(crate) bits: &'a [u8],
    pub(crate) encoded: &'a [u8],
}

impl<'a> PublicKey<'a> {
    pub(crate) fn read(reader: &mut Reader<'a>) -> Option<Self> {
        let info = reader.take(SEQUENCE)?;
        let mut fields = info.children();
        let algorithm = fields.take(SEQUENCE)?;
        Some(Self {
            algorithm,
            bits: fields.take(BIT_STRING)?.value.strip_prefix(&[0])?,
            encoded: info.encoded,
        })
    }
}

struct Extension<'a> {
    id: &'a [u8],
    value: Reader<'a>,
    encoded: &'a [u8],
}

/// A parsed certificate. Parsing verifies nothing.
pub(crate) struct Certificate<'a> {
    /// The part that the issuer signed.
    pub(crate) signed: &'a [u8],
    /// The signature algorithm and the signature, which follow `signed`.
    signature: &'a [u8],
    /// The fields from the serial number to the public key.
    fields: &'a [u8],
    pub(crate) is_v3: bool,
    pub(crate) issuer: Element<'a>,
    pub(crate) subject: Element<'a>,
    /// The first and the last second of validity, as Unix time.
    pub(crate) not_before_s: u64,
    pub(crate) not_after_s: u64,
    pub(crate) key: PublicKey<'a>,
    extensions: Vec<Extension<'a>>,
}

impl<'a> Certificate<'a> {
    pub(crate) fn parse(der: &'a [u8]) -> Option<Self> {
        let mut whole = Reader(der);
        let mut outer = whole.enter(SEQUENCE)?;
        let signed = outer.take(SEQUENCE)?;
        let mut reader = signed.children();
        let version = reader.enter(CONTEXT).map_or(Some(0), |mut version| version.integer())?;
        let start = reader.0;
        reader.take(INTEGER)?;
        reader.take(SEQUENCE)?;
        let issuer = reader.take(SEQUENCE)?;
        let mut validity = reader.enter(SEQUENCE)?;
        let (not_before_s, not_after_s) = (unix_seconds(validity.any()?)?, unix_seconds(validity.any()?)?);
        let subject = reader.take(SEQUENCE)?;
        let key = PublicKey::read(&mut reader)?;
        let fields = start.get(..start.len() - reader.0.len())?;
        let _unique_ids = (reader.take(0x81), reader.take(0x82));
        let mut extensions = Vec::new();
        if version == 2
            && let Some(mut list) = reader.enter(CONTEXT + 3)
        {
            for extension in list.enter(SEQUENCE)?.all(SEQUENCE)? {
                let mut parts = extension.children();
                let id = parts.take(OID)?.value;
                parts.take(BOOLEAN);
                extensions.push(Extension {
                    id,
                    value: parts.enter(OCTET_STRING)?,
                    encoded: extension.encoded,
                });
            }
        }
        (version <= 2 && reader.is_empty() && whole.is_empty()).then_some(Self {
            signed: signed.encoded,
            signature: outer.0,
            fields,
            is_v3: version == 2,
            issuer,
            subject,
            not_before_s,
            not_after_s,
            key,
            extensions,
        })
    }

    fn extension(&self, id: &[u8]) -> Option<Reader<'a>> {
        self.extensions.iter().find(|extension| extension.id == id).map(|extension| extension.value)
    }

    fn allows_key_usage(&self, bit: u8) -> bool {
        self.extension(KEY_USAGE).is_none_or(|mut usage| {
            usage.take(BIT_STRING).and_then(|bits| bits.value.get(1)).is_some_and(|bits| bits & bit != 0)
        })
    }

    /// Whether the basic constraints say `CA:TRUE`.
    pub(crate) fn is_ca(&self) -> bool {
        let flag =
            self.extension(BASIC_CONSTRAINTS).and_then(|mut value| value.enter(SEQUENCE)?.take(BOOLEAN));
        flag.is_some_and(|flag| flag.value.iter().any(|byte| *byte != 0))
    }

    /// Whether it may issue certificates when it is in a trust store. This is Java's rule.
    pub(crate) fn can_be_trust_anchor(&self) -> bool {
        !self.is_v3 || (self.is_ca() && self.allows_key_usage(KEY_CERT_SIGN))
    }

    pub(crate) fn can_sign_handshakes(&self) -> bool {
        self.allows_key_usage(DIGITAL_SIGNATURE)
    }

    /// Whether the extended key usage is absent or includes this dotted OID.
    pub(crate) fn allows_purpose(&self, purpose: &str) -> bool {
        self.extension(EXTENDED_KEY_USAGE).is_none_or(|mut usage| {
            usage
                .enter(SEQUENCE)
                .is_some_and(|mut ids| std::iter::from_fn(|| ids.oid()).any(|id| id == purpose))
        })
    }

    pub(crate) fn is_self_issued(&self) -> bool {
        self.issuer.value == self.subject.value
    }

    fn all_alternative_names(&self) -> Reader<'a> {
        self.extension(SUBJECT_ALT_NAME).and_then(|mut value| value.enter(SEQUENCE)).unwrap_or(Reader(&[]))
    }

    /// The subject alternative names with this tag.
    pub(crate) fn alternative_names(&self, tag: u8) -> Vec<&'a [u8]> {
        let mut names = self.all_alternative_names();
        std::iter::from_fn(|| names.any()).filter(|name| name.tag == tag).map(|name| name.value).collect()
    }

    /// Encodes this certificate as a version 3 end-entity certificate, the only kind that webpki validates. `CA:TRUE`
    /// is dropped, `dns_name` is added to the alternative names, and everything else is kept. The signature is still
    /// that of `self.signed`.
    pub(crate) fn to_v3_end_entity(&self, dns_name: Option<&str>) -> Vec<u8> {
        let is_replaced =
            |id: &[u8]| id == BASIC_CONSTRAINTS || (id == SUBJECT_ALT_NAME && dns_name.is_some());
        let kept = self.extensions.iter().filter(|extension| !is_replaced(extension.id));
        let mut extensions: Vec<u8> = kept.flat_map(|extension| extension.encoded).copied().collect();
        if let Some(name) = dns_name {
            let added = asn1::encode(DNS_NAME, &[name.as_bytes()]);
            let names = asn1::encode(SEQUENCE, &[self.all_alternative_names().0, &added]);
            let (id, value) = (asn1::encode(OID, &[SUBJECT_ALT_NAME]), asn1::encode(OCTET_STRING, &[&names]));
            extensions.extend(asn1::encode(SEQUENCE, &[&id, &value]));
        }
        if !extensions.is_empty() {
            extensions = asn1::encode(CONTEXT + 3, &[&asn1::encode(SEQUENCE, &[&extensions])]);
        }
        let signed = asn1::encode(SEQUENCE, &[&[CONTEXT, 3, INTEGER, 1, 2], self.fields, &extensions]);
        asn1::encode(SEQUENCE, &[&signed, self.signature])
    }
}

fn unix_seconds(time: Element<'_>) -> Option<u64> {
    // `Time` starts in 1970. A UTCTime with a year from 50 to 69 is earlier.
    if matches!(time.encoded, [0x17, 13, b'5' | b'6', ..]) {
        return Some(0);
    }
    Some(Time::from_der(time.encoded).ok()?.to_unix_duration().as_secs())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn times_are_seconds_since_1970() {
        const UTC_TIME: u8 = 0x17;
        const GENERALIZED_TIME: u8 = 0x18;
        let read = |tag: u8, text: &str| unix_seconds(Reader(&asn1::encode(tag, &[text.as_bytes()])).any()?);
        assert_eq!(read(UTC_TIME, "500101000000Z"), Some(0));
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
        fn arbitrary_bytes_have_no_subject(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            prop_assert_eq!(subject(&bytes), None);
        }
    }
}
