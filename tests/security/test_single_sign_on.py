"""Logins to the console with OpenID Connect. test_keycloak.py has the same flow in a browser."""

from __future__ import annotations

import ssl
import uuid
from pathlib import Path
from urllib.parse import urlencode

import pytest
from access_site import CALLBACK, Site
from audit_events import AUTHENTICATION, SUCCESS
from identity_providers import Claims, MockProvider, RealProvider, person
from ports import free_port
from sasl_client import is_accepted
from token_issuer import Issuer
from web_client import Request, Response, Served, WebClient, query_of, serving

from cluster import eventually
from security import PASSWORD, certificate_authority

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

LOGON, LOGOFF = 1, 2


def expect_error_page(response: Response, status: int, cause: str) -> None:
    """Check that a page has the cause and a link, and neither redirects nor starts a session."""
    assert response.status == status and cause in response.text and "Try again" in response.text, response.text
    assert (response.headers["Location"], response.headers["Set-Cookie"]) == (None, None)


@pytest.mark.default(normal="single-sign-on")
def test_login_returns_to_its_page_and_logout_ends_the_session(mock_site: Site) -> None:
    site, browser = mock_site, WebClient()
    assert browser.send(site.api("topics")).status == 401
    assert browser.redirect(site.begin_login(browser, person("judy", "a", "b"), "#/topics")) == f"{site.url}/#/topics"
    session = browser.send(site.api("session")).json()
    assert (session["user"], session["groups"]) == ("judy", ["a", "b"])
    assert browser.post(site.api("logout"), {}).status == 200
    assert browser.send(site.api("topics")).status == 401
    events = [(it["class_uid"], it["activity_id"], it["status_id"]) for it in site.events() if it.user == "judy"]
    assert events == [(AUTHENTICATION, LOGON, SUCCESS), (AUTHENTICATION, LOGOFF, SUCCESS)]


@pytest.mark.default
def test_login_with_300_groups_has_one_small_cookie(real_site: Site) -> None:
    groups = sorted(str(uuid.uuid4()) for _ in range(300))
    browser = real_site.sign_on(person("ken", *groups))
    (cookie,) = browser.cookies
    assert len(f"{cookie.name}={cookie.value}") < 200
    assert browser.send(real_site.api("session")).json()["groups"] == groups
    real_site.expect_access(person("ken", *groups), real_site.topic(f"Group:{groups[-1]}"), True)


@pytest.mark.default
def test_login_begins_on_one_node_and_finishes_on_another(real_site: Site) -> None:
    site, browser = real_site, WebClient()
    callback = site.begin_login(browser, person("lena"), node=site.brokers[1])
    assert callback.startswith(site.brokers[0].url + CALLBACK)
    browser.redirect(callback)
    assert [site.user_of(browser, node) for node in site.brokers] == ["lena", "lena"]


@pytest.mark.needs("oidc-provider")
def test_login_behind_a_tls_proxy_keeps_https_and_the_path(binary: Path, tmp_path: Path) -> None:
    port = free_port()
    site = Site(binary, tmp_path, RealProvider, url=f"https://localhost:{port}/kafka")

    def forward(request: Request) -> Served:
        response = WebClient().send(site.node.url + request.path.removeprefix("/kafka"), None, dict(request.headers))
        return response.status, response.headers.items(), response.text.encode()

    with certificate_authority("server") as keys:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(keys / "server.store")
        browser = WebClient(ssl.create_default_context(cafile=keys / "ca.pem"))
    with serving(port, forward, tls), site.running():
        callback = site.begin_login(browser, person("mia"), "#/nodes")
        assert callback.startswith(site.url + CALLBACK)
        assert browser.redirect(callback) == f"{site.url}/#/nodes"
        assert [(it.secure, it.path) for it in browser.cookies] == [(True, "/kafka/api/v1")]
        assert site.user_of(browser) == "mia"


def test_sessions_and_the_password_outlast_the_provider_and_its_keys(real_site: Site) -> None:
    site, waiting, admin = real_site, WebClient(), WebClient()
    browser, token = site.sign_on(person("nina", "operators")), site.provider.token(person("nina"))
    assert is_accepted(site.node.bootstrap, "OAUTHBEARER", "", token)
    callback = site.begin_login(waiting, person("oscar"))
    site.provider.close()
    try:
        expect_error_page(waiting.send(callback), 502, "The identity provider has failed")
        assert is_accepted(site.node.bootstrap, "OAUTHBEARER", "", token)
        site.brokers[1].restart({})
        site.await_brokers()
        # This node has no cached discovery document.
        expect_error_page(waiting.send(site.api("oidc/login", site.brokers[1])), 502, "console.oidc.issuer.url")
        assert admin.post(site.api("login"), {"user": "admin", "password": PASSWORD}).status == 200
        assert {it.send(site.api("acls", node)).status for it in (browser, admin) for node in site.brokers} == {200}
    finally:
        site.provider.start()
    assert site.user_of(browser) == "nina"
    site.expect_access(person("oscar"), site.topic("User:oscar"), True)


def test_callback_works_once_and_only_in_its_own_browser(real_site: Site) -> None:
    site, browser, other, copy = real_site, WebClient(), WebClient(), WebClient()
    callback = site.begin_login(browser, person("peggy"))
    for cookie in browser.cookies:
        copy.cookies.set_cookie(cookie)
    expect_error_page(other.send(callback), 400, "another browser")
    # With the other browser's own state, PKCE makes the provider reject the code.
    state = query_of(site.begin_login(other, person("quinn")))["state"]
    mixed = urlencode(query_of(site.begin_login(browser, person("peggy"))) | {"state": state})
    expect_error_page(other.send(f"{site.url}{CALLBACK}?{mixed}"), 400, "invalid_grant")
    browser.redirect(callback)
    expect_error_page(browser.send(callback), 400, "already finished")
    expect_error_page(copy.send(callback), 400, "already used")
    assert [site.user_of(it) for it in (browser, other, copy)] == ["peggy", None, None]


@pytest.mark.parametrize("page", ["http://{}/", "//{}", "/\\{}", "@{}", "#/\r\nLocation: //{}"])
def test_outside_page_returns_to_the_console(mock_site: Site, page: str) -> None:
    site, browser = mock_site, WebClient()
    callback = site.begin_login(browser, person("rita"), page.format(f"127.0.0.1:{site.provider.port}"))
    assert browser.redirect(callback) == f"{site.url}/"


@pytest.mark.parametrize(
    ("claims", "cause"),
    [
        pytest.param({"aud": "another-client"}, "(aud)", marks=pytest.mark.default(failure="single-sign-on")),
        ({"iss": "another-issuer"}, "(iss)"),
        ({"iat": 1, "exp": 2}, "expired"),
        ({"nonce": "another-login"}, "(nonce)"),
        ({"azp": "another-client"}, "(azp)"),
        ({"preferred_username": ["sam"]}, "console.oidc.user.claim"),
    ],
)
def test_wrong_id_token_gets_a_page_with_the_cause(mock_site: Site, claims: Claims, cause: str) -> None:
    browser = WebClient()
    expect_error_page(browser.send(mock_site.begin_login(browser, person("sam") | claims)), 400, cause)


def test_token_with_another_signature_is_rejected_on_every_port(mock_site: Site, tmp_path: Path) -> None:
    site, browser, claims = mock_site, WebClient(), person("sam", "operators")
    assert isinstance(site.provider, MockProvider)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(site.provider.issuer, "key", Issuer(tmp_path).key)
        expect_error_page(browser.send(site.begin_login(browser, claims)), 400, "signature is invalid")
        assert not is_accepted(site.node.bootstrap, "OAUTHBEARER", "", site.provider.token(claims))
        with site.registry(claims) as registry:
            assert registry.get().status == 401


@pytest.mark.parametrize(
    ("query", "status", "cause"),
    [
        ({}, 400, "has no code"),
        ({"state": "", "code": "a"}, 400, "no cookie for its state"),
        ({"error": "access_denied", "error_description": "<b>No\nentry</b>"}, 400, "&lt;b&gt;No entry&lt;/b&gt;"),
        ({"error": "temporarily_unavailable"}, 502, "temporarily_unavailable"),
    ],
)
def test_failed_callback_shows_its_cause_as_text(mock_site: Site, query: Claims, status: int, cause: str) -> None:
    browser = WebClient()
    query = {"state": query_of(mock_site.begin_login(browser, person("tom")))["state"]} | query
    expect_error_page(browser.send(f"{mock_site.url}{CALLBACK}?{urlencode(query)}"), status, cause)


def test_settings_restrict_the_session_the_email_and_passwords(binary: Path, tmp_path: Path) -> None:
    configs = {"console.oidc.session.ms": "1000", "console.oidc.user.claim": "email", "console.password.login": "admin"}
    with Site(binary, tmp_path).running(configs) as site:
        claims = {"email": "uma@example.com", "email_verified": True}
        browser = site.sign_on(claims)
        eventually("the session ends although it is used", lambda: site.user_of(browser) is None)
        assert "uma@example.com" in [it.user for it in site.events()]
        callback = site.begin_login(browser, claims | {"email_verified": False})
        expect_error_page(browser.send(callback), 400, "email_verified")
        site.tool.text("user", "create", "uma", given=PASSWORD.encode())
        for user, expected in (("uma", None), ("admin", "admin")):
            browser.post(site.api("login"), {"user": user, "password": PASSWORD})
            assert site.user_of(browser) == expected
