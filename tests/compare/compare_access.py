"""The group `access`: a secured node with and without groups, single sign-on and the audit log."""

from __future__ import annotations

import contextlib
import tempfile
import time
import uuid
from collections.abc import Iterator
from pathlib import Path

from compare_node import ACCESS_WORKLOADS, CHRONIK_SETTINGS, run_workload
from compare_tools import Options, Runner, System
from ports import free_port
from token_issuer import Issuer

import security
import wire
from checks import expect
from daemon import settings_of

GROUPS = [str(uuid.UUID(int=number)) for number in range(300)]
TOKEN_S = 86_400


@contextlib.contextmanager
def running(options: Options, has_features: bool) -> Iterator[System]:
    """Run a node whose clients have a token. One ACL allows them all topics, as a user or as one of their groups."""
    with tempfile.TemporaryDirectory(prefix="chronik-compare-") as path:
        directory, port = Path(path), free_port()
        issuer = Issuer(directory)
        (directory / "keys").write_bytes(issuer.keys)
        configs = {
            "admin.password": security.PASSWORD,
            "sasl.enabled.mechanisms": "PLAIN,OAUTHBEARER",
            "http.port": str(port),
        }
        if has_features:
            configs |= {
                "audit.log": str(directory / "audit.json"),
                "sasl.oauthbearer.groups.claim.name": "groups",
                # Only a login to the console would contact the provider.
                "console.oidc.issuer.url": f"http://127.0.0.1:{free_port()}",
                "console.oidc.client.id": "chronik",
                "console.oidc.redirect.url": f"http://127.0.0.1:{port}/api/v1/oidc/callback",
            }
        settings = CHRONIK_SETTINGS | options.settings | issuer.settings(f"file:{path}/keys") | settings_of(configs)
        token, _ = issuer.token("load", claims={"exp": time.time() + TOKEN_S, "groups": GROUPS if has_features else []})
        kind, name = ("Group", GROUPS[-1]) if has_features else ("User", "load")
        with security.broker(options.binary, directory, settings) as node:
            with wire.Connection(node.bootstrap) as connection:
                expect("authentication", security.authenticate(connection, "admin", security.PASSWORD), 0)
                expect("CreateAcls", security.create_acl(connection, name, "*", kind), 0)
            yield System("access" if has_features else "chronik", [node], options.go_suite, {"KAFKA_TOKEN": token})


@contextlib.contextmanager
def started(options: Options, *_: object) -> Iterator[Runner]:
    """Run both nodes."""
    with running(options, False) as without, running(options, True) as with_features:
        yield lambda case: run_workload(ACCESS_WORKLOADS[case], [without, with_features], options)
