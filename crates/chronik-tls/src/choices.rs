//! Kafka's settings that select a Java implementation. Chronik accepts the JDK's standard ones, which all mean the same
//! here. Any other is a plugin that it cannot run.

/// The accepted values of a setting, as an English list.
#[derive(Clone, Copy, Debug)]
pub struct Choices(pub &'static str);

const STORE_TYPES: Choices = Choices("JKS, PKCS12, PEM or JCEKS");

/// Each setting with its accepted values.
pub const CHOICES: [(&str, Choices); 4] = [
    ("ssl.keystore.type", STORE_TYPES),
    ("ssl.truststore.type", STORE_TYPES),
    ("ssl.keymanager.algorithm", Choices("SunX509, NewSunX509 or PKIX")),
    ("ssl.trustmanager.algorithm", Choices("PKIX, SunPKIX, SunX509, X509 or X.509")),
];

impl Choices {
    /// Whether `value` is accepted, ignoring case.
    pub fn contains(self, value: &str) -> bool {
        self.0
            .split(", ")
            .flat_map(|part| part.split(" or "))
            .any(|choice| choice.eq_ignore_ascii_case(value))
    }
}
