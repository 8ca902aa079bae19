"""The nodes that the tests of groups, single sign-on and the audit log share."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

pytest.register_assert_rewrite("access_site")

from access_site import Site  # noqa: E402
from identity_providers import RealProvider  # noqa: E402


@pytest.fixture(scope="session")
def mock_site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """One node with the mock provider."""
    with Site(binary, tmp_path_factory.mktemp("mock")).running() as site:
        yield site


@pytest.fixture(scope="session")
def real_site(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Two brokers and a dedicated controller, with `oidc-provider`."""
    with Site(binary, tmp_path_factory.mktemp("real"), RealProvider, is_cluster=True).running() as site:
        yield site
