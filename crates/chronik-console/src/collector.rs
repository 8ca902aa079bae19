//! The background thread that refreshes the cluster view while the console is in use.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{Move, Overview, Progress, Snapshot, list_moves};
use chronik_client::{Bootstrap, Client, Deadline, Security};
use parking_lot::{Condvar, Mutex};

use crate::history::History;
use crate::picture::Picture;
use crate::schedule::{Ages, Interest, Look, ROUND};
use crate::{Entry, Surroundings};

/// The polling interval after a failure. It is longer because nodes may log every attempt.
const PAUSE_AFTER_TROUBLE: Duration = Duration::from_secs(5);
/// The timeout for one refresh.
const PICTURE_MAX: Duration = Duration::from_secs(8);
/// How long to wait for a node after the others have responded, so that their data appears within 2 s.
const STRAGGLER_MAX: Duration = Duration::from_millis(700);
/// How long refreshing continues after a single request.
const LINGER: Duration = Duration::from_secs(10);
/// The maximum number of recently requested pages that are kept fresh. The oldest are dropped.
const ASKED_MAX: usize = 32;

/// The latest view or an error message. `None` if the round changed nothing on the page.
pub(crate) type News<'a> = Option<Result<&'a Picture, &'a str>>;

/// An open page that receives updates.
pub(crate) struct Watcher {
    pub(crate) interest: Interest,
    /// Called after each round. Returns false once the page has disconnected.
    pub(crate) hear: Box<dyn Fn(News<'_>) -> bool + Send>,
}

/// Maintains the cluster view of one console. Its thread runs only while there are open pages or recent requests.
pub(crate) struct Collector {
    entry: Entry,
    surroundings: Arc<dyn Surroundings>,
    state: Mutex<State>,
    /// Signalled when a refresh has finished or failed.
    taken: Condvar,
    /// Signalled when the console has changed the cluster.
    changed: Condvar,
}

/// Resets the state if the thread panics, so that the next request starts a new one.
struct Running<'a>(&'a Collector);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let mut state = self.0.state.lock();
            (state.is_running, state.is_fresh) = (false, false);
        }
    }
}

#[derive(Default)]
struct State {
    picture: Option<Arc<Picture>>,
    trouble: Option<String>,
    client: Option<Client>,
    history: History,
    watchers: Vec<Watcher>,
    /// The interests of recent single requests, each with its expiry.
    asked: Vec<(Interest, Deadline)>,
    /// The node's metadata version before the last full refresh.
    metadata_version: Option<u64>,
    /// Whether the console has changed the cluster since then.
    has_changed: bool,
    is_running: bool,
    /// Whether the running thread has completed its first refresh.
    is_fresh: bool,
}

impl Collector {
    pub(crate) fn new(entry: Entry, surroundings: Arc<dyn Surroundings>) -> Arc<Self> {
        Arc::new(Self {
            entry,
            surroundings,
            state: Mutex::default(),
            taken: Condvar::new(),
            changed: Condvar::new(),
        })
    }

    pub(crate) fn surroundings(&self) -> &dyn Surroundings {
        &*self.surroundings
    }

    /// Returns the node that hosts the console.
    pub(crate) fn node(&self) -> Option<i32> {
        self.entry.node
    }

    /// Creates a collector for the same cluster with other credentials.
    pub(crate) fn with_security(&self, security: Security) -> Arc<Self> {
        let bootstrap = Bootstrap { security: Arc::new(security), ..self.entry.bootstrap.clone() };
        Self::new(Entry { bootstrap, node: self.entry.node }, Arc::clone(&self.surroundings))
    }

    /// Triggers an immediate refresh after the console has changed the cluster.
    pub(crate) fn note_change(&self) {
        self.state.lock().has_changed = true;
        self.changed.notify_one();
    }

    /// Returns the latest view. The first request waits for the initial refresh.
    pub(crate) fn picture(self: &Arc<Self>, interest: Interest) -> Result<Arc<Picture>, String> {
        let mut state = self.state.lock();
        state.asked.retain(|(other, _)| *other != interest);
        state.asked.insert(0, (interest, Deadline::after(LINGER)));
        state.asked.truncate(ASKED_MAX);
        self.run(&mut state);
        if !state.is_fresh {
            self.taken.wait_while_for(&mut state, |state| !state.is_fresh, PICTURE_MAX);
        }
        match (&state.picture, &state.trouble) {
            (Some(picture), _) => Ok(Arc::clone(picture)),
            (None, Some(trouble)) => Err(trouble.clone()),
            (None, None) => Err("The cluster has not responded yet.".to_owned()),
        }
    }

    /// Sends the latest view to a watcher and subscribes it to updates.
    pub(crate) fn watch(self: &Arc<Self>, watcher: Watcher) {
        let picture = self.picture(Interest::Nodes);
        if (watcher.hear)(Some(picture.as_deref().map_err(String::as_str))) {
            let mut state = self.state.lock();
            state.watchers.push(watcher);
            self.run(&mut state);
        }
    }

    /// Returns a client, for requests that the view cannot serve.
    pub(crate) fn client(self: &Arc<Self>) -> Result<Client, String> {
        if let Some(client) = &self.state.lock().client {
            return Ok(client.clone());
        }
        self.connect(Deadline::after(PICTURE_MAX))
    }

    fn connect(&self, deadline: Deadline) -> Result<Client, String> {
        if let Some(obstacle) = self.surroundings.obstacle() {
            return Err(obstacle);
        }
        let client = Client::connect_to(&self.entry.bootstrap, self.entry.node, deadline)
            .map_err(|error| self.silence(&error))?;
        self.state.lock().client = Some(client.clone());
        Ok(client)
    }

    /// Formats the message for an unreachable cluster, with a hint if one applies.
    fn silence(&self, error: &dyn std::fmt::Display) -> String {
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
    fn run(self: &Arc<Self>, state: &mut State) {
        if state.is_running {
            return;
        }
        let collector = Arc::clone(self);
        let taking = move || collector.take_pictures();
        match std::thread::Builder::new().name("console".to_owned()).spawn(taking) {
            Ok(_) => (state.is_running, state.is_fresh) = (true, false),
            Err(error) => state.trouble = Some(format!("Cannot start the console thread: {error}.")),
        }
    }

    fn take_pictures(self: Arc<Self>) {
        let _running = Running(&self);
        let mut ages = Ages::default();
        loop {
            let look = self.round(&mut ages);
            self.taken.notify_all();
            self.tell(&look);
            let mut state = self.state.lock();
            let pause = if state.trouble.is_some() { PAUSE_AFTER_TROUBLE } else { ROUND };
            self.changed.wait_while_for(&mut state, |state| !state.has_changed, pause);
            state.asked.retain(|(_, until)| until.remaining().is_some());
            if state.watchers.is_empty() && state.asked.is_empty() {
                // Drop the connections and the view, but keep the plot history.
                *state = State { history: std::mem::take(&mut state.history), ..State::default() };
                return;
            }
        }
    }

    /// Notifies the open pages of a round. Their events are built without holding the lock, because that is slow for
    /// large clusters.
    fn tell(&self, look: &Look) {
        let (picture, trouble, mut watchers) = {
            let mut state = self.state.lock();
            (state.picture.clone(), state.trouble.clone(), std::mem::take(&mut state.watchers))
        };
        let newest = picture.as_deref().ok_or(trouble.as_deref().unwrap_or_default());
        watchers.retain(|watcher| {
            let is_news = match look {
                Look::Whole => true,
                Look::Lists => watcher.interest != Interest::Nodes,
                Look::Selected(_) => matches!(watcher.interest, Interest::Topic(_) | Interest::Group(_)),
                Look::Nodes => false,
            };
            (watcher.hear)(is_news.then_some(newest))
        });
        self.state.lock().watchers.extend(watchers);
    }

    /// Runs the refresh that is due, stores the result, and returns the kind of refresh.
    fn round(&self, ages: &mut Ages) -> Look {
        let deadline = Deadline::after(PICTURE_MAX).with_stragglers(STRAGGLER_MAX);
        if let Some(look) = self.look_in_part(ages, deadline) {
            return look;
        }
        *ages = Ages::default();
        self.state.lock().has_changed = false;
        let metadata_version = self.surroundings.metadata_version();
        let looked = self.look_whole(deadline);
        let mut state = self.state.lock();
        (state.is_fresh, state.metadata_version) = (true, metadata_version);
        match looked {
            Ok((snapshot, moves)) => self.note(&mut state, Arc::new(snapshot), Arc::new(moves)),
            // Keep the last view and mark it as stale.
            Err(trouble) => {
                if let Some(picture) = &mut state.picture {
                    Arc::make_mut(picture).trouble = Some(trouble.clone());
                }
                state.trouble = Some(trouble);
            }
        }
        Look::Whole
    }

    /// Updates the last view incrementally. Returns `None` if a full refresh is needed.
    fn look_in_part(&self, ages: &mut Ages, deadline: Deadline) -> Option<Look> {
        let state = Some(self.state.lock())
            .filter(|state| state.is_fresh && state.trouble.is_none() && !state.has_changed)?;
        let (last, client) = (state.picture.clone()?, state.client.clone()?);
        let watched = state.watchers.iter().map(|watcher| &watcher.interest);
        let interests: Vec<Interest> =
            watched.chain(state.asked.iter().map(|(asked, _)| asked)).cloned().collect();
        let is_current = state.metadata_version.is_some()
            && state.metadata_version == self.surroundings.metadata_version();
        drop(state);
        // Reassignments progress, and a quorum recovers, without any metadata change.
        let is_at_rest = is_current && last.moves.is_empty() && last.overview.is_well;
        let look = ages.next_look(&last.snapshot, &interests, !is_at_rest);
        let progress = match &look {
            Look::Whole => return None,
            _ if !last.snapshot.has_same_nodes(&client, deadline) => return None,
            Look::Nodes => return Some(look),
            Look::Lists => Progress::of_all(&client, &last.snapshot, deadline).ok()?,
            Look::Selected(selection) => Progress::of(&client, &last.snapshot, selection, deadline).ok()?,
        };
        // Drop this reference, so that the snapshot is updated in place unless a request holds it.
        drop(last);
        let mut state = self.state.lock();
        let picture = Arc::make_mut(state.picture.as_mut()?);
        progress.apply(Arc::make_mut(&mut picture.snapshot));
        picture.at = self.surroundings.now();
        if matches!(look, Look::Lists) {
            let (snapshot, moves) = (Arc::clone(&picture.snapshot), Arc::clone(&picture.moves));
            self.note(&mut state, snapshot, moves);
        }
        Some(look)
    }

    fn look_whole(&self, deadline: Deadline) -> Result<(Snapshot, Vec<Move>), String> {
        let known = self.state.lock().client.clone();
        let client = known.map_or_else(|| self.connect(deadline), Ok)?;
        let snapshot = Snapshot::take(&client, deadline).map_err(|error| {
            // Reconnect on the next refresh.
            self.state.lock().client = None;
            self.silence(&error)
        })?;
        // Listing reassignments needs a controller. Brokers before Kafka 2.4 do not support it, so errors are ignored.
        let is_told = snapshot.operations.may_describe() && !snapshot.is_leaderless;
        let ask =
            || list_moves(&client, &snapshot.layout, &snapshot.disks, deadline.at_most(STRAGGLER_MAX)).ok();
        let moves = is_told.then(ask).flatten().unwrap_or_default();
        Ok((snapshot, moves))
    }

    /// Builds the view from a snapshot and adds a sample to the history.
    fn note(&self, state: &mut State, snapshot: Arc<Snapshot>, moves: Arc<Vec<Move>>) {
        let at = self.surroundings.now();
        let latency = self.surroundings.produce_p99_ms().filter(|_| snapshot.operations.may_describe());
        let rates = state.history.add(at.get(), &snapshot, latency);
        state.trouble = None;
        state.picture = Some(Arc::new(Picture {
            at,
            trouble: None,
            node: self.entry.node,
            overview: Arc::new(Overview::of(&snapshot)),
            snapshot,
            moves,
            rates: Arc::new(rates),
            plots: Arc::new(state.history.plots()),
        }));
    }
}
