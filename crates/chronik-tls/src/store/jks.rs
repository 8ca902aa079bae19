//! Java's JKS and JCEKS formats, which differ in their magic number and key protection.

use sha1::Sha1;

use super::encryption::{Password, hash};
use super::{Store, StoredCertificate, StoredKey};
use crate::error::Problem;

const MAGICS: [[u8; 4]; 2] = [[0xfe, 0xed, 0xfe, 0xed], [0xce; 4]];
/// The format's constant, which is hashed between the password and the content.
const CHECKSUM_SALT: &[u8] = b"Mighty Aphrodite";
const MALFORMED: Problem = Problem::Malformed("JKS");

const PRIVATE_KEY_ENTRY: u32 = 1;
const TRUSTED_CERTIFICATE_ENTRY: u32 = 2;
const SECRET_KEY_ENTRY: u32 = 3;

pub(super) fn is_jks(bytes: &[u8]) -> bool {
    MAGICS.iter().any(|magic| bytes.starts_with(magic))
}

pub(super) fn parse(bytes: &[u8], password: Option<&str>, setting: &'static str) -> Result<Store, Problem> {
    let (content, checksum) = bytes.split_last_chunk::<20>().ok_or(MALFORMED)?;
    let mut input = Input(content);
    let (_magic, version, entry_count) = (input.number()?, input.number()?, input.number()?);
    let mut store = Store::default();
    for _ in 0..entry_count {
        let kind = input.number()?;
        let (_alias, _created_at) = (input.string()?, input.array::<8>()?);
        let certificate_count = match kind {
            PRIVATE_KEY_ENTRY => {
                store.keys.push(StoredKey::Encrypted(input.bytes()?.to_vec()));
                input.number()?
            }
            TRUSTED_CERTIFICATE_ENTRY => 1,
            SECRET_KEY_ENTRY => {
                return Err(Problem::UnsupportedProtection("of JCEKS secret keys".to_owned()));
            }
            _ => return Err(MALFORMED),
        };
        for index in 0..certificate_count {
            if version >= 2 {
                let _certificate_type = input.string()?;
            }
            let der = input.bytes()?.to_vec().into();
            let is_in_chain = kind == PRIVATE_KEY_ENTRY;
            store.certificates.push(StoredCertificate { der, is_trusted: index == 0, is_in_chain });
        }
    }
    let is_correct =
        |password: Password<'_>| hash::<Sha1>(&[password.utf16(), CHECKSUM_SALT, content]) == checksum;
    if password.is_some_and(|password| !Password::encodings(password).any(is_correct)) {
        return Err(Problem::StorePassword(setting));
    }
    Ok(store)
}

/// Reads what Java's `DataOutputStream` wrote.
struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Problem> {
        self.take(N)?.try_into().map_err(|_| MALFORMED)
    }

    fn take(&mut self, length: usize) -> Result<&'a [u8], Problem> {
        self.0.split_off(..length).ok_or(MALFORMED)
    }

    fn number(&mut self) -> Result<u32, Problem> {
        self.array().map(u32::from_be_bytes)
    }

    fn string(&mut self) -> Result<&'a [u8], Problem> {
        let length = u16::from_be_bytes(self.array()?);
        self.take(length.into())
    }

    fn bytes(&mut self) -> Result<&'a [u8], Problem> {
        let length = self.number()?;
        self.take(length as usize)
    }
}
