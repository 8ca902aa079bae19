//! Deletes the rows that newer records supersede.
#![allow(warnings, clippy::all, clippy::pedantic, reason = "skeleton")]
use crate::*;

/// The latest offset of each key among the records of a commit, including tombstones.
#[derive(Default)]
pub struct Keys;
impl Keys {
    pub fn insert(&mut self, partition: i32, key: &[u8], offset: i64) { todo!() }
    /// In constant time.
    pub fn memory_bytes(&self) -> usize { todo!() }
}

/// Extends a change so that it deletes each row of `live` and of its added files whose key has a later offset in `keys`.
pub async fn supersede(context: &Context, attempt: &mut Attempt, live: &[TableFile], keys: Keys, change: &mut Change) -> Result<(), TableError> { todo!() }
