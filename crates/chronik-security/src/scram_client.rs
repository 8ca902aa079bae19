//! The client's side of SCRAM, for the tools and for nodes that log in.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use subtle::ConstantTimeEq as _;

use crate::login::Failure;
use crate::{ITERATIONS_MAX, ScramMechanism, Secret};

/// A server may ask for this many times as often as Chronik does. One that asks for more wants to keep the client busy.
const ITERATIONS_FACTOR_MAX: u32 = 64;

/// A log-in that has begun.
#[derive(Clone, Debug)]
pub struct ScramClient {
    mechanism: ScramMechanism,
    password: Secret,
    nonce: String,
    bare: String,
}

/// A log-in whose proof has been sent: what is left is to check the server.
#[derive(Clone, Debug)]
pub struct ScramProof {
    server_signature: Vec<u8>,
}

impl ScramClient {
    /// Begins a log-in; gives the first message. `nonce` is random, and never used twice.
    pub fn begin(mechanism: ScramMechanism, user: &str, password: Secret, nonce: &str) -> (Self, Vec<u8>) {
        let user = user.replace('=', "=3D").replace(',', "=2C");
        let bare = format!("n={user},r={nonce}");
        let message = format!("n,,{bare}");
        (Self { mechanism, password, nonce: nonce.to_owned(), bare }, message.into())
    }

    /// Answers the server's message with the proof.
    pub fn prove(self, answer: &[u8]) -> Result<(ScramProof, Vec<u8>), Failure> {
        let unreadable = || Failure::new("the server's first message of SCRAM cannot be read");
        let answer = std::str::from_utf8(answer).map_err(|_| unreadable())?;
        let mut fields = answer.split(',');
        let mut field =
            |key: &str| fields.next().and_then(|field| field.strip_prefix(key)).ok_or_else(unreadable);
        let (nonce, salt, iterations) = (field("r=")?, field("s=")?, field("i=")?);
        if !nonce.starts_with(&self.nonce) || nonce.len() == self.nonce.len() {
            return Err(Failure::new("the server's nonce does not go on from the client's"));
        }
        let salt = BASE64.decode(salt).map_err(|_| unreadable())?;
        let iterations: u32 = iterations.parse().map_err(|_| unreadable())?;
        if ITERATIONS_MAX.saturating_mul(ITERATIONS_FACTOR_MAX) < iterations {
            return Err(Failure::new("the server wants the password hashed too often"));
        }
        let salted = self.mechanism.salted(self.password.expose(), &salt, iterations);
        let unproven = format!("c=biws,r={nonce}");
        let signed = format!("{},{answer},{unproven}", self.bare);
        let proof = self.mechanism.client_proof(&salted, signed.as_bytes());
        let server_signature = self.mechanism.server_signature(&salted, signed.as_bytes());
        Ok((ScramProof { server_signature }, format!("{unproven},p={}", BASE64.encode(proof)).into()))
    }
}

impl ScramProof {
    /// Checks that the server knows the password too.
    pub fn check(&self, last: &[u8]) -> Result<(), Failure> {
        let signature = last.strip_prefix(b"v=").and_then(|signature| BASE64.decode(signature).ok());
        let signature = signature.ok_or(Failure::new("the server's last message of SCRAM cannot be read"))?;
        if bool::from(signature.ct_eq(&self.server_signature)) {
            Ok(())
        } else {
            Err(Failure::new("the server does not know the password: it may be another one that poses as it"))
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::{ClientFirst, ScramCredential, ScramServer};

    #[test]
    fn client_and_server_prove_the_password_to_each_other() {
        for mechanism in ScramMechanism::ALL {
            let credential = Arc::new(ScramCredential::of_password(mechanism, "pencil", b"salt", 4096));
            let log_in = |password: &str| {
                let (client, first) = ScramClient::begin(mechanism, "a=b,c", password.into(), "nonce");
                let first = ClientFirst::parse(&first).unwrap();
                assert_eq!(first.user, "a=b,c");
                let (server, answer) =
                    ScramServer::begin(mechanism, &first, Arc::clone(&credential), true, "more");
                let (proof, last) = client.prove(&answer).unwrap();
                server.finish(&last).map(|end| proof.check(&end))
            };
            assert_eq!(log_in("pencil"), Ok(Ok(())));
            assert!(log_in("Pencil").is_err());
        }
    }

    #[test]
    fn a_server_that_does_not_know_the_password_is_found_out() {
        let begin = || ScramClient::begin(ScramMechanism::Sha256, "al", "pencil".into(), "nonce").0;
        for wrong in
            ["", "r=other,s=AA==,i=1", "r=nonce,s=AA==,i=1", "r=nonce1,s=?,i=1", "r=nonce1,s=AA==,i=99999999"]
        {
            assert!(begin().prove(wrong.as_bytes()).is_err(), "{wrong}");
        }
        let (proof, _) = begin().prove(b"r=nonce1,s=AA==,i=4096").unwrap();
        assert!(proof.check(b"v=AAAA").is_err() && proof.check(b"e=no").is_err());
    }
}
