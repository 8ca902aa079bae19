"""`status`, `doctor`, the metrics and the console show the tiers, and uploads that fail."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from typing import Any

import probes
import pytest
from brokers import await_value
from remote_site import LONG_TIMEOUTS, Site, until_reported
from remote_storage import URL, Directory
from remote_topic import MIB, UNTIERED

from checks import expect
from cluster import Cluster

pytestmark = [
    pytest.mark.suite("remote-cluster", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

# The console is on by default, because only this machine reaches the port.
LOCAL_HTTP = {"http.bind": "127.0.0.1"}


def chronik(cluster: Cluster, *arguments: str) -> str:
    """Return the output of a command that must succeed."""
    command = [str(cluster.nodes[0].binary), *arguments, "-b", cluster.bootstrap, *LONG_TIMEOUTS]
    environment = {"HOME": str(cluster.directory)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=300)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def report(site: Site, *arguments: str) -> Any:
    """Return the JSON output of a command."""
    return json.loads(chronik(site.cluster, *arguments, "--format", "json"))


def console(site: Site, path: str) -> Any:
    """Return an object from the console of the last node."""
    status, text = probes.get(site.cluster.nodes[-1], f"/api/v1/{path}")
    assert status == 200, text
    return json.loads(text)


def remote_findings(site: Site) -> list[str]:
    """Return what `doctor` reports about remote storage."""
    return [finding["sentence"] for finding in report(site, "doctor", "remote")["findings"]]


def await_findings(site: Site, expected: list[str]) -> None:
    """Wait until `doctor` reports exactly this about remote storage."""
    until_reported(lambda: expect("the findings", remote_findings(site), expected))


def test_all_views_agree_on_the_bytes_per_tier(directory: Directory, new_site: Callable[..., Site]) -> None:
    site = new_site(3, directory, LOCAL_HTTP).start()
    tiered, backed_up = site.new_topic(name="tiered"), site.new_topic(UNTIERED, [2, 3], name="backed-up")
    tiered.write(3)
    backed_up.write(1)
    tiered.await_uploaded()
    site.await_backup(backed_up)
    local_start = tiered.await_evicted()
    backup_bytes = sum(it.stat().st_size for it in backed_up.segment_files(site.node(2)))
    remote_bytes = 3 * backup_bytes

    def check_views() -> None:
        (partition,) = report(site, "topic", "describe", "tiered")["topics"][0]["partitions"]
        assert (partition["start"], partition["local_start"]) == (0, local_start)
        assert partition["size_bytes"] < MIB and partition["remote_bytes"] == remote_bytes
        by_topic = 'chronik_remote_topic_tier_bytes{{topic="{}",tier="{}"}}'
        assert site.metric('chronik_remote_tier_bytes{tier="remote"}') == remote_bytes
        assert site.metric(by_topic.format("tiered", "remote")) == remote_bytes
        assert site.metric(by_topic.format("tiered", "local"), 1) == partition["size_bytes"]
        assert site.metric(by_topic.format("backed-up", "backup")) == backup_bytes
        assert site.metric(by_topic.format("backed-up", "local")) == 2 * backup_bytes
        assert site.metric('kafka_topic_partition_oldest_offset{topic="tiered"') == 0
        assert site.metric("chronik_remote_writable") == len(site.nodes)
        for overview in (report(site, "status"), console(site, "overview")["overview"]):
            remote = overview["remote_storage"]
            assert (remote["location"], remote["remote_bytes"]) == (directory.variables[URL], remote_bytes)
            assert (remote["upload_lag_bytes"], remote["has_checkpoint"], remote["missing"]) == (0, True, [])
            assert [node["node"] for node in remote["nodes"]] == [1, 2, 3]
        assert console(site, "topics/tiered")["partitions"] == [partition]
        assert console(site, "topics/backed-up")["partitions"][0]["remote_bytes"] == backup_bytes
        assert report(site, "doctor", "remote") == {"is_well": True, "findings": [], "passed": ["remote"]}
        assert "LOCAL START" in chronik(site.cluster, "topic", "describe", "tiered")
        assert f"Remote storage {directory.variables[URL]}: " in chronik(site.cluster, "status")

    until_reported(check_views)


@pytest.mark.parametrize("has_console", [True, False])
def test_failing_uploads_are_reported_until_they_succeed(
    directory: Directory, new_site: Callable[..., Site], has_console: bool
) -> None:
    """A node without a console discloses no events, so it omits the location and the error's text too."""
    site = new_site(1, directory, LOCAL_HTTP | {"console": "read" if has_console else "off"}).start()
    topic = site.new_topic(name="orders")
    # Unlike permissions, a file in place of a directory stops root too.
    obstacle = directory.path / topic.prefix(None)
    obstacle.parent.mkdir(exist_ok=True)
    obstacle.touch()
    topic.write(2)

    # The last error is that of an upload or of the cleanup, which both run into the file.
    cause = "Cannot " if has_console else "see its log"

    def check_reports() -> None:
        assert report(site, "status")["remote_storage"]["disk_full"]
        assert any(it.startswith("uploads of node 1 are failing") and cause in it for it in remote_findings(site))
        remote, text = report(site, "status")["remote_storage"], chronik(site.cluster, "status")
        assert remote["upload_lag_bytes"] == site.metric("chronik_remote_upload_lag_bytes") > MIB
        assert f"ago on node 1: {cause}" in text
        assert (str(directory.path) in text + json.dumps(remote)) == has_console
        assert site.metric("chronik_remote_upload_overdue_seconds") > 0
        assert site.metric('chronik_remote_errors_total{operation="put"}') > 0
        if has_console:
            error = console(site, "overview")["overview"]["remote_storage"]["last_error"]
            assert "Not a directory" in error["message"]

    until_reported(check_reports)
    obstacle.unlink()
    await_findings(site, [])
    await_value("the overdue time", lambda: site.metric("chronik_remote_upload_overdue_seconds"), 0)


def test_node_without_the_url_is_reported(directory: Directory, new_site: Callable[..., Site]) -> None:
    site = new_site(3, directory, LOCAL_HTTP)
    # The cluster claims the bucket once all registered nodes have the URL, so node 3 must register first.
    for node in site.cluster.nodes:
        del node.settings[URL]
    site.start()
    for number in (1, 2):
        site.stop(number)
        site.node(number).settings |= directory.variables
        site.start(number)
    await_findings(site, ["node 3 has no remote storage URL: nothing is uploaded"])


def test_without_the_url_no_output_mentions_remote_storage(directory: Directory, new_site: Callable[..., Site]) -> None:
    site = new_site(1, directory, LOCAL_HTTP)
    del site.node(1).settings[URL]
    site.start().new_topic(UNTIERED, name="orders").write_batch()
    commands = [("status",), ("status", "--format", "json"), ("topic", "describe", "orders"), ("doctor",)]
    outputs = [chronik(site.cluster, *command) for command in commands]
    outputs += until_reported(lambda: [json.dumps(console(site, path)) for path in ("overview", "topics/orders")])
    outputs.append(probes.get(site.node(1), "/metrics")[1])
    assert [text for text in outputs if "remote" in text.lower()] == []
