//! The environment variables of the providers, and the secrets among them.

use std::collections::BTreeMap;

use crate::location::Provider;

/// Names that the providers' own tools read, with the library's name for each.
const ALIASES: [(&str, &str); 5] = [
    ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_METADATA_ENDPOINT"),
    ("AZURE_STORAGE_ACCOUNT", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AZURE_STORAGE_KEY", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("AZURE_STORAGE_SERVICE_ENDPOINT", "AZURE_STORAGE_ENDPOINT"),
    ("IDENTITY_ENDPOINT", "AZURE_IDENTITY_ENDPOINT"),
];
/// The fields of `AZURE_STORAGE_CONNECTION_STRING`, with the variable for each.
const CONNECTION_FIELDS: [(&str, &str); 4] = [
    ("AccountName", "AZURE_STORAGE_ACCOUNT_NAME"),
    ("AccountKey", "AZURE_STORAGE_ACCOUNT_KEY"),
    ("SharedAccessSignature", "AZURE_STORAGE_SAS_TOKEN"),
    ("BlobEndpoint", "AZURE_STORAGE_ENDPOINT"),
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
        let aliased = ALIASES.iter().filter_map(|(alias, name)| Some((*name, variables.get(alias)?)));
        let connection = variables.get("AZURE_STORAGE_CONNECTION_STRING").unwrap_or_default();
        let fields = connection.split(';').filter_map(|field| {
            let (key, value) = field.trim().split_once('=')?;
            Some((CONNECTION_FIELDS.iter().find(|(known, _)| known.eq_ignore_ascii_case(key))?.1, value))
        });
        let implied: Vec<_> = aliased.chain(fields).map(|(name, value)| (name, value.to_owned())).collect();
        for (name, value) in implied {
            variables.0.entry(name.to_owned()).or_insert(value);
        }
        variables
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
