//! Reads and edits the user's profiles in `~/.config/chronik`.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use serde::Deserialize;
use toml_edit::DocumentMut;

use crate::error::CliError;
use crate::text_file;

const PROFILES_FILE: &str = "profiles.toml";
/// The file with the name that `profile use` selected. Older releases would reject such a key in the profiles.
const CURRENT_FILE: &str = "current-profile";

/// A section of `profiles.toml`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Profile {
    bootstrap: Addresses,
    /// The default for `--command-config`.
    pub(crate) properties: Option<PathBuf>,
    #[serde(default)]
    pub(crate) production: bool,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "bootstrap must be a quoted string or a list of strings")]
enum Addresses {
    Text(String),
    List(Vec<String>),
}

impl Profile {
    /// Returns the bootstrap addresses, separated by commas.
    pub(crate) fn addresses(&self) -> String {
        match &self.bootstrap {
            Addresses::Text(text) => text.clone(),
            Addresses::List(list) => list.join(","),
        }
    }
}

/// The location of the profiles.
#[derive(Clone, Debug, Default)]
pub(crate) struct Profiles {
    /// `None` if the user has no home directory.
    directory: Option<PathBuf>,
    home: Option<PathBuf>,
}

impl Profiles {
    pub(crate) fn new(variables: &BTreeMap<String, String>) -> Self {
        let home = variables.get("HOME").map(PathBuf::from);
        let config = variables.get("XDG_CONFIG_HOME").filter(|path| !path.is_empty()).map(PathBuf::from);
        let directory =
            config.or_else(|| Some(home.as_ref()?.join(".config"))).map(|path| path.join("chronik"));
        Self { directory, home }
    }

    fn path(&self, file: &str) -> PathBuf {
        self.directory.clone().unwrap_or_default().join(file)
    }

    /// Reads a file. A missing file is empty.
    fn text(&self, file: &str) -> Result<String, CliError> {
        let Some(directory) = &self.directory else { return Ok(String::new()) };
        let path = directory.join(file);
        match text_file::read(&path) {
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => {
                Ok(String::new())
            }
            result => result.map_err(|source| CliError::File { path: path.display().to_string(), source }),
        }
    }

    /// Reads all profiles.
    pub(crate) fn all(&self) -> Result<BTreeMap<String, Profile>, CliError> {
        let text = self.text(PROFILES_FILE)?;
        let mut profiles: BTreeMap<String, Profile> =
            toml::from_str(&text).map_err(|error| self.invalid(&text, error.span(), error.message()))?;
        for file in profiles.values_mut().filter_map(|profile| profile.properties.as_mut()) {
            *file = match (file.strip_prefix("~"), &self.home) {
                (Ok(rest), Some(home)) => home.join(rest),
                (_, _) => self.path("").join(&file),
            };
        }
        Ok(profiles)
    }

    fn invalid(&self, text: &str, span: Option<std::ops::Range<usize>>, message: &str) -> CliError {
        let line = span.and_then(|span| text.get(..span.start)).unwrap_or_default().split('\n').count();
        let message = message.split_whitespace().collect::<Vec<_>>().join(" ");
        CliError::Usage(format!(
            "{}, line {line}: {message}; a profile is a section such as [prod] that contains bootstrap = \"kafka:9092\"",
            self.path(PROFILES_FILE).display()
        ))
    }

    /// Reads one profile. `named_by` is the source of the name, for the error.
    pub(crate) fn named(&self, name: &str, named_by: &str) -> Result<Profile, CliError> {
        let mut profiles = self.all()?;
        profiles.remove(name).ok_or_else(|| {
            let known: Vec<String> = profiles.into_keys().collect();
            let known = if known.is_empty() { "none".to_owned() } else { known.join(", ") };
            CliError::Usage(format!(
                "profile '{name}' (from {named_by}) not found in {}; available profiles: {known}",
                self.path(PROFILES_FILE).display()
            ))
        })
    }

    /// Returns the name that `profile use` selected.
    pub(crate) fn current(&self) -> Result<Option<String>, CliError> {
        Ok(Some(self.text(CURRENT_FILE)?.trim().to_owned()).filter(|name| !name.is_empty()))
    }

    /// Selects a profile. An empty name selects none.
    pub(crate) fn select(&self, name: &str) -> Result<(), CliError> {
        self.write(CURRENT_FILE, &format!("{name}\n"))
    }

    /// Changes the profiles, keeping the file's comments and layout.
    pub(crate) fn edit(&self, change: impl FnOnce(&mut DocumentMut)) -> Result<(), CliError> {
        let text = self.text(PROFILES_FILE)?;
        let mut document =
            text.parse::<DocumentMut>().map_err(|it| self.invalid(&text, it.span(), it.message()))?;
        change(&mut document);
        self.write(PROFILES_FILE, &document.to_string())
    }

    fn write(&self, file: &str, text: &str) -> Result<(), CliError> {
        let Some(directory) = &self.directory else {
            return Err(CliError::Usage("cannot save profiles: set HOME or XDG_CONFIG_HOME".to_owned()));
        };
        replace(directory, file, text).map_err(|error| {
            CliError::Usage(format!("cannot write {}: {error}", directory.join(file).display()))
        })
    }
}

/// Replaces a file atomically, keeping its permissions and a symbolic link to it.
#[expect(clippy::disallowed_methods, reason = "the CLI saves the user's profiles")]
fn replace(directory: &Path, file: &str, text: &str) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    let path = directory.join(file);
    let path = path.canonicalize().unwrap_or(path);
    let temporary = path.with_extension(format!("{}.tmp", std::process::id()));
    std::fs::write(&temporary, text)?;
    if let Ok(metadata) = path.metadata() {
        std::fs::set_permissions(&temporary, metadata.permissions())?;
    }
    std::fs::rename(temporary, path)
}
