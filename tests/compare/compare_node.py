"""The single-node cases. All brokers stay up for the whole run, and take turns under the same load."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from cli_tool import Tool
from compare_tools import (
    MB,
    WARM_JIT_CORES,
    Options,
    Runner,
    Sample,
    Samples,
    System,
    add_sample,
    bare_copy,
    bare_sendfile,
    touch_page_cache,
)

import security
from daemon import Chronik, Daemon, Kafka

# A produce turn ends after this time if it has not written its volume yet.
TURN_S = 2.0
LATENCY_TURN_S = 3.0
LATENCY_RATE = 500
# At 500 records/s, a JVM would need minutes to compile the code that this case uses.
LATENCY_WARM_UP_RATE = 5_000
# Additional warm-up time, in multiples of that of one case. The first case compiles most of the shared code.
SPARE_WARM_UPS = 6
DELETE_DELAY_MS = "200"
KAFKA_CONFIGS = {"log.segment.delete.delay.ms": DELETE_DELAY_MS, "log.initial.task.delay.ms": "0"}
# The tests' Kafka has one replica of the transaction log.
REPLICATED_TRANSACTION_LOG = {"transaction.state.log.replication.factor": "3", "transaction.state.log.min.isr": "2"}
CHRONIK_SETTINGS = {"CHRONIK_HTTP_PORT": "0", "CHRONIK_LOG_SEGMENT_DELETE_DELAY_MS": DELETE_DELAY_MS}


@dataclass(frozen=True)
class Workload:
    """The arguments of `go-suite load` for one turn."""

    action: str
    size: int
    megabytes: int
    flags: str = ""
    topic_flags: str = ""
    # The topic is replaced once it is larger. Large unsynced writes get a new one each turn, before writeback starts.
    kept_mb_max: int = 0


# The cases with the most requests come first, because they warm up a JVM for the others.
WORKLOADS = {
    "small": Workload("produce", 100, 30, "-clients 16 -window 1", kept_mb_max=100),
    "latency": Workload("latency", 100, 1, kept_mb_max=100),
    "produce-100": Workload("produce", 100, 250),
    "produce-1k": Workload("produce", 1000, 800),
    "consume-1": Workload("consume", 1000, 1000),
    "consume-8": Workload("consume", 1000, 400, "-clients 8"),
    "fsync": Workload("produce", 1000, 300, "-clients 4 -window 1000 -spread", "-partitions 100 -fsync", 2000),
}
# The least that the kernel needs for the bytes of a case.
FLOORS = {"produce-1k": bare_copy, "consume-1": bare_sendfile}
TLS_WORKLOADS = {"tls-produce": WORKLOADS["produce-1k"], "tls-consume": WORKLOADS["consume-1"]}
# The bucket keeps the records of all turns.
BUCKET_WORKLOADS = {"bucket-produce": replace(WORKLOADS["produce-1k"], megabytes=300)}
# Authorization costs the same for each request, so small requests show it best. `latency` has the small fetches.
ACCESS_WORKLOADS = {f"access-{case}": WORKLOADS[case] for case in ("small", "latency", "produce-1k", "consume-1")}


class ProductionKafka(Kafka):
    """Kafka with the heap and JVM options of its start scripts, instead of the tests' options for a quick start."""

    def command(self) -> list[str]:
        options = (
            "-Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 "
            "-XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15 -Dorg.slf4j.simpleLogger.defaultLogLevel=warn "
            # `System.jit_s` cannot count a compiler thread that has exited.
            "-XX:-UseDynamicNumberOfCompilerThreads"
        )
        return ["java", *options.split(), "-cp", f"{self.libs}/*", "kafka.Kafka", str(self.properties)]


def new_node(name: str, program: Path, data_dir: Path, options: Options) -> Daemon:
    """Configure a broker. `program` is a chronik-server, or the directory of the jars if `name` is `kafka`."""
    if name == "kafka":
        kafka = ProductionKafka(program, data_dir)
        kafka.configs = dict(KAFKA_CONFIGS)
        return kafka
    chronik = Chronik(program, data_dir)
    chronik.settings = CHRONIK_SETTINGS | (options.settings if name == "chronik" else {})
    return chronik


@contextlib.contextmanager
def running(name: str, program: Path, options: Options) -> Iterator[System]:
    """Run one broker."""
    with tempfile.TemporaryDirectory(prefix="chronik-compare-") as directory:
        node = new_node(name, program, Path(directory, "data"), options)
        try:
            node.start()
            spare_s = SPARE_WARM_UPS * options.warm_up_s * options.scale
            yield System(name, [node], options.go_suite, spare_warm_up_s=spare_s)
        finally:
            node.kill()


@contextlib.contextmanager
def running_with_tls(options: Options) -> Iterator[System]:
    """Run Chronik with TLS and without authentication."""
    with security.certificate_authority("server") as directory:
        settings = CHRONIK_SETTINGS | options.settings | security.tls_settings(directory)
        with security.broker(options.binary, directory, settings) as node:
            client = {"KAFKA_CA": str(directory / "ca.pem"), "KAFKA_STORE": str(directory / "server.store")}
            yield System("tls", [node], options.go_suite, client)


@dataclass(kw_only=True)
class UploadingSystem(System):
    """A node with a bucket. A load ends when its records are uploaded."""

    tool: Tool

    def copy_count(self) -> int:
        return super().copy_count() + 1

    def load(self, action: str, topic: str, flags: str = "") -> Sample:
        result = super().load(action, topic, flags)
        if action == "produce":
            self.tool.text("remote", "flush")
        return result


@contextlib.contextmanager
def running_with_bucket(options: Options) -> Iterator[System]:
    """Run Chronik with a directory as its bucket."""
    with tempfile.TemporaryDirectory(prefix="chronik-compare-") as bucket:
        settings = options.settings | {"CHRONIK_REMOTE_STORAGE_URL": f"file://{bucket}"}
        with running("chronik", options.binary, replace(options, settings=settings)) as started:
            tool = Tool(options.binary, started.nodes[0].bootstrap)
            yield UploadingSystem("bucket", started.nodes, options.go_suite, tool=tool)


class Writer(contextlib.ExitStack):
    """Runs the turns of a produce or latency load, and owns their topic."""

    def __init__(self, system: System, workload: Workload, options: Options) -> None:
        super().__init__()
        self.system, self.workload, self.options = system, workload, options
        self.topic = ""

    def stored_bytes(self) -> int:
        """Return the size of the topic's segments."""
        return sum(file.stat().st_size for file in self.system.files(self.topic) if file.suffix == ".log")

    def turn(self, is_warm_up: bool = False) -> Sample:
        """Run the load once."""
        system, workload, scale = self.system, self.workload, self.options.scale
        records = self.options.scaled(workload.megabytes * MB / workload.size)
        if workload.action == "latency":
            flags = f"-rate {LATENCY_WARM_UP_RATE if is_warm_up else LATENCY_RATE} -seconds {LATENCY_TURN_S * scale}"
        else:
            flags = f"-records {records} -seconds {TURN_S * scale} {workload.flags}"
        self.topic = self.topic or self.enter_context(system.topic(f"-size {workload.size} {workload.topic_flags}"))
        before = self.stored_bytes()
        if not is_warm_up:
            system.settle()
            touch_page_cache(records * workload.size * system.copy_count())
        sample = system.measure(workload.action, self.topic, workload.size, flags)
        after = self.stored_bytes()
        if after > workload.kept_mb_max * MB:
            self.close()
            self.topic = ""
            system.settle()
        return sample | {"disk_bytes_record": (after - before) / sample["records"]}


def fill(system: System, topic: str, workload: Workload, options: Options) -> None:
    """Write the records of a consume case."""
    records = options.scaled(workload.megabytes * MB / workload.size)
    system.load("produce", topic, f"-size {workload.size} -records {records} -seconds 240")
    system.sync(topic)


def alternate(turns: dict[str, Callable[[], Sample]], rounds: int) -> Samples:
    """Run each turn once per round, in the order A B, B A, so that drift affects all systems equally."""
    samples: Samples = {}
    for number in range(rounds):
        for name in reversed(turns) if number % 2 else turns:
            add_sample(samples, name, turns[name]())
    return samples


def warm_up_jvm(system: System, turn: Callable[[], Sample], allowance_s: float) -> None:
    """Repeat a turn until the JIT compiler is quiet twice in a row, or the allowance and the spare time are used up."""
    until, quiet_count = time.monotonic() + allowance_s + system.spare_warm_up_s, 0
    while quiet_count < 2:
        quiet_count = quiet_count + 1 if turn()["jit_cores"] <= WARM_JIT_CORES else 0
        if time.monotonic() > until:
            break
    system.spare_warm_up_s = max(0, until - time.monotonic())


def run_workload(
    workload: Workload, systems: list[System], options: Options, floor: Callable[[int], Sample] | None = None
) -> Samples:
    """Warm up each system with a load, and then measure them in turn, with the `floor` of its cost."""
    turns: dict[str, Callable[[], Sample]] = {}
    with contextlib.ExitStack() as topics:
        for system in systems:
            if workload.action == "consume":
                topic = topics.enter_context(system.topic(f"-size {workload.size}"))
                fill(system, topic, workload, options)
                warm_up = turns[system.name] = partial(system.measure, "consume", topic, workload.size, workload.flags)
            else:
                writer = topics.enter_context(Writer(system, workload, options))
                warm_up, turns[system.name] = partial(writer.turn, is_warm_up=True), writer.turn
            if system.name == "kafka":
                warm_up_jvm(system, warm_up, options.warm_up_s * options.scale)
            else:
                warm_up()
        if floor:
            turns["copy"] = partial(floor, options.scaled(workload.megabytes * MB))
        return alternate(turns, options.rounds)


def peak_memory(systems: list[System]) -> Samples:
    """Return each broker's peak resident memory since its start."""
    return {system.name: {"peak_mb": [system.nodes[0].memory_bytes() / MB]} for system in systems}


@contextlib.contextmanager
def started(options: Options, programs: dict[str, Path], _: list[str]) -> Iterator[Runner]:
    """Run one broker of each system."""
    with contextlib.ExitStack() as stack:
        systems = [stack.enter_context(running(name, program, options)) for name, program in programs.items()]
        yield (
            lambda case: (
                peak_memory(systems)
                if case == "memory"
                else run_workload(WORKLOADS[case], systems, options, FLOORS.get(case))
            )
        )


@contextlib.contextmanager
def started_with_tls(options: Options, programs: dict[str, Path], _: list[str]) -> Iterator[Runner]:
    """Run Chronik with and without TLS."""
    with running("chronik", programs["chronik"], options) as plain, running_with_tls(options) as encrypted:
        yield lambda case: run_workload(TLS_WORKLOADS[case], [plain, encrypted], options)


@contextlib.contextmanager
def started_with_bucket(options: Options, programs: dict[str, Path], _: list[str]) -> Iterator[Runner]:
    """Run Chronik with and without a bucket."""
    with running("chronik", programs["chronik"], options) as plain, running_with_bucket(options) as uploading:
        yield lambda case: run_workload(BUCKET_WORKLOADS[case], [plain, uploading], options)
