//! The task of one connection: reads requests, passes them to the broker and sends the responses.

mod deadlines;
mod receiving;

use std::future::poll_fn;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::BytesMut;
use chronik_broker::{Access, Connection, ConnectionId, ConnectionTask, LoginOutcome, RecentLines, Reply};
use chronik_security::Principal;
use chronik_types::MonotonicMs;
use tokio::net::TcpStream;
use tokio::time::Instant;

use crate::admission_queue::{AdmissionQueue, QueuedConnection};
use crate::blocking::{self, Watched};
use crate::budget::Admission;
use crate::budgets::{Budgets, Peer};
use crate::clock::Clock;
use crate::close_reason::CloseReason;
use crate::creation_rate;
use crate::limits::UNAUTHENTICATED_FRAME_BYTES_MAX;
use crate::limits::{
    BYTES_PER_TURN_MAX, FileSend, Limits, REQUESTS_PER_TURN_MAX, UNAUTHENTICATED_REQUESTS_MAX,
};
use crate::listener_security::ListenerSecurity;
use crate::live::LiveLimits;
use crate::log_rate_limiter::LogRateLimiter;
use crate::outbox::{CompletedSlot, Outbox};
use crate::panic::panic_text;
use crate::permit::ConnectionPermit;
use crate::registry::{Phase, Registration};
use crate::sender::Sender;
use crate::service::Service;
use crate::stats::{Outcome, RequestStats};
use crate::tls::Stream;

use deadlines::Deadlines;
use receiving::{LARGE_FRAME_BYTES, PartialFrame, Receiver};

/// The APIs that clients use before authentication: `SaslHandshake`, `ApiVersions` and `SaslAuthenticate`.
const PRE_AUTHENTICATION_APIS: [i16; 3] = [17, 18, SASL_AUTHENTICATE];

/// The API key of `SaslAuthenticate`. Raw SASL tokens, which have no header, are counted under it too.
const SASL_AUTHENTICATE: i16 = 36;

/// The authentication timeout is extended to this time for as long as the broker owes the client a response.
const NEXT_SASL_REQUEST: Duration = Duration::from_secs(1);

/// Receiving or sending this many bytes takes about as long as waking another worker.
const LARGE_TURN_BYTES: u64 = 64 * 1024;

/// The state that all connections share.
pub(crate) struct Shared {
    pub(crate) service: Arc<dyn Service>,
    pub(crate) limits: Limits,
    pub(crate) live: Arc<LiveLimits>,
    pub(crate) budgets: Arc<Budgets>,
    pub(crate) clock: Clock,
    pub(crate) stats: Arc<RequestStats>,
    /// Connections that have not authenticated yet.
    pub(crate) unauthenticated: Arc<AdmissionQueue>,
    /// The bytes left of `LARGE_UNAUTHENTICATED_BYTES_MAX`.
    pub(crate) large_logins: Arc<tokio::sync::Semaphore>,
    /// Connections that are delayed by a connection creation rate.
    pub(crate) throttled: Arc<AdmissionQueue>,
    /// The number of clients that sent requests without authentication or TLS, while these were optional.
    pub(crate) unsecured_count: Arc<AtomicU64>,
    /// Rate-limits log lines about misbehaving clients.
    pub(crate) client_faults: LogRateLimiter,
    /// Limits the lines about one client's repeated fault.
    pub(crate) recent_faults: RecentLines,
}

impl Shared {
    /// Counts a rejected connection and logs it, subject to the log rate limit.
    pub(crate) fn refuse(&self, log: impl FnOnce()) {
        self.stats.refused();
        self.client_faults.log(self.clock.monotonic(), log);
    }
}

/// An accepted socket.
pub(crate) struct Accepted {
    pub(crate) stream: TcpStream,
    pub(crate) origin: Origin,
}

/// The addresses and the listener of a connection.
pub(crate) struct Origin {
    /// The local address.
    pub(crate) local: SocketAddr,
    pub(crate) peer: SocketAddr,
    /// The listener's name.
    pub(crate) listener: Option<Arc<str>>,
    /// The listener's security settings.
    pub(crate) security: Arc<ListenerSecurity>,
}

impl Origin {
    fn connection(&self, id: ConnectionId) -> Connection {
        Connection::new(id, self.local, self.peer).by_listener(self.listener.clone())
    }
}

/// Runs a connection until it ends.
pub(crate) async fn run(
    shared: Arc<Shared>,
    registration: Registration,
    permit: ConnectionPermit,
    accepted: Accepted,
) {
    let passed = creation_rate::pass(&shared, &accepted).await;
    let Accepted { stream, origin } = accepted;
    if let Err(reason) = passed {
        return log_end(&shared, &registration, &origin.connection(registration.id()), &reason);
    }
    if origin.security.is_open() {
        let connection = Arc::new(origin.connection(registration.id()));
        return serve(Task::new(shared, registration, permit, Stream::Plain(stream), connection)).await;
    }
    let queued = shared.unauthenticated.enter(Some(origin.peer.ip()));
    let begun_at = Instant::now();
    let admitting = origin.security.admit(stream, shared.limits.uncontended_stall_ms_max());
    let contended = async {
        loop {
            tokio::time::sleep(Duration::from_millis(shared.limits.stall_ms_max)).await;
            if is_login_contended(&shared, &permit, &registration) {
                break CloseReason::Unauthenticated(shared.limits.stall_ms_max);
            }
        }
    };
    let admitted = tokio::select! {
        biased;
        admitted = admitting => admitted,
        () = queued.evicted() => Err(CloseReason::Evicted),
        reason = contended => Err(reason),
    };
    match admitted {
        Ok(admitted) => {
            run_admitted(shared, registration, permit, origin, admitted, Some((queued, begun_at))).await;
        }
        Err(reason) => {
            let connection = origin.connection(registration.id());
            if reason.rejects_certificate() {
                shared.service.certificate_checked(
                    &connection,
                    LoginOutcome::Failed { user: None, cause: &reason.to_string() },
                );
            }
            log_end(&shared, &registration, &connection, &reason);
        }
    }
}

/// Whether an unauthenticated connection may keep another client out: no connection is free on its node or listener or for
/// its address, or such connections are getting many.
fn is_login_contended(shared: &Shared, permit: &ConnectionPermit, registration: &Registration) -> bool {
    permit.is_pool_empty() || registration.is_address_full() || shared.unauthenticated.is_half_full()
}

/// Runs a connection that has completed the listener's handshake. If the client still needs SASL authentication, it can
/// be evicted until that succeeds.
pub(crate) async fn run_admitted(
    shared: Arc<Shared>,
    mut registration: Registration,
    mut permit: ConnectionPermit,
    origin: Origin,
    (stream, access): (Stream, Access),
    queued: Option<(QueuedConnection, Instant)>,
) {
    if access.node.is_some() {
        permit.convert_to_node();
        registration.convert_to_node();
    }
    let time_limit = Duration::from_millis(shared.limits.stall_ms_max);
    let access = Access { is_controller_listener: origin.security.is_controller, ..access };
    let connection = Arc::new(origin.connection(registration.id()).with_access(access));
    // A console's user has logged in on the HTTP port.
    if let Access { certificate_principal: Some(principal), console_user_address: None, .. } =
        &connection.access
    {
        shared.service.certificate_checked(&connection, LoginOutcome::LoggedIn(principal));
    }
    let mut task = Task::new(shared, registration, permit, stream, connection);
    if task.connection.access.node.is_some() {
        task.peer = Peer::Node;
    }
    task.trusts_unauthenticated_nodes =
        !origin.security.is_controller && origin.security.trusts_unauthenticated_nodes();
    if task.is_unauthenticated()
        && let Some((queued, begun_at)) = queued
    {
        let evicted = Box::pin(queued.evicted());
        task.unauthenticated = Some(Unauthenticated {
            until: begun_at + time_limit,
            requests_left: UNAUTHENTICATED_REQUESTS_MAX,
            frame_bytes_max: origin
                .security
                .unauthenticated_frame_bytes_max
                .unwrap_or(UNAUTHENTICATED_FRAME_BYTES_MAX),
            large_frame: None,
            evicted,
            _queued: queued,
        });
    }
    serve(task).await;
}

async fn serve(mut task: Task) {
    task.shared.stats.opened(&task.connection);
    let mut watched = Watched::default();
    let reason = loop {
        match poll_fn(|cx| watched.poll(cx, |cx| task.poll_turn(cx))).await {
            // If the task woke itself instead, tokio would wake another thread to steal it.
            Ok(()) => tokio::task::yield_now().await,
            Err(reason) => break reason,
        }
    };
    log_end(&task.shared, &task.registration, &task.connection, &reason);
}

fn log_end(shared: &Shared, registration: &Registration, connection: &Connection, reason: &CloseReason) {
    let (id, peer) = (connection.id, connection.peer);
    match reason {
        CloseReason::Evicted | CloseReason::CreationRate if registration.phase() != Phase::Open => {
            log_end(shared, registration, connection, &CloseReason::ShuttingDown);
        }
        CloseReason::ClientClosed
        | CloseReason::Receive(_)
        | CloseReason::Send(_)
        | CloseReason::Idle(_)
        | CloseReason::Silent(_)
        | CloseReason::Ended
        | CloseReason::Revoked
        | CloseReason::ShuttingDown => tracing::debug!("Closed connection {id} from {peer}: {reason}"),
        CloseReason::FrameTooLong { .. }
        | CloseReason::LoginTooLong { .. }
        | CloseReason::LargeLogins
        | CloseReason::FrameTooShort { .. }
        | CloseReason::FirstFrameTooLong { .. }
        | CloseReason::OtherProtocol { .. }
        | CloseReason::Http
        | CloseReason::Handshake(_)
        | CloseReason::UnknownSubject(_)
        | CloseReason::CostlyRule(_)
        | CloseReason::UnreadableSubject
        | CloseReason::Unauthenticated(_)
        | CloseReason::Evicted
        | CloseReason::SlowSender(_)
        | CloseReason::SlowReader(_)
        | CloseReason::AddressQuota
        | CloseReason::CreationRate
        | CloseReason::UnauthenticatedRequests
        | CloseReason::Broker(_)
        | CloseReason::NoResponse => {
            let (now, client) = (shared.clock.monotonic(), describe_client(connection));
            if let Some(suffix) =
                shared.recent_faults.suffix(now, &format!("{}{client}: {reason}", peer.ip()))
            {
                shared.client_faults.log(now, || {
                    tracing::warn!("Closed connection {id} from {peer}{client}: {reason}{suffix}");
                });
            }
        }
        CloseReason::HandlerPanicked(_) => tracing::error!("Closed connection {id} from {peer}: {reason}"),
    }
}

/// The client id and the library for a log line, as far as they are known.
fn describe_client(connection: &Connection) -> String {
    match connection.client_info() {
        Some(info) if !info.software.is_empty() => {
            format!(" (client id '{}', {} {})", info.client_id, info.software, info.version)
        }
        Some(info) if !info.client_id.is_empty() => format!(" (client id '{}')", info.client_id),
        Some(_) | None => String::new(),
    }
}

struct Task {
    shared: Arc<Shared>,
    registration: Registration,
    permit: ConnectionPermit,
    peer: Peer,
    /// Whether a peer counts as a node on the basis of its first request, without authentication.
    trusts_unauthenticated_nodes: bool,
    /// Whether the check for a client that skips optional authentication is done, or does not apply.
    is_security_check_done: bool,
    /// Set until the client has completed required authentication.
    unauthenticated: Option<Unauthenticated>,
    connection: Arc<Connection>,
    outbox: Arc<Outbox>,
    stream: Stream,
    sender: Sender,
    receiver: Receiver,
    /// The reason to close the connection once all earlier responses are sent.
    closing: Option<CloseReason>,
    deadlines: Deadlines,
}

/// The limits on a connection that has not authenticated yet.
struct Unauthenticated {
    /// The authentication deadline, which applies only under contention.
    until: Instant,
    requests_left: usize,
    frame_bytes_max: usize,
    /// The memory of its last request, if that is large.
    large_frame: Option<tokio::sync::OwnedSemaphorePermit>,
    /// Completes when newer connections evict this one.
    evicted: Pin<Box<dyn Future<Output = ()> + Send>>,
    _queued: QueuedConnection,
}

/// The work done in one scheduling turn, after which the task yields.
#[derive(Default)]
struct Turn {
    requests: usize,
    bytes: usize,
}

impl Turn {
    fn is_over(&self) -> bool {
        self.requests >= REQUESTS_PER_TURN_MAX || self.bytes >= BYTES_PER_TURN_MAX
    }
}

impl Task {
    fn new(
        shared: Arc<Shared>,
        registration: Registration,
        permit: ConnectionPermit,
        stream: Stream,
        connection: Arc<Connection>,
    ) -> Self {
        let now = Instant::now();
        let file_send = match stream {
            Stream::Plain(_) => shared.limits.file_send,
            Stream::Tls(_) => FileSend::Copy,
        };
        let sender = Sender::new(Arc::clone(&shared.budgets), file_send);
        connection.set_task(Arc::clone(registration.outbox()) as Arc<dyn ConnectionTask>);
        let idle = Duration::from_millis(shared.limits.idle_ms_max);
        Self {
            outbox: Arc::clone(registration.outbox()),
            registration,
            permit,
            peer: Peer::Unknown,
            trusts_unauthenticated_nodes: true,
            is_security_check_done: !connection.access.is_sasl_optional,
            unauthenticated: None,
            connection,
            stream,
            sender,
            receiver: Receiver::default(),
            closing: None,
            deadlines: Deadlines {
                sleep: Box::pin(tokio::time::sleep(idle)),
                active_at: now,
                sent_at: now,
                frame_progress: None,
            },
            shared,
        }
    }

    /// Whether the client still has to authenticate.
    fn is_unauthenticated(&self) -> bool {
        !self.connection.is_authenticated(self.shared.clock.monotonic())
    }

    /// Checks whether authentication has completed, and enforces eviction until it has.
    fn poll_authentication(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        let is_authenticated = !self.is_unauthenticated();
        let Some(unauthenticated) = self.unauthenticated.as_mut().filter(|_| !is_authenticated) else {
            self.unauthenticated = None;
            return Ok(());
        };
        if unauthenticated.evicted.as_mut().poll(cx).is_ready() {
            return Err(CloseReason::Evicted);
        }
        if self.outbox.open_count() > 0 {
            // The client waits for the broker, for example for a password hash, and needs time to send its next
            // request.
            unauthenticated.until = unauthenticated.until.max(Instant::now() + NEXT_SASL_REQUEST);
        }
        Ok(())
    }

    /// Makes all possible progress. Returns `Ready` if the turn's budget runs out first.
    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), CloseReason>> {
        let mut turn = Turn::default();
        loop {
            self.check_revoked()?;
            self.run_deferred()?;
            let collected = self.collect();
            if self.unauthenticated.is_some() {
                self.poll_authentication(cx)?;
            }
            let received_bytes = turn.bytes + self.receiver.frame.as_ref().map_or(0, |frame| frame.length);
            if LARGE_TURN_BYTES <= self.sender.queued_bytes().max(received_bytes as u64) {
                blocking::large();
            }
            let sent = self.poll_send(cx)?;
            self.check_end()?;
            // Checked only after this turn's responses have been sent.
            if turn.is_over() {
                return Poll::Ready(Ok(()));
            }
            self.run_held(cx)?;
            // Read once for the socket and the timer: a mute that ended between the two would leave neither to wake the
            // task.
            let muted_ms = self.muted_ms();
            let received = muted_ms == 0
                && self.closing.is_none()
                && self.registration.phase() == Phase::Open
                && self.may_start_request()
                && self.poll_receive(cx, &mut turn)?;
            if collected || sent || received {
                continue;
            }
            if !self.poll_deadlines(cx, muted_ms)? && self.outbox.sleep(cx.waker(), self.can_take()) {
                return Poll::Pending;
            }
        }
    }

    /// Fails if the broker has closed the connection. It then neither runs another request nor sends another response.
    fn check_revoked(&self) -> Result<(), CloseReason> {
        if self.connection.is_closed() { Err(CloseReason::Revoked) } else { Ok(()) }
    }

    /// Runs the jobs that other threads have left to this task.
    fn run_deferred(&self) -> Result<(), CloseReason> {
        for job in self.outbox.take_jobs() {
            catch_unwind(AssertUnwindSafe(job))
                .map_err(|panic| CloseReason::HandlerPanicked(panic_text(panic.as_ref())))?;
        }
        Ok(())
    }

    /// Moves completed responses to the sender.
    fn collect(&mut self) -> bool {
        let mut any = false;
        while self.can_take()
            && let Some(taken) = self.outbox.take_front()
        {
            any = true;
            match taken {
                CompletedSlot::Response(response, lease) => {
                    self.receiver.is_kafka_client = true;
                    if self.sender.is_empty() {
                        self.deadlines.sent_at = Instant::now();
                    }
                    self.sender.push(response, lease);
                }
                CompletedSlot::Last(response, lease, reason) => {
                    self.sender.push(response, lease);
                    self.closing = Some(CloseReason::Broker(reason));
                }
                CompletedSlot::Nothing => self.receiver.is_kafka_client = true,
                CompletedSlot::Close(reason) => self.closing = Some(CloseReason::Broker(reason)),
                CompletedSlot::Dropped => self.closing = Some(CloseReason::NoResponse),
            }
        }
        any
    }

    /// Whether the sender can accept another response.
    fn can_take(&self) -> bool {
        self.closing.is_none() && self.sender.queued_bytes() < self.shared.limits.unsent_bytes_max
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Result<bool, CloseReason> {
        if self.sender.is_empty() {
            return Ok(false);
        }
        match self.sender.poll_send(&mut self.stream, cx) {
            Poll::Pending => Ok(false),
            Poll::Ready(Err(error)) => Err(CloseReason::Send(error)),
            Poll::Ready(Ok(_)) => {
                let now = Instant::now();
                self.deadlines.sent_at = now;
                self.deadlines.active_at = now;
                Ok(true)
            }
        }
    }

    /// Returns the close reason if the connection should close now.
    fn check_end(&mut self) -> Result<(), CloseReason> {
        let phase = self.registration.phase();
        if phase == Phase::Aborting {
            return Err(CloseReason::ShuttingDown);
        }
        if !self.sender.is_empty() {
            return Ok(());
        }
        if let Some(reason) = self.closing.take() {
            return Err(reason);
        }
        let is_quiet = self.outbox.open_count() == 0 && self.receiver.held.is_none();
        if phase == Phase::Draining && is_quiet {
            return Err(CloseReason::ShuttingDown);
        }
        if self.outbox.is_ending() && is_quiet && self.receiver.is_empty() {
            return Err(CloseReason::Ended);
        }
        Ok(())
    }

    /// Whether this connection may start another request.
    fn may_start_request(&self) -> bool {
        if self.muted_ms() != 0 {
            return false;
        }
        let limits = &self.shared.limits;
        let unsent_bytes = self.sender.queued_bytes().saturating_add(self.outbox.completed_bytes());
        unsent_bytes < limits.unsent_bytes_max
            && self.outbox.open_count() < limits.requests_in_flight_max
            && self.receiver.held.is_none()
            && !self.waits_for_replication()
    }

    /// Whether the next request must wait for this connection's earlier ones, because too much is uncommitted. A frame
    /// that has begun is read to its end, since it holds request memory.
    fn waits_for_replication(&self) -> bool {
        self.outbox.open_count() > 0
            && self.receiver.frame.is_none()
            && self.receiver.waiting.is_none()
            && self.shared.budgets.uncommitted.is_spent()
    }

    /// The remaining time for which the client is muted for exceeding its quotas, in milliseconds.
    fn muted_ms(&self) -> u64 {
        let until = self.connection.muted_until();
        if until == MonotonicMs(0) { 0 } else { until.since_ms(self.shared.clock.monotonic()) }
    }

    fn finish_frame(&mut self, turn: &mut Turn) -> Result<(), CloseReason> {
        let Some(frame) = self.receiver.frame.take() else { return Ok(()) };
        self.receiver.after_large = frame.length >= LARGE_FRAME_BYTES;
        self.deadlines.frame_progress = None;
        self.deadlines.active_at = Instant::now();
        turn.requests += 1;
        if self.outbox.open_count() > 0
            && self.shared.service.waits_for_earlier(&self.connection, &frame.bytes)
            || self.may_be_delayed(&frame)
        {
            self.receiver.held = Some(frame);
            return Ok(());
        }
        self.run(frame, self.deadlines.active_at)
    }

    /// Counts and logs a client that will be rejected once authentication and TLS are required.
    fn check_unsecured_client(&mut self, api_key: i16) {
        if PRE_AUTHENTICATION_APIS.contains(&api_key) {
            return;
        }
        self.is_security_check_done = true;
        let is_anonymous = *self.connection.principal() == Principal::anonymous();
        if is_anonymous || self.connection.access.skips_tls {
            self.shared.unsecured_count.fetch_add(1, Ordering::Relaxed);
            self.shared.client_faults.log(self.shared.clock.monotonic(), || {
                let peer = self.connection.peer;
                let fault = if is_anonymous { "has not authenticated" } else { "does not use TLS" };
                tracing::info!(
                    "A client from {peer} {fault}; it will be rejected once \
                 CHRONIK_SECURITY=transition is removed"
                );
            });
        }
    }

    /// Whether a request may have to wait until other clients have read their responses. Authentication never does.
    fn may_be_delayed(&self, frame: &PartialFrame) -> bool {
        self.shared.budgets.may_delay(self.peer, api_key_of(&frame.bytes), frame.length as u64)
            && !self.connection.expects_token()
    }

    /// Runs the held request once those before it have their responses, and there is memory for its own.
    fn run_held(&mut self, cx: &mut Context<'_>) -> Result<(), CloseReason> {
        if self.closing.is_some() || self.outbox.open_count() > 0 {
            return Ok(());
        }
        // All waiting connections are woken at once, so each checks again: those before it may have spent the budget.
        while self.receiver.held.as_ref().is_some_and(|frame| self.may_be_delayed(frame)) {
            if let Some(waiting) = &mut self.receiver.response_wait
                && Pin::new(waiting).poll(cx).is_pending()
            {
                return Ok(());
            }
            match self.shared.budgets.responses.acquire(0) {
                Admission::Granted(_) => break,
                Admission::Waiting(waiting) => self.receiver.response_wait = Some(waiting),
            }
        }
        self.receiver.response_wait = None;
        self.receiver.held.take().map_or(Ok(()), |frame| self.run(frame, Instant::now()))
    }

    fn run(
        &mut self,
        PartialFrame { bytes, lease, length }: PartialFrame,
        began_at: Instant,
    ) -> Result<(), CloseReason> {
        self.check_revoked()?;
        if let Some(unauthenticated) = &mut self.unauthenticated {
            unauthenticated.requests_left =
                unauthenticated.requests_left.checked_sub(1).ok_or(CloseReason::UnauthenticatedRequests)?;
        }
        if !self.is_security_check_done {
            self.check_unsecured_client(api_key_of(&bytes));
        }
        let ticket = self.outbox.open(self.shared.budgets.response_lease(self.peer));
        let now = self.shared.clock.now_at(began_at.into_std());
        let has_quotas = self.shared.service.has_quotas();
        let ran = catch_unwind(AssertUnwindSafe(|| {
            let api_key =
                if self.connection.expects_token() { SASL_AUTHENTICATE } else { api_key_of(&bytes) };
            let record = RequestRecord {
                stats: Arc::clone(&self.shared.stats),
                api_key,
                request_bytes: bytes.len() as u64,
                arrived_at: self.deadlines.active_at,
            };
            let responder = Box::new(move |reply| {
                record.end(&reply);
                ticket.respond(reply);
            });
            self.shared.service.handle(now, &self.connection, bytes, responder);
        }));
        // A node's request may wait for another node's, as a transaction marker does for a fetch, so it keeps no
        // request memory either.
        if self.connection.take_frame_released() || self.peer == Peer::Node {
            drop(lease);
            self.outbox.hold_until_response(|| self.shared.budgets.uncommitted.count(length as u64));
        } else {
            self.outbox.hold_until_response(|| lease);
        }
        if has_quotas {
            self.shared.service.spent(now, &self.connection, began_at.elapsed());
        }
        if self.unauthenticated.is_some() && !self.is_unauthenticated() {
            // Further requests from the same read as the last SASL message count as authenticated.
            self.unauthenticated = None;
        }
        ran.map_err(|panic| CloseReason::HandlerPanicked(panic_text(panic.as_ref())))
    }
}

/// The frame's API key. Every frame is long enough to have one; a shorter one would be counted as unknown.
fn api_key_of(frame: &BytesMut) -> i16 {
    frame.first_chunk().map_or(-1, |key| i16::from_be_bytes(*key))
}

/// The data needed to record a request's statistics when it completes.
struct RequestRecord {
    stats: Arc<RequestStats>,
    api_key: i16,
    request_bytes: u64,
    arrived_at: Instant,
}

impl RequestRecord {
    fn end(self, reply: &Reply) {
        let (outcome, response_bytes) = match reply {
            Reply::Response(response) => (Outcome::Completed, response.len_bytes()),
            Reply::Last(response, _) => (Outcome::Closed, response.len_bytes()),
            Reply::Nothing => (Outcome::Completed, 0),
            Reply::Close(_) => (Outcome::Closed, 0),
        };
        let latency = self.arrived_at.elapsed();
        self.stats.ended(self.api_key, outcome, latency, self.request_bytes, response_bytes);
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.outbox.close();
        self.connection.mark_closed();
        let now = self.shared.clock.now();
        self.shared.service.connection_closed(now, &self.connection);
    }
}
