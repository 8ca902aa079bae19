"""The load generator, CPU clocks and the bare copy, which the single-node and cluster cases share."""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import socket
import struct
import subprocess
import tempfile
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

import wire
from checks import expect
from cluster import eventually
from daemon import Daemon, process_cpu_s

MB, GB = 1e6, 1e9
CHUNK_BYTES = 256 << 10
# A broker has finished its deferred work if it uses less than a tenth of a core for one interval.
QUIET_INTERVAL_S, QUIET_INTERVALS_MAX = 0.05, 10
# A JVM is warm if its compiler threads use at most this share of a core under load.
WARM_JIT_CORES = 0.1
# The same as a share of the JVM's CPU time, which does not depend on how busy the machine is.
WARM_JIT_SHARE = 0.15

# One measurement, by metric.
Sample = dict[str, float]
# All measurements of a case, by system and metric.
Samples = dict[str, dict[str, list[float]]]
Turn = Callable[[], Sample]
# Measures a case on brokers that are running.
Runner = Callable[[str], Samples]


@dataclass
class Options:
    """The programs and the size of a run."""

    binary: Path
    go_suite: Path
    rounds: int
    # Multiplies volumes, durations, and the numbers of partitions and topics in the cluster cases.
    scale: float
    warm_up_s: float
    # Environment variables for `binary`.
    settings: dict[str, str] = field(default_factory=dict)
    # Whether the group `tables` also measures iceberg-kafka-connect.
    runs_connector: bool = False

    def scaled(self, count: float) -> int:
        """Scale a count, to at least 1."""
        return max(1, round(count * self.scale))


def add_sample(samples: Samples, system: str, sample: Sample) -> None:
    """Append a measurement."""
    for metric, value in sample.items():
        samples.setdefault(system, {}).setdefault(metric, []).append(round(value, 6))


@dataclass
class System:
    """A running broker or cluster, and the means to load it."""

    name: str
    nodes: Sequence[Daemon]
    go_suite: Path
    client_environment: dict[str, str] = field(default_factory=dict)
    # The warm-up time that earlier cases have left over.
    spare_warm_up_s: float = 0
    # The listener to load, if it is not the first node's default one.
    address: str = ""
    # The same nodes, through their TLS listener.
    over_tls: System | None = None
    # Flags for every load.
    flags: str = ""

    def copy_count(self) -> int:
        """Return how often this machine stores each record."""
        return len(self.nodes)

    def command(self, action: str, topic: str, flags: str) -> list[str]:
        """Return a command line of `go-suite load`."""
        address = self.address or self.nodes[0].bootstrap
        return [str(self.go_suite), "load", action, address, topic, *self.flags.split(), *flags.split()]

    def load(self, action: str, topic: str, flags: str = "") -> Sample:
        """Run `go-suite load`, which verifies the record counts."""
        command = self.command(action, topic, flags)
        # Fewer garbage collections in the client leave more CPU to the broker.
        environment = {"GOGC": "400", **self.client_environment}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        if done.returncode != 0:
            raise RuntimeError(f"the load on {self.name} failed: {done.stderr}\n{self.nodes[0].log_tail()}")
        result: Sample = json.loads(done.stdout)
        return result

    @contextlib.contextmanager
    def latency_during(self, topic: str, flags: str, environment: dict[str, str]) -> Iterator[Sample]:
        """Run the latency load until the block ends. The sample then receives its result."""
        command, sample = self.command("latency", topic, f"{flags} -until-eof"), Sample()
        with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, env=environment) as clients:
            assert clients.stdout
            expect("first line of the latency load", clients.stdout.readline(), b"\n")
            yield sample
            output = clients.communicate()[0]
        expect("exit code of the latency load", clients.returncode, 0)
        sample |= json.loads(output)

    @contextlib.contextmanager
    def topic(self, flags: str) -> Iterator[str]:
        """Create a topic, and delete it afterwards."""
        name = f"load{time.monotonic_ns()}"
        self.load("create", name, flags)
        yield name
        self.delete(name)

    def delete(self, name: str) -> None:
        """Delete a topic and wait until its files are gone, which bounds the disk use."""
        self.load("delete", name)
        eventually(f"{self.name} deletes {name}", lambda: not self.files(name))

    def files(self, topic: str) -> list[Path]:
        """Return the files of a topic's replicas."""
        return [file for node in self.nodes for file in node.data_dir.glob(f"{topic}-*/*")]

    def sync(self, topic: str) -> None:
        """Sync a topic's segments, so that no writeback runs during a measurement."""
        for path in self.files(topic):
            if path.suffix == ".log":
                with path.open("rb") as file:
                    os.fsync(file.fileno())

    def pids(self) -> list[int]:
        """Return the nodes' process ids."""
        return [node.process.pid for node in self.nodes if node.process]

    def cpu_s(self) -> float:
        """Return the nodes' user and system time, including that of threads that have exited."""
        return sum(map(process_cpu_s, self.pids()))

    def jit_s(self) -> float:
        """Return the CPU time of a JVM's compiler threads."""
        nanoseconds = 0
        for task in (task for pid in self.pids() for task in Path(f"/proc/{pid}/task").iterdir()):
            with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                if "CompilerThre" in (task / "comm").read_text():
                    nanoseconds += int((task / "schedstat").read_text().split()[0])
        return nanoseconds / 1e9

    def settle(self) -> None:
        """Wait briefly for deferred work, so that it counts towards the load that caused it."""
        for _ in range(QUIET_INTERVALS_MAX):
            before = self.cpu_s()
            time.sleep(QUIET_INTERVAL_S)
            if self.cpu_s() - before < QUIET_INTERVAL_S / 10:
                return

    def measure(self, action: str, topic: str, size: int, flags: str) -> Sample:
        """Run a load with values of `size` bytes, and return its rates and costs."""
        return self.measure_work(lambda: self.load(action, topic, f"-size {size} {flags}"), size)

    def measure_work(self, work: Callable[[], Sample], size: int) -> Sample:
        """Like `measure`, for any work that returns its `records` and `seconds`."""
        began, cpu_before, jit_before = time.monotonic(), self.cpu_s(), self.jit_s()
        result = work()
        self.settle()
        jit_s = self.jit_s() - jit_before
        cpu_s, jit_cores = self.cpu_s() - cpu_before - jit_s, jit_s / (time.monotonic() - began)
        jit = {"jit_cores": jit_cores, "jit_share": jit_s / (cpu_s + jit_s)}
        return result | rates(result["records"], size, result["seconds"], cpu_s) | jit


def rates(records: float, size: int, seconds: float, cpu_s: float) -> Sample:
    """Return throughput and CPU costs. Only the bytes of record values count."""
    return {
        "mb_s": records * size / MB / seconds,
        "cpu_s_gb": cpu_s / (records * size / GB),
        "cpu_us_record": cpu_s / records * 1e6,
    }


def send_batch(
    connection: wire.Connection, topic: str, partitions: Iterable[int], batch: bytes, acks: int = -1
) -> None:
    """Send a Produce request with the same batch for several partitions."""
    data = wire.array(*(wire.i32(it) + wire.i32(len(batch)) + batch for it in partitions))
    head = wire.string(None) + wire.i16(acks) + wire.i32(60_000)
    connection.send(wire.PRODUCE, 3, head + wire.array(wire.string(topic) + data))


def receive_offsets(connection: wire.Connection) -> dict[int, int]:
    """Receive the response to `send_batch`. Return the base offset in each partition that has accepted the batch."""
    reader = connection.receive()
    # The correlation id, the number of topics, and the topic.
    reader.i32(), reader.i32(), reader.string()
    outcomes = struct.iter_unpack(">ihq8x", reader.take(22 * reader.i32()))
    return {index: offset for index, error, offset in outcomes if error == 0}


@contextlib.contextmanager
def repeating(calls: Sequence[Callable[[], object]], pause_s: float) -> Iterator[list[float]]:
    """Repeat each call on its own thread, at least once. The list receives the seconds of every call."""
    seconds, is_over = list[float](), threading.Event()

    def repeat(call: Callable[[], object]) -> None:
        while True:
            began = time.monotonic()
            call()
            seconds.append(time.monotonic() - began)
            if is_over.wait(pause_s):
                return

    with ThreadPoolExecutor(len(calls)) as pool:
        try:
            outcomes = pool.map(repeat, calls)
            yield seconds
        finally:
            is_over.set()
        list(outcomes)


def tmpfs() -> Path | None:
    """Return a directory in memory, if it has enough space for a cluster."""
    path = Path("/dev/shm")
    return path if path.is_dir() and shutil.disk_usage(path).free > 2 * GB else None


def touch_page_cache(byte_count: float) -> None:
    """Fill and free more page cache than a load is about to write.

    A virtual machine returns unused memory to its host, and the first write to it then costs several times as much.
    """
    chunk = bytes(CHUNK_BYTES)
    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(int(1.5 * byte_count / CHUNK_BYTES)):
            file.write(chunk)


def bare_copy(byte_count: int) -> Sample:
    """Measure a thread that only receives from a loopback socket and appends to a file."""
    chunk, chunk_count = os.urandom(CHUNK_BYTES), max(1, byte_count // CHUNK_BYTES)

    def send(address: tuple[str, int]) -> None:
        with socket.create_connection(address) as sender:
            for _ in range(chunk_count):
                sender.sendall(chunk)

    touch_page_cache(byte_count)
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
        pool.submit(send, listener.getsockname())
        with listener.accept()[0] as receiver, tempfile.TemporaryFile(buffering=0) as file:
            buffer = memoryview(bytearray(CHUNK_BYTES))
            began, cpu_before = time.monotonic(), time.thread_time()
            while length := receiver.recv_into(buffer, CHUNK_BYTES, socket.MSG_WAITALL):
                file.write(buffer[:length])
            sample = rates(chunk_count, CHUNK_BYTES, time.monotonic() - began, time.thread_time() - cpu_before)
            expect("bytes copied", file.tell(), chunk_count * CHUNK_BYTES)
    return sample


def bare_sendfile(byte_count: int) -> Sample:
    """Measure a thread that only sends a cached file to a loopback socket."""
    chunk, chunk_count = os.urandom(CHUNK_BYTES), max(1, byte_count // CHUNK_BYTES)

    def receive(address: tuple[str, int]) -> int:
        buffer = bytearray(CHUNK_BYTES)
        with socket.create_connection(address) as receiver:
            return sum(iter(lambda: receiver.recv_into(buffer), 0))

    with tempfile.TemporaryFile(buffering=0) as file:
        for _ in range(chunk_count):
            file.write(chunk)
        os.fsync(file.fileno())
        file.seek(0)
        with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as pool:
            received = pool.submit(receive, listener.getsockname())
            with listener.accept()[0] as sender:
                began, cpu_before = time.monotonic(), time.thread_time()
                sender.sendfile(file)
                sample = rates(chunk_count, CHUNK_BYTES, time.monotonic() - began, time.thread_time() - cpu_before)
            expect("bytes sent", received.result(), chunk_count * CHUNK_BYTES)
    return sample
