//! A broker with TLS, SCRAM and an authorizer: its certificate, its users and their ACLs.
//!
//! The load comes from a user that is no super user, so that each request is authorized.

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use chronik_client::Security;
use chronik_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, CreateAclsRequest,
    CreateAclsResponse,
};
use ring::pbkdf2;

use crate::client::Connection;

/// The super user, the user of the load, and the password of both.
pub(crate) const ADMIN: &str = "admin";
pub(crate) const USER: &str = "bench";
pub(crate) const PASSWORD: &str = "only-for-this-benchmark";

const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("not zero");
/// Kafka's numbers for a mechanism, and for the parts of an ACL.
const SCRAM_SHA_256: i8 = 1;
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALL: i8 = 2;
const ALLOW: i8 = 3;

/// PEM files of a certificate for 127.0.0.1 that is its own authority.
pub(crate) struct Certificate {
    pub(crate) chain: PathBuf,
    pub(crate) key: PathBuf,
    /// Key and chain in one file, as Kafka reads them.
    pub(crate) store: PathBuf,
}

impl Certificate {
    pub(crate) fn make(directory: &Path) -> Result<Self> {
        let [chain, key, store] = ["chain.pem", "key.pem", "store.pem"].map(|name| directory.join(name));
        let made = Command::new("openssl")
            .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench".split(' '))
            .args(["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"])
            .args([Path::new("-keyout"), &key, Path::new("-out"), &chain])
            .output()
            .context("cannot run openssl to make a certificate: install it")?;
        ensure!(made.status.success(), "openssl failed: {}", String::from_utf8_lossy(&made.stderr));
        fs::write(&store, [fs::read(&key)?, fs::read(&chain)?].concat())?;
        Ok(Self { chain, key, store })
    }

    /// The settings of a client that trusts this certificate and logs in as `user`.
    pub(crate) fn client(&self, user: &str) -> Result<Security> {
        let settings = [
            ("security.protocol", "SASL_SSL"),
            ("ssl.truststore.location", &self.chain.to_string_lossy()),
            ("sasl.mechanism", "SCRAM-SHA-256"),
            ("sasl.username", user),
            ("sasl.password", PASSWORD),
        ];
        let settings = BTreeMap::from(settings.map(|(name, value)| (name.to_owned(), value.to_owned())));
        Ok(Security::of_properties(&settings)?)
    }
}

/// Makes [`USER`], and `acl_count` ACLs. One lets that user at the topics that begin with `topic`; of the others, every second
/// is for that topic and another user, and the rest are for the same user and other prefixes.
pub(crate) fn admit_user(admin: &mut Connection, topic: &str, acl_count: usize) -> Result<()> {
    let acl = |number: usize| {
        let (resource_name, resource_pattern_type, user) = match number {
            0 => (topic.to_owned(), PREFIXED, USER.to_owned()),
            _ if number.is_multiple_of(2) => (topic.to_owned(), LITERAL, format!("user-{number}")),
            _ => (format!("b{number}"), PREFIXED, USER.to_owned()),
        };
        AclCreation {
            resource_type: TOPIC,
            resource_name,
            resource_pattern_type,
            principal: format!("User:{user}"),
            host: "*".to_owned(),
            operation: ALL,
            permission_type: ALLOW,
        }
    };
    let created: CreateAclsResponse =
        admin.call(&CreateAclsRequest { creations: (0..acl_count).map(acl).collect() }, 2)?;
    let refused = created.results.iter().find(|result| result.error_code != 0);
    ensure!(refused.is_none(), "cannot create ACLs: {refused:?}");

    let salt = Bytes::from_static(b"salt of the benchmark");
    let mut salted = vec![0; ring::digest::SHA256_OUTPUT_LEN];
    pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, ITERATIONS, &salt, PASSWORD.as_bytes(), &mut salted);
    let user = ScramCredentialUpsertion {
        name: USER.to_owned(),
        mechanism: SCRAM_SHA_256,
        iterations: ITERATIONS.get().try_into()?,
        salt,
        salted_password: salted.into(),
    };
    let request = AlterUserScramCredentialsRequest { upsertions: vec![user], deletions: Vec::new() };
    let altered: AlterUserScramCredentialsResponse = admin.call(&request, 0)?;
    ensure!(altered.results.iter().all(|result| result.error_code == 0), "cannot create a user: {altered:?}");
    Ok(())
}
