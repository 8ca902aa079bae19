"""Regenerates `volumes`: the directories of real Kafka nodes, each with a description of what that Kafka served.

scripts/install-test-tools kafka kafka-3.9
PYTHONPATH=tests/lib:tests/stored .cache/venv/tests/bin/python tests/import/generate_volumes.py 3.9 4.4
"""

from __future__ import annotations

import json
import sys
import tarfile
import tempfile
from pathlib import Path

from import_site import VOLUMES, Site
from import_workload import describe, fill, leader_epochs

import prerequisites
from schema_codec import Schemas


def anonymous(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Remove the owner of an entry."""
    entry.uid, entry.gid, entry.uname, entry.gname = 0, 0, "", ""
    return entry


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
            (VOLUMES / f"{release}-{ending}.json").write_text(json.dumps(described, sort_keys=True) + "\n")
            with tarfile.open(VOLUMES / f"{release}-{ending}.tar.xz", "w:xz") as archive:
                for path in sorted(site.volume.iterdir()):
                    archive.add(path, path.name, filter=anonymous)


if __name__ == "__main__":
    for name in sys.argv[1:]:
        generate(name)
