//! Iceberg's metadata files, in format version 2.
//!
//! A [`Metadata`] file has snapshots, each snapshot has a list of [`Manifest`]s, and those have the files. The parsers
//! accept only files that Chronik has written.

mod avro;
mod manifest;
mod manifest_list;
mod metadata;
mod schema;

pub use manifest::{ManifestEntry, ManifestWriter, Status, parse_entries, parse_manifest};
pub use manifest_list::{Manifest, encode_manifest_list, parse_manifest_list};
pub use metadata::{FormerVersion, Metadata, Pin, Snapshot, SnapshotSummary, State};

use crate::error::TableError;

/// The name of a file within its table, whatever the table's location is.
pub fn name_of(url: &str) -> &str {
    url.rmatch_indices('/').nth(1).map_or(url, |(index, _)| &url[index + 1..])
}

/// The name of a metadata file.
pub fn metadata_name(version: u64) -> String {
    format!("metadata/v{version}.metadata.json")
}

/// The version for which a file was written. `None` if no writer gives a file this name.
pub fn version_of(name: &str) -> Option<u64> {
    let number = |text: &str| u64::try_from(text.parse::<i64>().ok()?).ok();
    let stem = match name.split_once('/')? {
        ("metadata", file) => {
            let version = number(file.strip_prefix('v')?.split_once('.')?.0)?;
            return (name == metadata_name(version)).then_some(version);
        }
        ("data", file) => file.strip_suffix(".parquet")?,
        ("manifests", file) => file.strip_suffix(".avro")?,
        _ => return None,
    };
    let (version, rest) = stem.split_once('-')?;
    let nonce = rest.split_once('-')?.0;
    number(version)
        .filter(|_| nonce.len() == 16 && u64::from_str_radix(nonce, 16).is_ok() && !rest.contains('/'))
}

pub(crate) fn unreadable(name: &str, cause: impl Into<String>) -> TableError {
    TableError::Unreadable { name: name.to_owned(), cause: cause.into() }
}
