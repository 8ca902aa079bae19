"""The cases with production traffic: keyed JSON on many partitions, compression, TLS, compaction and replication.

They compare only CPU time.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path

from compare_batches import Recording, recorded
from compare_node import CHRONIK_SETTINGS, KAFKA_CONFIGS, ProductionKafka, alternate, new_node
from compare_tools import GB, WARM_JIT_SHARE, Options, Runner, Sample, Samples, System, touch_page_cache
from ports import free_port

import security
from checks import expect
from cluster import LONG_BROKER_SESSION, Cluster, eventually
from daemon import settings_of
from kafka_cluster import KafkaCluster, KafkaNode

# A topic is replaced once its replicas are larger, before the kernel begins to write them back.
KEPT_BYTES_MAX = 0.6 * GB
# A JVM's warm-up may take this many CPU seconds for each second of --warm-up.
WARM_UP_CPU_FACTOR = 6


@dataclass(frozen=True)
class Traffic:
    """The load of one turn."""

    label: str
    recording: Recording
    # `stream` consumes while it produces, `backlog` only consumes, and `compact` only compacts.
    action: str = "stream"
    partitions: int = 100
    producers: int = 4
    # From each producer to each partition.
    batches: int = 50
    flags: str = "-readers 2"
    nodes: int = 1
    has_tls: bool = False


def compaction(label: str, recording: Recording, partitions: int = 6) -> Traffic:
    """Describe the compaction of partitions that each hold the whole recording."""
    return Traffic(f"Compaction, {label}", recording, "compact", partitions, 1, recording.batches, "")


PLAIN, LZ4 = Recording("java", "none"), Recording("java", "lz4")
BULK = Traffic(
    "Produce 1 MB batches, uncompressed", Recording("franz-go", "none", 8, 2000), "stream", 6, 2, 25, "-per-request 1"
)
TRAFFIC = {
    "json-lz4": Traffic("Produce and consume, Java's lz4", LZ4),
    "json-lz4-go": Traffic("Produce and consume, franz-go's lz4", Recording("franz-go", "lz4")),
    "json-snappy": Traffic("Produce and consume, snappy", Recording("java", "snappy")),
    "json-zstd": Traffic("Produce and consume, zstd", Recording("java", "zstd")),
    "json-gzip": Traffic("Produce and consume, gzip", Recording("java", "gzip")),
    "json-none": Traffic("Produce and consume, uncompressed", PLAIN),
    "json-small": Traffic(
        "Produce and consume, zstd batches of 1 KB", Recording("franz-go", "zstd", 1000, 2), batches=100
    ),
    "json-behind": Traffic(
        "Consume a backlog, 115 KB per partition", PLAIN, "backlog", flags="-readers 2 -fetch-bytes 115000"
    ),
    "json-behind-50": Traffic(
        "Consume a backlog, 50 KB per partition", PLAIN, "backlog", flags="-readers 2 -fetch-bytes 50000"
    ),
    "bulk": BULK,
    "json-tls": Traffic("Produce and consume, Java's lz4 over TLS", LZ4, has_tls=True),
    "compact-lz4-go": compaction("franz-go's lz4", Recording("franz-go", "lz4")),
    "compact-zstd": compaction("zstd", Recording("java", "zstd")),
    "compact-gzip": compaction("gzip", Recording("java", "gzip")),
    "compact-small": compaction("8 B values, uncompressed", Recording("franz-go", "none", 6000, 500, 8), 1),
    "json-lz4-3": Traffic("Three nodes: produce and consume, Java's lz4", LZ4, nodes=3),
    "bulk-3": replace(BULK, label="Three nodes: produce 1 MB batches, uncompressed", nodes=3),
}


class ProductionKafkaNode(KafkaNode, ProductionKafka):
    """A node of a cluster, with the JVM options of Kafka's start scripts."""


@contextlib.contextmanager
def one_node(name: str, program: Path, options: Options, configs: dict[str, str] | None = None) -> Iterator[System]:
    """Run a broker that also has a TLS listener, so that one warm-up serves all cases."""
    with security.certificate_authority("server") as directory:
        node, controller = new_node(name, program, directory / "data", options), ""
        if isinstance(node, ProductionKafka):
            controller = f",CONTROLLER://127.0.0.1:{node.controller_port}"
            node.configs["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,SSL:SSL,CONTROLLER:PLAINTEXT"
        address, store = f"127.0.0.1:{free_port()}", str(directory / "server.store")
        listeners = f"PLAINTEXT://{node.bootstrap},SSL://{address}"
        node.configs |= {
            "listeners": listeners + controller,
            "advertised.listeners": listeners,
            "ssl.keystore.type": "PEM",
            "ssl.keystore.location": store,
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": str(directory / "ca.pem"),
            "log.cleaner.backoff.ms": "500",
            **(configs or {}),
        }
        try:
            node.start()
            client = {"KAFKA_CA": str(directory / "ca.pem"), "KAFKA_STORE": store}
            over_tls = System(name, [node], options.go_suite, client, address=address)
            yield System(name, [node], options.go_suite, over_tls=over_tls)
        finally:
            node.kill()


@contextlib.contextmanager
def three_nodes(
    name: str, program: Path, options: Options, configs: dict[str, str] = LONG_BROKER_SESSION
) -> Iterator[System]:
    """Run a cluster."""
    cluster: KafkaCluster | Cluster
    configs = configs | {"min.insync.replicas": "2"}
    if name == "kafka":
        cluster = KafkaCluster(program, KAFKA_CONFIGS | configs, ProductionKafkaNode)
    else:
        own = options.settings if name == "chronik" else {}
        cluster = Cluster(program, settings=CHRONIK_SETTINGS | settings_of(configs) | own)
    with cluster:
        cluster.start()
        yield System(name, cluster.nodes, options.go_suite)


class Turns(contextlib.ExitStack):
    """Runs the turns of one case on one system, and owns their topic."""

    def __init__(self, system: System, traffic: Traffic, options: Options) -> None:
        super().__init__()
        self.system = system.over_tls if traffic.has_tls and system.over_tls else system
        self.traffic, self.topic, self.topic_bytes = traffic, "", 0.0
        self.recording = replace(traffic.recording, batches=options.scaled(traffic.recording.batches))
        self.file, batches = recorded(self.recording, options.binary), options.scaled(traffic.batches)
        self.writing = f"-file {self.file} -clients {traffic.producers} -batches {batches}"
        batch_bytes = self.file.stat().st_size / self.recording.batches
        self.turn_bytes = batch_bytes * batches * traffic.producers * traffic.partitions * traffic.nodes
        self.is_warm = False

    def new_topic(self) -> None:
        """Replace the topic. Each partition begins with one record that has no key."""
        self.close()
        flags = f"-partitions {self.traffic.partitions} -replicas {self.traffic.nodes} -size 1"
        self.topic, self.topic_bytes = self.enter_context(self.system.topic(flags)), 0

    def prepare_to_write(self) -> None:
        """Let earlier work end, and prepare the page cache."""
        if self.is_warm:
            self.system.settle()
            touch_page_cache(self.turn_bytes)

    def stream(self) -> Sample:
        """Produce, while any consumers read the new records."""
        if not self.topic or self.topic_bytes > KEPT_BYTES_MAX:
            self.new_topic()
        self.topic_bytes += self.turn_bytes
        self.prepare_to_write()
        flags = f"{self.writing} {self.traffic.flags}"
        return self.system.measure("replay", self.topic, self.recording.value_bytes, flags)

    def backlog(self) -> Sample:
        """Consume records that were produced earlier."""
        if not self.topic:
            self.new_topic()
            self.system.load("replay", self.topic, self.writing)
            self.system.sync(self.topic)
        flags = f"-from-start {self.traffic.flags}"
        return self.system.measure("replay", self.topic, self.recording.value_bytes, flags)

    def compact(self) -> Sample:
        """Fill a topic, and measure from enabling its compaction until the cleaner has finished each partition."""
        system, partitions = self.system, self.traffic.partitions
        self.new_topic()
        system.load("configure", self.topic, "-config segment.ms=1800000")
        records = system.load("replay", self.topic, self.writing)["records"]
        # A later timestamp closes the segment.
        active = system.load("replay", self.topic, f"-file {self.file} -batches 1 -ahead 45m")["records"]
        self.system.sync(self.topic)
        self.prepare_to_write()

        def is_clean() -> bool:
            time.sleep(0.05)
            checkpoint = (system.nodes[0].data_dir / "cleaner-offset-checkpoint").read_text().splitlines()
            return all(f"{self.topic} {it} {records // partitions + 1}" in checkpoint for it in range(partitions))

        def clean() -> Sample:
            began = time.monotonic()
            system.load("configure", self.topic, "-config cleanup.policy=compact")
            eventually(f"{system.name} compacts {self.topic}", is_clean, 300)
            return {"records": records, "seconds": time.monotonic() - began}

        sample = system.measure_work(clean, self.recording.value_bytes)
        kept = system.load("replay", self.topic, "-from-start -readers 1")["records"] - active
        expect("records after compaction", kept, (records // partitions + 1) // 2 * partitions)
        return sample

    def turn(self) -> Sample:
        """Run the load once."""
        sample = {"stream": self.stream, "backlog": self.backlog, "compact": self.compact}[self.traffic.action]()
        return {metric: sample[metric] for metric in ("records", "cpu_s_gb", "jit_share")}


def warm_up(turn: Callable[[], Sample], cpu_s: Callable[[], float], allowance_s: float) -> None:
    """Repeat a turn until the JIT compiler is quiet twice in a row, or the JVMs have used their allowance of CPU."""
    until, quiet_count = cpu_s() + allowance_s, 0
    while quiet_count < 2 and cpu_s() < until:
        quiet_count = quiet_count + 1 if turn()["jit_share"] <= WARM_JIT_SHARE else 0


def run_case(traffic: Traffic, systems: list[System], options: Options) -> Samples:
    """Warm up each system with a case's load, and then measure them in turn."""
    with contextlib.ExitStack() as stack:
        everyone = {system.name: stack.enter_context(Turns(system, traffic, options)) for system in systems}
        for name, turns in everyone.items():
            turns.turn()
            if name == "kafka":
                allowance_s = WARM_UP_CPU_FACTOR * options.warm_up_s * options.scale * traffic.nodes
                warm_up(turns.turn, turns.system.cpu_s, allowance_s)
            turns.is_warm = True
        return alternate({name: turns.turn for name, turns in everyone.items()}, options.rounds)


@contextlib.contextmanager
def started(options: Options, programs: dict[str, Path], cases: list[str]) -> Iterator[Runner]:
    """Run each system, for cases that have the same number of nodes."""
    running = one_node if TRAFFIC[cases[0]].nodes == 1 else three_nodes
    with contextlib.ExitStack() as stack:
        systems = [stack.enter_context(running(name, program, options)) for name, program in programs.items()]
        yield lambda case: run_case(TRAFFIC[case], systems, options)
