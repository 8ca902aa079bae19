//! Handshakes in memory, with material from `openssl`. `tests/tls` covers keytool, the binaries and Kafka.

#![expect(clippy::disallowed_methods, clippy::unwrap_used, reason = "the tests write files")]

use std::fs;
use std::io;
use std::process::Command;
use std::sync::Arc;

use chronik_tls::{Identities, KeyStore, Source, StoreError, TrustStore, Verifier};
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::ResolvesServerCert;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, ClientConnection, Connection, ServerConfig, ServerConnection};

const EC: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const CA: &str = "basicConstraints=CA:TRUE";
const LEAF: &str = "basicConstraints=CA:FALSE\nsubjectAltName=DNS:localhost";

/// A directory with the CA `ca`.
struct Files(tempfile::TempDir);

impl Files {
    fn new() -> Self {
        let files = Self(tempfile::tempdir().unwrap());
        files.issue("ca", "ca", EC, "ca", CA, "");
        files
    }

    fn openssl(&self, arguments: &str) {
        let output =
            Command::new("openssl").args(arguments.split_whitespace()).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Writes `NAME.crt`, `NAME.key`, and both to `NAME`. Without extensions, OpenSSL 3.0 writes version 1.
    fn issue(&self, name: &str, common_name: &str, key: &str, issuer: &str, extensions: &str, options: &str) {
        self.openssl(&format!(
            "req -new -newkey {key} -nodes -keyout {name}.key -out csr -subj /CN={common_name}"
        ));
        self.write("extensions", extensions);
        let extensions = if extensions.is_empty() { "" } else { "-extfile extensions" };
        let signer = if issuer == name {
            format!("-signkey {name}.key")
        } else {
            format!("-CA {issuer}.crt -CAkey {issuer}.key")
        };
        self.openssl(&format!(
            "x509 -req -in csr -set_serial 7 {signer} {extensions} {options} -out {name}.crt"
        ));
        self.write(name, self.text(&format!("{name}.key")) + &self.text(&format!("{name}.crt")));
    }

    fn write(&self, name: &str, content: impl AsRef<[u8]>) {
        fs::write(self.0.path().join(name), content).unwrap();
    }

    fn bytes(&self, name: &str) -> Vec<u8> {
        fs::read(self.0.path().join(name)).unwrap()
    }

    fn text(&self, name: &str) -> String {
        String::from_utf8(self.bytes(name)).unwrap()
    }

    fn open(
        &self,
        name: &str,
        password: Option<&str>,
        key_password: Option<&str>,
    ) -> Result<Identities, StoreError> {
        let source = Source::File(self.0.path().join(name));
        let content = source.read()?;
        let (password, key_password) = (password.map(Into::into), key_password.map(Into::into));
        KeyStore { chain: source.clone(), key: source, password, key_password }.parse(&content, &content)
    }

    fn trust(&self, name: &str, password: Option<&str>) -> Result<Verifier, StoreError> {
        let source = Source::File(self.0.path().join(name));
        TrustStore { source: source.clone(), password: password.map(Into::into) }.parse(&source.read()?)
    }

    /// A mutual handshake in which both sides present `name` and trust `trusted`.
    fn connect(&self, name: &str, trusted: &str) -> Result<(), String> {
        let identities = Arc::new(self.open(name, None, None).unwrap());
        let verifier = self.trust(trusted, None).unwrap();
        let outcomes =
            [0, 1].map(|version| handshake(identities.clone(), identities.clone(), &verifier, version));
        assert_eq!(outcomes[0].is_ok(), outcomes[1].is_ok(), "{name}: {outcomes:?}");
        outcomes[0].clone()
    }

    fn assert_rejected(&self, name: &str, trusted: &str, part: &str) {
        let error = self.connect(name, trusted).expect_err(name);
        assert!(error.contains(part), "{name}: {error}");
    }
}

fn handshake(
    server: Arc<dyn ResolvesServerCert>,
    client: Arc<dyn rustls::client::ResolvesClientCert>,
    verifier: &Verifier,
    version: usize,
) -> Result<(), String> {
    let (provider, verifier) = (chronik_tls::provider(&[]), Arc::new(verifier.clone()));
    let builder =
        ServerConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions().unwrap();
    let server = builder.with_client_cert_verifier(verifier.clone()).with_cert_resolver(server);
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[rustls::ALL_VERSIONS[version]]);
    let client = builder
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(verifier)
        .with_client_cert_resolver(client);
    let mut sides: [Connection; 2] = [
        ClientConnection::new(Arc::new(client), "localhost".try_into().unwrap()).unwrap().into(),
        ServerConnection::new(Arc::new(server)).unwrap().into(),
    ];
    while sides.iter().any(|side| side.is_handshaking()) {
        let mut bytes = Vec::new();
        while sides[0].wants_write() {
            sides[0].write_tls(&mut bytes).unwrap();
        }
        let mut unread = bytes.as_slice();
        while !unread.is_empty() {
            sides[1].read_tls(&mut unread).unwrap();
            sides[1].process_new_packets().map_err(|error| chronik_tls::explain(&io::Error::other(error)))?;
        }
        sides.reverse();
    }
    Ok(())
}

#[test]
fn v1_self_signed_and_directly_trusted_certificates_are_accepted() {
    let files = Files::new();
    files.issue("v1-ca", "v1-ca", EC, "v1-ca", "", "");
    for (name, issuer, extensions, trusted) in [
        ("v1", "ca", "", "ca"),
        ("under-v1", "v1-ca", "", "v1-ca"),
        ("is-ca", "ca", CA, "ca"),
        ("self", "self", CA, "self"),
        ("self-v1", "self-v1", "", "self-v1"),
        ("leaf", "ca", LEAF, "leaf"),
        ("address-only", "ca", "subjectAltName=IP:127.0.0.1", "ca"),
    ] {
        files.issue(name, "localhost", EC, issuer, extensions, "");
        assert_eq!(files.connect(name, trusted), Ok(()), "{name}");
    }
}

#[test]
fn usual_keys_and_hashes_are_accepted() {
    let files = Files::new();
    for (key, options) in [
        ("rsa:2048", &["-sha224", "-sha512", "-sigopt rsa_padding_mode:pss"][..]),
        ("rsa-pss -pkeyopt rsa_keygen_bits:2048", &["-sha384 -sigopt rsa_pss_saltlen:digest"]),
        ("ec -pkeyopt ec_paramgen_curve:P-384", &["-sha256"]),
        ("ec -pkeyopt ec_paramgen_curve:P-521", &["-sha512"]),
        ("ed25519", &[""]),
    ] {
        files.issue("root", "localhost", key, "root", CA, "");
        if key.starts_with("rsa-pss") {
            // rustls allows such a key in the handshake only with TLS 1.3.
            let own = Arc::new(files.open("root", None, None).unwrap());
            assert_eq!(handshake(own.clone(), own, &files.trust("root", None).unwrap(), 0), Ok(()));
        } else {
            assert_eq!(files.connect("root", "root"), Ok(()), "{key}");
        }
        for options in options {
            files.issue("leaf", "localhost", EC, "root", LEAF, options);
            assert_eq!(files.connect("leaf", "root"), Ok(()), "{key} {options}");
        }
    }
}

#[test]
fn chains_are_accepted_in_any_order() {
    let files = Files::new();
    files.issue("middle", "middle", EC, "ca", CA, "");
    files.issue("leaf", "localhost", EC, "middle", "", "");
    files.write("chain", ["ca.crt", "middle.crt", "leaf"].map(|name| files.text(name)).concat());
    assert_eq!(files.connect("chain", "ca"), Ok(()));
    assert_eq!(files.connect("leaf", "middle"), Ok(()));
    files.assert_rejected("leaf", "ca", "UnknownIssuer");
}

#[test]
fn invalid_certificates_are_rejected_with_a_remedy() {
    let files = Files::new();
    files.issue("impostor", "ca", EC, "impostor", CA, "");
    let permitted = format!("{CA}\nnameConstraints=permitted;DNS:example.com");
    files.issue("limited", "limited", EC, "limited", &permitted, "");
    files.issue("pinned", "pinned", EC, "ca", LEAF, "");
    for (name, issuer, extensions, options, trusted, part) in [
        ("forged-v1", "impostor", "", "", "ca", "BadSignature"),
        ("forged-ca", "impostor", CA, "", "ca", "BadSignature"),
        ("self", "self", CA, "", "ca", "UnknownIssuer"),
        ("sibling", "ca", LEAF, "", "pinned", "UnknownIssuer"),
        ("issued-by-leaf", "pinned", LEAF, "", "pinned", "is not a CA certificate"),
        ("expired-v1", "ca", "", "-days -1", "ca", "expired; reissue it with `openssl x509"),
        ("expired-pinned", "ca", LEAF, "-days -1", "expired-pinned", "expired"),
        ("sha1", "ca", "", "-sha1", "ca", "-sha256"),
        ("other-name", "ca", "subjectAltName=DNS:other", "", "ca", "subjectAltName=DNS:localhost"),
        ("outside-constraint", "limited", "", "", "limited", "NameConstraintViolation"),
        ("client-only", "ca", "extendedKeyUsage=clientAuth", "", "ca", "key usage"),
        ("server-only", "ca", "extendedKeyUsage=serverAuth", "", "ca", "key usage"),
        (
            "signs-only-certificates",
            "ca",
            "basicConstraints=CA:TRUE\nkeyUsage=keyCertSign",
            "",
            "ca",
            "key usage",
        ),
        ("critical", "ca", "1.2.3.4=critical,ASN1:NULL", "", "ca", "UnsupportedCriticalExtension"),
    ] {
        files.issue(name, "localhost", EC, issuer, extensions, options);
        files.assert_rejected(name, trusted, part);
    }
}

#[test]
fn a_v1_certificate_cannot_act_as_an_intermediate() {
    let files = Files::new();
    files.issue("alice", "alice", EC, "ca", "", "");
    files.issue("leaf", "localhost", EC, "alice", "", "");
    let [leaf, alice] =
        ["leaf", "alice"].map(|name| CertificateDer::from_pem_slice(&files.bytes(name)).unwrap());
    let verifier = files.trust("ca", None).unwrap();
    let host = "localhost".try_into().unwrap();
    assert!(verifier.verify_server_cert(&leaf, &[alice], &host, &[], UnixTime::now()).is_err());
}

#[test]
fn no_byte_of_a_v1_certificate_can_be_changed() {
    let files = Files::new();
    files.issue("leaf", "localhost", EC, "ca", "", "");
    let verifier = files.trust("ca", None).unwrap();
    let host = "localhost".try_into().unwrap();
    let verify =
        |der: Vec<u8>| verifier.verify_server_cert(&der.into(), &[], &host, &[], UnixTime::now()).is_ok();
    let der = CertificateDer::from_pem_slice(&files.bytes("leaf")).unwrap().to_vec();
    assert!(verify(der.clone()));
    for at in 0..der.len() {
        let mut changed = der.clone();
        changed[at] ^= 1;
        assert!(!verify(changed), "byte {at}");
    }
}

#[test]
fn a_trusted_certificate_without_its_key_is_rejected() {
    let files = Files::new();
    files.issue("leaf", "localhost", EC, "ca", "", "");
    let key = PrivateKeyDer::from_pem_slice(&files.bytes("ca.key")).unwrap();
    let key = chronik_tls::provider(&[]).key_provider.load_private_key(key).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(&files.bytes("leaf")).unwrap()];
    let stolen = Arc::new(SingleCertAndKey::from(CertifiedKey::new(chain, key)));
    let (real, verifier) =
        (Arc::new(files.open("leaf", None, None).unwrap()), files.trust("leaf", None).unwrap());
    for version in [0, 1] {
        assert!(
            handshake(stolen.clone(), real.clone(), &verifier, version).unwrap_err().contains("BadSignature")
        );
        assert!(
            handshake(real.clone(), stolen.clone(), &verifier, version).unwrap_err().contains("BadSignature")
        );
    }
}

#[test]
fn pem_is_read_however_it_is_laid_out() {
    let files = Files::new();
    let text = files.text("ca");
    let utf16: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    let variants =
        ["\r\n", "\r", "\n    ", " ", "", "\\n", " \\\n  "].map(|line_end| text.replace('\n', line_end));
    let prefixed = ["\u{feff}", "Bag Attributes\n  friendlyName: é\n", "# -----BEGIN CERTIFICATE-----\n"];
    let variants = variants.into_iter().chain(prefixed.map(|prefix| format!("{prefix}{text}")));
    for variant in variants.map(String::into_bytes).chain([utf16]) {
        files.write("variant", &variant);
        files.open("variant", None, None).unwrap();
    }
}

#[test]
fn encrypted_keys_open_only_with_their_password() {
    let files = Files::new();
    let old = [
        "MD5-DES",
        "SHA1-DES",
        "MD5-RC2-64",
        "SHA1-RC2-64",
        "SHA1-3DES",
        "SHA1-2DES",
        "SHA1-RC2-40",
        "SHA1-RC4-128",
    ];
    let old = old.map(|scheme| format!("pkcs8 -topk8 -provider legacy -provider default -v1 PBE-{scheme}"));
    let others = ["pkcs8 -topk8", "pkcs8 -topk8 -v2 des3 -v2prf hmacWithSHA1", "ec -aes256", "ec -des3"];
    for command in old.iter().map(String::as_str).chain(others) {
        files.openssl(&format!("{command} -in ca.key -passout pass:sécret -out encrypted"));
        files.write("store", files.text("encrypted") + &files.text("ca.crt"));
        files.open("store", None, Some("sécret")).expect(command);
        for password in [None, Some("wrong")] {
            let error = files.open("store", None, password).unwrap_err().to_string();
            assert!(error.contains("ssl.key.password") && !error.contains("wrong"), "{command}: {error}");
        }
    }
}

#[test]
fn pkcs12_stores_open_only_with_their_password() {
    let files = Files::new();
    files.issue("leaf", "localhost", EC, "ca", LEAF, "");
    files.issue("sibling", "localhost", EC, "ca", LEAF, "");
    let sibling = Arc::new(files.open("sibling", None, None).unwrap());
    for options in ["", "-legacy", "-macalg sha512", "-nomac", "-keypbe NONE -certpbe NONE"] {
        files.openssl(&format!(
            "pkcs12 -export {options} -in leaf -certfile ca.crt -passout pass:sécret -out p12"
        ));
        let own = Arc::new(files.open("p12", Some("sécret"), None).expect(options));
        assert!(
            files.open("p12", Some("wrong"), None).unwrap_err().to_string().contains(".password"),
            "{options}"
        );
        // As in Java, a key store that serves as a trust store does not trust the CA in its chain.
        let verifier = files.trust("p12", Some("sécret")).unwrap();
        assert_eq!(handshake(own.clone(), own.clone(), &verifier, 0), Ok(()));
        assert!(handshake(own, sibling.clone(), &verifier, 0).is_err());
    }
    files.openssl("pkcs12 -export -nokeys -in ca.crt -passout pass: -out trusted");
    assert_eq!(files.connect("leaf", "trusted"), Ok(()));
}

/// The files are from `keytool -genkeypair -storepass store-secret -keypass key-secret`.
#[test]
fn java_stores_have_separate_passwords() {
    let files = Files(tempfile::tempdir().unwrap());
    for bytes in [&include_bytes!("data/store.jks")[..], include_bytes!("data/store.jceks")] {
        files.write("store", bytes);
        let own = Arc::new(files.open("store", Some("store-secret"), Some("key-secret")).unwrap());
        assert_eq!(handshake(own.clone(), own, &files.trust("store", None).unwrap(), 0), Ok(()));
        let error = |password| files.open("store", Some(password), None).unwrap_err().to_string();
        assert!(error("store-secret").contains("ssl.key.password"));
        assert!(error("key-secret").contains("ssl.keystore.password"));
        assert!(
            files.trust("store", Some("wrong")).unwrap_err().to_string().contains("ssl.truststore.password")
        );
    }
}

#[test]
fn damaged_stores_cause_no_panic_and_no_leak() {
    let files = Files::new();
    files.openssl("pkcs12 -export -legacy -iter 1 -nomac -in ca -passout pass:key-secret -out p12");
    let origin = format!("cannot load {}: ", files.0.path().join("damaged").display());
    let mut problems = std::collections::BTreeSet::new();
    for bytes in [files.bytes("ca"), files.bytes("p12"), include_bytes!("data/store.jks").to_vec()] {
        for at in 0..bytes.len() {
            let mut changed = bytes.clone();
            changed[at] ^= 0x41;
            for damaged in [&changed, &bytes[..at]] {
                files.write("damaged", damaged);
                let password = Some("key-secret");
                let error = files.open("damaged", password.filter(|_| bytes[0] == 0x30), password).err();
                problems.extend(error.map(|error| error.to_string().replace(&origin, "")));
            }
        }
    }
    // Apart from the OID of an unknown scheme, the messages do not depend on the content.
    problems.retain(|problem| !problem.starts_with("it uses the unsupported protection"));
    assert!(problems.len() < 16 && !format!("{problems:?}").contains("key-secret"), "{problems:#?}");
}

#[test]
fn a_key_in_place_of_a_path_is_not_shown() {
    let key = Files::new().text("ca.key");
    let body: String = key.lines().filter(|line| !line.starts_with('-')).collect();
    for value in [&key, &body] {
        let error = Source::file("tls.key", value).unwrap_err().to_string();
        assert!(error.contains("tls.key") && !error.contains(&body[40..60]), "{error}");
    }
}
