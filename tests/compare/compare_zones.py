"""The conditions with three nodes: a delay between them, or metadata disks that stall."""

from __future__ import annotations

import contextlib
import itertools
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

from cloud_disk import UNLIMITED, CloudDisk
from compare_node import REPLICATED_TRANSACTION_LOG, new_node, running
from compare_site import Site, batch, in_rounds, once
from compare_tools import MB, Options, Runner, Sample, System, Turn, repeating, tmpfs
from delay_proxy import DelayProxy
from ports import free_ports

import wire
from checks import expect
from cluster import eventually, retried, unfenced_nodes
from daemon import Chronik, Daemon
from kafka_cluster import quorum_leader

NODE_IDS = [1, 2, 3]
ONE_LEADER_EACH = [[1, 2, 3], [2, 3, 1], [3, 1, 2]]
# Nodes listen on 127.0.0.1, and advertise the same ports of this address.
PROXY_HOST = "127.0.0.2"
# Results in round trips use the long one, so that CPU time hardly counts.
ROUND_TRIP_S, LONG_ROUND_TRIP_S = 0.03, 0.1
STALL_S, AFTER_STALL_S, WRITE_PAUSE_S = 6, 2, 0.02
# Long enough for the previous transaction to complete.
TRANSACTION_PAUSE_S = 0.8
BACKLOG_BATCH_KB, BACKLOG_BATCHES = 100, 960


def acks(site: Site) -> Iterator[Turn]:
    """Measure one producer without a delay: first with six records per round trip, and then with full batches."""
    seconds = f"-seconds {4 * site.options.scale}"

    def turn() -> Sample:
        with site.slowed(UNLIMITED, LONG_ROUND_TRIP_S):
            paced = site.system.load(
                "latency", spread, f"-spread -size 100 -rate {6 / LONG_ROUND_TRIP_S:.0f} {seconds}"
            )
            full = site.system.load("produce", topic, f"-size 16000 -batch-bytes 16384 -window 10 {seconds}")
        return {
            "ack_round_trips": paced["ack_p50_ms"] / 1000 / LONG_ROUND_TRIP_S,
            "batches_round_trip": full["records"] / full["seconds"] * LONG_ROUND_TRIP_S,
        }

    # With one leader, the six records would queue behind the client's five requests in flight.
    with site.topic(ONE_LEADER_EACH) as spread, site.topic([NODE_IDS]) as topic:
        yield turn


def transactions(site: Site) -> Iterator[Turn]:
    """Measure one producer whose transactions each write to all three leaders."""

    def round_trips(version: int, pause_s: float) -> float:
        flags = f"-partitions 3 -transaction-version {version} -pause {pause_s}s -seconds {8 * site.options.scale}"
        with site.topic(ONE_LEADER_EACH) as topic, site.slowed(UNLIMITED, LONG_ROUND_TRIP_S):
            return site.system.load("transaction-latency", topic, flags)["p50_ms"] / 1000 / LONG_ROUND_TRIP_S

    yield lambda: {
        "v2_sequence": round_trips(2, 0),
        "v2_paused": round_trips(2, TRANSACTION_PAUSE_S * site.options.scale),
        "v1_sequence": round_trips(1, 0),
    }


def new_replica(site: Site) -> Iterator[Turn]:
    """Add a third replica to many small partitions in one request, and wait until all are in sync."""
    count, replicas = site.options.scaled(200), wire.compact_array(*map(wire.i32, NODE_IDS))
    partitions = wire.compact_array(*(wire.i32(index) + replicas + wire.NO_TAGS for index in range(count)))

    def turn() -> Sample:
        with site.topic([[1, 2]] * count) as topic, site.connect() as connection:
            site.write(topic, count, 31)
            topics = wire.compact_array(wire.compact_string(topic) + partitions + wire.NO_TAGS)
            with site.slowed(UNLIMITED, ROUND_TRIP_S):
                began = time.monotonic()
                connection.request(wire.ALTER_PARTITION_REASSIGNMENTS, 0, wire.i32(60_000) + topics + wire.NO_TAGS)
                eventually("the replicas are in sync", lambda: {len(it.isr) for it in site.partitions(topic)} == {3})
                return {"seconds": time.monotonic() - began}

    yield turn


def mirror(site: Site, source: Chronik, topic: str) -> None:
    """Copy a topic to a new node through a link."""
    with running(site.system.name, source.binary, site.options) as destination:
        # The server is also the command line tool.
        tool = destination.nodes[0].data_dir.with_name("chronik")
        tool.symlink_to(source.binary)
        create = f"create far --source {PROXY_HOST}:{source.port} --topics {topic} --yes"
        for words in (create, "status far --wait 120s"):
            command = [str(tool), "link", *words.split(), "-b", destination.nodes[0].bootstrap]
            done = subprocess.run(command, capture_output=True, text=True, check=False)
            expect(f"exit code of link {words}, which printed {done.stderr}{done.stdout}", done.returncode, 0)


def window(site: Site) -> Sample:
    """Count the bytes of each round trip while a follower copies a backlog, and then a link or Kafka's consumer."""
    leader, proxy = site.system.nodes[0], site.proxies[0]

    def mean_response_mb() -> float:
        responses, proxy.responses = list(proxy.responses.values()), {}
        return statistics.mean(size for it in responses for size in it if size >= BACKLOG_BATCH_KB * 1000) / MB

    with site.topic([[1, 2]]) as topic, site.slowed(UNLIMITED, LONG_ROUND_TRIP_S):
        proxy.responses = {}
        proxy.is_open.clear()
        # This completes the fetch that is waiting at the leader.
        site.write(topic, 1, 1, acks=1)
        time.sleep(LONG_ROUND_TRIP_S)
        site.write(topic, 1, BACKLOG_BATCH_KB, site.options.scaled(BACKLOG_BATCHES), acks=1)
        proxy.is_open.set()
        ends = site.write(topic, 1, 1)
        sample = {"replica_mb": mean_response_mb()}
        if isinstance(leader, Chronik):
            mirror(site, leader, topic)
        else:
            site.read(topic, ends, f"-host {PROXY_HOST}")
        return sample | {"link_mb": mean_response_mb()}


class PartitionWriter:
    """Writes to one partition with `acks=all`, and counts what a client's retries would hide."""

    def __init__(self, site: Site, topic: str, index: int, leader: int) -> None:
        self.site, self.topic, self.index, self.leader = site, topic, index, leader
        self.rejected = self.leader_changes = 0

    def write(self) -> None:
        """Send one record to the last leader, and then to the other nodes in turn until one acknowledges it."""
        nodes, tried = itertools.chain([self.leader], itertools.cycle(NODE_IDS)), []

        def attempt() -> bool:
            tried.append(next(nodes))
            with self.site.connect(tried[-1]) as connection:
                return wire.produce(connection, self.topic, batch(1), partition=self.index)[0] == 0

        eventually(f"{self.topic}-{self.index} accepts a record", attempt)
        self.rejected += len(tried) > 1
        self.leader_changes += tried[-1] != self.leader
        self.leader = tried[-1]


def stall(which: str, site: Site) -> Sample:
    """Stall metadata disks and change a topic config, while each node leads a partition that is being written to."""
    with site.topic(ONE_LEADER_EACH) as topic, site.slowed():
        with site.connect() as connection:
            controller = quorum_leader(connection)
        writers = [PartitionWriter(site, topic, index, leader) for index, leader in enumerate(NODE_IDS)]
        with repeating([it.write for it in writers], WRITE_PAUSE_S) as seconds:
            began, stall_s = time.monotonic(), STALL_S * site.options.scale
            for node_id in {"follower": [controller % 3 + 1], "controller": [controller], "all": NODE_IDS}[which]:
                site.disks[node_id - 1].stall(stall_s)
            # The change fails if the controller resigns meanwhile.
            change = partial(site.system.load, "configure", topic, "-config retention.ms=86400000")
            retried(change, lambda error: isinstance(error, RuntimeError))
            change_s = time.monotonic() - began
            time.sleep(max(0, stall_s - change_s) + AFTER_STALL_S * site.options.scale)
        await_nodes(site)
    return {
        "write_ms": max(seconds) * 1000,
        "rejected": sum(it.rejected for it in writers),
        "leader_changes": sum(it.leader_changes for it in writers),
        "change_s": change_s,
    }


STALLS = {f"stall-{which}": once(partial(stall, which)) for which in ("follower", "controller", "all")}
CASES = {
    "acks": in_rounds(acks, warms_up=False),
    "transactions-far": in_rounds(transactions),
    "window": once(window),
    **STALLS,
    "new-replica": in_rounds(new_replica),
}


def await_nodes(site: Site) -> None:
    """Wait until no node is fenced."""

    def sees_all(node_id: int) -> bool:
        with site.connect(node_id) as connection:
            return unfenced_nodes(connection) == NODE_IDS

    eventually(f"the nodes of {site.system.name} are unfenced", lambda: all(map(sees_all, NODE_IDS)))


@contextlib.contextmanager
def three_nodes(name: str, program: Path, options: Options, has_disks: bool) -> Iterator[Site]:
    """Run a cluster whose nodes reach each other through proxies. Its partitions are in memory if they fit."""
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chronik-compare-", dir=tmpfs())))
        nodes = [new_node(name, program, directory / f"data{it}", options) for it in NODE_IDS]
        raft_ports = dict(zip(NODE_IDS, free_ports(3), strict=True))
        site = Site(System(name, nodes, options.go_suite, flags="-host 127.0.0.1"), options, [])
        for port in [*(node.port for node in nodes), *raft_ports.values()]:
            site.proxies.append(stack.enter_context(DelayProxy(port, address=(PROXY_HOST, port))))
        for node_id, node in enumerate(nodes, 1):
            metadata_dir = directory / f"metadata{node_id}"
            if has_disks:
                site.disks.append(stack.enter_context(CloudDisk(metadata_dir, UNLIMITED)))
            listeners = f"PLAINTEXT://{node.bootstrap},CONTROLLER://{node.host}:{raft_ports[node_id]}"
            node.configs |= {
                "node.id": str(node_id),
                "process.roles": "broker,controller",
                "controller.quorum.voters": ",".join(f"{it}@{PROXY_HOST}:{port}" for it, port in raft_ports.items()),
                "controller.listener.names": "CONTROLLER",
                "listeners": listeners,
                "advertised.listeners": listeners.replace(node.host, PROXY_HOST),
                "metadata.log.dir": str(metadata_dir),
                "min.insync.replicas": "2",
                **REPLICATED_TRANSACTION_LOG,
                # Chronik would otherwise reassign the partitions that the cases place unevenly.
                "cluster.balance.enabled": "false",
            }
            stack.callback(node.kill)
        with ThreadPoolExecutor() as pool:
            list(pool.map(Daemon.spawn, nodes))
        for node in nodes:
            node.wait_until_ready()
        await_nodes(site)
        site.warm_up()
        yield site


@contextlib.contextmanager
def started(options: Options, programs: dict[str, Path], cases: list[str]) -> Iterator[Runner]:
    """Run a cluster of each system. Kafka starts first, because that occupies all cores."""
    with contextlib.ExitStack() as stack:
        has_disks = bool(STALLS.keys() & cases)
        sites = [stack.enter_context(three_nodes(it, programs[it], options, has_disks)) for it in reversed(programs)]
        yield lambda case: CASES[case](sites[::-1])
