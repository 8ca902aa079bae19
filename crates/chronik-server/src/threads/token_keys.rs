//! The keys by which tokens of OAUTHBEARER are checked: read when the node starts, each hour, and when a token names one that is not
//! known. No client waits for that; a token with an unknown key is refused. Until the first keys have been read, clients are
//! disconnected without an error, so that they retry.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use chronik_broker::TokenCheck;
use chronik_client::{Deadline, https_get};
use chronik_security::{Failure, TokenError, TokenKeys};
use parking_lot::RwLock;

use crate::config::TokenSettings;

/// How often keys are read without a reason.
const READ_EVERY: Duration = Duration::from_hours(1);
/// How soon they are read again for tokens that name an unknown one: whoever makes keys up asks no more often.
const READ_AGAIN_AFTER: Duration = Duration::from_mins(1);
/// The pause after a failure; it doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest pause after a failure.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// How long a server may take for its keys.
const FETCH_MAX: Duration = Duration::from_secs(10);

/// Starts the thread that reads keys, and gives what checks tokens with them. The thread ends with the process.
pub(crate) fn start_token_keys(settings: TokenSettings) -> io::Result<TokenCheck> {
    let keys = Arc::new(RwLock::new(None));
    let (wake, woken) = sync_channel(1);
    let (read, rules) = (Arc::clone(&keys), settings.rules.clone());
    thread::Builder::new()
        .name("token-keys".to_owned())
        .spawn(move || keep_reading(&settings, &read, &woken))?;
    Ok(Box::new(move |token, now| {
        let known: Option<Arc<TokenKeys>> = keys.read().clone();
        let known = known.ok_or(Failure::temporary(
            "the signing keys have not been read yet; check sasl.oauthbearer.jwks.endpoint.url",
        ))?;
        known.check(token, &rules, now).map_err(|error| {
            if error == TokenError::UnknownKey {
                ask_for_more(&wake);
            }
            error.into()
        })
    }))
}

/// A wish that is there already is as good as another.
fn ask_for_more(wake: &SyncSender<()>) {
    wake.try_send(()).unwrap_or_default();
}

fn keep_reading(settings: &TokenSettings, keys: &RwLock<Option<Arc<TokenKeys>>>, woken: &Receiver<()>) {
    // Nothing ever comes here, so that to wait for it is a pause.
    let (_silent, nothing) = sync_channel::<()>(0);
    let pause = |time: Duration| {
        nothing.recv_timeout(time).unwrap_or_default();
    };
    let mut retry = RETRY_MIN;
    loop {
        match read_keys(settings) {
            Ok(read) => {
                tracing::debug!("The keys for tokens are read from {}", settings.url);
                *keys.write() = Some(Arc::new(read));
                retry = RETRY_MIN;
            }
            Err(error) => {
                if retry == RETRY_MIN {
                    tracing::warn!(
                        "Tokens of OAUTHBEARER are checked with the keys that are known, if any: cannot read {} \
                         (sasl.oauthbearer.jwks.endpoint.url): {error}",
                        settings.url
                    );
                }
                pause(retry);
                retry = RETRY_MAX.min(retry * 2);
                continue;
            }
        }
        pause(READ_AGAIN_AFTER);
        if woken.recv_timeout(READ_EVERY) == Err(RecvTimeoutError::Disconnected) {
            return;
        }
    }
}

#[expect(clippy::disallowed_methods, reason = "the keys may lie in a file")]
fn read_keys(settings: &TokenSettings) -> Result<TokenKeys, String> {
    let text = match settings.url.strip_prefix("file:") {
        Some(path) => {
            std::fs::read(path.strip_prefix("//").unwrap_or(path)).map_err(|error| error.to_string())
        }
        None => https_get(&settings.url, settings.roots.as_deref(), Deadline::after(FETCH_MAX))
            .map_err(|error| error.to_string()),
    };
    TokenKeys::parse(&text?).ok_or_else(|| "there is no key for signatures in it".to_owned())
}
