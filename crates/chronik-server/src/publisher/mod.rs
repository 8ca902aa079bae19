//! Points the tables of another Iceberg REST catalog to their newest metadata files. The broker decides when.

mod session;

use std::sync::Arc;
use std::time::Duration;

use chronik_broker::{Pool, PublishDone, Publisher};
use chronik_client::Deadline;
use chronik_config::Settings;
use parking_lot::Mutex;
use serde_json::json;

use self::session::Session;
use crate::config::Config;
use crate::threads::JobPool;

/// The broker makes at most this many calls at once.
const THREADS_MAX: usize = 4;
/// The timeout for all requests of one attempt.
const TIMEOUT: Duration = Duration::from_secs(30);
const SEE_LOG: &str = "see the catalog's log, and check that it can read the bucket";

/// The client of `iceberg.catalog.url`.
pub(crate) struct RestPublisher {
    catalog: Arc<Catalog>,
    /// Its threads are never joined, so a shutdown does not wait for the catalog.
    pool: Pool,
}

struct Catalog {
    url: String,
    settings: Settings,
    session: Mutex<Option<Arc<Session>>>,
}

impl RestPublisher {
    /// Returns `None` without the setting.
    pub(crate) fn of(config: &Config) -> Option<Self> {
        let url = config.iceberg_catalog_url.as_ref()?.trim_end_matches('/').to_owned();
        let catalog = Arc::new(Catalog { url, settings: Settings::clone(config), session: Mutex::default() });
        Some(Self { catalog, pool: JobPool::new("table-publisher", THREADS_MAX).submitter() })
    }
}

impl Publisher for RestPublisher {
    fn publish(&self, name: &str, metadata_url: &str, done: PublishDone) {
        let (catalog, name, location) = (Arc::clone(&self.catalog), name.to_owned(), metadata_url.to_owned());
        // If no thread starts, the pool logs that and drops `done`, and the broker tries again.
        (self.pool)(Box::new(move || {
            let outcome = catalog.publish(&name, &location, Deadline::after(TIMEOUT));
            done(outcome.map_err(|cause| format!("catalog {}: {cause}", catalog.url)));
        }));
    }
}

impl Catalog {
    fn publish(&self, name: &str, location: &str, deadline: Deadline) -> Result<(), String> {
        let cached = self.session.lock().clone().filter(|it| it.expiry.remaining().is_some());
        let session = match cached {
            Some(session) => session,
            None => Arc::new(Session::open(&self.url, &self.settings, deadline)?),
        };
        let outcome = self.register(&session, name, location, deadline);
        // The cause of a failure may be a revoked token or a new prefix.
        *self.session.lock() = outcome.is_ok().then_some(session);
        outcome
    }

    fn register(
        &self,
        session: &Session,
        name: &str,
        location: &str,
        deadline: Deadline,
    ) -> Result<(), String> {
        let own = Location::parse(location)
            .ok_or("the metadata file is not a table's; please report this as a bug")?;
        let found =
            session.send(&format!("{}/tables/{name}?snapshots=refs", session.namespace), None, deadline)?;
        let previous = found.text("/metadata-location");
        let mut creation = Ok(());
        if let Some(previous) = previous {
            let Some(other) = Location::parse(previous).filter(|it| it.root == own.root) else {
                return Err(format!(
                    "it has a table '{name}' at {}, which this cluster has not published; drop that table there \
                     without purging it, or change iceberg.catalog.namespace",
                    session.quote(previous)
                ));
            };
            // A former writer's late attempt must not undo that of the current one.
            if other.id == own.id && own.version <= other.version {
                let newer = || {
                    format!(
                        "it has a later version of '{name}'; if this lasts, drop that table there without purging it"
                    )
                };
                return (own.version == other.version).then_some(()).ok_or_else(newer);
            }
        } else if found.text("/error/message").is_some_and(|it| it.contains(&format!("{}/", own.root))) {
            // The entry names a deleted file of this cluster, as after `chronik table drop`.
        } else if found.status == 404 && found.text("/error/type") != Some("NotFoundException") {
            creation = self.create_namespace(session, deadline);
        } else {
            return Err(session.failure(
                "loading the table",
                &found,
                &format!("{SEE_LOG}, or drop its entry there"),
            ));
        }
        let request = json!({ "name": name, "metadata-location": location, "overwrite": true });
        let reply = session.send(&format!("{}/register", session.namespace), Some(&request), deadline)?;
        if reply.status == 409 || previous.is_some() && reply.text("/metadata-location") == previous {
            return Err(format!(
                "it has kept the previous version of '{name}' (HTTP {}), so it ignores 'overwrite' when a table is \
                 registered; upgrade it, or use Chronik's own catalog",
                reply.status
            ));
        }
        // A client may be allowed to use a namespace, but not to create one.
        if reply.status == 404 {
            creation?;
        }
        if reply.is_success() {
            Ok(())
        } else {
            Err(session.failure("registering the table", &reply, SEE_LOG))
        }
    }

    /// Creates the namespace and its parents, unless they exist.
    fn create_namespace(&self, session: &Session, deadline: Deadline) -> Result<(), String> {
        let (mut levels, mut outcome) = (Vec::new(), Ok(()));
        for level in self.settings.iceberg_catalog_namespace.split('.') {
            levels.push(level);
            let request = json!({ "namespace": levels, "properties": {} });
            let reply = session.send(&session.namespaces, Some(&request), deadline)?;
            if !reply.is_success() && reply.status != 409 {
                outcome = Err(session.failure(
                    "creating the namespace",
                    &reply,
                    "create iceberg.catalog.namespace there",
                ));
            }
        }
        outcome
    }
}

/// The parts of `ROOT/ID/metadata/FILE`.
struct Location<'a> {
    /// It is the same for all tables of a cluster.
    root: &'a str,
    id: &'a str,
    /// `None` if the other catalog has written the file.
    version: Option<u64>,
}

impl<'a> Location<'a> {
    fn parse(url: &'a str) -> Option<Self> {
        let (table, file) = url.rsplit_once("/metadata/")?;
        let (root, id) = table.rsplit_once('/')?;
        let version = file.strip_prefix('v').and_then(|it| it.strip_suffix(".metadata.json")?.parse().ok());
        (id.len() == 32 && id.bytes().all(|it| it.is_ascii_hexdigit())).then_some(Self { root, id, version })
    }
}
