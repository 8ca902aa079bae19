//! Translates the variables of the wurstmeister/kafka image, which predate Kafka's listener settings.

use super::Environment;
use super::kafka::KafkaSettings;
use crate::config::load::{ConfigError, Values};

const CREATE_TOPICS: &str = "KAFKA_CREATE_TOPICS";
const SEPARATOR: &str = "KAFKA_CREATE_TOPICS_SEPARATOR";
const ADVERTISED_HOST: &str = "KAFKA_ADVERTISED_HOST_NAME";
const ADVERTISED_PORT: &str = "KAFKA_ADVERTISED_PORT";
const HOST: &str = "KAFKA_HOST_NAME";
const PORT: &str = "KAFKA_PORT";
/// The names of [`ADVERTISED_HOST`] in the images of Debezium, Spotify and Lenses.
const OTHER_ADVERTISED_HOSTS: [&str; 3] = ["ADVERTISED_HOST_NAME", "ADVERTISED_HOST", "ADV_HOST"];
/// The variables whose shell command the image runs, each with the setting that takes the output, and Chronik's
/// variable for that.
const COMMANDS: [(&str, &str, &str); 4] = [
    ("HOSTNAME_COMMAND", "advertised.listeners", "CHRONIK_ADVERTISE"),
    ("PORT_COMMAND", "advertised.listeners", "CHRONIK_ADVERTISE"),
    ("BROKER_ID_COMMAND", "broker.id", "CHRONIK_NODE_ID"),
    ("RACK_COMMAND", "broker.rack", "CHRONIK_RACK"),
];

/// An entry of `KAFKA_CREATE_TOPICS`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct InitialTopic {
    pub(crate) name: String,
    pub(crate) partitions: i32,
    pub(crate) replicas: i16,
    pub(crate) cleanup_policy: Option<String>,
}

impl InitialTopic {
    fn parse(entry: &str) -> Option<Self> {
        let mut fields = entry.splitn(4, ':').map(str::trim);
        let is_legal = |char: char| char.is_ascii_alphanumeric() || matches!(char, '.' | '_' | '-');
        let topic = Self {
            name: fields.next().filter(|name| !name.is_empty() && name.chars().all(is_legal))?.to_owned(),
            partitions: fields.next()?.parse().ok().filter(|count| *count > 0)?,
            replicas: fields.next()?.parse().ok().filter(|count| *count > 0)?,
            cleanup_policy: fields.next().filter(|policy| !policy.is_empty()).map(str::to_owned),
        };
        let is_policy = |list: &str| list.split(',').all(|policy| ["compact", "delete"].contains(&policy));
        topic.cleanup_policy.as_deref().is_none_or(is_policy).then_some(topic)
    }
}

/// Whether the variables were written for this image.
pub(super) fn is_in_use(environment: &Environment) -> bool {
    [CREATE_TOPICS, ADVERTISED_HOST, ADVERTISED_PORT].iter().any(|name| environment.get(name).is_some())
}

/// Whether this module reads a variable.
pub(super) fn is_own_variable(variable: &str) -> bool {
    [CREATE_TOPICS, SEPARATOR, ADVERTISED_HOST, ADVERTISED_PORT, HOST, PORT].contains(&variable)
}

/// Derives the listener from the hosts and ports, unless Kafka's listener settings are given, which override them.
pub(super) fn derive_listener(kafka: &mut KafkaSettings, environment: &Environment) {
    let others = OTHER_ADVERTISED_HOSTS.into_iter().filter(|_| environment.is_in_image());
    let mut hosts = [ADVERTISED_HOST].into_iter().chain(others);
    let advertised = hosts.find_map(|variable| Some((variable, environment.get(variable)?)));
    if advertised.is_none() && !is_in_use(environment) {
        return;
    }
    // Kubernetes and Docker links set `KAFKA_PORT` to a URL.
    let (host, port) = (environment.get(HOST), environment.get(PORT).filter(|port| !port.contains("://")));
    if host.or(port).is_some() {
        let listener = format!("PLAINTEXT://{}:{}", host.unwrap_or_default(), port.unwrap_or("9092"));
        kafka.derive("listeners", if port.is_some() { PORT } else { HOST }, &listener);
    }
    let listeners = kafka.text("listeners").unwrap_or("PLAINTEXT://:9092").split(',');
    let mut plaintext = listeners.filter_map(|it| it.trim().strip_prefix("PLAINTEXT://")?.rsplit(':').next());
    let advertised_port = environment.get(ADVERTISED_PORT).or_else(|| environment.get("ADVERTISED_PORT"));
    if let Some(((variable, host), port)) = advertised.zip(plaintext.next()) {
        let listener = format!("PLAINTEXT://{host}:{}", advertised_port.unwrap_or(port));
        kafka.derive("advertised.listeners", variable, &listener);
    }
}

/// Rejects a shell command whose output the node would need.
pub(super) fn reject_commands(kafka: &KafkaSettings, environment: &Environment) -> Result<(), ConfigError> {
    for (variable, setting, own) in COMMANDS {
        let is_needed =
            kafka.text(setting).map_or_else(|| environment.get(own).is_none(), |text| text.contains("_{"));
        if environment.get(variable).is_some() && is_needed {
            return Err(ConfigError::Contradiction(format!(
                "{variable} is set, but Chronik runs no shell commands; remove it, and put the command's output \
                 into KAFKA_{}",
                setting.to_ascii_uppercase().replace('.', "_")
            )));
        }
    }
    Ok(())
}

/// Reads the topics to create.
pub(super) fn read_topics(environment: &Environment, values: &mut Values) -> Result<(), ConfigError> {
    let separator = environment.raw(SEPARATOR).filter(|text| !text.is_empty()).unwrap_or(",");
    // The image's manual writes a line break in the shell's notation.
    let separator = if separator.starts_with("$'") { "\n" } else { separator };
    let entries = environment.get(CREATE_TOPICS).unwrap_or_default().split(separator);
    for entry in entries.map(|entry| entry.trim().trim_matches('"')).filter(|entry| !entry.is_empty()) {
        values.image.topics.push(InitialTopic::parse(entry).ok_or_else(|| {
            ConfigError::Contradiction(format!(
                "{CREATE_TOPICS} has the invalid entry '{entry}'; write NAME:PARTITIONS:REPLICAS, optionally \
                 followed by :compact or :delete"
            ))
        })?);
    }
    Ok(())
}
