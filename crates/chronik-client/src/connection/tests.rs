use std::net::TcpListener;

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
