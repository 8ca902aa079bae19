//! Finds the JAAS entries of a listener, and the users that they define.
//!
//! For each mechanism, the first of these sources that exists applies, as in Kafka:
//!
//! 1. `listener.name.LISTENER.MECHANISM.sasl.jaas.config`
//! 2. the section `LISTENER.KafkaServer` of the JAAS file
//! 3. its section `KafkaServer`
//!
//! Kafka does not start without one. Chronik then uses the users of the listener's other `sasl.jaas.config` settings,
//! and of those that name no listener.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use chronik_security::{JaasEntry, JaasFile, Mechanism, Secret};
use chronik_types::text::decode_properties;

use super::external::ExternalListeners;
use super::load::{ConfigError, SettingSource};
use super::options::Config;
use super::security::{LISTENER_PREFIX, ListenerView};

/// The setting that names the JAAS file.
const FILE: &str = "java.security.auth.login.config";
const SERVER_SECTION: &str = "KafkaServer";
const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
pub(super) const OAUTH_MODULE: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule";
pub(super) const KERBEROS_MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule";
/// The login modules whose behaviour Chronik implements.
const MODULES: [&str; 4] =
    [KERBEROS_MODULE, PLAIN_MODULE, "org.apache.kafka.common.security.scram.ScramLoginModule", OAUTH_MODULE];
/// The prefix of a user name among the options.
const USER_PREFIX: &str = "user_";

/// Users and their passwords.
type Users = Vec<(String, Secret)>;

/// The JAAS entries that Kafka would use for one listener and mechanism.
struct Context {
    entries: Vec<JaasEntry>,
    is_from_file: bool,
}

impl Context {
    fn of_module<'a>(&'a self, module: &'a str) -> impl Iterator<Item = &'a JaasEntry> {
        self.entries.iter().filter(move |entry| entry.module == module)
    }
}

impl Config {
    /// Reads the JAAS file. As in Kafka, an unusable file is an error only if a listener needs it.
    pub(super) fn read_jaas_file(&mut self, read: &mut impl FnMut(&Path) -> io::Result<Vec<u8>>) {
        let Some(path) = &self.java_security_auth_login_config else { return };
        let parsed = read(path).map_err(|error| format!("cannot be read: {error}")).and_then(|bytes| {
            let text = decode_properties(&bytes).map_err(|error| format!("cannot be decoded: {error}"))?;
            JaasFile::parse(&text).map_err(|error| format!("is not a valid JAAS file: {error}"))
        });
        let written = self.values.written(FILE);
        self.jaas_file =
            Some(parsed.map_err(|cause| format!("{written} is '{}', which {cause}", path.display())));
    }

    /// Rejects every `sasl.jaas.config` that Chronik cannot honour.
    pub(super) fn check_jaas(&self) -> Result<(), ConfigError> {
        self.values.jaas_configs().try_for_each(|(text, written)| parse_setting(text, written).map(drop))
    }

    fn jaas_context(&self, listener: &str, mechanism: &str) -> Result<Option<Context>, ConfigError> {
        let listener = listener.to_ascii_lowercase();
        let name = format!("{LISTENER_PREFIX}{listener}.{}.sasl.jaas.config", mechanism.to_ascii_lowercase());
        if let Some((text, written)) = self.values.listener_setting(&name) {
            return Ok(Some(Context { entries: vec![parse_setting(text, &written)?], is_from_file: false }));
        }
        let Some(file) = &self.jaas_file else { return Ok(None) };
        let file = file.as_ref().map_err(|error| ConfigError::Unprotected(error.clone()))?;
        let own_section = format!("{listener}.{SERVER_SECTION}");
        let found =
            [&own_section, SERVER_SECTION].into_iter().find_map(|name| Some((name, file.section(name)?)));
        let Some((name, entries)) = found else { return Ok(None) };
        let source = format!("the section {name} of the JAAS file ({})", self.values.written(FILE));
        for entry in entries {
            check_module(entry, &source)?;
            if entry.options.values().any(|value| has_system_property(value.expose())) {
                return Err(ConfigError::Unprotected(format!(
                    "{source} has a value with ${{…}}, but Chronik has no Java system properties to expand; write \
                     the value itself, or use sasl.jaas.config with config.providers"
                )));
            }
        }
        Ok(Some(Context { entries: entries.to_vec(), is_from_file: true }))
    }

    /// The `username` and `password` with which Kafka would authenticate to other nodes on a listener.
    pub fn jaas_login(&self, listener: &str, mechanism: &str) -> Option<(String, Secret)> {
        let context = self.jaas_context(listener, mechanism).ok()??;
        context.entries.iter().find_map(|entry| {
            Some((entry.options.get("username")?.expose().to_owned(), entry.options.get("password")?.clone()))
        })
    }

    /// The PLAIN users that Kafka would accept on a listener, which may be a controller listener.
    pub fn jaas_plain_users(&self, listener: &str) -> Vec<(String, Secret)> {
        let context = self.jaas_context(listener, Mechanism::Plain.name()).ok().flatten();
        context.map_or_default(|context| users_of(context.of_module(PLAIN_MODULE)))
    }
}

impl ListenerView<'_> {
    /// Whether the listener has a JAAS entry that Kafka would use for this mechanism.
    pub(super) fn has_jaas_entry(&self, mechanism: Mechanism) -> Result<bool, ConfigError> {
        Ok(self.config.jaas_context(&self.name, mechanism.name())?.is_some())
    }

    /// The users that the JAAS configuration defines for a mechanism on this listener.
    pub(super) fn jaas_users(&self, mechanism: Mechanism) -> Result<Users, ConfigError> {
        Ok(match (mechanism, self.config.jaas_context(&self.name, mechanism.name())?) {
            (Mechanism::Plain, Some(context)) => users_of(context.of_module(PLAIN_MODULE)),
            // Kafka ignores users in a SCRAM setting. Earlier releases required them, so they remain valid until a
            // credential of the same name is stored.
            (Mechanism::Scram(_), Some(context)) if !context.is_from_file => users_of(&context.entries),
            (Mechanism::OAuthBearer | Mechanism::Gssapi, _) | (Mechanism::Scram(_), Some(_)) => Vec::new(),
            (_, None) => {
                let settings = self.config.values.jaas_configs().filter(|(_, written)| self.shares(written));
                let entries = settings.map(|(text, written)| parse_setting(text, written));
                users_of(&entries.collect::<Result<Vec<_>, _>>()?)
            }
        })
    }

    /// Whether a `sasl.jaas.config` names this listener or none. A listener that Kafka's settings do not define also
    /// takes those for names that no other listener has.
    fn shares(&self, written: &SettingSource) -> bool {
        let named = written.name.strip_prefix(LISTENER_PREFIX).and_then(|rest| rest.split_once('.'));
        let Some((listener, _)) = named else { return true };
        let external = self.config.external_listeners.iter().flat_map(ExternalListeners::as_slice);
        let mut others = external.map(|other| other.name.as_str()).chain(["plaintext", "controller"]);
        listener.eq_ignore_ascii_case(&self.name)
            || !self.is_from_kafka && !others.any(|other| other.eq_ignore_ascii_case(listener))
    }

    /// The `ssl.*` options of the OAUTHBEARER login module, with which Kafka connects to the JWKS endpoint.
    pub(super) fn jwks_tls_options(&self) -> Result<BTreeMap<String, Secret>, ConfigError> {
        let mut options = self.module_options(Mechanism::OAuthBearer, OAUTH_MODULE)?.unwrap_or_default();
        options.retain(|name, _| name.starts_with("ssl."));
        Ok(options)
    }

    /// The options of the listener's entries with this login module, if it has any.
    pub(super) fn module_options(
        &self,
        mechanism: Mechanism,
        module: &str,
    ) -> Result<Option<BTreeMap<String, Secret>>, ConfigError> {
        let context = self.config.jaas_context(&self.name, mechanism.name())?;
        let entries: Vec<_> = context.iter().flat_map(|context| context.of_module(module)).collect();
        Ok((!entries.is_empty())
            .then(|| entries.into_iter().flat_map(|entry| entry.options.clone()).collect()))
    }
}

/// The users of `entries`. If several entries define a user, the first applies. An empty password matches nothing.
fn users_of<'a>(entries: impl IntoIterator<Item = &'a JaasEntry>) -> Users {
    let mut users = BTreeMap::new();
    for (name, password) in entries.into_iter().flat_map(|entry| &entry.options) {
        if let Some(user) = name.strip_prefix(USER_PREFIX) {
            users.entry(user.to_owned()).or_insert_with(|| password.clone());
        }
    }
    users.into_iter().filter(|(_, password)| !password.expose().is_empty()).collect()
}

fn parse_setting(text: &str, written: &SettingSource) -> Result<JaasEntry, ConfigError> {
    let entry = JaasEntry::parse(text).ok_or_else(|| {
        ConfigError::Unprotected(format!(
            "{written} cannot be parsed; it should be one entry, such as {PLAIN_MODULE} required \
             user_alice=\"her password\";"
        ))
    })?;
    check_module(&entry, &written.to_string())?;
    Ok(entry)
}

fn check_module(entry: &JaasEntry, source: &str) -> Result<(), ConfigError> {
    if MODULES.contains(&entry.module.as_str()) {
        return Ok(());
    }
    // After a syntax error, any word could be part of a password.
    let class = if entry.module.ends_with("LoginModule") { entry.module.as_str() } else { "another class" };
    Err(ConfigError::Unprotected(format!(
        "{source} has a login module that Chronik does not support ({class}); use Kafka's PlainLoginModule, \
         ScramLoginModule or OAuthBearerLoginModule, or Krb5LoginModule"
    )))
}

/// Whether Java would expand a `${name}` in this value of a JAAS file. It leaves `${{…}}` alone.
fn has_system_property(value: &str) -> bool {
    let mut rests = value.match_indices("${").filter_map(|(at, start)| value.get(at + start.len()..));
    rests.any(|rest| !rest.starts_with('{') && rest.contains('}'))
}
