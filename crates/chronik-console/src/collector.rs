//! Takes pictures of the cluster while somebody looks.

use std::sync::Arc;
use std::time::Duration;

use chronik_admin::{Move, Overview, Snapshot, list_moves};
use chronik_client::{Client, Deadline};
use parking_lot::{Condvar, Mutex};

use crate::history::History;
use crate::picture::Picture;
use crate::{Entry, Surroundings};

/// Between two pictures of a small cluster.
const PAUSE: Duration = Duration::from_secs(2);
/// The same where the cluster has not answered: each attempt may stand in the logs of its nodes.
const PAUSE_AFTER_TROUBLE: Duration = Duration::from_secs(5);
/// What each partition adds to that: with 10,000 of them there are 7 s.
const PAUSE_PER_PARTITION: Duration = Duration::from_micros(500);
/// How long the cluster may take for one picture.
const PICTURE_MAX: Duration = Duration::from_secs(8);
/// How long a node may be silent when the others have answered: their part is to be on the page within 2 s.
const STRAGGLER_MAX: Duration = Duration::from_millis(700);
/// How long pictures are taken after somebody has asked for one.
const LINGER: Duration = Duration::from_secs(10);

/// Requests for records that are answered at once: each may hold some 50 MB.
const READERS_MAX: usize = 4;

/// Hears of each picture, or why there is none, and says whether it still listens.
type Watcher = Box<dyn Fn(Result<&Picture, &str>) -> bool + Send>;

/// One for a console. Its thread runs only while somebody looks.
pub(crate) struct Collector {
    entry: Entry,
    surroundings: Arc<dyn Surroundings>,
    state: Mutex<State>,
    /// A picture has been taken, or has failed.
    taken: Condvar,
    reader_count: Mutex<usize>,
    /// Somebody has read his records.
    read: Condvar,
}

/// The right to read records, until it is dropped.
pub(crate) struct Reading<'a>(&'a Collector);

impl Drop for Reading<'_> {
    fn drop(&mut self) {
        *self.0.reader_count.lock() -= 1;
        self.0.read.notify_one();
    }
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
    wanted_until: Option<Deadline>,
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
            reader_count: Mutex::new(0),
            read: Condvar::new(),
        })
    }

    pub(crate) fn surroundings(&self) -> &dyn Surroundings {
        &*self.surroundings
    }

    /// Waits until records may be read; `None` where others take too long.
    pub(crate) fn read(&self) -> Option<Reading<'_>> {
        let mut count = self.reader_count.lock();
        self.read.wait_while_for(&mut count, |count| *count >= READERS_MAX, PICTURE_MAX);
        (*count < READERS_MAX).then(|| {
            *count += 1;
            Reading(self)
        })
    }

    /// The newest picture. Whoever comes first waits for it.
    pub(crate) fn picture(self: &Arc<Self>) -> Result<Arc<Picture>, String> {
        let mut state = self.state.lock();
        state.wanted_until = Some(Deadline::after(LINGER));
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
        let picture = self.picture();
        if watcher(picture.as_deref().map_err(String::as_str)) {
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
            " (where it asks for TLS or a log-in, CHRONIK_CONSOLE_CLIENT_CONFIG says how)"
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
        loop {
            let looked = self.look();
            let partition_count = looked.as_ref().map_or(0, |(snapshot, _)| snapshot.ends.len());
            let (picture, trouble, watchers) = {
                let mut state = self.state.lock();
                self.note(&mut state, looked);
                (state.picture.clone(), state.trouble.clone(), std::mem::take(&mut state.watchers))
            };
            self.taken.notify_all();
            // Their frames are made without the lock, as those of large clusters take a moment.
            let hears = |watcher: &Watcher| match &picture {
                Some(picture) => watcher(Ok(picture)),
                None => watcher(Err(trouble.as_deref().unwrap_or_default())),
            };
            let listening: Vec<Watcher> = watchers.into_iter().filter(hears).collect();
            self.state.lock().watchers.extend(listening);

            let pause = if trouble.is_some() { PAUSE_AFTER_TROUBLE } else { PAUSE };
            let pause = pause + PAUSE_PER_PARTITION * u32::try_from(partition_count).unwrap_or(u32::MAX);
            Deadline::after(Duration::MAX).pause(pause);
            let mut state = self.state.lock();
            let is_wanted = state.wanted_until.is_some_and(|until| until.remaining().is_some());
            if state.watchers.is_empty() && !is_wanted {
                (state.is_running, state.is_fresh) = (false, false);
                // Connections that nobody uses are of no use to the nodes either.
                state.client = None;
                return;
            }
        }
    }

    fn look(&self) -> Result<(Snapshot, Vec<Move>), String> {
        let deadline = Deadline::after(PICTURE_MAX).with_stragglers(STRAGGLER_MAX);
        let known = self.state.lock().client.clone();
        let client = known.map_or_else(|| self.connect(deadline), Ok)?;
        let snapshot = Snapshot::take(&client, deadline).map_err(|error| {
            // The next look connects anew.
            self.state.lock().client = None;
            self.silence(&error)
        })?;
        // Brokers before Kafka 2.4 do not know the question.
        let moves = list_moves(&client, &snapshot.layout, &snapshot.disks, deadline).unwrap_or_default();
        Ok((snapshot, moves))
    }

    /// Puts a look into the state. Where it has failed, the last picture stays, and says so.
    fn note(&self, state: &mut State, looked: Result<(Snapshot, Vec<Move>), String>) {
        state.is_fresh = true;
        let (snapshot, moves) = match looked {
            Ok(looked) => looked,
            Err(trouble) => {
                if let Some(picture) = &mut state.picture {
                    Arc::make_mut(picture).trouble = Some(trouble.clone());
                }
                state.trouble = Some(trouble);
                return;
            }
        };
        let at = self.surroundings.now();
        let rates = state.history.add(at.get(), &snapshot, self.surroundings.produce_p99_ms());
        state.trouble = None;
        state.picture = Some(Arc::new(Picture {
            at,
            trouble: None,
            node: self.entry.node,
            overview: Arc::new(Overview::of(&snapshot)),
            snapshot: Arc::new(snapshot),
            moves: Arc::new(moves),
            rates: Arc::new(rates),
            plots: Arc::new(state.history.plots()),
        }));
    }
}
