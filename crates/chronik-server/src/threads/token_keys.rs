//! Loads the JWKS that verifies OAUTHBEARER tokens: at startup, every hour, and when a token names an unknown key.
//! Clients never wait for a reload; a token with an unknown key is rejected. Until the first load succeeds, clients are
//! disconnected without an error, so that they retry.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::thread;
use std::time::Duration;

use chronik_broker::TokenCheck;
use chronik_client::{Deadline, https_get};
use chronik_security::{AuthenticationFailure, TokenError, TokenKeys};
use parking_lot::RwLock;

use crate::config::TokenSettings;

/// The regular refresh interval.
const READ_EVERY: Duration = Duration::from_hours(1);
/// The minimum time between refreshes, so that tokens with invented key ids cannot flood the endpoint.
const READ_AGAIN_AFTER: Duration = Duration::from_mins(1);
/// The pause after a failure; it doubles up to [`RETRY_MAX`].
const RETRY_MIN: Duration = Duration::from_millis(100);
/// The longest pause after a failure.
const RETRY_MAX: Duration = Duration::from_secs(10);
/// The timeout for fetching the keys.
const FETCH_MAX: Duration = Duration::from_secs(10);

/// Starts the thread that loads the keys, and returns the token verifier. The thread ends with the process.
pub(crate) fn start_token_keys(settings: TokenSettings) -> io::Result<TokenCheck> {
    let keys = Arc::new(RwLock::new(None));
    let (wake, woken) = sync_channel(1);
    let (read, rules) = (Arc::clone(&keys), settings.rules.clone());
    thread::Builder::new()
        .name("token-keys".to_owned())
        .spawn(move || keep_reading(&settings, &read, &woken))?;
    Ok(Box::new(move |token, now| {
        let known: Option<Arc<TokenKeys>> = keys.read().clone();
        let known = known.ok_or(AuthenticationFailure::temporary(
            "the signing keys have not been read yet; check sasl.oauthbearer.jwks.endpoint.url",
        ))?;
        known.check(token, &rules, now).map_err(|error| {
            if error == TokenError::UnknownKey {
                request_refresh(&wake);
            }
            error.into()
        })
    }))
}

/// Requests a refresh, unless one is already pending.
fn request_refresh(wake: &SyncSender<()>) {
    wake.try_send(()).unwrap_or_default();
}

fn keep_reading(settings: &TokenSettings, keys: &RwLock<Option<Arc<TokenKeys>>>, woken: &Receiver<()>) {
    // Nothing is ever sent on this channel, so waiting on it is a sleep.
    let (_silent, nothing) = sync_channel::<()>(0);
    let pause = |time: Duration| {
        nothing.recv_timeout(time).unwrap_or_default();
    };
    let mut retry = RETRY_MIN;
    loop {
        match read_keys(settings) {
            Ok(read) => {
                tracing::debug!("Loaded the OAUTHBEARER signing keys from {}", settings.url);
                *keys.write() = Some(Arc::new(read));
                retry = RETRY_MIN;
            }
            Err(error) => {
                if retry == RETRY_MIN {
                    tracing::warn!(
                        "Cannot read the OAUTHBEARER signing keys from {} \
                         (sasl.oauthbearer.jwks.endpoint.url): {error}. Previously loaded keys, if any, stay \
                         in use",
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

#[expect(clippy::disallowed_methods, reason = "the keys may be in a file")]
fn read_keys(settings: &TokenSettings) -> Result<TokenKeys, String> {
    let text = match settings.url.strip_prefix("file:") {
        Some(path) => {
            std::fs::read(path.strip_prefix("//").unwrap_or(path)).map_err(|error| error.to_string())
        }
        None => https_get(&settings.url, settings.roots.as_deref(), Deadline::after(FETCH_MAX))
            .map_err(|error| error.to_string()),
    };
    TokenKeys::parse(&text?).ok_or_else(|| "it contains no signing key".to_owned())
}
