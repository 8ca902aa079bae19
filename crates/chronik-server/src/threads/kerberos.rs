//! The thread that checks Kerberos tickets. The library reads the keytab and writes the replay cache for each client.

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, TrySendError, sync_channel};

use chronik_broker::{KerberosAcceptor, KerberosExchange, KerberosStep};
use chronik_gssapi::{Accepted, Acceptor, ServerExchange};
use chronik_net::tls::KerberosRules;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::OnPanic;
use crate::config::KerberosSettings;

/// The maximum number of tokens that wait. Further clients are disconnected, and retry.
const QUEUED_MAX: usize = 1_024;
/// The maximum size of the tokens that wait, in bytes. They outlive their connections.
const QUEUED_BYTES_MAX: usize = 16 << 20;
/// The replay cache, in the directory of the metadata log.
const REPLAY_CACHE: &str = "kerberos-replay-cache";

type Job = (Box<Exchange>, Vec<u8>, OwnedSemaphorePermit, Box<dyn FnOnce(KerberosStep) + Send>);

/// One listener's service.
#[derive(Debug)]
struct Service {
    acceptor: Acceptor,
    rules: KerberosRules,
    default_realm: String,
    /// The bytes left of `QUEUED_BYTES_MAX`.
    free_bytes: Arc<Semaphore>,
}

#[derive(Debug)]
struct Exchange {
    service: Arc<Service>,
    state: Option<ServerExchange>,
    jobs: SyncSender<Job>,
}

impl KerberosExchange for Exchange {
    fn step(self: Box<Self>, token: Vec<u8>, done: Box<dyn FnOnce(KerberosStep) + Send>) {
        let full = || KerberosStep::Unavailable("too many tickets are queued".to_owned());
        let (jobs, size_bytes) = (self.jobs.clone(), u32::try_from(token.len()).unwrap_or(u32::MAX));
        let Ok(memory) = Arc::clone(&self.service.free_bytes).try_acquire_many_owned(size_bytes) else {
            return done(full());
        };
        if let Err(TrySendError::Full((.., done)) | TrySendError::Disconnected((.., done))) =
            jobs.try_send((self, token, memory, done))
        {
            done(full());
        }
    }
}

impl Exchange {
    fn run(mut self: Box<Self>, token: &[u8]) -> KerberosStep {
        let Service { acceptor, rules, default_realm, .. } = &*self.service;
        match acceptor.step(self.state.take(), token) {
            Ok(Accepted::Challenge(token, state)) => {
                self.state = Some(state);
                KerberosStep::Challenge(token, self)
            }
            Ok(Accepted::Client(principal)) => rules
                .user(&principal, default_realm)
                .map_or_else(KerberosStep::Rejected, KerberosStep::Authenticated),
            Err(error) if error.is_temporary() => KerberosStep::Unavailable(error.to_string()),
            Err(error) => KerberosStep::Rejected(error.to_string()),
        }
    }
}

/// Checks a listener's keytab and `krb5.conf`, without writing. Returns its acceptor and the default realm.
#[expect(
    clippy::disallowed_methods,
    reason = "the library reads its configuration from the real file system"
)]
pub(crate) fn check_kerberos(
    listener: &str,
    settings: &KerberosSettings,
    metadata_dir: &Path,
) -> Result<(Acceptor, String), Box<dyn Error>> {
    let KerberosSettings { keytab, principal, config_file, .. } = settings.clone();
    let failed = |error| format!("cannot start Kerberos on the listener {listener}: {error}");
    // The library skips a file that it cannot read.
    if let Some(path) = config_file {
        std::fs::File::open(&path).map_err(|error| {
            format!("cannot read {} (java.security.krb5.conf): {error}; correct the path", path.display())
        })?;
    }
    // Accepting tickets needs no `krb5.conf`.
    let own_realm = || Some(principal.as_ref()?.rsplit_once('@')?.1.to_owned());
    let default_realm =
        chronik_gssapi::default_realm().map_err(failed)?.or_else(own_realm).unwrap_or_default();
    let acceptor = Acceptor { keytab, principal, replay_cache: metadata_dir.join(REPLAY_CACHE) };
    acceptor
        .check()
        .map_err(|error| format!("{}; correct keyTab and principal in its JAAS entry", failed(error)))?;
    Ok((acceptor, default_realm))
}

/// Starts a listener's thread, which is not joined: it may be blocked on a file.
pub(crate) fn start_kerberos(
    listener: &str,
    settings: KerberosSettings,
    metadata_dir: &Path,
    on_panic: &OnPanic,
) -> Result<KerberosAcceptor, Box<dyn Error>> {
    let (acceptor, default_realm) = check_kerberos(listener, &settings, metadata_dir)?;
    let free_bytes = Arc::new(Semaphore::new(QUEUED_BYTES_MAX));
    let service = Arc::new(Service { acceptor, rules: settings.rules, default_realm, free_bytes });
    let (jobs, queued) = sync_channel::<Job>(QUEUED_MAX);
    let on_panic = Arc::clone(on_panic);
    std::thread::Builder::new().name("kerberos".to_owned()).spawn(move || {
        let serve = || queued.iter().for_each(|(exchange, token, _memory, done)| done(exchange.run(&token)));
        if let Err(panic) = std::panic::catch_unwind(std::panic::AssertUnwindSafe(serve)) {
            on_panic("kerberos", &chronik_net::panic_text(&*panic));
        }
    })?;
    Ok(Arc::new(move || {
        Box::new(Exchange { service: Arc::clone(&service), state: None, jobs: jobs.clone() })
    }))
}
