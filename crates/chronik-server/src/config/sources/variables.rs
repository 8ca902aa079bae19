//! Reads the `KAFKA_*` variables of the apache/kafka and Confluent images, and Bitnami's `KAFKA_CFG_*`.

use std::path::Path;

use chronik_broker::config::is_kafka_broker_config;
use chronik_client::{FileReader, is_provider_setting, parse_properties};
use chronik_types::text::decode_properties;

use super::kafka::KafkaSettings;
use super::{Environment, Setting, bitnami, wurstmeister};
use crate::config::access::GROUPS_CLAIM;
use crate::config::encoding;
use crate::config::load::{ConfigError, Origin, Values};

pub(super) const PREFIX: &str = "KAFKA_";
/// The prefix of Bitnami's settings.
pub(super) const BITNAMI_PREFIX: &str = "KAFKA_CFG_";
/// The setting that names a JAAS file, like the Java system property.
pub(super) const JAAS_FILE: &str = "java.security.auth.login.config";

/// The setting that names the Kerberos configuration, like the Java system property.
const KERBEROS_FILE: &str = "java.security.krb5.conf";

/// The variables that define a broker, without their prefix. A client has no use for them.
const DEFINING: [&str; 6] =
    ["LISTENERS", "ADVERTISED_LISTENERS", "PROCESS_ROLES", "NODE_ID", "BROKER_ID", "ZOOKEEPER_CONNECT"];
/// The settings of Kafka's authorizer, which are not broker configs.
const AUTHORIZER_SETTINGS: [&str; 2] = ["super.users", "allow.everyone.if.no.acl.found"];
/// The variables that configure the JVM, the image or another product.
const SKIPPED: [&str; 4] = ["KAFKA_VERSION", "KAFKA_HOME", "KAFKA_DEBUG", "KAFKA_ENABLE_KRAFT"];
/// The prefixes of further such variables, and of the Compose file's ports.
const SKIPPED_PREFIXES: [&str; 5] =
    ["KAFKA_PORT_", "KAFKA_JMX_", "KAFKA_LOG4J_", "KAFKA_TOOLS_LOG4J_", "KAFKA_REST_"];
/// The variables that hold JVM options. As on Java's command line, the last value of a property wins.
const JVM_OPTIONS: [&str; 5] =
    ["JAVA_TOOL_OPTIONS", "KAFKA_HEAP_OPTS", "KAFKA_JVM_PERFORMANCE_OPTS", "KAFKA_OPTS", "EXTRA_ARGS"];
/// The variables that hold the cluster id, highest precedence first.
const CLUSTER_IDS: [&str; 3] = ["CLUSTER_ID", "KAFKA_KRAFT_CLUSTER_ID", "KAFKA_CLUSTER_ID"];

const SECRETS_DIR: &str = "/etc/kafka/secrets";
/// The variables that name a store in [`SECRETS_DIR`], with their settings.
const STORE_FILES: [(&str, &str); 2] = [
    ("KAFKA_SSL_KEYSTORE_FILENAME", "ssl.keystore.location"),
    ("KAFKA_SSL_TRUSTSTORE_FILENAME", "ssl.truststore.location"),
];
/// The variables that name a password file in [`SECRETS_DIR`], with their settings.
const PASSWORD_FILES: [(&str, &str); 3] = [
    ("KAFKA_SSL_KEYSTORE_CREDENTIALS", "ssl.keystore.password"),
    ("KAFKA_SSL_KEY_CREDENTIALS", "ssl.key.password"),
    ("KAFKA_SSL_TRUSTSTORE_CREDENTIALS", "ssl.truststore.password"),
];

/// Whether a variable with this prefix defines a broker.
pub(super) fn defines_broker(environment: &Environment, prefix: &str) -> bool {
    DEFINING.iter().any(|name| environment.get(&format!("{prefix}{name}")).is_some())
}

/// Whether Kafka's variables are read. Otherwise they may belong to a client in the same shell.
fn are_active(environment: &Environment) -> bool {
    environment.is_in_image()
        || defines_broker(environment, PREFIX)
        || defines_broker(environment, BITNAMI_PREFIX)
}

/// Adds the variables that name a setting directly. Returns whether there is one.
pub(super) fn read_into(
    kafka: &mut KafkaSettings,
    environment: &Environment,
    values: &mut Values,
) -> Result<bool, ConfigError> {
    let is_bitnami = bitnami::is_in_use(environment);
    let is_wurstmeister = wurstmeister::is_in_use(environment);
    // Bitnami's older images also read `KAFKA_ZOOKEEPER_CONNECT`, and require the last variable.
    values.image.defaults_to_one_replica =
        is_bitnami || is_wurstmeister || environment.get("ALLOW_PLAINTEXT_LISTENER").is_some();
    let mut settings = Vec::new();
    for (variable, value) in environment.starting_with(PREFIX) {
        if is_wurstmeister && wurstmeister::is_own_variable(variable) {
            continue;
        }
        let Some((prefix, name)) = setting_name(variable, is_bitnami) else { continue };
        let is_kafkas = is_kafka_broker_config(&name)
            || is_provider_setting(&name)
            || AUTHORIZER_SETTINGS.contains(&name.as_str())
            // Kafka lacks this setting, but ignoring it would disable the DENY ACLs of groups.
            || name.ends_with(GROUPS_CLAIM)
            || name == "zookeeper.connect";
        if !are_active(environment) {
            if is_kafkas {
                values.note(format!(
                    "Ignoring {variable}: Kafka's variables are read only if one of them defines a broker, such as \
                     KAFKA_LISTENERS or KAFKA_NODE_ID"
                ));
            }
        } else if is_kafkas {
            settings.push(Setting::new(&name, Origin::KafkaVariable(prefix), &unescape(variable, value?)?));
        } else if !name.starts_with("zookeeper.") {
            // This includes Chronik's own names: `KAFKA_ADMIN_PASSWORD` means nothing to Kafka.
            values.warn(format!("{variable} has no effect: {name} is not a Kafka broker setting"));
        }
    }
    let is_from = |setting: &Setting, prefix| setting.written.origin == Origin::KafkaVariable(prefix);
    for prefix in [PREFIX, BITNAMI_PREFIX] {
        if settings.iter().any(|setting| is_from(setting, prefix)) {
            values.add_source(format!("{prefix}* variables"));
            kafka.extend(settings.iter().filter(|setting| is_from(setting, prefix)).cloned());
        }
    }
    derive_listeners(kafka);
    if are_active(environment) {
        wurstmeister::derive_listener(kafka, environment);
    }
    Ok(!settings.is_empty())
}

/// The prefix of a variable and the name of its setting; `None` if it is not meant as a setting.
fn setting_name(variable: &str, is_bitnami: bool) -> Option<(&'static str, String)> {
    let is_indirect = STORE_FILES.iter().chain(&PASSWORD_FILES).any(|(known, _)| *known == variable)
        || CLUSTER_IDS.contains(&variable)
        || is_bitnami && bitnami::is_own_variable(variable);
    let is_skipped = SKIPPED.contains(&variable)
        || variable.ends_with("_OPTS")
        || SKIPPED_PREFIXES.iter().any(|prefix| variable.starts_with(prefix));
    if is_indirect || is_skipped {
        return None;
    }
    let dotted = |name: &str| name.to_ascii_lowercase().replace('_', ".");
    if let Some(name) = variable.strip_prefix(BITNAMI_PREFIX) {
        let name = dotted(name).replace("sasl.ssl", "sasl_ssl").replace("sasl.plaintext", "sasl_plaintext");
        return Some((BITNAMI_PREFIX, name));
    }
    Some((PREFIX, dotted(variable.strip_prefix(PREFIX)?).replace("...", "-").replace("..", "_")))
}

/// Resolves escapes and line continuations, since the images copy each value into a properties file. Other line breaks
/// are kept, where Kafka would truncate the value.
fn unescape(variable: &str, value: &str) -> Result<String, ConfigError> {
    let mut entry = "value=".to_owned();
    for line in value.trim().lines() {
        let is_continued = line.chars().rev().take_while(|char| *char == '\\').count() % 2 == 1;
        entry.push_str(line);
        entry.push_str(if is_continued { "\n" } else { "\\n" });
    }
    let value = parse_properties(&entry).ok().and_then(|mut properties| properties.remove("value"));
    value.ok_or_else(|| {
        ConfigError::Contradiction(format!("{variable} has an invalid \\u escape; write a backslash as \\\\"))
    })
}

/// Without `listeners`, the images listen on all addresses, on each port that a variable advertises.
fn derive_listeners(kafka: &mut KafkaSettings) {
    let Some(Setting { written, .. }) = kafka.get("advertised.listeners") else { return };
    if !matches!(written.origin, Origin::KafkaVariable(_)) {
        return;
    }
    let on_all_addresses = |listener: &str| {
        let (name, address) = listener.split_once("://")?;
        Some(format!("{name}://:{}", address.rsplit_once(':')?.1))
    };
    let listeners: Option<Vec<String>> = kafka.list("advertised.listeners").map(on_all_addresses).collect();
    if let Some(listeners) = listeners {
        let source = written.to_string();
        kafka.derive("listeners", &source, &listeners.join(","));
    }
}

/// Adds the settings that the images derive from other variables and from files.
pub(super) fn read_indirect(
    kafka: &mut KafkaSettings,
    environment: &Environment,
    has_properties_file: bool,
    read: FileReader<'_>,
    values: &mut Values,
) -> Result<(), ConfigError> {
    let is_active = are_active(environment);
    let protocols = kafka.listener_protocols();
    let has_sasl = protocols.values().any(|protocol| protocol.starts_with("SASL_"));
    if has_sasl && let Some((variable, path)) = jvm_property(environment, JAAS_FILE) {
        // `kafka-server-start.sh` also takes the file from here, but in a shell it may be a client's.
        let mut is_for_broker = || {
            read(Path::new(path))
                .is_ok_and(|bytes| decode_properties(&bytes).is_ok_and(|text| text.contains("KafkaServer")))
        };
        if is_active || is_for_broker() {
            kafka.derive(JAAS_FILE, variable, path);
        }
    }
    if has_sasl {
        if let Some((variable, path)) = jvm_property(environment, KERBEROS_FILE) {
            kafka.derive(KERBEROS_FILE, variable, path);
        }
        for (name, value) in environment.starting_with("OAUTH_") {
            let option = name.trim_start_matches("OAUTH_").to_ascii_lowercase().replace('_', ".");
            values.strimzi.variables.extend(value.ok().map(|value| (option, value.into())));
        }
        // Strimzi prefers system properties to variables.
        let options = JVM_OPTIONS.iter().filter_map(|it| environment.get(it)).flat_map(str::split_whitespace);
        let properties =
            options.filter_map(|it| it.trim_matches(['"', '\'']).strip_prefix("-Doauth.")?.split_once('='));
        values.strimzi.variables.extend(properties.map(|(option, value)| (option.to_owned(), value.into())));
    }
    if !is_active {
        return Ok(());
    }
    if let Some((variable, id)) = CLUSTER_IDS.iter().find_map(|name| Some((name, environment.get(name)?))) {
        kafka.replace("cluster.id", variable, id);
    }
    if protocols.values().any(|protocol| protocol.ends_with("SSL")) {
        let path = |variable: &str| Some(format!("{SECRETS_DIR}/{}", environment.get(variable)?));
        for (variable, setting) in STORE_FILES {
            if let Some(path) = path(variable) {
                kafka.replace(setting, variable, &path);
            }
        }
        for (variable, setting) in PASSWORD_FILES {
            if let Some(path) = path(variable) {
                kafka.replace(setting, variable, &read_text(Path::new(&path), variable, read)?);
            }
        }
    }
    if bitnami::is_in_use(environment) {
        bitnami::read_into(kafka, environment, has_properties_file, read, values)?;
    } else if has_sasl
        && environment.is_in_image()
        && let Some(path) = bitnami::find_mounted(environment, bitnami::JAAS_FILE_NAME, read)
    {
        kafka.derive(JAAS_FILE, "a mounted file", &path);
    }
    wurstmeister::reject_commands(kafka, environment)?;
    wurstmeister::read_topics(environment, values)
}

/// The file that a system property among the JVM options names, and the variable that has it.
fn jvm_property<'a>(environment: &'a Environment, name: &str) -> Option<(&'static str, &'a str)> {
    JVM_OPTIONS
        .iter()
        .rev()
        .find_map(|variable| Some((*variable, path_option(environment.get(variable)?, name)?)))
}

/// The value of the last `-Djava.security.auth.login.config` in `options`.
pub(super) fn jaas_option(options: &str) -> Option<&str> {
    path_option(options, JAAS_FILE)
}

fn path_option<'a>(options: &'a str, name: &str) -> Option<&'a str> {
    let path = options.split_whitespace().rev().find_map(|option| {
        option.trim_matches(['"', '\'']).strip_prefix("-D")?.strip_prefix(name)?.strip_prefix('=')
    })?;
    // Java also accepts `==`, and a URL.
    let path = path.trim_start_matches(['=', '"', '\'']);
    Some(path.strip_prefix("file://").or_else(|| path.strip_prefix("file:")).unwrap_or(path))
}

/// Reads the text file that `variable` names.
pub(super) fn read_text(path: &Path, variable: &str, read: FileReader<'_>) -> Result<String, ConfigError> {
    let bytes = read(path).map_err(|error| {
        ConfigError::Contradiction(format!(
            "cannot read {} ({variable}): {error}; mount the file, and make it readable for this user",
            path.display()
        ))
    })?;
    Ok(encoding::properties_text(path, &bytes)?.trim().to_owned())
}
