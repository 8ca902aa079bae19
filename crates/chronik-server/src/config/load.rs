//! The merged values of all settings with their sources, the errors about them, and the TOML file.

use std::collections::BTreeMap;
use std::fmt;
use std::path::{Path, PathBuf};

use chronik_admin::{similar_name, without_units};
use chronik_broker::config::is_kafka_broker_config;
use chronik_config::{SETTINGS, SettingDef, Value, env_name, flag_name};
use thiserror::Error;

use super::listeners::{KafkaListeners, LISTENER_SETTINGS, ListenerDefinition};
use super::secured::is_jaas;
use super::security::{is_for_listener, reject_plugin};
use super::sources::{ImageSettings, Setting};
use super::strimzi::{self, StrimziSettings};

/// The source of a value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The built-in default.
    Default,
    /// The file of this path.
    File(PathBuf),
    /// A variable of Kafka's images, with this prefix.
    KafkaVariable(&'static str),
    /// Derived from this variable, setting or file, as Kafka or its images do.
    Derived(Box<str>),
    /// A `CHRONIK_*` variable.
    Environment,
    /// An `--override` argument.
    Override,
    /// A command-line flag.
    Flag,
}

/// The name and source of a setting, so that an error shows it as the user wrote it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SettingSource {
    /// The name that was used: the setting's own or Kafka's.
    pub name: String,
    /// Its source.
    pub origin: Origin,
}

impl fmt::Display for SettingSource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.origin {
            Origin::Default => write!(f, "the default of {}", self.name),
            Origin::File(path) => write!(f, "{} in {}", self.name, path.display()),
            Origin::KafkaVariable(prefix @ "KAFKA_") => {
                let name = self.name.replace('_', "__").replace('-', "___").replace('.', "_");
                write!(f, "{prefix}{}", name.to_ascii_uppercase())
            }
            Origin::KafkaVariable(prefix) => {
                write!(f, "{prefix}{}", self.name.replace('.', "_").to_ascii_uppercase())
            }
            Origin::Derived(source) => write!(f, "{} (from {source})", self.name),
            Origin::Environment => f.write_str(&env_name(&self.name)),
            Origin::Override => write!(f, "--override {}", self.name),
            Origin::Flag => write!(f, "--{}", flag_name(&self.name)),
        }
    }
}

/// Why the settings are invalid. Each message is one line that includes the remedy.
#[derive(Debug, Error)]
pub enum ConfigError {
    /// A value that the setting cannot have.
    #[error("{written} is '{value}', and should be {form}{}", detail.as_ref().map_or_default(|detail| format!(" ({detail})")))]
    Value {
        /// The setting and its source.
        written: SettingSource,
        /// The value.
        value: String,
        /// The expected form.
        form: String,
        /// The specific problem, if the form does not make it obvious.
        detail: Option<String>,
    },
    /// A setting that does not exist.
    #[error("{written} is not a Chronik setting; {}", remedy_for_unknown(suggestion.as_deref()))]
    Unknown {
        /// The name as written.
        written: String,
        /// A similar valid name.
        suggestion: Option<String>,
    },
    /// A setting that only Kafka has.
    #[error("{written} is a Kafka setting that Chronik does not support; remove it")]
    Unsupported {
        /// The name as written.
        written: String,
    },
    /// An environment variable that is not valid UTF-8.
    #[error("{name} is not valid UTF-8; save the file that sets it as UTF-8")]
    NotUtf8 {
        /// The variable or flag.
        name: String,
    },
    /// A config provider that cannot be used, or a placeholder that it cannot resolve.
    #[error("{written} {problem}")]
    Placeholder {
        /// The setting and its source.
        written: String,
        /// The cause and the remedy.
        problem: String,
    },
    /// Two settings that contradict each other.
    #[error("{0}")]
    Contradiction(String),
    /// A security setting that Chronik cannot enforce as configured.
    #[error("{0}")]
    Unprotected(String),
    /// One source sets both a setting and its alias.
    #[error("{first} and {second} are the same setting; remove one of them")]
    Duplicate {
        /// One of them.
        first: SettingSource,
        /// The other.
        second: SettingSource,
    },
    /// A file that cannot be read.
    #[error("cannot read the configuration file {} ({named_by}): {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// The flag or variable that names it.
        named_by: &'static str,
        /// The operating system's error.
        #[source]
        source: std::io::Error,
    },
    /// A file in an unrecognized encoding.
    #[error("cannot decode {}: {cause}; save it as UTF-8", path.display())]
    Encoding {
        /// The file.
        path: PathBuf,
        /// Why decoding failed.
        cause: chronik_types::text::EncodingError,
    },
    /// A file with a syntax error.
    #[error("{}{}: {message}; a line should look like num.partitions = 3, or log.retention.ms = \"7d\"", path.display(), line.map_or_default(|line| format!(", line {line}")))]
    Syntax {
        /// The file.
        path: PathBuf,
        /// The line, counted from 1.
        line: Option<usize>,
        /// The parser's message.
        message: String,
    },
    /// An invalid command line.
    #[error("{0}; chronik-server --help lists the options")]
    Arguments(String),
    /// Several errors. A start reports the first, and `check` all of them.
    #[error("{}", .0.first().map_or_default(ToString::to_string))]
    Several(Vec<ConfigError>),
}

/// Collects the errors of independent checks.
#[derive(Default)]
pub(super) struct Errors(Vec<ConfigError>);

impl Errors {
    /// Adds an error, unless another check has found it too.
    pub(super) fn add(&mut self, error: ConfigError) {
        for error in error.into_all() {
            if self.0.iter().all(|known| known.to_string() != error.to_string()) {
                self.0.push(error);
            }
        }
    }

    /// Returns the value of a result, or else adds its error.
    pub(super) fn note<T>(&mut self, result: Result<T, ConfigError>) -> Option<T> {
        result.map_err(|error| self.add(error)).ok()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Fails if any error was added.
    pub(super) fn finish(mut self) -> Result<(), ConfigError> {
        if 1 < self.0.len() { Err(ConfigError::Several(self.0)) } else { self.0.pop().map_or(Ok(()), Err) }
    }
}

fn remedy_for_unknown(suggestion: Option<&str>) -> String {
    suggestion
        .map_or("chronik-server --help lists the settings".to_owned(), |name| format!("did you mean {name}?"))
}

impl ConfigError {
    /// The individual errors.
    pub(crate) fn into_all(self) -> Vec<Self> {
        if let Self::Several(all) = self { all } else { vec![self] }
    }

    /// Prepares an error for the operator: lists the units for a quantity that cannot be read, and replaces a value that
    /// a config provider supplied with its entry in `placeholders`.
    pub(super) fn for_display(self, placeholders: &BTreeMap<String, String>) -> Self {
        if let Self::Several(all) = self {
            return Self::Several(all.into_iter().map(|error| error.for_display(placeholders)).collect());
        }
        let Self::Value { written, value, form, detail } = self else { return self };
        if let Some(original) = placeholders.get(&written.name) {
            return Self::Value { written, value: original.clone(), form, detail: None };
        }
        let detail = without_units(&written.name, &value).err().or(detail);
        Self::Value { written, value, form, detail }
    }
}

/// All settings as strings, with their sources.
#[derive(Clone, Default)]
pub struct Values {
    set: BTreeMap<&'static str, (String, SettingSource)>,
    /// Per-listener settings, by full name.
    per_listener: BTreeMap<String, (String, SettingSource)>,
    /// Defaults that a source implies, overriding those of the table.
    defaults: BTreeMap<&'static str, &'static str>,
    /// The directories that a source names for the data, but that a later source has replaced.
    pub(super) overridden_dirs: Vec<PathBuf>,
    /// Whether any of Kafka's sources was read: a `server.properties`, its images' variables or `--override`.
    pub(super) has_kafka_source: bool,
    listeners: KafkaListeners,
    warnings: Vec<String>,
    notes: Vec<String>,
    /// The files and kinds of variables that were read, lowest precedence first.
    sources: Vec<String>,
    /// The unresolved text of the values that config providers supplied, by name as written.
    placeholders: BTreeMap<String, String>,
    /// Kafka's settings that are set, but have no effect.
    ignored: BTreeMap<String, String>,
    /// The source of `zookeeper.connect`, if it is set.
    zookeeper: Option<SettingSource>,
    /// The directories of `log.dirs`, if it names several and no later source has replaced it.
    pub(super) log_dirs: Vec<PathBuf>,
    pub(super) image: ImageSettings,
    pub(super) strimzi: StrimziSettings,
}

/// Kafka's multi-directory equivalent of `data.dir`.
const LOG_DIRS: &str = "log.dirs";

/// Kafka settings without a one-to-one equivalent. They are accepted in all sources.
pub(super) fn translated_names() -> impl Iterator<Item = &'static str> {
    LISTENER_SETTINGS.iter().copied().chain([LOG_DIRS])
}

/// Omits the values, some of which are secrets.
impl fmt::Debug for Values {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.set.keys()).entries(self.per_listener.keys()).finish()
    }
}

impl Values {
    /// The value of a setting, or else its default; `None` if it has neither.
    pub fn text(&self, spec: &SettingDef) -> Option<&str> {
        let text = self.set.get(spec.name).map_or(self.default_of(spec), |(text, _)| text);
        (!text.is_empty()).then_some(text)
    }

    /// The default of a setting; empty if there is none.
    pub fn default_of(&self, spec: &SettingDef) -> &'static str {
        self.defaults.get(spec.name).copied().unwrap_or(spec.default)
    }

    /// Changes the default of a setting.
    pub(super) fn set_default(&mut self, name: &'static str, text: &'static str) {
        self.defaults.insert(name, text);
    }

    /// Records a value that the process chose for an unset setting.
    pub fn choose(&mut self, name: &'static str, text: String) {
        let written = SettingSource { name: name.to_owned(), origin: Origin::Default };
        if self.set.get(name).is_none_or(|(configured, _)| configured.is_empty()) {
            self.set.insert(name, (text, written));
        }
    }

    /// Records the value in effect, such as the port that was bound for port 0. An explicit setting keeps its source.
    pub fn set_effective(&mut self, name: &'static str, text: String) {
        match self.set.get_mut(name) {
            Some((configured, _)) => *configured = text,
            None => self.choose(name, text),
        }
    }

    /// The original text of one of Kafka's listener settings.
    pub fn kafka_listeners(&self, name: &str) -> Option<&str> {
        self.listeners.text(name)
    }

    /// Kafka's listener settings.
    pub(super) fn listeners(&self) -> &KafkaListeners {
        &self.listeners
    }

    /// A per-listener setting, by its full name `listener.name.NAME.SETTING`.
    pub(super) fn listener_setting(&self, name: &str) -> Option<(&str, SettingSource)> {
        let (text, written) = self.per_listener.get(name).filter(|(text, _)| !text.is_empty())?;
        Some((text, written.clone()))
    }

    /// Whether a per-listener setting is present with an empty value.
    pub(super) fn is_listener_setting_empty(&self, name: &str) -> bool {
        self.per_listener.get(name).is_some_and(|(text, _)| text.is_empty())
    }

    /// The sources of all per-listener settings.
    pub(super) fn listener_setting_sources(&self) -> impl Iterator<Item = &SettingSource> {
        self.per_listener.values().filter(|(text, _)| !text.is_empty()).map(|(_, written)| written)
    }

    /// All `sasl.jaas.config` values.
    pub(super) fn jaas_configs(&self) -> impl Iterator<Item = (&str, &SettingSource)> {
        let all = self.per_listener.values().filter(|(text, written)| is_jaas(written) && !text.is_empty());
        all.map(|(text, written)| (text.as_str(), written))
    }

    /// Kafka's definition of a listener, if any. Pass `None` for the main listener.
    pub(super) fn listener_definition(&self, listener: Option<&str>) -> Option<ListenerDefinition> {
        self.listeners.listener_definition(listener)
    }

    /// The name and source under which a setting was set.
    pub fn written(&self, name: &str) -> SettingSource {
        match self.set.get(name) {
            Some((_, written)) => written.clone(),
            None => SettingSource { name: name.to_owned(), origin: Origin::Default },
        }
    }

    /// Whether the setting was set explicitly. An empty value counts as unset, except that an empty `data.dir` has
    /// always selected the default directory without a node id.
    pub fn is_set(&self, name: &str) -> bool {
        self.set.get(name).is_some_and(|(text, _)| !text.is_empty() || name == "data.dir")
    }

    /// Informational log messages about the configuration.
    pub fn notes(&self) -> &[String] {
        &self.notes
    }

    pub(super) fn note(&mut self, note: String) {
        self.notes.push(note);
    }

    /// The files and kinds of variables that were read, lowest precedence first.
    pub fn sources(&self) -> &[String] {
        &self.sources
    }

    /// The same in words.
    pub(crate) fn describe_sources(&self) -> String {
        if self.sources.is_empty() {
            "the defaults".to_owned()
        } else {
            self.sources.join(", overridden by ")
        }
    }

    pub(super) fn add_source(&mut self, source: String) {
        self.sources.push(source);
    }

    pub(super) fn placeholders(&self) -> &BTreeMap<String, String> {
        &self.placeholders
    }

    pub(super) fn set_placeholders(&mut self, placeholders: BTreeMap<String, String>) {
        self.placeholders = placeholders;
    }

    /// The values of Kafka's settings that are set but have no effect, by name. Some may be secrets.
    pub fn ignored(&self) -> &BTreeMap<String, String> {
        &self.ignored
    }

    pub(super) fn ignore(&mut self, setting: &Setting) {
        if strimzi::CLASSES.first() == Some(&setting.text.as_str()) {
            self.strimzi.handlers.insert(setting.written.name.clone());
        }
        if is_kafka_broker_config(&setting.written.name) {
            self.ignored.insert(setting.written.name.clone(), setting.text.clone());
        }
    }

    pub(super) fn zookeeper(&self) -> Option<&SettingSource> {
        self.zookeeper.as_ref()
    }

    pub(super) fn set_zookeeper(&mut self, written: SettingSource) {
        self.zookeeper = Some(written);
    }

    /// Log messages about ignored settings.
    pub fn warnings(&self) -> &[String] {
        &self.warnings
    }

    pub(crate) fn warn(&mut self, warning: String) {
        self.warnings.push(warning);
    }

    /// Sets a value from a source that overrides all earlier ones. `name` is a setting's name or alias.
    ///
    /// Surrounding whitespace is trimmed, as in Kafka. This includes the carriage return from a Windows script or env
    /// file: `/data\r` is `/data`.
    pub(super) fn set(&mut self, name: &str, origin: Origin, text: &str) -> Result<(), ConfigError> {
        let text = text.trim().to_owned();
        let written = SettingSource { name: name.to_owned(), origin };
        if self.listeners.set(&written, &text) {
            return Ok(());
        }
        reject_plugin(&written, &text)?;
        if is_for_listener(name) || is_jaas(&written) {
            self.per_listener.insert(name.to_owned(), (text, written));
            return Ok(());
        }
        if name == LOG_DIRS || name == "log.dir" {
            let mut dirs: Vec<&str> = text.split(',').map(str::trim).filter(|dir| !dir.is_empty()).collect();
            dirs.dedup();
            return match dirs.as_slice() {
                [] if name == LOG_DIRS => Ok(()),
                [] => self.put("data.dir", written, String::new()),
                [dir] => self.put("data.dir", written, (*dir).to_owned()),
                [first, ..] => {
                    self.put("data.dir", written, (*first).to_owned())?;
                    self.log_dirs = dirs.iter().map(PathBuf::from).collect();
                    Ok(())
                }
            };
        }
        match SettingDef::find(name) {
            Some(spec) => self.put(spec.name, written, text),
            None => Err(unknown_in_file(&written)),
        }
    }

    fn put(&mut self, name: &'static str, written: SettingSource, text: String) -> Result<(), ConfigError> {
        if let Some((first_text, first)) = self.set.get(name)
            && first.origin == written.origin
            && *first_text != text
        {
            return Err(ConfigError::Duplicate { first: first.clone(), second: written });
        }
        if name == "data.dir" {
            self.overridden_dirs.extend(self.set.get(name).map(|(dir, _)| PathBuf::from(dir)));
            self.overridden_dirs.append(&mut self.log_dirs);
        }
        self.set.insert(name, (text, written));
        Ok(())
    }

    /// Call after each source, since Kafka's listener settings can only be translated together.
    pub(super) fn end_source(&mut self) -> Result<(), ConfigError> {
        let is_from_kafka_setting =
            |(_, written): &(String, SettingSource)| LISTENER_SETTINGS.contains(&written.name.as_str());
        if self.listeners.are_replaced()
            && self.set.get("external.listeners").is_some_and(is_from_kafka_setting)
        {
            self.set.remove("external.listeners");
        }
        for (name, text, written) in self.listeners.end_source()? {
            self.put(name, written, text)?;
        }
        Ok(())
    }

    /// Call after the last source.
    pub(super) fn end(&mut self) -> Result<(), ConfigError> {
        self.end_source()?;
        self.listeners.check()
    }

    /// The value of a setting.
    pub(super) fn parse<T: Value>(&self, name: &'static str) -> Result<T, ConfigError> {
        let Some(spec) = SettingDef::find(name) else {
            return Err(ConfigError::Arguments(format!("{name} is not in the table of settings")));
        };
        spec.parse(self.text_or_default(spec)).map_err(|detail| self.rejection(spec, detail))
    }

    /// The text to parse. An empty value unsets the setting; in a managed environment there may be no other way.
    pub(super) fn text_or_default(&self, spec: &SettingDef) -> &str {
        self.text(spec).unwrap_or(self.default_of(spec))
    }

    /// The names and effective values of the settings of which a coarser unit is set.
    pub(super) fn converted_units(&self) -> impl Iterator<Item = (&'static str, String)> {
        SETTINGS.iter().filter(|unit| self.is_set(unit.name)).filter_map(|unit| {
            let spec = SettingDef::find(unit.unit_of?.0)?;
            Some((spec.name, spec.resolve_units(|unit| self.text_or_default(unit))?.to_string()))
        })
    }

    /// The error for an invalid value.
    pub(super) fn rejection(&self, spec: &SettingDef, detail: Option<String>) -> ConfigError {
        let value = if spec.is_secret() { "***" } else { self.text_or_default(spec) }.to_owned();
        ConfigError::Value { written: self.written(spec.name), value, form: spec.form(), detail }
    }
}

fn unknown_in_file(written: &SettingSource) -> ConfigError {
    if is_kafka_broker_config(&written.name) {
        return ConfigError::Unsupported { written: written.to_string() };
    }
    let names = SETTINGS.iter().map(|spec| spec.name.to_owned());
    ConfigError::Unknown { written: written.to_string(), suggestion: similar_name(&written.name, names) }
}

/// Reads the settings from a TOML file. Dotted names need no quotes (`log.segment.bytes = 1`), even if one is a prefix
/// of another, which plain TOML rejects.
pub(super) fn read_file(path: &Path, text: &str) -> Result<Vec<Setting>, ConfigError> {
    let table: toml::Table = quote_names(text).parse().map_err(|error: toml::de::Error| {
        let line = error
            .span()
            .and_then(|span| text.get(..span.start.min(text.len())))
            .map(|before| before.bytes().filter(|byte| *byte == b'\n').count() + 1);
        ConfigError::Syntax {
            path: path.to_owned(),
            line,
            message: error.message().split_whitespace().collect::<Vec<_>>().join(" "),
        }
    })?;
    let mut flat = Vec::new();
    flatten("", table, &mut flat);
    let setting =
        |(name, value): (String, _)| Setting::new(&name, Origin::File(path.to_owned()), &plain_text(value));
    Ok(flat.into_iter().map(setting).collect())
}

fn plain_text(value: toml::Value) -> String {
    match value {
        toml::Value::String(text) => text,
        toml::Value::Integer(number) => number.to_string(),
        toml::Value::Float(number) => number.to_string(),
        toml::Value::Boolean(truth) => truth.to_string(),
        toml::Value::Datetime(datetime) => datetime.to_string(),
        toml::Value::Array(items) => items.into_iter().map(plain_text).collect::<Vec<_>>().join(","),
        toml::Value::Table(_) => "a table".to_owned(),
    }
}

fn flatten(prefix: &str, table: toml::Table, flat: &mut Vec<(String, toml::Value)>) {
    for (key, value) in table {
        let name = if prefix.is_empty() { key } else { format!("{prefix}.{key}") };
        if let toml::Value::Table(inner) = value {
            flatten(&name, inner, flat);
        } else {
            flat.push((name, value));
        }
    }
}

/// Quotes the bare names at the start of lines, so that their dots do not open tables.
fn quote_names(text: &str) -> String {
    let (mut quoted, mut open) = (String::with_capacity(text.len()), None);
    for line in text.split_inclusive('\n') {
        let is_in_string = open.is_some();
        open = open_quote(line, open);
        let bare = line.split_once('=').map(|(name, _)| name.trim()).filter(|name| {
            !is_in_string
                && !name.is_empty()
                && name.chars().all(|char| char.is_ascii_alphanumeric() || matches!(char, '.' | '_' | '-'))
        });
        match bare.and_then(|name| line.split_once(name).map(|(before, after)| (before, name, after))) {
            Some((before, name, after)) => {
                quoted.push_str(before);
                quoted.push('"');
                quoted.push_str(name);
                quoted.push('"');
                quoted.push_str(after);
            }
            None => quoted.push_str(line),
        }
    }
    quoted
}

/// The delimiter of the multi-line string that is open after a line of TOML, given the one before it.
fn open_quote(line: &str, mut open: Option<&'static str>) -> Option<&'static str> {
    let mut rest = line.as_bytes();
    while let Some(&first) = rest.first() {
        let starts = |quote: &&str| rest.starts_with(quote.as_bytes());
        let length = match open {
            None if first == b'#' => break,
            None => {
                open = ["\"\"\"", "'''", "\"", "'"].into_iter().find(starts);
                open.map_or(1, str::len)
            }
            Some(quote) if first == b'\\' && quote.starts_with('"') => 2,
            Some(quote) if starts(&quote) => {
                open = None;
                // A multi-line string can end with quotes of its own.
                rest.iter().take_while(|it| **it == first).count()
            }
            Some(_) => 1,
        };
        rest = rest.get(length..).unwrap_or_default();
    }
    open.filter(|quote| 1 < quote.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_of_a_multi_line_string_stay_as_they_are() {
        for quote in ["\"\"\"", "'''"] {
            let text = format!(
                "# {quote}\nrack = \"'''\\\"\"\nssl.keystore.key = {quote}\nA\nXyo=\n{quote}\nmax.connections = 5\n\
                 max.connections.per.ip = 3\n"
            );
            let settings = read_file(Path::new("x.toml"), &text).expect("valid");
            let key = settings.iter().find(|it| it.written.name == "ssl.keystore.key").expect("present");
            assert_eq!((key.text.trim(), settings.len()), ("A\nXyo=", 4));
        }
    }

    #[test]
    fn names_with_dots_need_no_quotes() {
        let text = "# a = comment\n\"rack\" = \"a = b\"\nmax.connections = 5\n  max.connections.per.ip=3\n[log]\nretention.ms = 7\n";
        let settings = read_file(Path::new("x.toml"), text).expect("valid");
        let shown =
            |name: &str| settings.iter().find(|one| one.written.name == name).map(|one| one.text.clone());
        assert_eq!(shown("max.connections").as_deref(), Some("5"));
        assert_eq!(shown("max.connections.per.ip").as_deref(), Some("3"));
        assert_eq!(shown("log.retention.ms").as_deref(), Some("7"));
        assert_eq!(shown("rack").as_deref(), Some("a = b"));
    }
}
