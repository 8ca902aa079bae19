//! PKCS #12 (RFC 7292), as keytool, OpenSSL and Go write it.

use hmac::digest::FixedOutputReset;
use hmac::digest::common::BlockSizeUser;
use hmac::{KeyInit as _, Mac as _, SimpleHmac};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use sha1::{Digest, Sha1};
use sha2::{Sha224, Sha256, Sha384, Sha512, Sha512_224, Sha512_256};

use super::encryption::{self, Password};
use super::{Store, StoredCertificate, StoredKey};
use crate::asn1::{CONTEXT, Element, OCTET_STRING, Reader, SEQUENCE, SET};
use crate::error::Problem;

const DATA: &str = "1.2.840.113549.1.7.1";
const ENCRYPTED_DATA: &str = "1.2.840.113549.1.7.6";
const KEY_BAG: &str = "1.2.840.113549.1.12.10.1.1";
const SHROUDED_KEY_BAG: &str = "1.2.840.113549.1.12.10.1.2";
const CERTIFICATE_BAG: &str = "1.2.840.113549.1.12.10.1.3";
/// The attribute that links a certificate to its key.
const LOCAL_KEY_ID: &str = "1.2.840.113549.1.9.21";
/// The attribute with which Java marks a trusted certificate.
const TRUSTED_KEY_USAGE: &str = "2.16.840.1.113894.746875.1.1";
const MALFORMED: Problem = Problem::Malformed("PKCS12");

/// Whether the bytes start with a sequence and version 3. This also recognizes a truncated file.
pub(super) fn is_pkcs12(bytes: &[u8]) -> bool {
    let [SEQUENCE, length, rest @ ..] = bytes else { return false };
    rest.get(usize::from(length.saturating_sub(0x80))..).is_some_and(|rest| rest.starts_with(&[2, 1, 3]))
}

pub(super) fn parse(bytes: &[u8], password: Option<&str>, setting: &'static str) -> Result<Store, Problem> {
    let mut fields = Reader(bytes).enter(SEQUENCE).ok_or(MALFORMED)?;
    fields.integer();
    let content = fields.take(SEQUENCE).and_then(|info| typed(info)?.1.octets()).ok_or(MALFORMED)?;
    let mac = fields.enter(SEQUENCE).filter(|_| password.is_some());
    for password in Password::encodings(password.unwrap_or_default()) {
        if mac.map_or(Ok(true), |mac| verify_mac(mac, &content, &password))?
            && let Some(store) = read_safes(&content, &password)?
        {
            return Ok(store);
        }
    }
    Err(if password.is_some() { Problem::StorePassword(setting) } else { Problem::NoPassword(setting) })
}

/// Splits a sequence of an OID, a value and optional attributes.
fn typed(element: Element<'_>) -> Option<(String, Element<'_>, Reader<'_>)> {
    let mut fields = element.children();
    Some((fields.oid()?, fields.enter(CONTEXT)?.any()?, fields.enter(SET).unwrap_or(Reader(&[]))))
}

fn sequences(bytes: &[u8]) -> Option<Vec<Element<'_>>> {
    Reader(bytes).enter(SEQUENCE)?.all(SEQUENCE)
}

/// Returns `None` if the password does not decrypt the content.
fn read_safes(content: &[u8], password: &Password<'_>) -> Result<Option<Store>, Problem> {
    let mut store = Store::default();
    for safe in sequences(content).ok_or(MALFORMED)? {
        let (kind, value, _) = typed(safe).ok_or(MALFORMED)?;
        match kind.as_str() {
            DATA => value.octets().and_then(|bags| read_bags(&bags, &mut store)).ok_or(MALFORMED)?,
            ENCRYPTED_DATA => {
                let (algorithm, data) = encrypted_content(value.children()).ok_or(MALFORMED)?;
                let bags = encryption::decrypt(algorithm, &data, password)?;
                if bags.and_then(|bags| read_bags(&bags, &mut store)).is_none() {
                    return Ok(None);
                }
            }
            _ => return Err(Problem::UnsupportedProtection(kind)),
        }
    }
    // `openssl pkcs12 -export -nokeys` marks no certificate as trusted, but such a file has no other use.
    if store.keys.is_empty() && !store.certificates.iter().any(|certificate| certificate.is_trusted) {
        for certificate in &mut store.certificates {
            certificate.is_trusted = true;
        }
    }
    Ok(Some(store))
}

fn encrypted_content(mut fields: Reader<'_>) -> Option<(Reader<'_>, Vec<u8>)> {
    fields.integer()?;
    let mut info = fields.enter(SEQUENCE)?;
    info.oid()?;
    Some((info.enter(SEQUENCE)?, info.any()?.octets()?))
}

/// Adds the keys and certificates to `store`. Other bags, such as secret keys, are skipped.
fn read_bags(bags: &[u8], store: &mut Store) -> Option<()> {
    for bag in sequences(bags)? {
        let (kind, value, attributes) = typed(bag)?;
        let attributes = attributes.all(SEQUENCE)?;
        let has =
            |id: &str| attributes.iter().any(|attribute| attribute.children().oid().as_deref() == Some(id));
        match kind.as_str() {
            KEY_BAG | SHROUDED_KEY_BAG => store.keys.push(StoredKey::from_der(value.encoded)?),
            CERTIFICATE_BAG => store.certificates.push(StoredCertificate {
                der: typed(value)?.1.octets()?.into(),
                is_trusted: has(TRUSTED_KEY_USAGE) || has(LOCAL_KEY_ID),
                is_in_chain: !has(TRUSTED_KEY_USAGE),
            }),
            _ => {}
        }
    }
    Some(())
}

fn verify_mac(mut mac: Reader<'_>, content: &[u8], password: &Password<'_>) -> Result<bool, Problem> {
    let mut digest = mac.enter(SEQUENCE).ok_or(MALFORMED)?;
    let algorithm = digest.enter(SEQUENCE).and_then(|mut algorithm| algorithm.oid()).ok_or(MALFORMED)?;
    let expected = digest.take(OCTET_STRING).ok_or(MALFORMED)?.value;
    let salt = mac.take(OCTET_STRING).ok_or(MALFORMED)?.value;
    let count = encryption::check_iterations(mac.integer().unwrap_or(1))?;
    let compute = match algorithm.as_str() {
        "1.3.14.3.2.26" => compute_mac::<Sha1>,
        "2.16.840.1.101.3.4.2.1" => compute_mac::<Sha256>,
        "2.16.840.1.101.3.4.2.2" => compute_mac::<Sha384>,
        "2.16.840.1.101.3.4.2.3" => compute_mac::<Sha512>,
        "2.16.840.1.101.3.4.2.4" => compute_mac::<Sha224>,
        "2.16.840.1.101.3.4.2.5" => compute_mac::<Sha512_224>,
        "2.16.840.1.101.3.4.2.6" => compute_mac::<Sha512_256>,
        _ => return Err(Problem::UnsupportedProtection(algorithm)),
    };
    Ok(compute(&password.bmp, salt, count, content).is_some_and(|mac| mac == expected))
}

fn compute_mac<D: Digest + FixedOutputReset + BlockSizeUser>(
    password: &[u8],
    salt: &[u8],
    count: i32,
    content: &[u8],
) -> Option<Vec<u8>> {
    let key =
        derive_key::<D>(password, salt, Pkcs12KeyType::Mac, count, <D as Digest>::output_size()).ok()?;
    Some(SimpleHmac::<D>::new_from_slice(&key).ok()?.chain_update(content).finalize().into_bytes().to_vec())
}
