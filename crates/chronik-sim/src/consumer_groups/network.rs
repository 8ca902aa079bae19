//! Carries requests and responses, and delays, repeats and loses them.

use chronik_coordinator::{RequestId, Response};

use super::clients::Outcome;
use super::request::{Body, Request};
use super::summary;
use super::world::World;

/// A delayed message.
pub(super) enum Message {
    Request(Request),
    Response(Request, Box<Response>),
}

impl World {
    /// Sends a client's request. If `is_awaited`, the client sends no other membership request until the response.
    pub(super) fn send(
        &mut self,
        client: usize,
        (api_version, body): (i16, Body),
        is_awaited: bool,
    ) -> Result<(), String> {
        let id = self.harness.next_request_id();
        if is_awaited {
            self.clients[client].awaited = Some(id);
        }
        let is_commit = matches!(body, Body::Commit(_));
        let request = Request { id, position: id.0, client, sent_at: self.now(), api_version, body };
        // Late commits are the ones whose epoch matters.
        if is_commit && self.harness.injects_fault(40) {
            self.delayed.push(Message::Request(request));
            return Ok(());
        }
        self.transmit(Message::Request(request))
    }

    /// Delivers, delays or loses a message.
    pub(super) fn transmit(&mut self, message: Message) -> Result<(), String> {
        if self.harness.injects_fault(self.plan.delay_percent) {
            self.delayed.push(message);
        } else if self.harness.injects_fault(self.plan.delay_percent / 3) {
            let (Message::Request(request) | Message::Response(request, _)) = message;
            self.break_connection(request.client, request.id);
        } else {
            return self.deliver(message);
        }
        Ok(())
    }

    /// Delivers one of the delayed messages.
    pub(super) fn deliver_delayed(&mut self) -> Result<(), String> {
        if self.delayed.is_empty() {
            return Ok(());
        }
        let message = self.delayed.swap_remove(self.harness.rng.index(self.delayed.len()));
        self.deliver(message)
    }

    /// Loses the requests that are on their way to a coordinator that has been replaced.
    pub(super) fn lose_delayed_requests(&mut self) {
        for message in std::mem::take(&mut self.delayed) {
            match message {
                Message::Request(request) => self.break_connection(request.client, request.id),
                Message::Response(..) => self.delayed.push(message),
            }
        }
    }

    /// Disconnects the client if it waits for this request.
    pub(super) fn break_connection(&mut self, client: usize, id: RequestId) {
        if self.clients[client].awaited == Some(id) {
            self.harness.trace.record(format_args!("client {client} gives up on request {}", id.0));
            self.clients[client].disconnect();
        }
    }

    fn deliver(&mut self, message: Message) -> Result<(), String> {
        match message {
            Message::Request(request) => self.deliver_request(request),
            Message::Response(request, response) => self.deliver_response(&request, &response),
        }
    }

    fn deliver_request(&mut self, request: Request) -> Result<(), String> {
        if matches!(request.body, Body::Commit(_)) {
            return self.handle(request);
        }
        let client = &mut self.clients[request.client];
        if request.position <= client.last_arrived {
            if !self.plan.reorders {
                return Ok(());
            }
            self.harness.trace.record(format_args!("request {} is outdated", request.id.0));
            client.on_outdated_request(&request.body);
        }
        client.last_arrived = client.last_arrived.max(request.position);
        if self.plan.reorders && self.harness.injects_fault(4) {
            self.delayed
                .push(Message::Request(Request { id: self.harness.next_request_id(), ..request.clone() }));
        }
        self.handle(request)
    }

    fn deliver_response(&mut self, request: &Request, response: &Response) -> Result<(), String> {
        let (index, id) = (request.client, request.id.0);
        let client = &mut self.clients[index];
        if client.awaited != Some(request.id) {
            return Ok(());
        }
        match client.on_response(request, response) {
            Outcome::Continue => {}
            Outcome::Exit => client.exit(),
            Outcome::Unexpected => {
                return Err(format!(
                    "RESPONSES: {} got {}",
                    summary::request(request),
                    summary::response(response)
                ));
            }
        }
        let owned = summary::owned(&self.clients[index]);
        self.harness.trace.record(format_args!("client {index} receives response {id}, and owns {owned}"));
        self.check_single_owner(index)
    }
}
