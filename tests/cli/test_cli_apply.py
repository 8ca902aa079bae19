"""`chronik apply` against real brokers. The Rust tests of the command cover the file's syntax."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from cli_tool import TIMEOUT_S, Tool
from test_cli_admin import MECHANISMS, PASSWORD, Secured

from cluster import Cluster, eventually
from daemon import Daemon
from security import broker

pytestmark = [pytest.mark.suite("cli-apply"), pytest.mark.full]

APPLY = ("apply", "--timeout", "60s", "-f")
UNCHANGED = "No changes.\n"
RESOURCES = """\
topics:
  - name: no
    partitions: 2
    replicas: 1
    config: {retention.ms: 7d, min.cleanable.dirty.ratio: .50, cleanup.policy: "compact, delete", preallocate: False}
users:
  - {name: shop, passwordFile: shop.password}
acls:
  - {principal: shop, operations: [read, write], topic: no}
  - {principal: shop, operations: read, group: größe, patternType: prefixed, permission: deny, host: "::1"}
quotas:
  - {user: shop, clientId: <default>, produce: 10MB}
  - {ip: "2001:DB8:0::1", connections: 5}
"""


@pytest.fixture(scope="module")
def secured(
    new_broker: Callable[[Path], Daemon], binary: Path, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Secured]:
    """A broker on which the SASL user guest may do everything."""
    daemon = new_broker(tmp_path_factory.mktemp("apply") / "data")
    try:
        found = Secured(daemon, binary)
        found.tool.environment["PASSWORD"] = PASSWORD
        apply(found.tool, "acls: [{principal: guest, operations: all, topic: '*', cluster: true}]")
        found.topic("existing")
        yield found
    finally:
        daemon.kill()


def apply(tool: Tool, text: str, *options: str, code: int = 0) -> str:
    """Apply standard input, and return all output."""
    done = tool.run(*APPLY, "-", *options, given=text.encode())
    output = (done.stdout + done.stderr).decode()
    assert done.returncode == code and PASSWORD not in output, output
    return output


@pytest.mark.default(normal="apply")
def test_file_is_applied_once_in_any_encoding_and_changes_follow(secured: Secured) -> None:
    tool, file, password = secured.tool, secured.home / "resources.yaml", secured.home / "shop.password"
    command = (*APPLY, str(file), *secured.as_guest)
    file.write_text(RESOURCES)
    password.write_text(PASSWORD)
    plan = tool.text(*command, "--dry-run")
    assert tool.text(*command) == plan.replace("Nothing was changed.", "Done.") and PASSWORD not in plan
    acls = ["ALLOW READ TOPIC no LITERAL *", "ALLOW WRITE TOPIC no LITERAL *"]
    secured.await_acls("User:shop", *acls, "DENY READ GROUP größe PREFIXED 0:0:0:0:0:0:0:1")
    for mechanism in MECHANISMS:
        secured.await_login("shop", PASSWORD, mechanism)
    assert secured.quotas()["client-id=None user=shop producer_byte_rate"] == 10**7
    for encoding in ["utf-8", "utf-8-sig", "utf-16", "utf-16-be"]:
        file.write_text(RESOURCES, encoding, newline="\r\n")
        password.write_text(f"{PASSWORD}\n", encoding, newline="\r\n")
        assert tool.text(*command) == UNCHANGED

    changed = RESOURCES.replace("partitions: 2", "partitions: 3").replace("7d", "null").replace("10MB", "null")
    file.write_text(changed.replace("name: shop,", "name: shop, mechanisms: SCRAM-SHA-512,"))
    password.write_text("other")
    assert [change["detail"] for change in tool.json(*command)["changes"]] == [
        "retention.ms: 604800000 -> default",
        "partitions: 2 -> 3",
        "producer_byte_rate: 10 MB/s -> none",
        "SCRAM-SHA-512: changed password",
        "SCRAM-SHA-256: removed",
    ]
    secured.await_login("shop", "other", "SCRAM-SHA-512")
    secured.await_login("shop", PASSWORD, "SCRAM-SHA-256", succeeds=False)
    assert tool.text(*command) == UNCHANGED
    assert "password not compared" in tool.text(*APPLY, str(file))
    assert "keeps 2 ACLs" in apply(tool, "topics: []\nacls: [{principal: shop, operations: read, topic: no}]")
    assert len(secured.admin.list_topics(timeout=60).topics["no"].partitions) == 3


@pytest.mark.default(failure="apply")
@pytest.mark.parametrize(
    ("rest", "code", "cause"),
    [
        ("- name: new\n  config:\n    retention.ms: 1e3", 1, "INVALID_CONFIG"),
        ("- name: existing\n  config:\n    retention.mss: 1", 1, "INVALID_CONFIG"),
        ("- name: existing\n  partitions: 1", 1, "cannot shrink"),
        ("- name: existing\n  replicas: 2", 1, "topic alter existing replicas=2"),
        ("- name: new\n  replicas: 2", 1, "INVALID_REPLICATION_FACTOR"),
        ("- name: new\n  partitions: 2000000000", 1, "POLICY_VIOLATION"),
        ("- name: a/b", 1, "INVALID_TOPIC"),
        ("- name: a_first", 1, "collides"),
        ("- name: a.first", 2, "also declared in line 2"),
        ("quotas:\n- ip: 10.0.0.1\n  connections: 1.5", 1, "INVALID_REQUEST"),
        (f"users:\n- name: a\n  passwordEnv: {PASSWORD}", 2, "exported"),
        (f"users:\n- name: a\n  passwordFile: {PASSWORD}", 2, "cannot open"),
    ],
)
def test_invalid_last_line_is_named_and_nothing_changes(secured: Secured, rest: str, code: int, cause: str) -> None:
    text = f"topics:\n- name: a.first\n{rest}"
    output = apply(secured.tool, text, code=code)
    assert f"line {len(text.splitlines())}: " in output and cause in output and "nothing was changed" in output
    assert "a.first" not in secured.admin.list_topics(timeout=60).topics


def as_new_user(secured: Secured, name: str, operations: str, more: str = "") -> list[str]:
    """Create a user with permissions on the cluster, and return the options to connect as that user."""
    acl = f"acls: [{{principal: {name}, operations: [{operations}], cluster: true}}]"
    apply(secured.tool, f"users: [{{name: {name}, passwordEnv: PASSWORD}}]\n{acl}\n{more}")
    secured.await_login(name, PASSWORD, MECHANISMS[1])
    settings = secured.client_settings(name, PASSWORD, MECHANISMS[1])
    (secured.home / name).write_text("".join(f"{key}={value}\n" for key, value in settings.items()))
    return ["-b", secured.sasl, "--command-config", str(secured.home / name)]


def test_missing_permission_is_found_before_any_change(secured: Secured) -> None:
    text = "topics: [{name: mine}]\nusers: [{name: b, passwordEnv: PASSWORD}]\n"
    text += "acls: [{principal: b, operations: all, topic: mine}]"
    output = apply(secured.tool, text, *as_new_user(secured, "creator", "create, describe"), code=1)
    assert "line 2: " in output and "line 3: " in output and "CLUSTER_AUTHORIZATION_FAILED" in output
    assert "mine" not in secured.admin.list_topics(timeout=60).topics


def test_denied_read_or_write_names_the_permission(secured: Secured) -> None:
    apply(secured.tool, "topics: [{name: seen}]\nacls: [{principal: viewer, operations: describe, topic: seen}]")
    options = as_new_user(secured, "viewer", "describe")
    for command, permission in {
        "consume hidden": "DESCRIBE on topic hidden",
        "replay hidden --dry-run": "DESCRIBE on topic hidden",
        "produce seen x": "WRITE on topic seen",
    }.items():
        assert f"it requires {permission} (" in secured.tool.error_text(*command.split(), *options), command


def test_user_can_change_its_own_password(secured: Secured) -> None:
    (secured.home / "next").write_text("next")
    text = f"users: [{{name: self, passwordFile: {secured.home / 'next'}}}]"
    apply(secured.tool, text, *as_new_user(secured, "self", "all"))
    for mechanism in MECHANISMS:
        secured.await_login("self", "next", mechanism)


@pytest.mark.chronik_only
def test_partial_result_fails_even_if_the_output_is_closed(secured: Secured) -> None:
    options = as_new_user(secured, "slow", "create", "quotas: [{user: slow, mutations: 0.01}]")
    text = "topics: [{name: part-1, partitions: 3}, {name: part-2, partitions: 3}]"
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer) as closed:
        done = subprocess.run(
            [secured.tool.path, *APPLY, "-", *options],
            input=text.encode(),
            stdout=closed,
            stderr=subprocess.PIPE,
            env=secured.tool.environment,
            timeout=TIMEOUT_S,
            check=False,
        )
    assert done.returncode == 1 and b"only 1 of 2 changes" in done.stderr, done
    assert "part-2" in apply(secured.tool, text)


@pytest.mark.heavy
@pytest.mark.chronik_only
def test_thousands_of_entries_are_applied(secured: Secured) -> None:
    names = [f"many-{number}" for number in range(1100)]
    resources = {
        "topics": [{"name": name, "partitions": 1, "config": {"retention.ms": "1d"}} for name in names],
        "users": [{"name": name, "passwordEnv": "PASSWORD"} for name in names[:110]],
        "acls": [{"principal": name, "topic": name, "operations": ["read", "write"]} for name in names],
        "quotas": [{"user": name, "produce": "1MB"} for name in names],
    }
    assert apply(secured.tool, json.dumps(resources), *secured.as_guest).count("\ncreate ") == 4620
    assert apply(secured.tool, json.dumps(resources), *secured.as_guest) == UNCHANGED


def test_star_after_a_prefix_is_reported(secured: Secured) -> None:
    text = "acls: [{principal: a, operations: read, group: secret-*, permission: deny}]"
    assert "not a wildcard" in apply(secured.tool, text, "--dry-run")


@pytest.mark.chronik_only
def test_first_cluster_acls_do_not_lock_out_the_caller(binary: Path, tmp_path: Path) -> None:
    settings = {
        "CHRONIK_AUTHORIZER_CLASS_NAME": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        "CHRONIK_ALLOW_EVERYONE_IF_NO_ACL_FOUND": "true",
    }
    text = "acls:\n- {principal: ANONYMOUS, operations: all, cluster: true}\n"
    text += "- {principal: guest, operations: alter, cluster: true, permission: deny}"
    with broker(binary, tmp_path, settings) as node:
        tool = Tool(binary, node.bootstrap)
        apply(tool, text)
        assert apply(tool, text) == UNCHANGED


@pytest.mark.chronik_only
def test_configured_user_is_refused_before_any_change(new_cluster: Callable[..., Cluster], binary: Path) -> None:
    settings = {"CHRONIK_CLUSTER_SECRET": "s" * 32, "CHRONIK_ADMIN_PASSWORD": "pw", "CHRONIK_SECURITY": "transition"}
    cluster = new_cluster(ids=[1], settings=settings)
    cluster.start()
    tool = Tool(binary, cluster.nodes[0].bootstrap, {"PASSWORD": PASSWORD})
    login = "security.protocol=SASL_PLAINTEXT sasl.mechanism=SCRAM-SHA-512 sasl.username=admin sasl.password=pw"
    options = [f"--command-property={setting}" for setting in login.split()]
    output = apply(tool, "topics: [{name: a}]\nusers: [{name: admin, passwordEnv: PASSWORD}]", *options, code=1)
    assert "line 2: " in output and "node configuration" in output and "nothing was changed" in output


@pytest.mark.chronik_only
def test_mirrors_and_protected_topics_while_a_node_is_offline(secured: Secured, cluster: Cluster, binary: Path) -> None:
    tool = Tool(binary, ",".join(node.bootstrap for node in cluster.nodes))
    tool.text("link", "create", "old", "--source", secured.bootstrap, "--topics", "existing", "--yes")
    eventually("the mirror exists", lambda: tool.run("topic", "describe", "existing").returncode == 0)
    text = (
        "topics:\n- {name: existing, partitions: 2}\n- {name: kept, replicas: 3, config: {deletion.protection: true}}"
    )
    apply(tool, text)
    cluster.leader().stop()
    cluster.leader()
    assert apply(tool, text) == UNCHANGED
    assert "mirror" in apply(tool, text.replace("partitions: 2", "partitions: 3"), code=1)
    assert "no authorizer" in apply(tool, "acls: [{principal: a, operations: all, topic: a}]", code=1)
    apply(tool, "topics: [{name: kept, partitions: 9, config: {retention.ms: 1d}}, {name: late, replicas: 3}]")
    assert apply(tool, text) == UNCHANGED
