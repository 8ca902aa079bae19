//! Sets up the certificate, users and ACLs for a broker with TLS, SCRAM and an authorizer.
//!
//! The load generator is not a super user, so every request is checked against the ACLs.

use std::collections::BTreeMap;
use std::fs;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use aws_lc_rs::pbkdf2;
use bytes::Bytes;
use chronik_client::Security;
use chronik_protocol::messages::alter_user_scram_credentials_request::ScramCredentialUpsertion;
use chronik_protocol::messages::create_acls_request::AclCreation;
use chronik_protocol::messages::delete_acls_request::DeleteAclsFilter;
use chronik_protocol::messages::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, CreateAclsRequest,
    CreateAclsResponse, DeleteAclsRequest, DeleteAclsResponse,
};

use crate::client::Connection;

/// The super user, the load generator's user, and their shared password.
pub(crate) const ADMIN: &str = "admin";
pub(crate) const USER: &str = "bench";
pub(crate) const PASSWORD: &str = "only-for-this-benchmark";

const ITERATIONS: NonZeroU32 = NonZeroU32::new(4_096).expect("not zero");
/// Kafka's codes for the SCRAM mechanism and the ACL fields.
const SCRAM_SHA_256: i8 = 1;
const TOPIC: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;
const ALL: i8 = 2;
const ALLOW: i8 = 3;

/// The PEM files of a self-signed certificate for 127.0.0.1.
pub(crate) struct Certificate {
    pub(crate) chain: PathBuf,
    pub(crate) key: PathBuf,
    /// The key and chain in one file, as Kafka requires.
    pub(crate) store: PathBuf,
}

impl Certificate {
    pub(crate) fn generate(directory: &Path) -> Result<Self> {
        let [chain, key, store] = ["chain.pem", "key.pem", "store.pem"].map(|name| directory.join(name));
        let made = Command::new("openssl")
            .args("req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=bench".split(' '))
            .args(["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"])
            .args([Path::new("-keyout"), &key, Path::new("-out"), &chain])
            .output()
            .context("cannot run openssl to generate a certificate; install it")?;
        ensure!(made.status.success(), "openssl failed: {}", String::from_utf8_lossy(&made.stderr));
        fs::write(&store, [fs::read(&key)?, fs::read(&chain)?].concat())?;
        Ok(Self { chain, key, store })
    }

    /// Returns the settings of a client that trusts this certificate and authenticates as `user`.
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

/// Builds an ACL that allows a user all operations on a topic or topic prefix.
fn allow(user: &str, resource_pattern_type: i8, resource_name: String) -> AclCreation {
    AclCreation {
        resource_type: TOPIC,
        resource_name,
        resource_pattern_type,
        principal: format!("User:{user}"),
        host: "*".to_owned(),
        operation: ALL,
        permission_type: ALLOW,
    }
}

fn create_acls(admin: &mut Connection, creations: Vec<AclCreation>) -> Result<()> {
    let created: CreateAclsResponse = admin.call(&CreateAclsRequest { creations }, 2)?;
    let failed = created.results.iter().find(|result| result.error_code != 0);
    ensure!(failed.is_none(), "cannot create ACLs: {failed:?}");
    Ok(())
}

/// Generates 999 ACLs that almost match the load. Half are for its topic and other users, and half for its user and
/// other prefixes.
fn other_acls(topic: &str) -> impl Iterator<Item = AclCreation> {
    (1..1_000_u32).map(|number| {
        if number.is_multiple_of(2) {
            allow(&format!("user-{number}"), LITERAL, topic.to_owned())
        } else {
            allow(USER, PREFIXED, format!("b{number}"))
        }
    })
}

pub(crate) fn add_other_acls(admin: &mut Connection, topic: &str) -> Result<()> {
    create_acls(admin, other_acls(topic).collect())
}

pub(crate) fn remove_other_acls(admin: &mut Connection, topic: &str) -> Result<()> {
    let filters = other_acls(topic).map(|acl| DeleteAclsFilter {
        resource_type_filter: acl.resource_type,
        resource_name_filter: Some(acl.resource_name),
        pattern_type_filter: acl.resource_pattern_type,
        principal_filter: Some(acl.principal),
        host_filter: Some(acl.host),
        operation: acl.operation,
        permission_type: acl.permission_type,
    });
    let deleted: DeleteAclsResponse = admin.call(&DeleteAclsRequest { filters: filters.collect() }, 2)?;
    let missed = deleted.filter_results.iter().find(|result| result.matching_acls.len() != 1);
    ensure!(missed.is_none(), "cannot delete ACLs: {missed:?}");
    Ok(())
}

/// Creates [`USER`] and an ACL that gives it access to the topics with the prefix `topic`.
pub(crate) fn create_user(admin: &mut Connection, topic: &str) -> Result<()> {
    create_acls(admin, vec![allow(USER, PREFIXED, topic.to_owned())])?;
    let salt = Bytes::from_static(b"salt of the benchmark");
    let mut salted = vec![0; aws_lc_rs::digest::SHA256_OUTPUT_LEN];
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
