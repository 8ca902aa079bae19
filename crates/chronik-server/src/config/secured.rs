//! Derives the node's security mode, users and authorization from the settings.
//!
//! | Setting | Nodes | Clients | ACLs |
//! |---|---|---|---|
//! | none | trust each other | have full access | not used |
//! | `cluster.secret` | authenticate with it | authenticate | enforced |
//! | `admin.password` on a standalone node | | authenticate | enforced |
//! | `authorizer.class.name` on a standalone node | | as the listeners require | enforced |
//!
//! `security=transition` offers all of this, but also accepts unauthenticated connections.

use std::io;
use std::path::Path;

use chronik_broker::config::{Authorization, SecurityConfig};
use chronik_config::{SecurityMode, SettingDef};
use chronik_net::tls::{NodeAuthentication, NodeKeys, admin_password, metrics_token};
use chronik_security::{Principal, Secret};

use super::byte_order_mark::{self, is_marked, strip, stripped, with_variants};
use super::load::{ConfigError, SettingSource};
use super::options::Config;

/// Any peer can obtain a public key derived from the secret, so a short secret could be brute-forced offline.
const SECRET_CHARS_MIN: usize = 32;
/// The Kafka authorizers whose behaviour Chronik implements: the current one, and its predecessor.
pub(super) const AUTHORIZERS: [&str; 2] =
    ["org.apache.kafka.metadata.authorizer.StandardAuthorizer", "kafka.security.authorizer.AclAuthorizer"];

/// Reads a secret from a file.
pub(super) fn read_secret(
    config: &Config,
    setting: &'static str,
    (text, path): (Option<&Secret>, Option<&Path>),
    read: &mut impl FnMut(&Path) -> io::Result<Vec<u8>>,
) -> Result<Option<Secret>, ConfigError> {
    let Some(path) = path else { return Ok(text.cloned()) };
    let written = config.values.written(&format!("{setting}.file"));
    if text.is_some() {
        return Err(ConfigError::Duplicate { first: config.values.written(setting), second: written });
    }
    let refuse = |what: &str| {
        Err(ConfigError::Contradiction(format!("{written} is '{}', which {what}", path.display())))
    };
    match read(path).map(byte_order_mark::decode) {
        Err(error) => refuse(&format!("cannot be read: {error}")),
        Ok(Err(_)) => refuse("is not a text file; save it as UTF-8"),
        Ok(Ok(text)) if strip(&text).is_empty() => refuse("is empty"),
        Ok(Ok(text)) => Ok(Some(Secret::from(text.trim()))),
    }
}

impl Config {
    /// Reads the files that hold secrets.
    pub(super) fn read_secret_files(
        &mut self,
        mut read: impl FnMut(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<(), ConfigError> {
        let secret = (self.cluster_secret.as_ref(), self.cluster_secret_file.as_deref());
        self.cluster_secret = read_secret(self, "cluster.secret", secret, &mut read)?;
        let password = (self.admin_password.as_ref(), self.admin_password_file.as_deref());
        self.admin_password = read_secret(self, "admin.password", password, &mut read)?;
        let token = (self.metrics_token.as_ref(), self.metrics_token_file.as_deref());
        self.metrics_token = read_secret(self, "metrics.token", token, &mut read)?;
        self.strip_byte_order_marks();
        self.read_jaas_file(&mut read);
        Ok(())
    }

    /// Removes byte order marks from the password and the token, and warns that 0.2.0 kept them.
    fn strip_byte_order_marks(&mut self) {
        for (what, secret, affected) in [
            ("cluster secret", &self.settings.cluster_secret, "a derived admin password or metrics token"),
            ("admin password", &self.settings.admin_password, "the password"),
            ("metrics token", &self.settings.metrics_token, "the token"),
        ] {
            if secret.as_ref().is_some_and(is_marked) {
                self.values.warn(format!(
                    "The {what} starts with a byte order mark, which is ignored. Chronik 0.2.0 included it, so {affected} \
                     has changed since that release; 'chronik-server client-properties' prints the current credentials"
                ));
            }
        }
        self.admin_password = self.admin_password.as_ref().map(stripped);
        self.metrics_token = self.metrics_token.as_ref().map(stripped);
    }

    /// The cluster secrets. The first is used, and all are accepted.
    fn secrets(&self) -> Vec<Secret> {
        let all = self.cluster_secret.iter().flat_map(|text| text.expose().split(','));
        all.map(str::trim).filter(|secret| !secret.is_empty()).map(Secret::from).collect()
    }

    /// The secrets of the node keys. The first is used, and all are accepted.
    pub(crate) fn signing_secrets(&self) -> Vec<Secret> {
        self.node_secrets().iter().chain(&self.secrets()).map(stripped).collect()
    }

    /// Whether nodes and clients must authenticate.
    pub fn security_mode(&self) -> SecurityMode {
        let is_wanted = self.cluster_secret.is_some() || self.admin_password.is_some();
        self.security.unwrap_or(if is_wanted { SecurityMode::Enforced } else { SecurityMode::Off })
    }

    /// The password of `admin`, if that user exists.
    pub fn admin_user_password(&self) -> Option<Secret> {
        if self.security_mode() == SecurityMode::Off {
            return None;
        }
        self.admin_password.clone().or_else(|| self.secrets().first().map(|it| admin_password(&stripped(it))))
    }

    /// The token required to read metrics, if any.
    pub fn token_for_metrics(&self) -> Option<Secret> {
        if self.security_mode() == SecurityMode::Off && self.metrics_token.is_none() {
            return None;
        }
        self.metrics_token.clone().or_else(|| self.secrets().first().map(|it| metrics_token(&stripped(it))))
    }

    /// How this node authenticates to other nodes.
    pub fn node_proof(&self) -> Result<NodeAuthentication, rustls::Error> {
        let secrets = self.secrets();
        if !self.node_secrets().is_empty() {
            return Ok(NodeAuthentication::Required(NodeKeys::new(&self.node_secrets())?));
        }
        match self.security_mode() {
            SecurityMode::Off => Ok(NodeAuthentication::None),
            _ if secrets.is_empty() => Ok(NodeAuthentication::None),
            SecurityMode::Enforced => {
                Ok(NodeAuthentication::Required(NodeKeys::new(&with_variants(&secrets))?))
            }
            SecurityMode::Transition => {
                Ok(NodeAuthentication::Optional(NodeKeys::new(&with_variants(&secrets))?))
            }
        }
    }

    /// The broker's security configuration.
    pub(super) fn security_config(&self) -> SecurityConfig {
        let admin_password = self.admin_user_password();
        let named = self
            .super_users
            .iter()
            .flat_map(|users| users.split(';'))
            .filter_map(|user| Principal::parse(user.trim()));
        SecurityConfig {
            authorization: match self.security_mode() {
                SecurityMode::Enforced => Authorization::Enforced,
                SecurityMode::Transition => Authorization::AuditOnly,
                SecurityMode::Off if self.authorizer_class_name.is_some() => Authorization::Enforced,
                SecurityMode::Off => Authorization::Off,
            },
            super_users: named.chain(admin_password.is_some().then(Principal::built_in_admin)).collect(),
            admin_password,
            listeners: self.authentication_by_listener(),
            initial_users: self.initial_users().unwrap_or_default(),
            secured_flag: match self.security_mode() {
                SecurityMode::Enforced => Some(true),
                // Only an explicit `security=off` disables security on a secured cluster.
                SecurityMode::Off => self.security.map(|_| false),
                SecurityMode::Transition => None,
            },
        }
    }

    /// Rejects incomplete or invalid security settings.
    pub(super) fn check_secured(&self) -> Result<(), ConfigError> {
        let written = |name: &str| self.values.written(name);
        let refuse = |text: String| Err(ConfigError::Unprotected(text));
        self.check_node_secrets(SECRET_CHARS_MIN)?;
        for secret in self.secrets() {
            let count = secret.expose().chars().count();
            if count < SECRET_CHARS_MIN {
                return refuse(format!(
                    "{} has {count} characters, but needs at least {SECRET_CHARS_MIN}; generate one with: \
                     openssl rand -base64 32",
                    written("cluster.secret")
                ));
            }
        }
        let has_secret = self.cluster_secret.is_some();
        let is_wanted = has_secret || self.admin_password.is_some();
        if let Some(mode @ (SecurityMode::Enforced | SecurityMode::Transition)) = self.security
            && !is_wanted
        {
            return refuse(format!(
                "{} is '{}', but no secret is configured; set CHRONIK_CLUSTER_SECRET to the same value on \
                 every node",
                written("security"),
                mode.as_str()
            ));
        }
        if let Some(class) =
            self.authorizer_class_name.as_deref().filter(|class| !AUTHORIZERS.contains(class))
        {
            return refuse(format!(
                "{} is '{class}', but Chronik supports only {}; set it to that, or remove the line \
                 if only trusted clients can reach this node",
                written("authorizer.class.name"),
                AUTHORIZERS[0]
            ));
        }
        let by = [
            ("admin.password", self.admin_password.is_some()),
            ("authorizer.class.name", self.authorizer_class_name.is_some()),
        ];
        if let Some((name, _)) =
            by.into_iter().find(|(_, is_set)| *is_set && self.is_clustered() && !has_secret)
        {
            return refuse(format!(
                "{} is set, but any host that reaches this cluster's ports could impersonate a node; also \
                 set CHRONIK_CLUSTER_SECRET, to the same value on every node",
                written(name)
            ));
        }
        if let Some(text) = &self.super_users
            && let Some(wrong) = text
                .split(';')
                .map(str::trim)
                .find(|user| !user.is_empty() && Principal::parse(user).is_none())
        {
            return Err(ConfigError::Value {
                written: written("super.users"),
                value: wrong.to_owned(),
                form: "a list such as User:alice;User:bob".to_owned(),
                detail: None,
            });
        }
        self.initial_users()?;
        self.check_jaas()
    }

    /// The error to report if the data directory belongs to a secured node; `None` if security is configured or
    /// explicitly off.
    pub fn missing_security_error(&self) -> Option<String> {
        let is_explicit = self.security_mode() != SecurityMode::Off || self.security.is_some();
        (!is_explicit).then(|| {
            let setting = if self.is_clustered() { "cluster.secret" } else { "admin.password" };
            let name = SettingDef::find(setting).map_or_default(SettingDef::env_name);
            format!(
                "the data directory belongs to a secured node, but neither CHRONIK_CLUSTER_SECRET nor \
                 CHRONIK_ADMIN_PASSWORD is set; set {name} to its previous value, or set CHRONIK_SECURITY=off \
                 to disable authentication and authorization"
            )
        })
    }
}

/// Whether the setting is a `sasl.jaas.config`, with or without a prefix.
pub(super) fn is_jaas(written: &SettingSource) -> bool {
    written.name == "sasl.jaas.config" || written.name.ends_with(".sasl.jaas.config")
}
