//! Tests the client against a mock source on the loopback interface.

use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::thread;

use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{RequestHeader, encode_request, encode_response};
use chronik_protocol::messages::api_versions_response::ApiVersion;
use chronik_protocol::messages::{
    ApiVersionsResponse, MetadataRequest, SaslAuthenticateResponse, SaslHandshakeResponse,
};
use chronik_protocol::wire::Reader;

use super::*;

const PATIENCE: Duration = Duration::from_mins(1);
/// No limit is reached unless a test lowers it.
const PATIENT: Limits =
    Limits { connect: PATIENCE, stall: PATIENCE, idle: Duration::from_hours(1), ..LIMITS };

/// What the source does with a request. The request's client id selects it.
const ANSWER: &str = "answer";
const ANSWER_AND_CLOSE: &str = "close";
const IGNORE: &str = "ignore";
const ANSWER_LARGE: &str = "large";
const ANNOUNCE_TOO_MUCH: &str = "too much";
const ANSWER_ANOTHER: &str = "another";
const LARGE_BYTES: usize = 41 * 1024 * 1024;

#[derive(Debug, PartialEq, Eq)]
enum Event {
    Connected,
    Authenticated,
    Ignored,
    Closed,
}

struct Source {
    address: (String, u16),
    events: Receiver<Event>,
}

impl Source {
    fn start(authentication: SaslAuthenticateResponse) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = ("127.0.0.1".to_owned(), listener.local_addr().unwrap().port());
        let (sender, events) = mpsc::channel();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (sender, authentication) = (sender.clone(), authentication.clone());
                thread::spawn(move || {
                    let report = |event| sender.send(event).is_ok();
                    report(Event::Connected);
                    serve(stream, &authentication, &report);
                    report(Event::Closed);
                });
            }
        });
        Self { address, events }
    }

    fn plain() -> Self {
        Self::start(SaslAuthenticateResponse::default())
    }

    fn await_event(&self, expected: &Event) {
        while self.events.recv_timeout(PATIENCE).unwrap() != *expected {}
    }

    fn send(
        &self,
        client: &dyn SourceClient,
        channel: SourceChannel,
        behavior: &str,
    ) -> Receiver<Result<Bytes, String>> {
        let frame = encode_request(0, Some(behavior), &MetadataRequest::default(), 4).unwrap();
        let (sender, result) = mpsc::channel();
        client.call(&self.address, channel, frame, Box::new(move |response| drop(sender.send(response))));
        result
    }

    fn ask(
        &self,
        client: &dyn SourceClient,
        channel: SourceChannel,
        behavior: &str,
    ) -> Result<Bytes, String> {
        self.send(client, channel, behavior).recv_timeout(PATIENCE).unwrap()
    }
}

/// Behaves like Kafka 2.1, which supports neither version 3 of ApiVersions nor flexible versions.
fn serve(mut stream: TcpStream, authentication: &SaslAuthenticateResponse, report: &dyn Fn(Event) -> bool) {
    let (mut length, mut ids) = ([0; 4], BTreeSet::new());
    while stream.read_exact(&mut length).is_ok() {
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame).unwrap();
        let header = RequestHeader::decode(&mut Reader::new(&Bytes::from(frame))).unwrap();
        let (id, version) = (header.correlation_id, header.api_version);
        // A proxy that matches responses by id cannot accept one twice.
        assert!(ids.insert(id));
        let behavior = header.client_id.as_deref().unwrap_or_default();
        let raw = |id: i32, announced: usize, sent: usize| {
            let length = u32::try_from(4 + announced).unwrap().to_be_bytes();
            Bytes::from([length.as_slice(), id.to_be_bytes().as_slice(), vec![7; sent].as_slice()].concat())
        };
        let response = match (header.api_key, behavior) {
            (ApiKey::ApiVersions, _) => {
                let api_keys = [17, 36].map(|api_key| ApiVersion { api_key, min_version: 0, max_version: 1 });
                let error_code = if version > 2 { 35 } else { 0 };
                let response =
                    ApiVersionsResponse { error_code, api_keys: api_keys.into(), ..Default::default() };
                encode_response(id, &response, 0).unwrap()
            }
            (ApiKey::SaslHandshake, _) => {
                encode_response(id, &SaslHandshakeResponse::default(), version).unwrap()
            }
            (ApiKey::SaslAuthenticate, _) => {
                report(Event::Authenticated);
                encode_response(id, authentication, version).unwrap()
            }
            (_, IGNORE) => {
                report(Event::Ignored);
                continue;
            }
            (_, ANSWER_LARGE) => raw(id, LARGE_BYTES, LARGE_BYTES),
            (_, ANNOUNCE_TOO_MUCH) => raw(id, 1 << 30, 0),
            (_, ANSWER_ANOTHER) => raw(id + 1, 3, 3),
            _ => raw(id, 3, 3),
        };
        stream.write_all(&response).unwrap();
        if behavior == ANSWER_AND_CLOSE {
            return;
        }
    }
}

fn client(limits: Limits) -> Arc<dyn SourceClient> {
    LinkConnector { limits, ..LinkConnector::new(None) }.open(&BTreeMap::new()).unwrap()
}

fn sasl_client() -> Arc<dyn SourceClient> {
    let settings = [
        ("security.protocol", "SASL_PLAINTEXT"),
        ("sasl.mechanism", "PLAIN"),
        ("sasl.username", "link"),
        ("sasl.password", "hunter2"),
    ];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.into()));
    LinkConnector { limits: PATIENT, ..LinkConnector::new(None) }.open(&settings.into()).unwrap()
}

#[test]
fn responses_of_any_size_arrive_in_a_buffer_of_their_own_on_one_connection() {
    let (source, client) = (Source::plain(), client(PATIENT));
    for (behavior, length) in [(ANSWER, 3), (ANSWER_LARGE, LARGE_BYTES)] {
        let response = source.ask(&*client, SourceChannel::Records, behavior).unwrap();
        assert!(response.is_unique() && response[4..] == vec![7; length]);
    }
    assert_eq!(source.events.try_iter().collect::<Vec<_>>(), [Event::Connected]);
    let error = source.ask(&*client, SourceChannel::Records, ANNOUNCE_TOO_MUCH).unwrap_err();
    assert!(error.contains("invalid length"), "{error}");
}

#[test]
fn pipelined_requests_have_distinct_ids_and_a_response_with_another_id_fails() {
    let (source, client) = (Source::plain(), client(PATIENT));
    let results = [ANSWER; 20].map(|behavior| source.send(&*client, SourceChannel::Offsets(0), behavior));
    for result in results {
        result.recv_timeout(PATIENCE).unwrap().unwrap();
    }
    assert_eq!(source.events.try_iter().collect::<Vec<_>>(), [Event::Connected]);
    let error = source.ask(&*client, SourceChannel::Records, ANSWER_ANOTHER).unwrap_err();
    assert!(error.contains("correlation id"), "{error}");
}

#[test]
fn only_the_records_channel_reports_a_connection_that_the_source_has_closed() {
    let (source, client) = (Source::plain(), client(PATIENT));
    for channel in [SourceChannel::Control, SourceChannel::Groups, SourceChannel::Records] {
        source.ask(&*client, channel, ANSWER_AND_CLOSE).unwrap();
        source.await_event(&Event::Closed);
        assert_eq!(source.ask(&*client, channel, ANSWER).is_err(), channel == SourceChannel::Records);
        source.ask(&*client, channel, ANSWER).unwrap();
    }
}

#[test]
fn idle_connections_are_closed_and_only_the_records_channel_reports_it() {
    let (source, client) = (Source::plain(), client(Limits { idle: Duration::from_millis(50), ..PATIENT }));
    for channel in [SourceChannel::Control, SourceChannel::Records] {
        source.ask(&*client, channel, ANSWER).unwrap();
        source.await_event(&Event::Closed);
        assert_eq!(source.ask(&*client, channel, ANSWER).is_err(), channel == SourceChannel::Records);
        if channel == SourceChannel::Records {
            source.ask(&*client, channel, ANSWER).unwrap();
        }
        source.await_event(&Event::Closed);
    }
}

#[test]
fn timeout_fails_the_requests_queued_behind_it() {
    let (source, client) = (Source::plain(), client(Limits { stall: Duration::from_secs(2), ..PATIENT }));
    let results = [IGNORE, ANSWER].map(|behavior| source.send(&*client, SourceChannel::Groups, behavior));
    for result in results {
        let error = result.recv_timeout(PATIENCE).unwrap().unwrap_err();
        assert!(error.contains("did not respond to Metadata"), "{error}");
    }
    source.ask(&*client, SourceChannel::Groups, ANSWER).unwrap();
}

#[test]
fn waiting_request_blocks_no_other_channel_and_ends_when_the_client_is_dropped() {
    let (source, client) = (Source::plain(), client(Limits { stall: Duration::from_hours(1), ..PATIENT }));
    let results = [IGNORE, ANSWER].map(|behavior| source.send(&*client, SourceChannel::Records, behavior));
    source.await_event(&Event::Ignored);
    source.ask(&*client, SourceChannel::Control, ANSWER).unwrap();
    drop(client);
    for result in results {
        result.recv_timeout(PATIENCE).unwrap().unwrap_err();
    }
    source.await_event(&Event::Closed);
    source.await_event(&Event::Closed);
}

#[test]
fn requests_beyond_the_limits_fail_at_once() {
    let (source, client) = (Source::plain(), client(Limits { threads: 1, queued: 1, ..PATIENT }));
    let _waiting = source.send(&*client, SourceChannel::Records, IGNORE);
    source.await_event(&Event::Ignored);
    let _queued = source.send(&*client, SourceChannel::Records, ANSWER);
    for (channel, expected) in
        [(SourceChannel::Records, "already waiting"), (SourceChannel::Control, "already have")]
    {
        let error = source.send(&*client, channel, ANSWER).try_recv().unwrap().unwrap_err();
        assert!(error.contains(expected), "{error}");
    }
}

#[test]
fn expired_session_is_renewed_on_the_same_connection() {
    let source = Source::start(SaslAuthenticateResponse { session_lifetime_ms: 1, ..Default::default() });
    let client = sasl_client();
    source.ask(&*client, SourceChannel::Records, ANSWER).unwrap();
    Deadline::after(PATIENCE).pause(Duration::from_millis(1));
    source.ask(&*client, SourceChannel::Records, ANSWER).unwrap();
    let events: Vec<Event> = source.events.try_iter().collect();
    assert_eq!(events, [Event::Connected, Event::Authenticated, Event::Authenticated]);
}

#[test]
fn rejection_is_one_line_without_the_password() {
    for (message, expected) in
        [("unknown\nuser", "unknown user"), ("hunter2 is wrong", "rejected the credentials")]
    {
        let error_message = Some(message.to_owned());
        let source =
            Source::start(SaslAuthenticateResponse { error_code: 58, error_message, ..Default::default() });
        let error = source.ask(&*sasl_client(), SourceChannel::Control, ANSWER).unwrap_err();
        assert!(error.contains(expected) && !error.contains("hunter2"), "{error}");
    }
}
