"""Injects faults into a three-node cluster under load from real clients, and then checks every replica's data.

    run.py --binary target/release/chronik-server --libs .cache/kafka/libs
           [--checker target/release/chronik-history]
           [--faults 44] [--records 0] [--records-per-second 4000] [--seed N] [--only PART-OF-A-FAULT-NAME] [--long]
    run.py --check DIRECTORY

Idempotent producers with acks=all write continuously: librdkafka, kafka-python and Kafka's VerifiableProducer. A
consumer reads their records. Faults are injected one at a time, and the cluster must recover fully after each. The run
continues until it has reached both `--faults` faults and `--records` acknowledged records. New consumers then read
everything, with each node as leader in turn. Finally, it stops all nodes, compares the replicas with each other, and
checks the clients' history. SIGTERM ends the faults early, and the data is still checked.

Each node runs in its own network namespace, and one has its own tmpfs. Both need privileges, so start this program
through `tests/lib/as-namespace-root`; `--unprivileged` omits the network and disk faults instead. With KEEP_CLUSTERS=1,
a failed run keeps its directory, which `--check` can examine.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import random
import re
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from pathlib import Path

import client_processes
import faults
import leaders
import membership_faults
import run_checker
from host_cluster import NODE_IDS, RAFT_PORT, HostCluster, HostNode
from network import Network
from ports import free_ports
from run_checker import JAVA_TOPIC, PARTITIONS, READER, TOPIC
from small_disk import SmallDisk

from cluster import Cluster, Node, create_topics, eventually

SPARE = 4
SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    # An isolated replica leaves the ISR before the fault ends.
    "CHRONIK_REPLICA_LAG_TIME_MAX_MS": "2000",
    # Segments roll within a run of a few minutes.
    "CHRONIK_LOG_SEGMENT_BYTES": str(4 << 20),
    # The scrubber reads all data repeatedly during the faults.
    "CHRONIK_LOG_SCRUB_INTERVAL_MS": "1000",
    "CHRONIK_LOG_SCRUB_MAX_BYTES_PER_SECOND": "16777216",
    # The default is the number of cores, with which a small machine overlaps few requests.
    "CHRONIK_NUM_NETWORK_THREADS": "16",
}
# The time limit for the cluster to recover from a fault.
RECOVERY_TIMEOUT_S = 180.0
# The pause between two faults.
CALM_S = 0.5
# Consumer deadlocks are rare. More than this many indicate another problem.
DEADLOCKS_MAX = 5
VIOLATIONS_SHOWN = 20


def spare_node(binary: Path, cluster: Cluster, network: Network | None) -> Node:
    """Return a fourth node, which is not started."""
    if network:
        node: Node = HostNode(binary, cluster.directory, SPARE, network, "")
        raft_port, seeds = RAFT_PORT, [f"{network.address(node_id)}:{RAFT_PORT}" for node_id in NODE_IDS]
    else:
        kafka_port, raft_port = free_ports(2)
        node = Node(binary, cluster.directory, SPARE, kafka_port, "")
        seeds = [f"localhost:{port}" for port in cluster.raft_ports]
    node.settings = SETTINGS | {
        "CHRONIK_NODE_ID": str(SPARE),
        "CHRONIK_CLUSTER_JOIN": ",".join(seeds),
        "CHRONIK_RAFT_PORT": str(raft_port),
        "CHRONIK_ADVERTISE": node.host,
    }
    return node


class ControllerTracker:
    """Finds the controller from the nodes' logs. The logs grow long, so each line is read only once."""

    def __init__(self, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.read_bytes = dict.fromkeys((node.node_id for node in nodes), 0)
        self.newest = (0, nodes[0])

    def leader(self) -> Node:
        """Return the node that was elected in the highest term."""
        for node in self.nodes:
            # An incomplete last line is read on the next call.
            complete, _, _ = node.log_since(self.read_bytes[node.node_id]).encode().rpartition(b"\n")
            self.read_bytes[node.node_id] += len(complete)
            for term in re.findall(rb"became leader at term (\d+)", complete):
                self.newest = max(self.newest, (int(term), node), key=lambda known: known[0])
        return self.newest[1]


class Run:
    """One cluster, its clients, and the history of its faults."""

    def __init__(
        self, options: argparse.Namespace, cluster: Cluster, network: Network | None, disk: SmallDisk | None
    ) -> None:
        self.options, self.cluster, self.network, self.disk = options, cluster, network, disk
        self.random = random.Random(options.seed)
        self.directory = cluster.directory
        self.history = run_checker.RunHistory(options.seed, [node.node_id for node in cluster.nodes])
        self.controllers = ControllerTracker(cluster.nodes)
        self.spare = spare_node(Path(options.binary).absolute(), cluster, network)
        self.acks = client_processes.AckCounter(self.directory)
        self.terminated = threading.Event()
        self.began = time.monotonic()

    def kinds(self) -> list[list[str]]:
        """Return the names of the faults to inject, by category."""
        categories = list(faults.PROCESS_FAULTS)
        categories += faults.NETWORK_FAULTS if self.network else []
        categories += faults.DISK_FAULTS if self.disk else []
        categories += membership_faults.MEMBERSHIP_FAULTS if self.options.long else []
        return [[kind.__name__ for kind in kinds if self.options.only in kind.__name__] for kinds in categories]

    def start(self) -> dict[str, client_processes.Client]:
        """Start the cluster, create the topics, and start the clients."""
        self.cluster.start()
        with self.cluster.nodes[0].connect() as connection:
            outcome = create_topics(connection, {topic: (PARTITIONS, 3) for topic in (TOPIC, JAVA_TOPIC)})
            if any(code != 0 for code, _ in outcome.values()):
                raise AssertionError(f"topics: {outcome}")
        bootstrap = ",".join(node.bootstrap for node in self.cluster.nodes)
        libs = Path(self.options.libs).absolute()
        return client_processes.start(libs, bootstrap, self.options.records_per_second, self.directory)

    def leader(self) -> Node:
        """Wait until any node reports a leader for partition 0, and return that leader.

        After a slow link, a node may still lack its quorum lease, and then reports another replica or no leader.
        """
        found: list[Node] = []

        def is_named() -> bool:
            for node in self.cluster.running():
                with contextlib.suppress(OSError, AssertionError):
                    named = node.metadata([TOPIC]).topics[TOPIC][0].leader
                    found.extend(node for node in self.cluster.nodes if node.node_id == named)
            return bool(found)

        eventually("some node reports a leader", is_named, RECOVERY_TIMEOUT_S)
        return found[0]

    def await_recovery(self) -> None:
        """Restart the stopped nodes, and wait until every node reports all replicas as in sync."""
        for node in self.cluster.nodes:
            if not node.alive():
                node.spawn()
        for node in self.cluster.nodes:
            node.wait_until_ready()

            def is_in_sync(node: Node = node) -> bool:
                topics = node.metadata([TOPIC, JAVA_TOPIC]).topics
                return all(
                    len(partition.isr) == len(self.cluster.nodes) and partition.leader > 0
                    for partition in topics[TOPIC] + topics[JAVA_TOPIC]
                )

            eventually(f"node {node.node_id} reports all replicas in sync", is_in_sync, RECOVERY_TIMEOUT_S)

    def inject(self, name: str) -> None:
        """Inject one fault, and wait until the cluster has recovered."""
        disk = (self.cluster.nodes[-1], self.disk) if self.disk else None
        targets = faults.Targets(
            self.cluster.nodes,
            self.network,
            disk,
            self.random,
            TOPIC,
            self.leader(),
            self.controllers.leader(),
            self.spare,
        )
        began = time.monotonic()
        try:
            getattr(faults if hasattr(faults, name) else membership_faults, name)(targets)
        finally:
            if self.network:
                self.network.heal()
        self.await_recovery()
        ended = time.monotonic()
        self.history.faults.append((name, began, ended))
        self.history.write(self.directory)
        self.print_progress(f"{name}: recovered after {ended - began:.1f} s")
        time.sleep(CALM_S)

    def replace_consumer(self, running: dict[str, client_processes.Client]) -> None:
        """Replace a consumer that has deadlocked."""
        self.history.deadlock_count += 1
        self.history.write(self.directory)
        if self.history.deadlock_count > DEADLOCKS_MAX:
            raise AssertionError(f"{self.history.deadlock_count} consumers have deadlocked")
        print(f"# {len(self.history.faults):4} replacing the deadlocked consumer", flush=True)
        running[READER] = running[READER].replace()

    def print_progress(self, message: str) -> None:
        """Print a progress line."""
        done, acknowledged, spent_s = len(self.history.faults), self.acks.count(), time.monotonic() - self.began
        shares = [done / self.options.faults, acknowledged / max(self.options.records, 1)]
        left_s = spent_s / max(min(shares), 1e-6) - spent_s
        rate = acknowledged / spent_s
        print(
            f"# {done:4} {message}; {acknowledged:,} acknowledged, {rate:,.0f}/s, {max(left_s, 0) / 60:.0f} min left",
            flush=True,
        )

    def inject_faults(self, running: dict[str, client_processes.Client]) -> None:
        """Inject the requested number of faults, spread evenly over all kinds."""
        while True:
            for name in faults.interleave(self.kinds(), self.random):
                if self.terminated.is_set() or self.is_complete():
                    return
                self.inject(name)
                if running[READER].is_deadlocked():
                    self.replace_consumer(running)

    def is_complete(self) -> bool:
        """Whether the run has reached the requested numbers of faults and records."""
        return len(self.history.faults) >= self.options.faults and self.acks.count() >= self.options.records

    def read_everything(self) -> None:
        """Read all records from each node in turn."""
        for node in self.cluster.nodes:
            leaders.move_all(self.cluster.nodes, [TOPIC, JAVA_TOPIC], PARTITIONS, node, RECOVERY_TIMEOUT_S)
            name, began_ms = f"final-{node.node_id}", int(time.monotonic() * 1000)
            client_processes.scan(name, node.bootstrap, self.acks.count(), self.directory)
            self.history.scans[name] = began_ms

    def shut_down(self, running: dict[str, client_processes.Client]) -> None:
        """Stop the clients once all replicas are in sync, read everything, and stop the nodes gracefully."""
        ended = [name for name, client in running.items() if client.process.poll() is not None]
        client_processes.stop(client for name, client in running.items() if name != READER)
        self.await_recovery()
        while True:
            try:
                client_processes.stop([running[READER]])
                break
            except client_processes.DeadlockError:
                self.replace_consumer(running)
        self.read_everything()
        self.cluster.stop()
        if ended:
            raise AssertionError(f"clients exited early: {ended}")

    def execute(self) -> bool:
        """Perform the whole run, and return whether it passed."""
        print(
            f"# seed {self.options.seed}, {sum(map(len, self.kinds()))} kinds of faults, in {self.directory}",
            flush=True,
        )
        running = self.start()
        passed = True
        try:
            time.sleep(client_processes.START_S)
            self.began = time.monotonic()
            try:
                # A JVM that is stopped during startup does not print its final counts.
                eventually("the Java producer writes", lambda: self.acks.count() and self.acks.java_count > 0)
                with leaders.watch(self.cluster.nodes, [TOPIC, JAVA_TOPIC], self.history.leaders):
                    self.inject_faults(running)
                self.shut_down(running)
            except (AssertionError, OSError, RuntimeError, subprocess.SubprocessError) as error:
                passed = False
                print(f"# {len(self.history.faults) + 1:4} failed: {error}", flush=True)
        finally:
            for client in running.values():
                client.kill()
            for node in self.cluster.nodes:
                node.kill()
        self.history.write(self.directory)
        if self.network and self.network.relay_counters:
            print(f"# relays: {'; '.join(self.network.relay_counters)}")
            print(f"# {self.network.checksum_errors()} segments were dropped for their checksums")
        passed = check_directory(self.directory, self.history, self.options.checker) and passed
        if not self.is_complete():
            print("# the run ended before it reached the requested faults and records", flush=True)
            passed = False
        return passed


def check_directory(directory: Path, history: run_checker.RunHistory, checker: Path) -> bool:
    """Check the files of a run, print the results, and return whether the run passed."""
    began = time.monotonic()
    outcome = run_checker.check_run(directory, history, checker)
    verdict = outcome.verdict
    print("fault | times | median gap s | worst gap s")
    for name, found in sorted(run_checker.gaps_by_kind(history, outcome.gaps).items()):
        ordered = sorted(found)
        print(f"{name} | {len(found)} | {ordered[len(ordered) // 2]:.2f} | {ordered[-1]:.2f}")
    print(
        f"seed {history.seed}: {len(history.faults)} faults, "
        f"{outcome.acknowledged_count} records acknowledged, {verdict.record_count} found; "
        f"{len(outcome.violations)} violations in the history, {verdict.corrupt} corrupt batches, "
        f"{verdict.different_bytes} of {verdict.byte_count} bytes differ between replicas, "
        f"{history.deadlock_count} consumers deadlocked, "
        f"{len(outcome.errors)} errors reported to applications; checked in {time.monotonic() - began:.0f} s"
    )
    for message in outcome.violations[:VIOLATIONS_SHOWN] + verdict.messages:
        print(f"  {message}")
    for message, count in Counter(outcome.errors).most_common(10):
        print(f"  {count} × {message}")
    sys.stdout.flush()
    return outcome.is_valid()


def main() -> int:
    """Return exit code 0 if the run passed."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/release/chronik-server")
    parser.add_argument("--checker", type=Path, default="target/release/chronik-history")
    parser.add_argument("--libs", default=".cache/kafka/libs")
    parser.add_argument("--faults", type=int, default=44)
    parser.add_argument("--records", type=int, default=0)
    parser.add_argument("--records-per-second", type=int, default=4_000)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument("--only", default="")
    parser.add_argument("--long", action="store_true", help="also add and remove a fourth node")
    parser.add_argument("--unprivileged", action="store_true", help="omit the network and disk faults")
    parser.add_argument("--check", metavar="DIRECTORY", type=Path, help="only check the files of an earlier run")
    options = parser.parse_args()
    if not options.checker.is_file():
        parser.error(f"{options.checker} does not exist; run `cargo build --release --bin chronik-history`")
    if options.check:
        return 0 if check_directory(options.check, run_checker.RunHistory.read(options.check), options.checker) else 1
    binary = Path(options.binary).absolute()
    with contextlib.ExitStack() as stack:
        network: Network | None = None
        disk: SmallDisk | None = None
        if options.unprivileged:
            for fault in itertools.chain(*faults.NETWORK_FAULTS, *faults.DISK_FAULTS):
                print(f"skip {fault.__name__}: --unprivileged", flush=True)
            cluster = stack.enter_context(Cluster(binary, settings=SETTINGS))
        else:
            network = stack.enter_context(Network([*NODE_IDS, SPARE] if options.long else NODE_IDS, options.seed))
            cluster = stack.enter_context(HostCluster(binary, network, SETTINGS))
            disk = stack.enter_context(SmallDisk(cluster.nodes[-1].data_dir))
        run = Run(options, cluster, network, disk)
        signal.signal(signal.SIGTERM, lambda *_: run.terminated.set())
        if not run.execute():
            raise AssertionError("the chaos run failed; see the output above")
    return 0


if __name__ == "__main__":
    sys.exit(main())
