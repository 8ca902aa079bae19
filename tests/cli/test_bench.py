"""`chronik bench` against Chronik or Apache Kafka: its figures, its verification, and what it leaves behind."""

from __future__ import annotations

import json
import re
import shutil
import signal
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
from cli_tool import LONG_TIMEOUTS, TIMEOUT_S, Tool, await_group_coordinators, make_topic, rows
from confluent_kafka import Consumer, TopicPartition
from link_proxy import Proxy
from ports import free_port

import security
import wire
from checks import expect
from cluster import Cluster, eventually
from daemon import Chronik, Daemon, Kafka
from data import topic_name

pytestmark = [pytest.mark.suite("bench", processes=2), pytest.mark.full]

BRIEF = ("--warm-up", "0s", "--duration", "1s", "--producers", "1", "--consumers", "1", *LONG_TIMEOUTS)
ENDLESS = ("--warm-up", "0s", "--duration", "1h", "--rate", "200")
FAULTS = ("lost", "duplicated", "reordered", "corrupt")
# A batch with one value of 32 bytes, from its length on. The groups end before the CRC, the run's id and the number.
SMALLEST_BATCH = re.compile(rb"(\0\0\0\x58.{4}\x02).{4}(.{46})(.{4})(.{4})(.{8})(.{17})", re.S)


@pytest.fixture(scope="module")
def tool(binary: Path, broker: Daemon) -> Tool:
    await_group_coordinators(broker.bootstrap)
    return Tool(binary, broker.bootstrap)


@pytest.fixture
def own_broker(new_broker: Callable[[Path], Daemon], tmp_path: Path) -> Iterator[Daemon]:
    """A broker that is not started yet, and that the test may kill."""
    daemon = new_broker(tmp_path / "data")
    yield daemon
    daemon.kill()


@pytest.fixture
def proxied(binary: Path, own_broker: Daemon) -> Iterator[tuple[Tool, Proxy]]:
    """The tool, connected to a broker that advertises a proxy."""
    proxy = Proxy(own_broker.port)
    own_broker.configs["advertised.listeners"] = f"PLAINTEXT://{proxy.address}"
    own_broker.start()
    yield Tool(binary, proxy.address), proxy
    proxy.close()


class Run:
    """A benchmark in the background, with JSON output."""

    def __init__(self, tool: Tool, *options: str) -> None:
        self.tool, self.topic = tool, topic_name("bench")
        self.messages = Path(tool.directory.name) / f"{self.topic}.log"
        with self.messages.open("wb") as messages:
            command = ["env", "--default-signal=HUP", str(tool.path), "bench", "--topic", self.topic]
            command += ["--format", "json", *options]
            self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=messages, env=tool.environment)

    def ends(self) -> list[int]:
        """Return the end offsets, which are -1 without a leader."""
        assert self.process.poll() is None, self.messages.read_text()
        described = self.tool.run("topic", "describe", self.topic, "--format", "json").stdout
        partitions = json.loads(described)["topics"][0]["partitions"] if described else [{"end": None}]
        return [-1 if it["end"] is None else it["end"] for it in partitions]

    def await_records(self, count: int = 50) -> None:
        """Wait until each partition has this many more records."""
        before: list[int] = []

        def has_grown() -> bool:
            ends = self.ends()
            before.extend([] if before or min(ends) < 0 else ends)
            return bool(before) and all(old + count <= new for old, new in zip(before, ends, strict=False))

        eventually(f"{self.topic} grows", has_grown)

    def await_message(self, text: str) -> None:
        eventually(f"the benchmark says {text!r}", lambda: text in self.messages.read_text())

    def result(self, code: int) -> Any:
        output, _ = self.process.communicate(timeout=TIMEOUT_S)
        expect(f"exit code ({self.messages.read_text()} {output!r})", self.process.returncode, code)
        return json.loads(output)

    def interrupt(self, number: int = signal.SIGINT) -> Any:
        self.process.send_signal(number)
        return self.result(-number)


@contextmanager
def running(tool: Tool, *options: str) -> Iterator[Run]:
    run = Run(tool, *options)
    try:
        yield run
    finally:
        run.process.kill()
        run.process.communicate()


def faults(report: Any) -> dict[str, int]:
    counts = {name: report["verification"][f"{name}_count"] for name in (*FAULTS, "unverified")}
    return {name: count for name, count in counts.items() if count}


def expect_removed(tool: Tool, name: str, *options: str) -> None:
    """Check that no topic or group begins with this name."""
    for kind in ("topic", "group"):
        eventually(f"no {kind} {name}", lambda kind=kind: name not in tool.text(kind, "list", *options))  # type: ignore[misc]


@pytest.mark.default(normal="bench")
def test_fixed_rate_times_and_verifies_each_record_and_removes_its_topic(tool: Tool) -> None:
    options = ("--rate", "300", "-p", "4", "--producers", "3", "--consumers", "2", "-d", "1s", "--warm-up", "500ms")
    report = tool.json("bench", *options, *LONG_TIMEOUTS)
    measured = report["measurement"]
    assert (report["is_complete"], report["error"], faults(report), measured["unsent_count"]) == (True, None, {}, 0)
    # Each producer first writes one record to each partition.
    expect("acknowledged records", report["verification"]["acknowledged_count"], 3 * 4 + 150 + 300)
    latency = measured["latency"]
    expect("timed records", [it["record_count"] for it in latency.values()], [300] * 4)
    for name in ("publish", "end_to_end"):
        figures = [latency[name][f"{it}_ms"] for it in ("p50", "p99", "p999", "max")]
        assert figures == sorted(figures) and 0 < latency[f"{name}_from_send"]["p50_ms"] <= figures[0], latency
    expect_removed(tool, report["topic"])


@pytest.mark.default(failure="bench")
def test_existing_topic_is_refused_and_stays_unchanged(tool: Tool) -> None:
    name = make_topic(tool, "bench-orders", "-p", "1")
    tool.text("produce", name, "mine")
    assert "--use-existing" in tool.error_text("bench", "--topic", name, "--rate", "100", *BRIEF)
    expect("records", tool.text("consume", name, "--from", "start"), "mine\n")
    assert "does not exist" in tool.error_text("bench", "--topic", f"{name}-2", "--use-existing", *BRIEF)
    assert f"{name}-" not in tool.text("topic", "list")


@pytest.mark.parametrize("codec", ["none", "gzip", "snappy", "lz4", "zstd"])
def test_existing_topic_keeps_the_records_for_another_client(tool: Tool, bootstrap: str, codec: str) -> None:
    name = make_topic(tool, "bench-kept", "-p", "1")
    options = ("bench", "--topic", name, "--use-existing", "--rate", "100", "--size", "700", "-z", codec, *BRIEF)
    report = json.loads(tool.text_while(lambda: tool.text("produce", name, "foreign"), *options, "--format", "json"))
    assert (faults(report), report["verification"]["acknowledged_count"]) == ({}, 101) and report["commit_count"] > 0
    assert ["none", "gzip", "snappy", "lz4", "zstd"].index(codec) in wire.codecs_of_batches(bootstrap, name)
    consumer = Consumer({"bootstrap.servers": bootstrap, "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition(name, 0, 0)])
    _, end = consumer.get_watermark_offsets(TopicPartition(name, 0), timeout=60)
    sizes = [len(record) for record in consumer.consume(end, 60)]
    consumer.close()
    assert sizes.count(700) == 101 and set(sizes) == {700, len("foreign")}
    eventually("the group is gone", lambda: report["group"] not in tool.text("group", "list"))


def test_text_has_the_throughput_the_latencies_and_the_verdict_and_a_terminal_the_progress(tool: Tool) -> None:
    shown = tool.on_terminal("bench", "--rate", "100kB/s", "--size", "1kB", *BRIEF[4:], "--warm-up", "0s", "-d", "3s")
    assert re.search(r"measuring, \d seconds? left: produced \d+/s, consumed \d+/s", shown), shown
    _, throughput, latency, verdict = shown.split("\n\n")
    expect("offered", rows(throughput)[0], ["offered", "100", "100 kB"])
    expect("latencies", [(row[0], len(row)) for row in rows(latency)][:2], [("publish", 5), ("end to end", 5)])
    expect("verdict", verdict, "Verified 316 acknowledged records: none is lost, duplicated or reordered.\n")


@pytest.mark.heavy
def test_without_a_rate_the_highest_sustained_one_is_found(tool: Tool) -> None:
    # Batches of one small record keep the cluster's limit low, and its disk empty.
    report = tool.json("bench", "--size", "256", "--batch-size", "256", "-p", "1", *BRIEF)
    rates: dict[bool, list[int]] = {True: [], False: []}
    for trial in report["search"]:
        rates[trial["is_sustained"]].append(trial["offered_records_per_second"])
    assert report["measurement"]["offered_records_per_second"] <= max(rates[True]) < max(rates[False]), report
    expect("faults", faults(report), {})
    expect_removed(tool, report["topic"])


def test_backlog_workload_pauses_its_consumers_and_catches_up(tool: Tool) -> None:
    options = ("-w", "omb-backlog", "--rate", "400", "--backlog", "1MiB", "--warm-up", "0s", "-d", "20s")
    report = tool.json("bench", *options, *LONG_TIMEOUTS)
    assert [report[f"{it}_count"] for it in ("partition", "producer", "consumer")] == [100, 4, 4]
    measured = report["measurement"]
    assert measured["catch_up_ms"] is not None and faults(report) == {}, report
    assert measured["consumed_records_per_second"] > measured["produced_records_per_second"], measured


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGHUP])
def test_signal_verifies_and_removes_the_topic_and_the_group(tool: Tool, number: int) -> None:
    with running(tool, *ENDLESS, "-p", "2", *LONG_TIMEOUTS) as run:
        run.await_records()
        eventually("the group has committed", lambda: run.topic in tool.text("group", "list"))
        report = run.interrupt(number)
    assert (report["is_complete"], report["measurement"]["is_sustained"], faults(report)) == (False, None, {})
    assert report["verification"]["acknowledged_count"] >= 90 and report["verification"]["has_checked_ends"]
    expect_removed(tool, run.topic)


def test_second_sigterm_does_not_skip_the_cleanup(proxied: tuple[Tool, Proxy]) -> None:
    tool, proxy = proxied
    with running(tool, *ENDLESS, "-p", "1", "--no-commit", *LONG_TIMEOUTS) as run:
        run.await_records()
        # The first request of the verification.
        with proxy.before_each(wire.LIST_OFFSETS, run.process.terminate):
            report = run.interrupt(signal.SIGTERM)
    expect("faults", faults(report), {})
    expect_removed(tool, run.topic)


def test_rejected_batch_fails_the_command_and_removes_the_topic(tool: Tool) -> None:
    name = topic_name("bench")
    error = tool.error_text("bench", "--topic", name, "--size", "2kB", "max.message.bytes=1000", *BRIEF)
    assert "lower --batch-size or --size" in error and "MESSAGE_TOO_LARGE" in error
    expect_removed(tool, name)


def test_production_profile_needs_a_confirmation(tool: Tool, bootstrap: str) -> None:
    tool.text("profile", "set", "live", "-b", bootstrap, "--production")
    options = ("bench", "--profile", "live", "--rate", "10", *BRIEF)
    assert "use --yes" in tool.error_text(*options, code=2)
    assert tool.json(*options, "--yes")["is_complete"]


def test_records_that_are_deleted_before_their_read_are_lost(tool: Tool) -> None:
    with running(tool, *ENDLESS, "-p", "1", "--producers", "1", "--backlog", "1GB", *LONG_TIMEOUTS) as run:
        run.await_records(100)
        tool.text("topic", "trim", run.topic, "--before", "100", "--yes")
        run.process.send_signal(signal.SIGINT)
        report = run.result(10)
    assert list(faults(report)) == ["lost"] and "a trim deleted" in report["verification"]["examples"][0], report


@pytest.mark.parametrize(
    ("numbers", "expected"),
    [
        ({5: None}, {"lost": 1}),
        ({20: None}, {"lost": 1}),
        ({6: 5}, {"lost": 1, "duplicated": 1}),
        ({5: 6, 6: 5}, {"reordered": 1}),
    ],
    ids=["lost", "last-lost", "duplicated", "reordered"],
)
def test_faulty_cluster_fails_the_command(
    proxied: tuple[Tool, Proxy], numbers: dict[int, int | None], expected: dict[str, int]
) -> None:
    """The proxy gives some records the number of another, or hides them by changing their run's id."""

    def renumber(batch: re.Match[bytes]) -> bytes:
        header, before, run_id, producer, number, rest = batch.groups()
        new = numbers.get(int.from_bytes(number), int.from_bytes(number))
        covered = before + (bytes(4) if new is None else run_id) + producer + wire.i64(new or 0) + rest
        return header + wire.crc32c(covered).to_bytes(4) + covered

    tool, proxy = proxied
    proxy.rewrite = lambda response: SMALLEST_BATCH.sub(renumber, response)
    options = ("bench", "--rate", "20", "-p", "1", "--size", "32", "--batch-size", "32", *BRIEF)
    report = tool.json(*options, code=10)
    expect("faults", faults(report), expected)
    assert "Verification of 21 acknowledged records FAILED" in tool.text(*options, code=10)
    expect_removed(tool, "chronik-bench-")


def test_batch_with_a_wrong_checksum_is_corrupt(proxied: tuple[Tool, Proxy]) -> None:
    def damage(batch: re.Match[bytes]) -> bytes:
        return batch[1] + bytes(4) + b"".join(batch.groups()[1:]) if int.from_bytes(batch[5]) == 5 else batch[0]

    tool, proxy = proxied
    proxy.rewrite = lambda response: SMALLEST_BATCH.sub(damage, response)
    shown = tool.text("bench", "--rate", "20", "-p", "1", "--size", "32", "--batch-size", "32", *BRIEF, code=10)
    assert "1 corrupt" in shown and "at offset 5, the batch checksum" in shown and "Verified" not in shown, shown


@pytest.mark.chronik_only
def test_log_that_diverges_before_the_position_has_lost_records(proxied: tuple[Tool, Proxy]) -> None:
    """The proxy gives the first batch the leader epoch of a deleted topic, so the log is long enough, but differs."""
    tool, proxy = proxied
    name = make_topic(tool, "bench", "-p", "1")
    tool.text("topic", "delete", name, "--yes")
    epochs = [wire.i32(0)]

    def backdate(batch: re.Match[bytes]) -> bytes:
        return batch[0][:4] + epochs.pop() + batch[0][8:] if epochs else batch[0]

    proxy.rewrite = lambda response: SMALLEST_BATCH.sub(backdate, response)
    report = tool.json("bench", "--topic", name, "--rate", "20", "-p", "1", "--size", "32", *BRIEF, code=10)
    assert faults(report)["lost"] == 1 and "truncated to offset 0" in report["verification"]["examples"][0], report


def test_five_requests_are_in_flight_and_their_retries_are_no_duplicates(proxied: tuple[Tool, Proxy]) -> None:
    tool, proxy = proxied
    passes, answered = threading.Event(), []

    def hold(key: int, _: int, response: bytes) -> bytes:
        if key == wire.PRODUCE:
            passes.wait()
            answered.append(key)
        return response

    passes.set()
    proxy.translate = hold
    with running(tool, *ENDLESS, "-p", "1", "--producers", "1", *LONG_TIMEOUTS) as run:
        run.await_records()
        passes.clear()
        eventually("five requests are in flight", lambda: proxy.requests[wire.PRODUCE] - len(answered) == 5)
        proxy.cut()
        proxy.restore()
        passes.set()
        run.await_records()
        report = run.interrupt()
    assert faults(report) == {} and report["retry_count"] >= 5, report


def test_broker_that_returns_with_an_older_log_has_lost_records(binary: Path, own_broker: Daemon) -> None:
    own_broker.start()
    copy = own_broker.data_dir.with_name("copy")
    with running(Tool(binary, own_broker.bootstrap), *ENDLESS, "-p", "1", "--no-commit", *LONG_TIMEOUTS) as run:
        run.await_records()
        own_broker.kill()
        shutil.copytree(own_broker.data_dir, copy)
        own_broker.start()
        run.await_records()
        own_broker.kill()
        shutil.rmtree(own_broker.data_dir)
        copy.rename(own_broker.data_dir)
        own_broker.start()
        report = run.result(10)
    assert faults(report)["lost"] >= 40 and "the leader lacks batches that were acknowledged" in report["error"], report


def test_dead_cluster_fails_the_command_in_bounded_memory_and_the_topic_is_named(
    binary: Path, own_broker: Daemon
) -> None:
    own_broker.start()
    options = ("--warm-up", "0s", "-d", "1h", "--rate", "1GB/s", "--size", "100kB", "--max-stall", "15s")
    with running(Tool(binary, own_broker.bootstrap), *options, "-p", "1", "--producers", "1", "--no-commit") as run:
        run.await_records(1)
        own_broker.kill()
        # By then, at least a second's records are due.
        run.await_message("produced 0/s, consumed 0/s; retrying: cannot connect")
        peak = re.search(r"VmHWM:\s+(\d+) kB", Path(f"/proc/{run.process.pid}/status").read_text())
        assert peak and int(peak[1]) < 300_000, peak
        report = run.result(3)
    assert not report["is_complete"] and "no progress for 15 seconds" in report["error"], report
    assert not report["verification"]["has_checked_ends"], report
    assert "node 1 no longer reports its free space" in run.messages.read_text()
    assert f"the topic remains; run 'chronik topic delete {run.topic}" in run.messages.read_text()
    assert "the latencies are too low" in run.messages.read_text()


@pytest.mark.chronik_only
@pytest.mark.failure_detection
def test_no_record_is_lost_if_a_leader_is_killed_and_returns(binary: Path, cluster: Cluster) -> None:
    tool = Tool(binary, cluster.bootstrap)
    with running(tool, *ENDLESS, "-p", "3", "--producers", "2", "--consumers", "2", *LONG_TIMEOUTS) as run:
        run.await_records()
        described = tool.json("topic", "describe", run.topic)["topics"][0]
        assert "min.insync.replicas" in tool.text("topic", "describe", run.topic)
        victim = next(it for it in cluster.nodes if it.node_id == described["partitions"][0]["leader"])
        victim.kill()
        run.await_records()
        victim.start()
        tool.text("status", "--wait", "90s")
        run.await_records()
        report = run.interrupt()
    assert (report["replica_count"], report["error"], faults(report)) == (3, None, {}), report
    expect_removed(tool, run.topic)


@pytest.mark.needs("openssl")
def test_profile_with_tls_and_sasl_outlasts_its_sessions_and_needs_only_prefixed_acls(
    binary: Path, own_broker: Daemon
) -> None:
    plain = security.JAAS.format("plain.PlainLoginModule")
    address = f"127.0.0.1:{free_port()}"
    listeners = f"PLAINTEXT://{own_broker.bootstrap},SASL_SSL://{address}"
    with security.certificate_authority("server") as directory:
        configs = {
            "listeners": listeners,
            "advertised.listeners": listeners,
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": str(directory / "server.store"),
            "sasl.enabled.mechanisms": "PLAIN",
            "listener.name.sasl_ssl.plain.sasl.jaas.config": f'{plain} user_team="secret";',
            "connections.max.reauth.ms": "3000",
            "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
            "super.users": "User:ANONYMOUS",
        }
        if isinstance(own_broker, Kafka):
            configs["listeners"] += f",CONTROLLER://127.0.0.1:{own_broker.controller_port}"
            configs["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,SASL_SSL:SASL_SSL,CONTROLLER:PLAINTEXT"
            own_broker.configs |= configs
        elif isinstance(own_broker, Chronik):
            (directory / "server.properties").write_text("".join(f"{key}={it}\n" for key, it in configs.items()))
            own_broker.settings["CHRONIK_PROPERTIES"] = str(directory / "server.properties")
        own_broker.start()
        tool, properties = Tool(binary, own_broker.bootstrap), directory / "team.properties"
        properties.write_text(
            f"security.protocol=SASL_SSL\nssl.truststore.type=PEM\nssl.truststore.location={directory}/ca.pem\n"
            f'sasl.mechanism=PLAIN\nsasl.jaas.config={plain} username="team" password="secret";\ncompression.type=lz4\n'
        )
        tool.text("profile", "set", "team", "-b", address, "--command-config", str(properties))
        options = ["bench", "--profile", "team", "--topic", "team-load", "--rate", "20", "--size", "500kB", "-d", "5s"]
        options += ["--warm-up", "0s", "-p", "2", *LONG_TIMEOUTS]
        assert "add --no-commit" in tool.error_text(*options)
        for resource in ("--group", "--topic"):
            tool.text("acl", "create", "--allow-principal", "team", resource, "team-", "--prefixed")
        eventually(
            "the ACLs apply", lambda: tool.run("topic", "create", "team-x", "--dry-run", *options[1:3]).returncode == 0
        )
        done = tool.run(*options, "--format", "json")
    assert done.returncode == 0 and done.stderr.count(b"does not report its free space") == 1, done
    report = json.loads(done.stdout)
    assert (report["compression"], report["is_complete"], faults(report)) == ("lz4", True, {}), report
    expect_removed(tool, "team-load")
