//! Finds and reads the versions of a table.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;

/// A metadata file.
#[derive(Clone, Debug)]
pub struct Version { pub number: u64, /** Its absolute URL. */ pub url: String, pub json: bytes::Bytes }

/// The newest version. `None` if the table does not exist or is dropped.
pub async fn newest(place: &Place) -> Result<Option<Version>, TableError> { todo!() }

/// The tables that have a directory. Some may be empty or dropped.
pub async fn table_ids(store: &chronik_remote::Store) -> Result<Vec<chronik_types::TopicId>, TableError> { todo!() }

impl Version {
    pub fn summary(&self) -> Result<Summary, TableError> { todo!() }
    /// An upper bound of the rows that a rebuild loses because they are below the topic's start offsets or beyond its end.
    pub fn lost_row_count(&self, topic: &Topic) -> Result<u64, TableError> { todo!() }
}
