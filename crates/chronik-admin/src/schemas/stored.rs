//! Reads from a registry's topic what the REST API does not tell about configs, modes and ids.

use std::collections::BTreeMap;
use std::time::Duration;

use chronik_client::{Client, Deadline};
use chronik_registry::CountersValue;
use serde::Deserialize;

use crate::error::AdminError;
use crate::layout::Layout;
use crate::offsets::{OffsetSpec, missing_offset_error, offsets_at};
use crate::records::{Range, Reader};

/// What the REST API cannot list.
#[derive(Clone, Debug, Default)]
pub struct StoredSettings {
    /// The subjects and contexts that have or had a config or a mode.
    pub(super) names: BTreeMap<String, Stored>,
    /// By context, an id up to which all are taken. It is the highest if the context has no version left.
    pub(super) max_ids: BTreeMap<String, i32>,
    /// The records that tell which schemas the permanently deleted ids had, by their keys.
    pub(super) deleted_ids: BTreeMap<Vec<u8>, Vec<u8>>,
}

/// The settings of a name in which the REST API cannot tell its own from the inherited ones.
#[derive(Clone, Debug, Default, Deserialize)]
pub(super) struct Stored {
    #[serde(rename = "compatibilityLevel")]
    pub(super) level: Option<String>,
    pub(super) mode: Option<String>,
}

#[derive(Deserialize)]
struct Key {
    keytype: String,
    subject: Option<String>,
}

impl StoredSettings {
    /// Reads the topic. `timeout` applies to each request.
    pub fn read(client: &Client, topic: &str, timeout: Duration) -> Result<Self, AdminError> {
        let deadline = Deadline::after(timeout);
        let layout = Layout::fetch_existing(client, [topic], deadline)?;
        let starts = offsets_at(client, &layout, layout.ids(), OffsetSpec::Start, deadline)?;
        let ends = offsets_at(client, &layout, layout.ids(), OffsetSpec::End, deadline)?;
        let ranges = layout.ids().map(|id| match (starts.get(&id), ends.get(&id)) {
            (Some(start), Some(end)) => Ok((id, Range { from: start.offset, until: end.offset })),
            _ => Err(missing_offset_error(client, &layout, &id, deadline)),
        });
        let ranges = ranges.collect::<Result<Vec<_>, _>>()?;

        let (mut reader, mut stored) = (Reader::new(client.clone(), layout, ranges), Self::default());
        while let Some(record) = reader.next(timeout)? {
            stored.apply(
                record.key.as_deref().unwrap_or_default(),
                record.value.as_deref().unwrap_or_default(),
            );
        }
        Ok(stored)
    }

    fn apply(&mut self, key_bytes: &[u8], value: &[u8]) {
        let Ok(key) = serde_json::from_slice::<Key>(key_bytes) else { return };
        let settings = || serde_json::from_slice::<Stored>(value).unwrap_or_default();
        match (&*key.keytype, key.subject) {
            ("CONFIG", Some(name)) => self.names.entry(name).or_default().level = settings().level,
            ("MODE", Some(name)) => self.names.entry(name).or_default().mode = settings().mode,
            ("NOOP", Some(name)) if name.contains("deleted-id-") => {
                self.deleted_ids.insert(key_bytes.to_vec(), value.to_vec());
            }
            ("NOOP", _) => {
                let Ok(CountersValue { next_ids, first_id, .. }) = serde_json::from_slice(value) else {
                    return;
                };
                for (context, next_id) in next_ids.into_iter().chain([(".".to_owned(), first_id)]) {
                    let max_id = self.max_ids.entry(context).or_default();
                    *max_id = i32::try_from(next_id.saturating_sub(1)).unwrap_or(i32::MAX).max(*max_id);
                }
            }
            _ => {}
        }
    }
}
