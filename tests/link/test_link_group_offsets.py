"""Slow or failing copies of group offsets are reported, and never make a promotion take effect late."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable

import pytest
from link_load import GroupReader
from link_old_kafka import LIST_GROUPS, OFFSET_FETCH, imitate
from link_site import TIMEOUT_S, Transaction, await_value
from link_source import Source
from link_tool import REFUSED, SHORT_WAIT, UNHEALTHY, Link, expect_match

import security
from checks import expect

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSource = Callable[..., Source]


@pytest.fixture
def destination(new_source: NewSource) -> Source:
    """A single node coordinates all groups."""
    return new_source()


def commit_unrelated(source: Source, count: int) -> None:
    source.fill("other")
    for number in range(count):
        source.commit(f"group-{number}", "other", [1])


def test_promotion_with_500_groups_on_a_distant_old_source_needs_only_the_default_wait(
    link: Link, source: Source, destination: Source
) -> None:
    source.fill("orders")
    commit_unrelated(source, 500)
    imitate(source, "2.7", delay_s=0.1)
    link.create("--topics", "orders")
    moving = {f"group-{50 * offset}": offset for offset in range(10)}
    for group, offset in moving.items():
        source.commit(group, "orders", [offset])
    link.run("promote")
    expect("offsets", {group: destination.committed(group, "orders")[0] for group in moving}, moving)


def test_promotion_that_times_out_in_the_copy_of_offsets_changes_nothing_later(link: Link, source: Source) -> None:
    source.fill("orders")
    commit_unrelated(source, 20)
    imitate(source, "2.7")
    link.mirror("--topics", "orders")
    is_fast = threading.Event()
    # Each response arrives before the link gives up on its connection.
    with source.proxy.before_each(OFFSET_FETCH, lambda: is_fast.wait(6)):
        expect_match("the refusal", link.run("promote", *SHORT_WAIT, code=REFUSED), "orders", "--wait")
        is_fast.set()
    link.sync()
    expect("states", link.states(), {"orders": "mirroring"})
    link.expect_read_only("orders")


def test_promotion_ends_with_its_command(link: Link, source: Source) -> None:
    source.fill("orders")
    link.mirror()
    Transaction(source, "orders")
    with link.promoting("--wait", f"{4 * TIMEOUT_S:.0f}s") as promotion:
        promotion.kill()
    link.await_topic("orders", "mirroring")


@pytest.mark.parametrize("release", ["2.1", "2.7"])
def test_group_with_members_at_the_source_gets_a_warning(link: Link, source: Source, release: str) -> None:
    imitate(source, release)
    source.fill("orders")
    source.commit("stopped", "orders", [3])
    link.mirror()
    with GroupReader(source, "billing", "orders", "classic") as reader:
        reader.await_positions([10])
        for output in (link.run("promote", "--dry-run"), link.promote()):
            expect("active groups", re.findall(r"'(\w+)' is still active at the source", output), ["billing"])


@pytest.mark.parametrize("fault", ["denied", "invalid"])
def test_failing_copies_reach_the_metric_doctor_and_failover(
    new_link: NewLink, new_source: NewSource, destination: Source, fault: str
) -> None:
    def failure_count() -> int:
        page = security.page(destination.node, "/metrics")
        return int(re.findall(r"(?m)^chronik_link_failing_offset_copies{.*} (\d+)", page)[0])

    source = new_source("SASL_PLAINTEXT")
    source.allow_reading()
    source.fill("orders")
    for group in ("billing", "shipping"):
        source.commit(group, "orders", [3])
    link = new_link(source, destination)
    login = "security.protocol=SASL_PLAINTEXT\n" + security.java_sasl_properties("PLAIN", "reader", security.PASSWORD)
    link.mirror("--source-config", link.client_properties(login))
    expect("failures", failure_count(), 0)
    acl = ("--deny-principal", "reader", "--operation", "describe", "--group", "billing", "--yes")
    if fault == "denied":
        source.tool.text("acl", "create", *acl)
    else:
        source.proxy.translate = lambda key, version, frame: frame[:6] if key == LIST_GROUPS else frame
    cause = "Cannot copy .*offsets.*" + ("billing.*denies" if fault == "denied" else "invalid")
    link.await_warning(cause)
    expect("failures", failure_count(), 1)
    expect_match("the doctor's report", link.tool.text("doctor", "links", "--strict", code=UNHEALTHY), "group offsets")
    expect_match("the plan", link.run("promote", "--failover", "--dry-run"), cause)
    if fault == "denied":
        source.tool.text("acl", "delete", *acl)
    source.proxy.translate = lambda key, version, frame: frame
    await_value("failures", failure_count, 0)
