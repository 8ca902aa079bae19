//! Tests single sign-on on a node's HTTP port. The test plays the browser, behind a proxy that adds TLS and a path.

#![cfg(test)]

mod provider;

use std::collections::VecDeque;
use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

use aws_lc_rs::digest::{SHA256, digest};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use chronik_net::{Clock, ListenerSecurity, Mechanisms, Socket};
use chronik_security::Mechanism;
use chronik_server::config::{self, Command};
use chronik_server::health::Phase;
use chronik_server::http::{self, Site};
use chronik_server::metrics::Telemetry;
use serde_json::{Value, json};

use self::provider::{DISCOVERY, Provider};
use super::{TIMEOUT, close, eventually, start};

const CONSOLE: &str = "https://kafka.example/ui/";

struct Browser {
    address: SocketAddr,
    provider: Arc<Provider>,
}

fn with_node(flags: &[&str], test: impl FnOnce(&Browser)) {
    let (provider, directory) = (Provider::start(), tempfile::tempdir().unwrap());
    let variables = [
        ("CHRONIK_DATA_DIR", directory.path().to_str().unwrap()),
        ("CHRONIK_ADMIN_PASSWORD", "pencil"),
        ("CHRONIK_SASL_OAUTHBEARER_GROUPS_CLAIM_NAME", "groups"),
        ("CHRONIK_CONSOLE_OIDC_ISSUER_URL", &provider.url),
        ("CHRONIK_CONSOLE_OIDC_CLIENT_ID", "chronik"),
        ("CHRONIK_CONSOLE_OIDC_CLIENT_SECRET", "hunter:2"),
        ("CHRONIK_CONSOLE_OIDC_REDIRECT_URL", &format!("{CONSOLE}api/v1/oidc/callback")),
    ]
    .map(|(name, value)| (name.into(), value.into()));
    let arguments = ["chronik-server"].iter().chain(flags).map(Into::into);
    let Command::Run(config) = config::load(arguments, variables, |_| Ok(Vec::new())).unwrap() else {
        panic!("there is a command")
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap();
    let security = Arc::new(ListenerSecurity {
        mechanisms: Mechanisms { encrypted: Mechanism::ALL.into(), plain: Mechanism::ALL.into() },
        console_keys: http::console_keys(&config, &config.node_proof().unwrap()),
        ..ListenerSecurity::default()
    });
    let socket = runtime.block_on(tokio::net::TcpListener::bind("127.0.0.1:0")).unwrap();
    let sockets = [Socket { name: None, security, socket, waiting: VecDeque::new() }];
    let telemetry = Telemetry::new(Clock::start(), 1);
    let site =
        Site::of_node(&config, http::ConsoleSettings::load(&config).unwrap(), false, &sockets, &telemetry)
            .unwrap();
    let node = start(*config, Arc::clone(&telemetry)).unwrap();
    telemetry.health.enter(Phase::Serving);
    let port = http::open("127.0.0.1", 0).unwrap();
    let browser = Browser { address: port.addresses()[0], provider };
    let worker = port.serve(site, Arc::new(|name, text| panic!("{name}: {text}"))).unwrap();
    assert!(browser.provider.requests.lock().is_empty(), "the start does not contact the provider");
    test(&browser);
    worker.stop();
    close(node);
}

/// The first header of a message with this name, or the empty string.
fn header<'a>(message: &'a str, name: &str) -> &'a str {
    message.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(": ")).unwrap_or_default()
}

fn parameter(text: &str, name: &str) -> String {
    form_urlencoded::parse(text.as_bytes()).find(|(key, _)| key == name).unwrap().1.into_owned()
}

/// The header with which a browser returns the first cookie of a response.
fn cookie(response: &str) -> String {
    format!("Cookie: {}\r\n", header(response, "set-cookie").split(';').next().unwrap())
}

#[track_caller]
fn assert_response(response: &str, status: u16, part: &str) {
    assert!(response.starts_with(&format!("HTTP/1.1 {status}")) && response.contains(part), "{response}");
    assert!(!response.contains("hunter"), "{response}");
    assert!(
        status < 400 || [header(response, "location"), header(response, "set-cookie")] == [""; 2],
        "{response}"
    );
}

impl Browser {
    fn send(&self, method: &str, path: &str, headers: &str, body: &str) -> String {
        let (mut stream, mut response) = (TcpStream::connect(self.address).unwrap(), String::new());
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        let request = format!(
            "{method} /api/v1/{path} HTTP/1.1\r\nHost: kafka.example\r\nOrigin: https://kafka.example\r\n{headers}\
             Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        );
        stream.write_all(request.as_bytes()).unwrap();
        stream.read_to_string(&mut response).unwrap();
        response
    }

    /// Begins a login, and lets the provider issue a token in which `changes` replace the usual claims.
    fn begin(&self, page: &str, changes: &Value) -> String {
        let begun = self.send("GET", &format!("oidc/login?page={page}"), "", "");
        assert_response(&begun, 303, "; HttpOnly; SameSite=Lax; Secure; Path=/ui/api/v1/oidc; Max-Age=600");
        let mut claims = json!({
            "iss": format!("{}/", self.provider.url), "aud": "chronik", "sub": "al", "groups": [],
            "iat": 0, "exp": 99_999_999_999_u64, "nonce": parameter(header(&begun, "location"), "nonce"),
        });
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        self.provider.issue(&claims);
        begun
    }

    fn call_back(&self, begun: &str, query: &str, cookie: &str) -> String {
        let path = format!("oidc/callback?state={}&{query}", parameter(header(begun, "location"), "state"));
        self.send("GET", &path, &format!("{cookie}Sec-Fetch-Site: cross-site\r\n"), "")
    }

    fn finish(&self, begun: &str) -> String {
        self.call_back(begun, "code=c", &cookie(begun))
    }

    fn sign_on(&self, changes: &Value) -> String {
        self.finish(&self.begin("", changes))
    }

    fn session(&self, login: &str) -> Value {
        let response = self.send("GET", "session", &cookie(login), "");
        serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
    }
}

#[test]
fn login_with_300_groups_keeps_the_page_and_a_small_cookie_until_the_logout() {
    with_node(&[], |browser| {
        let groups: Vec<String> = (0..300).map(|number| format!("{number:036}")).collect();
        let begun = browser.begin("%23/topics/a%3Fb=c", &json!({ "groups": groups }));
        let login = browser.finish(&begun);
        assert_response(&login, 303, "; HttpOnly; SameSite=Strict; Secure; Path=/ui/api/v1\r\n");
        assert_eq!(header(&login, "location"), format!("{CONSOLE}#/topics/a?b=c"));
        assert!(cookie(&login).len() < 100 && login.contains("Max-Age=0"));
        let redeemed = browser.provider.requests.lock()["/token_endpoint"].clone();
        assert_eq!(
            header(&redeemed, "authorization"),
            format!("Basic {}", STANDARD.encode("chronik:hunter%3A2"))
        );
        let challenge =
            URL_SAFE_NO_PAD.encode(digest(&SHA256, parameter(&redeemed, "code_verifier").as_bytes()));
        assert_eq!(parameter(header(&begun, "location"), "code_challenge"), challenge);
        let session = browser.session(&login);
        assert_eq!((&session["user"], &session["groups"]), (&json!("al"), &json!(groups)));
        assert_response(&browser.send("POST", "logout", &cookie(&login), "{}"), 200, "logged out");
        assert_eq!(browser.session(&login)["sso_url"], CONSOLE);
        for page in ["https://other.example/", "//other.example", "../", "%23/a%0D%0Ab"] {
            assert_eq!(header(&browser.finish(&browser.begin(page, &json!({}))), "location"), CONSOLE);
        }
    });
}

#[test]
fn bad_tokens_and_callbacks_get_a_page_with_the_cause() {
    with_node(&[], |browser| {
        let metadata = browser.provider.responses.lock()[DISCOVERY].clone();
        browser.provider.set(DISCOVERY, json!({ "issuer": "https://other.example" }));
        assert_response(&browser.send("GET", "oidc/login", "", ""), 502, "console.oidc.issuer.url");
        browser.provider.set(DISCOVERY, metadata);
        for claim in ["iss", "aud", "azp", "nonce", "exp"] {
            assert_response(&browser.sign_on(&json!({ claim: "other" })), 400, &format!("({claim})"));
        }
        assert_response(&browser.sign_on(&json!({ "groups": 1 })), 400, "'groups'");
        let [other, begun] = [(); 2].map(|()| browser.begin("", &json!({})));
        for cookie in [String::new(), cookie(&other)] {
            assert_response(&browser.call_back(&begun, "code=c", &cookie), 400, "another browser");
        }
        assert_response(&browser.call_back(&begun, "error=%3Cb%3E", &cookie(&begun)), 400, "&lt;b&gt;");
        let with_old_key = browser.provider.responses.lock()["/token_endpoint"].clone();
        browser.provider.issue(&json!({}));
        for (response, status, cause) in [
            (with_old_key, 400, "not signed with a key"),
            (json!({ "error": "invalid_grant" }), 400, "already used"),
            (
                json!({ "error": "invalid_client", "error_description": "hunter:2" }),
                502,
                "console.oidc.client.secret",
            ),
            (json!({ "id_token": "a".repeat(1 << 20) }), 502, "too long"),
        ] {
            browser.provider.set("/token_endpoint", response);
            assert_response(&browser.finish(&begun), status, cause);
        }
        assert_response(
            &browser.send("GET", "oidc/login", "Sec-Fetch-Site: cross-site\r\n", ""),
            403,
            "Cross-origin",
        );
    });
}

#[test]
fn user_info_supplies_absent_claims_for_the_same_verified_user() {
    with_node(&["--console-oidc-user-claim=email"], |browser| {
        let sign_on = |sub: &str, is_verified: bool| {
            let info = json!({ "sub": sub, "email": "a@b", "email_verified": is_verified, "groups": "x,y" });
            browser.provider.set("/userinfo_endpoint", info);
            browser.sign_on(&json!({ "groups": null }))
        };
        let session = browser.session(&sign_on("al", true));
        assert_eq!((&session["user"], &session["groups"]), (&json!("a@b"), &json!(["x,y"])));
        assert_response(&sign_on("bo", true), 400, "(sub)");
        assert_response(&sign_on("al", false), 400, "email_verified");
    });
}

#[test]
fn secret_is_posted_if_the_provider_requires_it_and_the_session_expires_despite_use() {
    with_node(&["--console-oidc-session-ms=1000"], |browser| {
        let mut metadata = browser.provider.responses.lock()[DISCOVERY].clone();
        metadata["token_endpoint_auth_methods_supported"] = json!(["client_secret_post"]);
        browser.provider.set(DISCOVERY, metadata);
        let login = browser.sign_on(&json!({}));
        assert_response(&login, 303, "chronik-console");
        let redeemed = browser.provider.requests.lock()["/token_endpoint"].clone();
        assert_eq!(
            (header(&redeemed, "authorization"), &*parameter(&redeemed, "client_secret")),
            ("", "hunter:2")
        );
        eventually("the session expires", || browser.session(&login)["needs_login"] == true);
    });
}

#[test]
fn hanging_provider_blocks_neither_sessions_nor_the_admin_password() {
    with_node(&["--console-password-login=admin"], |browser| {
        let login = browser.sign_on(&json!({}));
        browser.provider.responses.lock().clear();
        let begin = || browser.send("GET", "oidc/login", "", "");
        let pending = begin();
        let with_password = |user: &str| {
            browser.send("POST", "login", "", &json!({ "user": user, "password": "pencil" }).to_string())
        };
        std::thread::scope(|scope| {
            for _ in 0..16 {
                scope.spawn(|| assert_response(&browser.finish(&pending), 502, "Try again"));
            }
            eventually("all requests are in flight", || browser.provider.held.lock().len() == 16);
            assert_response(&begin(), 303, "authorization_endpoint");
            assert_response(&browser.finish(&pending), 502, "too many logins");
            assert_eq!(browser.session(&login)["user"], "al");
            assert_eq!(browser.session(&with_password("admin"))["user"], "admin");
            assert_response(&with_password("al"), 403, "built-in");
            browser.provider.held.lock().clear();
        });
    });
}

#[test]
fn absent_groups_are_rejected_only_if_a_configured_scope_was_not_granted() {
    with_node(&["--console-oidc-scopes=profile,teams"], |browser| {
        browser.provider.set("/userinfo_endpoint", json!({ "sub": "al" }));
        for (groups, scope, status, part) in [
            (None, Some("openid teams2"), 400, "scope 'teams'"),
            (None, Some("teams"), 303, CONSOLE),
            (None, None, 303, CONSOLE),
            (Some("a"), Some("openid"), 303, CONSOLE),
        ] {
            let begun = browser.begin("", &json!({ "groups": groups }));
            let mut tokens = browser.provider.responses.lock()["/token_endpoint"].clone();
            tokens["scope"] = json!(scope);
            browser.provider.set("/token_endpoint", tokens);
            assert_response(&browser.finish(&begun), status, part);
        }
    });
}
