//! Tests the client against mock brokers, including old and misbehaving ones.
#![expect(clippy::unwrap_used, reason = "a failure in a helper should fail the test")]

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use chronik_client::{Address, Bootstrap, Client, ClientError, Connection, Deadline, Security};
use chronik_protocol::api::ApiKey;
use chronik_protocol::frame::{RequestHeader, encode_response};
use chronik_protocol::messages::api_versions_response::ApiVersion;
use chronik_protocol::messages::metadata_response::MetadataResponseBroker;
use chronik_protocol::messages::{
    ApiVersionsResponse, ListOffsetsRequest, ListOffsetsResponse, MetadataResponse,
};
use chronik_protocol::wire::Reader;

const LIMIT: Duration = Duration::from_secs(10);

/// Starts a broker that responds to each request with the result of `respond`. `None` closes the connection.
fn broker(respond: impl Fn(&RequestHeader, u16) -> Option<Bytes> + Send + Clone + 'static) -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        for stream in listener.incoming().map_while(Result::ok) {
            let respond = respond.clone();
            thread::spawn(move || serve(stream, port, &respond));
        }
    });
    Address { host: "127.0.0.1".to_owned(), port }
}

fn serve(mut stream: TcpStream, port: u16, respond: &impl Fn(&RequestHeader, u16) -> Option<Bytes>) {
    let mut length = [0; 4];
    while stream.read_exact(&mut length).is_ok() {
        let mut frame = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut frame).unwrap();
        let frame = Bytes::from(frame);
        let header = RequestHeader::decode(&mut Reader::new(&frame)).unwrap();
        let Some(response) = respond(&header, port) else { return };
        stream.write_all(&response).unwrap();
    }
}

/// A broker from before KIP-511. It does not support `ApiVersions` version 3, and supports few other APIs.
fn old_broker(header: &RequestHeader, port: u16) -> Option<Bytes> {
    let id = header.correlation_id;
    match (header.api_key, header.api_version) {
        (ApiKey::ApiVersions, 3..) => {
            let unsupported = ApiVersionsResponse { error_code: 35, ..ApiVersionsResponse::default() };
            encode_response(id, &unsupported, 0).ok()
        }
        (ApiKey::ApiVersions, version) => {
            let offered = [(18, 0, 2), (3, 0, 7), (2, 0, 4)];
            let api_keys = offered.map(|(api_key, min_version, max_version)| ApiVersion {
                api_key,
                min_version,
                max_version,
            });
            let response =
                ApiVersionsResponse { api_keys: api_keys.into(), ..ApiVersionsResponse::default() };
            encode_response(id, &response, version).ok()
        }
        (ApiKey::Metadata, 7) => {
            let host = "127.0.0.1".to_owned();
            let broker = MetadataResponseBroker { node_id: 5, host, port: port.into(), rack: None };
            let response = MetadataResponse { brokers: vec![broker], ..MetadataResponse::default() };
            encode_response(id, &response, 7).ok()
        }
        _ => None,
    }
}

#[test]
fn versions_are_negotiated_with_an_old_broker() {
    let bootstrap = Bootstrap {
        addresses: vec![broker(old_broker)],
        origin: "the test".to_owned(),
        security: Arc::default(),
    };
    let deadline = Deadline::after(LIMIT);
    let client = Client::connect(&bootstrap, deadline).unwrap();
    assert_eq!(client.nodes().iter().map(|node| node.id).collect::<Vec<_>>(), [5]);
    assert_eq!(client.version_at::<ListOffsetsRequest>(5, deadline).unwrap(), Some(4));
    let unknown = client.coordinator("billing", deadline).unwrap_err();
    assert!(
        matches!(unknown, ClientError::Unsupported { api_key: ApiKey::FindCoordinator, .. }),
        "{unknown}"
    );
}

#[test]
fn one_reachable_bootstrap_address_is_enough() {
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
    let dead = Address { host: "127.0.0.1".to_owned(), port: closed };
    let alive = broker(old_broker);
    let bootstrap = Bootstrap {
        addresses: vec![dead, alive.clone()],
        origin: "the test".to_owned(),
        security: Arc::default(),
    };
    let client = Client::connect(&bootstrap, Deadline::after(LIMIT)).unwrap();
    assert_eq!(*client.entry(), alive);
}

#[test]
fn nodes_are_queried_concurrently() {
    // Each request gets its response only after the other request has arrived.
    let both = Arc::new(std::sync::Barrier::new(2));
    let address = broker(move |header, port| {
        if header.api_key == ApiKey::ListOffsets {
            both.wait();
            return encode_response(header.correlation_id, &ListOffsetsResponse::default(), 4).ok();
        }
        if header.api_key != ApiKey::Metadata {
            return old_broker(header, port);
        }
        let node = |node_id| MetadataResponseBroker {
            node_id,
            host: "127.0.0.1".to_owned(),
            port: port.into(),
            rack: None,
        };
        let response = MetadataResponse { brokers: vec![node(1), node(2)], ..MetadataResponse::default() };
        encode_response(header.correlation_id, &response, 7).ok()
    });
    let bootstrap =
        Bootstrap { addresses: vec![address], origin: "the test".to_owned(), security: Arc::default() };
    let deadline = Deadline::after(LIMIT * 3).with_stragglers(LIMIT * 3);
    let client = Client::connect(&bootstrap, deadline).unwrap();
    let responses = client.each([1, 2].map(|node| (node, ListOffsetsRequest::default())).into(), deadline);
    assert!(responses.values().all(Result::is_ok), "{responses:?}");
}

#[test]
fn corrupt_responses_do_not_panic() {
    let deadline = Deadline::after(LIMIT);
    let valid = old_broker(
        &RequestHeader { api_key: ApiKey::ApiVersions, api_version: 2, correlation_id: 1, client_id: None },
        0,
    );
    let valid = valid.unwrap();
    // Corrupt each byte of a valid response, and truncate the response at each position.
    for index in 0..valid.len() {
        for change in [0x01, 0x80, 0xff] {
            let mut bytes = valid.to_vec();
            bytes[index] ^= change;
            let bytes = Bytes::from(bytes);
            // If the length now exceeds the data, the client sees the connection close.
            let address = serve_once(bytes);
            drop(Connection::open(&address, &Security::default(), deadline));
        }
        Connection::open(&serve_once(valid.slice(..index)), &Security::default(), deadline).unwrap_err();
    }
}

/// Sends these bytes on the first connection, then closes it.
fn serve_once(bytes: Bytes) -> Address {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let mut length_prefix = [0; 4];
        stream.read_exact(&mut length_prefix).unwrap();
        stream.write_all(&bytes).unwrap();
    });
    Address { host: "127.0.0.1".to_owned(), port }
}
