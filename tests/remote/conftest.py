"""The S3 server and the brokers that the tests of remote storage share.

The S3 server is MinIO on loopback, behind the fault proxy of `s3_proxy.py`. To show that something does not happen, a
test waits for further checkpoints or for another topic's eviction.

Some tests cite a failure of another broker. `KAFKA-` names an issue in Kafka's JIRA, Aiven one in
`Aiven-Open/tiered-storage-for-apache-kafka`, and Redpanda one in `redpanda-data/redpanda`.
"""

from __future__ import annotations

import shutil
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from brokers import Brokers, await_value
from remote_site import COMMON_CONFIGS, CONFIGS, Site, kafka_with_tiering
from remote_storage import Directory, S3Prefix, Storage
from remote_topic import TIERED, RemoteTopic
from s3_proxy import S3Proxy
from s3_server import S3Server, forget_cloud_variables

from cluster import CLUSTERS_IN
from data import topic_name
from schema_codec import Schemas


@pytest.fixture(scope="session")
def schemas() -> Schemas:
    """Kafka's message schemas."""
    return Schemas()


@pytest.fixture(scope="session")
def remote_logs(pytestconfig: pytest.Config, worker_id: str) -> Path:
    """A directory for the logs of the servers."""
    directory = Path(pytestconfig.getoption("logs")).absolute() / f"remote-{worker_id}"
    shutil.rmtree(directory, ignore_errors=True)
    directory.mkdir(parents=True)
    return directory


@pytest.fixture(scope="session")
def s3(remote_logs: Path) -> Iterator[S3Server]:
    """The S3 server."""
    forget_cloud_variables()
    with S3Server(remote_logs / "minio.log") as server:
        yield server


@pytest.fixture(scope="session")
def proxy(s3: S3Server) -> Iterator[S3Proxy]:
    """The proxy through which nodes reach the S3 server."""
    with S3Proxy(s3.port) as started:
        yield started


@pytest.fixture
def prefix(s3: S3Server, proxy: S3Proxy) -> S3Prefix:
    """An unused location on the S3 server."""
    return S3Prefix(s3, proxy.server_port)


@pytest.fixture
def directory() -> Iterator[Directory]:
    """An unused location in a directory."""
    with tempfile.TemporaryDirectory(prefix="chronik-bucket-", dir=CLUSTERS_IN) as path:
        yield Directory(Path(path))


def logging_to(site: Site, directory: Path) -> Site:
    """Make the nodes write their logs to a directory that outlives them."""
    directory.mkdir(parents=True)
    for node in site.cluster.nodes:
        node.log_path = directory / node.log_path.name
    return site


@pytest.fixture
def new_site(
    request: pytest.FixtureRequest, binary: Path, schemas: Schemas, remote_logs: Path, directory: Directory
) -> Callable[..., Site]:
    """A function that returns unstarted nodes, which are erased after the test, and before `directory` is removed."""
    sites: list[Site] = []

    def new(count: int, storage: Storage, configs: dict[str, str] | None = None) -> Site:
        site = Site(binary, schemas, count, storage, CONFIGS | (configs or {}))
        request.addfinalizer(site.erase)
        sites.append(site)
        return logging_to(site, remote_logs / request.node.name / f"site-{len(sites)}")

    return new


@pytest.fixture(scope="session")
def shared_site(binary: Path, schemas: Schemas, s3: S3Server, proxy: S3Proxy, remote_logs: Path) -> Iterator[Site]:
    """Three nodes on the S3 server."""
    with Site(binary, schemas, 3, S3Prefix(s3, proxy.server_port), CONFIGS) as site:
        yield logging_to(site, remote_logs / "cluster").start()


@pytest.fixture
def site(shared_site: Site) -> Iterator[Site]:
    """The three nodes, running and in sync. A test may leave nodes stopped; its topics are deleted."""
    shared_site.start()
    # After each start, a node uploads nothing until it has read the bucket's owner. A fault would prevent that.
    await_value("the nodes that may upload", lambda: shared_site.metric("chronik_remote_writable"), 3)
    yield shared_site
    shared_site.start(1, 2, 3)
    names = [it["Name"] for it in shared_site.call("Metadata", 12, {"Topics": None})["Topics"]]
    topics = [{"Name": name} for name in names if not name.startswith("__")]
    shared_site.call("DeleteTopics", 6, {"Topics": topics, "TimeoutMs": 30_000})


@pytest.fixture(scope="session")
def single(request: pytest.FixtureRequest, is_kafka: bool, schemas: Schemas, remote_logs: Path) -> Iterator[Brokers]:
    """A single broker that tiers to a directory: Chronik, or Kafka with `--kafka`."""
    with tempfile.TemporaryDirectory(prefix="chronik-bucket-", dir=CLUSTERS_IN) as path:
        if not is_kafka:
            with Site(request.getfixturevalue("binary"), schemas, 1, Directory(Path(path)), CONFIGS) as site:
                yield logging_to(site, remote_logs / "single").start()
            return
        kafka = kafka_with_tiering(Path(path))
        kafka.configs |= COMMON_CONFIGS
        kafka.log_path = remote_logs / "kafka.log"
        try:
            kafka.start()
            yield Brokers(schemas, [kafka])
        finally:
            kafka.kill()


@pytest.fixture
def new_topic(single: Brokers) -> Iterator[Callable[..., RemoteTopic]]:
    """A function that creates a topic on the single broker, by default a tiered one. It is deleted after the test."""
    names: list[str] = []

    def new(configs: dict[str, str] = TIERED, partitions: int = 1) -> RemoteTopic:
        names.append(topic_name("remote"))
        return RemoteTopic.create(single, partitions, names[-1], configs)

    yield new
    single.call("DeleteTopics", 6, {"Topics": [{"Name": name} for name in names], "TimeoutMs": 30_000})
