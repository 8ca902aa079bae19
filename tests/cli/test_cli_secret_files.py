"""A secret file means the same however an editor saved it."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from cli_tool import Tool

from cluster import Cluster, eventually

pytestmark = [pytest.mark.suite("cli", processes=2), pytest.mark.full]

SECRET = "a secret of more than sixteen characters"


def test_nodes_and_clients_agree_on_a_secret_in_any_encoding(binary: Path, tmp_path: Path) -> None:
    printed = subprocess.run(
        [binary, "client-properties"], env={"CHRONIK_CLUSTER_SECRET": SECRET}, capture_output=True, check=True
    )
    properties = tmp_path / "client.properties"
    properties.write_text(printed.stdout.decode(), "utf-16", newline="\r\n")
    with Cluster(binary) as cluster:
        for node, encoding in zip(cluster.nodes, ["utf-8", "utf-8-sig", "utf-16"], strict=True):
            (tmp_path / encoding).write_text(f"{SECRET}\r\n", encoding)
            node.settings["CHRONIK_CLUSTER_SECRET_FILE"] = str(tmp_path / encoding)
            node.spawn()
        tool = Tool(binary, cluster.bootstrap, {"CHRONIK_COMMAND_CONFIG": str(properties)})
        eventually("all nodes are ready", lambda: [it["state"] for it in tool.json("status")["nodes"]] == ["ready"] * 3)
        assert ["byte order mark" in node.log() for node in cluster.nodes] == [False, True, False]
