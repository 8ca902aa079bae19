//! Ties a session to its user's credentials, so that it ends when they change.
//!
//! The proof is an HMAC of the credentials under the session's key. Only the browser has that key, so a stored proof
//! allows no password guessing.

use aws_lc_rs::constant_time::verify_slices_are_equal;
use chronik_broker::config::ListenerAuthentication;
use chronik_metadata::MetadataImage;
use chronik_security::{PlainLogin, Principal, ScramMechanism, Secret};

use crate::http::key::Key;

/// The users whom this node's console accepts.
#[derive(Debug, Default)]
pub(in crate::http) struct Credentials {
    configured: Vec<(String, Secret)>,
    has_admin: bool,
    accepts_stored_users: bool,
    pub(super) is_admin_only: bool,
}

impl Credentials {
    pub(in crate::http) fn new(admin_password: Option<Secret>, listener: ListenerAuthentication) -> Self {
        let admin = admin_password.map(|password| (Principal::ADMIN.to_owned(), password));
        Self {
            has_admin: admin.is_some(),
            accepts_stored_users: !listener.rejects_stored_users_for_plain,
            configured: listener.users.into_values().flatten().chain(admin).collect(),
            is_admin_only: false,
        }
    }

    /// Only the built-in administrator, if there is one.
    pub(in crate::http) fn admin_only(password: Option<Secret>) -> Self {
        Self {
            accepts_stored_users: false,
            is_admin_only: true,
            ..Self::new(password, ListenerAuthentication::default())
        }
    }

    /// Whether this user may try a password.
    pub(super) fn admits(&self, user: &str) -> bool {
        !self.is_admin_only || self.has_admin && user == Principal::ADMIN
    }

    /// The proof for a login whose password is correct.
    pub(super) fn prove(&self, image: &MetadataImage, key: &Key, login: &PlainLogin) -> Option<String> {
        let proof = of_password(key, &login.user, &login.password);
        if self.is_configured(key, &login.user, &proof) {
            Some(proof)
        } else {
            self.of_stored(image, key, &login.user)
        }
    }

    /// Whether the user still has the credentials of a proof.
    pub(super) fn verify(&self, image: &MetadataImage, key: &Key, user: &str, proof: &str) -> bool {
        self.is_configured(key, user, proof) || self.of_stored(image, key, user).as_deref() == Some(proof)
    }

    /// Verifies a proof that a client may have sent, and returns that of the same credentials under another key.
    pub(in crate::http) fn convert(
        &self,
        image: &MetadataImage,
        user: &str,
        (from, proof): (&Key, &str),
        to: &Key,
    ) -> Option<String> {
        let proofs = |key| {
            let configured = self.configured.iter().filter(move |(name, _)| name == user);
            configured
                .map(move |(_, password)| of_password(key, user, password))
                .chain(self.of_stored(image, key, user))
        };
        let matches = |known: &str| verify_slices_are_equal(known.as_bytes(), proof.as_bytes()).is_ok();
        proofs(from).zip(proofs(to)).find_map(|(known, converted)| matches(&known).then_some(converted))
    }

    fn is_configured(&self, key: &Key, user: &str, proof: &str) -> bool {
        self.configured
            .iter()
            .any(|(name, password)| name == user && of_password(key, user, password) == proof)
    }

    fn of_stored(&self, image: &MetadataImage, key: &Key, user: &str) -> Option<String> {
        let stored =
            ScramMechanism::ALL.into_iter().filter_map(|mechanism| image.scram_credential(user, mechanism));
        let stored: Vec<u8> = stored.flat_map(|credential| credential.stored_key.iter().copied()).collect();
        let is_built_in = self.has_admin && user == Principal::ADMIN;
        (self.accepts_stored_users && !is_built_in && !stored.is_empty())
            .then(|| key.sign(&[b"stored", user.as_bytes(), &stored]))
    }
}

fn of_password(key: &Key, user: &str, password: &Secret) -> String {
    key.sign(&[b"configured", user.as_bytes(), password.expose().as_bytes()])
}
