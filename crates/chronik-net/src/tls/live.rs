//! Reloads a listener's certificate when its files change, so that renewal needs no restart.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use chronik_tls::Source;
use parking_lot::RwLock;
use rustls::{ClientConfig, ServerConfig};

use super::files::{Loaded, TlsError, TlsSettings};
use crate::clock::Clock;

/// How often the files are read, in milliseconds. Their content is compared, because Kubernetes updates them by
/// swapping symlinks.
const POLL_MS: u64 = 10_000;
/// How long before expiry the warnings start, in seconds.
const WARNED_BEFORE_S: i64 = 14 * DAY_S;
/// The interval between expiry warnings.
const DAY_S: i64 = 86_400;

/// The host that a listener gives its clients, which they compare with its certificate.
#[derive(Debug)]
pub struct AdvertisedHost {
    /// `None` if each client is given the IP address that it connected to.
    pub host: Option<String>,
    /// The setting that changes it.
    pub setting: String,
}

/// The current TLS configuration of one listener.
#[derive(Debug)]
pub struct LiveTls {
    /// The listener's name in logs and metrics.
    listener: String,
    settings: TlsSettings,
    loaded: RwLock<Arc<Loaded>>,
    /// The files have changed, but their new content is unusable.
    is_refused: AtomicBool,
    advertised: OnceLock<AdvertisedHost>,
}

impl LiveTls {
    /// Reads the files.
    pub fn open(listener: String, settings: TlsSettings) -> Result<Arc<Self>, TlsError> {
        let loaded = Arc::new(settings.load(settings.read()?)?);
        Ok(Arc::new(Self {
            listener,
            settings,
            loaded: RwLock::new(loaded),
            is_refused: AtomicBool::new(false),
            advertised: OnceLock::new(),
        }))
    }

    /// Warns now, and after each reload, if the clients of this host would refuse the certificate.
    pub fn serve_as(&self, advertised: AdvertisedHost) {
        self.advertised.get_or_init(|| advertised);
        self.warn_if_unsuitable();
    }

    fn warn_if_unsuitable(&self) {
        let Some(AdvertisedHost { host, setting }) = self.advertised.get() else { return };
        let (listener, chain) = (&self.listener, &self.settings.key_store.chain);
        let identities = Arc::clone(&self.loaded.read().identities);
        if !identities.suits_a_server() {
            tracing::warn!(
                "The certificate of listener {listener} lacks the extended key usage serverAuth: clients refuse it. \
                 Reissue {chain}"
            );
        }
        let Err(names) = identities.check_host(host.as_deref()) else { return };
        let names = if names.is_empty() { "no host".to_owned() } else { names.join(", ") };
        let host = host.as_deref().unwrap_or("the IP address that a client connects to");
        tracing::warn!(
            "Listener {listener} advertises {host}, but its certificate is for {names}: clients that verify host names \
             refuse it. Add that host to {chain}, or advertise one of its names with {setting}"
        );
    }

    /// The configuration for the next connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.loaded.read().server)
    }

    /// The configuration for the next connection to the same listener of another node. It presents the key store and
    /// verifies against the trust store, or else the system's CAs.
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        let loaded = Arc::clone(&self.loaded.read());
        self.settings.client_config(&loaded)
    }

    /// The listener's name.
    pub fn listener(&self) -> &str {
        &self.listener
    }

    /// The earliest expiry time in the chain, as Unix time.
    pub fn expires_at_s(&self) -> i64 {
        self.loaded.read().identities.expires_at_s()
    }

    /// Whether the last reload failed.
    pub fn has_reload_failed(&self) -> bool {
        self.is_refused.load(Ordering::Relaxed)
    }

    /// Reloads the files and returns whether they changed. On error, the previous certificate stays in use.
    pub fn reload(&self) -> Result<bool, TlsError> {
        let loaded = self.settings.read().and_then(|contents| {
            let is_changed = contents != self.loaded.read().contents;
            is_changed.then(|| self.settings.load(contents)).transpose()
        });
        self.is_refused.store(loaded.is_err(), Ordering::Relaxed);
        let Some(loaded) = loaded? else { return Ok(false) };
        *self.loaded.write() = Arc::new(loaded);
        self.warn_if_unsuitable();
        Ok(true)
    }

    /// Reloads the files for a dynamic config that names the current path of the key store or the trust store.
    pub fn reload_from(&self, is_key_store: bool, path: &str) -> Result<(), String> {
        let TlsSettings { key_store, trust_store, .. } = &self.settings;
        let source =
            if is_key_store { Some(&key_store.chain) } else { trust_store.as_ref().map(|it| &it.source) };
        if !matches!(source, Some(Source::File(current)) if current == std::path::Path::new(path)) {
            return Err(
                "only the current path is accepted. Replace the file, or change the setting and restart"
                    .to_owned(),
            );
        }
        if self.reload().map_err(|error| error.to_string())? {
            tracing::info!("Listener {} reloaded its certificate from {}", self.listener, key_store.chain);
        }
        Ok(())
    }

    /// Polls the files for as long as the runtime runs. The first warning of the validity is left to the start.
    pub async fn follow(self: Arc<Self>, clock: Clock) {
        let mut last_error = None;
        let (mut checked_at, mut expires_at_s) = (clock.monotonic(), self.expires_at_s());
        loop {
            tokio::time::sleep(Duration::from_millis(POLL_MS)).await;
            let tls = Arc::clone(&self);
            let Ok(outcome) = tokio::task::spawn_blocking(move || tls.reload()).await else { return };
            // A dynamic config may have reloaded the files too.
            let current = self.expires_at_s();
            if current != expires_at_s
                || DAY_S.unsigned_abs() * 1_000 <= clock.monotonic().since_ms(checked_at)
            {
                (checked_at, expires_at_s) = (clock.monotonic(), current);
                self.warn_of_validity(clock);
            }
            match outcome {
                Ok(is_new) => {
                    if is_new {
                        tracing::info!(
                            "Listener {} reloaded its certificate from {}",
                            self.listener,
                            self.settings.key_store.chain
                        );
                    }
                    last_error = None;
                }
                Err(error) => {
                    let text = error.to_string();
                    if last_error.as_ref() != Some(&text) {
                        tracing::warn!("Listener {} keeps its current certificate: {text}", self.listener);
                        last_error = Some(text);
                    }
                }
            }
        }
    }

    /// Warns if the certificate is not valid yet, expires soon or has expired.
    pub fn warn_of_validity(&self, clock: Clock) {
        let now_s = clock.now().wall.0 / 1_000;
        let left_s = self.expires_at_s().saturating_sub(now_s);
        let early_s = self.loaded.read().identities.valid_from_s().saturating_sub(now_s);
        let (listener, chain) = (&self.listener, &self.settings.key_store.chain);
        if 0 < early_s {
            tracing::warn!(
                "The certificate of listener {listener} becomes valid only in {early_s} s: clients refuse it. Check the \
                 clock, or reissue {chain}"
            );
        } else if left_s < 0 {
            tracing::warn!(
                "The certificate of listener {listener} has expired: clients refuse it. Renew {chain}"
            );
        } else if left_s < WARNED_BEFORE_S {
            tracing::warn!(
                "The certificate of listener {listener} expires in {} days: renew {chain}",
                left_s / DAY_S
            );
        }
    }
}
