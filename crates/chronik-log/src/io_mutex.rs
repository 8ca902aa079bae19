//! Locks that are held during disk IO. Waiting for one may take as long as waiting for the disk, so the process can
//! treat both alike (ADR 84).

use std::ops::Deref;
use std::sync::OnceLock;

use parking_lot::{Mutex, MutexGuard};

/// Makes a call that may block.
pub type LockWaiter = fn(&mut dyn FnMut());

static WAITER: OnceLock<LockWaiter> = OnceLock::new();

/// Sets how all threads of the process wait for such a lock. Only the first call has an effect.
pub fn set_lock_waiter(waiter: LockWaiter) {
    WAITER.get_or_init(|| waiter);
}

/// Calls `lock`, which waits for a thread that may be doing disk IO.
pub fn wait_for_lock<G>(lock: impl Fn() -> G) -> G {
    let mut guard = None;
    if let Some(waiter) = WAITER.get() {
        waiter(&mut || guard = Some(lock()));
    }
    guard.unwrap_or_else(lock)
}

/// A mutex that is held during disk IO, and that network or replica threads take.
#[derive(Debug, Default)]
pub struct IoMutex<T>(Mutex<T>);

impl<T> IoMutex<T> {
    /// Creates an unlocked mutex.
    pub const fn new(value: T) -> Self {
        Self(Mutex::new(value))
    }

    /// Takes the lock.
    pub fn lock(&self) -> MutexGuard<'_, T> {
        self.0.try_lock().unwrap_or_else(|| wait_for_lock(|| self.0.lock()))
    }
}

impl<T> Deref for IoMutex<T> {
    type Target = Mutex<T>;

    fn deref(&self) -> &Mutex<T> {
        &self.0
    }
}
