//! Password-based decryption of keys and stores. The old schemes are weak, but they only protect files at rest, and
//! JDKs before 2021 and OpenSSL 1 wrote them by default.

use aes::{Aes128, Aes192, Aes256};
use cbc::cipher::block_padding::Pkcs7;
use cbc::cipher::{BlockCipherDecrypt, BlockModeDecrypt as _, InnerIvInit as _, KeyInit, StreamCipher as _};
use des::{Des, TdesEde2, TdesEde3};
use md5::Md5;
use pkcs5::pbes2::{Kdf, Parameters};
use pkcs12::kdf::{Pkcs12KeyType, derive_key};
use rc2::Rc2;
use rc4::Rc4;
use sha1::{Digest, Sha1};
use x509_cert::der::Decode as _;
use zeroize::Zeroizing;

use crate::asn1::{Element, OCTET_STRING, Reader, SEQUENCE};
use crate::error::Problem;

/// The most iterations of a key derivation, as in Java.
const ITERATIONS_MAX: u32 = 5_000_000;
/// The largest product of scrypt's three cost parameters: 256 MiB of memory.
const SCRYPT_COST_MAX: u64 = 1 << 21;
const MALFORMED: Problem = Problem::Malformed("encrypted data");

/// The decrypted bytes, or `None` if the password is wrong.
type Plaintext = Option<Zeroizing<Vec<u8>>>;

/// A password in the encodings that the schemes use.
pub(super) struct Password<'a> {
    text: &'a str,
    /// UTF-16 with a terminating zero, for PKCS #12.
    pub(super) bmp: Zeroizing<Vec<u8>>,
}

impl<'a> Password<'a> {
    /// The encodings to try. Tools disagree on whether the empty password has a terminating zero.
    pub(super) fn encodings(text: &'a str) -> impl Iterator<Item = Self> {
        let bmp = Zeroizing::new(text.encode_utf16().chain([0]).flat_map(u16::to_be_bytes).collect());
        let absent = text.is_empty().then(|| Self { text, bmp: Zeroizing::default() });
        std::iter::once(Self { text, bmp }).chain(absent)
    }

    /// UTF-16 without a terminating zero, for JKS.
    pub(super) fn utf16(&self) -> &[u8] {
        self.bmp.strip_suffix(&[0, 0]).unwrap_or_default()
    }
}

pub(super) fn check_iterations(count: u32) -> Result<i32, Problem> {
    let count = i32::try_from(count).ok().filter(|_| (1..=ITERATIONS_MAX).contains(&count));
    count.ok_or_else(|| Problem::UnsupportedProtection(format!("of more than {ITERATIONS_MAX} iterations")))
}

/// Decrypts an `EncryptedPrivateKeyInfo`.
pub(super) fn decrypt_key(der: &[u8], password: &Password<'_>) -> Result<Plaintext, Problem> {
    let mut fields = Reader(der).enter(SEQUENCE).ok_or(MALFORMED)?;
    let algorithm = fields.enter(SEQUENCE).ok_or(MALFORMED)?;
    decrypt(algorithm, &fields.any().and_then(Element::octets).ok_or(MALFORMED)?, password)
}

/// Decrypts `data` with the scheme in an `AlgorithmIdentifier`.
pub(super) fn decrypt(
    mut algorithm: Reader<'_>,
    data: &[u8],
    password: &Password<'_>,
) -> Result<Plaintext, Problem> {
    let scheme = algorithm.oid().ok_or(MALFORMED)?;
    let parameters = || {
        let mut fields = { algorithm }.enter(SEQUENCE).ok_or(MALFORMED)?;
        let salt = fields.take(OCTET_STRING).ok_or(MALFORMED)?.value;
        Ok::<_, Problem>((salt, check_iterations(fields.integer().ok_or(MALFORMED)?)?))
    };
    let pkcs12 = |key_bytes: usize, cipher: Cipher| {
        let (salt, count) = parameters()?;
        let derive = |purpose, length| derive_key::<Sha1>(&password.bmp, salt, purpose, count, length);
        let key = Zeroizing::new(derive(Pkcs12KeyType::EncryptionKey, key_bytes).map_err(|_| MALFORMED)?);
        Ok(cipher(&key, &derive(Pkcs12KeyType::Iv, 8).map_err(|_| MALFORMED)?, data))
    };
    let pbes1 = |hash: fn(&[&[u8]]) -> Vec<u8>, cipher: Cipher| {
        let (salt, count) = parameters()?;
        let derived = (1..count).fold(hash(&[password.text.as_bytes(), salt]), |last, _| hash(&[&last]));
        Ok(cipher(&derived[..8], &derived[8..16], data))
    };
    match scheme.as_str() {
        "1.2.840.113549.1.5.13" => pbes2(algorithm, data, password),
        "1.2.840.113549.1.5.3" => pbes1(hash::<Md5>, cbc::<Des>),
        "1.2.840.113549.1.5.6" => pbes1(hash::<Md5>, cbc::<Rc2>),
        "1.2.840.113549.1.5.10" => pbes1(hash::<Sha1>, cbc::<Des>),
        "1.2.840.113549.1.5.11" => pbes1(hash::<Sha1>, cbc::<Rc2>),
        "1.2.840.113549.1.12.1.1" => pkcs12(16, rc4),
        "1.2.840.113549.1.12.1.2" => pkcs12(5, rc4),
        "1.2.840.113549.1.12.1.3" => pkcs12(24, cbc::<TdesEde3>),
        "1.2.840.113549.1.12.1.4" => pkcs12(16, cbc::<TdesEde2>),
        "1.2.840.113549.1.12.1.5" => pkcs12(16, cbc::<Rc2>),
        "1.2.840.113549.1.12.1.6" => pkcs12(5, cbc::<Rc2>),
        "1.3.6.1.4.1.42.2.17.1.1" => Ok(jks(data, password)),
        "1.3.6.1.4.1.42.2.19.1" => parameters().map(|(salt, count)| jceks(salt, count, data, password)),
        _ => Err(Problem::UnsupportedProtection(scheme)),
    }
}

fn pbes2(parameters: Reader<'_>, data: &[u8], password: &Password<'_>) -> Result<Plaintext, Problem> {
    let unsupported = || Problem::UnsupportedProtection("PBES2 with this cipher or cost".to_owned());
    let parameters = Parameters::from_der(parameters.0).map_err(|_| unsupported())?;
    if let Kdf::Pbkdf2(kdf) = &parameters.kdf {
        check_iterations(kdf.iteration_count)?;
    } else if let Kdf::Scrypt(kdf) = &parameters.kdf {
        let cost =
            kdf.cost_parameter.saturating_mul(u64::from(kdf.block_size) * u64::from(kdf.parallelization));
        // The library panics if the cost parameter is zero.
        if !(1..=SCRYPT_COST_MAX).contains(&cost) {
            return Err(unsupported());
        }
    }
    match parameters.decrypt(password.text, data) {
        Ok(plain) => Ok(Some(plain.into())),
        Err(pkcs5::Error::DecryptFailed | pkcs5::Error::EncryptFailed) => Ok(None),
        Err(_) => Err(unsupported()),
    }
}

/// The key protection of JKS: a salt, the key masked with a chain of SHA-1 hashes, and a checksum.
fn jks(data: &[u8], password: &Password<'_>) -> Plaintext {
    let (salt, rest) = data.split_first_chunk::<20>()?;
    let (encrypted, checksum) = rest.split_last_chunk::<20>()?;
    let hashes =
        std::iter::successors(Some(salt.to_vec()), |last| Some(hash::<Sha1>(&[password.utf16(), last])));
    let plain: Vec<u8> =
        encrypted.iter().zip(hashes.skip(1).flatten()).map(|(byte, mask)| byte ^ mask).collect();
    (hash::<Sha1>(&[password.utf16(), &plain]) == checksum).then(|| plain.into())
}

/// The key protection of JCEKS, `PBEWithMD5AndTripleDES`: each half of the salt yields half of the key and IV.
fn jceks(salt: &[u8], count: i32, data: &[u8], password: &Password<'_>) -> Plaintext {
    let half = |salt: &[u8]| {
        (0..count).fold(salt.to_vec(), |last, _| hash::<Md5>(&[&last, password.text.as_bytes()]))
    };
    let (first, second) = salt.split_at_checked(4)?;
    let derived = Zeroizing::new([half(first), half(second)].concat());
    cbc::<TdesEde3>(&derived[..24], &derived[24..], data)
}

/// Decrypts a PEM block with a `DEK-Info` header. The key comes from OpenSSL's `EVP_BytesToKey` with MD5.
pub(super) fn decrypt_traditional(
    cipher: &str,
    iv: &[u8],
    data: &[u8],
    password: &Password<'_>,
) -> Result<Plaintext, Problem> {
    let (key_bytes, cipher): (usize, Cipher) = match cipher {
        "AES-128-CBC" => (16, cbc::<Aes128>),
        "AES-192-CBC" => (24, cbc::<Aes192>),
        "AES-256-CBC" => (32, cbc::<Aes256>),
        "DES-EDE3-CBC" => (24, cbc::<TdesEde3>),
        "DES-CBC" => (8, cbc::<Des>),
        _ => return Err(Problem::UnsupportedProtection("in its DEK-Info header".to_owned())),
    };
    let (text, salt) = (password.text.as_bytes(), iv.get(..8).ok_or(MALFORMED)?);
    let first = hash::<Md5>(&[text, salt]);
    let key = Zeroizing::new([first.clone(), hash::<Md5>(&[&first, text, salt])].concat());
    Ok(cipher(&key[..key_bytes], iv, data))
}

pub(super) fn hash<D: Digest>(parts: &[&[u8]]) -> Vec<u8> {
    parts.iter().fold(D::new(), D::chain_update).finalize().to_vec()
}

/// Decrypts with a key, an IV and the data.
type Cipher = fn(&[u8], &[u8], &[u8]) -> Plaintext;

fn cbc<C: BlockCipherDecrypt + KeyInit>(key: &[u8], iv: &[u8], data: &[u8]) -> Plaintext {
    let decryptor = cbc::Decryptor::inner_iv_slice_init(C::new_from_slice(key).ok()?, iv).ok()?;
    decryptor.decrypt_padded_vec::<Pkcs7>(data).ok().map(Zeroizing::new)
}

fn rc4(key: &[u8], _iv: &[u8], data: &[u8]) -> Plaintext {
    let mut plain = Zeroizing::new(data.to_vec());
    Rc4::new_from_slice(key).ok()?.apply_keystream(&mut plain);
    Some(plain)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::asn1::{INTEGER, OID, encode};

    const SCRYPT: &[u8] = &[OID, 9, 0x2b, 6, 1, 4, 1, 0xda, 0x47, 4, 11];
    const AES_256_CBC: &[u8] = &[OID, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 1, 42];

    #[test]
    fn scrypt_costs_out_of_range_are_rejected() {
        let is_supported = |cost: &[u8]| {
            let salt = encode(OCTET_STRING, &[&[7; 16]]);
            let costs =
                encode(SEQUENCE, &[&salt, &encode(INTEGER, &[cost]), &[INTEGER, 1, 8, INTEGER, 1, 1]]);
            let (kdf, cipher) =
                (encode(SEQUENCE, &[SCRYPT, &costs]), encode(SEQUENCE, &[AES_256_CBC, &salt]));
            let password = Password::encodings("secret").next().unwrap();
            pbes2(Reader(&encode(SEQUENCE, &[&kdf, &cipher])), &[0; 16], &password).is_ok()
        };
        assert!(is_supported(&[2]));
        assert!(!is_supported(&[0]));
        assert!(!is_supported(&[0x40, 0, 0]));
    }
}
