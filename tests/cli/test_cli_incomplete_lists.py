"""A list that lacks the entries of a node is printed, but is no success."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path

import probes
import pytest
from cli_tool import Tool, await_group_coordinators

from cluster import Cluster, eventually

pytestmark = [pytest.mark.suite("cli-explanations"), pytest.mark.full, pytest.mark.chronik_only]

LISTS = {"group list": "groups", "clients": "clients"}


def test_list_fails_while_a_node_does_not_respond(binary: Path, new_cluster: Callable[..., Cluster]) -> None:
    # The paused node stays in the metadata.
    cluster = new_cluster(settings={"CHRONIK_HTTP_BIND": "127.0.0.1", "CHRONIK_BROKER_SESSION_TIMEOUT_MS": "300000"})
    probes.enable(cluster.nodes)
    cluster.start()
    tool = Tool(binary, cluster.leader().bootstrap)
    await_group_coordinators(cluster.leader().bootstrap)
    tool.text("topic", "create", "orders", "-p", "1")
    for number in range(12):
        tool.text("group", "reset", f"g{number}", "--topic", "orders", "--to", "start", "--yes")
    eventually("complete lists", lambda: [tool.text(*command.split()) for command in LISTS])
    silent = cluster.followers()[0]
    silent.pause()
    try:
        for command, name in LISTS.items():

            def check(command: str = command, name: str = name) -> bool:
                done = tool.run(*command.split(), "--format", "json", "--timeout", "5s")
                assert done.returncode == 1 and b"cannot list all" in done.stderr, done
                return bool(json.loads(done.stdout)[name] and json.loads(done.stdout)["missing"])

            eventually(f"an incomplete {command}", check)
    finally:
        silent.kill()
