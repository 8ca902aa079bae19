"""`chronik upgrade finalize`, `upgrade.auto.finalize` and the display of versions, on the data of earlier releases."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterator
from pathlib import Path

import generate_secured as secured
import probes
import pytest
from archives import unpack
from cli_tool import Tool
from generate_remote import with_bucket

from checks import expect
from cluster import Cluster, eventually

pytestmark = [pytest.mark.suite("stored"), pytest.mark.full, pytest.mark.chronik_only]

HERE = Path(__file__).resolve().parent
COMMAND = "chronik upgrade finalize"
FINALIZE = ("upgrade", "finalize")
NEWEST = 22
AUTO = {"CHRONIK_UPGRADE_AUTO_FINALIZE": "true"}


@pytest.fixture
def upgraded(binary: Path) -> Iterator[Cluster]:
    """Three unstarted nodes with the data of 0.3.0."""
    with Cluster(binary, settings={"CHRONIK_CONSOLE": "read"}) as cluster:
        unpack(HERE / "format-8/cluster.tar.xz", cluster.directory)
        probes.enable(cluster.nodes)
        yield cluster


def test_versions_are_shown_and_finalization_waits_for_an_offline_node(upgraded: Cluster, binary: Path) -> None:
    upgraded.start()
    first, _, last = upgraded.nodes
    tool = Tool(binary, first.bootstrap)
    build = tool.json("version")["version"].removesuffix(" (unknown commit)")
    status = tool.text("status", "--wait", "1m")
    for text in (status, tool.text("doctor", "versions", "--strict")):
        assert f"Data format 8; version {build} on nodes 1, 2, 3" in text and COMMAND in text
    expect("the builds in the list", tool.text("node", "list").count(build), 3)
    assert COMMAND in tool.error_text("node", "demote", "3", "--yes")
    eventually("the console has a snapshot", lambda: probes.get(first, "/api/v1/overview")[0] == 200)
    overview = json.loads(probes.get(first, "/api/v1/overview")[1])["overview"]
    node = overview["nodes"][0]
    assert overview["data_format"] == 8 and build.startswith(node["version"])
    labels = f'version="{node["version"]}",commit="{node["commit"] or "unknown"}"'
    assert f"chronik_build_info{{{labels}}} 1" in probes.get(first, "/metrics")[1]
    expect("a dry run", tool.json(*FINALIZE, "--dry-run")["is_applied"], False)
    last.stop()
    assert "node 3 is offline" in tool.error_text(*FINALIZE)
    expect("the metrics", [probes.metric(first, f"chronik_data_format{it}") for it in ("", "_max")], [8, NEWEST])
    last.start()
    upgraded.wait_until_ready()
    for previous in (8, NEWEST):
        wanted = {
            "previous_data_format": previous,
            "data_format": NEWEST,
            "data_format_max": NEWEST,
            "is_applied": previous == 8,
        }
        expect("the result", tool.json(*FINALIZE), wanted)
    assert COMMAND not in tool.text("status", "--wait", "1m")


def test_automatic_finalization_needs_the_setting_on_every_node(upgraded: Cluster, binary: Path) -> None:
    first, second, last = upgraded.nodes
    # One of the nodes with the setting becomes the controller.
    for node in (first, second):
        node.settings |= AUTO
        node.spawn()
    first.wait_until_ready()
    last.start()
    upgraded.wait_until_ready()
    status = Tool(binary, first.bootstrap).text("status", "--wait", "1m")
    assert "Data format 8" in status and "not set on node 3" in status
    last.stop()
    last.settings |= AUTO
    last.start()
    eventually("the format rises", lambda: probes.metric(last, "chronik_data_format") == NEWEST)


@pytest.mark.parametrize("data_format", [1, 4])
def test_wiped_node_is_replaced_in_an_old_format(binary: Path, data_format: int) -> None:
    with Cluster(binary) as cluster:
        unpack(HERE / f"format-{data_format}/cluster.tar.xz", cluster.directory)
        cluster.start()
        wiped = cluster.nodes[0]
        wiped.kill()
        shutil.rmtree(wiped.data_dir)
        wiped.start()
        expect("the format", Tool(binary, wiped.bootstrap).json("status", "--wait", "1m")["data_format"], data_format)


def test_new_cluster_has_the_newest_format_although_a_node_has_never_started(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.nodes[0].spawn()
        cluster.nodes[1].start()
        expect("the format", Tool(binary, cluster.nodes[1].bootstrap).json(*FINALIZE)["previous_data_format"], NEWEST)


@pytest.mark.parametrize(
    ("archive", "commands"),
    [
        (
            "format-8/remote",
            [
                "config set deletion.protection=true --topic plain --yes",
                "config set remote.upload.first=true --topic plain --yes",
                "config set remote.lost.objects.skip=true --topic tiered --yes",
                "config set share.retry.backoff.ms=1 --group workers --yes",
                "topic create new deletion.protection=true",
                "topic undelete gone",
                "link alter move --exclude-topics a --yes",
            ],
        ),
        (
            "format-1/node",
            [
                "config set consumer.session.timeout.ms=50000 --group readers --yes",
                "topic create new remote.storage.enable=true",
                "quota set --user alice produce=1MB",
                "link list",
            ],
        ),
    ],
)
def test_refused_features_name_the_command(binary: Path, tmp_path: Path, archive: str, commands: list[str]) -> None:
    node = with_bucket(binary, tmp_path)
    unpack(HERE / f"{archive}.tar.xz", node.data_dir if archive.endswith("node") else tmp_path)
    (tmp_path / "bucket").mkdir(exist_ok=True)
    try:
        node.start()
        tool = Tool(binary, node.bootstrap)
        for command in commands:
            done = tool.run(*command.split())
            assert done.returncode != 0 and COMMAND in done.stderr.decode(), done
        tool.text(*FINALIZE)
        tool.text(*commands[0].split())
    finally:
        node.kill()


def test_finalization_requires_alter_on_the_cluster(binary: Path, tmp_path: Path) -> None:
    def tool_of(user: str) -> Tool:
        path = tmp_path / user
        path.write_text(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=SCRAM-SHA-512\n"
            f"sasl.username={user}\nsasl.password={secured.PASSWORD}\n"
        )
        return Tool(binary, cluster.bootstrap, {"CHRONIK_COMMAND_CONFIG": str(path), "PASSWORD": secured.PASSWORD})

    with Cluster(binary, settings=secured.SETTINGS) as cluster:
        unpack(HERE / "release-5908a2b/cluster.tar.xz", cluster.directory)
        secured.start(cluster).close()
        admin, operator = tool_of("admin"), tool_of("operator")
        admin.text("user", "create", "operator", "--password-env", "PASSWORD")
        for refusal, operation in (("cannot list the versions", "describe"), ("requires ALTER", "alter")):
            eventually(refusal, lambda refusal=refusal: refusal in operator.error_text(*FINALIZE))  # type: ignore[misc]
            admin.text("acl", "create", "--allow-principal", "operator", "--cluster", "--operation", operation)
        eventually("it is finalized", lambda: operator.json(*FINALIZE)["previous_data_format"] == 4)
