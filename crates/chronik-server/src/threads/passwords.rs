//! The thread that hashes passwords, which takes milliseconds each time.

use std::io;
use std::sync::mpsc::channel;

use super::{OnPanic, Worker};

/// Starts the thread. Returns the function that submits work to it, and its handle. The broker bounds the queued work.
pub(crate) fn start_passwords(on_panic: OnPanic) -> io::Result<(chronik_broker::Pool, Worker)> {
    let (sender, waiting) = channel::<Option<Box<dyn FnOnce() + Send>>>();
    let ending = sender.clone();
    let body = move || {
        while let Ok(Some(work)) = waiting.recv() {
            work();
        }
        Ok(())
    };
    let stop = move || {
        // Sending fails only if the thread has already ended.
        drop(ending.send(None));
    };
    let worker = Worker::run("passwords", body, stop, on_panic)?;
    Ok((Box::new(move |work| sender.send(Some(work)).is_ok()), worker))
}
