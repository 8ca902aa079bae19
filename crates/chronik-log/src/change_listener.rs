//! Reports the changes to a log that a reader cannot infer from appends.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::Log;

/// The listeners of all open logs, by [`Log::id`]. They are called and dropped without the lock.
#[derive(Default)]
pub(crate) struct ChangeListeners(RwLock<BTreeMap<u64, Arc<dyn Fn() + Send + Sync>>>);

impl ChangeListeners {
    pub(crate) fn notify_all(&self) {
        let listeners: Vec<_> = self.0.read().values().cloned().collect();
        for listener in listeners {
            listener();
        }
    }
}

impl Log {
    /// Sets the callback that runs after the log start offset has changed, the log has lost files or was closed, or any
    /// directory went offline. It replaces an earlier one, and may run with the log's locks held. If the log is already
    /// unusable, it runs at once.
    pub fn set_change_listener(&self, listener: Box<dyn Fn() + Send + Sync>) {
        let earlier = self.dir.shared.change_listeners.0.write().insert(self.id, listener.into());
        drop(earlier);
        if self.check_usable().is_err() {
            self.notify_last_change();
        }
    }

    pub(crate) fn notify_change(&self) {
        let listener = self.dir.shared.change_listeners.0.read().get(&self.id).cloned();
        if let Some(listener) = listener {
            listener();
        }
    }

    /// Calls the listener and removes it.
    pub(crate) fn notify_last_change(&self) {
        let listener = self.dir.shared.change_listeners.0.write().remove(&self.id);
        if let Some(listener) = listener {
            listener();
        }
    }
}
