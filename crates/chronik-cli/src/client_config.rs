//! Reads the Kafka client properties of `--command-config` and `--command-property`.

use std::collections::BTreeMap;
use std::path::Path;

use chronik_client::{Security, parse_properties, resolve_placeholders, unused_security_settings};

use crate::error::CliError;
use crate::text_file;

/// The prefixes of the client properties that select a cluster or give access to it.
pub(crate) const CONNECTION_PREFIXES: [&str; 10] = [
    "basic.auth.",
    "bearer.auth.",
    "bootstrap.",
    "config.providers",
    "enable.ssl.",
    "metadata.broker.list",
    "sasl.",
    "schema.registry.",
    "security.",
    "ssl.",
];
/// The prefixes of the other properties that can have an effect.
const RECORD_PREFIXES: [&str; 6] = [
    "auto.offset.reset",
    "compression.codec",
    "compression.type",
    "group.id",
    "isolation.level",
    "partitioner",
];

/// The client properties that the commands use.
pub(crate) struct ClientConfig {
    pub(crate) security: Security,
    /// `security.protocol`.
    pub(crate) protocol: Option<String>,
    /// `bootstrap.servers`.
    pub(crate) bootstrap: Option<String>,
    /// Whether `bootstrap.controllers` is set.
    pub(crate) has_controllers: bool,
    pub(crate) defaults: RecordDefaults,
    /// Messages about settings that have no effect.
    pub(crate) notices: Vec<String>,
    /// All properties, including passwords.
    pub(crate) properties: BTreeMap<String, String>,
}

/// The properties of `produce` and `consume`.
#[derive(Clone, Debug, Default)]
pub(crate) struct RecordDefaults {
    /// `compression.type`.
    pub(crate) compression: Option<String>,
    /// `partitioner.class`, or librdkafka's `partitioner`.
    pub(crate) partitioner: Option<String>,
    /// `group.id`.
    pub(crate) group: Option<String>,
    /// `auto.offset.reset`, in lower case.
    pub(crate) offset_reset: Option<String>,
    /// `isolation.level`.
    pub(crate) isolation: Option<String>,
}

impl ClientConfig {
    /// Reads the file, applies the `NAME=VALUE` overrides, and resolves the placeholders of `config.providers`.
    #[expect(clippy::disallowed_methods, reason = "config providers read the user's files")]
    pub(crate) fn load(
        file: Option<&Path>,
        overrides: &[String],
        variables: &BTreeMap<String, String>,
    ) -> Result<Self, CliError> {
        let name = file.map_or_else(|| "--command-property".to_owned(), |file| file.display().to_string());
        let text = file
            .map(text_file::read)
            .transpose()
            .map_err(|source| CliError::File { path: name.clone(), source })?;
        let mut properties = parse_properties(&text.unwrap_or_default())
            .map_err(|(line, message)| CliError::Usage(format!("{name}, line {line}: {message}")))?;
        // A file is shared with other clients, but an option is meant for this command.
        let mut notices = Vec::new();
        for word in overrides {
            // The word is not shown, because it may be a password.
            let invalid = || CliError::Usage("invalid --command-property; expected NAME=VALUE".to_owned());
            let (name, value) = word.split_once('=').ok_or_else(invalid)?;
            if !CONNECTION_PREFIXES
                .iter()
                .chain(&RECORD_PREFIXES)
                .any(|prefix| name.trim().starts_with(prefix))
            {
                notices.push(format!("warning: this tool does not use the client property {}", name.trim()));
            }
            properties.insert(name.trim().to_owned(), value.to_owned());
        }
        resolve_placeholders(&mut properties, &|name| variables.get(name).cloned(), &mut |path| {
            std::fs::read(path)
        })
        .map_err(|error| CliError::Usage(format!("{name}: {error}")))?;
        let security = Security::of_properties(&properties)
            .map_err(|error| CliError::Usage(format!("{name}: {error}")))?;
        notices.extend(unused_security_settings(&properties).iter().map(|it| format!("{name}: {it}")));
        let get =
            |name: &str| properties.get(name).map(|it| it.trim().to_owned()).filter(|it| !it.is_empty());
        Ok(Self {
            security,
            protocol: get("security.protocol"),
            bootstrap: get("bootstrap.servers").or_else(|| get("metadata.broker.list")),
            has_controllers: get("bootstrap.controllers").is_some(),
            defaults: RecordDefaults {
                compression: get("compression.type").or_else(|| get("compression.codec")),
                partitioner: get("partitioner.class").or_else(|| get("partitioner")),
                group: get("group.id"),
                isolation: get("isolation.level"),
                offset_reset: get("auto.offset.reset").map(|value| value.to_ascii_lowercase()),
            },
            notices,
            properties,
        })
    }
}
