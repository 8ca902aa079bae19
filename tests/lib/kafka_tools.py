"""Runs the command-line tools of Apache Kafka 4.4.0, as the scripts in its bin directory do.

Tools share one JVM (see KafkaTools.java), except for those that call System.exit or that the caller must terminate.
"""

from __future__ import annotations

import socket
import struct
import subprocess
import tempfile
import time
from pathlib import Path
from typing import BinaryIO

# An overloaded machine may take a minute to start a JVM.
TIMEOUT_S = 300
JAVA = ["java", "-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"]
JAVA += ["-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]

TOPICS = "org.apache.kafka.tools.TopicCommand"
CONFIGS = "org.apache.kafka.tools.ConfigCommand"
LEADER_ELECTION = "org.apache.kafka.tools.LeaderElectionCommand"
REASSIGN = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"
DELETE_RECORDS = "org.apache.kafka.tools.DeleteRecordsCommand"
GET_OFFSETS = "org.apache.kafka.tools.GetOffsetShell"
METADATA_QUORUM = "org.apache.kafka.tools.MetadataQuorumCommand"
DUMP_LOG = "org.apache.kafka.tools.DumpLogSegments"
VERIFIABLE_PRODUCER = "org.apache.kafka.tools.VerifiableProducer"
VERIFIABLE_CONSUMER = "org.apache.kafka.tools.VerifiableConsumer"
# By default the console producer allows 1.5 s per request and four attempts per record.
LONG_REQUEST_TIMEOUT = ["--request-timeout-ms", "60000"]
# By default the group tools allow 30 s per call. That includes loading the client's classes, which can take longer.
LONG_GROUP_TIMEOUT = ["--timeout", "180000"]
# These tools call System.exit and print their last output from JVM shutdown hooks.
OWN_PROCESS = {VERIFIABLE_PRODUCER, VERIFIABLE_CONSUMER}


class Jvm:
    """The JVM in which the tools run. It exits with this process, when its standard input closes."""

    def __init__(self, libs: Path) -> None:
        self.directory = tempfile.TemporaryDirectory(prefix="chronik-tools-")
        self.socket = str(Path(self.directory.name) / "socket")
        jars = sorted(libs.resolve().glob("*.jar"))
        (tools,) = [jar for jar in jars if jar.name.startswith("kafka-tools-") and "api" not in jar.name]
        class_path = ":".join(str(jar) for jar in jars if jar != tools)
        program = str(Path(__file__).with_name("KafkaTools.java"))
        self.process = subprocess.Popen(
            [*JAVA, "-cp", class_path, program, self.socket, str(tools)],
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
        )

    def connect(self) -> socket.socket:
        """Wait until the JVM listens, and return a connection for running one tool."""
        deadline = time.monotonic() + TIMEOUT_S
        while True:
            connection = socket.socket(socket.AF_UNIX)
            try:
                connection.connect(self.socket)
            except (FileNotFoundError, ConnectionRefusedError):
                connection.close()
                if time.monotonic() > deadline:
                    raise AssertionError(f"the JVM for Kafka's tools does not listen after {TIMEOUT_S} s") from None
                time.sleep(0.05)
                continue
            connection.settimeout(TIMEOUT_S)
            return connection


# The running JVMs, by jar directory.
JVMS: dict[Path, Jvm] = {}


def start(libs: Path) -> Jvm:
    """Return the shared JVM, starting it if necessary."""
    if libs not in JVMS:
        JVMS[libs] = Jvm(libs)
    return JVMS[libs]


def command(libs: Path, main: str, *arguments: str) -> list[str]:
    """Return the command line that runs a tool in its own process."""
    return [*JAVA, "-cp", f"{libs}/*", main, *arguments]


def call(libs: Path, main: str, *arguments: str, given: str = "") -> tuple[int, str, str]:
    """Run one tool with `given` as standard input. Return its exit code, standard output and standard error."""
    if main in OWN_PROCESS:
        done = subprocess.run(
            command(libs, main, *arguments), input=given, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        return done.returncode, done.stdout, done.stderr
    words = [word.encode() for word in (main, *arguments)]
    request = struct.pack(">i", len(words)) + b"".join(struct.pack(">i", len(word)) + word for word in words)
    with start(libs).connect() as connection:
        connection.sendall(request + struct.pack(">i", len(given.encode())) + given.encode())
        response = connection.makefile("rb")
        try:
            (code,) = struct.unpack(">i", response.read(4))
            output, errors = _text(response), _text(response)
        except (TimeoutError, struct.error) as error:
            command_line = f"{main} {' '.join(arguments)}"
            raise AssertionError(f"{command_line}: no response from the JVM for Kafka's tools: {error!r}") from error
    return code, output, errors


def _text(response: BinaryIO) -> str:
    """Read a length-prefixed string from a response."""
    (size,) = struct.unpack(">i", response.read(4))
    return response.read(size).decode(errors="replace")


def run(libs: Path, main: str, bootstrap: str, *arguments: str, code: int = 0) -> str:
    """Run one tool against a cluster and check its exit code. Return its standard output and standard error."""
    exit_code, output, errors = call(libs, main, "--bootstrap-server", bootstrap, *arguments)
    if exit_code != code:
        raise AssertionError(
            f"{main} {arguments} at {bootstrap} exited with code {exit_code}: {(output + errors)[-1000:]}"
        )
    return output + errors
