"""Runs the command line tools of Apache Kafka 4.3.1, as the scripts in its bin directory do.

All tools of a suite run in one JVM (see KafkaTools.java), but for those that end their process themselves, and those
that the caller wants to end.
"""

from __future__ import annotations

import socket
import struct
import subprocess
import tempfile
import time
from pathlib import Path
from typing import BinaryIO

# For a machine with too much to do, which may take a minute for the start of a JVM.
TIMEOUT_S = 300
JAVA = ["java", "-Xmx768m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto"]
JAVA += ["-Dorg.slf4j.simpleLogger.defaultLogLevel=error"]

TOPICS = "org.apache.kafka.tools.TopicCommand"
CONFIGS = "kafka.admin.ConfigCommand"
LEADER_ELECTION = "org.apache.kafka.tools.LeaderElectionCommand"
REASSIGN = "org.apache.kafka.tools.reassign.ReassignPartitionsCommand"
DELETE_RECORDS = "org.apache.kafka.tools.DeleteRecordsCommand"
GET_OFFSETS = "org.apache.kafka.tools.GetOffsetShell"
METADATA_QUORUM = "org.apache.kafka.tools.MetadataQuorumCommand"
DUMP_LOG = "org.apache.kafka.tools.DumpLogSegments"
VERIFIABLE_PRODUCER = "org.apache.kafka.tools.VerifiableProducer"
VERIFIABLE_CONSUMER = "org.apache.kafka.tools.VerifiableConsumer"
# The console producer gives a request 1.5 s, and a record four requests.
PATIENT_PRODUCER = ["--request-timeout-ms", "60000"]
# They call System.exit, and say the last things in shutdown hooks of the JVM.
OWN_PROCESS = {VERIFIABLE_PRODUCER, VERIFIABLE_CONSUMER}


class Jvm:
    """The process in which tools run; it ends with this one, because its standard input does."""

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
        """A connection for one tool, as soon as the JVM listens."""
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


# By the directory of the jars.
JVMS: dict[Path, Jvm] = {}


def start(libs: Path) -> Jvm:
    """Start the JVM unless it runs. Suites that run cases side by side do so before, and have one for all."""
    if libs not in JVMS:
        JVMS[libs] = Jvm(libs)
    return JVMS[libs]


def command(libs: Path, main: str, *arguments: str) -> list[str]:
    """The command line that runs a tool in a process of its own."""
    return [*JAVA, "-cp", f"{libs}/*", main, *arguments]


def call(libs: Path, main: str, *arguments: str, given: str = "") -> tuple[int, str, str]:
    """Run one tool with some standard input; its exit code, standard output and standard error."""
    if main in OWN_PROCESS:
        done = subprocess.run(
            command(libs, main, *arguments), input=given, capture_output=True, text=True, timeout=TIMEOUT_S, check=False
        )
        return done.returncode, done.stdout, done.stderr
    words = [word.encode() for word in (main, *arguments)]
    request = struct.pack(">i", len(words)) + b"".join(struct.pack(">i", len(word)) + word for word in words)
    with start(libs).connect() as connection:
        connection.sendall(request + struct.pack(">i", len(given.encode())) + given.encode())
        answer = connection.makefile("rb")
        try:
            (code,) = struct.unpack(">i", answer.read(4))
            output, errors = _text(answer), _text(answer)
        except (TimeoutError, struct.error) as error:
            asked = f"{main} {' '.join(arguments)}"
            raise AssertionError(f"{asked}: no answer from the JVM for Kafka's tools: {error!r}") from error
    return code, output, errors


def _text(answer: BinaryIO) -> str:
    """A byte string of an answer."""
    (size,) = struct.unpack(">i", answer.read(4))
    return answer.read(size).decode(errors="replace")


def run(libs: Path, main: str, bootstrap: str, *arguments: str, code: int = 0) -> str:
    """Run one tool against a cluster, which must end with this exit code; what it says, errors too."""
    ended, output, errors = call(libs, main, "--bootstrap-server", bootstrap, *arguments)
    if ended != code:
        raise AssertionError(f"{main} {arguments} at {bootstrap} ended with {ended}: {(output + errors)[-1000:]}")
    return output + errors
