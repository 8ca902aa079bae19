"""The Docker engine that the tests of this directory share."""

from __future__ import annotations

import contextlib
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from docker_engine import BASE_IMAGE, DEBIAN, NODE_IMAGE, STAGED, Engine, build_image, import_base_image

from prerequisites import CACHE, ROOT


@pytest.fixture(scope="session")
def engine(binary: Path) -> Iterator[Engine]:
    """A Docker engine with the base image and the image under test. The images are removed afterwards."""
    with tempfile.TemporaryDirectory(prefix="chronik-docker-", ignore_cleanup_errors=True) as directory:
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
