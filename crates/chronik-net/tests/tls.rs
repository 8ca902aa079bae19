//! Tests a TLS listener over loopback, with a toy service, certificates from the `openssl` command, and a rustls
//! client.
#![expect(clippy::unwrap_used, clippy::expect_used, reason = "a test's helpers fail the test")]

#[expect(unreachable_pub, dead_code, reason = "each test file uses a part of it")]
mod toy;

use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

use bytes::{Buf as _, BufMut as _};
use chronik_net::tls::{ClientAuth, LiveTls, PrincipalRules, TlsSettings};
use chronik_net::{FileSend, Limits, ListenerSecurity, Mechanisms, UNAUTHENTICATED_REQUESTS_MAX};
use chronik_security::Mechanism;
use chronik_tls::{KeyStore, Source, TrustStore};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned, SupportedProtocolVersion};
use tempfile::TempDir;
use toy::{Client, ECHO, LARGE, REGION, Server, TIMEOUT, eventually, frame, pattern, pause};

/// A directory with a CA and the certificates that it has signed.
struct TestCa(TempDir);

impl TestCa {
    fn new() -> Self {
        let ca = Self(TempDir::new().unwrap());
        ca.openssl("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30 -keyout ca.key -out ca.pem -subj /CN=authority");
        ca
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn openssl(&self, arguments: &str) {
        let run = Command::new("openssl")
            .args(arguments.split(' '))
            .current_dir(self.0.path())
            .stderr(Stdio::piped())
            .output()
            .expect("the openssl command");
        assert!(run.status.success(), "openssl {arguments}: {}", String::from_utf8_lossy(&run.stderr));
    }

    /// Writes `NAME.key` and `NAME.pem`, valid for `days`.
    fn sign(&self, name: &str, subject: &str, days: u32) {
        write(
            &self.path("extensions"),
            "subjectAltName=DNS:localhost,IP:127.0.0.1\nbasicConstraints=CA:FALSE\n",
        );
        self.openssl(&format!(
            "req -new -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {name}.key -out {name}.csr -subj {subject}"
        ));
        self.openssl(&format!(
            "x509 -req -in {name}.csr -CA ca.pem -CAkey ca.key -CAcreateserial -days {days} -extfile extensions -out {name}.pem"
        ));
    }

    fn key_store(&self, chain: &str, key: &str) -> KeyStore {
        let (chain, key) = (Source::File(self.path(chain)), Source::File(self.path(key)));
        KeyStore { chain, key, password: None, key_password: None }
    }

    fn settings(&self, name: &str, client_auth: ClientAuth) -> TlsSettings {
        TlsSettings {
            key_store: self.key_store(&format!("{name}.pem"), &format!("{name}.key")),
            trust_store: Some(TrustStore { source: Source::File(self.path("ca.pem")), password: None }),
            verifies_host_names: true,
            client_auth,
            versions: rustls::ALL_VERSIONS.to_vec(),
            cipher_suites: Vec::new(),
        }
    }

    fn certificate(&self, name: &str) -> CertificateDer<'static> {
        CertificateDer::from_pem_file(self.path(&format!("{name}.pem"))).unwrap()
    }
}

#[expect(clippy::disallowed_methods, reason = "simulates another program's write")]
fn write(path: &Path, contents: &str) {
    std::fs::write(path, contents).unwrap();
}

fn copy(from: &Path, to: &Path) {
    std::fs::copy(from, to).unwrap();
}

/// A listener with the certificate `server`.
fn server(ca: &TestCa, limits: Limits, client_auth: ClientAuth, rules: &str) -> (Server, Arc<LiveTls>) {
    ca.sign("server", "/CN=server", 20);
    let tls = LiveTls::open("TEST".to_owned(), ca.settings("server", client_auth)).unwrap();
    let rules: PrincipalRules = rules.parse().unwrap();
    let security =
        ListenerSecurity { tls: Some(Arc::clone(&tls)), rules: Some(rules), ..ListenerSecurity::default() };
    (Server::start_with("127.0.0.1", limits, &Arc::new(security)), tls)
}

type Encrypted = StreamOwned<ClientConnection, TcpStream>;

fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::aws_lc_rs::default_provider())
}

/// Connects with the certificate of this name, if there is one.
fn connect(
    ca: &TestCa,
    address: SocketAddr,
    version: &'static SupportedProtocolVersion,
    name: Option<&str>,
) -> io::Result<Encrypted> {
    let mut roots = RootCertStore::empty();
    roots.add(ca.certificate("ca")).unwrap();
    let builder = ClientConfig::builder_with_provider(provider())
        .with_protocol_versions(&[version])
        .unwrap()
        .with_root_certificates(roots);
    let config = match name {
        None => builder.with_no_client_auth(),
        Some(name) => {
            let key = PrivateKeyDer::from_pem_file(ca.path(&format!("{name}.key"))).unwrap();
            builder.with_client_auth_cert(vec![ca.certificate(name)], key).unwrap()
        }
    };
    let socket = TcpStream::connect(address)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    let session = ClientConnection::new(Arc::new(config), "localhost".try_into().unwrap()).unwrap();
    let mut stream = StreamOwned::new(session, socket);
    while stream.conn.is_handshaking() {
        stream.conn.complete_io(&mut stream.sock)?;
    }
    Ok(stream)
}

fn receive(stream: &mut impl Read) -> io::Result<(i32, Vec<u8>)> {
    let mut head = [0; 8];
    stream.read_exact(&mut head)?;
    let (mut length, mut correlation) = head.split_at(4);
    let mut body = vec![0; usize::try_from(length.get_i32() - 4).unwrap()];
    stream.read_exact(&mut body)?;
    Ok((correlation.get_i32(), body))
}

fn echo(stream: &mut Encrypted, body: &[u8]) -> io::Result<()> {
    stream.write_all(&frame(ECHO, 7, body))?;
    assert_eq!(receive(stream)?, (7, body.to_vec()));
    Ok(())
}

#[test]
fn requests_and_responses_of_all_sizes_work_in_both_tls_versions() {
    let ca = TestCa::new();
    let (server, _) = server(&ca, Limits::default(), ClientAuth::None, "");
    for version in rustls::ALL_VERSIONS {
        let mut stream = connect(&ca, server.address, version, None).unwrap();
        for len in [0, 1, 63, 64, 65, 16_383, 16_384, 16_385, 65_536, 131_071, 400_000, 3_000_000] {
            echo(&mut stream, &pattern(len, len)).unwrap();
        }
        let burst: Vec<u8> = (0..500)
            .flat_map(|n: i32| frame(ECHO, n, &pattern(5, usize::try_from(n).unwrap() * 7)))
            .collect();
        stream.write_all(&burst).unwrap();
        for n in 0..500 {
            assert_eq!(receive(&mut stream).unwrap(), (n, pattern(5, usize::try_from(n).unwrap() * 7)));
        }
    }
    let connections = server.toy.connections.lock();
    assert!(connections.iter().all(|connection| connection.access.is_encrypted));
    assert_eq!(connections[0].principal().to_string(), "User:ANONYMOUS");
}

#[test]
fn a_client_that_reads_late_gets_everything_in_order() {
    let ca = TestCa::new();
    let (server, _) = server(&ca, Limits::default(), ClientAuth::None, "");
    let mut stream = connect(&ca, server.address, &rustls::version::TLS13, None).unwrap();
    let lens = [9_000_000, 10, 2_000_000, 0, 5_000_000];
    for (n, len) in (0..).zip(lens) {
        stream.write_all(&frame(LARGE, n, &i32::to_be_bytes(len))).unwrap();
    }
    // The limit on unsent bytes keeps the second request from running.
    eventually("the first has run", || server.toy.handled() == 1);
    for (n, len) in (0..).zip(lens) {
        assert_eq!(receive(&mut stream).unwrap(), (n, pattern(0, usize::try_from(len).unwrap())));
    }
}

#[test]
fn file_regions_are_encrypted_in_both_send_modes() {
    let ca = TestCa::new();
    let contents = pattern(0, 1_100_000);
    for file_send in [FileSend::Copy, FileSend::Sendfile] {
        let (server, _) = server(&ca, Limits { file_send, ..Limits::default() }, ClientAuth::None, "");
        let file = toy::file::TestFile::serve(&server, contents.len());
        let mut stream = connect(&ca, server.address, &rustls::version::TLS13, None).unwrap();
        let mut body = Vec::new();
        body.put_i64(10);
        body.put_i64(1 << 20);
        stream.write_all(&frame(REGION, 1, &body)).unwrap();
        let (_, response) = receive(&mut stream).unwrap();
        assert!(response == [&contents[10..][..1 << 20], b"end"].concat(), "{file_send:?}");
        assert_eq!(file.read_count.load(std::sync::atomic::Ordering::SeqCst), 4);
    }
}

#[test]
fn a_client_with_the_wrong_protocol_is_closed_without_a_response() {
    let ca = TestCa::new();
    let (encrypted, _) = server(&ca, Limits::default(), ClientAuth::None, "");
    let mut plain_client = encrypted.connect();
    plain_client.send(ECHO, 1, b"hello");
    plain_client.assert_closed();
    assert_eq!(encrypted.toy.handled(), 0);

    let plain = Server::start(Limits::default());
    let mut tls_client = Client::connect(plain.address);
    // The start of a TLS handshake record.
    tls_client.stream.write_all(&[0x16, 3, 1, 2, 0, 1, 0, 1, 0xfc, 3, 3]).unwrap();
    tls_client.assert_closed();
    assert!(connect(&ca, plain.address, &rustls::version::TLS13, None).is_err());
    plain.assert_alive();
}

#[test]
fn a_client_certificate_determines_the_principal() {
    let ca = TestCa::new();
    let rules = "RULE:^CN=(.*?),OU=eng$/$1/L,DEFAULT";
    let (required, _) = server(&ca, Limits::default(), ClientAuth::Required, rules);
    ca.sign("alice", "/OU=eng/CN=Alice", 20);
    ca.sign("bob", "/OU=ops/CN=Bob", 20);
    for version in rustls::ALL_VERSIONS {
        for (name, user) in [("alice", "User:alice"), ("bob", "User:CN=Bob,OU=ops")] {
            let mut stream = connect(&ca, required.address, version, Some(name)).unwrap();
            echo(&mut stream, b"hello").unwrap();
            assert_eq!(required.toy.connections.lock().last().unwrap().principal().to_string(), user);
        }
        // With TLS 1.3, the client sees the rejection only when it reads.
        let refused = |name| {
            connect(&ca, required.address, version, name)
                .and_then(|mut stream| echo(&mut stream, b"x"))
                .is_err()
        };
        assert!(refused(None), "no certificate");
        let other = TestCa::new();
        other.sign("alice", "/OU=eng/CN=Alice", 20);
        copy(&other.path("alice.pem"), &ca.path("forged.pem"));
        copy(&other.path("alice.key"), &ca.path("forged.key"));
        assert!(refused(Some("forged")), "signed by another CA");
    }
    let (strict, _) = server(&ca, Limits::default(), ClientAuth::Requested, "RULE:CN=Alice,OU=eng/alice/");
    let ask = |name| {
        connect(&ca, strict.address, &rustls::version::TLS13, name)
            .and_then(|mut stream| echo(&mut stream, b"x"))
    };
    assert!(ask(None).is_ok() && ask(Some("alice")).is_ok());
    assert!(ask(Some("bob")).is_err(), "no rule names a user");
}

#[test]
fn a_renewed_certificate_is_served_once_its_key_matches() {
    let ca = TestCa::new();
    let (server, tls) = server(&ca, Limits::default(), ClientAuth::None, "");
    let presented = || {
        let stream = connect(&ca, server.address, &rustls::version::TLS13, None).unwrap();
        stream.conn.peer_certificates().unwrap().first().unwrap().clone().into_owned()
    };
    let (old, expiry) = (ca.certificate("server"), tls.expires_at_s());
    let mut open = connect(&ca, server.address, &rustls::version::TLS13, None).unwrap();
    assert!(presented() == old && !tls.reload().unwrap());

    ca.sign("renewed", "/CN=renewed", 25);
    copy(&ca.path("renewed.pem"), &ca.path("server.pem"));
    let error = tls.reload().unwrap_err().to_string();
    assert!(error.contains("server.pem") && error.contains("server.key"), "{error}");
    assert!(presented() == old && tls.has_reload_failed());

    copy(&ca.path("renewed.key"), &ca.path("server.key"));
    assert!(tls.reload().unwrap() && !tls.has_reload_failed());
    assert!(presented() == ca.certificate("renewed"));
    assert_eq!((tls.expires_at_s() - expiry) / 86_400, 5);
    echo(&mut open, b"still there").unwrap();
}

#[test]
fn unusable_files_are_rejected_with_a_remedy() {
    let ca = TestCa::new();
    ca.sign("server", "/CN=server", 20);
    ca.openssl("pkcs12 -export -in server.pem -inkey server.key -passout pass:secret -out server.p12");
    ca.openssl("pkey -in server.key -aes128 -passout pass:secret -out encrypted.key");
    let refused = |chain: &str, key: &str| {
        let settings =
            TlsSettings { key_store: ca.key_store(chain, key), ..ca.settings("server", ClientAuth::None) };
        LiveTls::open("TEST".to_owned(), settings).unwrap_err().to_string()
    };
    for (chain, key, part) in [
        ("server.p12", "server.p12", "set ssl.keystore.password"),
        ("server.pem", "encrypted.key", "set ssl.key.password"),
        ("server.key", "server.key", "no certificate"),
        ("server.pem", "server.pem", "no private key"),
        ("server.pem", "ca.key", "matches no certificate"),
        ("gone.pem", "server.key", "cannot read"),
    ] {
        let error = refused(chain, key);
        assert!(error.contains(part) && !error.contains("secret"), "{chain} {key}: {error}");
    }
}

#[test]
fn silent_clients_do_not_lock_out_others() {
    let ca = TestCa::new();
    let limits = Limits { unauthenticated_max: 3, ..Limits::default() };
    let (server, _) = server(&ca, limits, ClientAuth::None, "");
    let mut silent: Vec<Client> = Vec::new();
    for _ in 0..10 {
        silent.push(server.connect());
        let mut stream = connect(&ca, server.address, &rustls::version::TLS13, None).unwrap();
        echo(&mut stream, b"hello").unwrap();
    }
    silent[0].assert_closed();

    let limits = Limits { stall_ms_max: 10, idle_ms_max: 50, ..Limits::default() };
    let (short_timeout, _) = self::server(&ca, limits, ClientAuth::None, "");
    short_timeout.connect().assert_closed();
}

/// A listener that requires SASL. The toy service does not implement it, so clients stay unauthenticated.
fn with_sasl(limits: Limits) -> Server {
    let mechanisms: Arc<[Mechanism]> = Arc::new([Mechanism::Plain]);
    let mechanisms = Mechanisms { encrypted: Arc::clone(&mechanisms), plain: mechanisms };
    let security = ListenerSecurity { mechanisms, ..ListenerSecurity::default() };
    Server::start_with("127.0.0.1", limits, &Arc::new(security))
}

/// Otherwise a client could exhaust the node's memory before it authenticates (compare CVE-2022-34917).
#[test]
fn an_unauthenticated_client_gets_memory_only_for_bytes_sent() {
    let server = with_sasl(Limits::default());
    let mut liar = server.connect();
    liar.stream.write_all(&[0x7f, 0xff, 0xff, 0xff, 0, 18, 0, 0]).unwrap();
    liar.assert_closed();
    let mut announcing: Vec<Client> = (0..20).map(|_| server.connect()).collect();
    for client in &mut announcing {
        client.stream.write_all(&60_000_i32.to_be_bytes()).unwrap();
        client.stream.write_all(&[0; 100]).unwrap();
    }
    // Later clients are still served.
    server.assert_alive();
    // That response may count for a moment after the client has read it.
    eventually("no memory is held", || server.listener().bytes_in_flight() == 0);
    let mut longer = server.connect();
    longer.stream.write_all(&frame(ECHO, 1, &pattern(0, 512 * 1024))).unwrap_or_default();
    longer.assert_closed();
    // A request within the limit is accepted, however it is split.
    let mut slow = server.connect();
    let request = frame(ECHO, 7, &pattern(0, 50_000));
    for part in request.chunks(3_000) {
        slow.stream.write_all(part).unwrap();
    }
    assert_eq!(slow.receive(), (7, pattern(0, 50_000)));
}

#[test]
fn an_unauthenticated_client_times_out_or_is_evicted() {
    let short_timeout = with_sasl(Limits { idle_ms_max: 2_000, stall_ms_max: 10, ..Limits::default() });
    let mut client = short_timeout.connect();
    client.send(ECHO, 1, b"hello");
    assert_eq!(client.receive().0, 1);
    client.assert_closed();

    let small = with_sasl(Limits { unauthenticated_max: 2, stall_ms_max: 600_000, ..Limits::default() });
    let mut clients: Vec<Client> = (0..3)
        .map(|n| {
            let mut client = small.connect();
            client.send(ECHO, n, b"hello");
            assert_eq!(client.receive().0, n);
            client
        })
        .collect();
    clients[0].assert_closed();
    clients[2].send(ECHO, 9, b"still there");
    assert_eq!(clients[2].receive().0, 9);
}

#[test]
fn a_slow_authentication_continues_until_another_client_needs_its_connection() {
    for limits in [
        Limits { connections_max: 4, ..Limits::default() },
        Limits { connections_per_ip_max: 4, ..Limits::default() },
        Limits { unauthenticated_max: 6, ..Limits::default() },
    ] {
        // The first has sent nothing, so it is still in the listener's handshake.
        for request_count in [0, 2] {
            let server = with_sasl(Limits { stall_ms_max: 10, ..limits.clone() });
            let mut slow = server.connect();
            for n in 0..request_count {
                pause(100);
                slow.send(ECHO, n, b"hello");
                assert_eq!(slow.receive().0, n);
            }
            let mut others = Vec::new();
            slow.stream.set_nonblocking(true).unwrap();
            eventually("it is closed", || {
                others.push(server.connect());
                slow.stream.peek(&mut [0]).is_ok_and(|len| len == 0)
            });
        }
    }
}

#[test]
fn large_requests_before_authentication_cannot_keep_their_memory() {
    let server = with_sasl(Limits { stall_ms_max: 10, ..Limits::default() });
    let mut announcing: Vec<Client> = (0..64).map(|_| server.connect()).collect();
    for client in &mut announcing {
        client.stream.write_all(&frame(ECHO, 1, &vec![0; 512 * 1024 - 8])[..100]).unwrap();
    }
    // This one is accepted after all others.
    server.assert_alive();
    eventually("half of the memory is free", || server.listener().connection_count() <= 32);
}

#[test]
fn requests_before_authentication_are_bounded() {
    let server = with_sasl(Limits::default());
    let mut client = server.connect();
    for _ in 0..UNAUTHENTICATED_REQUESTS_MAX {
        client.send(ECHO, 1, b"");
        client.receive();
    }
    client.send(ECHO, 2, b"");
    client.assert_closed();
}
