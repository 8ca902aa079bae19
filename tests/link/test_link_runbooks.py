"""The runbooks of links.md, migration.md and links-reference.md, there and back, with a bucket and one node offline."""

from __future__ import annotations

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest
from cli_tool import LONG_TIMEOUTS
from link_runbook import Runbook, with_bucket
from link_site import (
    TOPIC_AUTHORIZATION_FAILED,
    Site,
    await_same_records,
    await_value,
    expect_same_records,
    until_successful,
)
from link_source import Source
from link_tool import REFUSED, WAIT, Link, expect_match

from checks import expect
from security import PASSWORD, java_sasl_properties

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSite = Callable[..., Site]
NewSource = Callable[..., Source]
TIERED = {"remote.storage.enable": "true", "local.retention.ms": "1", "segment.ms": "500"}
EARLIEST_LOCAL = -4
REFERENCE = "docs/links-reference.md"


def take_offline(site: Site) -> None:
    """Kill the last of three nodes, and wait until it is fenced."""
    site.nodes[2].kill()
    await_value("active brokers", lambda: len(site.metadata()["Brokers"]), 2)


def flush(link: Link, site: Site) -> None:
    until_successful(lambda: link.tool.text("remote", "flush", "-b", site.bootstrap, *LONG_TIMEOUTS))


def objects_with(bucket: Path, text: bytes) -> int:
    return sum(text in file.read_bytes() for file in bucket.rglob("*") if file.is_file())


def await_eviction(site: Site, topic: str) -> None:
    await_value(f"{topic} has evicted records", lambda: site.offset(topic, 0, EARLIEST_LOCAL) > 0, True)


def move_back(back: Link, topic: str) -> None:
    """Replace a topic at the original source with the promoted one."""
    back.destination.delete_topic(topic)
    back.mirror("--topics", topic)
    back.promote()
    back.run("delete")
    expect_same_records(back.source, back.destination, topic)
    back.expect_writable(topic)


@pytest.mark.parametrize("configs", [TIERED, {}], ids=["tiered", "backed-up"])
def test_failover_and_failback_keep_all_records_through_cleanup_and_restore(
    new_link: NewLink, new_site: NewSite, tmp_path: Path, configs: dict[str, str]
) -> None:
    bucket = tmp_path / "primary"
    primary, standby = new_site(with_bucket(bucket)), new_site(with_bucket(tmp_path / "standby"))
    link = new_link(primary, standby, "dr")
    replacements = {"primary:9092": primary.bootstrap, "standby:9092": standby.bootstrap, "--from 100": "--from 300"}
    runbook = Runbook(link.tool, "docs/links.md", ("## Set up the standby", "## Limits"), replacements)
    first_step = runbook.remaining[0]
    primary.create_topic("orders", configs=configs)
    primary.write("orders", 300)
    primary.commit("billing", "orders", [120])
    runbook.run("link create dr")
    take_offline(standby)
    for node in primary.nodes:
        node.kill()
    runbook.run("--failover")
    runbook.run("link delete dr")
    expect("offsets after the failover", standby.committed("billing", "orders"), [120])
    standby.write("orders", 199, "standby")
    runbook.outputs(runbook.take("produce orders"))
    standby.commit("billing", "orders", [450])

    # These records stay on the offline node and in the bucket, at offsets that the standby has used too.
    primary.start_stopped_nodes()
    primary.write("orders", 50, "never-copied")
    flush(link, primary)
    await_value("the bucket has the outdated topic", lambda: objects_with(bucket, b"never-copied") > 0, True)
    take_offline(primary)
    (saved,) = runbook.outputs(runbook.take("missing.json"))
    expect("saved records", ["never-copied" in line for line in saved.splitlines()], [True] * 50)
    runbook.outputs(runbook.take("topic delete"))
    runbook.run("link create back")
    runbook.run("link promote back", " ".join(WAIT))
    runbook.outputs(runbook.take("consume orders"))
    expect("blocks that were not used", runbook.remaining, [])
    contents = standby.contents("orders")

    def expect_everything(site: Site) -> None:
        await_value("batches", lambda: site.contents("orders"), contents)
        expect("records and offsets", (len(site.records("orders")), site.committed("billing", "orders")), (500, [450]))

    primary.start_stopped_nodes()
    await_value("objects of the deleted topic", lambda: objects_with(bucket, b"never-copied"), 0)
    if configs:
        await_eviction(primary, "orders")
    expect_everything(primary)
    standby.delete_topic("orders")
    runbook.compare(first_step)
    expect_everything(standby)

    flush(link, primary)
    cluster_id = primary.metadata()["ClusterId"]
    for node in (*standby.nodes, *primary.nodes):
        node.kill()
    expect_everything(new_site(with_bucket(bucket) | {"restore": cluster_id}))


def test_migration_with_every_flag_and_the_documented_acls_goes_there_and_back(
    new_link: NewLink, new_source: NewSource, new_site: NewSite, tmp_path: Path
) -> None:
    source = new_source("SASL_PLAINTEXT", with_bucket(tmp_path / "source"))
    destination = new_site(with_bucket(tmp_path / "destination"))
    link, writer = new_link(source, destination, "old"), source.as_user("writer")
    replacements = {
        "--source kafka:9092": f"--source {source.link_address}",
        "from kafka:9092": f"from {source.link_address}",
        "kafka:9092": source.bootstrap,
        "--allow-principal link": "--allow-principal reader",
        "User:link": "User:reader",
    }
    runbook = Runbook(link.tool, "docs/migration.md", ("## Prepare", "## Limits"), replacements)
    source.tool.text("acl", "create", "--allow-principal", "writer", "--producer", "--topic", "orders")
    source.tool.text("quota", "set", "--user", "writer", "produce=10MB")
    for topic in ("orders", "orders-test", "clicks"):
        source.fill(topic, 3)
    for group in ("billing", "other"):
        source.commit(group, "orders", [1, 2, 3])
    source.set_start_offsets("jobs", "orders", [4, 5, 6])
    source.configure_group("jobs", {"share.isolation.level": "read_committed"})
    properties = "security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("PLAIN", "reader", PASSWORD)
    file = link.client_properties(properties, "source.properties")
    take_offline(destination)

    runbook.run("acl create")
    runbook.take("security.protocol")
    Runbook(link.tool, REFERENCE, ("### Deny writes", "### Failover"), replacements).run("acl create")
    link.create("--source-config", file, "--with", "acls,quotas", "--dry-run")
    runbook.run("link create", "--topics 'orders.*' --exclude-topics '.*-test' --groups 'billing|jobs' --rate 10MB")
    runbook.run("link status")
    Runbook(link.tool, REFERENCE, ("### Topic configs", "### Group"), {"=1h": "=1ms"}).run("link alter")
    link.run("alter", "--source-config", file, "--topic-config", "segment.ms=500")
    source.write("orders")
    await_eviction(destination, "orders")
    link.run("promote", "--deny-writes", "--dry-run")
    runbook.run("link promote", "--deny-writes " + " ".join(WAIT))
    runbook.outputs(runbook.take("group describe"))
    first_write = runbook.take("produce orders")
    runbook.run("link status")
    runbook.run("link delete")
    expect("blocks that were not used", runbook.remaining, [])
    expect("topics", destination.topics(), ["orders"])
    expect_same_records(source, destination, "orders")
    expect("offsets", [destination.committed(it, "orders") for it in ("billing", "other")], [[1, 2, 3], [-1] * 3])
    expect("isolation", destination.group_configs("jobs")["share.isolation.level"], "read_committed")
    expect("quotas", link.tool.json("quota", "list"), source.tool.json("quota", "list"))
    expect("error of Produce at the source", writer.try_append("orders")[0], TOPIC_AUTHORIZATION_FAILED)

    link.expect_writable("orders")
    runbook.outputs(first_write)
    Runbook(link.tool, REFERENCE, ("## Go back to Kafka", "2. Make MirrorMaker"), replacements).run("acl delete")
    move_back(new_link(destination, source, "back"), "orders")
    writer.append("orders")
    expect("start offsets", source.start_offsets("jobs", "orders"), [4, 5, 6])

    destination.create_topic("clicks", 3, replicas=[1, 2])
    pipe = Runbook(link.tool, REFERENCE, ("## Copy without", ""), replacements | {"orders": "clicks"})
    pipe.outputs(pipe.take("consume"))
    expect("piped records", destination.ends("clicks"), [10] * 3)


def test_remedies_for_stopped_topics_restore_the_copy_and_allow_the_way_back(
    new_link: NewLink, new_source: NewSource, new_site: NewSite, tmp_path: Path
) -> None:
    source, destination = new_source(), new_site(with_bucket(tmp_path / "bucket"))
    link, topics = new_link(source, destination), ("truncated", "recreated", "deleted", "deleted-here")
    for topic in topics:
        source.fill(topic)
    source.node.stop()
    earlier = shutil.copytree(source.node.data_dir, tmp_path / "earlier")
    source.node.start()
    source.write("truncated", label="lost")
    link.mirror()
    flush(link, destination)
    take_offline(destination)

    other, port = new_source(), source.proxy.target_port
    source.proxy.cut()
    source.proxy.target_port = other.proxy.target_port
    source.proxy.restore()
    for topic in topics:
        link.await_topic(topic, "stopped", "another cluster")
    source.proxy.target_port = port
    link.run("alter", "--source", source.bootstrap)
    link.run("resume")

    source.node.stop()
    shutil.rmtree(source.node.data_dir)
    shutil.copytree(earlier, source.node.data_dir)
    source.node.start()
    source.write("truncated", 3)
    for topic in ("recreated", "deleted"):
        source.delete_topic(topic)
    source.fill("recreated", 2)
    for topic in topics[:3]:
        link.await_topic(topic, "stopped", "truncated|recreated|deleted")
    expect_match("the refusal", link.run("resume", "recreated", code=REFUSED), "--truncate")
    for topic in ("deleted", "deleted-here"):
        destination.delete_topic(topic)
    link.run("resume", "--truncate")
    link.run("resume", "deleted-here")
    link.promote()
    destination.start_stopped_nodes()
    flush(link, destination)
    await_same_records(source, destination, "truncated", "recreated", "deleted-here")
    move_back(new_link(destination, source, "back"), "truncated")
