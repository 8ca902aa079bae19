//! Points the tables of another Iceberg REST catalog to their newest metadata files. The broker decides when.

mod commits;
mod entry;
mod location;
mod session;

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use chronik_broker::{Pool, PublishDone, Publisher, Tables};
use chronik_client::Deadline;
use chronik_config::Settings;
use chronik_table::format::metadata_name;
use chronik_table::versions::Version;
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::runtime::Builder;
use tokio::time::timeout;

use self::commits::Outcome;
use self::entry::{Entry, Found};
use self::location::Location;
use self::session::Session;
use crate::config::Config;
use crate::threads::JobPool;

/// The broker makes at most this many calls at once.
const THREADS_MAX: usize = 4;
/// The timeout for all requests of one attempt.
const TIMEOUT: Duration = Duration::from_secs(30);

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
    /// It owns the publisher.
    tables: Weak<Tables>,
    /// Whether a commit has made the catalog write into a table's directory. It then gets no more commits.
    ignores_path: AtomicBool,
}

impl RestPublisher {
    /// Returns `None` without the setting.
    pub(crate) fn of(config: &Config, tables: &Arc<Tables>) -> Option<Self> {
        let url = config.iceberg_catalog_url.as_ref()?.trim_end_matches('/').to_owned();
        let catalog = Arc::new(Catalog {
            url,
            settings: Settings::clone(config),
            session: Mutex::default(),
            tables: Arc::downgrade(tables),
            ignores_path: AtomicBool::new(false),
        });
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
        let own = Location::parse(location)
            .ok_or("the metadata file is not a table's; please report this as a bug")?;
        let cached = self.session.lock().clone().filter(|it| it.expiry.remaining().is_some());
        let session = match cached {
            Some(session) => session,
            None => Arc::new(Session::open(&self.url, &self.settings, deadline)?),
        };
        let outcome = self.update(&Entry { session: &session, name, own, deadline });
        // The cause of a failure may be a revoked token or a new prefix.
        *self.session.lock() = outcome.is_ok().then_some(session);
        outcome
    }

    fn update(&self, entry: &Entry<'_>) -> Result<(), String> {
        let previous = match entry.load()? {
            Found::Nothing => return self.create(entry),
            Found::ThisVersion => return Ok(()),
            Found::Outdated(file) => Some(file),
            Found::Unreadable => None,
        };
        // Only a catalog that has refused to overwrite the entry has a file of its own.
        let has_refused = previous.as_ref().is_some_and(|it| !entry.own.is_beside(it));
        if !has_refused && entry.overwrite(previous.as_deref())? {
            return Ok(());
        }
        if previous.is_some() && !self.ignores_path.load(Ordering::Relaxed) {
            match entry.commit(&self.read_metadata(entry)?)? {
                Outcome::Committed => return Ok(()),
                Outcome::Impossible(cause) => {
                    tracing::info!("Registering table {} again in the other catalog: {cause}", entry.name);
                }
                Outcome::IgnoresPath => {
                    self.ignores_path.store(true, Ordering::Relaxed);
                    tracing::warn!(
                        "Catalog {} ignores 'overwrite' and write.metadata.path, so its readers briefly find no table \
                         after each commit; upgrade it, or use Chronik's own catalog",
                        self.url
                    );
                }
            }
        }
        entry.drop_and_register()
    }

    fn create(&self, entry: &Entry<'_>) -> Result<(), String> {
        let creation = self.create_namespace(entry.session, entry.deadline);
        let reply = entry.register(false)?;
        // A client may be allowed to use a namespace, but not to create one.
        if reply.status == 404 {
            creation?;
        }
        entry.check_registration(&reply)
    }

    /// Reads the version that is being published from the bucket.
    fn read_metadata(&self, entry: &Entry<'_>) -> Result<Value, String> {
        let own = &entry.own;
        let read = || -> Result<Value, Box<dyn std::error::Error>> {
            let place =
                self.tables.upgrade().and_then(|it| it.place(own.id)).ok_or("the node is stopping")?;
            let key = place.key(&metadata_name(own.version));
            let limit = entry.deadline.remaining().unwrap_or_default();
            let runtime = Builder::new_current_thread().enable_time().build()?;
            let json = runtime.block_on(async { timeout(limit, place.store.get(&key, None)).await })??;
            let version = Version { number: own.version, url: own.url.to_owned(), json };
            // A corrupt file must not reach the catalog.
            version.metadata()?;
            Ok(serde_json::from_slice(&version.json)?)
        };
        read().map_err(|cause| format!("cannot read {}: {cause}; see `chronik doctor tables`", own.url))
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
