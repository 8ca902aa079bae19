//! Reads the OAUTHBEARER properties of the Java client and of librdkafka.

use std::collections::BTreeMap;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use chronik_security::Secret;

use super::Tokens;
use super::endpoint::Endpoint;
use crate::https;
use crate::security::SecurityError::{self, Missing};
use crate::tls::{Get, OpenFile, Tls};

pub(crate) const URL: &str = "sasl.oauthbearer.token.endpoint.url";
/// The properties that replace the client secret with a signed assertion.
const ASSERTIONS: [&str; 4] = [
    "sasl.oauthbearer.assertion.claim.iss",
    "sasl.oauthbearer.assertion.file",
    "sasl.oauthbearer.assertion.private.key.file",
    "sasl.oauthbearer.assertion.private.key.pem",
];

/// The options in `sasl.jaas.config`.
type Options = BTreeMap<String, Secret>;

fn option<'a>(options: &'a Options, name: &str) -> Option<&'a str> {
    options.get(name).map(|value| value.expose().trim()).filter(|value| !value.is_empty())
}

/// The path of a `file:` URL.
pub(crate) fn file_path(url: &str) -> Option<&str> {
    let (_, path) = url.trim().split_once(':').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("file"))?;
    Some(path.strip_prefix("//").unwrap_or(path))
}

impl Tokens {
    pub(crate) fn from_settings(
        get: Get<'_, '_>,
        options: &Options,
        open: OpenFile<'_>,
    ) -> Result<Self, SecurityError> {
        if let Some(token) = option(options, "token").or_else(|| get(&["sasl.oauthbearer.token"])) {
            return Ok(Self::Fixed(token.into()));
        }
        let url = get(&[URL]).ok_or(Missing(
            "OAUTHBEARER requires sasl.oauthbearer.token.endpoint.url with client credentials, or a token in \
             sasl.oauthbearer.token",
        ))?;
        Ok(match file_path(url) {
            Some(path) => Self::File(path.to_owned()),
            None => Self::Issued(Arc::new(endpoint(url, get, options, open)?), Arc::default()),
        })
    }
}

fn endpoint(
    url: &str,
    get: Get<'_, '_>,
    options: &Options,
    open: OpenFile<'_>,
) -> Result<Endpoint, SecurityError> {
    if get(&ASSERTIONS).is_some()
        || get(&["sasl.oauthbearer.grant.type"]).is_some_and(|it| it != "client_credentials")
        || get(&["sasl.oauthbearer.metadata.authentication.type"]).is_some_and(|it| it != "none")
    {
        return Err(Missing(
            "OAUTHBEARER supports only the client_credentials grant with a client secret; remove \
             sasl.oauthbearer.assertion.*, grant.type and metadata.authentication.type",
        ));
    }
    let (parsed, address) = https::parse(url).ok_or(Missing(
        "invalid sasl.oauthbearer.token.endpoint.url; expected https://HOST/PATH, without a user or password",
    ))?;
    let is_encoded =
        get(&["sasl.oauthbearer.header.urlencode"]).is_some_and(|it| it.eq_ignore_ascii_case("true"));
    // As in Java, a property takes precedence over the JAAS option.
    let value = |names: &[&str], in_jaas: &str| -> Option<String> {
        let text = get(names).or_else(|| option(options, in_jaas))?;
        Some(if is_encoded {
            form_urlencoded::byte_serialize(text.as_bytes()).collect()
        } else {
            text.to_owned()
        })
    };
    let id =
        value(&["sasl.oauthbearer.client.credentials.client.id", "sasl.oauthbearer.client.id"], "clientId");
    let secret = value(
        &["sasl.oauthbearer.client.credentials.client.secret", "sasl.oauthbearer.client.secret"],
        "clientSecret",
    );
    let (id, secret) = id.zip(secret).ok_or(Missing(
        "the token endpoint requires sasl.oauthbearer.client.credentials.client.id and \
         sasl.oauthbearer.client.credentials.client.secret, or clientId and clientSecret in sasl.jaas.config",
    ))?;
    let scope =
        value(&["sasl.oauthbearer.scope"], "scope").map(|it| format!("&scope={}", it.replace(' ', "+")));
    Ok(Endpoint {
        url: url.into(),
        address,
        tls: https::is_https(&parsed).then(|| tls(get, options, open)).transpose()?,
        authorization: format!("Basic {}", STANDARD.encode(format!("{id}:{secret}"))).as_str().into(),
        form: format!("grant_type=client_credentials{}", scope.unwrap_or_default()),
    })
}

/// As in both clients, the `ssl.*` properties apply only to brokers. Java has those for the endpoint among the JAAS
/// options, and librdkafka has `https.ca.*`.
fn tls(get: Get<'_, '_>, options: &Options, open: OpenFile<'_>) -> Result<Tls, SecurityError> {
    let setting = |names: &[&str]| {
        names.iter().find_map(|name| match *name {
            "ssl.ca.location" => get(&["https.ca.location"]),
            "ssl.ca.pem" => get(&["https.ca.pem"]),
            "ssl.certificate.location" | "ssl.key.location" => None,
            name => option(options, name),
        })
    };
    let checks_names =
        options.get("ssl.endpoint.identification.algorithm").is_none_or(|it| !it.expose().is_empty());
    Tls::from_settings(&setting, &|name, path| open(&name.replacen("ssl.", "https.", 1), path), checks_names)
}

/// The SASL extensions, each as `NAME=VALUE` followed by U+0001.
pub(crate) fn extensions(get: Get<'_, '_>, options: &Options) -> Result<String, SecurityError> {
    let mut all: BTreeMap<_, _> = options
        .iter()
        .filter_map(|(name, value)| Some((name.strip_prefix("extension_")?, value.expose())))
        .collect();
    for pair in get(&["sasl.oauthbearer.extensions"]).into_iter().flat_map(|list| list.split_terminator(','))
    {
        let (name, value) = pair
            .split_once('=')
            .ok_or(Missing("invalid sasl.oauthbearer.extensions; expected NAME=VALUE,NAME=VALUE"))?;
        all.insert(name.trim(), value.trim());
    }
    Ok(all.into_iter().flat_map(|(name, value)| [name, "=", value, "\u{1}"]).collect())
}
