//! Loads, registers and drops a table's entry in the catalog.

use chronik_client::Deadline;
use serde_json::{Value, json};

use super::location::Location;
use super::session::{Reply, Session};

pub(super) const SEE_LOG: &str = "see the catalog's log, and check that it can read the bucket";

/// One attempt to publish a version.
pub(super) struct Entry<'a> {
    pub(super) session: &'a Session,
    pub(super) name: &'a str,
    pub(super) own: Location<'a>,
    pub(super) deadline: Deadline,
}

/// What the catalog has under the table's name.
pub(super) enum Found {
    Nothing,
    ThisVersion,
    /// An earlier version, or another table of this cluster, with this metadata file.
    Outdated(String),
    /// The entry names a deleted file of this cluster, as after `chronik table drop`.
    Unreadable,
}

impl Entry<'_> {
    pub(super) fn path(&self) -> String {
        format!("{}/tables/{}", self.session.namespace, self.name)
    }

    /// Fails if the entry must not be replaced.
    pub(super) fn load(&self) -> Result<Found, String> {
        let Self { session, name, own, deadline } = self;
        let found = session.send(&format!("{}?snapshots=refs", self.path()), None, *deadline)?;
        let Some(file) = found.text("/metadata-location") else {
            let is_missing = found
                .text("/error/type")
                .is_some_and(|it| it.contains("NotFound") || it.contains("NoSuchKey"));
            return if is_missing && found.text("/error/message").is_some_and(|it| own.has_table_in(it)) {
                Ok(Found::Unreadable)
            } else if found.status == 404 && found.text("/error/type") != Some("NotFoundException") {
                Ok(Found::Nothing)
            } else {
                let remedy = format!("{SEE_LOG}, or drop its entry there");
                Err(session.failure("loading the table", &found, &remedy))
            };
        };
        let Some(id) = own.table_of(found.text("/metadata/location").unwrap_or(file)) else {
            return Err(format!(
                "it has a table '{name}' at {}, which this cluster has not published; drop that table there \
                 without purging it, or change iceberg.catalog.namespace",
                session.quote(file)
            ));
        };
        if id == own.id {
            // The name of a file that the catalog has written tells no version.
            let version =
                Location::parse(file).filter(|_| own.is_beside(file)).map(|it| it.version).or_else(|| {
                    let state: Value =
                        serde_json::from_str(found.text("/metadata/properties/chronik.state")?).ok()?;
                    state["version"].as_u64()
                });
            if version == Some(own.version) {
                return Ok(Found::ThisVersion);
            }
            // A former writer's late attempt must not undo that of the current one. A snapshot's sequence number is the
            // version that added it.
            if version.max(found.body["metadata"]["last-sequence-number"].as_u64()) > Some(own.version) {
                return Err(format!(
                    "it has a later version of '{name}'; if this lasts, drop that table there without purging it"
                ));
            }
        }
        Ok(Found::Outdated(file.to_owned()))
    }

    pub(super) fn register(&self, overwrites: bool) -> Result<Reply, String> {
        let mut request = json!({ "name": self.name, "metadata-location": self.own.url });
        if overwrites {
            request["overwrite"] = true.into();
        }
        self.session.send(&format!("{}/register", self.session.namespace), Some(&request), self.deadline)
    }

    pub(super) fn check_registration(&self, reply: &Reply) -> Result<(), String> {
        if reply.is_success() {
            Ok(())
        } else {
            Err(self.session.failure("registering the table", reply, SEE_LOG))
        }
    }

    /// Replaces the entry in one request. Returns `false` if the catalog refuses or ignores `overwrite`.
    pub(super) fn overwrite(&self, previous: Option<&str>) -> Result<bool, String> {
        let reply = self.register(true)?;
        let is_kept = previous.is_some() && reply.text("/metadata-location") == previous;
        if is_kept || matches!(reply.status, 406 | 409 | 501) {
            return Ok(false);
        }
        self.check_registration(&reply).map(|()| true)
    }

    /// Replaces the entry in two requests, between which readers find no table. If only the first succeeds, the next
    /// attempt registers a new table.
    pub(super) fn drop_and_register(&self) -> Result<(), String> {
        // A drop has no condition, so the check must be the request before it.
        if matches!(self.load()?, Found::ThisVersion) {
            return Ok(());
        }
        let reply = self.session.delete(&format!("{}?purgeRequested=false", self.path()), self.deadline)?;
        if !reply.is_success() && reply.status != 404 {
            let remedy = "the catalog cannot overwrite an entry, so it must allow a drop without purging";
            return Err(self.session.failure("dropping the previous version", &reply, remedy));
        }
        self.check_registration(&self.register(false)?)
    }
}
