//! Commits new snapshots to a catalog that cannot overwrite an entry, so that its readers always find the table.
//!
//! The catalog writes a metadata file for each commit. It is told to keep those in its own warehouse.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::entry::{Entry, SEE_LOG};
use super::session::Reply;

/// Each new snapshot takes a request. Above this number, the table is registered again.
const SNAPSHOTS_MAX: usize = 32;
/// The number of earlier metadata files that the catalog keeps.
const PREVIOUS_FILES_MAX: usize = 5;
/// A catalog assigns its own ids to added schemas and specs, so a change of these fields is not committed.
const DEFINITION: [&str; 4] = ["table-uuid", "location", "current-schema-id", "default-spec-id"];
const METADATA_PATH: &str = "write.metadata.path";

pub(super) enum Outcome {
    Committed,
    /// The table must be registered again, for this reason.
    Impossible(String),
    /// The catalog has put its file into the table's directory.
    IgnoresPath,
}

impl Entry<'_> {
    /// Brings the entry to the content of a metadata file. After a failure, the next attempt continues.
    pub(super) fn commit(&self, wanted: &Value) -> Result<Outcome, String> {
        let mut reply = self.session.send(&self.path(), None, self.deadline)?;
        if !reply.is_success() {
            return Err(self.session.failure("loading the table", &reply, SEE_LOG));
        }
        let found = &reply.body["metadata"];
        if DEFINITION.into_iter().any(|it| found[it] != wanted[it]) {
            return Ok(Outcome::Impossible("its definition has changed".to_owned()));
        }
        let Some(added) = added_snapshots(found, wanted) else {
            return Ok(Outcome::Impossible("the catalog's snapshot is too old".to_owned()));
        };
        let mut directory = found["properties"][METADATA_PATH].as_str().map(str::to_owned);
        if directory.is_none() {
            let staged = self.stage_table()?;
            if !staged.is_success() {
                return self.refusal("asking for a location", &staged);
            }
            directory =
                staged.text("/metadata/location").map(|it| format!("{}/metadata", it.trim_end_matches('/')));
        }
        let Some(directory) = directory.filter(|it| !self.own.is_beside(it)) else {
            return Ok(Outcome::Impossible("the catalog has no location of its own".to_owned()));
        };
        // Only the last snapshot of a request would be logged for time travel.
        let count = added.len().max(1);
        for index in 0..count {
            let last = (index + 1 == count).then_some(wanted);
            let request = self.request(&reply, added.get(index), last, &directory);
            reply = self.session.send(&self.path(), Some(&request), self.deadline)?;
            if !reply.is_success() {
                return self.refusal("committing", &reply);
            }
            if reply.text("/metadata-location").is_none_or(|it| self.own.is_beside(it)) {
                return Ok(Outcome::IgnoresPath);
            }
        }
        Ok(Outcome::Committed)
    }

    /// Asks where the catalog would put a new table. That creates nothing.
    fn stage_table(&self) -> Result<Reply, String> {
        let request = json!({
            "name": format!("chronik_{:032x}", self.own.id.0),
            "schema": { "type": "struct", "fields": [] },
            "stage-create": true,
        });
        self.session.send(&format!("{}/tables", self.session.namespace), Some(&request), self.deadline)
    }

    /// The commit that follows the state in `base`. The last one has the `wanted` metadata.
    fn request(
        &self,
        base: &Reply,
        snapshot: Option<&Value>,
        wanted: Option<&Value>,
        directory: &str,
    ) -> Value {
        let found = &base.body["metadata"];
        let (mut updates, mut properties) = (Vec::new(), json!({}));
        if let Some(snapshot) = snapshot {
            updates.push(json!({ "action": "add-snapshot", "snapshot": snapshot }));
            updates.push(json!({
                "action": "set-snapshot-ref",
                "ref-name": "main",
                "type": "branch",
                "snapshot-id": snapshot["snapshot-id"],
            }));
        }
        if let Some(wanted) = wanted {
            // Older catalogs accept only one id in an update.
            let removal = |id: &u64| json!({ "action": "remove-snapshots", "snapshot-ids": [id] });
            updates.extend(snapshot_ids(found).difference(&snapshot_ids(wanted)).map(removal));
            properties.clone_from(&wanted["properties"]);
        }
        properties[METADATA_PATH] = directory.into();
        // The catalog can delete the files that leave its log, but after a registration those are Chronik's. A request
        // that allows deletions does not shorten the log, so it deletes nothing if it arrives after a new registration.
        let logged = items(&found["metadata-log"]).iter().map(|it| &it["metadata-file"]);
        let may_delete = logged
            .chain([&base.body["metadata-location"]])
            .all(|file| file.as_str().is_some_and(|it| !self.own.is_beside(it)));
        properties["write.metadata.delete-after-commit.enabled"] = may_delete.to_string().into();
        if !may_delete {
            properties["write.metadata.previous-versions-max"] = PREVIOUS_FILES_MAX.to_string().into();
        }
        updates.push(json!({ "action": "set-properties", "updates": properties }));
        let requirements = json!([
            { "type": "assert-table-uuid", "uuid": found["table-uuid"] },
            { "type": "assert-current-schema-id", "current-schema-id": found["current-schema-id"] },
            { "type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": current_snapshot_id(found) },
        ]);
        json!({ "requirements": requirements, "updates": updates })
    }

    /// Fails if another attempt may succeed. The entry of a catalog that is unavailable must not be dropped.
    fn refusal(&self, operation: &str, reply: &Reply) -> Result<Outcome, String> {
        let remedy = "see the catalog's log, and check that it can write to its warehouse";
        let cause = self.session.failure(operation, reply, remedy);
        if matches!(reply.status, 401 | 408 | 409 | 419 | 429 | 502..=504) {
            Err(cause)
        } else {
            Ok(Outcome::Impossible(cause))
        }
    }
}

/// The snapshots that follow the catalog's current one, unless that has expired or they are too many.
fn added_snapshots<'a>(found: &Value, wanted: &'a Value) -> Option<&'a [Value]> {
    let snapshots = items(&wanted["snapshots"]);
    let start = match current_snapshot_id(found) {
        Some(id) => snapshots.iter().position(|it| it["snapshot-id"] == id)? + 1,
        None => 0,
    };
    snapshots.get(start..).filter(|it| it.len() <= SNAPSHOTS_MAX)
}

/// Some catalogs write -1 for none.
fn current_snapshot_id(metadata: &Value) -> Option<u64> {
    metadata["current-snapshot-id"].as_u64()
}

fn snapshot_ids(metadata: &Value) -> BTreeSet<u64> {
    items(&metadata["snapshots"]).iter().filter_map(|it| it["snapshot-id"].as_u64()).collect()
}

fn items(array: &Value) -> &[Value] {
    array.as_array().map_or_default(Vec::as_slice)
}
