//! Runs the requests of the REST API.

use std::sync::Arc;

use chronik_registry::{Environment, Operation, Outcome, Request, Response, State, Writer};
use chronik_types::MonotonicMs;

use super::ownership::OwnRoute;
use super::{Registry, RegistryCaller, Unavailable, WAIT_MS_MAX};

/// The requests that may wait at once, and their combined size. Schemas that are found by id never wait.
const WAITING_MAX: usize = 2_048;
const WAITING_BYTES_MAX: usize = 64 << 20;
/// The start of the version that 0.4.0 reports.
const RELEASE_4: &str = "0.4.";
/// The name in metrics of a request that has no route.
const NO_ROUTE: &str = "invalid";

/// Confluent's error codes for the failures that the broker detects.
pub(super) mod codes {
    pub(in crate::registry) const DENIED: u32 = 40301;
    pub(in crate::registry) const NOT_PERMITTED: u32 = 42205;
    pub(in crate::registry) const TOO_LARGE: u32 = 42209;
    pub(in crate::registry) const TOO_MANY_REQUESTS: u32 = 42901;
    pub(in crate::registry) const STORE_FAILED: u32 = 50001;
    pub(in crate::registry) const TIMED_OUT: u32 = 50002;
    pub(in crate::registry) const FORWARDING_FAILED: u32 = 50003;
    pub(in crate::registry) const NO_LEADER: u32 = 50004;
}

impl From<Unavailable> for Response {
    fn from(cause: Unavailable) -> Self {
        Self::error(codes::NO_LEADER, &format!("The schema registry is unavailable: {cause}."))
    }
}

/// The requests that are waiting.
#[derive(Default)]
pub(super) struct InFlight {
    count: usize,
    size_bytes: usize,
}

/// Counts a request for as long as it waits.
pub(super) struct Counted {
    registry: Arc<Registry>,
    size_bytes: usize,
}

impl Drop for Counted {
    fn drop(&mut self) {
        let mut in_flight = self.registry.in_flight.lock();
        in_flight.count -= 1;
        in_flight.size_bytes -= self.size_bytes;
    }
}

/// A request that has passed routing.
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) operation: Operation,
    pub(super) caller: RegistryCaller,
    /// After this time, no further attempt begins.
    pub(super) deadline: MonotonicMs,
}

impl Registry {
    /// Handles a request of the REST API. Never blocks, and calls `done` on any thread, perhaps before it returns. Only a
    /// shutdown drops it.
    pub fn handle(
        self: &Arc<Self>,
        request: Request,
        caller: RegistryCaller,
        done: Box<dyn FnOnce(Response) + Send>,
    ) {
        let registry = Arc::clone(self);
        let respond = move |route, response: Response| {
            *registry.request_counts.lock().entry((route, response.status)).or_default() += 1;
            done(response);
        };
        if !self.is_enabled(&self.cluster.metadata.image()) {
            let text =
                "This node has no schema registry. Set CHRONIK_SCHEMA_REGISTRY_PORT=8081 to enable it.";
            return respond(NO_ROUTE, Response::error(codes::NOT_PERMITTED, text));
        }
        let (registry, counted) = (Arc::clone(self), self.count(&request));
        if let Some(route) = OwnRoute::of(&request) {
            return self.executor.spawn(async move {
                let result = match counted {
                    Ok(_counted) => Box::pin(registry.run_own(route, &caller)).await,
                    Err(response) => Err(response),
                };
                let response = result.unwrap_or_else(|response| response);
                registry.audit_own(route, &caller, &response);
                respond(route.name(), response);
            });
        }
        let call = match self.route(request, caller) {
            Ok(call) => call,
            Err(response) => return respond(NO_ROUTE, response),
        };
        let route = call.operation.name();
        let found = self.with_environment(&self.state(), &call, &Writer::Remote, |environment| {
            call.operation.respond_at_once(environment)
        });
        match (found, counted) {
            (Some(response), _) | (None, Err(response)) => {
                self.audit_unchanged(&call, &response);
                respond(route, response);
            }
            (None, Ok(counted)) => self.executor.spawn(async move {
                let call = Arc::new(call);
                let result = Box::pin(registry.run(&call)).await;
                if let Err(refusal) = &result {
                    registry.audit(&call.caller, &call.operation, refusal, false);
                }
                drop(counted);
                respond(route, result.unwrap_or_else(|response| response));
            }),
        }
    }

    pub(super) fn route(&self, request: Request, caller: RegistryCaller) -> Result<Call, Response> {
        let operation = Operation::parse(&request)?;
        Ok(Call { request, operation, caller, deadline: self.now().plus_ms(WAIT_MS_MAX) })
    }

    pub(super) fn count(self: &Arc<Self>, request: &Request) -> Result<Counted, Response> {
        let (mut in_flight, size_bytes) = (self.in_flight.lock(), request.target.len() + request.body.len());
        if WAITING_MAX <= in_flight.count || WAITING_BYTES_MAX < in_flight.size_bytes + size_bytes {
            let text = format!(
                "This node has reached its limit of {WAITING_MAX} waiting schema requests or {} MiB; try again later.",
                WAITING_BYTES_MAX >> 20
            );
            return Err(Response::error(codes::TOO_MANY_REQUESTS, &text));
        }
        in_flight.count += 1;
        in_flight.size_bytes += size_bytes;
        Ok(Counted { registry: Arc::clone(self), size_bytes })
    }

    /// Runs a request on current contents, and then on the writer if it changes them. An error is a refusal before that.
    async fn run(self: &Arc<Self>, call: &Arc<Call>) -> Result<Response, Response> {
        let unchanged = |response: Response| {
            self.audit_unchanged(call, &response);
            response
        };
        if let Some(response) = self.respond_locally(call, self.follower.is_current()).await {
            return Ok(unchanged(response));
        }
        let snapshot = match self.current(call.deadline).await {
            Ok(snapshot) => snapshot,
            Err(cause) => {
                return self.respond_locally(call, false).await.map(unchanged).ok_or_else(|| cause.into());
            }
        };
        let obstacle = self.locate(&self.cluster.metadata.image()).write_obstacle();
        match self.execute(call, snapshot.state, obstacle.map_or(Writer::Remote, Writer::ReadOnly)).await? {
            Outcome::Respond(response) if response.status < 400 => Ok(unchanged(response)),
            Outcome::Respond(refusal) => Err(refusal),
            Outcome::NeedsWriter | Outcome::Write { .. } => {
                let response = self.change(call).await.unwrap_or_else(|response| response);
                self.audit(&call.caller, &call.operation, &response, true);
                Ok(response)
            }
        }
    }

    /// Serves a known schema without a leader, also if it must be parsed for its response.
    async fn respond_locally(self: &Arc<Self>, call: &Arc<Call>, can_catch_up: bool) -> Option<Response> {
        if call.request.method != "GET" {
            return None;
        }
        let (registry, call) = (Arc::clone(self), Arc::clone(call));
        let job = move || {
            registry.with_environment(&registry.state(), &call, &Writer::Remote, |environment| {
                call.operation.respond_locally(environment, can_catch_up)
            })
        };
        self.on_worker(true, job).await.flatten()
    }

    /// Runs an operation on a worker.
    pub(super) async fn execute(
        self: &Arc<Self>,
        call: &Arc<Call>,
        state: Arc<State>,
        writer: Writer,
    ) -> Result<Outcome, Response> {
        let (registry, call, is_get) = (Arc::clone(self), Arc::clone(call), call.request.method == "GET");
        let expiry = self.now().plus_ms(WAIT_MS_MAX);
        let job = move || {
            if expiry < registry.now() {
                return Err(Response::error(
                    codes::TIMED_OUT,
                    "The schema registry is overloaded; try again later.",
                ));
            }
            Ok(registry
                .with_environment(&state, &call, &writer, |environment| call.operation.execute(environment)))
        };
        self.on_worker(is_get, job).await.unwrap_or_else(|| {
            Err(Response::error(
                codes::STORE_FAILED,
                "The request has failed; the node's log gives the cause.",
            ))
        })
    }

    fn with_environment<T>(
        &self,
        state: &State,
        call: &Call,
        writer: &Writer,
        run: impl FnOnce(&Environment<'_>) -> T,
    ) -> T {
        let (image, now) = (self.cluster.metadata.image(), self.cluster.clock.now());
        let check_size = |stored_bytes| {
            if stored_bytes <= self.limit.max() {
                return Ok(());
            }
            let log = |reached| tracing::warn!("Refused a change of the schema registry: {reached}");
            Err(self.limit.refuse(now.monotonic, log).to_string())
        };
        run(&Environment {
            state,
            cache: &self.cache,
            permissions: &self.permissions(&call.caller, call.operation.route()),
            writer,
            check_size: &check_size,
            has_release_4_node: image
                .brokers()
                .any(|node| node.build().is_some_and(|build| build.version.starts_with(RELEASE_4))),
            cluster_id: image.cluster_id().unwrap_or_default(),
            now_ms: now.wall.get(),
        })
    }
}
