//! The kinds of sessions and logins that `DescribeSessions` reports. Other logins have the name of their SASL mechanism.

/// A connection to a Kafka listener.
pub const CONNECTION: &str = "connection";
/// A browser's session in the console.
pub const CONSOLE_SESSION: &str = "console session";
/// A delegation token, and the login with one.
pub const DELEGATION_TOKEN: &str = "delegation token";

/// The login with a TLS client certificate.
pub const CERTIFICATE: &str = "certificate";
/// The login to the console with a password.
pub const PASSWORD: &str = "password";
/// The login to the console through the identity provider.
pub const SINGLE_SIGN_ON: &str = "single sign-on";
/// The login with a password from a node's configuration.
pub const CONFIGURED_PASSWORD: &str = "configured password";
