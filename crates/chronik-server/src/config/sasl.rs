//! Derives each listener's SASL mechanisms, users and session limits.

use std::collections::BTreeMap;
use std::sync::Arc;

use chronik_broker::config::ListenerAuthentication;
use chronik_config::{SecurityMode, SettingDef, Value};
use chronik_net::Mechanisms;
use chronik_net::tls::ClientAuth;
use chronik_security::{InitialUser, Mechanism, Principal};

use super::kerberos::KerberosSettings;
use super::load::{ConfigError, SettingSource};
use super::options::Config;
use super::security::{ListenerSettings, ListenerView};
use super::tokens::{self, TokenSettings};

/// The listener name under which the console checks passwords. It appears in the audit log.
pub(crate) const CONSOLE_LISTENER: &str = "the console";
/// The same for the schema registry's port.
pub(crate) const REGISTRY_LISTENER: &str = "the schema registry";
/// The same for the Iceberg catalog.
pub(crate) const CATALOG_LISTENER: &str = "the catalog";

const MECHANISMS: &str = "sasl.enabled.mechanisms";
const NO_KEYTAB: &str =
    "the JAAS configuration has no Krb5LoginModule entry with the broker's keyTab and principal";
const INITIAL_USERS: &str = "sasl.scram.initial.users";

/// The SASL settings of one listener. The default is no SASL.
#[derive(Default)]
pub(super) struct Sasl {
    pub(super) mechanisms: Mechanisms,
    pub(super) authentication: ListenerAuthentication,
    pub(super) tokens: Option<TokenSettings>,
    pub(super) kerberos: Option<KerberosSettings>,
    pub(super) warnings: Vec<String>,
}

impl ListenerView<'_> {
    /// The value and source of a setting, which may have a mechanism's prefix after the listener's.
    pub(super) fn mechanism_text(&self, mechanism: Mechanism, name: &str) -> Option<(&str, SettingSource)> {
        self.own_text(&format!("{}.{name}", mechanism.name().to_ascii_lowercase()))
            .or_else(|| self.text(name))
    }

    /// Parses such a setting, if it is set.
    pub(super) fn mechanism_value<T: Value>(
        &self,
        mechanism: Mechanism,
        name: &str,
    ) -> Result<Option<T>, ConfigError> {
        let Some(((text, written), spec)) = self.mechanism_text(mechanism, name).zip(SettingDef::find(name))
        else {
            return Ok(None);
        };
        let invalid =
            |detail| ConfigError::Value { written, value: text.to_owned(), form: spec.form(), detail };
        spec.parse(text).map(Some).map_err(invalid)
    }

    /// The settings of a listener that uses SASL. `because` names the setting that requires it.
    pub(super) fn sasl(&self, because: &str) -> Result<Sasl, ConfigError> {
        let config = self.config;
        let kerberos = self.kerberos_settings()?;
        let parse =
            |name: &str| name.parse().ok().filter(|it| *it != Mechanism::Gssapi || kerberos.is_some());
        let named: Vec<Mechanism> = self.list(MECHANISMS, parse).map_err(|error| {
            match self.text(MECHANISMS).filter(|(text, _)| *text == Mechanism::Gssapi.name()) {
                Some((_, written)) => {
                    ConfigError::Contradiction(format!("{written} is 'GSSAPI', but {NO_KEYTAB}"))
                }
                None => error,
            }
        })?;
        let mechanisms = self.mechanisms(&named, kerberos.is_some())?;
        let is_enabled = |mechanism| mechanisms.encrypted.contains(&mechanism);
        let tokens = if is_enabled(Mechanism::OAuthBearer) { self.token_settings()? } else { None };
        let mut authentication = ListenerAuthentication::default();
        // Users can be stored later, through another listener.
        let mut has_users = named.iter().any(|mechanism| matches!(mechanism, Mechanism::Scram(_)))
            || tokens.is_some()
            || config.admin_user_password().is_some()
            || config.sasl_scram_initial_users.is_some();
        for &mechanism in mechanisms.encrypted.iter() {
            let users = self.jaas_users(mechanism)?;
            has_users |= !users.is_empty() || self.has_jaas_entry(mechanism)?;
            authentication.users.insert(mechanism, users);
            if let Some(ms) = self.mechanism_value(mechanism, "connections.max.reauth.ms")? {
                authentication.reauth_ms_max.insert(mechanism, ms);
            }
        }
        if !has_users {
            return Err(ConfigError::Unprotected(format!(
                "{because}, but there is no user to authenticate as; set CHRONIK_ADMIN_PASSWORD, \
                 CHRONIK_CLUSTER_SECRET in a cluster, or listener.name.{}.plain.sasl.jaas.config",
                self.name
            )));
        }
        authentication.rejects_stored_users_for_plain = config.security_mode() == SecurityMode::Off
            && named.contains(&Mechanism::Plain)
            && self.has_jaas_entry(Mechanism::Plain)?;
        let listed = self.text(MECHANISMS).into_iter().flat_map(|(text, _)| text.split(',')).map(str::trim);
        let unsupported = listed.filter(|name| !name.is_empty() && parse(name).is_none());
        let warnings = unsupported
            .map(|name| match name {
                "GSSAPI" => format!("clients that use GSSAPI are rejected, because {NO_KEYTAB}"),
                _ => {
                    format!("the SASL mechanism {name} is not supported, so clients that use it are rejected")
                }
            })
            .chain(tokens.iter().flat_map(TokenSettings::weaknesses).map(str::to_owned))
            .collect();
        let kerberos = kerberos.filter(|_| is_enabled(Mechanism::Gssapi));
        Ok(Sasl { mechanisms, authentication, tokens, kerberos, warnings })
    }

    /// The enabled mechanisms. PLAIN and OAUTHBEARER are offered only over TLS, unless `named` lists them.
    fn mechanisms(&self, named: &[Mechanism], has_kerberos: bool) -> Result<Mechanisms, ConfigError> {
        let has_tokens = self.has_token_issuer();
        if let Some((_, written)) = self.text(MECHANISMS) {
            if named.contains(&Mechanism::OAuthBearer) && !has_tokens {
                return Err(ConfigError::Contradiction(format!(
                    "{written} includes OAUTHBEARER, but the listener {} has no token issuer, and Chronik does not \
                     accept unsigned tokens; set {}",
                    self.name.to_ascii_uppercase(),
                    tokens::URL
                )));
            }
            return Ok(Mechanisms { encrypted: named.into(), plain: named.into() });
        }
        if has_kerberos && self.config.admin_user_password().is_none() {
            // Kafka's default. Stored users must not gain access to a listener that was for Kerberos alone.
            return Ok(Mechanisms {
                encrypted: [Mechanism::Gssapi].into(),
                plain: [Mechanism::Gssapi].into(),
            });
        }
        let by_default = |is_encrypted: bool| {
            let is_enabled = |mechanism: &Mechanism| match mechanism {
                Mechanism::Scram(_) => true,
                Mechanism::Plain => is_encrypted,
                Mechanism::OAuthBearer => is_encrypted && has_tokens,
                Mechanism::Gssapi => has_kerberos,
            };
            Mechanism::ALL.into_iter().filter(is_enabled).collect()
        };
        Ok(Mechanisms { encrypted: by_default(true), plain: by_default(false) })
    }
}

impl ListenerSettings {
    /// Whether the listener accepts a password as the only credential. If none does, the console's login would bypass
    /// their authentication.
    pub(crate) fn accepts_password_alone(&self) -> bool {
        !self.requires_certificate()
            && self
                .mechanisms
                .encrypted
                .iter()
                .any(|mechanism| matches!(mechanism, Mechanism::Scram(_) | Mechanism::Plain))
    }

    /// Whether the listener accepts an OAUTHBEARER token as the only credential.
    pub(crate) fn accepts_token_alone(&self) -> bool {
        !self.requires_certificate() && self.tokens.is_some()
    }

    /// Whether a client certificate alone authenticates a client.
    pub(crate) fn accepts_certificate_alone(&self) -> bool {
        self.rules.is_some() && self.tls.as_ref().is_some_and(|tls| tls.client_auth != ClientAuth::None)
    }
}

impl Config {
    /// The SASL settings of each listener, the console, the catalog and the schema registry, by name.
    pub(super) fn authentication_by_listener(&self) -> BTreeMap<Option<Arc<str>>, ListenerAuthentication> {
        // Loading the configuration has already reported any error.
        let listeners = self.listener_settings().unwrap_or_default();
        let console = (Some(CONSOLE_LISTENER.into()), self.console_authentication(&listeners));
        let catalog = (Some(CATALOG_LISTENER.into()), console.1.clone());
        let registry = self.registry_port().map(|_| (Some(REGISTRY_LISTENER.into()), console.1.clone()));
        listeners
            .into_iter()
            .chain(self.controller_listener_definition().and_then(Result::ok))
            .map(|listener| (listener.name, listener.authentication))
            .chain([console, catalog])
            .chain(registry)
            .collect()
    }

    /// The console accepts the users of the listeners on which a password suffices. If there is no such listener, it is
    /// enabled only explicitly, and accepts the users of all.
    pub(crate) fn console_authentication(&self, listeners: &[ListenerSettings]) -> ListenerAuthentication {
        let is_explicit = !listeners.iter().any(ListenerSettings::accepts_password_alone);
        let listeners = listeners.iter().filter(|listener| is_explicit || listener.accepts_password_alone());
        let users = listeners.clone().flat_map(|listener| listener.authentication.users.values().flatten());
        // In the console, this name always means the built-in administrator, if there is one.
        let has_admin = self.admin_user_password().is_some();
        let users = users.filter(|(user, _)| !(has_admin && user == Principal::ADMIN));
        let accepts_stored_users = |listener: &ListenerSettings| {
            !listener.authentication.rejects_stored_users_for_plain
                || listener
                    .mechanisms
                    .encrypted
                    .iter()
                    .any(|mechanism| matches!(mechanism, Mechanism::Scram(_)))
        };
        ListenerAuthentication {
            users: [(Mechanism::Plain, users.cloned().collect())].into(),
            rejects_stored_users_for_plain: !listeners.clone().any(accepts_stored_users),
            reauth_ms_max: BTreeMap::new(),
        }
    }

    /// The SCRAM users to store in a new cluster.
    pub(super) fn initial_users(&self) -> Result<Vec<InitialUser>, ConfigError> {
        let Some(text) = &self.sasl_scram_initial_users else { return Ok(Vec::new()) };
        let written = self.values.written(INITIAL_USERS);
        let users = InitialUser::parse_list(text.expose()).map_err(|cause| {
            ConfigError::Unprotected(format!(
                "{written} cannot be parsed: {cause}; an entry should look like \
                 SCRAM-SHA-512=[name=alice,password=secret]"
            ))
        })?;
        let is_shadowed = |user: &InitialUser| {
            let admin_password = self.admin_user_password().filter(|_| user.name == Principal::ADMIN);
            admin_password
                .is_some_and(|own| !user.credential(b"salt").matches_password(user.mechanism, own.expose()))
        };
        if users.iter().any(is_shadowed) {
            return Err(ConfigError::Contradiction(format!(
                "{written} defines the user admin, but the built-in user admin has another password and takes \
                 precedence; set CHRONIK_ADMIN_PASSWORD to the same password, or rename the user"
            )));
        }
        Ok(users)
    }
}

#[cfg(test)]
mod tests;
