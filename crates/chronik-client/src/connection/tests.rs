use std::net::TcpListener;

use chronik_protocol::messages::api_versions_response::ApiVersion;
use chronik_protocol::messages::{SaslAuthenticateRequest, SaslAuthenticateResponse};

use super::*;

#[test]
fn correlation_ids_wrap_on_an_open_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = Address { host: "127.0.0.1".to_owned(), port: listener.local_addr().unwrap().port() };
    let broker = std::thread::spawn(move || {
        let (mut stream, mut length, mut ids) = (listener.accept().unwrap().0, [0; 4], Vec::new());
        while stream.read_exact(&mut length).is_ok() {
            let mut request = vec![0; u32::from_be_bytes(length) as usize];
            stream.read_exact(&mut request).unwrap();
            // The correlation id follows the API key and the version.
            let id = i32::from_be_bytes(request[4..8].try_into().unwrap());
            let version = ApiVersionsRequest::VERSION_MAX;
            stream
                .write_all(&frame::encode_response(id, &ApiVersionsResponse::default(), version).unwrap())
                .unwrap();
            ids.push(id);
        }
        ids
    });
    let deadline = Deadline::after(Duration::from_mins(1));
    let mut connection = Connection::open(&address, &Security::default(), deadline).unwrap();
    connection.correlation_ids.last = i32::MAX - 1;
    for _ in 0..2 {
        connection.negotiate(deadline).unwrap();
    }
    drop(connection);
    assert_eq!(broker.join().unwrap(), [1, i32::MAX, i32::MIN]);
}

/// Returns the correlation id of the next request.
fn read_request(stream: &mut std::net::TcpStream) -> i32 {
    let mut length = [0; 4];
    stream.read_exact(&mut length).unwrap();
    let mut request = vec![0; u32::from_be_bytes(length) as usize];
    stream.read_exact(&mut request).unwrap();
    i32::from_be_bytes(request[4..8].try_into().unwrap())
}

#[test]
fn a_pipeline_sends_large_requests_before_any_response_and_assembles_the_responses() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = Address { host: "127.0.0.1".to_owned(), port: listener.local_addr().unwrap().port() };
    std::thread::spawn(move || {
        let mut stream = listener.accept().unwrap().0;
        let api = ApiVersion { api_key: SaslAuthenticateRequest::API_KEY, min_version: 0, max_version: 0 };
        let versions = ApiVersionsResponse { api_keys: vec![api], ..ApiVersionsResponse::default() };
        let id = read_request(&mut stream);
        stream
            .write_all(&frame::encode_response(id, &versions, ApiVersionsRequest::VERSION_MAX).unwrap())
            .unwrap();
        for (id, error_code) in [1, 2, 3].map(|code| (read_request(&mut stream), code)) {
            let response = SaslAuthenticateResponse { error_code, ..SaslAuthenticateResponse::default() };
            for byte in frame::encode_response(id, &response, 0).unwrap() {
                stream.write_all(&[byte]).unwrap();
            }
        }
        stream.write_all(&(-1_i32).to_be_bytes()).unwrap();
    });
    let deadline = Deadline::after(Duration::from_mins(1));
    let mut pipeline =
        Pipeline::new(Connection::open(&address, &Security::default(), deadline).unwrap()).unwrap();
    for _ in 0..3 {
        // No socket buffer holds this much.
        pipeline.push(SaslAuthenticateRequest { auth_bytes: vec![0; 16 * 1024 * 1024].into() }).unwrap();
    }
    let mut codes = Vec::new();
    let error = loop {
        match pipeline.flush().and_then(|()| pipeline.receive()) {
            Ok(Some(response)) => codes.push(response.error_code),
            Ok(None) => assert!(deadline.pause(Duration::from_millis(1))),
            Err(error) => break error,
        }
    };
    assert_eq!(codes, [1, 2, 3]);
    assert!(matches!(error, ClientError::Length { length: -1, .. }), "{error}");
}
