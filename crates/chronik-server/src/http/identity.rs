//! The route with which `doctor` has a node check its identity providers. The node may reach other hosts than `doctor`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use axum::extract::State;
use axum::response::Response;
use chronik_client::Deadline;
use hyper::StatusCode;
use serde_json::json;
use tokio::sync::Semaphore;

use super::login::Provider;
use super::response::respond_json;
use super::routes::{Routes, get};
use crate::claim_warnings::{ClaimWarnings, Problem};
use crate::config::{KeySource, ListenerSettings};
use crate::threads::read_keys;

/// The timeout for all requests of one check.
const CHECK_TIMEOUT: Duration = Duration::from_secs(5);
/// The checks that run at once. Further ones are rejected, so that they occupy no connections.
static CHECKS: Semaphore = Semaphore::const_new(4);

/// The identity providers of a node.
#[derive(Debug)]
pub(super) struct Providers {
    sign_on: Option<Arc<Provider>>,
    /// Each source of signing keys, with the first listener that uses it.
    key_sources: Vec<(String, KeySource)>,
    warnings: Arc<ClaimWarnings>,
}

impl Providers {
    pub(super) fn new(
        sign_on: Option<Arc<Provider>>,
        listeners: &[ListenerSettings],
        warnings: &Arc<ClaimWarnings>,
    ) -> Self {
        let sources = listeners.iter().rev().filter_map(|listener| {
            let source = &listener.tokens.as_ref()?.source;
            Some((&source.url, (listener.shown.clone(), source.clone())))
        });
        let key_sources = sources.collect::<BTreeMap<_, _>>().into_values().collect();
        Self { sign_on, key_sources, warnings: Arc::clone(warnings) }
    }

    /// Logs from another thread if single sign-on cannot work. Each listener logs a failure to load its own keys.
    pub(super) fn check_at_startup(&self) {
        let Some(provider) = self.sign_on.clone() else { return };
        let check = move || provider.check(Deadline::after(CHECK_TIMEOUT)).iter().for_each(Problem::log);
        if let Err(error) = thread::Builder::new().name("provider-check".to_owned()).spawn(check) {
            tracing::warn!("Cannot start the thread that checks the identity provider: {error}");
        }
    }

    fn check(&self) -> Vec<Problem> {
        let deadline = Deadline::after(CHECK_TIMEOUT);
        let check_keys = |(listener, source): &(String, KeySource)| {
            read_keys(source, deadline).err().map(|cause| Problem {
                sentence: format!("the signing keys for listener {listener} cannot be read: {cause}"),
                advice: "check the identity provider and sasl.oauthbearer.jwks.endpoint.url; until then, a node \
                         accepts only the keys that it has loaded",
            })
        };
        let mut problems: Vec<Problem> = thread::scope(|scope| {
            let keys: Vec<_> =
                self.key_sources.iter().map(|it| scope.spawn(move || check_keys(it))).collect();
            let sign_on = self.sign_on.as_ref().and_then(|provider| provider.check(deadline));
            sign_on.into_iter().chain(keys.into_iter().filter_map(|it| it.join().ok().flatten())).collect()
        });
        problems.extend(self.warnings.list());
        problems
    }
}

pub(super) fn routes(providers: &Arc<Providers>) -> Routes {
    Routes::new(providers, [("/identity", get(check))])
}

async fn check(State(providers): State<Arc<Providers>>) -> Response {
    let busy = || {
        let reason = "The node is already checking its identity providers; try again.";
        respond_json(StatusCode::SERVICE_UNAVAILABLE, &json!({ "error": reason }))
    };
    let Ok(permit) = CHECKS.try_acquire() else { return busy() };
    let checking = tokio::task::spawn_blocking(move || {
        let _permit = permit;
        providers.check()
    });
    let Ok(problems) = checking.await else { return busy() };
    let problems: Vec<_> =
        problems.iter().map(|it| json!({ "sentence": it.sentence, "advice": it.advice })).collect();
    respond_json(StatusCode::OK, &json!({ "problems": problems }))
}
