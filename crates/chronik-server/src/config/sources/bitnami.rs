//! Derives the users and the TLS settings from the variables of the bitnami/kafka image, as its scripts do.
//!
//! A `KAFKA_CFG_*` variable overrides a derived setting.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};

use chronik_client::FileReader;

use super::Environment;
use super::image::exists;
use super::kafka::KafkaSettings;
use super::variables::{BITNAMI_PREFIX, JAAS_FILE, defines_broker, jaas_option, read_text};
use crate::config::load::{ConfigError, Values};

const USERS: &str = "KAFKA_CLIENT_USERS";
const PASSWORDS: &str = "KAFKA_CLIENT_PASSWORDS";
const TLS_TYPE: &str = "KAFKA_TLS_TYPE";
const CERTIFICATE_PASSWORD: &str = "KAFKA_CERTIFICATE_PASSWORD";
const TRUSTSTORE: &str = "KAFKA_TLS_TRUSTSTORE_FILE";
const MECHANISMS: &str = "KAFKA_CFG_SASL_ENABLED_MECHANISMS";
/// The JAAS file that the image uses if it is mounted.
pub(super) const JAAS_FILE_NAME: &str = "kafka_jaas.conf";
/// The image's password for every user whose password is not set.
const DEFAULT_PASSWORD: &str = "bitnami";
const PLAIN_MODULE: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";
const SCRAM_MODULE: &str = "org.apache.kafka.common.security.scram.ScramLoginModule";

/// The prefixes of the image's variables that are not settings.
const OWN_VARIABLES: [&str; 15] = [
    "KAFKA_CERTIFICATE_PASSWORD",
    "KAFKA_CFG_SASL_ENABLED_MECHANISMS_FILE",
    "KAFKA_CLIENT_LISTENER_NAME",
    "KAFKA_CLIENT_PASSWORDS",
    "KAFKA_CLIENT_SASL_MECHANISM",
    "KAFKA_CLIENT_USERS",
    "KAFKA_CONTROLLER_PASSWORD",
    "KAFKA_CONTROLLER_USER",
    "KAFKA_INITIAL_CONTROLLERS",
    "KAFKA_INTER_BROKER_PASSWORD",
    "KAFKA_INTER_BROKER_USER",
    "KAFKA_KRAFT_",
    "KAFKA_MOUNTED_CONF_DIR",
    "KAFKA_SKIP_",
    "KAFKA_TLS_",
];
/// The variables whose shell command the image runs to obtain a setting.
const COMMANDS: [&str; 4] = [
    "KAFKA_NODE_ID_COMMAND",
    "KAFKA_BROKER_ID_COMMAND",
    "BROKER_ID_COMMAND",
    "KAFKA_CONTROLLER_QUORUM_VOTERS_COMMAND",
];

/// Whether the variables were written for Bitnami's image. One stray `KAFKA_CFG_*` variable in another image's
/// configuration must not create Bitnami's default user.
pub(super) fn is_in_use(environment: &Environment) -> bool {
    defines_broker(environment, BITNAMI_PREFIX)
        || [USERS, "KAFKA_CLIENT_USERS_FILE"].iter().any(|name| environment.get(name).is_some())
}

/// Whether a variable configures the image's scripts. There, `KAFKA_LOG_DIR` is the directory of the server log.
pub(super) fn is_own_variable(variable: &str) -> bool {
    variable == "KAFKA_LOG_DIR" || OWN_VARIABLES.iter().any(|prefix| variable.starts_with(prefix))
}

/// The directories for mounted configuration files, highest precedence first.
pub(super) fn config_dirs(environment: &Environment) -> [PathBuf; 2] {
    let mounted = environment.get("KAFKA_MOUNTED_CONF_DIR").unwrap_or("/bitnami/kafka/config");
    [mounted.into(), "/opt/bitnami/kafka/config".into()]
}

/// The path of a mounted configuration file, if it exists.
pub(super) fn find_mounted(
    environment: &Environment,
    relative: &str,
    read: FileReader<'_>,
) -> Option<String> {
    let mut paths = config_dirs(environment).into_iter().map(|dir| dir.join(relative));
    paths.find(|path| exists(path, read)).map(|path| path.display().to_string())
}

/// Adds the derived settings.
pub(super) fn read_into(
    kafka: &mut KafkaSettings,
    environment: &Environment,
    has_properties_file: bool,
    read: FileReader<'_>,
    values: &mut Values,
) -> Result<(), ConfigError> {
    if let Some(variable) = COMMANDS.iter().find(|name| environment.get(name).is_some()) {
        let setting = variable.trim_start_matches("KAFKA_").trim_end_matches("_COMMAND");
        return Err(ConfigError::Unprotected(format!(
            "{variable} is set, but Chronik runs no shell commands; remove it, and set {BITNAMI_PREFIX}{setting} to \
             the command's output"
        )));
    }
    let mut image = Bitnami { environment, read, values };
    for (variable, setting) in [
        ("KAFKA_KRAFT_CLUSTER_ID", "cluster.id"),
        ("KAFKA_CLUSTER_ID", "cluster.id"),
        ("KAFKA_INITIAL_CONTROLLERS", "initial.controllers"),
    ] {
        if let Some(text) = image.variable(variable)? {
            kafka.derive(setting, variable, &text);
        }
    }
    let protocols = kafka.listener_protocols();
    let with = |part: &str| -> Vec<&str> {
        let found = protocols.iter().filter(|(_, protocol)| protocol.contains(part));
        found.map(|(name, _)| name.as_str()).collect()
    };
    let (sasl_listeners, tls_listeners) = (with("SASL_"), with("SSL"));
    if !sasl_listeners.is_empty() {
        image.find_jaas_file(kafka)?;
    }
    // The image derives nothing else if a `server.properties` is mounted.
    if !has_properties_file && !tls_listeners.is_empty() {
        image.derive_tls(kafka, &tls_listeners)?;
    }
    if !has_properties_file && !sasl_listeners.is_empty() {
        image.derive_sasl(kafka, &sasl_listeners)?;
    }
    Ok(())
}

/// A user name and its password.
type User = (String, String);

struct Bitnami<'a> {
    environment: &'a Environment,
    read: FileReader<'a>,
    values: &'a mut Values,
}

impl Bitnami<'_> {
    /// The contents of the file that `NAME_FILE` names, or else the value of `NAME`.
    fn variable(&mut self, name: &str) -> Result<Option<String>, ConfigError> {
        let file_variable = format!("{name}_FILE");
        match self.environment.get(&file_variable) {
            Some(path) => read_text(Path::new(path), &file_variable, self.read).map(Some),
            None => Ok(self.environment.get(name).map(str::to_owned)),
        }
    }

    /// The path of a mounted certificate file, or else the usual one, for the error that follows.
    fn certificate_file(&mut self, name: &str) -> String {
        find_mounted(self.environment, &format!("certs/{name}"), self.read)
            .unwrap_or_else(|| format!("/opt/bitnami/kafka/config/certs/{name}"))
    }

    fn find_jaas_file(&mut self, kafka: &mut KafkaSettings) -> Result<(), ConfigError> {
        if let Some(path) = self.variable("KAFKA_OPTS")?.as_deref().and_then(jaas_option) {
            kafka.derive(JAAS_FILE, "KAFKA_OPTS", path);
        }
        if let Some(path) = find_mounted(self.environment, JAAS_FILE_NAME, self.read) {
            kafka.derive(JAAS_FILE, "a mounted file", &path);
        }
        Ok(())
    }

    fn derive_tls(&mut self, kafka: &mut KafkaSettings, listeners: &[&str]) -> Result<(), ConfigError> {
        let store_type = self.variable(TLS_TYPE)?.unwrap_or_else(|| "JKS".to_owned()).to_ascii_uppercase();
        if !matches!(store_type.as_str(), "JKS" | "PEM") {
            return Err(ConfigError::Contradiction(format!(
                "{TLS_TYPE} is '{store_type}', and should be JKS or PEM"
            )));
        }
        let is_pem = store_type == "PEM";
        let has_own = |names: [&str; 2]| names.iter().any(|name| kafka.text(name).is_some());
        let has_keystore = has_own(["ssl.keystore.location", "ssl.keystore.key"]);
        let has_truststore = has_own(["ssl.truststore.location", "ssl.truststore.certificates"]);
        if !has_keystore && is_pem {
            for (setting, file) in [
                ("ssl.keystore.certificate.chain", "kafka.keystore.pem"),
                ("ssl.keystore.key", "kafka.keystore.key"),
            ] {
                let path = self.certificate_file(file);
                kafka.derive(setting, &path, &read_text(Path::new(&path), TLS_TYPE, self.read)?);
            }
        } else if !has_keystore {
            kafka.derive("ssl.keystore.location", TLS_TYPE, &self.certificate_file("kafka.keystore.jks"));
        }
        if !has_truststore {
            let name = if is_pem { "kafka.truststore.pem" } else { "kafka.truststore.jks" };
            let path = self.variable(TRUSTSTORE)?.unwrap_or_else(|| self.certificate_file(name));
            kafka.derive("ssl.truststore.location", TRUSTSTORE, &path);
        }
        for setting in ["ssl.keystore.type", "ssl.truststore.type"] {
            kafka.derive(setting, TLS_TYPE, &store_type);
        }
        if let Some(password) = self.variable(CERTIFICATE_PASSWORD)? {
            kafka.derive("ssl.key.password", CERTIFICATE_PASSWORD, &password);
            if !is_pem {
                kafka.derive("ssl.keystore.password", CERTIFICATE_PASSWORD, &password);
                kafka.derive("ssl.truststore.password", CERTIFICATE_PASSWORD, &password);
            }
        }
        let client_auth = self.variable("KAFKA_TLS_CLIENT_AUTH")?;
        kafka.derive(
            "ssl.client.auth",
            "KAFKA_TLS_CLIENT_AUTH",
            client_auth.as_deref().unwrap_or("required"),
        );
        for listener in listeners {
            let variable = format!("KAFKA_TLS_{listener}_CLIENT_AUTH");
            if let Some(text) = self.environment.get(&variable) {
                kafka.derive(&for_listener(listener, "ssl.client.auth"), &variable, text);
            }
        }
        Ok(())
    }

    fn derive_sasl(&mut self, kafka: &mut KafkaSettings, listeners: &[&str]) -> Result<(), ConfigError> {
        let enabled = self.variable(MECHANISMS)?;
        let enabled = enabled.as_deref().unwrap_or("PLAIN,SCRAM-SHA-256,SCRAM-SHA-512");
        kafka.derive("sasl.enabled.mechanisms", MECHANISMS, enabled);
        let enabled: Vec<String> =
            kafka.list("sasl.enabled.mechanisms").map(str::to_ascii_uppercase).collect();
        let clients = self.clients()?;
        let mut scram_users = BTreeMap::new();
        for listener in listeners {
            let is_named = |setting: &str, default: &str| {
                let mut names = kafka.text(setting).unwrap_or(default).split(',');
                names.any(|name| name.trim().eq_ignore_ascii_case(listener))
            };
            let (login, users, mechanisms) = if is_named("inter.broker.listener.name", "INTERNAL") {
                // Without its own user, the broker logs in as a client, so that no default password is accepted.
                let login = self.login("KAFKA_INTER_BROKER", "user")?.or_else(|| clients.first().cloned());
                (login, clients.as_slice(), enabled.clone())
            } else if is_named("controller.listener.names", "CONTROLLER") {
                let login = self.login("KAFKA_CONTROLLER", "controller_user")?.unwrap_or_else(|| {
                    ("controller_user".to_owned(), self.default_password("KAFKA_CONTROLLER_PASSWORD"))
                });
                let mechanism =
                    kafka.text("sasl.mechanism.controller.protocol").unwrap_or("PLAIN").to_owned();
                kafka.derive(&for_listener(listener, "sasl.enabled.mechanisms"), MECHANISMS, &mechanism);
                (Some(login), [].as_slice(), vec![mechanism])
            } else {
                (None, clients.as_slice(), enabled.clone())
            };
            for mechanism in mechanisms {
                let entry = if mechanism == "PLAIN" {
                    jaas_entry(PLAIN_MODULE, login.as_ref(), users.iter().chain(&login).cloned().collect())
                } else if mechanism.starts_with("SCRAM-") {
                    let logs_in = |setting: &&str| kafka.text(setting) == Some(mechanism.as_str());
                    let is_login_used =
                        ["sasl.mechanism.inter.broker.protocol", "sasl.mechanism.controller.protocol"]
                            .iter()
                            .any(logs_in);
                    for (user, password) in users.iter().chain(login.iter().filter(|_| is_login_used)) {
                        scram_users.insert((mechanism.clone(), user.clone()), password.clone());
                    }
                    jaas_entry(SCRAM_MODULE, login.as_ref(), BTreeMap::new())
                } else {
                    continue;
                };
                if kafka.text(JAAS_FILE).is_none() {
                    let setting = format!("{}.sasl.jaas.config", mechanism.to_ascii_lowercase());
                    kafka.derive(&for_listener(listener, &setting), USERS, &entry);
                }
            }
        }
        let entries = scram_users.iter().map(|((mechanism, user), password)| {
            format!("{mechanism}=[name=\"{user}\",password=\"{password}\"]")
        });
        if !scram_users.is_empty() {
            kafka.derive("sasl.scram.initial.users", USERS, &entries.collect::<Vec<_>>().join(";"));
        }
        Ok(())
    }

    /// The users in the parallel lists of names and passwords.
    fn clients(&mut self) -> Result<Vec<User>, ConfigError> {
        let split = |list: String| -> Vec<String> {
            let words = list.split(|char: char| matches!(char, ',' | ';') || char.is_whitespace());
            words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
        };
        let users = split(self.variable(USERS)?.unwrap_or_else(|| "user".to_owned()));
        let passwords = split(self.variable(PASSWORDS)?.unwrap_or_else(|| self.default_password(PASSWORDS)));
        if users.len() != passwords.len() {
            return Err(ConfigError::Contradiction(format!(
                "{USERS} has {} entries, but {PASSWORDS} has {}; give each user one password, without commas, \
                 semicolons or spaces",
                users.len(),
                passwords.len()
            )));
        }
        Ok(users.into_iter().zip(passwords).collect())
    }

    /// The user in `PREFIX_USER` and `PREFIX_PASSWORD`, if one of them is set.
    fn login(&mut self, prefix: &str, default_user: &str) -> Result<Option<User>, ConfigError> {
        let password_variable = format!("{prefix}_PASSWORD");
        let (user, password) =
            (self.variable(&format!("{prefix}_USER"))?, self.variable(&password_variable)?);
        Ok((user.is_some() || password.is_some()).then(|| {
            let password = password.unwrap_or_else(|| self.default_password(&password_variable));
            (user.unwrap_or_else(|| default_user.to_owned()), password)
        }))
    }

    fn default_password(&mut self, variable: &str) -> String {
        self.values.warn(format!(
            "{variable} is not set, so the publicly known default password of Bitnami's image applies; set it"
        ));
        DEFAULT_PASSWORD.to_owned()
    }
}

fn for_listener(listener: &str, setting: &str) -> String {
    format!("listener.name.{}.{setting}", listener.to_ascii_lowercase())
}

/// A `sasl.jaas.config` that logs in as `login` and accepts `users`.
fn jaas_entry(module: &str, login: Option<&User>, users: BTreeMap<String, String>) -> String {
    let quoted = |text: &str| format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""));
    let login = login.into_iter().flat_map(|(user, password)| {
        [("username".to_owned(), user.clone()), ("password".to_owned(), password.clone())]
    });
    let mut entry = format!("{module} required");
    for (name, value) in
        login.chain(users.into_iter().map(|(user, password)| (format!("user_{user}"), password)))
    {
        let is_word = name.chars().all(|char| char.is_ascii_alphanumeric() || matches!(char, '_' | '-'));
        let name = if is_word { name } else { quoted(&name) };
        write!(entry, " {name}={}", quoted(&value)).expect("writing to a String cannot fail");
    }
    entry + ";"
}
