//! A client that is written as an `async fn`. It waits for one response or one pause at a time.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, Waker};

use bytes::Bytes;
use chronik_protocol::messages::Message;

use super::{Context, REQUEST_TIMEOUT_MS};
use crate::cluster::direct::decode;
use crate::cluster::network::Response;

type Step = Box<dyn FnOnce(&mut Context<'_>)>;

/// A script's access to the world.
#[derive(Default)]
pub(in crate::cluster) struct Port {
    now_ms: Cell<u64>,
    token: Cell<u64>,
    steps: RefCell<Vec<Step>>,
    response: Cell<Option<Bytes>>,
}

impl Port {
    pub(in crate::cluster) fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    /// Runs `step` before the script's next wait.
    pub(in crate::cluster) fn then(&self, step: impl FnOnce(&mut Context<'_>) + 'static) {
        self.steps.borrow_mut().push(Box::new(step));
    }

    pub(in crate::cluster) fn trace(&self, text: String) {
        self.then(move |context| context.trace.record(format_args!("{} {text}", context.now_ms)));
    }

    pub(in crate::cluster) async fn sleep(&self, pause_ms: u64) {
        self.then(move |context| context.wake_in(pause_ms));
        suspend().await;
    }

    /// Sends a request to a node, or else to a random one. Returns `None` if no response arrives.
    pub(in crate::cluster) async fn call<R: Message>(
        &self,
        node: Option<usize>,
        version: i16,
        request: impl Message + 'static,
    ) -> Option<R> {
        self.call_with_timeout(node, version, request, REQUEST_TIMEOUT_MS).await
    }

    pub(in crate::cluster) async fn call_with_timeout<R: Message>(
        &self,
        node: Option<usize>,
        version: i16,
        request: impl Message + 'static,
        timeout_ms: u64,
    ) -> Option<R> {
        let token = self.token.replace(self.token.get() + 1);
        self.then(move |context| {
            let node = node.unwrap_or_else(|| context.any_node());
            context.call_with_timeout(node, version, &request, token, timeout_ms);
        });
        suspend().await;
        decode(&self.response.take()?, version)
    }
}

async fn suspend() {
    let mut is_resumed = false;
    poll_fn(|_| if std::mem::replace(&mut is_resumed, true) { Poll::Ready(()) } else { Poll::Pending }).await;
}

pub(in crate::cluster) struct Script {
    port: Rc<Port>,
    task: Pin<Box<dyn Future<Output = ()>>>,
}

impl Script {
    pub(in crate::cluster) fn new<F: Future<Output = ()> + 'static>(run: impl FnOnce(Rc<Port>) -> F) -> Self {
        let port = Rc::<Port>::default();
        Self { task: Box::pin(run(Rc::clone(&port))), port }
    }

    /// Continues after a pause, or after a request with its response.
    pub(super) fn resume(&mut self, context: &mut Context<'_>, received: Option<&Response>) {
        self.port.now_ms.set(context.now_ms);
        self.port.response.set(received.map(|response| response.frame.clone()));
        // A script that has ended waits for nothing, so it is never resumed.
        let (Poll::Ready(()) | Poll::Pending) =
            self.task.as_mut().poll(&mut task::Context::from_waker(Waker::noop()));
        for step in self.port.steps.take() {
            step(context);
        }
    }
}
