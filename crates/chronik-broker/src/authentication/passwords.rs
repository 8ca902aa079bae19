//! Password verification for PLAIN, and credential lookup for SCRAM.
//!
//! Stored users have only SCRAM credentials. Verifying a PLAIN password against them takes the same hash iterations,
//! more than a millisecond of CPU time: 10,000 clients reconnecting after a failover would occupy a core for 14 s.
//! Hashing therefore runs on a worker thread, and verified passwords are cached as cheap hashes under a per-process
//! key.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use chronik_executor::Pool;
use chronik_metadata::MetadataImage;
use chronik_security::{
    AuthenticationFailure, ITERATIONS_MIN, Mechanism, PlainLogin, Principal, ScramCredential, ScramMechanism,
    Secret, keyed_hash,
};
use parking_lot::Mutex;

use super::hash_queue::{Added, CheckId, Checked, HashQueue, WAITER_BYTES, Waiter};
use crate::config::{ListenerAuthentication, SecurityConfig};
use crate::connection::Connection;

/// The maximum number of cached users. The cache is cleared when it is full.
const CACHED_MAX: usize = 10_000;
/// The failure for an unknown user or a wrong password.
const INVALID_CREDENTIALS: AuthenticationFailure =
    AuthenticationFailure::new("unknown user or wrong password");

/// The configured users, and the cache of verified passwords.
pub(crate) struct Passwords {
    admin: Option<Configured>,
    /// By listener name.
    listeners: BTreeMap<Option<Arc<str>>, ListenerUsers>,
    /// A random key that lasts only for this process.
    cache_key: [u8; 32],
    verified: Mutex<BTreeMap<String, [u8; 32]>>,
    queue: Mutex<HashQueue>,
    worker: Pool,
}

/// The configured users of one listener.
struct ListenerUsers {
    /// The console has the users of several listeners, so a name can have several passwords.
    by_mechanism: BTreeMap<Mechanism, BTreeMap<String, Vec<Configured>>>,
    rejects_stored_users_for_plain: bool,
}

impl ListenerUsers {
    fn new(listener: &ListenerAuthentication) -> Self {
        let mut by_mechanism = BTreeMap::<_, BTreeMap<_, Vec<_>>>::new();
        for (mechanism, users) in &listener.users {
            let by_name = by_mechanism.entry(*mechanism).or_default();
            for (user, password) in users {
                by_name.entry(user.clone()).or_default().push(Configured::new(password));
            }
        }
        Self { by_mechanism, rejects_stored_users_for_plain: listener.rejects_stored_users_for_plain }
    }
}

/// A password from the node configuration.
pub(super) struct Configured {
    password: Secret,
    /// Derived on first use, because the salts depend on the cluster id.
    credentials: BTreeMap<ScramMechanism, OnceLock<Arc<ScramCredential>>>,
}

impl Configured {
    fn new(password: &Secret) -> Self {
        let credentials = ScramMechanism::ALL.map(|mechanism| (mechanism, OnceLock::new())).into();
        Self { password: password.clone(), credentials }
    }

    fn credential(&self, mechanism: ScramMechanism, salt: &[u8]) -> Option<&Arc<ScramCredential>> {
        let derive =
            || ScramCredential::from_password(mechanism, self.password.expose(), salt, ITERATIONS_MIN);
        Some(self.credentials.get(&mechanism)?.get_or_init(|| Arc::new(derive())))
    }
}

/// The credential for a SCRAM exchange.
pub(super) struct Found {
    pub(super) credential: Arc<ScramCredential>,
    /// Whether the user exists.
    pub(super) is_known: bool,
}

impl Passwords {
    pub(super) fn new(security: &SecurityConfig, seed: &[u8; 32], worker: Pool) -> Self {
        let cache_key = keyed_hash(seed, &[b"passwords"]);
        let listeners = security.listeners.iter();
        Self {
            admin: security.admin_password.as_ref().map(Configured::new),
            listeners: listeners
                .map(|(name, listener)| (name.clone(), ListenerUsers::new(listener)))
                .collect(),
            cache_key,
            verified: Mutex::default(),
            queue: Mutex::default(),
            worker,
        }
    }

    /// Returns the built-in administrator, if it exists and `user` is its name.
    pub(super) fn admin(&self, user: &str) -> Option<&Configured> {
        self.admin.as_ref().filter(|_| user == Principal::ADMIN)
    }

    /// Returns whether these are the credentials of the built-in administrator.
    pub(super) fn is_admin_login(&self, login: &PlainLogin) -> bool {
        self.admin(&login.user).is_some_and(|admin| self.matches(admin, &login.password))
    }

    /// Returns whether any listener has a configured password for a user.
    pub(super) fn has_configured(&self, user: &str) -> bool {
        let mut users = self.listeners.values().flat_map(|listener| listener.by_mechanism.values());
        self.admin(user).is_some() || users.any(|users| users.contains_key(user))
    }

    /// Returns the passwords that the connection's listener has for a user.
    fn configured(&self, connection: &Connection, mechanism: Mechanism, user: &str) -> &[Configured] {
        let listener = self.listeners.get(&connection.listener);
        listener
            .and_then(|listener| listener.by_mechanism.get(&mechanism)?.get(user))
            .map_or(&[], Vec::as_slice)
    }

    /// Compares hashes, so that the time taken does not depend on the password.
    fn matches(&self, known: &Configured, password: &Secret) -> bool {
        let hash = |password: &Secret| keyed_hash(&self.cache_key, &[password.expose().as_bytes()]);
        hash(&known.password) == hash(password)
    }

    /// Returns a user's credential, or a decoy for an unknown user.
    pub(super) fn credential(
        &self,
        image: &MetadataImage,
        connection: &Connection,
        user: &str,
        mechanism: ScramMechanism,
    ) -> Found {
        let decoy = self.decoy(image, user, mechanism);
        let found = match self.admin(user) {
            Some(admin) => admin.credential(mechanism, &decoy.salt),
            None => image.scram_credential(user, mechanism).or_else(|| {
                let configured = self.configured(connection, Mechanism::Scram(mechanism), user);
                configured.first()?.credential(mechanism, &decoy.salt)
            }),
        };
        Found { credential: found.map_or(decoy, Arc::clone), is_known: found.is_some() }
    }

    /// Returns the decoy credential for a user. Its salt derives from the cluster id, which is random and the same on
    /// all nodes. Any client can see salts, so a salt derived from a password would allow offline guessing.
    pub(super) fn decoy(
        &self,
        image: &MetadataImage,
        user: &str,
        mechanism: ScramMechanism,
    ) -> Arc<ScramCredential> {
        let key = image.cluster_identity().map_or(self.cache_key.as_slice(), str::as_bytes);
        Arc::new(ScramCredential::for_unknown_user(mechanism, key, user))
    }

    /// Verifies the plaintext password of a user other than the built-in administrator.
    pub(super) fn check(
        self: &Arc<Self>,
        image: &MetadataImage,
        login: PlainLogin,
        connection: Arc<Connection>,
        checked: Checked,
    ) {
        let PlainLogin { user, password } = login;
        if self
            .configured(&connection, Mechanism::Plain, &user)
            .iter()
            .any(|known| self.matches(known, &password))
        {
            return checked(Ok(()));
        }
        let listener = self.listeners.get(&connection.listener);
        if self.admin(&user).is_some()
            || listener.is_some_and(|listener| listener.rejects_stored_users_for_plain)
        {
            return checked(Err(INVALID_CREDENTIALS));
        }
        // A user's mechanisms may have different passwords. Each is accepted, as it would be with SCRAM.
        let stored: Vec<(ScramMechanism, Arc<ScramCredential>)> = ScramMechanism::ALL
            .into_iter()
            .filter_map(|mechanism| Some((mechanism, Arc::clone(image.scram_credential(&user, mechanism)?))))
            .collect();
        let cache_key = self.cache_key;
        let tag = move |credential: &ScramCredential, password: &Secret| {
            keyed_hash(&cache_key, &[&credential.stored_key, password.expose().as_bytes()])
        };
        let verified = self.verified.lock().get(&user).copied();
        if verified.is_some_and(|known| stored.iter().any(|(_, stored)| tag(stored, &password) == known)) {
            return checked(Ok(()));
        }
        let passwords = Arc::clone(self);
        // Hash against a decoy for unknown users, so that their failure takes just as long.
        let decoy = || {
            let mechanism = ScramMechanism::Sha256;
            (mechanism, self.decoy(image, &user, mechanism))
        };
        let candidates = if stored.is_empty() { vec![decoy()] } else { stored };
        let mut parts = vec![user.as_bytes(), password.expose().as_bytes()];
        let size_bytes = parts.iter().map(|part| part.len()).sum::<usize>().saturating_add(WAITER_BYTES);
        parts.extend(candidates.iter().map(|(_, credential)| &*credential.stored_key));
        let id = keyed_hash(&cache_key, &parts);
        let added = self.queue.lock().add(id, Waiter { connection, size_bytes, checked });
        match added {
            Added::First => {}
            Added::Shared => return,
            Added::Refused(waiter) => {
                return (waiter.checked)(Err(AuthenticationFailure::temporary(
                    "too many password checks are queued",
                )));
            }
        }
        let hash: Box<dyn FnOnce() + Send> = Box::new(move || {
            let abandoned = passwords.queue.lock().take_if_abandoned(&id);
            if abandoned.is_some() {
                return;
            }
            let matching = candidates
                .iter()
                .find(|(mechanism, stored)| stored.matches_password(*mechanism, password.expose()));
            if let Some((_, credential)) = matching {
                passwords.cache(user, tag(credential, &password));
            }
            passwords.complete(&id, if matching.is_some() { Ok(()) } else { Err(INVALID_CREDENTIALS) });
        });
        if !(self.worker)(hash) {
            self.complete(&id, Err(AuthenticationFailure::temporary("the node is shutting down")));
        }
    }

    /// Gives the result of a hash to all authentications that wait for it.
    fn complete(&self, id: &CheckId, result: Result<(), AuthenticationFailure>) {
        let waiters = self.queue.lock().take(id);
        for waiter in waiters {
            (waiter.checked)(result);
        }
    }

    fn cache(&self, user: String, tag: [u8; 32]) {
        let mut verified = self.verified.lock();
        if CACHED_MAX <= verified.len() {
            verified.clear();
        }
        verified.insert(user, tag);
    }
}
