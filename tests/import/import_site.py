"""One volume, on which Apache Kafka and Chronik start with the same `server.properties`."""

from __future__ import annotations

import hashlib
import json
import os
import subprocess
from pathlib import Path
from typing import Any

from archives import unpack
from ports import free_port

from checks import expect
from daemon import READY_TIMEOUT_S, Daemon, Kafka

VOLUMES = Path(__file__).parent / "volumes"
COPY = "__cluster_metadata-1"
CLUSTER_ID = "Y2hyb25pay1pbXBvcnQtMQ"
# These releases store another spelling: the canonical base64 of the id's 16 bytes.
OLD_CLUSTER_IDS = {"3.3": "MkU3OEVBNTcwNTJENDM2Qk", "3.6": "bm90IGEgcmVhbCBjbHVzdA=="}
NODE_ID = 7
CENTURY_MS = str(100 * 365 * 86_400_000)
PLAIN_LOGIN = 'org.apache.kafka.common.security.plain.PlainLoginModule required user_owner="owner-secret";'

SETTINGS = {
    "node.id": str(NODE_ID),
    "listener.security.protocol.map": "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SASL:SASL_PLAINTEXT",
    "sasl.enabled.mechanisms": "PLAIN,SCRAM-SHA-256",
    "listener.name.sasl.plain.sasl.jaas.config": PLAIN_LOGIN,
    "listener.name.sasl.scram-sha-256.sasl.jaas.config": (
        "org.apache.kafka.common.security.scram.ScramLoginModule required;"
    ),
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users": "User:ANONYMOUS",
    "delegation.token.secret.key": "the-key-of-the-tokens",
    # Nothing in a stored volume may expire.
    "delegation.token.max.lifetime.ms": CENTURY_MS,
    "delegation.token.expiry.time.ms": CENTURY_MS,
    "log.retention.ms": "-1",
    "offsets.retention.minutes": "50000000",
}
# Chronik runs without these, so the internal topics' partition counts differ from its settings.
ONLY_FOR_KAFKA = {
    "offsets.topic.num.partitions": "3",
    "transaction.state.log.num.partitions": "2",
    "share.coordinator.state.topic.num.partitions": "2",
    "log.index.size.max.bytes": "16384",
    "log.cleaner.backoff.ms": "200",
    "log.flush.start.offset.checkpoint.interval.ms": "500",
    "log.initial.task.delay.ms": "100",
    "log.segment.delete.delay.ms": "86400000",
    "metadata.log.max.record.bytes.between.snapshots": "4096",
}

Tree = dict[str, tuple[int, int, str]]


class SiteKafka(Kafka):
    """Kafka with a SASL listener. Release 4.4 has a dynamic quorum, and Kafka 3 a static one."""

    def __init__(self, libs: Path, data_dir: Path, release: str) -> None:
        super().__init__(libs, data_dir)
        self.is_dynamic, self.cluster_id = not release.startswith("3."), OLD_CLUSTER_IDS.get(release, CLUSTER_ID)
        self.sasl = f"127.0.0.1:{free_port()}"
        controller, advertised = f"127.0.0.1:{self.controller_port}", f"PLAINTEXT://{self.bootstrap},SASL://{self.sasl}"
        self.configs = SETTINGS | {
            "listeners": f"{advertised},CONTROLLER://{controller}",
            "advertised.listeners": advertised,
            "controller.quorum.voters": "" if self.is_dynamic else f"{NODE_ID}@{controller}",
            "controller.quorum.bootstrap.servers": controller if self.is_dynamic else "",
        }

    def text(self, changes: dict[str, str]) -> str:
        """Return the properties with some changes. An empty value removes a property."""
        values = dict(line.split("=", 1) for line in self._properties().splitlines()) | changes
        return "".join(f"{name}={value}\n" for name, value in values.items() if value)

    def prepare(self) -> None:
        self.properties.write_text(self.text(ONLY_FOR_KAFKA))
        if not (self.data_dir / "meta.properties").exists():
            arguments = ["format", "-t", self.cluster_id, "-c", str(self.properties)]
            arguments += ["--standalone"] * self.is_dynamic
            subprocess.run(self._java("kafka.tools.StorageTool", *arguments), check=True, capture_output=True)


class SiteChronik(Daemon):
    """Chronik in Kafka's place. `configs` holds changes to Kafka's properties."""

    def __init__(self, binary: Path, kafka: SiteKafka) -> None:
        super().__init__(kafka.data_dir, kafka.port)
        self.binary, self.kafka = binary.resolve(), kafka
        self.log_path = kafka.data_dir.parent / "chronik.log"
        self.properties = kafka.data_dir.parent / "chronik.properties"
        self.settings = {"CHRONIK_HTTP_PORT": str(free_port()), "CHRONIK_METRICS_TOKEN": "the-token-of-the-metrics"}

    def command(self) -> list[str]:
        return [str(self.binary), str(self.properties)]

    def environment(self) -> dict[str, str]:
        return {name: value for name, value in os.environ.items() if not name.startswith("CHRONIK_")} | self.settings

    def prepare(self) -> None:
        self.properties.write_text(self.kafka.text(self.configs))

    def run(self, *words: str, code: int = 0) -> str:
        """Run a subcommand, or a node that exits by itself. Check the exit code, and return the output."""
        self.prepare()
        command = [str(self.binary), *words, str(self.properties)]
        done = subprocess.run(
            command, env=self.environment(), capture_output=True, text=True, timeout=READY_TIMEOUT_S, check=False
        )
        expect(f"the exit code of {command}: {done.stdout}{done.stderr}", done.returncode, code)
        return done.stdout + done.stderr


class Site:
    """A volume and the two brokers. Both are killed when the block ends."""

    def __init__(self, binary: Path, libs: Path, directory: Path, release: str) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.release, self.volume, self.copy = release, directory / "kafka", directory / "kafka" / COPY
        self.kafka = SiteKafka(libs, self.volume, release)
        self.chronik = SiteChronik(binary, self.kafka)
        self.bootstrap, self.sasl = self.kafka.bootstrap, self.kafka.sasl

    def __enter__(self) -> Site:
        return self

    def __exit__(self, *_: object) -> None:
        self.kafka.kill()
        self.chronik.kill()

    def load(self, ending: str) -> dict[str, Any]:
        """Unpack the volume of a Kafka that was `stopped` or `killed`, and return what that Kafka served."""
        unpack(VOLUMES / f"{self.release}-{ending}.tar.xz", self.volume)
        return json.loads((VOLUMES / f"{self.release}-{ending}.json").read_text())

    def kafkas_files(self) -> Tree:
        """Return the mode, modification time and checksum of everything but Chronik's copy and the lock file."""
        found: Tree = {}
        # A running node changes its copy meanwhile.
        for entry in (it for it in self.volume.iterdir() if it.name not in (COPY, ".lock")):
            for path in (entry, *entry.rglob("*")):
                digest = hashlib.sha256(path.read_bytes()).hexdigest() if path.is_file() else ""
                found[str(path.relative_to(self.volume))] = (path.stat().st_mode, path.stat().st_mtime_ns, digest)
        return found

    def assert_refused(self, *fragments: str) -> None:
        """Check that Chronik prints one line with `fragments`, and changes nothing."""
        before = self.kafkas_files(), sorted(self.volume.rglob("*"))
        output = self.chronik.run(code=1)
        expect(f"the lines of {output!r}", output.count("\n"), 1)
        expect(f"the missing parts of {output!r}", [part for part in fragments if part not in output], [])
        expect("the volume", (self.kafkas_files(), sorted(self.volume.rglob("*"))), before)
