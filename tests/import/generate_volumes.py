"""Regenerates `volumes`: the directories of real Kafka nodes, each with a description of what that Kafka served.

scripts/install-test-tools kafka kafka-3.9
PYTHONPATH=tests/lib .cache/venv/tests/bin/python tests/import/generate_volumes.py 3.3 3.6 3.9 4.4
"""

from __future__ import annotations

import json
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path

from import_site import VOLUMES, Site
from import_workload import describe, fill, fill_old, leader_epochs, old_state

import prerequisites
from schema_codec import Schemas

OLD_VERSIONS = {"3.3": "3.3.2", "3.6": "3.6.2"}


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Remove the owner of an entry."""
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


def store(site: Site, ending: str, described: object) -> None:
    """Store the volume of a Kafka that has ended, and what it served."""
    (VOLUMES / f"{site.release}-{ending}.json").write_text(json.dumps(described, sort_keys=True) + "\n")
    with tarfile.open(VOLUMES / f"{site.release}-{ending}.tar.xz", "w:xz") as archive:
        for path in sorted(site.volume.iterdir()):
            archive.add(path, path.name, filter=anonymous)


def generate_old(release: str) -> None:
    """Store a node with state that Kafka 4 would not accept. Only this needs the jars of its release."""
    with tempfile.TemporaryDirectory() as directory:
        libs, pom = Path(directory, "libs"), prerequisites.ROOT / "tests/clients/java/kafka-3.9/pom.xml"
        options = [f"-Dkafka.version={OLD_VERSIONS[release]}", f"-DoutputDirectory={libs}"]
        subprocess.run(["mvn", "--quiet", "--file", pom, "dependency:copy-dependencies", *options], check=True)
        with Site(Path(), libs, Path(directory), release) as site:
            # Kafka 3.3 has neither SCRAM nor delegation tokens in KRaft mode.
            site.kafka.configs |= {"sasl.enabled.mechanisms": "PLAIN", "delegation.token.secret.key": ""}
            site.kafka.start()
            schemas = Schemas()
            fill_old(site, schemas)
            described = old_state(site, schemas)
            site.kafka.stop()
            store(site, "stopped", described)


def generate(release: str) -> None:
    """Store a node after `kill -9`, and again after a restart and a graceful shutdown."""
    schemas = Schemas()
    libs = prerequisites.jars("kafka-3.9") if release == "3.9" else prerequisites.kafka_libs()
    with tempfile.TemporaryDirectory() as directory, Site(Path(), libs, Path(directory), release) as site:
        for ending, end in (("killed", site.kafka.kill), ("stopped", site.kafka.stop)):
            site.kafka.start()
            if ending == "killed":
                fill(site, schemas)
            described = describe(site, schemas) | {"leader epochs": leader_epochs(site, schemas)}
            end()
            store(site, ending, described)


if __name__ == "__main__":
    for name in sys.argv[1:]:
        (generate_old if name in OLD_VERSIONS else generate)(name)
