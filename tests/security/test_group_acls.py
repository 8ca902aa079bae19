"""The groups in a token decide alike for Kafka's APIs, the registry and the console, on every node."""

from __future__ import annotations

from pathlib import Path

import pytest
from access_site import GROUPS_CLAIM, Site
from audit_events import AUTHENTICATION, FAILURE
from brokers import Error
from identity_providers import CLIENT_SECRET, Claims, person
from sasl_client import Rejected, is_accepted, log_in
from token_clients import consume_with_java, produce_with_librdkafka
from web_client import WebClient

import wire
from cluster import retried
from data import topic_name
from security import await_line

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

ILLEGAL_SASL_STATE, DELEGATION_TOKEN_REQUEST_NOT_ALLOWED = 34, 64
QUORUM = {"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}]}


@pytest.mark.parametrize(
    "name",
    [
        pytest.param("mock_site", marks=pytest.mark.default(normal="group-acls")),
        pytest.param("real_site", marks=[pytest.mark.default, pytest.mark.needs("oidc-provider")]),
    ],
)
def test_group_is_allowed_and_any_deny_wins_on_every_port(request: pytest.FixtureRequest, name: str) -> None:
    site: Site = request.getfixturevalue(name)
    topic = site.topic(allow="Group:payments", deny="Group:contractors")
    site.expect_access(person("alice", "payments"), topic, True)
    site.expect_access(person("alice", "payments", "contractors"), topic, False)
    site.expect_access(person("alice", "Payments"), topic, False)


def test_groups_apply_through_brokers_and_the_dedicated_controller(real_site: Site) -> None:
    site, denied = real_site, Error.CLUSTER_AUTHORIZATION_FAILED
    for option, group in (("--allow-principal", "Group:platform"), ("--deny-principal", "Group:interns")):
        site.tool.text("acl", "create", option, group, "--operation", "describe,create", "--cluster")
    site.catch_up()
    for node in site.nodes:
        for groups, code in [(["platform"], 0), (["platform", "interns"], denied), (["operators", "interns"], 0)]:
            claims = person("bob", *groups)
            assert site.call(claims, "DescribeQuorum", 0, QUORUM, node.bootstrap) == code
            with site.connect(claims, node.bootstrap) as channel:
                created = wire.create_topic(channel.connection, topic_name("created"))
            assert created == (code and Error.TOPIC_AUTHORIZATION_FAILED)


@pytest.mark.default
def test_librdkafka_and_java_use_the_providers_tokens(real_site: Site, kafka_libs: Path, tmp_path: Path) -> None:
    client = (real_site.node.bootstrap, f"{real_site.provider.url}/token", CLIENT_SECRET)
    allowed, denied = real_site.topic("Group:services").name, real_site.topic("User:service", "Group:services").name
    assert [produce_with_librdkafka(*client, it) for it in (allowed, denied)] == [0, Error.TOPIC_AUTHORIZATION_FAILED]
    assert consume_with_java(*client, allowed, kafka_libs, tmp_path) == "paid"
    assert {operation for user, operation, _ in real_site.activity(allowed) if user == "service"} == {
        "Produce",
        "Fetch",
    }


@pytest.mark.parametrize(
    ("claims", "cause"),
    [
        pytest.param(
            {"_claim_names": {"groups": "src1"}},
            "is replaced by a link",
            marks=pytest.mark.default(failure="group-acls"),
        ),
        ({"groups": {"name": "payments"}}, "is neither a string nor a list"),
        ({"groups": ["payments", 7]}, "is neither a string nor a list"),
        ({"groups": ["g" * 16_384]}, "is longer than 16 KiB"),
    ],
)
def test_unreadable_claim_fails_only_its_own_login(mock_site: Site, claims: Claims, cause: str) -> None:
    site, browser, claims = mock_site, WebClient(), {"preferred_username": "carol"} | claims
    other = site.sign_on(person("dave"))
    assert not is_accepted(site.node.bootstrap, "OAUTHBEARER", "", site.provider.token(claims))
    await_line(site.node, f"the groups claim 'groups' {cause}")
    with site.registry(claims) as registry:
        assert registry.get().status == 401
    response = browser.send(site.begin_login(browser, claims))
    assert response.status == 400 and cause in response.text
    assert (site.user_of(browser), site.user_of(other)) == (None, "dave")
    failed = [it for it in site.events() if (it["class_uid"], it.get("status_id")) == (AUTHENTICATION, FAILURE)]
    assert {it["service"]["name"] for it in failed} > {"console", "schema registry"}


def test_nested_claim_keeps_paths_and_commas_in_names(binary: Path, tmp_path: Path) -> None:
    with Site(binary, tmp_path).running({GROUPS_CLAIM: "$.realm_access.roles"}) as site:
        path, comma = site.topic("Group:/shop/payments"), site.topic("Group:Sales, Europe")
        for roles, topic, is_allowed in [
            (["/shop/payments"], path, True),
            (["/shop", "payments"], path, False),
            ("/shop/payments,other", path, False),
            (None, path, False),
            ("Sales, Europe", comma, True),
            (["Sales", "Europe"], comma, False),
        ]:
            site.expect_access(person("erin", "/shop/payments") | {"realm_access": {"roles": roles}}, topic, is_allowed)


@pytest.mark.parametrize("user", ["admin", "operators", "Group:operators", "eve\r\nGroup:operators\u2028\x85{}"])
def test_user_name_gives_neither_a_group_nor_the_administrator(real_site: Site, user: str) -> None:
    site, claims = real_site, person(user)
    topic, browser = site.topic("Group:operators"), site.sign_on(claims)
    site.expect_access(claims, topic, False)
    for node in site.brokers:
        assert site.call(claims, "DescribeQuorum", 0, QUORUM, node.bootstrap) == Error.CLUSTER_AUTHORIZATION_FAILED
        assert site.user_of(browser, node) == user
        assert "authorization" in browser.post(site.api("topics", node), {"topic": "never"}).text.lower()
    assert (user, "Produce", FAILURE) in site.activity(topic.name)
    site.expect_access(person(user, "a\nb", "payments"), site.topic("Group:payments"), True)


def test_next_token_changes_the_groups_of_an_open_connection(mock_site: Site) -> None:
    topic = mock_site.topic("Group:payments").name
    with mock_site.connect(person("frank", "payments")) as channel:
        assert wire.fetch(channel.connection, topic)[0] == 0
        token = mock_site.provider.token(person("frank"))
        # The node refuses to re-authenticate a session that has just begun.
        retried(
            lambda: log_in(channel.connection, "OAUTHBEARER", "", token),
            lambda error: isinstance(error, Rejected) and error.args == (ILLEGAL_SASL_STATE,),
        )
        assert wire.fetch(channel.connection, topic)[0] == Error.TOPIC_AUTHORIZATION_FAILED


def test_session_with_groups_gets_no_delegation_token(mock_site: Site) -> None:
    users = (person("grace"), person("grace", "payments"))
    codes = [mock_site.call(it, "CreateDelegationToken", 2, {"MaxLifetimeMs": -1}) for it in users]
    assert codes == [0, DELEGATION_TOKEN_REQUEST_NOT_ALLOWED]


def test_apply_the_cli_and_the_console_manage_acls_for_groups(mock_site: Site, tmp_path: Path) -> None:
    site, tool, topic, member = mock_site, mock_site.tool, mock_site.topic(), person("heidi", "sales")
    (tmp_path / "acls.yaml").write_text(f"acls: [{{principal: 'Group:sales', operations: all, topic: {topic.name}}}]")
    tool.text("apply", "-f", str(tmp_path / "acls.yaml"))
    site.expect_access(member, topic, True)
    assert topic.name in tool.text("acl", "list", "--principal", "Group:sales")
    assert "Group:" not in tool.text("acl", "list", "--ineffective") + tool.text("doctor", "acls", "--strict")
    tool.text("acl", "delete", "--principal", "Group:sales", "--yes")
    site.expect_access(member, topic, False)
    entry = {"principal": "Group:sales", "host": "*", "permission": "ALLOW", "operations": ["ALL"]}
    resource = {"resource_type": "TOPIC", "resource_name": topic.name, "pattern_type": "LITERAL"}
    assert site.sign_on(person("ivan", "operators")).post(site.api("acls"), entry | resource).status == 200
    site.expect_access(member, topic, True)
    for principal, remedy in (("Group:*", "User:*"), ("group:sales", "Group:sales")):
        done = tool.run("acl", "create", "--allow-principal", principal, "--producer", "--topic", topic.name)
        assert done.returncode != 0 and remedy in done.stderr.decode()
