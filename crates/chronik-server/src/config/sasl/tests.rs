//! Tests of the per-listener SASL settings. `tests/security/test_listener_security.py` compares them with Kafka's.

use std::ffi::OsString;
use std::io;

use chronik_security::ScramMechanism;

use super::*;
use crate::config::{Command, load};

const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";
const OAUTH: &str = "org.apache.kafka.common.security.oauthbearer.OAuthBearerLoginModule required";
const LISTENERS: &str =
    "listeners=A://:9092,B://:9094\nlistener.security.protocol.map=A:SASL_PLAINTEXT,B:SASL_PLAINTEXT\n";
const JAAS_FILE: &str = "java.security.auth.login.config=jaas.conf\n";
const SHA_256: Mechanism = Mechanism::Scram(ScramMechanism::Sha256);

/// Loads a properties file, next to a file `jaas.conf`.
fn read(properties: &str, jaas: impl AsRef<[u8]>) -> Result<Config, String> {
    let arguments = ["chronik-server", "--properties=p"].map(OsString::from);
    let loaded = load(arguments, [], |path| match path.to_str() {
        Some("p") => Ok(properties.into()),
        Some("jaas.conf") => Ok(jaas.as_ref().to_vec()),
        _ => Err(io::ErrorKind::NotFound.into()),
    });
    match loaded.map_err(|error| error.to_string())? {
        Command::Run(config) => Ok(*config),
        other @ (Command::Print(_)
        | Command::PrintAndWarn { .. }
        | Command::Health(_)
        | Command::ForgetKafka { .. }
        | Command::Check(_)
        | Command::Quorum(_)) => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_rejected(properties: &str, jaas: &str, part: &str) {
    let error = read(properties, jaas).map(drop).unwrap_err();
    assert!(error.contains(part) && !error.contains("hunter2"), "{error}");
}

/// The users of the listeners A and B, the catalog and the console.
fn users(config: &Config, mechanism: Mechanism) -> Vec<String> {
    let names = |listener: &ListenerAuthentication| {
        let users = listener.users.get(&mechanism).into_iter().flatten();
        users.map(|(user, _)| user.as_str()).collect::<Vec<_>>().join("+")
    };
    config.authentication_by_listener().values().map(names).collect()
}

#[test]
fn a_listeners_setting_overrides_its_section_which_overrides_the_general_section() {
    let base = format!(
        "{LISTENERS}{JAAS_FILE}sasl.enabled.mechanisms=PLAIN\nsasl.jaas.config={PLAIN} user_x=\"x\";\n"
    );
    let jaas =
        format!("KafkaServer {{ {PLAIN} user_all=\"x\"; }};\r\nb.KafkaServer {{ {PLAIN} user_b=\"x\"; }};");
    let marked = format!("\u{feff}{jaas}");
    for bytes in [
        jaas.clone().into(),
        marked.clone().into(),
        marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>(),
    ] {
        assert_eq!(users(&read(&base, bytes).unwrap(), Mechanism::Plain), ["all", "b", "all+b", "all+b"]);
    }
    let own = format!("{base}listener.name.b.plain.sasl.jaas.config={PLAIN} user_own=\"x\" user_empty=\"\";");
    assert_eq!(users(&read(&own, &jaas).unwrap(), Mechanism::Plain), ["all", "own", "all+own", "all+own"]);
}

#[test]
fn users_of_a_controller_listener_are_not_client_users() {
    let entry = |listener: &str| {
        format!(
            "listener.name.{listener}.plain.sasl.jaas.config={PLAIN} username=\"u\" password=\"p\" user_{listener}=\"x\";\n"
        )
    };
    let config = read(
        &format!(
            "{LISTENERS}sasl.enabled.mechanisms=PLAIN\n{}{}{}",
            entry("a"),
            entry("b"),
            entry("controller")
        ),
        "",
    )
    .unwrap();
    assert_eq!(users(&config, Mechanism::Plain), ["a", "b", "a+b", "a+b"]);
    assert_eq!(config.jaas_plain_users("CONTROLLER")[0].0, "controller");
    assert_eq!(config.jaas_login("CONTROLLER", "PLAIN").unwrap().0, "u");
}

#[test]
fn a_mechanism_without_a_jaas_entry_has_the_listeners_other_users() {
    let base = format!(
        "{LISTENERS}sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256\nsasl.jaas.config={PLAIN} user_all=\"x\";\n\
         listener.name.a.plain.sasl.jaas.config={PLAIN} user_a=\"x\";\n"
    );
    assert_eq!(users(&read(&base, "").unwrap(), SHA_256)[..2], ["a+all", "all"]);
    let with_entry = format!("{base}listener.name.a.scram-sha-256.sasl.jaas.config={SCRAM};");
    assert_eq!(users(&read(&with_entry, "").unwrap(), SHA_256)[..2], ["", "all"]);
    let without_listeners =
        format!("admin.password=x\nlistener.name.sasl_ssl.plain.sasl.jaas.config={PLAIN} user_a=\"x\";");
    assert_eq!(users(&read(&without_listeners, "").unwrap(), SHA_256)[0], "a");
}

#[test]
fn an_unusable_jaas_file_is_rejected_if_a_listener_needs_it() {
    let base = format!("{LISTENERS}{JAAS_FILE}");
    let section = |entry: &str| format!("KafkaServer {{\n{entry}\n}};");
    assert_rejected(
        &base,
        &section(&format!("{PLAIN} user_a=\"hunter2\"")),
        "line 3: expected an option, or ';'",
    );
    assert_rejected(&base, &section(&format!("{PLAIN} user_a=\"${{hunter2}}\";")), "system properties");
    assert_rejected(
        &base,
        &section("com.sun.security.auth.module.Krb5LoginModule required;"),
        "Krb5LoginModule",
    );
    assert_rejected(&base, "KafkaClient { a.B required; };", "no user to authenticate as");
    assert_rejected(&base.replace("jaas.conf", "missing"), "", "'missing', which cannot be read");
    read(JAAS_FILE, "not JAAS").unwrap();
    read(&base, format!("Client {{ a.B required x=\"${{y}}\"; }};{}", section(&format!("{SCRAM};"))))
        .unwrap();
}

#[test]
fn a_scram_listener_needs_no_configured_user() {
    read(&format!("{LISTENERS}sasl.enabled.mechanisms=SCRAM-SHA-512"), "").unwrap();
    assert_rejected(&format!("{LISTENERS}sasl.enabled.mechanisms=PLAIN"), "", "no user to authenticate as");
}

#[test]
fn an_unsupported_mechanism_is_reported() {
    let config = read(&format!("{LISTENERS}sasl.enabled.mechanisms=DIGEST-MD5, SCRAM-SHA-512"), "").unwrap();
    let warnings = config.listener_settings().unwrap().remove(0).warnings;
    assert!(matches!(&warnings[..], [only] if only.contains("DIGEST-MD5 is not supported")), "{warnings:?}");
    assert_rejected(&format!("{LISTENERS}sasl.enabled.mechanisms=DIGEST-MD5"), "", "supports none");
}

#[test]
fn initial_users_must_be_valid_and_not_hidden_by_the_built_in_admin() {
    let initial = "sasl.scram.initial.users=SCRAM-SHA-256=[name=admin,password=hunter2";
    assert_rejected(initial, "", "entry 1 does not end");
    assert_rejected(&format!("{initial}]\nadmin.password=other"), "", "built-in user admin");
    assert_eq!(
        read(&format!("{initial}]\nadmin.password=hunter2"), "").unwrap().initial_users().unwrap().len(),
        1
    );
}

#[test]
fn token_settings_are_per_listener() {
    let (a, b) = ("listener.name.a.oauthbearer", "listener.name.b.sasl.oauthbearer");
    let base = format!(
        "{LISTENERS}sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url=https://idp/keys\n\
         sasl.oauthbearer.expected.audience=kafka\n{a}.sasl.oauthbearer.expected.issuer=idp\n\
         {a}.sasl.oauthbearer.jwks.endpoint.refresh.ms=5000\n\
         {a}.sasl.jaas.config={OAUTH} clientSecret=\"x\" ssl.truststore.location=\"/ca\";\n\
         {b}.jwks.endpoint.url=file://localhost/keys\n"
    );
    assert_rejected(&base, "", "sasl.oauthbearer.expected.issuer is not");
    let complete = format!("{base}{b}.allow.unverified.issuer=true\n");
    let listeners = read(&complete, "").unwrap().listener_settings().unwrap();
    let [first, second] = [0, 1].map(|index| listeners[index].tokens.clone().unwrap());
    assert_eq!((first.rules.issuer.as_deref(), second.rules.issuer.as_deref()), (Some("idp"), None));
    assert_eq!((first.refresh.as_secs(), second.refresh.as_secs()), (5, 3_600));
    assert_eq!((first.source.path(), second.source.path()), (None, Some("/keys")));
    assert_eq!(first.source.tls.keys().collect::<Vec<_>>(), ["ssl.truststore.location"]);
    assert_eq!((first.weaknesses().count(), second.weaknesses().count()), (0, 1));
    assert_rejected(
        &format!("{complete}{b}.clock.skew.seconds=soon"),
        "",
        "b.sasl.oauthbearer.clock.skew.seconds",
    );
    assert_rejected(&complete.replace("//idp", "//user:hunter2@idp"), "", "without credentials");
}

#[test]
fn only_kafkas_own_classes_are_accepted() {
    let handler = "listener.name.a.oauthbearer.sasl.server.callback.handler.class=org.apache.kafka.common.security.oauthbearer";
    for line in [
        format!("{handler}.OAuthBearerValidatorCallbackHandler"),
        format!("{handler}.secured.OAuthBearerValidatorCallbackHandler"),
        "authorizer.class.name=kafka.security.authorizer.AclAuthorizer".to_owned(),
    ] {
        read(&line, "").unwrap();
    }
    for line in [
        format!("{handler}.internals.unsecured.OAuthBearerUnsecuredValidatorCallbackHandler"),
        "principal.builder.class=com.example.MyDefaultKafkaPrincipalBuilder".to_owned(),
    ] {
        assert_rejected(&line, "", "cannot run Java");
    }
}

#[test]
fn the_console_accepts_no_password_in_place_of_a_certificate_or_token() {
    let base = format!(
        "{}sasl.enabled.mechanisms=PLAIN\nssl.keystore.location=/k\nssl.truststore.location=/t\n\
         listener.name.a.plain.sasl.jaas.config={PLAIN} user_a=\"x\";\n\
         listener.name.b.plain.sasl.jaas.config={PLAIN} user_b=\"x\";\n",
        LISTENERS.replace("SASL_PLAINTEXT", "SASL_SSL")
    );
    let tokens = "listener.name.b.sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url=file:/k\n\
                  sasl.oauthbearer.expected.audience=a\nsasl.oauthbearer.expected.issuer=i";
    for (settings, expected) in [
        ("listener.name.b.ssl.client.auth=requested", true),
        ("listener.name.b.ssl.client.auth=required", false),
        (tokens, false),
    ] {
        let config = read(&format!("{base}{settings}"), "").unwrap();
        assert_eq!(config.listener_settings().unwrap()[1].accepts_password_alone(), expected);
        assert_eq!(users(&config, Mechanism::Plain)[2], if expected { "a+b" } else { "a" });
    }
}
