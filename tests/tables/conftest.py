"""The readers, the S3 server and the nodes that the tests of Iceberg tables share.

A test that uses `readers` needs `iceberg-python`, and `iceberg` for Java. One that uses the S3 server needs `minio`.
"""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from remote_storage import Directory, S3Prefix, Storage
from s3_server import S3Server, forget_cloud_variables
from table_readers import Readers
from table_site import FEWER_CHECKPOINTS, TableSite

from cluster import CLUSTERS_IN


@pytest.fixture(scope="session")
def table_logs(pytestconfig: pytest.Config, worker_id: str) -> Path:
    """A directory for the logs of the readers and of the S3 server."""
    directory = Path(pytestconfig.getoption("logs")).absolute() / f"tables-{worker_id}"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return directory


@pytest.fixture(scope="session")
def scale() -> float:
    """The factor for the numbers of kills, tables and records in the large tests: `TABLES_SCALE`, or 1."""
    return float(os.environ.get("TABLES_SCALE") or 1)


@pytest.fixture(scope="session")
def readers(table_logs: Path) -> Iterator[Readers]:
    """PyIceberg, DuckDB and Iceberg's Java library."""
    with Readers(table_logs) as started:
        yield started


@pytest.fixture(scope="session")
def s3(table_logs: Path) -> Iterator[S3Server]:
    """The S3 server."""
    forget_cloud_variables()
    with S3Server(table_logs / "minio.log") as server:
        yield server


@pytest.fixture
def prefix(s3: S3Server) -> S3Prefix:
    """An unused location on the S3 server."""
    return S3Prefix(s3, s3.port)


@pytest.fixture(scope="session")
def new_directory() -> Iterator[Callable[[], Directory]]:
    """A function that returns an unused location in a directory."""
    with tempfile.TemporaryDirectory(prefix="chronik-buckets-", dir=CLUSTERS_IN) as parent:
        yield lambda: Directory(Path(tempfile.mkdtemp(dir=parent)))


@pytest.fixture
def new_site(
    request: pytest.FixtureRequest, binary: Path, new_directory: Callable[[], Directory]
) -> Callable[..., TableSite]:
    """A function that returns unstarted nodes, by default one on a new directory. They are erased after the test."""

    def new(count: int = 1, storage: Storage | None = None, configs: dict[str, str] | None = None) -> TableSite:
        site = TableSite(binary, count, storage or new_directory(), configs)
        request.addfinalizer(site.erase)
        return site

    return new


@pytest.fixture(scope="module")
def single(binary: Path, new_directory: Callable[[], Directory]) -> Iterator[TableSite]:
    """A running node on a directory. It keeps the tables of the module's earlier tests."""
    with TableSite(binary, 1, new_directory()) as site:
        yield site.start()


@pytest.fixture(scope="module")
def shared_site(binary: Path, s3: S3Server) -> Iterator[TableSite]:
    """Three nodes on the S3 server."""
    with TableSite(binary, 3, S3Prefix(s3, s3.port), FEWER_CHECKPOINTS) as site:
        yield site


@pytest.fixture
def site(shared_site: TableSite) -> TableSite:
    """The module's three nodes, running and in sync. A test may leave nodes stopped."""
    return shared_site.start()
