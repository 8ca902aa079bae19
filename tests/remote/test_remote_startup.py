"""Starting and stopping nodes with a right, wrong, missing or unreachable location."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import membership
import pytest
from brokers import EARLIEST, TOPIC_RESOURCE, Error
from ports import free_port
from remote_site import ONLY_FLUSHES, Site
from remote_storage import URL, Directory, S3Prefix
from remote_topic import FOREVER_MS, TIERED, UNTIERED, fetch_request
from s3_proxy import S3Proxy
from s3_server import ACCESS_KEY, BUCKET, SECRET_KEY

from cluster import eventually
from log_messages import LOGS_NOT_CLOSED, SHUTDOWN_BLOCKED

pytestmark = [
    pytest.mark.suite("remote-lifecycle", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]

WRONG_SECRET = "a-wrong-secret-key"
# The changed variables, and what the error must mention. The endpoint is always on loopback.
MISTAKES = {
    "unknown scheme": ({URL: "ftp://127.0.0.1/prefix"}, "s3://"),
    "no scheme": ({URL: f"{BUCKET}/prefix"}, "s3://"),
    "no bucket": ({URL: "s3:///prefix"}, "bucket"),
    "missing bucket": ({URL: "s3://missing/prefix"}, "s3://missing/prefix"),
    "secret in the URL": ({URL: f"s3://{ACCESS_KEY}:{SECRET_KEY}@{BUCKET}/prefix"}, "credential"),
    "wrong secret key": ({"AWS_SECRET_ACCESS_KEY": WRONG_SECRET}, "AWS_SECRET_ACCESS_KEY"),
    "wrong access key": ({"AWS_ACCESS_KEY_ID": "unknown"}, "AWS_ACCESS_KEY_ID"),
}


@pytest.mark.parametrize("mistake", MISTAKES)
def test_wrong_url_or_credential_gives_one_line_without_the_secret(
    new_site: NewSite, prefix: S3Prefix, mistake: str
) -> None:
    variables, expected = MISTAKES[mistake]
    site = new_site(1, prefix)
    site.node(1).settings |= variables
    assert expected in site.refusal()
    assert SECRET_KEY not in site.node(1).log()
    assert WRONG_SECRET not in site.node(1).log()


def test_first_start_fails_until_the_endpoint_responds(new_site: NewSite, prefix: S3Prefix) -> None:
    site = new_site(1, prefix)
    site.node(1).settings["AWS_ENDPOINT_URL"] = f"http://127.0.0.1:{free_port()}"
    assert prefix.variables[URL] in site.refusal()
    site.node(1).settings |= prefix.variables
    site.start().storage.await_checkpoints(1)


@pytest.mark.parametrize("methods", ["PUT", "GET", "DELETE|POST"])
def test_first_start_fails_if_an_operation_is_denied(
    new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy, methods: str
) -> None:
    with proxy.fault("deny", methods, ""):
        assert prefix.variables[URL] in new_site(1, prefix).refusal()


def test_file_in_place_of_the_directory_gives_one_line(new_site: NewSite, directory: Directory, tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    site = new_site(1, directory)
    site.node(1).settings[URL] = f"file://{tmp_path}/file"
    assert f"{tmp_path}/file" in site.refusal()


def test_location_of_another_cluster_stops_the_start_and_stays_unchanged(new_site: NewSite, prefix: S3Prefix) -> None:
    owner = new_site(1, prefix, ONLY_FLUSHES).start()
    owner.new_topic().write(1)
    owner.flush()
    cluster_id = owner.cluster_id()
    owner.stop()
    objects = prefix.sizes()
    line = new_site(1, prefix).refusal()
    assert cluster_id in line
    assert "CHRONIK_RESTORE" in line
    assert prefix.sizes() == objects


def test_later_start_does_not_wait_for_the_bucket(new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy) -> None:
    site = new_site(1, prefix).start()
    topic = site.new_topic()
    end = topic.write(3)
    topic.await_evicted()
    site.stop()
    with proxy.fault("hang", ".*", prefix.name):
        site.start()
        topic.write(1)
        assert topic.offset(EARLIEST) == 0
        topic.verify(end)
    topic.await_evicted()
    topic.verify()


def test_node_with_tiered_partitions_refuses_to_start_without_the_url(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory).start()
    topic = site.new_topic()
    topic.write(3)
    topic.await_evicted()
    site.stop()
    del site.node(1).settings[URL]
    assert URL in site.refusal()
    site.node(1).settings |= directory.variables
    site.start()
    topic.verify()


def test_node_with_only_backups_starts_without_the_url(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory).start()
    topic = site.new_topic(UNTIERED)
    topic.write(2)
    site.await_backup(topic)
    site.stop()
    del site.node(1).settings[URL]
    site.start()
    topic.write(1)
    topic.verify()


def test_rolling_restart_turns_tiering_on_and_a_new_node_copies_only_the_tail(
    new_site: NewSite, prefix: S3Prefix
) -> None:
    site = new_site(3, prefix)
    for node in site.cluster.nodes:
        del node.settings[URL]
    topic = site.start().new_topic(UNTIERED)
    assert site.alter_configs(TOPIC_RESOURCE, topic.name, dict(TIERED)) == Error.INVALID_CONFIG
    for node in site.cluster.nodes:
        topic.write(1)
        assert not prefix.sizes("data/")
        site.stop(node.node_id)
        node.settings |= prefix.variables
        site.start()
    site.await_backup(topic)
    topic.configure(dict(TIERED))
    local_start = topic.await_evicted()

    joined = membership.add_node(site.cluster, 4)
    joined.settings |= prefix.variables | {"CHRONIK_BROKER_SESSION_TIMEOUT_MS": "15000"}
    site.start()
    topic.reassign(4, 2, 3)
    assert topic.segment_offsets(joined) == [local_start]
    topic.verify()


def test_sigterm_during_hung_reads_and_uploads_shuts_down_gracefully(
    new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy
) -> None:
    """Redpanda issue 8331"""
    # A node that waits for the bucket exceeds this limit, which is below the deadline of the bucket's requests.
    site = new_site(1, prefix, {"shutdown.timeout.ms": "20000"}).start()
    topic = site.new_topic()
    topic.write(3)
    topic.await_evicted()
    with proxy.fault("hang", ".*", topic.prefix()) as fault, site.connect() as reader, site.connect() as seeker:
        reader.send("Fetch", 12, fetch_request({(topic.name, 0): 0}, MaxWaitMs=FOREVER_MS))
        seeker.send("ListOffsets", 11, topic.list_offsets_request(0, timeout_ms=FOREVER_MS))
        topic.write(1)
        eventually("a GET and a PUT hang", lambda: {it.method for it in fault.hits} >= {"GET", "PUT"})
        site.stop()
    assert LOGS_NOT_CLOSED not in site.node(1).log()
    assert SHUTDOWN_BLOCKED not in site.node(1).log()
    site.start()
    topic.await_evicted()
    topic.verify()
