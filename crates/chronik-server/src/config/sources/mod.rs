//! Collects the settings of all sources and merges them.
//!
//! | Source, lowest precedence first | Unknown names |
//! |---|---|
//! | a Kafka `server.properties` | cause a warning |
//! | a TOML file | are rejected, unless they are Kafka's |
//! | the variables of Kafka's images | cause a warning |
//! | `CHRONIK_*` variables | are rejected |
//! | `--override` | cause a warning |
//! | flags | are rejected |

mod bitnami;
mod environment;
mod image;
mod kafka;
mod published_port;
mod variables;
mod volumes;
mod wurstmeister;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use chronik_admin::without_units;
use chronik_client::{ConfigProviders, FileReader, is_provider_setting, is_secret_setting};
use chronik_config::SettingDef;

pub(super) use environment::Environment;
pub(super) use image::ImageSettings;
pub(super) use volumes::{KAFKA_DATA_DIRS, OWN_DATA_DIR};
pub(crate) use wurstmeister::InitialTopic;

use super::load::{self, ConfigError, Errors, Origin, SettingSource, Values};
use super::{CONFIG_VARIABLE, Config, Directory, PROPERTIES_VARIABLE, encoding, properties, verdicts};
use kafka::KafkaSettings;

/// A setting as one source gives it.
#[derive(Clone)]
pub(super) struct Setting {
    pub(super) written: SettingSource,
    pub(super) text: String,
}

impl Setting {
    pub(super) fn new(name: &str, origin: Origin, text: &str) -> Self {
        Self { written: SettingSource { name: name.to_owned(), origin }, text: text.trim().to_owned() }
    }
}

/// The settings on the command line.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Flags {
    /// The TOML file.
    pub(super) config: Option<String>,
    /// The properties file, and the argument that names it.
    pub(super) properties: Option<(String, &'static str)>,
    /// The names and values of `--override`.
    pub(super) overrides: Vec<(String, String)>,
    /// The other flags, by setting name.
    pub(super) settings: BTreeMap<String, String>,
}

/// The settings that a command needs.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Scope {
    All,
    /// Only these names; errors in other settings are ignored.
    Only(&'static [&'static str]),
}

/// The settings that locate the data directory.
pub(super) const DATA_DIR_SCOPE: Scope =
    Scope::Only(&["data.dir", "log.dir", "log.dirs", "metadata.log.dir", "process.roles"]);

impl Scope {
    pub(super) fn includes(self, name: &str) -> bool {
        match self {
            Self::All => true,
            Self::Only(names) => names.contains(&name) || is_provider_setting(name),
        }
    }
}

/// Reads and merges all sources.
pub(super) fn read_values(
    flags: &Flags,
    environment: &Environment,
    read: FileReader<'_>,
    scope: Scope,
) -> Result<Values, ConfigError> {
    let mut values = Values::default();
    let by_variable = |variable: &'static str| Some((PathBuf::from(environment.get(variable)?), variable));
    let properties_file = flags
        .properties
        .as_ref()
        .map(|(path, named_by)| (PathBuf::from(path.trim()), *named_by))
        .or_else(|| by_variable(PROPERTIES_VARIABLE))
        .or_else(|| image::mounted_properties(environment, read));
    let toml_file = flags.config.as_ref().map(|path| (PathBuf::from(path.trim()), "--config"));
    let mut open = |path: &Path, named_by| {
        values.add_source(path.display().to_string());
        read(path).map_err(|source| ConfigError::File { path: path.to_owned(), named_by, source })
    };

    let mut kafka = KafkaSettings::default();
    if let Some((path, named_by)) = &properties_file {
        let text = encoding::properties_text(path, &open(path, *named_by)?)?;
        kafka.extend(properties::read_properties(path, &text)?);
    }
    let mut own = Vec::new();
    if let Some((path, named_by)) = toml_file.or_else(|| by_variable(CONFIG_VARIABLE)) {
        own = load::read_file(&path, &encoding::toml_text(&path, &open(&path, named_by)?)?)?;
        kafka.extend(own.extract_if(.., |setting| verdicts::is_kafka_only(&setting.written.name)));
    }
    let overrides = flags.overrides.iter().map(|(name, text)| Setting::new(name, Origin::Override, text));
    let overrides: Vec<Setting> = overrides.collect();
    let has_file = properties_file.is_some();
    let has_variables = variables::read_into(&mut kafka, environment, &mut values)?;
    kafka.extend(overrides.iter().cloned());
    if scope == Scope::All {
        variables::read_indirect(&mut kafka, environment, has_file, read, &mut values)?;
    }
    values.has_kafka_source = has_file || has_variables || !overrides.is_empty();
    if values.has_kafka_source {
        // Kafka's default, which a configuration written for Kafka relies on.
        values.set_default("num.partitions", "1");
        values.set_default("replica.selector.class", "");
    }
    let mut errors = Errors::default();
    let own_variables = environment.chronik_settings(scope, &mut errors);
    let own_flags = flags.settings.iter().map(|(name, text)| Setting::new(name, Origin::Flag, text));
    if !own_variables.is_empty() {
        values.add_source("CHRONIK_* variables".to_owned());
    }
    if !flags.settings.is_empty() || !overrides.is_empty() {
        values.add_source("the command line".to_owned());
    }
    own.extend(own_variables.into_iter().chain(own_flags));
    own.retain(|setting| scope.includes(&setting.written.name));
    kafka.retain(|name| scope.includes(name));

    let placeholders = resolve_placeholders(&mut kafka, &mut own, environment, read)?;
    values.set_placeholders(placeholders.clone());
    for Setting { written, text } in kafka.iter_mut().chain(&mut own) {
        // A value that cannot be read is rejected later, and only if it takes effect.
        if let Ok(number) = without_units(&written.name, text) {
            *text = number;
        }
    }
    merge(kafka, own, &mut values, errors).map_err(|error| error.for_display(&placeholders))?;
    values.choose_among_log_dirs()?;
    if environment.is_in_image() {
        image::apply_defaults(&mut values, read);
        published_port::find_host(&mut values, environment, read);
    } else {
        keep_earlier_data_dir(&mut values, flags, environment, read);
    }
    Ok(values)
}

/// Keeps the directory that an earlier release, which ignored `KAFKA_LOG_DIRS`, has filled under the same settings.
fn keep_earlier_data_dir(
    values: &mut Values,
    flags: &Flags,
    environment: &Environment,
    read: FileReader<'_>,
) {
    let written = values.written("data.dir");
    let data_dir = |values: &Values| values.parse::<PathBuf>("data.dir").ok();
    if !matches!(written.origin, Origin::KafkaVariable(_))
        || !values.log_dirs.is_empty()
        || data_dir(values).is_none_or(|dir| Directory::inspect(&dir).has_log)
    {
        return;
    }
    let mut environment = environment.clone();
    environment.retain(|name| !name.starts_with(variables::PREFIX));
    let earlier =
        read_values(flags, &environment, read, DATA_DIR_SCOPE).ok().and_then(|values| data_dir(&values));
    if let Some(dir) = earlier.filter(|dir| Directory::inspect(dir).is_from_earlier_release) {
        let dir = dir.display().to_string();
        values.warn(format!(
            "{written} is ignored, because an earlier release has stored this node's data in {dir}; to change that, stop \
             the node and move that directory"
        ));
        values.set_effective("data.dir", dir);
    }
}

/// The precedence of a source, and whether it follows Kafka's rules.
pub(super) fn rank(origin: &Origin, is_kafka: bool) -> (u8, bool) {
    let rank = match origin {
        Origin::Default => 0,
        Origin::File(_) if is_kafka => 1,
        Origin::File(_) => 2,
        Origin::KafkaVariable(_) | Origin::Derived(_) => 3,
        Origin::Environment => 4,
        Origin::Override => 5,
        Origin::Flag => 6,
    };
    (rank, is_kafka)
}

/// Sets all values in order of precedence. `errors` are those of the sources.
fn merge(
    kafka: KafkaSettings,
    own: Vec<Setting>,
    values: &mut Values,
    mut errors: Errors,
) -> Result<(), ConfigError> {
    let kafka = kafka.into_honoured(values, &mut errors).into_iter().map(|setting| (true, setting));
    let mut all: Vec<((u8, bool), Setting)> = kafka
        .chain(own.into_iter().map(|setting| (false, setting)))
        .map(|(is_kafka, setting)| (rank(&setting.written.origin, is_kafka), setting))
        .collect();
    all.sort_by_key(|(rank, _)| *rank);
    // Kafka's sources are one configuration, so their listener settings are translated together.
    for source in all.chunk_by(|(one, _), (next, _)| one == next || one.1 && next.1) {
        for (_, Setting { written, text }) in source {
            errors.note(values.set(&written.name, written.origin.clone(), text));
        }
        errors.note(values.end_source());
    }
    if errors.is_empty() {
        return values.end();
    }
    errors.note(Config::from_values(values.clone()));
    errors.finish()
}

/// Resolves the placeholders of config providers in the settings that take effect, and removes the providers' own
/// settings. Returns the original text of each value that changed, by setting name.
fn resolve_placeholders(
    kafka: &mut KafkaSettings,
    own: &mut Vec<Setting>,
    environment: &Environment,
    read: FileReader<'_>,
) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut all: Vec<(bool, &mut Setting)> = kafka.iter_mut().map(|setting| (true, setting)).collect();
    all.extend(own.iter_mut().map(|setting| (false, setting)));
    all.sort_by_key(|(is_kafka, setting)| rank(&setting.written.origin, *is_kafka));
    let mut effective: BTreeMap<String, &mut Setting> =
        all.into_iter().map(|(_, setting)| (setting.written.name.clone(), setting)).collect();
    let declared = effective.iter().filter(|(name, _)| is_provider_setting(name));
    let declared = declared.map(|(name, setting)| (name.clone(), setting.text.clone())).collect();
    let providers = ConfigProviders::new(&declared).map_err(|error| {
        let written = effective.get(&error.setting).map(|setting| setting.written.to_string());
        ConfigError::Placeholder { written: written.unwrap_or(error.setting), problem: error.problem }
    })?;
    let variable = |name: &str| environment.raw(name).map(str::to_owned);
    let mut originals = BTreeMap::new();
    for (name, setting) in &mut effective {
        if is_provider_setting(name) || !verdicts::uses_value(name) {
            continue;
        }
        let is_secret = is_secret_setting(name) || SettingDef::find(name).is_some_and(SettingDef::is_secret);
        let text = providers
            .resolve(&setting.text, is_secret, &variable, read)
            .map_err(|problem| ConfigError::Placeholder { written: setting.written.to_string(), problem })?;
        if text != setting.text {
            if is_secret && text.trim().is_empty() {
                // An empty value would unset the secret, and with it the authentication.
                let problem = "has a placeholder whose value is empty; give it a value".to_owned();
                return Err(ConfigError::Placeholder { written: setting.written.to_string(), problem });
            }
            let original = std::mem::replace(&mut setting.text, text.trim().to_owned());
            originals.insert(name.clone(), if is_secret { "***".to_owned() } else { original });
        }
    }
    kafka.retain(|name| !is_provider_setting(name));
    own.retain(|setting| !is_provider_setting(&setting.written.name));
    Ok(originals)
}

#[cfg(test)]
mod tests;
