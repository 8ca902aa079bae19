//! Takes pictures of the cluster while somebody looks.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{Move, Overview, Progress, Snapshot, list_moves};
use chronik_client::{Bootstrap, Client, Deadline, Security};
use parking_lot::{Condvar, Mutex};

use crate::history::History;
use crate::picture::Picture;
use crate::schedule::{Ages, Interest, Look, ROUND};
use crate::{Entry, Surroundings};

/// Between two rounds where the cluster has not answered: each attempt may stand in the logs of its nodes.
const PAUSE_AFTER_TROUBLE: Duration = Duration::from_secs(5);
/// How long the cluster may take for one picture.
const PICTURE_MAX: Duration = Duration::from_secs(8);
/// How long a node may be silent when the others have answered: their part is to be on the page within 2 s.
const STRAGGLER_MAX: Duration = Duration::from_millis(700);
/// How long pictures are taken after somebody has asked for one.
const LINGER: Duration = Duration::from_secs(10);
/// Pages that are kept up to date for that time; the newest count.
const ASKED_MAX: usize = 32;

/// The newest picture, or why there is none; `None` after a round that has brought nothing for a page.
pub(crate) type News<'a> = Option<Result<&'a Picture, &'a str>>;

/// An open page.
pub(crate) struct Watcher {
    pub(crate) interest: Interest,
    /// Hears of each round, and says whether the page still listens.
    pub(crate) hear: Box<dyn Fn(News<'_>) -> bool + Send>,
}

/// One for a console. Its thread runs only while somebody looks.
pub(crate) struct Collector {
    entry: Entry,
    surroundings: Arc<dyn Surroundings>,
    state: Mutex<State>,
    /// A picture has been taken, or has failed.
    taken: Condvar,
    /// The console has changed something.
    changed: Condvar,
}

/// Has the next who looks start a thread anew where this one has failed.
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
    /// What single requests have asked for, and until when that counts.
    asked: Vec<(Interest, Deadline)>,
    /// The version of the node's metadata before the last whole look.
    metadata_version: Option<u64>,
    /// Whether the console has changed something since.
    has_changed: bool,
    is_running: bool,
    /// Whether the thread that runs has looked once, so that what is there is of now.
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

    /// The node that the console belongs to.
    pub(crate) fn node(&self) -> Option<i32> {
        self.entry.node
    }

    /// Another collector over the same cluster, which connects in another way.
    pub(crate) fn with_security(&self, security: Security) -> Arc<Self> {
        let bootstrap = Bootstrap { security: Arc::new(security), ..self.entry.bootstrap.clone() };
        Self::new(Entry { bootstrap, node: self.entry.node }, Arc::clone(&self.surroundings))
    }

    /// Has open pages show at once what the console has changed.
    pub(crate) fn note_change(&self) {
        self.state.lock().has_changed = true;
        self.changed.notify_one();
    }

    /// The newest picture. The first request waits for it.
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
            (None, None) => Err("The cluster has not answered yet.".to_owned()),
        }
    }

    /// Tells a watcher of the newest picture and of all that come.
    pub(crate) fn watch(self: &Arc<Self>, watcher: Watcher) {
        let picture = self.picture(Interest::Nodes);
        if (watcher.hear)(Some(picture.as_deref().map_err(String::as_str))) {
            let mut state = self.state.lock();
            state.watchers.push(watcher);
            self.run(&mut state);
        }
    }

    /// The cluster, for questions that no picture answers.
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

    /// That nobody answers, with what may help.
    fn silence(&self, error: &dyn std::fmt::Display) -> String {
        // Whoever runs a console apart has given it an address and how to log in there.
        let help = if self.entry.node.is_some() {
            " (where it asks for a certificate, CHRONIK_CONSOLE_CLIENT_CONFIG says how)"
        } else {
            ""
        };
        format!("The cluster does not answer: {error}{help}.")
    }

    /// Has the thread run, if it does not.
    fn run(self: &Arc<Self>, state: &mut State) {
        if state.is_running {
            return;
        }
        let collector = Arc::clone(self);
        let taking = move || collector.take_pictures();
        match std::thread::Builder::new().name("console".to_owned()).spawn(taking) {
            Ok(_) => (state.is_running, state.is_fresh) = (true, false),
            Err(error) => state.trouble = Some(format!("There is no thread for the console: {error}.")),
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
                // The connections and the picture go; the plots stay.
                *state = State { history: std::mem::take(&mut state.history), ..State::default() };
                return;
            }
        }
    }

    /// Tells the open pages of a round. Their frames are made without the lock, as those of large clusters take a moment.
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

    /// Asks what is due, puts it into the state, and says what that was.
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
            // The last picture stays, and says so.
            Err(trouble) => {
                if let Some(picture) = &mut state.picture {
                    Arc::make_mut(picture).trouble = Some(trouble.clone());
                }
                state.trouble = Some(trouble);
            }
        }
        Look::Whole
    }

    /// Brings the last picture up to date; `None` where a whole look is needed.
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
        // Copies grow, and a quorum recovers, without a change of the metadata.
        let is_at_rest = is_current && last.moves.is_empty() && last.overview.is_well;
        let look = ages.next_look(&last.snapshot, &interests, !is_at_rest);
        let progress = match &look {
            Look::Whole => return None,
            _ if !last.snapshot.has_same_nodes(&client, deadline) => return None,
            Look::Nodes => return Some(look),
            Look::Lists => Progress::of_all(&client, &last.snapshot, deadline).ok()?,
            Look::Selected(selection) => Progress::of(&client, &last.snapshot, selection, deadline).ok()?,
        };
        // A snapshot that no request holds is changed in place.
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
            // The next look connects anew.
            self.state.lock().client = None;
            self.silence(&error)
        })?;
        // The answer needs a controller. Brokers before Kafka 2.4 do not know the question.
        let is_told = snapshot.operations.may_describe() && !snapshot.is_leaderless;
        let ask =
            || list_moves(&client, &snapshot.layout, &snapshot.disks, deadline.at_most(STRAGGLER_MAX)).ok();
        let moves = is_told.then(ask).flatten().unwrap_or_default();
        Ok((snapshot, moves))
    }

    /// Makes the picture of a snapshot.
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
