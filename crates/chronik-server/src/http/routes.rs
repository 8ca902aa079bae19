//! Combines the routes of the HTTP port's features into one router, behind [`access`].

use std::sync::Arc;

use axum::Router;
use axum::handler::Handler;
use axum::middleware::from_fn_with_state;
use axum::routing::{MethodRouter, any};

use super::response::method_not_allowed;
use super::site::Site;
use super::{access, api, catalog, identity, monitoring, pages, single_sign_on};

/// The routes of a feature. A [`Router`] cannot list its paths, which the test of [`access`] needs.
pub(super) struct Routes(Vec<(&'static str, MethodRouter)>);

impl Routes {
    /// Creates routes whose handlers share a state.
    pub(super) fn new<S: Clone + Send + Sync + 'static>(
        state: &S,
        routes: impl IntoIterator<Item = (&'static str, MethodRouter<S>)>,
    ) -> Self {
        Self(routes.into_iter().map(|(path, methods)| (path, methods.with_state(state.clone()))).collect())
    }

    /// The routes of all features of a site.
    pub(super) fn of(site: &Arc<Site>) -> Self {
        let features = [
            site.telemetry.as_ref().map(monitoring::routes),
            site.providers.as_ref().map(identity::routes),
            Some(api::routes(site)),
            Some(catalog::routes(site)),
            single_sign_on::routes(site),
            Some(pages::routes(site)),
        ];
        Self(features.into_iter().flatten().flat_map(|routes| routes.0).collect())
    }

    #[cfg(test)]
    pub(super) fn paths(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|(path, _)| *path)
    }

    /// Builds the router. Its requests need a [`Caller`](super::transport::Caller) as an extension.
    pub(super) fn into_router(self, site: &Arc<Site>) -> Router {
        let router =
            self.0.into_iter().fold(Router::new(), |router, (path, methods)| router.route(path, methods));
        router
            .fallback_service(get(pages::file).with_state(Arc::clone(site)))
            .layer(from_fn_with_state(Arc::clone(site), access::admit))
    }
}

/// Routes GET and HEAD to a handler, and rejects the methods that are not added later.
pub(super) fn get<T: 'static, S: Clone + Send + Sync + 'static>(
    handler: impl Handler<T, S>,
) -> MethodRouter<S> {
    any(|| async { method_not_allowed() }).get(handler)
}
