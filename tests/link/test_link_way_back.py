"""Runs docs/migration.md from Apache Kafka with a link, and the way back of docs/links-reference.md with MirrorMaker 2.

The commands and MirrorMaker's properties come from the pages. Only the addresses and replication factors are replaced.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from link_kafka import mirror_maker, single_kafka
from link_load import PARTITIONS, GroupReader, read_committed
from link_runbook import Runbook, with_bucket
from link_site import Site, Transaction, await_value, expect_same_records, keyed_batch, until_successful
from link_tool import Link

import kafka_tools
import wire
from checks import expect
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("link-sources"),
    pytest.mark.long,
    pytest.mark.needs("kafka", "streams", long=["kafka-3.9", "connect"]),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

TOPIC, GROUP = "orders", "billing"
REFERENCE = "docs/links-reference.md"
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
}


@pytest.fixture
def source(schemas: Schemas, kafka_libs: Path, logs: Path) -> Iterator[Site]:
    with single_kafka(schemas, kafka_libs, logs, AUTHORIZER) as site:
        yield site


@pytest.fixture
def destination(new_site: Callable[..., Site], tmp_path: Path) -> Site:
    return new_site(with_bucket(tmp_path))


def committed_records(site: Site) -> list[list[tuple[object, ...]]]:
    """Return each partition's committed records, without their offsets."""
    visible = read_committed(site, TOPIC)
    return [
        [
            (it.timestamp, it.key, it.value, it.headers)
            for it in site.records(TOPIC, index)
            if (index, it.offset) in visible
        ]
        for index in range(PARTITIONS)
    ]


def read_to_end(site: Site) -> set[tuple[int, int]]:
    """Run the group until it has committed the end offsets. Return the partitions and offsets that it has read."""
    with GroupReader(site, GROUP, TOPIC, "classic") as reader:
        reader.await_positions(site.ends(TOPIC))
    return reader.positions()


def positions_from(site: Site, offsets: list[int]) -> set[tuple[int, int]]:
    """Return the partitions and offsets of the committed records, starting at these offsets."""
    return {(index, offset) for index, offset in read_committed(site, TOPIC) if offset >= offsets[index]}


def move_to_chronik(runbook: Runbook, link: Link) -> None:
    kafka, chronik, committed = link.source, link.destination, [4, 10, 0]
    kafka.create_topic(TOPIC, PARTITIONS)
    # The last partition stays empty, so that MirrorMaker has no last offset to continue from.
    for partition in range(PARTITIONS - 1):
        kafka.append(TOPIC, keyed_batch([(f"key-{number}", b"before") for number in range(10)]), partition)
    kafka.commit(GROUP, TOPIC, committed)
    link.client_properties("security.protocol=PLAINTEXT\n", "source.properties")

    runbook.run("acl create")
    runbook.take("security.protocol")
    for step in ("link create", "link status"):
        runbook.run(step)
    chronik.nodes[2].kill()
    # The ACL of --deny-writes, for the first step of the way back.
    runbook.run("link promote", "--deny-writes")
    runbook.outputs(runbook.take("group describe"))
    first_write = runbook.take("produce orders")
    for step in ("link status", "link delete"):
        runbook.run(step)
    expect_same_records(kafka, chronik, TOPIC)
    expect("records that the group reads after the switch", read_to_end(chronik), positions_from(kafka, committed))
    runbook.outputs(first_write)
    expect("blocks that were not used", runbook.remaining, [])


def test_mirror_maker_returns_each_new_record_once_and_the_group_continues(
    new_link: Callable[..., Link], source: Site, destination: Site, kafka_libs: Path, logs: Path
) -> None:
    kafka, chronik, link = source, destination, new_link(source, destination)
    replacements = {
        "kafka:9092": kafka.bootstrap,
        "chronik:9092": chronik.bootstrap,
        "kafka-get-offsets.sh": shlex.join(kafka_tools.command(kafka_libs, kafka_tools.GET_OFFSETS)),
    }
    Runbook(link.tool, REFERENCE, ("### Deny writes", "### Failover"), replacements).run("acl create")
    move_to_chronik(Runbook(link.tool, "docs/migration.md", ("## Prepare", "## Limits"), replacements), link)
    runbook = Runbook(link.tool, REFERENCE, ("## Go back to Kafka", "## Copy without a link"), replacements)
    Transaction(chronik, TOPIC, name="committed").end()
    Transaction(chronik, TOPIC, name="aborted").end(commits=False)
    chronik.write(TOPIC, label="after-the-switch")
    link.tool.text("produce", TOPIC, "traced", "-k", "c-1", "-H", "trace=1", "-p", "1")

    def has_deny() -> bool:
        return "deny" in link.tool.text("acl", "list", "-b", kafka.bootstrap).lower()

    expect("Kafka denies writes after the promotion", has_deny(), True)
    runbook.run("acl delete")
    await_value("Kafka denies writes", has_deny, False)
    runbook.run("mm2-offsets")
    properties = re.sub(r"(replication\.factor =) 3", r"\1 1", runbook.take("clusters =").text)
    runbook.take("connect-mirror-maker.sh mm2.properties")
    with mirror_maker(properties, logs):
        await_value("records in Kafka", lambda: committed_records(kafka), committed_records(chronik))
        for partition in range(PARTITIONS):
            chronik.append(TOPIC, wire.batch(b"last").encode(), partition)
        read_to_end(chronik)
        await_value("records in Kafka", lambda: committed_records(kafka), committed_records(chronik))
        (here, _), (there, _) = runbook.take("--fields").commands()
        until_successful(lambda: expect("the last record in Kafka", runbook.shell(there), runbook.shell(here)))

    ends = kafka.ends(TOPIC)
    # The aborted record and the two markers take no offsets in Kafka.
    expect("differences of the end offsets", [a - b for a, b in zip(chronik.ends(TOPIC), ends, strict=True)], [3, 0, 0])
    runbook.outputs(runbook.take("group reset"))
    kafka.write(TOPIC, label="after-the-return")
    expect("records that the group reads after the return", read_to_end(kafka), positions_from(kafka, ends))
    expect("blocks that were not used", runbook.remaining, [])
