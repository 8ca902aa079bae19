//! The background thread that refreshes the cluster view while the console is in use.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::schemas::{External, Registry};
use chronik_admin::{
    Overview, Reassignment, RemoteReport, RemoteStatus, Snapshot, SnapshotUpdate, list_reassignments,
};
use chronik_client::{Bootstrap, Client, Deadline, Security};
use chronik_types::TimestampMs;
use parking_lot::{Condvar, Mutex};

use crate::decoding::TopicDecoder;
use crate::history::{History, Values};
use crate::sampler;
use crate::schedule::{Ages, Interest, ROUND, Refresh, total_entry_count};
use crate::view::ClusterView;
use crate::{ClusterTarget, ConsoleHost};

/// The polling interval after a failure. It is longer because nodes may log every attempt.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// The timeout for one refresh.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(8);
/// How long to wait for a node after the others have responded, so that their data appears within 2 s.
const STRAGGLER_MAX: Duration = Duration::from_millis(700);
/// How long refreshing continues after a single request.
const LINGER: Duration = Duration::from_secs(10);
/// The maximum number of recently requested pages that are kept fresh. The oldest are dropped.
const RECENT_REQUESTS_MAX: usize = 32;

/// The latest view or an error message. `None` if the round changed nothing on the page.
pub(crate) type Update<'a> = Option<Result<&'a ClusterView, &'a str>>;

/// An open page that receives updates.
pub(crate) struct Watcher {
    pub(crate) interest: Interest,
    /// Called after each round. Returns false once the page has disconnected.
    pub(crate) on_update: Box<dyn Fn(Update<'_>) -> bool + Send>,
}

/// Maintains the cluster view of one console. Its thread runs only while there are open pages or recent requests.
pub(crate) struct Collector {
    entry: ClusterTarget,
    /// The schema registry to use instead of the cluster's own.
    external_registry: Option<Arc<External>>,
    host: Arc<dyn ConsoleHost>,
    /// For a logged-in user's collector: the node's own, whose samples fill the gaps in the user's history.
    root: Option<Arc<Self>>,
    /// Whether the sampler thread runs.
    is_sampling: Mutex<bool>,
    state: Mutex<State>,
    /// Signalled when a refresh has finished or failed.
    refreshed: Condvar,
    /// Signalled when the console has changed the cluster.
    changed: Condvar,
}

/// Resets the state if the thread panics, so that the next request starts a new one.
struct PanicGuard<'a>(&'a Collector);

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut state = self.0.state.lock();
            (state.is_running, state.is_fresh) = (false, false);
        }
    }
}

#[derive(Default)]
struct State {
    view: Option<Arc<ClusterView>>,
    last_error: Option<String>,
    client: Option<Client>,
    /// The latest decoder, while no request uses it.
    decoder: Option<TopicDecoder>,
    history: History,
    watchers: Vec<Watcher>,
    /// The interests of recent single requests, each with its expiry.
    requested: Vec<(Interest, Deadline)>,
    /// The node's metadata version before the last full refresh.
    metadata_version: Option<u64>,
    /// Whether the console has changed the cluster since then.
    has_changed: bool,
    is_running: bool,
    /// Whether the running thread has completed its first refresh.
    is_fresh: bool,
}

impl Collector {
    pub(crate) fn new(
        entry: ClusterTarget,
        external_registry: Option<Arc<External>>,
        host: Arc<dyn ConsoleHost>,
    ) -> Arc<Self> {
        Self::with_root(entry, external_registry, host, None)
    }

    fn with_root(
        entry: ClusterTarget,
        external_registry: Option<Arc<External>>,
        host: Arc<dyn ConsoleHost>,
        root: Option<Arc<Self>>,
    ) -> Arc<Self> {
        Arc::new(Self {
            entry,
            external_registry,
            host,
            root,
            is_sampling: Mutex::new(false),
            state: Mutex::default(),
            refreshed: Condvar::new(),
            changed: Condvar::new(),
        })
    }

    pub(crate) fn host(&self) -> &dyn ConsoleHost {
        &*self.host
    }

    /// Returns the node that hosts the console.
    pub(crate) fn node(&self) -> Option<i32> {
        self.entry.node
    }

    pub(crate) fn external_registry(&self) -> Option<&External> {
        self.external_registry.as_deref()
    }

    /// Returns the external schema registry, or else the cluster's own as the user of `client` sees it.
    pub(crate) fn registry(&self, client: &Client) -> Registry {
        match self.external_registry.clone() {
            Some(external) => Registry::new(external),
            None => Registry::of_cluster(client),
        }
    }

    /// Replaces the idle decoder. It is dropped with the connections, once the console is no longer in use.
    pub(crate) fn swap_decoder(&self, decoder: Option<TopicDecoder>) -> Option<TopicDecoder> {
        std::mem::replace(&mut self.state.lock().decoder, decoder)
    }

    /// Creates a collector for the same cluster with other credentials.
    pub(crate) fn with_security(self: &Arc<Self>, security: Security) -> Arc<Self> {
        let bootstrap = Bootstrap { security: Arc::new(security), ..self.entry.bootstrap.clone() };
        let entry = ClusterTarget { bootstrap, node: self.entry.node };
        Self::with_root(entry, self.external_registry.clone(), Arc::clone(&self.host), Some(Arc::clone(self)))
    }

    /// Starts background sampling unless it runs. It never uses a logged-in user's credentials.
    pub(crate) fn start_sampling(self: &Arc<Self>) {
        let root = self.root.as_ref().unwrap_or(self);
        let mut is_sampling = root.is_sampling.lock();
        *is_sampling = *is_sampling || sampler::start(root);
    }

    /// Adds a sample to the history, unless open pages already do. Returns the time until the next one, or `None` if
    /// the cluster is unavailable.
    pub(crate) fn sample(&self) -> Option<Duration> {
        if let Some(view) = &self.state.lock().view {
            return Some(sampler::interval(total_entry_count(&view.snapshot)));
        }
        if self.host.unavailable_reason().is_some() {
            return Some(sampler::interval(0));
        }
        // The connections close with this client.
        let deadline = Deadline::after(REFRESH_TIMEOUT).with_stragglers(STRAGGLER_MAX);
        let client = Client::connect_to(&self.entry.bootstrap, self.entry.node, deadline).ok()?;
        let snapshot = Snapshot::take(&client, deadline).ok()?;
        self.add_sample(&mut self.state.lock().history, &snapshot);
        Some(sampler::interval(total_entry_count(&snapshot)))
    }

    /// Adds a sample, and returns its time and each topic's records per second.
    fn add_sample(&self, history: &mut History, snapshot: &Snapshot) -> (TimestampMs, Values) {
        let at = self.host.now();
        let latency = self.host.produce_p99_ms().filter(|_| snapshot.operations.may_describe());
        (at, history.add(at.get(), snapshot, latency))
    }

    /// Triggers an immediate refresh after the console has changed the cluster.
    pub(crate) fn notify_changed(&self) {
        self.state.lock().has_changed = true;
        self.changed.notify_one();
    }

    /// Returns the latest view. The first request waits for the initial refresh.
    pub(crate) fn view(self: &Arc<Self>, interest: Interest) -> Result<Arc<ClusterView>, String> {
        let mut state = self.state.lock();
        state.history.follow(&interest);
        state.requested.retain(|(other, _)| *other != interest);
        state.requested.insert(0, (interest, Deadline::after(LINGER)));
        state.requested.truncate(RECENT_REQUESTS_MAX);
        self.ensure_running(&mut state);
        if !state.is_fresh {
            self.refreshed.wait_while_for(&mut state, |state| !state.is_fresh, REFRESH_TIMEOUT);
        }
        match (&state.view, &state.last_error) {
            (Some(view), _) => Ok(Arc::clone(view)),
            (None, Some(last_error)) => Err(last_error.clone()),
            (None, None) => Err("The cluster has not responded yet.".to_owned()),
        }
    }

    /// Sends the latest view to a watcher and subscribes it to updates.
    pub(crate) fn watch(self: &Arc<Self>, watcher: Watcher) {
        let view = self.view(Interest::Nodes);
        if (watcher.on_update)(Some(view.as_deref().map_err(String::as_str))) {
            let mut state = self.state.lock();
            state.history.follow(&watcher.interest);
            state.watchers.push(watcher);
            self.ensure_running(&mut state);
        }
    }

    /// Returns a client, for requests that the view cannot serve.
    pub(crate) fn client(self: &Arc<Self>) -> Result<Client, String> {
        if let Some(client) = &self.state.lock().client {
            return Ok(client.clone());
        }
        self.connect(Deadline::after(REFRESH_TIMEOUT))
    }

    fn connect(&self, deadline: Deadline) -> Result<Client, String> {
        if let Some(reason) = self.host.unavailable_reason() {
            return Err(reason);
        }
        let client = Client::connect_to(&self.entry.bootstrap, self.entry.node, deadline)
            .map_err(|error| self.unreachable_message(&error))?;
        self.state.lock().client = Some(client.clone());
        Ok(client)
    }

    /// Formats the message for an unreachable cluster, with a hint if one applies.
    fn unreachable_message(&self, error: &dyn std::fmt::Display) -> String {
        // The hint applies only to a node's console. A standalone console gets its address and credentials from the
        // CLI.
        let help = if self.entry.node.is_some() {
            " (if the listener requires a client certificate, set CHRONIK_CONSOLE_CLIENT_CONFIG)"
        } else {
            ""
        };
        format!("Cannot reach the cluster: {error}{help}.")
    }

    /// Starts the thread unless it is running.
    fn ensure_running(self: &Arc<Self>, state: &mut State) {
        if state.is_running {
            return;
        }
        self.start_sampling();
        let collector = Arc::clone(self);
        let body = move || collector.run_loop();
        match std::thread::Builder::new().name("console".to_owned()).spawn(body) {
            Ok(_) => (state.is_running, state.is_fresh) = (true, false),
            Err(error) => state.last_error = Some(format!("Cannot start the console thread: {error}.")),
        }
    }

    fn run_loop(self: Arc<Self>) {
        let _running = PanicGuard(&self);
        let mut ages = Ages::default();
        loop {
            let refresh = self.round(&mut ages);
            self.refreshed.notify_all();
            self.notify_watchers(&refresh);
            let mut state = self.state.lock();
            let pause = if state.last_error.is_some() { RETRY_INTERVAL } else { ROUND };
            self.changed.wait_while_for(&mut state, |state| !state.has_changed, pause);
            state.requested.retain(|(_, until)| until.remaining().is_some());
            if state.watchers.is_empty() && state.requested.is_empty() {
                // Drop the connections and the view, but keep the plot history.
                *state = State { history: std::mem::take(&mut state.history), ..State::default() };
                return;
            }
        }
    }

    /// Notifies the open pages of a round. Their events are built without holding the lock, because that is slow for
    /// large clusters.
    fn notify_watchers(&self, refresh: &Refresh) {
        let (view, last_error, mut watchers) = {
            let mut state = self.state.lock();
            (state.view.clone(), state.last_error.clone(), std::mem::take(&mut state.watchers))
        };
        let newest = view.as_deref().ok_or(last_error.as_deref().unwrap_or_default());
        watchers.retain(|watcher| {
            let is_relevant = match refresh {
                Refresh::Full => true,
                Refresh::Lists => watcher.interest != Interest::Nodes,
                Refresh::Selected(_) => matches!(watcher.interest, Interest::Topic(_) | Interest::Group(_)),
                Refresh::Nodes => false,
            };
            // The page of the nodes must stop calling them safe to stop.
            let is_withdrawn =
                watcher.interest == Interest::Nodes && newest.is_ok_and(|view| view.is_outdated);
            (watcher.on_update)((is_relevant || is_withdrawn).then_some(newest))
        });
        self.state.lock().watchers.extend(watchers);
    }

    /// Runs the refresh that is due, stores the result, and returns the kind of refresh.
    fn round(&self, ages: &mut Ages) -> Refresh {
        let deadline = Deadline::after(REFRESH_TIMEOUT).with_stragglers(STRAGGLER_MAX);
        if let Some(refresh) = self.refresh_partially(ages, deadline) {
            return refresh;
        }
        *ages = Ages::default();
        self.state.lock().has_changed = false;
        let metadata_version = self.host.metadata_version();
        let result = self.fetch_snapshot(deadline);
        let mut state = self.state.lock();
        (state.is_fresh, state.metadata_version) = (true, metadata_version);
        match result {
            Ok((snapshot, moves)) => self.store_view(&mut state, Arc::new(snapshot), Arc::new(moves), false),
            // Keep the last view and mark it as stale.
            Err(error) => {
                if let Some(view) = &mut state.view {
                    Arc::make_mut(view).last_error = Some(error.clone());
                }
                state.last_error = Some(error);
            }
        }
        Refresh::Full
    }

    /// Updates the last view incrementally. Returns `None` if a full refresh is needed.
    fn refresh_partially(&self, ages: &mut Ages, deadline: Deadline) -> Option<Refresh> {
        let state = Some(self.state.lock())
            .filter(|state| state.is_fresh && state.last_error.is_none() && !state.has_changed)?;
        let (last, client) = (state.view.clone()?, state.client.clone()?);
        let watched = state.watchers.iter().map(|watcher| &watcher.interest);
        let interests: Vec<Interest> =
            watched.chain(state.requested.iter().map(|(requested, _)| requested)).cloned().collect();
        let is_current =
            state.metadata_version.is_some() && state.metadata_version == self.host.metadata_version();
        drop(state);
        // Reassignments progress, and a quorum recovers, without any metadata change.
        let is_stable = is_current && last.moves.is_empty() && last.overview.is_well;
        let refresh = ages.next_refresh(&last.snapshot, &interests, !is_stable);
        if !is_current
            && !matches!(refresh, Refresh::Full)
            && let Some(view) = self.state.lock().view.as_mut().filter(|view| !view.is_outdated)
        {
            Arc::make_mut(view).is_outdated = true;
        }
        let progress = match &refresh {
            Refresh::Full => return None,
            _ if !last.snapshot.assessment.is_unchanged(&client, deadline) => return None,
            Refresh::Nodes => return Some(refresh),
            Refresh::Lists => SnapshotUpdate::fetch_all(&client, &last.snapshot, deadline).ok()?,
            Refresh::Selected(selection) => {
                SnapshotUpdate::fetch_selected(&client, &last.snapshot, selection, deadline).ok()?
            }
        };
        // Drop this reference, so that the snapshot is updated in place unless a request holds it.
        drop(last);
        let mut state = self.state.lock();
        let view = Arc::make_mut(state.view.as_mut()?);
        progress.apply(Arc::make_mut(&mut view.snapshot));
        view.at = self.host.now();
        if matches!(refresh, Refresh::Lists) {
            let (snapshot, moves) = (Arc::clone(&view.snapshot), Arc::clone(&view.moves));
            self.store_view(&mut state, snapshot, moves, !is_current);
        }
        Some(refresh)
    }

    fn fetch_snapshot(&self, deadline: Deadline) -> Result<(Snapshot, Vec<Reassignment>), String> {
        let known = self.state.lock().client.clone();
        let client = known.map_or_else(|| self.connect(deadline), Ok)?;
        let mut snapshot = Snapshot::take_uncounted(&client, deadline).map_err(|error| {
            // Reconnect on the next refresh.
            self.state.lock().client = None;
            self.unreachable_message(&error)
        })?;
        // Listing reassignments needs a controller. Brokers before Kafka 2.4 do not support it, so errors are ignored.
        let can_list = snapshot.operations.may_describe() && !snapshot.assessment.is_quorum_lost();
        let fetch = || {
            list_reassignments(&client, &snapshot.layout, &snapshot.disks, deadline.at_most(STRAGGLER_MAX))
                .ok()
        };
        let moves = can_list.then(fetch).flatten().unwrap_or_default();
        snapshot.set_remote(self.fetch_remote(&snapshot, &client, deadline.at_most(STRAGGLER_MAX)));
        let counts = self.state.lock().view.as_ref().map(|view| view.snapshot.counts.clone());
        snapshot.count_records(&client, &counts.unwrap_or_default(), |_| true, deadline);
        Ok((snapshot, moves))
    }

    /// Fetches the state of remote storage, if the user's permissions allow it. The HTTP ports need the node's
    /// credentials.
    fn fetch_remote(&self, snapshot: &Snapshot, client: &Client, deadline: Deadline) -> Option<RemoteStatus> {
        let topic = Some(RemoteReport::ALL_TOPICS);
        let own = match self.entry.node {
            Some(_) => Some(self.host.remote_report(topic)?),
            None => None,
        };
        let client = self.root.as_ref().map_or_else(|| Ok(client.clone()), Self::client).ok()?;
        RemoteStatus::fetch(&client, snapshot.operations, topic, own, deadline)
    }

    /// Builds the view from a snapshot and adds a sample to the history.
    fn store_view(
        &self,
        state: &mut State,
        snapshot: Arc<Snapshot>,
        moves: Arc<Vec<Reassignment>>,
        is_outdated: bool,
    ) {
        if let Some(root) = self.root.as_ref().filter(|_| state.view.is_none()) {
            state.history.catch_up(&root.state.lock().history, &snapshot);
        }
        let (at, rates) = self.add_sample(&mut state.history, &snapshot);
        let interval = sampler::interval(total_entry_count(&snapshot));
        state.last_error = None;
        state.view = Some(Arc::new(ClusterView {
            at,
            last_error: None,
            is_outdated,
            node: self.entry.node,
            overview: Arc::new(Overview::new(&snapshot)),
            snapshot,
            moves,
            rates: Arc::new(rates),
            plots: Arc::new(state.history.plots(interval)),
            recording: Arc::new(state.history.recording(interval)),
        }));
    }
}
