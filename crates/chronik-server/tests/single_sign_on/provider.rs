//! An identity provider on loopback, whose responses the test sets.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;

use aws_lc_rs::signature::{Ed25519KeyPair, KeyPair as _};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use parking_lot::Mutex;
use serde_json::{Value, json};

pub(super) const DISCOVERY: &str = "/.well-known/openid-configuration";

#[derive(Default)]
pub(super) struct Provider {
    pub(super) url: String,
    /// By path. One with an `error` has the status 400.
    pub(super) responses: Mutex<BTreeMap<&'static str, Value>>,
    /// The last request for each path.
    pub(super) requests: Mutex<BTreeMap<String, String>>,
    /// The connections of requests for which there is no response.
    pub(super) held: Mutex<Vec<TcpStream>>,
}

impl Provider {
    pub(super) fn start() -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let mut metadata = json!({ "issuer": format!("{url}/") });
        for name in ["authorization_endpoint", "token_endpoint", "userinfo_endpoint", "jwks_uri"] {
            metadata[name] = format!("{url}/{name}").into();
        }
        let provider = Arc::new(Self { url, ..Self::default() });
        provider.set(DISCOVERY, metadata);
        let serving = Arc::clone(&provider);
        std::thread::spawn(move || listener.incoming().flatten().for_each(|socket| serving.serve(socket)));
        provider
    }

    pub(super) fn set(&self, path: &'static str, response: Value) {
        self.responses.lock().insert(path, response);
    }

    /// Rotates the key, and grants an ID token with these claims for the next code.
    pub(super) fn issue(&self, claims: &Value) {
        let pair = Ed25519KeyPair::generate().unwrap();
        let signed =
            [&json!({ "alg": "EdDSA" }), claims].map(|part| BASE64.encode(part.to_string())).join(".");
        let token = format!("{signed}.{}", BASE64.encode(pair.sign(signed.as_bytes())));
        self.set("/token_endpoint", json!({ "id_token": token, "access_token": "opaque" }));
        self.set(
            "/jwks_uri",
            json!({ "keys": [{ "kty": "OKP", "crv": "Ed25519", "x": BASE64.encode(pair.public_key()) }] }),
        );
    }

    fn serve(&self, mut socket: TcpStream) {
        let (mut reader, mut request) = (BufReader::new(&socket), String::new());
        while 2 < reader.read_line(&mut request).unwrap() {}
        let length = super::header(&request, "content-length").parse().unwrap_or(0);
        reader.take(length).read_to_string(&mut request).unwrap();
        let path = request.split(' ').nth(1).unwrap_or_default().to_owned();
        let response = self.responses.lock().get(path.as_str()).cloned();
        self.requests.lock().insert(path, request);
        let Some(body) = response else { return self.held.lock().push(socket) };
        let status = if body.get("error").is_some() { 400 } else { 200 };
        // The node closes the connection at its size limit.
        drop(socket.write_all(format!("HTTP/1.0 {status} X\r\n\r\n{body}").as_bytes()));
    }
}
