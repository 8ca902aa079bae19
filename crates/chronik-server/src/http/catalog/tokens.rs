//! The catalog's tokens, which no other API accepts.
//!
//! A token has an expiry time, a user, and an HMAC of that user's credentials under a key that is derived from those
//! two and the nodes' secret. So every node can check it, it ends when the password changes, and it allows no password
//! guessing. Nodes without a secret share random ones through the metadata log.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use chronik_broker::{Login, LoginOutcome};
use chronik_security::{Principal, Secret};

use crate::config::Config;
use crate::http::authentication::{Authentication, Client, Rejection};
use crate::http::key::Key;
use crate::http::login::{LoginError, Verified};
use crate::http::shared_state::SharedState;

/// Distinguishes these tokens from an identity provider's.
pub(super) const PREFIX: &str = "chronik-catalog-";
pub(super) const LIFETIME_SECONDS: i64 = 3_600;
/// The start of the name of a random secret in the shared state. The id of its node follows.
const ENTRY_PREFIX: &str = "catalog.secret.";

/// Issues and checks tokens.
#[derive(Debug)]
pub(super) struct Tokens {
    state: Arc<SharedState>,
    authentication: Arc<Authentication>,
    /// The first signs, and all are accepted.
    secrets: Vec<Secret>,
    node_id: i32,
}

impl Tokens {
    pub(super) fn new(
        config: &Config,
        state: &Arc<SharedState>,
        authentication: &Arc<Authentication>,
    ) -> Self {
        Self {
            state: Arc::clone(state),
            authentication: Arc::clone(authentication),
            secrets: config.signing_secrets(),
            node_id: config.node_id.0,
        }
    }

    fn now_seconds(&self) -> i64 {
        self.state.telemetry.clock().now().wall.get() / 1_000
    }

    /// The secrets with which a node may have signed.
    fn secrets_of(&self, issuer: i32) -> Vec<Secret> {
        if !self.secrets.is_empty() {
            return self.secrets.clone();
        }
        self.state.get(&format!("{ENTRY_PREFIX}{issuer}")).iter().map(|it| it.as_str().into()).collect()
    }

    pub(super) async fn issue(&self, verified: &Verified) -> Result<String, LoginError> {
        let issuer = self.node_id;
        if self.secrets_of(issuer).is_empty() {
            let secret = Key::generate().ok_or(LoginError::Failed)?.secret().expose().to_owned();
            // Until this is committed, only this node accepts the token.
            self.state.change([(format!("{ENTRY_PREFIX}{issuer}"), Some(secret))].into()).await;
        }
        let claims =
            format!("{issuer} {} {}", self.now_seconds() + LIFETIME_SECONDS, verified.principal.encode());
        let key = derive_key(self.secrets_of(issuer).first().ok_or(LoginError::Failed)?, &claims);
        let proof = self.authentication.export(verified, &key).ok_or(LoginError::Wrong)?;
        Ok(format!("{PREFIX}{}.{proof}", URL_SAFE_NO_PAD.encode(claims)))
    }

    /// Authenticates a client, and writes the audit event.
    pub(super) fn check(&self, client: &Client, token: &str) -> Result<Verified, Rejection> {
        self.authentication.check_encryption(client, Login::BEARER, None)?;
        let verified = self.verify(token, self.now_seconds());
        let expired = verified.is_none().then(|| self.verify(token, 0)).flatten();
        let user = expired.as_ref().map(|it| it.principal.name());
        let failed = LoginOutcome::Failed { user, cause: "the token is invalid or has expired" };
        let outcome = verified.as_ref().map_or(failed, |it| LoginOutcome::LoggedIn(&it.principal));
        self.authentication.audit(client, Login::BEARER, outcome);
        verified.ok_or(Rejection::Missing(
            "the token is invalid, has expired, or predates a password change; request a new one",
        ))
    }

    fn verify(&self, token: &str, now_seconds: i64) -> Option<Verified> {
        let (claims, proof) = token.strip_prefix(PREFIX)?.split_once('.')?;
        let claims = String::from_utf8(URL_SAFE_NO_PAD.decode(claims).ok()?).ok()?;
        let mut fields = claims.splitn(3, ' ');
        let secrets = self.secrets_of(fields.next()?.parse().ok()?);
        let expiry: i64 = fields.next()?.parse().ok()?;
        let principal =
            Principal::decode(fields.next()?).filter(|it| now_seconds < expiry && it.groups().is_empty())?;
        secrets
            .iter()
            .find_map(|secret| self.authentication.import(&principal, proof, &derive_key(secret, &claims)))
    }
}

fn derive_key(secret: &Secret, claims: &str) -> Key {
    Key::claimed(&Key::claimed(secret.expose()).sign(&[b"catalog token", claims.as_bytes()]))
}

#[cfg(test)]
mod tests {
    use chronik_net::Clock;

    use super::*;
    use crate::config::{self, CATALOG_LISTENER, Command};
    use crate::metrics::Telemetry;

    /// Each character of `secrets` stands for one cluster secret.
    fn node(secrets: &str, password: &str) -> Tokens {
        let secrets: Vec<_> =
            secrets.chars().map(|it| format!("{it}0123456789abcdefghijklmnopqrstuvwxyz")).collect();
        let variables =
            [("CHRONIK_CLUSTER_SECRET", secrets.join(",")), ("CHRONIK_ADMIN_PASSWORD", password.to_owned())];
        let variables = variables.map(|(name, value)| (name.into(), value.into()));
        let loaded =
            config::load(["chronik-server".into()], variables, |_| Err(std::io::ErrorKind::NotFound.into()));
        let Command::Run(config) = loaded.unwrap() else { panic!("there is no command") };
        let telemetry = Telemetry::new(Clock::start(), 1);
        let authentication = Authentication::new(CATALOG_LISTENER, &config, &[], &telemetry).unwrap();
        Tokens::new(&config, &SharedState::new(&telemetry), &Arc::new(authentication))
    }

    #[tokio::test]
    async fn token_is_valid_on_other_nodes_until_it_expires_or_the_password_or_secret_changes() {
        let (password, admin) = ("the-first-password", Principal::built_in_admin());
        let (issuer, key) = (node("a", password), Key::claimed("key"));
        let proof = key.sign(&[b"configured", b"admin", password.as_bytes()]);
        let before = issuer.now_seconds();
        let token = issuer.issue(&issuer.authentication.import(&admin, &proof, &key).unwrap()).await.unwrap();

        assert_eq!(node("ba", password).verify(&token, before + 3_599).unwrap().principal, admin);
        assert!(issuer.verify(&token, issuer.now_seconds() + 3_600).is_none());
        assert!(node("b", password).verify(&token, before).is_none());
        assert!(node("a", "the-second-password").verify(&token, before).is_none());
        let extended = URL_SAFE_NO_PAD.encode(format!("{} {} {}", issuer.node_id, i64::MAX, admin.encode()));
        assert!(
            issuer
                .verify(&format!("{PREFIX}{extended}.{}", token.split_once('.').unwrap().1), before)
                .is_none()
        );
        assert!((0..token.len()).all(|length| issuer.verify(&token[..length], before).is_none()));
    }
}
