//! TLS for clients, with certificates, and between nodes, with keys derived from the cluster secret.

pub mod console_handshake;
mod files;
mod kerberos_rules;
mod live;
mod node_login;
mod nodes;
mod principal_rules;
pub mod replica_handshake;
mod stream;

pub use files::{ClientAuth, TlsError, TlsSettings};
pub use kerberos_rules::KerberosRules;
pub use live::{AdvertisedHost, LiveTls};
pub use node_login::{NodeAuthorizer, NodeLogin, NodeUser};
pub use nodes::is_secret_mismatch;
pub use nodes::{NodeAuthentication, NodeKeys, admin_password, metrics_token};
pub use principal_rules::PrincipalRules;
pub use stream::{Stream, TlsStream};
