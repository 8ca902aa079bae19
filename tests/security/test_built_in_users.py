"""The built-in user `admin`, and the initial SCRAM users of a new cluster."""

from __future__ import annotations

import base64
import urllib.error
import urllib.request
from collections.abc import Callable
from functools import partial
from pathlib import Path

import pytest
from ports import free_port
from sasl_client import is_accepted, log_in
from token_issuer import Issuer

import wire
from cluster import Cluster, eventually
from security import JAAS, PASSWORD, SECRET, await_ready, broker, create_acl, start_cluster

pytestmark = [
    pytest.mark.suite("sasl-listeners"),
    pytest.mark.full,
    pytest.mark.needs("openssl"),
    pytest.mark.chronik_only,
]

CLUSTER_AUTHORIZATION_FAILED = 31


@pytest.mark.parametrize("is_listed", [False, True])
def test_a_namesake_of_admin_is_a_super_user_only_if_listed(binary: Path, tmp_path: Path, is_listed: bool) -> None:
    issuer, port, file = Issuer(tmp_path), free_port(), tmp_path / "server.properties"
    (tmp_path / "keys.json").write_bytes(issuer.keys)
    file.write_text(
        f"listeners=SASL_PLAINTEXT://127.0.0.1:{port}\nsasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512,OAUTHBEARER\n"
        f"listener.name.sasl_plaintext.plain.sasl.jaas.config={JAAS.format('plain.PlainLoginModule')} "
        f'user_admin="namesake" user_alice="alice";\nsuper.users={"User:admin" if is_listed else ""}\n'
    )
    settings = {"CHRONIK_PROPERTIES": str(file), "CHRONIK_ADMIN_PASSWORD": PASSWORD}
    with broker(binary, tmp_path, settings | issuer.settings(f"file:{tmp_path}/keys.json"), port) as node:

        def error_code(mechanism: str, secret: str) -> int:
            with wire.Connection(node.bootstrap) as connection:
                log_in(connection, mechanism, "admin", secret)
                return create_acl(connection, "alice", "orders")

        def console_status(user: str, password: str) -> int:
            url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}/api/v1/topics"
            login = base64.b64encode(f"{user}:{password}".encode()).decode()
            request = urllib.request.Request(url, headers={"Authorization": f"Basic {login}"})
            try:
                return int(urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request).status)
            except urllib.error.HTTPError as error:
                return error.code

        assert [error_code("PLAIN", PASSWORD), error_code("SCRAM-SHA-512", PASSWORD)] == [0, 0]
        namesakes = [error_code("OAUTHBEARER", issuer.token("admin")[0]), error_code("PLAIN", "namesake")]
        assert namesakes == [0 if is_listed else CLUSTER_AUTHORIZATION_FAILED] * 2
        logins = [("admin", PASSWORD), ("alice", "alice"), ("admin", "namesake")]
        assert [console_status(*login) for login in logins] == [200, 200, 401]


def test_initial_users_are_stored_only_when_the_cluster_forms(new_cluster: Callable[..., Cluster]) -> None:
    cluster = new_cluster()
    for node in cluster.nodes:
        node.settings["CHRONIK_CLUSTER_SECRET"] = SECRET
        node.settings["CHRONIK_SASL_SCRAM_INITIAL_USERS"] = "SCRAM-SHA-256=[name=alice,password=first]"
    start_cluster(cluster)
    for node in cluster.nodes:
        assert is_accepted(node.bootstrap, "SCRAM-SHA-256", "alice", "first")
    node = cluster.nodes[0]
    node.kill()
    node.settings["CHRONIK_SASL_SCRAM_INITIAL_USERS"] = "SCRAM-SHA-256=[name=alice,password=second]"
    node.spawn()
    await_ready(node, 2)
    eventually("the first password is valid", partial(is_accepted, node.bootstrap, "SCRAM-SHA-256", "alice", "first"))
