"""Links from one shared Apache Kafka broker."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import link_scenarios
import pytest
from link_kafka import restartable_kafka
from link_proof import Move
from link_site import Site
from link_tool import Link

import prerequisites
from checks import expect
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("link-sources"),
    pytest.mark.full,
    pytest.mark.needs("kafka", "streams", long=["kafka-3.9", "connect"]),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSite = Callable[..., Site]


@pytest.fixture(scope="module", params=["4.4", pytest.param("3.9", marks=pytest.mark.long)])
def release(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def source(schemas: Schemas, logs: Path, release: str) -> Iterator[Site]:
    libs = prerequisites.kafka_libs() if release == "4.4" else prerequisites.jars("kafka-3.9")
    configs = {"log.retention.ms": "-1", "log.cleaner.backoff.ms": "200"}
    with restartable_kafka(schemas, libs, logs, configs, f"kafka-{release}") as site:
        yield site


def test_everything_follows_from_kafka(link: Link, new_link: NewLink, release: str) -> None:
    def named(name: str) -> Link:
        return new_link(link.source, link.destination, name)

    link_scenarios.topics_partitions_and_configs_follow(named("topics"), "orders")
    link_scenarios.transactions_are_copied(named("transactions"), "payments")
    link_scenarios.group_offsets_follow(named("groups"), "clicks", "consumer" if release == "4.4" else "classic")
    if release == "4.4":
        link_scenarios.share_start_offsets_follow(named("shares"), "jobs")


def test_dry_run_passes_and_configs_of_kafka_carry_over_without_warnings(link: Link, release: str) -> None:
    kafka, chronik = link.source, link.destination
    kafka.fill("tasks")
    kafka.commit("auditors", "tasks", [2])
    if release == "4.4":
        kafka.configure_group("cleaners", {"share.isolation.level": "read_committed"})
        kafka.set_start_offsets("cleaners", "tasks", [3])
    plan = link.json("create", "--source", kafka.link_address, "--topics", "tasks", "--dry-run")
    link.create("--topics", "tasks")
    expect("warnings", plan["warnings"] + link.sync()["warnings"], [])
    here, there = chronik.configs("tasks"), kafka.configs("tasks")
    differing = {name: here[name] for name in here.keys() & there if here[name] != there[name]}
    expect("configs that differ", differing, {"min.insync.replicas": "2"})
    if release == "4.4":
        expect("isolation", chronik.group_configs("cleaners")["share.isolation.level"], "read_committed")


def test_gaps_and_unlimited_retention_of_kafka_hold_here(new_link: NewLink, source: Site, new_site: NewSite) -> None:
    destination = new_site({"log.cleaner.enable": "false", "log.retention.check.interval.ms": "200"})
    link_scenarios.compacted_topic_is_copied(new_link(source, destination), "customers", "compact")
    link_scenarios.unlimited_default_retention_holds(new_link(source, destination), "ledger")


def test_topic_deleted_in_kafka_is_not_created_again_by_the_link(link: Link, source: Site) -> None:
    source.fill("gone")
    link.mirror("--topics", "gone")
    source.delete_topic("gone")
    link.await_topic("gone", "stopped", "deleted")
    link.tool.run(*link.words("resume", "gone"))
    link.promote("--failover")
    assert "gone" not in source.topics()


def test_move_from_kafka_keeps_records_groups_and_streams_counts(link: Link, logs: Path, release: str) -> None:
    Move(link, logs, has_new_group_protocols=release == "4.4").run(kill_rounds=1)
