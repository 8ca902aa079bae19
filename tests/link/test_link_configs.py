"""The configs of mirrors and groups, the options that select and configure mirrors, and dry runs."""

from __future__ import annotations

import re
from collections.abc import Callable
from pathlib import Path

import pytest
from link_runbook import with_bucket
from link_site import Site, await_value
from link_source import SMALL_INTERNAL_TOPICS, STABLE_LEADERS, Source
from link_tool import REFUSED, Link, expect_match

import wire
from checks import expect
from cluster import Cluster
from daemon import settings_of
from security import PASSWORD, java_sasl_properties

pytestmark = [
    pytest.mark.suite("link-behavior", processes=6),
    pytest.mark.full,
    pytest.mark.needs("kafka", "openssl"),
    pytest.mark.chronik_only,
]

NewLink = Callable[..., Link]
NewSource = Callable[..., Source]
QUEUE = {"share.isolation.level": "read_committed", "errors.deadletterqueue.topic.name": "dlq.jobs"}


def test_inherited_configs_carry_over_and_differences_are_warnings(
    new_link: NewLink, new_site: Callable[..., Site], new_source: NewSource
) -> None:
    inherited = {
        "log.cleaner.min.compaction.lag.ms": "604800000",
        "log.message.timestamp.after.max.ms": "7200000",
        "min.insync.replicas": "2",
    }
    source, destination = new_site(inherited), new_source(configs={"log.segment.bytes": "2000000"})
    for topic in ("orders", "clicks"):
        source.create_topic(topic, configs={"cleanup.policy": "compact"})
    link = new_link(source, destination)
    output = link.create()
    expect("configs", destination.configs("orders"), source.configs("orders"))
    expect_match("the warnings", output, "orders.*fewer replicas.* 1 .* 3")
    destination.configure("orders", {"min.compaction.lag.ms": "0"})
    expect_match("the warnings", link.promote("orders"), "fewer replicas", "min.compaction.lag.ms is '0' here")
    for node in source.nodes:
        node.kill()
    expect_match("the warnings", link.promote("clicks", "--failover"), "clicks.*fewer replicas")


def test_mirror_is_exempt_from_the_topic_policy_until_its_promotion(new_link: NewLink, new_source: NewSource) -> None:
    policy = {"topic.policy.name.pattern": "shop[.].+", "topic.policy.ranges": "retention.ms:..90000000"}
    source, destination = new_source(), new_source(configs=policy)
    source.create_topic("orders", configs={"retention.ms": "-1"})
    link = new_link(source, destination)
    link.create()
    expect("configs", destination.configs("orders"), source.configs("orders"))
    destination.configure("orders", {"retention.ms": "99000000"})
    link.promote("orders")
    with pytest.raises(AssertionError, match=r"topic\.policy\.ranges"):
        destination.configure("orders", {"retention.ms": "-1"})


@pytest.mark.parametrize("flags", [(), ("--failover",)], ids=["promotion", "failover"])
def test_group_configs_move_with_the_offsets(new_link: NewLink, new_source: NewSource, flags: tuple[str, ...]) -> None:
    source, destination = new_source(configs={"group.share.delivery.count.limit": "7"}), new_source()
    source.fill("jobs")
    source.create_topic("dlq.jobs", configs={"errors.deadletterqueue.group.enable": "true"})
    link = new_link(source, destination)
    link.mirror("--topics", "jobs")
    source.configure_group("workers", QUEUE | {"share.renew.acknowledge.enable": "false"})
    source.set_start_offsets("workers", "jobs", [3])
    source.configure_group("billing", {"consumer.session.timeout.ms": "50000", "streams.num.standby.replicas": "1"})
    destination.configure_group("billing", {"streams.num.standby.replicas": "2"})
    source.commit("billing", "jobs", [4])
    await_value("start offsets", lambda: destination.start_offsets("workers", "jobs"), [3])
    expect("configs", destination.group_configs("workers"), source.group_configs("workers"))
    link.await_warning("workers.*dlq.jobs.*does not exist")

    destination.crash()
    source.configure_group("workers", {"share.renew.acknowledge.enable": None})
    link.run("alter", "--topics", ".*")
    link.sync()
    expected = source.group_configs("workers")
    if flags:
        source.node.kill()
        destination.crash()
    warnings = link.promote("jobs", *flags)
    expect_match("the warnings", warnings, "workers.*dlq.jobs.*not promoted", "billing.*standby.replicas is '2' here")
    expect("configs", destination.group_configs("workers"), expected)
    expect("the timeout", destination.group_configs("billing")["consumer.session.timeout.ms"], "50000")
    expect("the queue", destination.configs("dlq.jobs")["errors.deadletterqueue.group.enable"], "true")


def test_link_excludes_topics_sets_configs_and_warns_of_schemas_and_tiering(
    new_link: NewLink, new_source: NewSource, tmp_path: Path
) -> None:
    source, destination = new_source(configs=with_bucket(tmp_path)), new_source()
    source.create_topic("orders", configs={"remote.storage.enable": "true", "retention.ms": "5000000"})
    source.create_topic("_schemas")
    link = new_link(source, destination)
    for config, cause in (("typo=1", "typo"), ("segment.ms=x", "segment.ms"), ("remote.storage.enable=true", "Tiered")):
        refusal = link.run("create", "--source", source.link_address, "--topic-config", config, code=REFUSED)
        expect_match("the refusal", refusal, "--topic-config", cause)
    output = link.create("--exclude-topics", "_.*", "--topic-config", "retention.ms=1d")
    expect_match("the warnings", output, "_schemas.*not mirrored", "orders.*tiered.*fill the local disks")
    destination.crash()
    link.run("alter", "--topic-config", "segment.ms=1h")
    expect("topics", destination.topics(), ["orders"])
    expect("retention.ms", destination.configs("orders")["retention.ms"], "86400000")
    link.run("alter", "--exclude-topics", "", "--topic-config", "retention.ms=")
    expect("retention.ms", destination.configs("orders")["retention.ms"], "5000000")
    expect("segment.ms", destination.configs("_schemas")["segment.ms"], "3600000")


@pytest.mark.needs("kafka")
@pytest.mark.long
def test_cluster_in_an_upgrade_refuses_the_new_options_but_copies_group_configs(
    new_link: NewLink, source: Source, new_cluster: Callable[..., Cluster], release_3_binary: Path
) -> None:
    cluster = new_cluster(settings=settings_of(SMALL_INTERNAL_TOPICS | STABLE_LEADERS))
    for node in cluster.nodes:
        node.binary = release_3_binary
    cluster.start()
    cluster.stop()
    for node in cluster.nodes:
        node.binary = source.node.binary
    destination = Site(source.schemas, cluster.nodes[:2])
    for node in cluster.nodes[:2]:
        node.spawn()
    await_value("active brokers", lambda: len(destination.metadata()["Brokers"]), 2)
    source.fill("jobs")
    source.set_start_offsets("workers", "jobs", [3])
    source.configure_group("workers", QUEUE)
    link = new_link(source, destination)
    link.mirror()
    token = "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\nsasl.oauthbearer.token=t"
    file = link.client_properties(token)
    for option in (("--exclude-topics", "a"), ("--topic-config", "segment.ms=1"), ("--source-config", file)):
        expect_match("the refusal", link.run("alter", *option, code=REFUSED), "format 9")
    # The retry backoff needs format 9 too.
    expected = {name: it for name, it in source.group_configs("workers").items() if "share.retry." not in name}
    expect("configs", destination.group_configs("workers"), expected)


def test_dry_runs_fail_until_the_source_grants_every_permission(new_link: NewLink, new_source: NewSource) -> None:
    source = new_source("SASL_PLAINTEXT")
    source.fill("orders")
    source.set_start_offsets("workers", "orders", [3])
    link = new_link(source, new_source())
    text = "security.protocol=SASL_PLAINTEXT\n" + java_sasl_properties("PLAIN", "reader", PASSWORD)
    login = ("--source-config", link.client_properties(text))
    allow = ("acl", "create", "--allow-principal", "reader", "--operation")
    for cause, grant in (
        ("No topic of the source", "describe --topic *"),
        ("orders.*configs cannot be read", "describe-configs --topic *"),
        ("orders.*records cannot be read", "read --topic *"),
        ("Describe on the group", "describe --group *"),
        ("workers.*DescribeConfigs on the group", "describe-configs --group *"),
    ):
        refusal = link.run("create", "--source", source.link_address, *login, "--dry-run", code=REFUSED)
        expect_match("the refusal", refusal, cause)
        source.tool.text(*allow, *grant.split())
    expect("warnings", link.json("create", "--source", source.link_address, *login, "--dry-run")["warnings"], [])

    link.mirror(*login)
    source.tool.text(*allow, "describe", "--cluster")
    expect_match("the refusal", link.run("promote", "--deny-writes", "--dry-run", code=REFUSED), "Alter")
    source.tool.text("acl", "create", "--deny-principal", "reader", "--operation", "read", "--topic", "orders")
    expect_match("the refusal", link.run("promote", "--dry-run", code=REFUSED), "orders", "denies")


def test_dry_run_names_all_conflicts_and_old_or_unreachable_brokers(new_link: NewLink, new_source: NewSource) -> None:
    source, destination = new_source(), new_source()
    for topic in ("taken", "a.b", "fine"):
        source.create_topic(topic)
    source.create_topic("lagging", configs={"min.compaction.lag.ms": "9000"})
    for topic in ("taken", "a_b"):
        destination.create_topic(topic)
    link = new_link(source, destination)
    # The broker advertises the proxy's address.
    create = ("create", "--source", f"127.0.0.1:{source.proxy.target_port}", "--dry-run")
    refusal = link.run(*create, "--topic-config", "max.compaction.lag.ms=5000", code=REFUSED)
    expect_match("the refusal", refusal, "taken.*already exists", "a.b.*collides", "lagging.*compaction.lag")
    link.run(*create, "--exclude-topics", "taken|a.b")
    # Lowers the versions of Fetch to those of Kafka 2.0.
    source.proxy.translate = lambda key, _, frame: (
        re.sub(b"\0\1\0\4\0.", b"\0\1\0\4\0\x08", frame, count=1) if key == wire.API_VERSIONS else frame
    )
    expect_match("the refusal", link.run(*create, "--topics", "fine", code=REFUSED), "too old for Fetch")
    source.proxy.cut()
    refusal = link.run(*create, "--topics", "fine", code=REFUSED)
    expect_match("the refusal", refusal, "advertised", source.link_address)
    expect("links", link.names(), [])
