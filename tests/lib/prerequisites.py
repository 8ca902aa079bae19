"""Locates the programs and libraries that tests need.

A missing prerequisite fails the test, with a message that says how to install it.
"""

from __future__ import annotations

import os
import shutil
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# scripts/install-test-tools installs everything here, except for npm packages.
CACHE = ROOT / ".cache"
# The programs that the script adds to .cache/bin if the machine lacks them, by program name or Debian package.
INSTALLABLE = {
    "chromium",
    "curl",
    "e2fsprogs",
    "iproute2",
    "iptables",
    "jq",
    "kcat",
    "kerberos",
    "nginx",
    "openssl",
    "prometheus",
    "xfsprogs",
}


class MissingPrerequisite(Exception):
    """A test needs a program, library or privilege that this machine lacks."""


def installed(path: Path, name: str) -> Path:
    """Return `path`, which `scripts/install-test-tools NAME` creates."""
    if not path.exists():
        raise MissingPrerequisite(f"{path} does not exist; run `scripts/install-test-tools {name}`")
    return path


def search_path() -> str:
    """Return PATH, followed by the directories of administration programs and of installed programs."""
    return f"{os.environ['PATH']}:/usr/sbin:/sbin:{CACHE / 'bin'}"


def program(name: str, package: str | None = None) -> str:
    """Return the path of a program. `package` is its Debian package, if that has another name."""
    path = shutil.which(name, path=search_path())
    if path is None:
        package = package or name
        installer = "scripts/install-test-tools" if package in INSTALLABLE else "apt-get install"
        raise MissingPrerequisite(f"{name} is not installed; run `{installer} {package}`")
    return path


def kafka_libs() -> Path:
    """Return the directory of Apache Kafka's jars: `KAFKA_LIBS`, or the one that scripts/test installs."""
    program("java", "default-jdk-headless")
    libs = Path(os.environ.get("KAFKA_LIBS") or CACHE / "kafka/libs").absolute()
    if not any(libs.glob("kafka*.jar")):
        raise MissingPrerequisite(f"{libs} has no Kafka jars; run `scripts/install-test-tools kafka` or set KAFKA_LIBS")
    return libs


def jars(name: str) -> Path:
    """Return the directory of the jars of a prerequisite, such as `streams`, `connect` or `iceberg`."""
    program("java", "default-jdk-headless")
    return installed(CACHE / name / "libs", name)


def debian_plugins(package: str, directory: str) -> Path | None:
    """Return a directory of plugins among the libraries of a Debian package, if that has been unpacked."""
    return next((CACHE / "debian" / package).glob(f"usr/lib/*/{directory}"), None)


def old_kafka_python() -> Path:
    """Return the Python interpreter of the environment with kafka-python 2.0.2."""
    return installed(CACHE / "venv/kafka-python-2.0.2/bin/python", "kafka-python-2.0.2")


def iceberg_python() -> Path:
    """Return the Python interpreter of the environment with PyIceberg and DuckDB."""
    return installed(CACHE / "venv/iceberg/bin/python", "iceberg-python")


def kafkajs() -> Path:
    """Return the directory of the KafkaJS test programs, which run with `node`."""
    program("node", "nodejs")
    return installed(ROOT / "tests/clients/kafkajs/node_modules", "kafkajs").parent


def minio() -> Path:
    """Return MinIO's server."""
    return installed(CACHE / "minio/bin/minio", "minio")


def azurite() -> Path:
    """Return Azurite's blob server, which runs with `node`."""
    return installed(ROOT / "tests/remote/azurite/node_modules/.bin/azurite-blob", "azurite")


def go_suite() -> Path:
    """Return the test program for franz-go and Sarama."""
    return installed(CACHE / "go-suite", "go")


def go_share_member() -> Path:
    """Return the share group member that uses franz-go."""
    return installed(CACHE / "go-share-member", "go")


def serializers(language: str) -> list[str | Path]:
    """Return the command of the program with the schema serializers for `python`, `javascript` or `go`."""
    sources, name = ROOT / "tests/registry/serializers", f"serializers-{language}"
    if language == "python":
        return [installed(CACHE / "venv/serializers/bin/python", name), sources / "python_serializers.py"]
    if language == "javascript":
        return [program("node", "nodejs"), installed(sources / "javascript/node_modules", name).parent / "main.js"]
    return [installed(CACHE / name, name)]


def rskafka_suite() -> Path:
    """Return the test program for rskafka."""
    return installed(CACHE / "target-rskafka/debug/rskafka-suite", "rskafka")
