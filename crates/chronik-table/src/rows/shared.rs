//! The columns of one commit, which the converters of several threads change together.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use chronik_schema::Members;
use parking_lot::Mutex;

use super::evolution::{Mapping, Origin, evolve};
use super::presence::{Moment, Presences, Roll};
use crate::{Columns, Value};

struct Shared {
    state: Mutex<State>,
    /// Counts the changes that outdate mappings. It changes only with the lock.
    version: AtomicU64,
}

struct State {
    columns: Columns,
    presences: Presences,
    is_blocked: bool,
}

/// One converter's copy of the columns. It may lag: its rows then go to a file of an earlier schema.
#[derive(Clone)]
pub(super) struct View {
    shared: Arc<Shared>,
    pub(super) version: u64,
    pub(super) columns: Columns,
    /// Whether a [`Rewrite`](super::Rewrite) has to replace a column first.
    pub(super) is_blocked: bool,
}

impl View {
    pub(super) fn new(columns: Columns, presences: Presences) -> Self {
        let state = Mutex::new(State { columns: columns.clone(), presences, is_blocked: false });
        Self { shared: Arc::new(Shared { state, version: 0.into() }), version: 0, columns, is_blocked: false }
    }

    /// Takes over the changes of other converters.
    pub(super) fn refresh(&mut self) {
        if self.version != self.shared.version.load(Ordering::Relaxed) {
            let shared = Arc::clone(&self.shared);
            self.copy(&shared.state.lock());
        }
    }

    fn copy(&mut self, state: &State) {
        self.version = self.shared.version.load(Ordering::Relaxed);
        (self.columns, self.is_blocked) = (state.columns.clone(), state.is_blocked);
    }

    /// Changes the columns so that they hold a record's values. The result is valid for this view's version.
    pub(super) fn map(
        &mut self,
        origin: Origin,
        members: &Members,
        values: &[Value<'_>],
        needs_extra: bool,
    ) -> Result<Mapping, String> {
        let shared = Arc::clone(&self.shared);
        let state = &mut *shared.state.lock();
        let mapping = if state.is_blocked {
            Err("a column is being replaced".to_owned())
        } else {
            evolve(&state.columns, &state.presences, origin, (members, values), needs_extra).map(|evolved| {
                shared.version.fetch_add(evolved.outdates_mappings.into(), Ordering::Relaxed);
                (state.columns, state.is_blocked) = (evolved.columns, evolved.is_blocked);
                evolved.mapping
            })
        };
        self.copy(state);
        mapping
    }

    pub(super) fn note(&self, roll: &Roll, moment: Moment, has_extra: bool) {
        if !roll.present.is_empty() {
            self.shared.state.lock().presences.note(roll, moment, has_extra);
        }
    }

    /// The result of all converters.
    pub(super) fn latest(&self) -> (Columns, Presences) {
        let state = self.shared.state.lock();
        (state.columns.clone(), state.presences.clone())
    }
}
