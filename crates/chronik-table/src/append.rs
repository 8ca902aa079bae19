//! Writes the new records of a topic to Parquet files.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;

pub struct Appended { /** Can be empty although the progress has changed. */ pub change: Change, pub columns: Columns, pub progress: Progress, /** For an upsert table. */ pub keys: Option<upsert::Keys> }

/// Converts checkpointed records, up to the limits of one commit. A backlog remains if the new progress has a lag.
pub async fn append(context: &Context, attempt: &mut Attempt, topic: &Topic, columns: Columns, progress: Progress) -> Result<Appended, TableError> { todo!() }
