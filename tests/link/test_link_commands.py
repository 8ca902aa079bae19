"""The flags, JSON fields and exit codes of `chronik link`, and links in metrics, `doctor` and the console."""

from __future__ import annotations

import json
import re
from collections.abc import Callable
from pathlib import Path

import pytest
from cli_tool import Tool
from link_site import Site, await_same_records, await_value, expect_same_records, until_successful
from link_source import Source
from link_tool import INVALID_ARGUMENTS, NO_RESPONSE, REFUSED, SHORT_WAIT, UNHEALTHY, Link, expect_match
from ports import free_port

import security
from checks import expect
from daemon import Chronik

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

TOPIC_FIELDS = ("name", "state", "lag_records", "reason")


@pytest.fixture
def offline_tool(binary: Path) -> Tool:
    """The tool, with a destination that is not running."""
    return Tool(binary, f"127.0.0.1:{free_port()}")


def test_status_and_list_follow_a_link_from_create_to_delete(link: Link, source: Source, destination: Site) -> None:
    source.fill("clicks")
    source.fill("orders", 3)
    expect("links", link.names(), [])
    expect("create is applied", link.json("create", "--source", source.link_address)["is_applied"], True)

    def described(status: dict) -> list[tuple]:
        return [tuple(topic[field] for field in TOPIC_FIELDS) for topic in status["topics"]]

    synced = link.sync()
    (listed,) = link.tool.json("link", "list")
    for status in (synced, listed, link.status()):
        expect("the link", (status["name"], status["source"], status["warnings"]), ("move", source.link_address, []))
        expect("topics", described(status), [("clicks", "mirroring", 0, None), ("orders", "mirroring", 0, None)])
    expect_match("the list", link.tool.text("link", "list"), "move", source.link_address)
    expect_match("the status", link.run("status"), r"orders +mirroring +0")

    expect_match("the refusal", link.run("delete", code=REFUSED), "clicks", "orders", "promote")
    expect("promote is applied", link.json("promote", "orders")["is_applied"], True)
    destination.catch_up()
    link.expect_writable("orders")
    link.expect_read_only("clicks")
    expect("topics", described(link.sync()), [("clicks", "mirroring", 0, None), ("orders", "promoted", 0, None)])
    expect_match("the refusal", link.run("delete", code=REFUSED), "clicks")

    link.promote()
    expect("delete is applied", link.json("delete")["is_applied"], True)
    expect("links", link.names(), [])
    expect_same_records(source, destination, "clicks")
    link.expect_writable("clicks", "orders")


def test_dry_runs_and_unconfirmed_commands_change_nothing(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders")
    source.fill("clicks")

    def expect_no_effect(command: str, *arguments: str) -> None:
        expect(f"{command} is applied", link.json(command, *arguments, "--dry-run")["is_applied"], False)
        unconfirmed = link.tool.run("link", command, link.name, *arguments)
        expect(f"exit code of {command} without --yes", unconfirmed.returncode, INVALID_ARGUMENTS)

    expect_match("the plan", link.create("--dry-run"), "orders", "clicks")
    expect_no_effect("create", "--source", source.link_address)
    expect("links and topics", (link.names(), destination.topics()), ([], []))

    link.mirror("--topics", "orders")
    expect_no_effect("alter", "--topics", ".*")
    expect_no_effect("promote")
    expect_no_effect("promote", "--failover")
    link.run("delete", "--dry-run", code=REFUSED)
    link.sync()
    expect("states", link.states(), {"orders": "mirroring"})

    source.delete_topic("orders")
    link.await_topic("orders", "stopped", "deleted")
    source.fill("orders")
    expect_no_effect("resume", "--truncate")
    expect("states", link.states(), {"orders": "stopped"})

    link.promote("--failover")
    expect_no_effect("delete")
    expect("links", link.names(), ["move"])


@pytest.mark.parametrize(
    "arguments",
    [
        "create move --yes",
        "create --source SOURCE --yes",
        "create move --source SOURCE --topics ( --yes",
        "create move --source SOURCE --groups ( --yes",
        "create move --source SOURCE --with users --yes",
        "create move --source SOURCE --rate fast --yes",
        "create move --source SOURCE --source-config missing.properties --yes",
        "status",
        "status move --wait soon",
        "promote move --deny-writes --failover --yes",
        "reverse move --yes",
    ],
)
def test_invalid_arguments_exit_with_2(offline_tool: Tool, arguments: str) -> None:
    words = arguments.replace("SOURCE", f"127.0.0.1:{free_port()}").split()
    assert offline_tool.error_text("link", *words, code=INVALID_ARGUMENTS)


def test_refusals_exit_with_1_and_name_the_cause(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders")
    for command, *arguments in (["status"], ["alter", "--rate", "1MB"], ["promote"], ["resume"], ["delete"]):
        expect_match(f"{command} of a missing link", link.run(command, *arguments, code=REFUSED), "move")
    closed = f"127.0.0.1:{free_port()}"
    for dry_run in ([], ["--dry-run"]):
        expect_match("the refusal", link.run("create", "--source", closed, *dry_run, code=REFUSED), closed)
    expect_match("the refusal", link.run("create", "--source", destination.bootstrap, code=REFUSED), "this cluster")
    expect("links", link.names(), [])

    link.mirror()
    expect_match("the refusal", link.run("create", "--source", source.link_address, code=REFUSED), "move", "exists")
    expect_match("the refusal", link.run("alter", "--source", closed, code=REFUSED), closed)
    for command in ("promote", "resume"):
        expect_match(f"{command} of a missing topic", link.run(command, "orders", "typo", code=REFUSED), "typo")
    expect(
        "the source and states",
        (link.status()["source"], link.states()),
        (source.link_address, {"orders": "mirroring"}),
    )


def test_unreachable_destination_exits_with_3(offline_tool: Tool, source: Source) -> None:
    for words in (["list"], ["status", "move"], ["create", "move", "--source", source.link_address, "--yes"]):
        offline_tool.error_text("link", *words, "--timeout", "1s", code=NO_RESPONSE)


def test_alter_changes_only_the_given_options(link: Link, source: Source, destination: Site) -> None:
    for topic in ("orders", "orders-archive", "old-orders"):
        source.fill(topic)
    for group in ("billing", "billing-test"):
        source.commit(group, "orders", [4])
    link.mirror("--topics", "orders", "--groups", "billing")
    expect("topics that match as a whole", destination.topics(), ["orders"])
    expect("offsets", [destination.committed(group, "orders") for group in ("billing", "billing-test")], [[4], [-1]])

    expect("alter is applied", link.json("alter", "--topics", "orders.*")["is_applied"], True)
    link.sync()
    expect("topics", destination.topics(), ["orders", "orders-archive"])
    expect("offsets of the other group", destination.committed("billing-test", "orders"), [-1])

    link.run("alter", "--source", source.bootstrap, "--groups", "billing.*")
    source.proxy.cut()
    source.write("orders")
    expect("the source", link.sync()["source"], source.bootstrap)
    expect("topics", destination.topics(), ["orders", "orders-archive"])
    expect("offsets of the other group", destination.committed("billing-test", "orders"), [4])
    expect_same_records(source, destination, "orders", "orders-archive")


def test_status_reports_the_lag_and_its_wait_exits_with_10(link: Link, source: Source, destination: Site) -> None:
    source.fill("orders", 2)
    link.mirror()
    source.proxy.passes_fetches.clear()
    source.write("orders", 7)
    # A status lacks the new records if the source takes 5 s to respond.
    await_value("the lag", lambda: link.topic("orders")["lag_records"], 14)
    await_value("the lag", lambda: link.json("status", *SHORT_WAIT, code=UNHEALTHY)["topics"][0]["lag_records"], 14)
    source.proxy.passes_fetches.set()
    expect("the lag", link.sync()["topics"][0]["lag_records"], 0)
    expect_same_records(source, destination, "orders")


def test_single_node_is_a_destination(new_link: Callable[..., Link], new_source: Callable[..., Source]) -> None:
    source, destination = new_source(), new_source()
    source.fill("orders", 2)
    source.commit("billing", "orders", [3, 4])
    link = new_link(source, destination)
    link.mirror()
    destination.crash()
    source.write("orders")
    link.promote()
    expect_same_records(source, destination, "orders")
    expect("offsets", destination.committed("billing", "orders"), [3, 4])
    link.expect_writable("orders")


def test_two_links_copy_from_their_own_sources(
    new_link: Callable[..., Link], new_source: Callable[..., Source], destination: Site
) -> None:
    links = [new_link(new_source(), destination, name) for name in ("east", "west")]
    for link in links:
        link.source.fill(link.name)
        link.source.fill("shared")
        link.source.write("shared", label=link.name)
        link.create()
    east, west = links
    west.await_warning("shared")
    expect("links", east.names(), ["east", "west"])
    await_same_records(east.source, destination, "east", "shared")
    west.promote()
    expect_same_records(west.source, destination, "west")
    expect("states", east.states(), {"east": "mirroring", "shared": "mirroring"})


def samples(site: Site, name: str, label: str) -> list[float]:
    """Return the values of a metric's series with a label, from all nodes."""
    pages = [security.page(node, "/metrics") for node in site.nodes if isinstance(node, Chronik)]
    return [float(value) for page in pages for value in re.findall(rf"(?m)^{name}{{.*{label}.*}} (\S+)$", page)]


def test_lag_and_stopped_topics_show_in_metrics_doctor_and_console(
    link: Link, source: Source, destination: Site
) -> None:
    source.fill("orders", 3)
    source.fill("clicks")
    link.mirror()
    node = destination.nodes[0]
    assert isinstance(node, Chronik)

    def topic_counts() -> list[float]:
        states = ("mirroring", "promoted", "stopped")
        return [max(samples(destination, "chronik_link_topics", f'state="{state}"'), default=0) for state in states]

    def lag() -> float:
        return sum(samples(destination, "chronik_link_lag_records", 'topic="orders"'))

    await_value("topics by state", topic_counts, [2, 0, 0])
    link.tool.text("doctor", "links", "--strict")

    # The link cannot copy these batches.
    source.proxy.rewrite = lambda response: response.replace(b"intact", b"broken")
    source.write("orders", 5, "intact")
    await_value("the lag in the metrics", lag, 15)

    def console_topics() -> dict[str, tuple[str, int]]:
        (listed,) = json.loads(security.page(node, "/api/v1/links"))["links"]
        return {topic["name"]: (topic["state"], topic["lag_records"]) for topic in listed["topics"]}

    await_value("the console", console_topics, {"clicks": ("mirroring", 0), "orders": ("mirroring", 15)})
    source.proxy.rewrite = lambda response: response
    await_value("the lag in the metrics", lag, 0)

    link.promote("orders")
    source.delete_topic("clicks")
    await_value("topics by state", topic_counts, [0, 1, 1])
    report = until_successful(lambda: link.tool.text("doctor", "links", "--strict", code=UNHEALTHY))
    expect_match("the doctor's report", report, "move", "clicks", "stopped")
    expect("states in the console", [state for state, _ in console_topics().values()], ["stopped", "promoted"])
