"""The fixtures of the import tests."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from import_site import Site

from prerequisites import CACHE
from schema_codec import Schemas


@pytest.fixture(scope="session")
def schemas() -> Schemas:
    return Schemas()


@pytest.fixture
def site(request: pytest.FixtureRequest, binary: Path, tmp_path: Path) -> Iterator[Site]:
    """An empty site for the stored volumes of Kafka 4.4, or of the release that the test's parameter names."""
    with Site(binary, CACHE / "kafka/libs", tmp_path, getattr(request, "param", "4.4")) as made:
        yield made
