"""The Docker engine and the script runner that the tests of this directory share."""

from __future__ import annotations

import contextlib
import fcntl
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from docker_engine import BASE_IMAGE, DEBIAN, NODE_IMAGE, STAGED, Engine, build_image, import_base_image
from script_classes import Run

from prerequisites import CACHE, ROOT


@pytest.fixture(scope="session")
def engine(binary: Path) -> Iterator[Engine]:
    """A Docker engine with the base image and the image under test. The images are removed afterwards."""
    with (
        (CACHE / "docker.lock").open("w") as lock,
        tempfile.TemporaryDirectory(prefix="chronik-docker-", ignore_cleanup_errors=True) as directory,
    ):
        # The suites share the staged binary, the image names and the bridge, so they take turns.
        fcntl.flock(lock, fcntl.LOCK_EX)
        engine = Engine(Path(directory))
        engine.start()
        try:
            import_base_image(engine, CACHE / "docker" / f"{DEBIAN}.tar")
            build_image(engine, binary)
            yield engine
        finally:
            with contextlib.suppress(Exception):
                engine.run("docker", "rmi", "-f", NODE_IMAGE, BASE_IMAGE, check=False)
            engine.stop()
            (ROOT / STAGED).unlink(missing_ok=True)


@pytest.fixture
def run(binary: Path) -> Run:
    """A function that runs a stand-in."""

    def call(script: str, *arguments: str, given: str = "") -> tuple[int, str, str]:
        command = [script, *arguments]
        done = subprocess.run(command, executable=binary, input=given, capture_output=True, text=True, check=False)
        return done.returncode, done.stdout, done.stderr

    return call
