"""`chronik topic undelete` and `deletion.protection`. The broker's own tests have the rules in detail."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable
from typing import Any

import pytest
from brokers import GROUP_KEY, TOPIC_RESOURCE, error_code
from remote_site import LONG_TIMEOUTS, RETAINED, Site, until_reported
from remote_storage import URL, Directory, S3Prefix
from remote_topic import UNTIERED, RemoteTopic
from remote_transactions import TransactionalWriter, values_of
from s3_proxy import S3Proxy
from test_remote_restore import (
    client_settings,
    commit_offset,
    committed_offset,
    compacted_topic_with_deleted_keys,
    read,
    table,
)

from checks import expect
from cluster import eventually

pytestmark = [
    pytest.mark.suite("remote-lifecycle", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]

# Only a rolled segment or a deletion causes an upload.
RARE_UPLOADS = RETAINED | {"remote.upload.interval.ms": "3600000"}


def topic_command(site: Site, *arguments: str, code: int = 0) -> str:
    """Run `chronik topic`. Return its output, or its error if it has none."""
    command = [str(site.node(1).binary), "topic", *arguments, "-b", site.bootstrap, *LONG_TIMEOUTS]
    environment = {"HOME": str(site.cluster.directory)}
    done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False, timeout=300)
    expect(f"exit code of topic {arguments} ({done.stdout} {done.stderr})", done.returncode, code)
    return done.stderr if code == 1 else done.stdout


def listed(site: Site) -> Any:
    """Return the topics that can be undeleted."""
    return json.loads(topic_command(site, "undelete", "--list", "--format", "json"))["topics"]


def undelete(site: Site, topic: RemoteTopic, name: str = "") -> RemoteTopic:
    """Undelete a topic completely."""
    topic_command(site, "undelete", topic.name, "--wait", "2m", *(["--as", name] if name else []))
    returned = RemoteTopic(site, name or topic.name)
    returned.acknowledged = topic.acknowledged
    return returned


def test_topic_returns_with_its_groups_although_a_node_misses_both_changes(
    new_site: NewSite, directory: Directory
) -> None:
    site = new_site(3, directory, RARE_UPLOADS).start()
    topic = site.new_topic(UNTIERED | {"deletion.protection": "true"}, partitions=3)
    for partition in range(3):
        topic.write_batch(partition)
    commit_offset(site, "billing", topic, 3)
    starts = [{"TopicName": topic.name, "Partitions": [{"PartitionIndex": 0, "StartOffset": 2}]}]
    request = {"GroupId": "queue", "Topics": starts}
    assert error_code(site.call_coordinator("queue", GROUP_KEY, "AlterShareGroupOffsets", 0, request)) == 0
    remedy = ("alter", topic.name, "deletion.protection=false")
    assert " ".join(remedy) in topic_command(site, "delete", topic.name, "--yes", code=1)
    topic_command(site, *remedy, "--yes")
    site.await_in_sync()
    site.stop(3)
    assert not directory.sizes(topic.prefix(None))
    topic_command(site, "delete", topic.name, "--yes")

    topic = undelete(site, topic)
    assert site.configs(TOPIC_RESOURCE, topic.name)["retention.ms"] == "-1"
    assert committed_offset(site, "billing", topic) == 3
    groups = {"Groups": [{"GroupId": "queue", "Topics": None}]}
    described = site.call_coordinator("queue", GROUP_KEY, "DescribeShareGroupOffsets", 0, groups)
    assert described["Groups"][0]["Topics"][0]["Partitions"][0]["StartOffset"] == 2
    topic.write_batch()
    site.start()
    topic.move_leader(3)
    for partition in range(3):
        topic.verify(partition=partition)


def test_all_kinds_of_topics_return_after_a_restore_and_survive_the_next(
    new_site: NewSite, directory: Directory
) -> None:
    def restore(old: Site) -> Site:
        old.flush()
        cluster_id = old.report("verify", directory.variables[URL])["cluster_id"]
        old.erase()
        return new_site(1, directory, RETAINED | {"restore": cluster_id}).start()

    site = new_site(1, directory, RETAINED).start()
    tiered, compacted, ledger = site.new_topic(), compacted_topic_with_deleted_keys(site), site.new_topic(UNTIERED)
    tiered.write(2)
    tiered.await_evicted()
    commit_offset(site, "billing", tiered, 7)
    values, writer = table(compacted), TransactionalWriter(client_settings(site))
    for commits in (True, False, True):
        writer.begin()
        writer.send(ledger.name)
        writer.end(commits)
    for topic in (ledger, tiered, compacted):
        topic.delete()
    site.new_topic(name=tiered.name).delete()
    site.new_topic(name=tiered.name)

    site = restore(site)
    assert [it["topic"] for it in listed(site)] == [tiered.name, compacted.name, tiered.name, ledger.name]
    assert "--as" in topic_command(site, "undelete", tiered.name, code=1)
    assert "would be" in topic_command(site, "undelete", ledger.name, "--dry-run")
    assert read(site, undelete(site, ledger)) == values_of([writer], ledger.name, True)
    assert table(undelete(site, compacted)) == values
    tiered = undelete(site, tiered, "renamed")
    tiered.write(1)

    tiered.brokers = site = restore(site)
    tiered.verify()
    assert committed_offset(site, "billing", tiered) == 7


def test_new_controller_finishes_a_deletion_during_an_outage_and_undelete_reports_the_loss(
    new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy
) -> None:
    site = new_site(3, prefix, RARE_UPLOADS).start()
    quorum = {"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{"PartitionIndex": 0}]}]}
    controller = site.call("DescribeQuorum", 0, quorum)["Topics"][0]["Partitions"][0]["LeaderId"]
    topic = site.new_topic(UNTIERED, [number for number in (1, 2, 3) if number != controller])
    topic.write_batch()
    site.flush()
    topic.write_batch()
    with proxy.fault("fail", "PUT", topic.prefix()) as fault, site.connect(site.node(controller)) as channel:
        channel.send("DeleteTopics", 6, {"Topics": [{"Name": topic.name}], "TimeoutMs": 30_000})
        fault.await_hits()
        site.node(controller).kill()
        eventually("the topic is deleted", lambda: until_reported(lambda: listed(site)))
    assert "lacks the offsets 4 to 7" in topic_command(site, "undelete", topic.name, "--wait", "2m", code=10)
    assert list(RemoteTopic(site, topic.name).read()) == [0, 1, 2, 3]


def test_lost_object_is_reported_without_a_wait_and_can_then_be_skipped(
    new_site: NewSite, directory: Directory
) -> None:
    site, skip = new_site(1, directory, RARE_UPLOADS).start(), {"remote.lost.objects.skip": "true"}
    topic = site.new_topic(UNTIERED | skip)
    topic.write_batch()
    topic.delete()
    key = site.objects(topic)[0].key
    (directory.path / key).unlink()
    assert key in topic_command(site, "undelete", topic.name, "--wait", "1h", code=10)
    topic_command(site, "alter", topic.name, "remote.lost.objects.skip=true", "--yes")
    assert site.chronik("status", "--wait", "60s").returncode == 0
