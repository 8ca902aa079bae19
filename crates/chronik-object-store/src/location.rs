//! The URL of a bucket.

use std::fmt;
use std::path::PathBuf;
use std::str::FromStr;

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};
use thiserror::Error;

use crate::variables::Variables;

/// The characters that the canonical form of a path escapes.
const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'%').add(b'?').add(b'#').add(b'@');
/// The longest unknown scheme that an error repeats.
const SCHEME_SHOWN_BYTES_MAX: usize = 8;

/// Why a URL is invalid. The message continues a sentence about the URL, and omits it because it may contain a secret.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UrlError {
    /// It has no scheme.
    #[error("must start with s3://, gs://, az:// or file://, as in s3://bucket/prefix or file:///mnt/backup")]
    NoScheme,
    /// It has another scheme.
    #[error(
        "has the unsupported scheme {0}://; use s3://, gs://, az:// or file://, and set the address of an S3 server in \
         AWS_ENDPOINT_URL"
    )]
    Scheme(String),
    /// It has a user name or a password.
    #[error("must not contain credentials; remove the part up to '@', and set {0}")]
    Credentials(&'static str),
    /// It has a query or a fragment.
    #[error(
        "must not contain '?' or '#'; set options and credentials in the provider's environment variables"
    )]
    Query,
    /// It names no valid bucket.
    #[error(
        "has no valid bucket name; write {0}://bucket/prefix, and set a server's address in the provider's endpoint \
         variable"
    )]
    Bucket(&'static str),
    /// It is a file URL with a host, or without a directory.
    #[error("must name a directory by its absolute path, with three slashes, as in file:///mnt/backup")]
    Relative,
    /// Its path cannot be a prefix of keys.
    #[error(
        "has an invalid path; remove control characters, bytes that are not UTF-8, and the parts '.' and '..'"
    )]
    Path,
}

/// A service with buckets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Provider {
    S3,
    Google,
    Azure,
}

impl Provider {
    fn scheme(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Google => "gs",
            Self::Azure => "az",
        }
    }

    /// The usual variables for its credentials.
    pub(crate) fn credential_variables(self) -> &'static str {
        match self {
            Self::S3 => "AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY",
            Self::Google => "GOOGLE_APPLICATION_CREDENTIALS",
            Self::Azure => {
                "AZURE_STORAGE_ACCOUNT_NAME, and AZURE_STORAGE_ACCOUNT_KEY or AZURE_STORAGE_SAS_TOKEN"
            }
        }
    }

    /// The variables for its endpoint, in order of precedence.
    pub(crate) fn endpoint_variables(self) -> &'static [&'static str] {
        match self {
            Self::S3 => &["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"],
            Self::Google => &["GOOGLE_BASE_URL"],
            Self::Azure => &["AZURE_STORAGE_ENDPOINT", "AZURE_ENDPOINT"],
        }
    }
}

/// A valid URL, which contains no secret. It is displayed in a canonical form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Location {
    /// `None` for a directory.
    pub(crate) bucket: Option<(Provider, String)>,
    /// The decoded path, with a slash before each part.
    pub(crate) path: String,
}

impl Location {
    /// The directory of a file URL.
    pub fn directory(&self) -> Option<PathBuf> {
        self.bucket.is_none().then(|| PathBuf::from(&self.path))
    }

    /// The URL for the readers of Iceberg tables. They take a path literally, and need Azure's account.
    pub(crate) fn reader_url(&self, variables: &Variables) -> String {
        let path = &self.path;
        match &self.bucket {
            Some((Provider::Azure, container)) => {
                // Only the emulator works without the name of an account.
                let account = variables.get("AZURE_STORAGE_ACCOUNT_NAME").unwrap_or("devstoreaccount1");
                let endpoint =
                    Provider::Azure.endpoint_variables().iter().find_map(|name| variables.get(name));
                let suffix =
                    endpoint.and_then(|url| url.split_once(".blob.")?.1.split(['/', ':', '?']).next());
                format!("abfss://{container}@{account}.dfs.{}{path}", suffix.unwrap_or("core.windows.net"))
            }
            Some((provider, name)) => format!("{}://{name}{path}", provider.scheme()),
            None => format!("file://{path}"),
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let path = utf8_percent_encode(&self.path, ESCAPED);
        match &self.bucket {
            Some((provider, name)) => write!(f, "{}://{name}{path}", provider.scheme()),
            None => write!(f, "file://{path}"),
        }
    }
}

impl FromStr for Location {
    type Err = UrlError;

    fn from_str(url: &str) -> Result<Self, UrlError> {
        let (scheme, rest) = crate::variables::trim(url).split_once(':').ok_or(UrlError::NoScheme)?;
        let scheme = scheme.to_ascii_lowercase();
        if scheme == "file" {
            return parse_directory(rest);
        }
        let rest = rest.strip_prefix("//").ok_or(UrlError::NoScheme)?;
        let providers = [Provider::S3, Provider::Google, Provider::Azure];
        match providers.into_iter().find(|provider| provider.scheme() == scheme) {
            Some(provider) => parse_bucket(provider, rest),
            None if (1..=SCHEME_SHOWN_BYTES_MAX).contains(&scheme.len())
                && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric()) =>
            {
                Err(UrlError::Scheme(scheme))
            }
            None => Err(UrlError::NoScheme),
        }
    }
}

fn parse_directory(rest: &str) -> Result<Location, UrlError> {
    let path = rest.strip_prefix("//").map_or(rest, |rest| rest.strip_prefix("localhost").unwrap_or(rest));
    if !path.starts_with('/') {
        return Err(UrlError::Relative);
    }
    let path: String = parts(path)?.into_iter().filter(|part| part != "/.").collect();
    if path.is_empty() { Err(UrlError::Relative) } else { Ok(Location { bucket: None, path }) }
}

fn parse_bucket(provider: Provider, rest: &str) -> Result<Location, UrlError> {
    // A secret key may contain slashes, so its '@' can follow the apparent end of the bucket's name.
    if rest.contains('@') {
        return Err(UrlError::Credentials(provider.credential_variables()));
    }
    let (name, path) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
    let parts = parts(path)?;
    if !name.starts_with(|char: char| char.is_ascii_alphanumeric())
        || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte))
    {
        return Err(UrlError::Bucket(provider.scheme()));
    }
    if parts.iter().any(|part| part == "/." || part == "/..") {
        return Err(UrlError::Path);
    }
    Ok(Location { bucket: Some((provider, name.to_owned())), path: parts.concat() })
}

/// The non-empty parts of a path, decoded and each with its leading slash.
fn parts(path: &str) -> Result<Vec<String>, UrlError> {
    if path.contains(['?', '#']) {
        return Err(UrlError::Query);
    }
    let path = percent_decode_str(path).decode_utf8().map_err(|_| UrlError::Path)?;
    if path.contains(char::is_control) {
        return Err(UrlError::Path);
    }
    Ok(path.split('/').filter(|part| !part.is_empty()).map(|part| format!("/{part}")).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_urls_have_one_form_that_parses_again() {
        for (url, canonical) in [
            ("s3://bucket", "s3://bucket"),
            ("\u{feff} S3://bucket//a/B/\r\n", "s3://bucket/a/B"),
            ("gs://my_bucket/a b/%40", "gs://my_bucket/a%20b/%40"),
            ("az://container/", "az://container"),
            ("file:///mnt/./a%20b/", "file:///mnt/a%20b"),
            ("FILE://localhost/mnt/é", "file:///mnt/%C3%A9"),
            ("file:/mnt/me@home/100%", "file:///mnt/me%40home/100%25"),
        ] {
            let location: Location = url.parse().unwrap();
            assert_eq!(location.to_string(), canonical);
            assert_eq!(canonical.parse(), Ok(location));
        }
    }

    #[test]
    fn readers_get_literal_paths_and_the_account_of_azure() {
        for (url, endpoint, expected) in [
            ("s3://bucket/a%20b/", "", "s3://bucket/a b"),
            ("gs://bucket", "", "gs://bucket"),
            ("file:/mnt/é@100%", "", "file:///mnt/é@100%"),
            ("az://box/a", "", "abfss://box@me.dfs.core.windows.net/a"),
            ("az://box", "https://me.blob.core.example:443/?sig=1", "abfss://box@me.dfs.core.example"),
        ] {
            let set = [("AZURE_STORAGE_ACCOUNT_NAME", "me"), ("AZURE_STORAGE_ENDPOINT", endpoint)];
            let variables = Variables::new(set.map(|(name, value)| (name.to_owned(), value.to_owned())));
            assert_eq!(url.parse::<Location>().unwrap().reader_url(&variables), expected);
        }
    }

    #[test]
    fn invalid_url_is_explained_without_its_secret() {
        for (url, remedy) in [
            ("", "must start with"),
            ("/mnt/hunter2", "must start with"),
            ("key:hunter2@bucket", "must start with"),
            ("\"s3://hunter2\"", "must start with"),
            ("https://key:hunter2@host/bucket", "unsupported scheme https://"),
            ("s3://key:hunter2@bucket/prefix", "AWS_SECRET_ACCESS_KEY"),
            ("s3://key/hunter2@bucket", "must not contain credentials"),
            ("az://container?sig=hunter2", "must not contain '?'"),
            ("file:///mnt?hunter2", "must not contain '?'"),
            ("s3://", "no valid bucket name"),
            ("s3:///hunter2", "no valid bucket name"),
            ("s3://key:hunter2/bucket", "no valid bucket name"),
            ("s3://bucket/../hunter2", "invalid path"),
            ("s3://bucket/a\nhunter2", "invalid path"),
            ("file://hunter2/dir", "absolute path"),
            ("file:hunter2", "absolute path"),
            ("file:///", "absolute path"),
        ] {
            let message = url.parse::<Location>().unwrap_err().to_string();
            assert!(message.contains(remedy) && !message.contains("hunter2"), "{url}: {message}");
        }
    }
}
