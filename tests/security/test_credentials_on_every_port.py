"""A credential gives the same user, groups and refusals on the Kafka port, console, registry and catalog."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from access_site import GROUPS_CLAIM, Site
from audit_events import AUTHENTICATION, SUCCESS
from identity_providers import Claims
from registry_port import RegistryPort, basic
from sasl_client import is_accepted
from varied_provider import VariedProvider
from web_client import Response, WebClient

from data import topic_name
from security import PASSWORD, await_line

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

USER_CLAIM, REQUIRED = "sasl.oauthbearer.sub.claim.name", "sasl.oauthbearer.required.claims"
PORTS = ("kafka", "console", "registry", "catalog")
CONTRACTOR = {"realm_access": {"roles": ["contractors"]}}


def provider_of(site: Site) -> VariedProvider:
    assert isinstance(site.provider, VariedProvider)
    return site.provider


@pytest.fixture(scope="module")
def shared_site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    configs = {USER_CLAIM: "email", GROUPS_CLAIM: "$.realm_access.roles"}
    with Site(binary, tmp_path_factory.mktemp("identity"), VariedProvider).running(configs) as site:
        # Events list only the groups that an ACL names.
        site.topic(deny="Group:contractors")
        yield site


@pytest.fixture
def site(shared_site: Site) -> Site:
    """One node, whose users are named by `email` and have Keycloak's roles as groups."""
    provider = provider_of(shared_site)
    provider.access_token, provider.user_info = "opaque", (200, '{"sub": "subject"}')
    return shared_site


def sign_on(site: Site, claims: Claims, browser: WebClient | None = None) -> Response:
    """Return the response to the callback of a login."""
    browser = browser or WebClient()
    return browser.send(site.begin_login(browser, claims))


def admitting_over_http(site: Site, authorization: str) -> set[str]:
    with RegistryPort(site.node, authorization) as registry:
        statuses = {"registry": registry.get().status}
    statuses["catalog"] = (
        WebClient().send(f"{site.url}/iceberg/v1/config", None, {"Authorization": authorization}).status
    )
    assert set(statuses.values()) <= {200, 401}, statuses
    return {port for port, status in statuses.items() if status == 200}


def admitting(site: Site, claims: Claims) -> set[str]:
    """Present a token to each port, and return those that accept it."""
    token = site.provider.token(claims)
    ports = admitting_over_http(site, f"Bearer {token}")
    ports |= {"kafka"} if is_accepted(site.node.bootstrap, "OAUTHBEARER", "", token) else set()
    return ports | ({"console"} if sign_on(site, claims).status == 303 else set())


def expect_logins(site: Site, user: str, groups: list[str] | None) -> None:
    """Check that the event of each port names the user, with these groups, or as rejected."""
    by_service = {
        it["service"]["name"]: [group["name"] for group in it["user"].get("groups", [])]
        if it["status_id"] == SUCCESS
        else None
        for it in site.events()
        if it["class_uid"] == AUTHENTICATION and it.user == user
    }
    assert list(by_service.values()) == [groups] * len(PORTS), by_service


@pytest.mark.parametrize(
    ("claims", "groups"),
    [
        pytest.param({}, [], id="no-groups"),
        pytest.param(CONTRACTOR | {"email_verified": True}, ["contractors"], id="member"),
        pytest.param(CONTRACTOR | {"other": "x" * 30_000}, ["contractors"], id="large"),
        pytest.param({"email_verified": False}, None, id="unverified"),
        pytest.param({"email_verified": "false"}, None, id="unverified-as-string"),
        pytest.param({"email_verified": 0}, None, id="unverified-as-number"),
        pytest.param({"xms_edov": False}, None, id="unverified-in-entra"),
        pytest.param({"iat": 1, "exp": 2}, None, id="expired"),
        pytest.param({"nbf": 99_999_999_999}, None, id="early"),
        pytest.param({"iss": "another"}, None, id="issuer"),
        pytest.param({"aud": "another"}, None, id="audience"),
        pytest.param({"realm_access": {"roles": [{"name": "contractors"}]}}, None, id="objects"),
        pytest.param({"_claim_names": {"realm_access": "src1"}}, None, id="link"),
    ],
)
def test_token_has_the_same_outcome_and_user_on_every_port(
    site: Site, claims: Claims, groups: list[str] | None
) -> None:
    user = f"{topic_name('user')}@example.com"
    assert admitting(site, {"email": user} | claims) == (set() if groups is None else set(PORTS))
    expect_logins(site, user, groups)


@pytest.mark.parametrize("name", [None, "", "n" * 1_025], ids=["absent", "empty", "long"])
def test_token_without_a_valid_name_is_rejected_under_its_subject(site: Site, name: str | None) -> None:
    subject = topic_name("subject")
    provider_of(site).user_info = (200, json.dumps({"sub": subject}))
    assert admitting(site, {"sub": subject, "email": name}) == set()
    expect_logins(site, subject, None)


@pytest.mark.parametrize("is_correct", [True, False])
def test_password_has_the_same_outcome_and_user_on_every_port(site: Site, is_correct: bool) -> None:
    user, password = topic_name("user"), PASSWORD if is_correct else "wrong"
    site.tool.text("user", "create", user, given=PASSWORD.encode())
    assert admitting_over_http(site, basic(user, password)) == ({"registry", "catalog"} if is_correct else set())
    assert [is_accepted(site.node.bootstrap, it, user, password) for it in ("PLAIN", "SCRAM-SHA-256")] == [
        is_correct
    ] * 2
    response = WebClient().post(site.api("login"), {"user": user, "password": password})
    assert response.status == (200 if is_correct else 401)
    expect_logins(site, user, [] if is_correct else None)


@pytest.mark.parametrize(
    "source", ["access token", "despite an empty list", "without sub", "okta", "user info", "signed user info"]
)
def test_deny_applies_in_the_console_wherever_the_provider_puts_the_group(site: Site, source: str) -> None:
    provider, browser, person = provider_of(site), WebClient(), {"email": "carl@example.com"}
    topic = site.topic("User:*", "Group:contractors").name
    if "user info" in source:
        info = {"sub": "subject"} | CONTRACTOR
        provider.user_info = (200, provider.token(info) if "signed" in source else json.dumps(info))
    else:
        changes: dict[str, Claims] = {"without sub": {"sub": None}, "okta": {"sub": "carl", "uid": "subject"}}
        provider.access_token = provider.token(person | CONTRACTOR | changes.get(source, {}))
    empty = {"realm_access": {"roles": list[str]()}} if "empty" in source else {}
    assert sign_on(site, person | empty, browser).status == 303
    assert browser.send(site.api("session")).json()["groups"] == ["contractors"]
    assert "TOPIC_AUTHORIZATION_FAILED" in browser.send(site.api(f"topics/{topic}/records")).text


@pytest.mark.parametrize("flaw", ["signature", "sub", "iss", "exp"])
def test_login_fails_if_only_an_invalid_access_token_has_groups(site: Site, flaw: str) -> None:
    provider = provider_of(site)
    cases: list[tuple[Claims, Claims, int]] = [
        (CONTRACTOR, {}, 400),
        (CONTRACTOR, {"realm_access": {"roles": list[str]()}}, 400),
        (CONTRACTOR, {"realm_access": {"roles": ["staff"]}}, 400),
        (CONTRACTOR, CONTRACTOR, 303),
        ({}, {}, 303),
    ]
    for groups, id_groups, status in cases:
        token = provider.token(groups | {flaw: "another"})
        provider.access_token = token[:-8] if flaw == "signature" else token
        response = sign_on(site, {"email": "dora@example.com"} | id_groups)
        assert response.status == status and ("only the access token has" in response.text) == (status == 400)


def test_refused_user_info_and_a_key_of_the_application_get_a_remedy(site: Site) -> None:
    provider, person = provider_of(site), {"email": "emil@example.com"}
    provider.user_info = (401, "")
    response = sign_on(site, person)
    assert response.status == 502 and "UserInfo is needed only if" in response.text
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(provider.issuer, "key_id", "own")
        assert "signing key of its own" in sign_on(site, person).text


@pytest.mark.parametrize(("destination", "status"), [("document", 303), ("image", 403), ("iframe", 403)])
def test_portal_can_link_to_the_login_but_not_embed_it(site: Site, destination: str, status: int) -> None:
    headers = {"Sec-Fetch-Site": "cross-site", "Sec-Fetch-Dest": destination}
    assert WebClient().send(site.api("oidc/login"), None, headers).status == status
    assert WebClient().send(site.api("session"), None, headers).status == 403


@pytest.mark.parametrize(
    "foreign", ["city=Z\xc3\xbcrich", "city=Z\xfcrich", "a=" + "b" * 30_000], ids=["utf-8", "latin-1", "large"]
)
def test_cookies_of_other_sites_are_ignored(site: Site, foreign: str) -> None:
    def send(browser: WebClient, url: str) -> Response:
        own = [f"{it.name}={it.value}" for it in browser.cookies]
        return browser.send(url, None, {"Cookie": "; ".join([foreign, *own, foreign])})

    person, admin = WebClient(), WebClient()
    assert send(person, site.begin_login(person, {"email": "fay@example.com"})).status == 303
    assert admin.post(site.api("login"), {"user": "admin", "password": PASSWORD}).status == 200
    assert [send(it, site.api("session")).json().get("user") for it in (person, admin)] == ["fay@example.com", "admin"]


def test_required_claims_apply_to_every_port_and_end_earlier_sessions(binary: Path, tmp_path: Path) -> None:
    with Site(binary, tmp_path).running() as site:
        member: Claims = {"preferred_username": "gus", "hd": "example.com", "groups": ["dev"]}
        browser = site.sign_on(member | {"hd": None})
        site.node.restart(
            {REQUIRED: "hd=example.com;groups=ops;groups=dev", "console.oidc.required.claims": "mfa=true"}
        )
        site.await_brokers()
        assert site.user_of(browser) is None
        assert admitting(site, member | {"mfa": True}) == set(PORTS)
        assert admitting(site, member) == set(PORTS) - {"console"}
        changes: list[Claims] = [{"hd": None}, {"hd": "example.org"}, {"groups": ["sales"]}]
        for change in changes:
            assert admitting(site, member | {"mfa": True} | change) == set(), change
        site.node.restart({f"listener.name.sasl_plaintext.oauthbearer.{REQUIRED}": "hd=example.org"})
        site.await_brokers()
        assert admitting(site, member | {"hd": "example.org", "mfa": True}) == set(PORTS) - {"console"}


def test_rejecting_unverified_names_ends_earlier_sessions(binary: Path, tmp_path: Path) -> None:
    setting = "sasl.oauthbearer.allow.unverified.user"
    with Site(binary, tmp_path).running({USER_CLAIM: "email", setting: "true"}) as site:
        browser = site.sign_on({"email": "kim@example.com", "email_verified": False, "groups": ["dev"]})
        assert site.user_of(browser) is not None
        site.node.restart({setting: "false"})
        site.await_brokers()
        assert site.user_of(browser) is None


def findings(site: Site) -> str:
    """Return the sentences and the advice of the `identity` check."""
    report = site.tool.json("doctor", "identity")
    return "\n".join(f"{it['level']}: {it['sentence']}; {it['advice']}" for it in report["findings"])


def test_doctor_and_the_log_report_what_does_not_fit_the_provider(binary: Path, tmp_path: Path) -> None:
    site = Site(binary, tmp_path, VariedProvider)
    provider = provider_of(site)
    provider.metadata = {"subject_types_supported": ["pairwise"]}
    with site.running({USER_CLAIM: "sub"}):
        await_line(site.node, r"\(pairwise\).* oid ")
        assert "(pairwise)" in findings(site) and "groups claim" not in findings(site)
        assert admitting(site, {"realm_access": {"groups": ["a"]}}) == set(PORTS)
        for service in ("single sign-on", "listener SASL_PLAINTEXT"):
            sentence = f"no token for {service} has had the groups claim 'groups'"
            await_line(site.node, sentence)
            assert f"warning: on node 1, {sentence}" in findings(site)
        provider.access_token = provider.token({"sub": "hal", "uid": "subject"})
        for claims in ({"groups": ["a"]}, {}):
            assert admitting(site, claims) == set(PORTS)
        assert "groups claim" not in findings(site) and "ID token and access token" in findings(site)
        provider.close()
        report = " ".join(site.tool.text("doctor", "--strict", code=10).split())
        assert "single sign-on is unavailable" in report and "keys for listener SASL_PLAINTEXT cannot be read" in report
        provider.start()
        assert "cannot" not in findings(site)


def test_without_single_sign_on_an_unverified_name_is_reported_until_the_operator_decides(
    binary: Path, tmp_path: Path
) -> None:
    site = Site(binary, tmp_path)
    removed = dict.fromkeys([GROUPS_CLAIM, *(it for it in site.node.configs if it.startswith("console.oidc."))], "")
    with site.running(removed | {USER_CLAIM: "email"}):
        token = site.provider.token({"email": "ida@example.com", "email_verified": False})
        for is_allowed in ("", "true", "false"):
            site.node.restart({"sasl.oauthbearer.allow.unverified.user": is_allowed})
            site.await_brokers()
            assert is_accepted(site.node.bootstrap, "OAUTHBEARER", "", token) == (is_allowed != "false")
            assert len(admitting_over_http(site, f"Bearer {token}")) == (0 if is_allowed == "false" else 2)
            assert ("has not verified" in findings(site)) == (is_allowed == "")


def test_settings_that_match_nothing_are_reported_at_startup(binary: Path, tmp_path: Path) -> None:
    site = Site(binary, tmp_path)
    removed = dict.fromkeys([it for it in site.node.configs if it.startswith(("console.oidc.", "sasl."))], "")
    unmatched = {
        GROUPS_CLAIM: "groups",
        REQUIRED: "hd=example.com",
        "super.users": "Group:ops;user:jo",
        "http.hosts": "kafka.example:9644",
    }
    with site.running(removed | unmatched | {"sasl.enabled.mechanisms": "PLAIN"}):
        for name in (GROUPS_CLAIM, REQUIRED):
            await_line(site.node, f"{name} has no effect")
        for entry in ("Group:ops", "user:jo", "'kafka.example:9644'"):
            await_line(site.node, f"has {entry}, which matches no")
