//! A copy of Chronik's registry in memory. An import runs on it first, and so finds all that the registry would refuse.

use std::cell::Cell;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use chronik_client::Deadline;
use chronik_registry::{
    Action, Environment, Losses, Operation, Outcome, Permissions, Request, SchemaCache, State, Writer,
};
use serde_json::{Value, json};

use super::error::RegistryError;
use super::export::{Export, Settings};
use super::stored::StoredSettings;
use super::transport::Transport;

/// The memory for parsed schemas.
const CACHE_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Default)]
struct Contents {
    state: State,
    next_offset: i64,
    /// The largest size to which a change has made the state grow.
    needed_bytes: u64,
}

impl Contents {
    fn append(&mut self, key: &[u8], value: Option<&[u8]>) {
        // Like the registry, it skips a malformed record.
        drop(self.state.apply(self.next_offset, key, value));
        self.next_offset += 1;
    }

    fn put(&mut self, key: &Value, value: &Value) {
        self.append(key.to_string().as_bytes(), Some(value.to_string().as_bytes()));
    }
}

struct Unrestricted;

impl Permissions for Unrestricted {
    fn authorize(&self, _: Action, _: &str) -> bool {
        true
    }

    fn is_visible(&self, _: &str) -> bool {
        true
    }

    fn authorize_cluster(&self) -> bool {
        true
    }
}

#[derive(Debug)]
pub(super) struct Replica {
    contents: Mutex<Contents>,
    cache: SchemaCache,
}

impl Replica {
    /// Copies a registry. Only `stored` has its permanently deleted ids.
    pub(super) fn new(export: &Export, stored: Option<&StoredSettings>) -> Self {
        let mut contents = Contents::default();
        for (key, value) in stored.iter().flat_map(|stored| &stored.deleted_ids) {
            contents.append(key, Some(&value[..]));
        }
        for it in &export.versions {
            let mut value = Value::Object(it.definition.to_request());
            (value["id"], value["deleted"]) = (json!(it.id), json!(it.deleted));
            contents
                .put(&json!({ "keytype": "SCHEMA", "subject": it.subject, "version": it.version }), &value);
        }
        for Settings { subject, config, mode } in &export.settings {
            if let Some(config) = config {
                contents.put(&json!({ "keytype": "CONFIG", "subject": subject }), &json!(config));
            }
            if let Some(mode) = mode {
                contents.put(&json!({ "keytype": "MODE", "subject": subject }), &json!({ "mode": mode }));
            }
        }
        Self { contents: Mutex::new(contents), cache: SchemaCache::new(CACHE_BYTES_MAX) }
    }

    fn lock(&self) -> MutexGuard<'_, Contents> {
        self.contents.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The value of `max.schemas.bytes` that the changes so far require.
    pub(super) fn needed_bytes(&self) -> u64 {
        self.lock().needed_bytes
    }
}

impl Transport for Replica {
    fn send(
        &self,
        method: &str,
        target: &str,
        body: &[u8],
        _: Deadline,
    ) -> Result<(u16, Bytes), RegistryError> {
        let request = Request {
            method: method.to_owned(),
            target: target.to_owned(),
            body: Bytes::copy_from_slice(body),
        };
        let operation = match Operation::parse(&request) {
            Ok(operation) => operation,
            Err(response) => return Ok((response.status, response.body)),
        };
        let mut contents = self.lock();
        let needed_bytes = Cell::new(contents.needed_bytes);
        let check_size = |size_bytes: u64| -> Result<(), String> {
            needed_bytes.set(needed_bytes.get().max(size_bytes));
            Ok(())
        };
        let outcome = operation.execute(&Environment {
            state: &contents.state,
            cache: &self.cache,
            permissions: &Unrestricted,
            writer: &Writer::Local(Losses::default()),
            check_size: &check_size,
            has_release_4_node: false,
            cluster_id: "",
            now_ms: 0,
        });
        contents.needed_bytes = needed_bytes.get();
        match outcome {
            Outcome::Respond(response) => Ok((response.status, response.body)),
            Outcome::Write { records, response, .. } => {
                for record in records {
                    contents.append(&record.key, record.value.as_deref());
                }
                Ok((response.status, response.body))
            }
            Outcome::NeedsWriter => {
                Err(RegistryError::Invalid("the copy of the registry has no writer".to_owned()))
            }
        }
    }
}
