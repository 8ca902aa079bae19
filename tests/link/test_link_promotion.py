"""Promotion is lossless or refused with the reason, and `--failover` needs no source."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest
from link_load import read_committed
from link_site import (
    NOT_ENOUGH_REPLICAS,
    Site,
    Transaction,
    await_same_records,
    await_value,
    expect_same_records,
    until_successful,
)
from link_source import Source
from link_tool import REFUSED, SHORT_WAIT, WAIT, Link, expect_match

import wire
from checks import expect
from daemon import Daemon

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSite = Callable[..., Site]
QUIET_PERIOD_S = 3.0
# The lease of a promotion, and two checks of the controller.
LEASE_EXPIRY_S = 16.0


def test_promotion_is_refused_while_a_producer_writes_to_the_source(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders", 3)
    source.fill("idle")
    link.mirror()
    # Each poll of the promotion finds a new record. A producer with its own pace could stall for the quiet period.
    with source.proxy.before_each(wire.LIST_OFFSETS, lambda: source.append("orders", partition=1)):
        link.await_refusal("orders-1 is still being written to", "producer")
        expect("states", link.states(), {"idle": "mirroring", "orders": "mirroring"})
        link.expect_read_only("orders", "idle")
    link.promote()
    expect_same_records(source, destination, "orders", "idle")
    link.expect_writable("orders", "idle")


@pytest.mark.default(normal="links")
@pytest.mark.needs_only("openssl")
def test_promotion_copies_the_last_records_and_offsets(link: Link, source: Source, destination: Site) -> None:
    for topic in ("orders", "clicks"):
        source.fill(topic, 2)
        source.commit("billing", topic, [1, 1])
    link.mirror()
    source.write("orders")
    source.commit("billing", "orders", [19, 20])
    expect_match("the groups that also read other topics", link.promote("orders"), "billing", "clicks")
    expect_same_records(source, destination, "orders")
    expect("offsets", destination.committed("billing", "orders"), [19, 20])
    link.promote("orders")
    expect("states after a repeated promotion", link.states(), {"clicks": "mirroring", "orders": "promoted"})


def test_promotion_of_many_groups_passes_a_proxy_that_matches_responses_by_id(
    link: Link, source: Source, destination: Site
) -> None:
    source.proxy.matches_ids = True
    source.fill("orders", 2)
    # The link pipelines their OffsetFetch requests.
    groups = [f"group-{number}" for number in range(40)]
    for group in groups:
        source.commit(group, "orders", [3, 4])
    link.mirror()
    link.promote()
    expect("offsets", [destination.committed(group, "orders") for group in groups], [[3, 4]] * len(groups))


def test_forgotten_producer_at_the_source_is_reported(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders", 2)
    link.mirror()
    link.promote()
    began = time.monotonic()
    source.append("orders", partition=1)
    topic = link.await_topic("orders", "promoted", "partition 1|orders-1", r"\b10\b")
    print(f"# reported after {time.monotonic() - began:.1f} s: {topic['reason']}")
    expect("lag and ends", (topic["lag_records"], destination.ends("orders")), (0, [10, 10]))


def test_promotion_waits_for_a_partition_added_meanwhile(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders")
    link.mirror()
    transaction = Transaction(source, "orders")
    with link.promoting(*WAIT) as promotion:
        # Early producers get an error that they retry.
        await_value("error of Produce", lambda: destination.try_append("orders")[0], NOT_ENOUGH_REPLICAS)
        source.grow("orders", 3)
        source.write("orders")
        source.commit("billing", "orders", [1, 2, 3])
        transaction.end()
    expect("exit code", promotion.returncode, 0)
    expect_same_records(source, destination, "orders")
    expect("offsets", destination.committed("billing", "orders"), [1, 2, 3])
    link.expect_writable("orders")


def test_topic_created_during_a_promotion_of_all_topics_is_reported(
    link: Link, source: Source, capfd: pytest.CaptureFixture[str]
) -> None:
    source.fill("orders")
    link.mirror()
    transaction = Transaction(source, "orders")
    with link.promoting(*WAIT) as promotion:
        source.fill("late")
        transaction.end()
    expect("exit code", promotion.returncode, 0)
    expect_match("the output", "".join(capfd.readouterr()), "'late' .* is not promoted")
    expect("states", link.states(), {"late": "mirroring", "orders": "promoted"})


def test_topic_that_cannot_be_mirrored_prevents_a_promotion_of_all_topics(
    link: Link, source: Source, destination: Site
) -> None:
    # Topic names must differ in more than periods and underscores.
    destination.create_topic("late_topic")
    source.fill("orders")
    link.mirror()
    transaction = Transaction(source, "orders")
    with link.promoting(*WAIT) as promotion:
        source.fill("late.topic")
        transaction.end()
    expect("exit code", promotion.returncode, REFUSED)
    expect_match("the refusal", link.run("promote", *WAIT, code=REFUSED), "not all topics are mirrored", "late.topic")
    link.promote("orders")
    expect("states", link.states(), {"orders": "promoted"})


def test_promotion_that_waits_longer_than_its_lease_succeeds(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders")
    link.mirror()
    transaction = Transaction(source, "orders")
    with link.promoting(*WAIT) as promotion:
        time.sleep(LEASE_EXPIRY_S)
        expect("states", link.states(), {"orders": "promoting"})
        transaction.end()
    expect("exit code", promotion.returncode, 0)
    expect_same_records(source, destination, "orders")


# With this timeout, a leader aborts a hanging transaction in an ordinary topic within five checks of one minute.
@pytest.mark.parametrize("offline_s", [0, pytest.param(300, marks=pytest.mark.long)])
def test_open_transaction_blocks_promotion_and_only_failover_aborts_it(
    new_link: NewLink, source: Source, new_site: NewSite, offline_s: int
) -> None:
    destination = new_site({"transaction.max.timeout.ms": "1000"})
    link = new_link(source, destination)
    source.fill("orders")
    Transaction(source, "orders")
    source.append("orders", wire.batch(b"plain").encode())
    link.mirror()
    link.await_refusal("orders", "transaction")
    source.node.kill()
    destination.leader("orders").kill()
    destination.start_stopped_nodes()
    time.sleep(offline_s)
    link.run("promote", *SHORT_WAIT, code=REFUSED)
    offsets = destination.offset("orders", is_committed=True), destination.offset("orders")
    expect("the last stable offset and the end", offsets, (10, 12))

    expect_match("the report", link.promote("--failover"), "orders-0 has an open transaction at offset 10", "abort")
    expect("the offset after the marker", destination.append("orders"), 13)
    late = {offset: value for (_, offset), value in read_committed(destination, "orders").items() if offset >= 10}
    expect("committed records", late, {11: b"plain", 13: b"local"})


@pytest.mark.parametrize("is_hanging", [False, True], ids=["killed", "hanging"])
def test_failover_promotes_what_is_here_and_reports_what_may_be_missing(
    link: Link, source: Source, destination: Site, is_hanging: bool
) -> None:
    source.fill("orders", 2)
    source.commit("billing", "orders", [3, 4])
    link.mirror()
    kept = destination.contents("orders")
    source.proxy.passes_fetches.clear()
    source.write("orders", 7)
    await_value("the lag", lambda: link.topic("orders")["lag_records"], 14)
    if is_hanging:
        source.node.pause()
    else:
        source.close()
    expect_match("the report", link.promote("--failover"), "orders-0 .*lack.* offset 10", "orders-1 .*lack.* offset 10")
    # Fetch responses that arrive late must not be appended.
    source.proxy.passes_fetches.set()
    topic = link.topic("orders")
    expect("state and lag", (topic["state"], topic["lag_records"]), ("promoted", 0))
    expect("records", destination.contents("orders"), kept)
    expect("offsets", destination.committed("billing", "orders"), [3, 4])
    link.expect_writable("orders")
    link.run("delete")


def test_local_producer_older_than_the_link_loses_nothing(link: Link, source: Source, destination: Site) -> None:
    def numbered(value: bytes, producer_id: int, sequence: int) -> bytes:
        return wire.batch(value, producer_id=producer_id, producer_epoch=0, base_sequence=sequence).encode()

    older = destination.new_producer_id()
    source.create_topic("orders", 2)
    for partition in range(2):
        for sequence in range(3):
            source.append("orders", numbered(b"source", older, sequence), partition)
    link.mirror()
    for node in destination.nodes:
        assert 2**32 <= destination.new_producer_id(node.bootstrap) < 2**53
    link.promote()

    for _ in range(2):
        expect("the offset of a record and its retry", destination.append("orders", numbered(b"local", older, 0)), 3)
    # Recovery and the next leader must not bring back the source's producer.
    destination.crash()
    destination.leader("orders").kill()
    for partition in range(2):
        offsets = [destination.append("orders", numbered(b"local", older, it), partition) for it in range(3)]
        expect("offsets", offsets, [3, 4, 5])
        values = [record.value for record in destination.records("orders", partition)]
        expect("values", values, [b"source"] * 3 + [b"local"] * 3)


def test_restart_of_a_single_node_keeps_the_producers_of_a_promoted_topic(
    new_link: NewLink, new_source: Callable[..., Source]
) -> None:
    source, destination = new_source(), new_source()
    source.fill("orders")
    link = new_link(source, destination)
    link.mirror()
    link.promote()
    batch = wire.batch(b"local", producer_id=destination.new_producer_id(), producer_epoch=0, base_sequence=0).encode()
    offset = destination.append("orders", batch)
    destination.node.stop()
    destination.node.start()
    expect("the offset of the retry", destination.append("orders", batch), offset)


def controller(site: Site) -> Daemon:
    """Return the leader of the metadata quorum."""
    request = {"Topics": [{"TopicName": "__cluster_metadata", "Partitions": [{}]}]}
    response = until_successful(lambda: site.demand("DescribeQuorum", 0, request))
    return site.nodes[response["Topics"][0]["Partitions"][0]["LeaderId"] - 1]


# The quiet period begins when the test ends the transaction. The later delays hit the steps that follow it.
DELAYS_S = [
    pytest.param(None, id="waiting"),
    *(pytest.param(QUIET_PERIOD_S + it / 1000, id=f"{it}ms", marks=pytest.mark.long) for it in (0, 100, 200, 400)),
]


@pytest.mark.parametrize("delay_s", DELAYS_S)
@pytest.mark.parametrize("role", ["driver", "controller", "leader"])
def test_kill_during_promotion_promotes_all_topics_or_none(
    link: Link, source: Source, destination: Site, role: str, delay_s: float | None
) -> None:
    topics = ("clicks", "orders")
    for topic in topics:
        source.fill(topic, 3)
    link.mirror()
    victims = {"controller": controller(destination)}
    victims["driver"], victims["leader"] = (node for node in destination.nodes if node is not victims["controller"])
    assert victims["leader"] in [destination.leader("orders", partition) for partition in range(3)]

    transaction = Transaction(source, *topics)
    with link.promoting("--wait", "15s", "-b", victims["driver"].bootstrap) as promotion:
        if delay_s is not None:
            transaction.end()
            time.sleep(delay_s)
        victims[role].kill()
        if delay_s is None:
            transaction.end()

    def has_ended(status: dict) -> None:
        states = {topic["state"] for topic in status["topics"]}
        if "promoted" in states and len(states) > 1:
            raise RuntimeError(f"only some topics are promoted: {status}")
        assert "promoting" not in states, status

    (state,) = {topic["state"] for topic in link.await_status(has_ended)["topics"]}
    code = promotion.returncode
    print(f"# exit code {code}, {state}")
    assert (code, state) in {(0, "promoted"), (1, "mirroring"), (3, "mirroring"), (3, "promoted")}
    destination.start_stopped_nodes()
    if state == "mirroring":
        link.expect_read_only(*topics)
        source.write("orders")
        await_same_records(source, destination, *topics)
        link.promote()
    expect_same_records(source, destination, *topics)
    link.expect_writable(*topics)
