"""The Kafka modules of Testcontainers start the image. Each program produces a record and consumes it in a group."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from docker_engine import NODE_IMAGE, Engine

from prerequisites import CACHE, installed, program

pytestmark = [
    pytest.mark.suite("testcontainers"),
    pytest.mark.long,
    pytest.mark.needs("docker", "testcontainers", "openssl"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.root,
]
PROGRAMS = Path(__file__).with_name("testcontainers")
# The modules read a tag as a version of Confluent's image, and choose their start script by it.
OLD, RECENT, KRAFT_ONLY = (f"{NODE_IMAGE}:{tag}" for tag in ("7.2.0", "7.6.0", "8.0.0"))


@pytest.fixture(scope="module", autouse=True)
def tags(engine: Engine) -> Iterator[None]:
    """Tag the image with the versions."""
    for image in (OLD, RECENT, KRAFT_ONLY):
        engine.run("docker", "tag", NODE_IMAGE, image)
    yield
    engine.run("docker", "rmi", "-f", OLD, RECENT, KRAFT_ONLY, check=False)


def round_trip(engine: Engine, *command: str | Path) -> None:
    """Run a program. Ryuk and the startup checks are off, because they pull images."""
    settings = ("TESTCONTAINERS_RYUK_DISABLED=true", "TESTCONTAINERS_CHECKS_DISABLE=true")
    output = engine.run(
        "env", *settings, "TESTCONTAINERS_HOST_OVERRIDE=localhost", "TC_HOST=localhost", *map(str, command)
    )
    assert "consumed hello" in output.splitlines(), output


@pytest.mark.parametrize("mode", ["apache", "confluent", "listener", "deprecated"])
def test_java(engine: Engine, mode: str) -> None:
    libs = installed(CACHE / "testcontainers/libs", "testcontainers")
    java = (program("java", "default-jdk-headless"), "-XX:TieredStopAtLevel=1", "-cp", f"{libs}/*")
    round_trip(engine, *java, PROGRAMS / "java/RoundTrip.java", NODE_IMAGE, mode)


@pytest.mark.parametrize("mode", ["random-id", "cluster-id"])
def test_go(engine: Engine, mode: str) -> None:
    round_trip(engine, installed(CACHE / "testcontainers-go", "testcontainers"), NODE_IMAGE, mode)


@pytest.mark.parametrize("mode", ["zookeeper", "kraft"])
def test_python(engine: Engine, mode: str) -> None:
    python = installed(CACHE / "venv/testcontainers/bin/python", "testcontainers")
    round_trip(engine, python, PROGRAMS / "round_trip.py", RECENT, mode)


@pytest.mark.parametrize(("image", "mode"), [(RECENT, "zookeeper"), (OLD, "kraft"), (KRAFT_ONLY, "kraft")])
def test_node(engine: Engine, image: str, mode: str) -> None:
    round_trip(engine, program("node", "nodejs"), PROGRAMS / "node/round-trip.mjs", image, mode)


@pytest.mark.parametrize("mode", ["zookeeper", "kraft"])
def test_node_with_scram_over_tls(engine: Engine, mode: str, tmp_path: Path) -> None:
    key, certificate = f"{tmp_path}/server.key", f"{tmp_path}/server.pem"
    subject = ("-subj", "/CN=localhost", "-addext", "subjectAltName=DNS:localhost")
    engine.run(
        "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", *subject, "-keyout", key, "-out", certificate
    )
    store = ("-out", f"{tmp_path}/server.p12", "-passout", "pass:store-secret")
    engine.run("openssl", "pkcs12", "-export", "-inkey", key, "-in", certificate, *store)
    round_trip(engine, program("node", "nodejs"), PROGRAMS / "node/round-trip.mjs", RECENT, mode, tmp_path)
