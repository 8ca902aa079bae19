//! The thread that hashes passwords, which takes milliseconds each time.

use std::io;
use std::sync::mpsc::sync_channel;

use super::{OnPanic, Worker};

/// Log-ins that wait for it. More are refused, and come again: a second's worth.
const WAITING_MAX: usize = 512;

/// Starts the thread, and gives the way to it.
pub(crate) fn start_passwords(on_panic: OnPanic) -> io::Result<(chronik_broker::Worker, Worker)> {
    let (sender, waiting) = sync_channel::<Option<Box<dyn FnOnce() + Send>>>(WAITING_MAX);
    let ending = sender.clone();
    let body = move || {
        while let Ok(Some(work)) = waiting.recv() {
            work();
        }
        Ok(())
    };
    let stop = move || {
        // It is gone already where nobody hears this.
        drop(ending.send(None));
    };
    let worker = Worker::run("passwords", body, stop, on_panic)?;
    Ok((Box::new(move |work| sender.try_send(Some(work)).is_ok()), worker))
}
