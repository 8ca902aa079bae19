//! The environment variables of the providers, and the secrets among them.

use std::collections::BTreeMap;

use crate::location::Provider;

/// Names that the providers' own tools read, with the library's name for each.
pub(crate) const ALIASES: [(&str, &str); 5] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"),
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("AZURE_STORAGE_SERVICE_ENDPOINT", "AZURE_STORAGE_ENDPOINT"),
    ("IDENTITY_ENDPOINT", "AZURE_IDENTITY_ENDPOINT"),
];
/// The sources of S3 credentials that precede the instance metadata service, each with the variables that it needs.
const S3_CREDENTIAL_SOURCES: [&[&str]; 4] = [
    &["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"],
    &["AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_ROLE_ARN"],
    &["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI"],
    &["AWS_CONTAINER_CREDENTIALS_FULL_URI", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"],
];
/// Words in the name of a variable that holds a secret.
const SECRET_WORDS: [&str; 4] = ["KEY", "SECRET", "TOKEN", "CONNECTION_STRING"];
/// A shorter value is not hidden, because it would match ordinary words.
const SECRET_BYTES_MIN: usize = 4;

/// Removes the whitespace and the byte order mark that files and shells leave around a value.
pub(crate) fn trim(value: &str) -> &str {
    value.trim_matches(|char: char| char.is_whitespace() || char == '\u{feff}')
}

/// Environment variables with trimmed values. Empty ones count as unset.
#[derive(Clone)]
pub(crate) struct Variables(BTreeMap<String, String>);

impl Variables {
    pub(crate) fn of_process() -> Self {
        let decoded = std::env::vars_os();
        Self::new(
            decoded.filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?))),
        )
    }

    pub(crate) fn new(variables: impl IntoIterator<Item = (String, String)>) -> Self {
        let trimmed = variables.into_iter().map(|(name, value)| (name, trim(&value).to_owned()));
        let mut variables = Self(trimmed.filter(|(_, value)| !value.is_empty()).collect());
        for (alias, name) in ALIASES {
            let value = variables.get(alias).unwrap_or_default().to_owned();
            variables.set_default(name, &value);
        }
        variables
    }

    /// An empty value unsets the variable.
    pub(crate) fn set(&mut self, name: &str, value: &str) {
        self.0.remove(name);
        self.set_default(name, value);
    }

    /// Sets a variable that is unset.
    pub(crate) fn set_default(&mut self, name: &str, value: &str) {
        if !value.is_empty() {
            self.0.entry(name.to_owned()).or_insert_with(|| value.to_owned());
        }
    }

    /// Whether an S3 client can work without the instance metadata service.
    pub(crate) fn has_s3_credentials(&self) -> bool {
        let is_complete = |names: &&[&str]| names.iter().all(|name| self.get(name).is_some());
        self.is_true("AWS_SKIP_SIGNATURE") || S3_CREDENTIAL_SOURCES.iter().any(is_complete)
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// The first of these variables that is set, with its value.
    pub(crate) fn first(&self, names: &[&'static str]) -> Option<(&'static str, &str)> {
        names.iter().find_map(|name| Some((*name, self.get(name)?)))
    }

    /// Whether a variable has a value that the library reads as true.
    pub(crate) fn is_true(&self, name: &str) -> bool {
        let words = ["1", "true", "on", "yes", "y"];
        self.get(name).is_some_and(|value| words.iter().any(|word| value.eq_ignore_ascii_case(word)))
    }

    /// The variables of one provider, sorted by name.
    pub(crate) fn of(&self, provider: Provider) -> impl Iterator<Item = (&str, &str)> {
        let prefix = match provider {
            Provider::S3 => "AWS_",
            Provider::Google => "GOOGLE_",
            Provider::Azure => "AZURE_",
        };
        let own = self.0.iter().filter(move |(name, _)| name.starts_with(prefix));
        own.map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// The values that no message may contain, longest first.
    pub(crate) fn secrets(&self, provider: Provider) -> Vec<String> {
        // A key in JSON is a secret even in a variable that should name its file.
        let is_secret = |(name, value): &(&str, &str)| {
            value.contains('{')
                || (SECRET_WORDS.iter().any(|word| name.contains(word)) && !name.ends_with("_FILE"))
        };
        let values = self.of(provider).filter(is_secret).map(|(_, value)| value.to_owned());
        let mut secrets: Vec<String> = values.filter(|value| SECRET_BYTES_MIN <= value.len()).collect();
        secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        secrets
    }
}
