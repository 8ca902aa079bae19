//! Authentication, authorization and quotas: principals, SASL mechanisms, credentials, ACLs and rate meters.
//!
//! This crate holds only data types and rules. Sockets, TLS, files and clocks belong to the server, and persistent
//! state is stored in the metadata log.

mod acl;
mod acl_filter;
mod acl_host;
mod acls;
mod authorizer;
mod credential;
mod delegation_token;
mod groups;
mod initial_user;
mod jaas;
mod mechanism;
mod principal;
mod quota;
mod quota_meter;
mod sasl;
mod scram;
mod scram_client;
mod secret;
pub mod session_terms;
mod tokens;

pub use acl::{Acl, Entry, Operation, Pattern, PatternType, Permission, ResourceType};
pub use acl_filter::{AclFilter, PatternFilter};
pub use acl_host::{Network, matches as acl_host_matches};
pub use acls::Acls;
pub use authorizer::{Authorizer, Requester, Resource};
pub use credential::{ScramCredential, ScramMechanism};
pub use delegation_token::{DelegationToken, DelegationTokenKey, HmacDigest, hmac_digest};
pub use groups::Groups;
pub use initial_user::InitialUser;
pub use jaas::{JaasEntry, JaasError, JaasFile};
pub use mechanism::{Mechanism, UnknownMechanism};
pub use principal::{Account, Principal};
pub use quota::{QuotaEntity, QuotaName};
pub use quota_meter::{BURST_MS, CONNECTION_RATE, QuotaKind, QuotaMeter, matching_entities};
pub use sasl::{AuthenticationFailure, PlainLogin};
pub use scram::{ClientFirst, ITERATIONS_MAX, ITERATIONS_MIN, ScramServer, base36_string, keyed_hash};
pub use scram_client::{ScramClient, ScramProof};
pub use secret::Secret;
pub use tokens::{
    Claims, GroupsClaim, Identity, RequiredClaims, StrimziRules, TokenError, TokenKeys, TokenRules,
    USER_BYTES_MAX, UnverifiedNames, UserClaim, unverified_claims,
};
