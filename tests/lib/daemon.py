"""Starts, stops and kills one broker on loopback: Chronik, or Apache Kafka as the reference."""

from __future__ import annotations

import argparse
import contextlib
import os
import signal
import socket
import struct
import subprocess
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import process_logs
from ports import free_port

READY_TIMEOUT_S = 180.0
# A broker fsyncs its partitions one by one at shutdown. On a shared disk, 500 partitions can take 18 s.
STOP_TIMEOUT_S = 120.0


def responds(host: str, port: int, timeout_s: float = 2.0) -> bool:
    """Whether the broker responds to ApiVersions v0. A broker listens before it is ready."""
    request = struct.pack(">hhih", 18, 0, 7, -1)
    try:
        with socket.create_connection((host, port), timeout=timeout_s) as connection:
            connection.settimeout(timeout_s)
            connection.sendall(struct.pack(">i", len(request)) + request)
            head = connection.recv(8)
            return len(head) == 8 and struct.unpack(">ii", head)[1] == 7
    except OSError:
        return False


def process_cpu_s(pid: int) -> float:
    """Return the user and system time of a process, including that of threads that have exited."""
    # This is the clock that clock_getcpuclockid(3) returns. /proc/PID/stat only counts ticks of 10 ms.
    return time.clock_gettime(~pid << 3 | 2)


def settings_of(configs: dict[str, str]) -> dict[str, str]:
    """Return Chronik's environment variables for broker configs."""
    return {"CHRONIK_" + name.upper().replace(".", "_"): value for name, value in configs.items()}


class Daemon:
    """One broker process with its own data directory."""

    def __init__(self, data_dir: Path, port: int | None = None) -> None:
        self.data_dir = data_dir
        self.host = "127.0.0.1"
        self.port = port or free_port()
        self.log_path = data_dir.parent / f"{data_dir.name}.log"
        self.working_directory: Path | None = None
        # A command that executes the broker's command, in the same process.
        self.wrapper: list[str] = []
        self.process: subprocess.Popen[bytes] | None = None
        # Broker configs by their Kafka names, in addition to those that every test uses.
        self.configs: dict[str, str] = {}

    @property
    def bootstrap(self) -> str:
        """The broker's `host:port`."""
        return f"{self.host}:{self.port}"

    def command(self) -> list[str]:
        """The command line of the broker."""
        raise NotImplementedError

    def environment(self) -> dict[str, str]:
        """The environment of the broker."""
        return dict(os.environ)

    def prepare(self) -> None:
        """Prepare the data directory before a start."""

    def start(self) -> None:
        """Start the process and wait until it responds."""
        self.spawn()
        self.wait_until_ready()

    def spawn(self) -> None:
        """Start the process without waiting."""
        self.prepare()
        with self.log_path.open("ab") as log:
            self.process = subprocess.Popen(
                [*self.wrapper, *self.command()],
                env=self.environment(),
                cwd=self.working_directory,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        process_logs.announce(self.log_path, self.process)

    def wait_until_ready(self) -> None:
        """Wait until the process responds. If it exits or times out, raise an error with the end of its log."""
        deadline = time.monotonic() + READY_TIMEOUT_S
        while time.monotonic() < deadline:
            if self.process is None or self.process.poll() is not None:
                code = self.process.returncode if self.process else None
                raise RuntimeError(f"the broker exited with code {code} during startup\n{self.log_tail()}")
            if responds(self.host, self.port):
                return
            time.sleep(0.05)
        self.kill()
        raise RuntimeError(f"the broker did not respond within {READY_TIMEOUT_S:.0f} s\n{self.log_tail()}")

    def alive(self) -> bool:
        """Whether the process is running."""
        return self.process is not None and self.process.poll() is None

    def cpu_s(self) -> float:
        """The CPU time of the current process."""
        if self.process is None:
            raise AssertionError("the broker was not started")
        return process_cpu_s(self.process.pid)

    def thread_names(self) -> list[str]:
        """The name of each thread of the current process."""
        if self.process is None:
            raise AssertionError("the broker was not started")
        names = []
        for task in Path(f"/proc/{self.process.pid}/task").iterdir():
            # An idle thread may end meanwhile.
            with contextlib.suppress(OSError):
                names.append((task / "comm").read_text().strip())
        return names

    def memory_bytes(self, field: str = "VmHWM") -> int:
        """The peak resident memory of the current process, or another field of its status, such as `VmRSS`."""
        if self.process is None:
            raise AssertionError("the broker was not started")
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split(f"{field}:")[1].split()[0]) * 1024

    def kill(self) -> None:
        """Send SIGKILL, to simulate a crash."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()

    def pause(self) -> None:
        """Send SIGSTOP and wait until every thread has stopped. On a busy machine, some threads run on for a while."""
        if self.process is None:
            return
        self.process.send_signal(signal.SIGSTOP)
        tasks = Path(f"/proc/{self.process.pid}/task")

        def is_awake(task: Path) -> bool:
            # A thread may exit during the check.
            with contextlib.suppress(OSError):
                return (task / "stat").read_text().rsplit(")", 1)[1].split()[0] != "T"
            return False

        deadline = time.monotonic() + STOP_TIMEOUT_S
        while any(is_awake(task) for task in tasks.iterdir()):
            if time.monotonic() > deadline:
                raise RuntimeError("the broker did not stop after SIGSTOP")
            time.sleep(0.001)

    @contextlib.contextmanager
    def throttled(self, running_s: float = 0.1, paused_s: float = 0.8) -> Iterator[None]:
        """Pause and resume the process in turn, as a CPU quota or an overloaded host does."""
        process, is_over = self.process, threading.Event()
        if process is None:
            raise AssertionError("the broker was not started")

        def alternate() -> None:
            while not is_over.wait(running_s):
                process.send_signal(signal.SIGSTOP)
                is_over.wait(paused_s)
                process.send_signal(signal.SIGCONT)

        thread = threading.Thread(target=alternate, daemon=True)
        thread.start()
        try:
            yield
        finally:
            is_over.set()
            thread.join()

    def stop(self) -> int:
        """Send SIGTERM and return the exit code. If the process does not exit in time, kill it and raise an error."""
        if self.process is None:
            return 0
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGTERM)
        try:
            return self.process.wait(timeout=STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            self.kill()
            raise RuntimeError(f"the broker did not exit within {STOP_TIMEOUT_S:.0f} s of SIGTERM") from None

    def log_tail(self, line_count: int = 40) -> str:
        """Return the last lines of the process's output."""
        with contextlib.suppress(OSError):
            lines = self.log_path.read_text(errors="replace").splitlines()
            return "\n".join(lines[-line_count:])
        return ""


class Chronik(Daemon):
    """The broker under test."""

    def __init__(self, binary: Path, data_dir: Path, port: int | None = None) -> None:
        super().__init__(data_dir, port)
        self.binary = binary.resolve()
        self.settings: dict[str, str] = {}

    def command(self) -> list[str]:
        return [str(self.binary)]

    def environment(self) -> dict[str, str]:
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")}
        return {
            **inherited,
            "CHRONIK_KAFKA_PORT": str(self.port),
            "CHRONIK_DATA_DIR": str(self.data_dir),
            **settings_of(self.configs),
            **self.settings,
        }


class Kafka(Daemon):
    """Apache Kafka as a single KRaft node. Its behaviour defines what the suites expect."""

    def __init__(self, libs: Path, data_dir: Path, port: int | None = None) -> None:
        super().__init__(data_dir, port)
        self.libs = libs.resolve()
        self.controller_port = free_port()
        self.properties = data_dir.parent / f"{data_dir.name}.properties"

    def command(self) -> list[str]:
        return self._java("kafka.Kafka", str(self.properties))

    def prepare(self) -> None:
        self.properties.write_text(self._properties())
        if not (self.data_dir / "meta.properties").exists():
            cluster_id = "Y2hyb25pay10ZXN0cy1rZg"
            subprocess.run(
                self._java("kafka.tools.StorageTool", "format", "-t", cluster_id, "-c", str(self.properties)),
                check=True,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
            )

    def _java(self, main: str, *arguments: str) -> list[str]:
        # Tests are too short to benefit from the optimizing compiler.
        return [
            "java",
            "-Xmx768m",
            "-XX:+UseSerialGC",
            "-XX:TieredStopAtLevel=1",
            "-cp",
            f"{self.libs}/*",
            main,
            *arguments,
        ]

    def _properties(self) -> str:
        listeners = f"PLAINTEXT://{self.bootstrap},CONTROLLER://127.0.0.1:{self.controller_port}"
        own = [f"{name}={value}" for name, value in self.configs.items()]
        return "\n".join(
            [
                "process.roles=broker,controller",
                "node.id=1",
                f"controller.quorum.voters=1@127.0.0.1:{self.controller_port}",
                "controller.listener.names=CONTROLLER",
                f"listeners={listeners}",
                f"advertised.listeners=PLAINTEXT://{self.bootstrap}",
                f"log.dirs={self.data_dir}",
                "num.partitions=3",
                "offsets.topic.num.partitions=5",
                "offsets.topic.replication.factor=1",
                "transaction.state.log.replication.factor=1",
                "transaction.state.log.min.isr=1",
                "share.coordinator.state.topic.replication.factor=1",
                "share.coordinator.state.topic.min.isr=1",
                "group.initial.rebalance.delay.ms=500",
                # If a property appears twice, the later line wins.
                *own,
            ]
        )


def from_arguments(options: argparse.Namespace, data_dir: Path) -> Daemon:
    """Return the broker that the command line selects."""
    daemon: Daemon
    if options.broker == "kafka":
        daemon = Kafka(Path(options.libs), data_dir)
    else:
        daemon = Chronik(Path(options.binary), data_dir)
    daemon.configs.update(setting.split("=", 1) for setting in options.set)
    return daemon


def add_arguments(parser: argparse.ArgumentParser) -> None:
    """The options that `from_arguments` reads."""
    parser.add_argument("broker", choices=["chronik", "kafka"])
    parser.add_argument("--binary", default="target/release/chronik-server", help="the chronik-server to run")
    parser.add_argument("--libs", default=os.environ.get("KAFKA_LIBS", ""), help="directory of Kafka's jars")
    parser.add_argument("--set", action="append", default=[], metavar="CONFIG=VALUE", help="a broker config")
