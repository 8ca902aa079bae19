"""Delegation tokens on a secured cluster, with Kafka's tools and the CLI."""

from __future__ import annotations

import base64
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from cli_tool import Tool, printed
from sasl_client import log_in

import kafka_tools
import wire
from checks import expect
from cluster import Cluster, eventually
from daemon import Daemon
from schema_codec import Message, Schemas
from security import PASSWORD, SECRET, await_line, await_ready, java_sasl_properties, start_cluster, token_properties

pytestmark = [
    pytest.mark.suite("security", processes=3),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

TOKENS = "org.apache.kafka.tools.DelegationTokenCommand"
KEY = "CHRONIK_DELEGATION_TOKEN_SECRET_KEY"
SETTINGS = {"CHRONIK_CLUSTER_SECRET": SECRET, "CHRONIK_ADMIN_PASSWORD": PASSWORD, KEY: "the key of the tokens"}
PROTOCOL = "security.protocol=SASL_PLAINTEXT\n"
AUTH_DISABLED = 61


def write(path: Path, sasl: str) -> tuple[str, str]:
    """Write a client's properties, and return the option that names them."""
    path.write_text(PROTOCOL + sasl)
    return "--command-config", str(path)


@pytest.mark.heavy
def test_kafkas_tool_manages_a_token_with_which_java_acts_as_its_owner(
    binary: Path, new_cluster: Callable[..., Cluster], kafka_libs: Path, tmp_path: Path
) -> None:
    start_cluster(cluster := new_cluster(settings=SETTINGS))
    admin = write(tmp_path / "admin", java_sasl_properties("SCRAM-SHA-512", "admin", PASSWORD))

    def run(main: str, *arguments: str, code: int = 0) -> str:
        return kafka_tools.run(kafka_libs, main, cluster.bootstrap, *arguments, code=code)

    allow = ("acl", "create", "--allow-principal", "alice", "--operation", "create", "--topic", "hers")
    Tool(binary, cluster.bootstrap).text(*allow, *admin)
    owner = ("--owner-principal", "User:alice")
    created = run(
        TOKENS, *admin, "--create", "--max-life-time-period", "-1", *owner, "--renewer-principal", "User:admin"
    )
    found = re.search(r"^(\S{22}) +(\S{88}) +User:alice +User:admin +\[User:admin\]", created, re.MULTILINE)
    assert found, created
    token_id, hmac = found.groups()
    by_token = write(tmp_path / "token", token_properties(token_id, hmac))
    run(kafka_tools.TOPICS, *by_token, "--create", "--topic", "hers")
    assert "Authorization failed" in run(kafka_tools.TOPICS, *by_token, "--create", "--topic", "other", code=1)
    assert "not allowed" in run(TOKENS, *by_token, "--describe", code=1)

    assert hmac in run(TOKENS, *admin, "--describe", *owner)
    assert "Completed renew" in run(TOKENS, *admin, "--renew", "--renew-time-period", "-1", "--hmac", hmac)
    assert "Completed expire" in run(TOKENS, *admin, "--expire", "--expiry-time-period", "-1", "--hmac", hmac)
    assert "number of tokens : 0" in run(TOKENS, *admin, "--describe")
    assert "not found" in run(TOKENS, *admin, "--renew", "--renew-time-period", "-1", "--hmac", hmac, code=1)
    assert "Authentication failed" in run(kafka_tools.TOPICS, *by_token, "--list", code=1)
    configs = run(kafka_tools.CONFIGS, *admin, "--describe", "--all", "--entity-type", "brokers", "--entity-name", "1")
    assert "delegation.token.secret.key=null sensitive=true" in configs and SETTINGS[KEY] not in configs
    logs = "".join(node.log() for node in cluster.nodes)
    assert f"Created delegation token {token_id} of User:alice" in logs
    assert hmac not in logs and SETTINGS[KEY] not in logs


@pytest.mark.default(normal="delegation-tokens", failure="delegation-tokens")
def test_token_works_on_every_node_except_one_with_another_key(
    binary: Path, new_cluster: Callable[..., Cluster], tmp_path: Path
) -> None:
    start_cluster(cluster := new_cluster(settings=SETTINGS))
    schemas, (first, _, last) = Schemas(), cluster.nodes

    def create() -> Message:
        with wire.Connection(first.bootstrap) as connection:
            log_in(connection, "SCRAM-SHA-256", "admin", PASSWORD)
            return schemas.exchange(connection, "CreateDelegationToken", 3, {"MaxLifetimeMs": -1})

    token = create()
    expect("error of CreateDelegationToken", token["ErrorCode"], 0)
    by_token = write(tmp_path / "token", token_properties(token["TokenId"], base64.b64encode(token["Hmac"]).decode()))

    def use(node: Daemon) -> str:
        done = Tool(binary, node.bootstrap).run("topic", "list", *by_token)
        return printed(done) if done.returncode else "accepted"

    expect("outcomes", [use(node) for node in cluster.nodes], ["accepted"] * 3)
    for start_count, key in enumerate(["another key", SETTINGS[KEY]], 2):
        last.stop()
        last.settings[KEY] = key
        last.spawn()
        await_ready(last, start_count)
        if key != SETTINGS[KEY]:
            expect("error with two keys", create()["ErrorCode"], AUTH_DISABLED)
            await_line(first, "node 3 has another delegation.token.secret.key")
            assert "Authentication failed" in use(last)
            await_line(last, "issued under another delegation.token.secret.key")
    expect("outcome after the correction", use(last), "accepted")
    eventually("tokens are created again", lambda: create()["ErrorCode"] == 0)
