"""Restores with incomplete settings, to a time, and of data that depends on other data."""

from __future__ import annotations

import subprocess
from collections.abc import Callable

import pytest
from brokers import EARLIEST, GROUP_RESOURCE, LATEST, TOPIC_RESOURCE, await_value
from confluent_kafka import Consumer, Producer, ShareConsumer, TopicPartition
from remote_site import LONG_TIMEOUTS, RETAINED, Site
from remote_storage import URL, Directory, S3Prefix
from remote_topic import BATCH_RECORDS, UNTIERED, RemoteTopic, now_ms
from s3_proxy import S3Proxy
from test_remote_restore import RESTORE, client_settings, commit_offset, committed_offset, on, read

from cluster import eventually

pytestmark = [
    pytest.mark.suite("remote-lifecycle", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]

TIME = "restore.time"
MONTH_MS = 30 * 24 * 3_600_000
# Only a flush, or `remote.upload.first`, uploads an active segment.
RARE_UPLOADS = RETAINED | {"remote.upload.interval.ms": "3600000"}
AT_ONCE = UNTIERED | {"remote.upload.first": "true"}


def lose(site: Site) -> dict[str, str]:
    """Erase the nodes, and return the configs that restore them."""
    configs = RETAINED | {RESTORE: site.cluster_id()}
    site.erase()
    return configs


def logs(site: Site) -> str:
    """Return the logs of all nodes."""
    return "".join(node.log() for node in site.cluster.nodes)


def chronik(site: Site, *arguments: str) -> str:
    """Run a command that must succeed, and return its output."""
    command = [str(site.node(1).binary), *arguments, "-b", site.bootstrap, *LONG_TIMEOUTS]
    done = subprocess.run(
        command, env={"HOME": str(site.cluster.directory)}, capture_output=True, text=True, check=False, timeout=300
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.mark.default(failure="retention")
@pytest.mark.needs_only()
def test_old_records_outlive_a_restore_without_the_static_retention(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory, {"log.retention.hours": "2000", "offsets.retention.minutes": "99999"}).start()
    topic = site.new_topic({})
    topic.write_batch(timestamp_ms=now_ms() - MONTH_MS)
    site.flush()
    site = new_site(1, directory, lose(site)).start()
    topic = on(site, topic)
    topic.verify()
    assert site.configs(TOPIC_RESOURCE, topic.name)["retention.ms"] == "7200000000"
    assert site.inspect()["retention_settings"]["log.retention.ms"] == "7200000000"
    assert "log.retention.ms=7200000000, offsets.retention.minutes=99999" in logs(site)
    assert "99999" in chronik(site, "config", "get", "--format", "json")
    chronik(site, "config", "unset", "log.retention.ms", "offsets.retention.minutes", "--yes")
    topic.await_offset(EARLIEST, BATCH_RECORDS)


def test_old_checkpoints_outlive_a_restore_with_a_shorter_retention(new_site: NewSite, directory: Directory) -> None:
    name = "remote.checkpoint.retention.ms"
    site = new_site(1, directory, {name: "7654321"}).start()
    site.flush()
    site = new_site(1, directory, lose(site) | {name: "1000"}).start()
    directory.await_checkpoints(8)
    assert directory.sizes("checkpoints/1/")
    assert "7654321" in chronik(site, "config", "get", "--format", "json")
    chronik(site, "config", "unset", name, "--yes")
    eventually("the old checkpoints are deleted", lambda: not directory.sizes("checkpoints/1/"))


def test_settings_of_a_dedicated_controller_do_not_count_as_the_brokers(
    new_site: NewSite, directory: Directory
) -> None:
    site = new_site(1, directory, {"log.retention.ms": "-1"}).start()
    topic = site.new_topic({})
    topic.write_batch(timestamp_ms=now_ms() - MONTH_MS)
    site.flush()
    site = new_site(2, directory, lose(site))
    broker, controller = site.cluster.nodes
    quorum = f"127.0.0.1:{site.cluster.raft_ports[1]}"
    for node, role, listener in [
        (broker, "broker", f"PLAINTEXT://127.0.0.1:{broker.port}"),
        (controller, "controller", f"CONTROLLER://{quorum}"),
    ]:
        del node.settings["CHRONIK_CLUSTER_ENABLED"], node.settings["CHRONIK_CLUSTER_PEERS"]
        node.settings |= {
            "CHRONIK_DATA_DIR": str(node.data_dir),
            "KAFKA_PROCESS_ROLES": role,
            "KAFKA_LISTENERS": listener,
            "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
            "KAFKA_CONTROLLER_QUORUM_VOTERS": f"2@{quorum}",
        }
    controller.settings["CHRONIK_LOG_RETENTION_MS"] = "-1"
    controller.spawn()
    site.nodes = [broker]
    on(site.start(1), topic).verify()
    assert site.configs(TOPIC_RESOURCE, topic.name)["retention.ms"] == "-1"


@pytest.mark.parametrize("lacking", [(3,), (1, 2)], ids=["one", "controller"])
def test_nodes_without_the_url_get_replicas_only_once_they_have_it(
    new_site: NewSite, directory: Directory, lacking: tuple[int, ...]
) -> None:
    site = new_site(3, directory).start()
    topic = site.new_topic(UNTIERED, partitions=6)
    for partition in topic.partitions:
        topic.produce(100, partition=partition)
    site.flush()
    site = new_site(3, directory, lose(site) | {"cluster.balance.enabled": "true"})
    for node in map(site.node, lacking):
        del node.settings[URL], node.settings["CHRONIK_RESTORE"]
    if len(lacking) > 1:
        site.start(*lacking)
    topic = on(site.start(), topic)
    assert len(read(site, topic)) == 600
    assert {node for it in topic.partitions for node in topic.state(it)["ReplicaNodes"]}.isdisjoint(lacking)
    for number in lacking:
        site.stop(number)
        site.node(number).settings |= directory.variables
        site.start(number)
    topic.await_isr([1, 2, 3])


def test_records_wait_for_the_schemas_of_another_leader(new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy) -> None:
    site = new_site(2, prefix, RETAINED).start()
    schemas = site.new_topic({"cleanup.policy": "compact"}, [2], name="_schemas")
    payments, registry = site.new_topic(UNTIERED, [1]), Producer(client_settings(site))

    def write_with_new_schema(schema_id: bytes) -> None:
        registry.produce(schemas.name, b"schema", schema_id)
        assert registry.flush(90) == 0
        payments.produce(1)

    write_with_new_schema(b"1")
    site.await_restorable(payments)
    with proxy.fault("deny", "PUT", schemas.prefix()):
        write_with_new_schema(b"2")
        eventually("the stall is reported", lambda: "remote.upload.first=false on _schemas" in site.node(1).log())
        ends = {it["name"]: it["partitions"][0]["end"] for it in site.inspect()["topics"]}
        assert (ends[schemas.name], ends[payments.name]) == (1, 1)
        schemas.configure({"remote.upload.first": "false"})
        site.await_restorable(payments)


def shared_offsets(site: Site, topic: RemoteTopic, count: int) -> list[int]:
    """Accept records in the share group `workers`, and return their offsets."""
    offsets: list[int] = []
    with ShareConsumer(client_settings(site) | {"group.id": "workers"}) as consumer:
        consumer.subscribe([topic.name])

        def has_all() -> bool:
            offsets.extend(message.offset() for message in consumer.poll(0.2))
            return len(offsets) >= count

        eventually("the records are delivered", has_all)
    return offsets


def test_groups_restored_below_the_log_start_continue_there(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory, RETAINED).start()
    topic = site.new_topic(UNTIERED)
    topic.produce(50, 50)
    commit_offset(site, "readers", topic, 100)
    site.configure(GROUP_RESOURCE, "workers", {"share.auto.offset.reset": "earliest"})
    shared_offsets(site, topic, 100)
    site.configure(GROUP_RESOURCE, "workers", {"share.auto.offset.reset": "latest"})
    topic.produce(50, 50)
    topic.delete_records(150)
    site.flush()
    site = new_site(1, directory, lose(site)).start()
    topic = on(site, topic)
    assert committed_offset(site, "readers", topic) == 150
    assert shared_offsets(site, topic, 50) == list(range(150, 200))
    topic.delete_records(160)
    await_value("the offset after a later deletion", lambda: committed_offset(site, "readers", topic), 160)
    commit_offset(site, "readers", topic, 7)
    assert committed_offset(site, "readers", topic) == 7


def count_exactly_once(site: Site) -> int:
    """Add the group's unprocessed input to the count in the changelog, in one transaction, as Kafka Streams does."""
    source, changelog = RemoteTopic(site, "input"), RemoteTopic(site, "changelog")
    end, counts = source.offset(LATEST), read(site, changelog)
    count = (int(counts[max(counts)]) if counts else 0) + end - max(committed_offset(site, "counter", source), 0)
    consumer = Consumer(client_settings(site) | {"group.id": "counter"})
    producer = Producer(client_settings(site) | {"transactional.id": "counter"})
    producer.init_transactions(90)
    producer.begin_transaction()
    producer.produce(changelog.name, str(count))
    producer.send_offsets_to_transaction([TopicPartition(source.name, 0, end)], consumer.consumer_group_metadata(), 90)
    producer.commit_transaction(90)
    consumer.close()
    changelog.await_markers()
    await_value("the group's offset", lambda: committed_offset(site, "counter", source), end)
    return count


def test_exactly_once_application_is_warned_about_and_exact_after_its_reset(
    new_site: NewSite, directory: Directory
) -> None:
    site = new_site(1, directory, RARE_UPLOADS).start()
    source, changelog = (site.new_topic(AT_ONCE, name=name) for name in ("input", "changelog"))
    source.produce(201)
    count_exactly_once(site)
    site.flush()
    assert site.inspect()["warnings"] == []
    source.produce(100)
    assert count_exactly_once(site) == 301
    site.await_restorable(source)
    site.await_restorable(changelog)
    assert "exactly-once" in site.command("inspect", directory.variables[URL]).stdout

    site = new_site(1, directory, lose(site)).start()
    assert "exactly-once" in logs(site)
    assert count_exactly_once(site) == 401
    on(site, changelog).delete()
    site.new_topic(UNTIERED, name=changelog.name)
    commit_offset(site, "counter", source, 0)
    assert count_exactly_once(site) == 301


def test_restore_to_a_wrong_time_can_be_corrected(new_site: NewSite, directory: Directory) -> None:
    site = new_site(1, directory, RETAINED).start()
    topic, times = site.new_topic(UNTIERED), {}
    for count in (10, 20):
        topic.produce(10)
        site.flush()
        times[count] = site.inspect()["checkpoint_time"]
    topic.delete()
    site.flush()
    configs = lose(site)
    assert "the oldest is from" in new_site(1, directory, configs | {TIME: "2001-01-01T00:00:00Z"}).refusal()
    for count, time in times.items():
        site = new_site(1, directory, configs | {TIME: time}).start()
        assert len(read(site, on(site, topic))) == count
        on(site, topic).produce(1)
        site.flush()
        site.erase()
