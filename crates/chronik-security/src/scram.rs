//! SCRAM (RFC 5802, RFC 7677): a user proves a password to the server, and the server that it knows it, without sending it.
//!
//! The client sends its name and a nonce. The server answers with the user's salt and a longer nonce. The client's proof is made of both
//! messages, so that a recorded log-in is of no use to anybody. Names and messages are read as Kafka's clients write them.

use std::num::NonZeroU32;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq as _;

use crate::login::Failure;
use crate::{ScramCredential, ScramMechanism};

/// The fewest iterations that a credential may have.
pub const ITERATIONS_MIN: u32 = 4_096;
/// The most, which bound what a log-in costs a client.
pub const ITERATIONS_MAX: u32 = 16_384;

/// What Kafka writes random salts and nonces in.
const DIGITS: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";
/// Digits of a salt or nonce: they stand for more than 128 bits.
const RANDOM_DIGITS: usize = 26;

impl ScramMechanism {
    fn hmac(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn hash(self, bytes: &[u8]) -> digest::Digest {
        match self {
            Self::Sha256 => digest::digest(&digest::SHA256, bytes),
            Self::Sha512 => digest::digest(&digest::SHA512, bytes),
        }
    }

    fn sign(self, key: &[u8], message: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(self.hmac(), key), message)
    }

    /// The password, salted and hashed as often as this.
    pub(crate) fn salted(self, password: &str, salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let mut salted = vec![0; self.hash_bytes()];
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        pbkdf2::derive(algorithm, iterations, salt, password.as_bytes(), &mut salted);
        salted
    }

    /// What proves to the server that the client knows the password.
    pub(crate) fn client_proof(self, salted: &[u8], signed: &[u8]) -> Vec<u8> {
        let client_key = self.sign(salted, b"Client Key");
        let stored_key = self.hash(client_key.as_ref());
        let signature = self.sign(stored_key.as_ref(), signed);
        client_key.as_ref().iter().zip(signature.as_ref()).map(|(key, signed)| key ^ signed).collect()
    }

    /// What proves to the client that the server knows it.
    pub(crate) fn server_signature(self, salted: &[u8], signed: &[u8]) -> Vec<u8> {
        let server_key = self.sign(salted, b"Server Key");
        self.sign(server_key.as_ref(), signed).as_ref().to_vec()
    }

    /// The bytes of a hash.
    pub const fn hash_bytes(self) -> usize {
        match self {
            Self::Sha256 => digest::SHA256_OUTPUT_LEN,
            Self::Sha512 => digest::SHA512_OUTPUT_LEN,
        }
    }
}

impl ScramCredential {
    /// The credential of a password. Hashing takes a millisecond or more, as it is meant to.
    pub fn of_password(mechanism: ScramMechanism, password: &str, salt: &[u8], iterations: u32) -> Self {
        let salted = mechanism.salted(password, salt, iterations);
        Self::of_salted(mechanism, &salted, salt, iterations)
    }

    /// The credential of a password that was salted elsewhere. It is as good as the password, and is not kept.
    pub fn of_salted(mechanism: ScramMechanism, salted: &[u8], salt: &[u8], iterations: u32) -> Self {
        let client_key = mechanism.sign(salted, b"Client Key");
        Self {
            salt: salt.into(),
            iterations,
            stored_key: mechanism.hash(client_key.as_ref()).as_ref().into(),
            server_key: mechanism.sign(salted, b"Server Key").as_ref().into(),
        }
    }

    /// What a user that is not there seems to have: always the same, or it would tell that the user is not there.
    pub fn of_nobody(mechanism: ScramMechanism, key: &[u8], user: &str) -> Self {
        let seed = mechanism.sign(key, user.as_bytes());
        Self {
            salt: digits(seed.as_ref()).into_bytes().into(),
            iterations: ITERATIONS_MIN,
            stored_key: seed.as_ref().into(),
            server_key: seed.as_ref().into(),
        }
    }

    /// Whether this is the password.
    pub fn is_of(&self, mechanism: ScramMechanism, password: &str) -> bool {
        let other = Self::of_password(mechanism, password, &self.salt, self.iterations);
        bool::from(self.stored_key.ct_eq(&other.stored_key))
    }
}

/// A hash of some bytes that nobody can make who does not have the key. The length of each part counts, so that no two lists of parts
/// are alike.
pub fn keyed_hash(key: &[u8], parts: &[&[u8]]) -> [u8; digest::SHA256_OUTPUT_LEN] {
    let mut context = hmac::Context::with_key(&hmac::Key::new(hmac::HMAC_SHA256, key));
    for part in parts {
        context.update(&(part.len() as u64).to_be_bytes());
        context.update(part);
    }
    let mut hash = [0; digest::SHA256_OUTPUT_LEN];
    hash.copy_from_slice(context.sign().as_ref());
    hash
}

/// Random bytes as Kafka writes salts and nonces; 26 bytes or more give the whole length.
pub fn digits(random: &[u8]) -> String {
    let digit = |byte: &u8| char::from(DIGITS[usize::from(*byte) % DIGITS.len()]);
    random.iter().take(RANDOM_DIGITS).map(digit).collect()
}

/// The client's first message: `n,,n=alice,r=nonce`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFirst {
    /// The user who wants in.
    pub user: String,
    /// What stands before the message proper, which the client repeats later.
    header: String,
    /// The message without that, as it came.
    bare: String,
    nonce: String,
}

impl ClientFirst {
    /// Reads the message.
    pub fn parse(token: &[u8]) -> Result<Self, Failure> {
        let unreadable = || Failure::new("the first message of SCRAM cannot be read");
        let text = std::str::from_utf8(token).map_err(|_| unreadable())?;
        // Clients that could bind the log-in to a TLS channel say `y`, and `p` where they insist. Kafka's say `n`.
        let rest = text.strip_prefix("n,").ok_or_else(|| {
            Failure::new("the client wants to bind its log-in to the TLS connection, which is not offered")
        })?;
        let (authorization, bare) = rest.split_once(',').ok_or_else(unreadable)?;
        let header = format!("n,{authorization},");
        let mut fields = bare.split(',').peekable();
        if fields.peek().is_some_and(|field| field.starts_with("m=")) {
            return Err(Failure::new("the client wants an extension of SCRAM that is not known"));
        }
        let user = fields.next().and_then(|field| field.strip_prefix("n=")).and_then(user_name);
        let user = user.filter(|user| !user.is_empty()).ok_or_else(unreadable)?;
        let nonce = fields.next().and_then(|field| field.strip_prefix("r=")).filter(|nonce| is_nonce(nonce));
        let nonce = nonce.ok_or_else(unreadable)?.to_owned();
        if fields.any(|field| field.eq_ignore_ascii_case("tokenauth=true")) {
            return Err(Failure::new("the client logs in by a delegation token, and there are none"));
        }
        match authorization.strip_prefix("a=").map(user_name) {
            Some(Some(other)) if other == user => {}
            None if authorization.is_empty() => {}
            _ => return Err(Failure::new("the client wants to act as another user than it logs in as")),
        }
        Ok(Self { user, header, bare: bare.to_owned(), nonce })
    }
}

/// A name as it travels: a comma is `=2C`, an equals sign `=3D`, and nothing else begins with one.
fn user_name(name: &str) -> Option<String> {
    let mut parts = name.split('=');
    let mut user = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let (sign, rest) = match (part.strip_prefix("2C"), part.strip_prefix("3D")) {
            (Some(rest), _) => (',', rest),
            (_, Some(rest)) => ('=', rest),
            _ => return None,
        };
        user.push(sign);
        user.push_str(rest);
    }
    Some(user)
}

fn is_nonce(nonce: &str) -> bool {
    !nonce.is_empty() && nonce.bytes().all(|byte| byte.is_ascii_graphic() && byte != b',')
}

/// A log-in of which the server has answered the first message.
#[derive(Clone, Debug)]
pub struct ScramServer {
    mechanism: ScramMechanism,
    credential: Arc<ScramCredential>,
    /// There is such a user. Where not, the log-in goes on as if there were, and fails at the end.
    is_known: bool,
    header: String,
    client_nonce: String,
    /// The client's nonce followed by the server's.
    nonce: String,
    /// The client's first message and the server's, as both sign them.
    messages: String,
}

impl ScramServer {
    /// Answers the first message. `server_nonce` is random, and never used twice.
    pub fn begin(
        mechanism: ScramMechanism,
        first: &ClientFirst,
        credential: Arc<ScramCredential>,
        is_known: bool,
        server_nonce: &str,
    ) -> (Self, Vec<u8>) {
        let nonce = format!("{}{server_nonce}", first.nonce);
        let answer = format!("r={nonce},s={},i={}", BASE64.encode(&credential.salt), credential.iterations);
        let messages = format!("{},{answer}", first.bare);
        let (header, client_nonce) = (first.header.clone(), first.nonce.clone());
        (Self { mechanism, credential, is_known, header, client_nonce, nonce, messages }, answer.into())
    }

    /// The mechanism of this log-in.
    pub fn mechanism(&self) -> ScramMechanism {
        self.mechanism
    }

    /// Checks the client's proof; gives the server's own.
    pub fn finish(&self, token: &[u8]) -> Result<Vec<u8>, Failure> {
        let unreadable = || Failure::new("the last message of SCRAM cannot be read");
        let text = std::str::from_utf8(token).map_err(|_| unreadable())?;
        let (unproven, proof) = text.rsplit_once(",p=").ok_or_else(unreadable)?;
        let proof = BASE64.decode(proof).map_err(|_| unreadable())?;
        let mut fields = unproven.split(',');
        let binding = fields.next().and_then(|field| field.strip_prefix("c=")).ok_or_else(unreadable)?;
        if BASE64.decode(binding).ok().as_deref() != Some(self.header.as_bytes()) {
            return Err(Failure::new(
                "the last message of SCRAM repeats another header than the first one had",
            ));
        }
        // librdkafka before 2.6.1 puts its own nonce in front once more. Kafka refuses that, but this one form allows no replay
        // (CVE-2024-56128): it holds the server's fresh nonce, and the proof signs it.
        let nonce = fields.next().and_then(|field| field.strip_prefix("r="));
        let before = nonce.and_then(|nonce| nonce.strip_suffix(&self.nonce));
        if !before.is_some_and(|before| before.is_empty() || before == self.client_nonce) {
            return Err(Failure::new("the last message of SCRAM has another nonce"));
        }
        let signed = format!("{},{unproven}", self.messages);
        let signature = self.mechanism.sign(&self.credential.stored_key, signed.as_bytes());
        let client_key: Vec<u8> =
            signature.as_ref().iter().zip(&proof).map(|(signed, proven)| signed ^ proven).collect();
        let stored_key = self.mechanism.hash(&client_key);
        let is_right = proof.len() == self.mechanism.hash_bytes()
            && bool::from(stored_key.as_ref().ct_eq(&self.credential.stored_key));
        if !(is_right && self.is_known) {
            return Err(Failure::new("the user is unknown, or the password is another"));
        }
        let signature = self.mechanism.sign(&self.credential.server_key, signed.as_bytes());
        Ok(format!("v={}", BASE64.encode(signature)).into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The exchange that RFC 7677 prints.
    const SALT: &str = "W22ZaJ0SNY7soEsUEjb6gQ==";
    const FIRST: &str = "n,,n=user,r=rOprNGfwEbeRWgbNEkqO";
    const SERVER_NONCE: &str = "%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
    const LAST: &str = "c=biws,r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0,p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";

    fn begin(first: &str, is_known: bool) -> (ScramServer, Vec<u8>) {
        let salt = BASE64.decode(SALT).unwrap();
        let credential = ScramCredential::of_password(ScramMechanism::Sha256, "pencil", &salt, 4096);
        let first = ClientFirst::parse(first.as_bytes()).unwrap();
        ScramServer::begin(ScramMechanism::Sha256, &first, Arc::new(credential), is_known, SERVER_NONCE)
    }

    #[test]
    fn the_exchange_of_the_rfc_is_reproduced() {
        let (server, answer) = begin(FIRST, true);
        let wanted = format!("r=rOprNGfwEbeRWgbNEkqO{SERVER_NONCE},s={SALT},i=4096");
        assert_eq!(String::from_utf8(answer).unwrap(), wanted);
        let last = server.finish(LAST.as_bytes()).unwrap();
        assert_eq!(String::from_utf8(last).unwrap(), "v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4=");
    }

    #[test]
    fn whatever_is_changed_in_the_last_message_the_log_in_fails() {
        let (server, _) = begin(FIRST, true);
        for (from, to) in [
            ("biws", "eSws"),
            ("r=rOpr", "r=rOps"),
            ("k0,", "k,"),
            ("p=dHzb", "p=dHzc"),
            ("p=dHzb", "p="),
            (",p=", ",q="),
            ("AndVQ=", ""),
            ("c=", "d="),
        ] {
            let last = LAST.replacen(from, to, 1);
            assert!(server.finish(last.as_bytes()).is_err(), "{last}");
        }
        for cut in 0..LAST.len() {
            assert!(server.finish(&LAST.as_bytes()[..cut]).is_err());
        }
        let (stranger, answer) = begin(FIRST, false);
        assert_eq!(answer, begin(FIRST, true).1, "nobody sees who there is");
        assert!(stranger.finish(LAST.as_bytes()).is_err());
    }

    /// Each message has a right proof, so that the nonce alone decides.
    #[test]
    fn the_final_nonce_is_the_whole_one_or_old_librdkafkas() {
        let (server, _) = begin("n,,n=user,r=own", true);
        let salted = ScramMechanism::Sha256.salted("pencil", &BASE64.decode(SALT).unwrap(), 4096);
        let is_taken = |nonce: &str| {
            let unproven = format!("c=biws,r={}", nonce.replace('S', SERVER_NONCE));
            let signed = format!("{},{unproven}", server.messages);
            let proof = BASE64.encode(ScramMechanism::Sha256.client_proof(&salted, signed.as_bytes()));
            server.finish(format!("{unproven},p={proof}").as_bytes()).is_ok()
        };
        assert!(is_taken("ownS") && is_taken("ownownS"));
        for other in ["", "own", "S", "ownown", "ownold", "ownownold", "xownS", "ownSx", "ownownownS"] {
            assert!(!is_taken(other), "{other}");
        }
    }

    #[test]
    fn first_messages_are_read_as_clients_write_them() {
        let user = |text: &str| ClientFirst::parse(text.as_bytes()).map(|first| first.user);
        assert_eq!(user("n,,n=a=2Cb=3Dc,r=x").as_deref(), Ok("a,b=c"));
        assert_eq!(user("n,a=al,n=al,r=x,ext=1").as_deref(), Ok("al"));
        for wrong in [
            "",
            "n",
            "n,",
            "n,,",
            "n,,n=al",
            "n,,n=,r=x",
            "n,,n=al,r=",
            "n,,n=al,r=\u{7f}",
            "n,,n=a=b,r=x",
            "y,,n=al,r=x",
            "p=tls-unique,,n=al,r=x",
            "n,a=bob,n=al,r=x",
            "n,bob,n=al,r=x",
            "n,,m=x,n=al,r=x",
            "n,,n=al,r=x,tokenauth=true",
        ] {
            assert!(user(wrong).is_err(), "{wrong}");
        }
        assert!(ClientFirst::parse(b"n,,n=\xff,r=x").is_err());
    }

    #[test]
    fn who_is_not_there_has_a_salt_that_looks_like_one_and_stays() {
        let of = |user| ScramCredential::of_nobody(ScramMechanism::Sha256, b"key", user);
        assert_eq!(of("bob"), of("bob"));
        assert_ne!(of("bob").salt, of("eve").salt);
        assert_eq!(of("bob").salt.len(), RANDOM_DIGITS);
        assert!(of("bob").salt.iter().all(|byte| DIGITS.contains(byte)));
    }

    #[test]
    fn a_password_is_known_by_its_credential() {
        for mechanism in ScramMechanism::ALL {
            let credential = ScramCredential::of_password(mechanism, "pencil", b"salt", 4096);
            assert!(credential.is_of(mechanism, "pencil") && !credential.is_of(mechanism, "Pencil"));
        }
    }
}
