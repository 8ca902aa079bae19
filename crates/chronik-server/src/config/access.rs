//! Validates the settings of groups, required claims, trusted proxies and the console's single sign-on.

use std::io;
use std::net::IpAddr;
use std::path::Path;

use chronik_broker::config::{Authorization, BrokerConfigEntry, ConfigType, PasswordLogin};
use chronik_client::is_document_url;
use chronik_metadata::Roles;
use chronik_security::{
    Groups, GroupsClaim, Mechanism, Network, Principal, RequiredClaims, Secret, TokenRules, UnverifiedNames,
    UserClaim,
};
use hyper::Uri;

use super::byte_order_mark::stripped;
use super::described::static_entry;
use super::secured::read_secret;
use super::security::{LISTENER_PREFIX, ListenerView};
use super::{Config, ConfigError, ConsoleAccess, SettingSource, is_loopback};

/// The route to which the provider returns a browser.
pub(crate) const OIDC_CALLBACK: &str = "/api/v1/oidc/callback";
/// The setting with the CAs of the provider's certificate.
pub(crate) const PROVIDER_CA: &str = "sasl.oauthbearer.jwks.ca";

pub(super) const GROUPS_CLAIM: &str = "sasl.oauthbearer.groups.claim.name";
const REQUIRED_CLAIMS: &str = "sasl.oauthbearer.required.claims";
const CONSOLE_REQUIRED_CLAIMS: &str = "console.oidc.required.claims";
const ISSUER_URL: &str = "console.oidc.issuer.url";
const CLIENT_ID: &str = "console.oidc.client.id";
const CLIENT_SECRET: &str = "console.oidc.client.secret";
const REDIRECT_URL: &str = "console.oidc.redirect.url";
/// The settings of single sign-on that have no default. Setting any of them requires a complete set.
const OIDC_SETTINGS: [&str; 7] = [
    ISSUER_URL,
    CLIENT_ID,
    CLIENT_SECRET,
    "console.oidc.client.secret.file",
    REDIRECT_URL,
    "console.oidc.user.claim",
    CONSOLE_REQUIRED_CLAIMS,
];

/// The settings of single sign-on.
#[derive(Debug)]
#[cfg_attr(test, derive(Default))]
pub(crate) struct OidcSettings {
    /// Without a trailing slash.
    pub(crate) issuer: String,
    pub(crate) client_id: String,
    pub(crate) client_secret: Option<Secret>,
    /// The redirect URL up to [`OIDC_CALLBACK`], exactly as written.
    pub(crate) console_url: String,
    /// The path that a proxy adds, or empty.
    pub(crate) path_prefix: String,
    /// Whether browsers reach the console over TLS.
    pub(crate) is_https: bool,
    /// Separated by spaces.
    pub(crate) scopes: String,
    /// The rules for an ID token, except for the issuer, whose exact spelling comes from discovery.
    pub(crate) rules: TokenRules,
    pub(crate) session_ms: u64,
    pub(crate) ca_path: Option<String>,
}

/// Parses a URL to which secrets may be sent: `https://`, or `http://` on loopback.
pub(crate) fn private_url(text: &str) -> Option<Uri> {
    let url: Uri =
        text.parse().ok().filter(|_| is_document_url(text) && text.is_ascii() && !text.contains('#'))?;
    let host = url.host()?.trim_matches(['[', ']']).to_ascii_lowercase();
    (url.scheme_str() == Some("https") || is_loopback(&host) || host.ends_with(".localhost")).then_some(url)
}

fn parse_claim((text, written): (&str, SettingSource)) -> Result<GroupsClaim, ConfigError> {
    GroupsClaim::parse(text).ok_or_else(|| ConfigError::Value {
        written,
        value: text.to_owned(),
        form: "a claim's name such as groups, or a path such as $.realm_access.roles".to_owned(),
        detail: text.contains("[*]").then(|| {
            "a path cannot select from a list; make the identity provider send a list of the groups' names".to_owned()
        }),
    })
}

fn parse_required((text, written): (&str, SettingSource)) -> Result<RequiredClaims, ConfigError> {
    RequiredClaims::parse(text).ok_or_else(|| ConfigError::Value {
        written,
        value: text.to_owned(),
        form: "a list of CLAIM=VALUE, such as hd=example.com;groups=ops".to_owned(),
        detail: None,
    })
}

impl ListenerView<'_> {
    /// The node's rules for all tokens, with the values that this listener overrides.
    pub(super) fn token_rules(&self) -> Result<TokenRules, ConfigError> {
        let mechanism = Mechanism::OAuthBearer;
        let is_exempt = ["", "oauthbearer."].iter().any(|prefix| {
            let name = format!("{LISTENER_PREFIX}{}.{prefix}{REQUIRED_CLAIMS}", self.name);
            self.config.values.is_listener_setting_empty(&name)
        });
        let required = self.mechanism_text(mechanism, REQUIRED_CLAIMS).filter(|_| !is_exempt);
        let is_allowed = self.mechanism_value(mechanism, "sasl.oauthbearer.allow.unverified.user")?;
        Ok(TokenRules {
            groups_claim: self.mechanism_text(mechanism, GROUPS_CLAIM).map(parse_claim).transpose()?,
            required_claims: required.map(parse_required).transpose()?.unwrap_or_default(),
            unverified_names: self.config.unverified_names(is_allowed),
            skew_ms: self.token_skew_ms()?,
            ..TokenRules::default()
        })
    }
}

impl Config {
    /// The rules for all tokens, from the settings without a listener prefix.
    fn token_rules(&self) -> Result<TokenRules, ConfigError> {
        Ok(TokenRules {
            groups_claim: self.groups_claim()?,
            required_claims: self
                .required_claims(REQUIRED_CLAIMS, self.sasl_oauthbearer_required_claims.as_deref())?,
            unverified_names: self.unverified_names(self.sasl_oauthbearer_allow_unverified_user),
            skew_ms: i64::from(self.sasl_oauthbearer_clock_skew_seconds) * 1_000,
            ..TokenRules::default()
        })
    }

    fn required_claims(&self, name: &str, text: Option<&str>) -> Result<RequiredClaims, ConfigError> {
        parse_required((text.unwrap_or_default(), self.values.written(name)))
    }

    /// Kafka accepts unverified names, so clients keep working unless the console would reject the same person.
    fn unverified_names(&self, is_allowed: Option<bool>) -> UnverifiedNames {
        match is_allowed {
            Some(true) => UnverifiedNames::Accept,
            None if self.console_oidc_issuer_url.is_none() => UnverifiedNames::Warn,
            Some(false) | None => UnverifiedNames::Reject,
        }
    }

    /// The groups claim without a listener prefix.
    fn groups_claim(&self) -> Result<Option<GroupsClaim>, ConfigError> {
        self.sasl_oauthbearer_groups_claim_name
            .as_deref()
            .map(|text| parse_claim((text, self.values.written(GROUPS_CLAIM))))
            .transpose()
    }

    /// Rejects an invalid claim path, and incomplete or unsafe settings for single sign-on.
    pub(super) fn check_access(
        &mut self,
        read: impl FnMut(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<(), ConfigError> {
        self.token_rules()?;
        self.check_trusted_proxies()?;
        self.warn_of_unmatched_settings()?;
        let Some(OidcSettings { rules: console, .. }) = self.oidc_settings(read)? else { return Ok(()) };
        let (security, claim) = (self.security_config(), &console.subject_claim);
        if security.authorization == Authorization::AuditOnly {
            return Err(ConfigError::Unprotected(format!(
                "{ISSUER_URL} is set, but security=transition does not enforce ACLs, so every user of the provider \
                 could read all topics; enable single sign-on after the transition"
            )));
        }
        for listener in self.listener_settings()? {
            let (name, Some(rules)) = (listener.shown, listener.tokens.map(|it| it.rules)) else { continue };
            if rules.groups_claim.is_some() && console.groups_claim.is_none() {
                return Err(ConfigError::Unprotected(format!(
                    "listener {name} reads groups from tokens, but single sign-on does not, so the console would \
                     ignore their DENY ACLs; also set {GROUPS_CLAIM} without a listener prefix"
                )));
            }
            if !rules.required_claims.is_empty() && console.required_claims.is_empty() {
                self.values.warn(format!(
                    "Listener {name} requires claims, but single sign-on does not, so the console admits users whom \
                     the listener rejects; set {CONSOLE_REQUIRED_CLAIMS}"
                ));
            }
            let is_same = rules.strimzi.as_ref().map_or(rules.subject_claim == *claim, |strimzi| {
                strimzi.user_claims.first() == UserClaim::parse(claim, "").as_ref()
            });
            if !is_same && self.console_oidc_user_claim.is_none() {
                self.values.warn(format!(
                    "Single sign-on reads the user from the claim '{claim}', but listener {name} does not, so one \
                     person may have two principals; set console.oidc.user.claim"
                ));
            }
        }
        for user in [Principal::user(Principal::ADMIN), Principal::anonymous()] {
            if security.super_users.contains(&user) {
                self.values.warn(format!(
                    "super.users has {user}, so the identity provider's user of that name is a super user in the \
                     console; remove the entry, or reserve the name at the provider"
                ));
            }
        }
        Ok(())
    }

    fn check_trusted_proxies(&self) -> Result<(), ConfigError> {
        let is_wrong = |host: &&String| host.parse::<IpAddr>().is_err() && Network::parse(host).is_err();
        self.http_trusted_proxies.iter().find(is_wrong).map_or(Ok(()), |host| {
            Err(ConfigError::Value {
                written: self.values.written("http.trusted.proxies"),
                value: host.clone(),
                form: "a list of IP addresses and networks, such as 10.0.0.7,10.1.0.0/16".to_owned(),
                detail: None,
            })
        })
    }

    /// Warns of settings that can match no user and no request.
    fn warn_of_unmatched_settings(&mut self) -> Result<(), ConfigError> {
        // Controllers often share the brokers' settings, and decide for the users that brokers forward.
        if self.roles() == Roles::Controller {
            return Ok(());
        }
        let rules: Vec<_> =
            self.all_listener_settings()?.into_iter().filter_map(|it| Some(it.tokens?.rules)).collect();
        let has_sign_on = self.console_oidc_issuer_url.is_some();
        let mut warnings = Vec::new();
        if rules.is_empty() && !has_sign_on {
            let unused = [GROUPS_CLAIM, REQUIRED_CLAIMS].into_iter().filter(|name| self.values.is_set(name));
            warnings.extend(unused.map(|name| {
                format!(
                    "{name} has no effect, because this node accepts no tokens; set \
                     sasl.oauthbearer.jwks.endpoint.url or {ISSUER_URL}"
                )
            }));
        }
        let reads_groups = rules.iter().any(|it| it.groups_claim.is_some())
            || has_sign_on && self.sasl_oauthbearer_groups_claim_name.is_some();
        for user in &self.security_config().super_users {
            let remedy = match user.to_string().strip_prefix(Groups::PREFIX) {
                Some(_) if !reads_groups => {
                    format!("this node reads no groups from tokens; set {GROUPS_CLAIM}")
                }
                Some("*") => "name each group".to_owned(),
                None if user.kind() != Principal::USER => "write User:NAME or Group:NAME".to_owned(),
                Some(_) | None => continue,
            };
            warnings.push(format!("super.users has {user}, which matches no user: {remedy}"));
        }
        if has_sign_on && self.console == Some(ConsoleAccess::Off) {
            warnings.push(format!("{ISSUER_URL} has no effect, because console is off; remove one of them"));
        }
        let hosts = self.http_hosts.iter().flat_map(|names| names.split(',')).map(str::trim);
        let is_wrong = |host: &&str| {
            host.contains([':', '/', '*', ' ']) && host.trim_matches(['[', ']']).parse::<IpAddr>().is_err()
        };
        warnings.extend(hosts.filter(is_wrong).map(|host| {
            format!("http.hosts has '{host}', which matches no request; list whole host names, without scheme or port")
        }));
        for warning in warnings {
            self.values.warn(warning);
        }
        Ok(())
    }

    /// Whether only the built-in administrator may log in to the console with a password.
    pub(crate) fn is_password_login_for_admin_only(&self) -> bool {
        self.console_password_login == PasswordLogin::Admin
    }

    /// The host of the redirect URL.
    pub(crate) fn oidc_host(&self) -> Option<String> {
        Some(private_url(self.console_oidc_redirect_url.as_deref()?)?.host()?.to_owned())
    }

    /// The settings of single sign-on, if it is enabled. It reads the secret's file, and never contacts the provider.
    pub(crate) fn oidc_settings(
        &self,
        mut read: impl FnMut(&Path) -> io::Result<Vec<u8>>,
    ) -> Result<Option<OidcSettings>, ConfigError> {
        let Some(given) = OIDC_SETTINGS.into_iter().find(|name| self.values.is_set(name)) else {
            return Ok(None);
        };
        let given = self.values.written(given);
        let required = |name: &str, value: Option<String>| {
            value.ok_or_else(|| {
                ConfigError::Contradiction(format!(
                    "{given} is set, but single sign-on also needs {name}; set it, or remove all console.oidc settings"
                ))
            })
        };
        let issuer = required(ISSUER_URL, self.console_oidc_issuer_url.clone())?;
        let client_id = required(CLIENT_ID, self.console_oidc_client_id.clone())?;
        let redirect_url = required(REDIRECT_URL, self.console_oidc_redirect_url.clone())?;
        let general = self.token_rules()?;
        let own_claims =
            self.required_claims(CONSOLE_REQUIRED_CLAIMS, self.console_oidc_required_claims.as_deref())?;
        self.oidc_url(ISSUER_URL, &issuer, "")?;
        let redirect = self.oidc_url(REDIRECT_URL, &redirect_url, OIDC_CALLBACK)?;
        if self.security_config().authorization == Authorization::Off {
            return Err(ConfigError::Unprotected(format!(
                "{given} is set, but authorization is off, so every user of the provider would have full access; set \
                 CHRONIK_ADMIN_PASSWORD, or CHRONIK_CLUSTER_SECRET in a cluster"
            )));
        }
        let secret =
            (self.console_oidc_client_secret.as_ref(), self.console_oidc_client_secret_file.as_deref());
        let scopes =
            self.console_oidc_scopes.iter().flat_map(|it| it.split_whitespace()).filter(|it| *it != "openid");
        let user_claim =
            self.console_oidc_user_claim.as_ref().unwrap_or(&self.sasl_oauthbearer_sub_claim_name);
        let before_callback = |text: &str| text.strip_suffix(OIDC_CALLBACK).unwrap_or_default().to_owned();
        Ok(Some(OidcSettings {
            issuer: issuer.trim_end_matches('/').to_owned(),
            client_secret: read_secret(self, CLIENT_SECRET, secret, &mut read)?.as_ref().map(stripped),
            console_url: before_callback(&redirect_url),
            path_prefix: before_callback(redirect.path()),
            is_https: redirect.scheme_str() == Some("https"),
            scopes: std::iter::once("openid").chain(scopes).collect::<Vec<_>>().join(" "),
            rules: TokenRules {
                audiences: vec![client_id.clone()],
                subject_claim: user_claim.clone(),
                subject_setting: "console.oidc.user.claim and console.oidc.scopes",
                required_claims: general.required_claims.and(own_claims),
                ..general
            },
            client_id,
            session_ms: self.console_oidc_session_ms,
            ca_path: self.sasl_oauthbearer_jwks_ca.as_ref().map(|path| path.display().to_string()),
        }))
    }

    /// Parses a URL whose path has this ending. A semicolon would end the path of a cookie.
    fn oidc_url(&self, name: &str, text: &str, ending: &str) -> Result<Uri, ConfigError> {
        let url = private_url(text).filter(|url| url.path().ends_with(ending) && !text.contains(['?', ';']));
        url.ok_or_else(|| ConfigError::Value {
            written: self.values.written(name),
            value: if text.contains('@') { "***" } else { text }.to_owned(),
            form: format!("a URL of the form https://HOST[/PATH]{ending}, without credentials or a query"),
            detail: if text.contains("?appid=") {
                Some(
                    "an application's own signing key is not supported; remove that key in Entra ID"
                        .to_owned(),
                )
            } else {
                text.starts_with("http://").then(|| "http:// is allowed only on loopback".to_owned())
            },
        })
    }

    /// Describes the groups claims that differ from the one without a prefix, so that `doctor` can compare them.
    pub(super) fn listener_claim_entries(&self) -> impl Iterator<Item = BrokerConfigEntry> {
        // Loading the configuration has already reported any error.
        let general = self.groups_claim().unwrap_or_default();
        self.listener_settings().unwrap_or_default().into_iter().filter_map(move |listener| {
            let claim =
                listener.tokens?.rules.groups_claim.filter(|claim| Some(claim) != general.as_ref())?;
            let name = format!(
                "{LISTENER_PREFIX}{}.oauthbearer.{GROUPS_CLAIM}",
                listener.shown.to_ascii_lowercase()
            );
            Some(BrokerConfigEntry {
                value: Some(claim.to_string()),
                is_sensitive: false,
                config_type: ConfigType::String,
                ..static_entry(&name, "", "The token claim that holds the user's groups on this listener.")
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Command, load};

    const COMPLETE: &str = "admin.password=pencil\nconsole.oidc.issuer.url=https://id.example/main/\n\
        console.oidc.client.id=chronik\nconsole.oidc.client.secret=hunter2\n\
        console.oidc.redirect.url=https://kafka.example/ui/api/v1/oidc/callback\n";
    const SECRET_FILE: &str = "\u{feff}hunter2\r\n";

    fn read(properties: &str) -> Result<Config, String> {
        let loaded =
            load(["chronik-server".into(), "--properties=p".into()], [], |path| match path.to_str() {
                Some("p") => Ok(properties.into()),
                Some("secret") => Ok(SECRET_FILE.into()),
                _ => Err(io::ErrorKind::NotFound.into()),
            });
        let Command::Run(config) = loaded.map_err(|error| error.to_string())? else {
            panic!("there is a command")
        };
        Ok(*config)
    }

    #[test]
    fn issuer_secret_file_and_scopes_are_normalized() {
        let config =
            read(&COMPLETE.replace("secret=hunter2", "secret.file=secret\nconsole.oidc.scopes=a,b")).unwrap();
        let settings = config.oidc_settings(|_| Ok(SECRET_FILE.into())).unwrap().unwrap();
        assert!(!format!("{settings:?}").contains("hunter2"));
        assert_eq!(settings.client_secret.unwrap().expose(), "hunter2");
        assert_eq!(
            [settings.issuer, settings.path_prefix, settings.scopes],
            ["https://id.example/main", "/ui", "openid a b"]
        );
        assert_eq!(config.oidc_host().as_deref(), Some("kafka.example"));
    }

    #[test]
    fn incomplete_or_unsafe_settings_fail_with_one_line() {
        for (old, new, cause) in [
            (ISSUER_URL, "#", ISSUER_URL),
            (CLIENT_ID, "#", CLIENT_ID),
            (REDIRECT_URL, "#", REDIRECT_URL),
            ("admin.password", "#", "authorization is off"),
            ("https://id", "http://id", "loopback"),
            ("https://kafka", "http://localhost.kafka", "loopback"),
            ("https://id", "https://a:hunter2@id", "credentials"),
            ("pencil", "pencil\nsecurity=transition", "does not enforce ACLs"),
            ("/callback", "", OIDC_CALLBACK),
            ("secret=hunter2", "secret.file=absent", "cannot be read"),
            ("pencil", "pencil\nsasl.oauthbearer.groups.claim.name=$.a[0]", "$.realm_access.roles"),
        ] {
            let error = read(&COMPLETE.replace(old, new)).map(drop).unwrap_err();
            assert!(error.contains(cause) && !error.contains("hunter2") && !error.contains('\n'), "{error}");
        }
    }

    #[test]
    fn listener_overrides_the_groups_claim_and_describes_it() {
        let own = format!("listener.name.b.oauthbearer.{GROUPS_CLAIM}");
        let config = read(&format!(
            "listeners=A://:9092,B://:9094\nlistener.security.protocol.map=A:SASL_PLAINTEXT,B:SASL_PLAINTEXT\n\
             sasl.enabled.mechanisms=OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url=file:/keys\n\
             sasl.oauthbearer.expected.audience=a\nsasl.oauthbearer.expected.issuer=i\n{GROUPS_CLAIM}=groups\n{own}=roles"
        ))
        .unwrap();
        let claims =
            config.listener_settings().unwrap().into_iter().map(|it| it.tokens.unwrap().rules.groups_claim);
        assert_eq!(claims.collect::<Vec<_>>(), ["groups", "roles"].map(GroupsClaim::parse));
        let described: Vec<_> = config.listener_claim_entries().map(|it| (it.name, it.value)).collect();
        assert_eq!(described, [(own, Some("roles".to_owned()))]);
    }

    #[test]
    fn claims_of_listeners_and_super_users_are_checked_against_single_sign_on() {
        let warnings = |setting: &str| {
            let config = read(&format!(
                "{COMPLETE}listeners=A://:9092\nlistener.security.protocol.map=A:SASL_PLAINTEXT\n\
                 sasl.enabled.mechanisms=SCRAM-SHA-512,OAUTHBEARER\nsasl.oauthbearer.jwks.endpoint.url=file:/keys\n\
                 sasl.oauthbearer.expected.audience=a\nsasl.oauthbearer.expected.issuer=i\n\
                 listener.name.a.oauthbearer.sasl.oauthbearer.{setting}"
            ));
            config.map(|config| config.values.warnings().concat())
        };
        assert!(warnings("groups.claim.name=g").unwrap_err().contains("without a listener prefix"));
        let risky = warnings("sub.claim.name=email\nsuper.users=User:admin;User:ANONYMOUS").unwrap();
        let safe = warnings("sub.claim.name=email\nconsole.oidc.user.claim=sub").unwrap();
        for part in ["two principals", "has User:admin", "has User:ANONYMOUS"] {
            assert!(risky.contains(part) && !safe.contains(part), "{part}");
        }
    }

    #[test]
    fn kafka_variables_set_the_groups_claim() {
        let variables = [
            ("LISTENERS", "A://:9092,B://:9094"),
            ("LISTENER_SECURITY_PROTOCOL_MAP", "A:SASL_PLAINTEXT,B:SASL_PLAINTEXT"),
            ("SASL_ENABLED_MECHANISMS", "OAUTHBEARER"),
            ("SASL_OAUTHBEARER_JWKS_ENDPOINT_URL", "file:/keys"),
            ("SASL_OAUTHBEARER_EXPECTED_AUDIENCE", "a"),
            ("SASL_OAUTHBEARER_EXPECTED_ISSUER", "i"),
            ("SASL_OAUTHBEARER_GROUPS_CLAIM_NAME", "groups"),
            ("LISTENER_NAME_B_OAUTHBEARER_SASL_OAUTHBEARER_GROUPS_CLAIM_NAME", "roles"),
        ]
        .map(|(name, value)| (format!("KAFKA_{name}").into(), value.into()));
        let loaded = load(["chronik-server".into()], variables, |_| Err(io::ErrorKind::NotFound.into()));
        let Command::Run(config) = loaded.unwrap() else { panic!("there is a command") };
        let claims =
            config.listener_settings().unwrap().into_iter().map(|it| it.tokens.unwrap().rules.groups_claim);
        assert_eq!(claims.collect::<Vec<_>>(), ["groups", "roles"].map(GroupsClaim::parse));
    }
}
