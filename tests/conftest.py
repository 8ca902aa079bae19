"""Command-line options and shared fixtures of the integration tests.

`scripts/test` builds the server, installs the prerequisites and runs pytest. After that, pytest also works directly:

    .cache/venv/tests/bin/pytest tests/clients/kcat -k header
"""

from __future__ import annotations

import os
import re
import shutil
import tempfile
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any

import pytest
from runner.plugin import tier_of

import prerequisites
from checks import expect, unwind_when_terminated
from cluster import Cluster
from daemon import Chronik, Daemon, Kafka
from prerequisites import ROOT, MissingPrerequisite

# Replaces the timeout in pytest.ini for tests at full size.
LONG_TIMEOUT_S = 4 * 3600
FIXTURE_NEEDS = {
    "kafka_libs": pytest.mark.needs("kafka"),
    "old_binary": pytest.mark.needs("old-binary"),
    "optimized_old_binary": pytest.mark.needs("old-binary-optimized"),
    "real_site": pytest.mark.needs("oidc-provider"),
    "release_2_binary": pytest.mark.needs("release-2"),
    "release_3_binary": pytest.mark.needs("release-3"),
    "release_4_binary": pytest.mark.needs("release-4"),
    "release_5_binary": pytest.mark.needs("release-5"),
}
# Set on a test, and on its class and module, when the test fails.
HAS_FAILED = pytest.StashKey[bool]()


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("chronik")
    target = Path(os.environ.get("CARGO_TARGET_DIR") or ROOT / "target")
    group.addoption(
        "--binary",
        type=Path,
        default=os.environ.get("CHRONIK_BINARY") or target / "debug/chronik-server",
        help="The chronik-server to test (default: CHRONIK_BINARY, or the debug build)",
    )
    group.addoption(
        "--old-binary",
        type=Path,
        default=os.environ.get("CHRONIK_OLD_BINARY") or None,
        help="An earlier release of chronik-server, for upgrade tests (default: CHRONIK_OLD_BINARY)",
    )
    group.addoption("--long", action="store_true", help="Run tests at full size, and include those marked `long`")
    group.addoption("--kafka", action="store_true", help="Start Apache Kafka instead of Chronik as the broker")
    group.addoption(
        "--keep-clusters",
        action="store_true",
        help="Keep the data of a failed test's cluster (default: on if KEEP_CLUSTERS is set)",
    )
    group.addoption(
        "--logs",
        type=Path,
        default=prerequisites.CACHE / "logs/pytest",
        help="The directory for broker and client logs (default: .cache/logs/pytest)",
    )
    group.addoption("--keep-data", type=Path, help="Keep the data of each `broker` fixture, at a path with this prefix")


def pytest_configure(config: pytest.Config) -> None:
    # Python programs that tests start import the same helper modules.
    os.environ["PYTHONPATH"] = str(ROOT / "tests/lib")
    os.environ["PATH"] = prerequisites.search_path()
    if config.getoption("keep_clusters"):
        os.environ["KEEP_CLUSTERS"] = "1"
    # pytest runs the fixtures' teardown after KeyboardInterrupt, and then stops.
    unwind_when_terminated(KeyboardInterrupt())


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Apply `--long` and `--kafka`, and add the prerequisites that follow from a test's fixtures."""
    is_long = config.getoption("long")
    for item in items:
        timeout = item.get_closest_marker("timeout")
        if (is_long or tier_of(item) == "long") and (not timeout or timeout.args[0] < LONG_TIMEOUT_S):
            item.add_marker(pytest.mark.timeout(LONG_TIMEOUT_S), append=False)
        if config.getoption("kafka") and item.get_closest_marker("chronik_only"):
            item.add_marker(pytest.mark.skip(reason="not applicable: tests Chronik only"))
        for fixture in FIXTURE_NEEDS.keys() & getattr(item, "fixturenames", ()):
            item.add_marker(FIXTURE_NEEDS[fixture])
    # scripts/test makes its own selection.
    if not (is_long or config.getoption("describe") or config.getoption("job")):
        _deselect_long_tests(config, items)


def _deselect_long_tests(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Deselect the long tier, except for tests that are selected by their node id, and unless nothing else is left."""
    named = {re.sub(r"^[^[]*::", "", argument) for argument in config.args if "::" in argument}

    def is_selected(item: pytest.Item) -> bool:
        return item.name in named or getattr(item, "originalname", None) in named or tier_of(item) != "long"

    if any(map(is_selected, items)):
        config.hook.pytest_deselected(items=[item for item in items if not is_selected(item)])
        items[:] = filter(is_selected, items)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Record a failure for the fixtures' teardown, and attach the end of the shared broker's log to the report."""
    report = yield
    if report.failed:
        for node in item.listchain():
            node.stash[HAS_FAILED] = True
        if isinstance(broker := (getattr(item, "funcargs", None) or {}).get("broker"), Daemon):
            report.sections.append(("End of the broker's log", broker.log_tail(20)))
    return report


@pytest.fixture(scope="session")
def is_long(pytestconfig: pytest.Config) -> bool:
    """Whether tests run at full size (`--long`)."""
    return bool(pytestconfig.getoption("long"))


@pytest.fixture(scope="session")
def is_kafka(pytestconfig: pytest.Config) -> bool:
    """Whether the broker under test is Apache Kafka (`--kafka`)."""
    return bool(pytestconfig.getoption("kafka"))


@pytest.fixture(scope="session")
def binary(pytestconfig: pytest.Config) -> Path:
    """The absolute path of the chronik-server under test."""
    path = Path(pytestconfig.getoption("binary")).resolve()
    if not path.is_file():
        raise MissingPrerequisite(f"{path} does not exist; run `scripts/test build`, or set CHRONIK_BINARY")
    return path


def _last_release(config: pytest.Config, prerequisite: str) -> Path:
    path = config.getoption("old_binary") or prerequisites.CACHE / prerequisite / "chronik-server"
    return prerequisites.installed(Path(path).resolve(), prerequisite)


@pytest.fixture(scope="session")
def old_binary(pytestconfig: pytest.Config) -> Path:
    """The last release of chronik-server, or the one that `--old-binary` gives."""
    return _last_release(pytestconfig, "old-binary")


@pytest.fixture(scope="session")
def optimized_old_binary(pytestconfig: pytest.Config) -> Path:
    """Like `old_binary`, but a release build, for the full sizes of the long tier."""
    return _last_release(pytestconfig, "old-binary-optimized")


@pytest.fixture(scope="session")
def release_2_binary() -> Path:
    """The chronik-server of 0.2.0, for upgrades from a build that lacks later formats and features."""
    return prerequisites.installed(prerequisites.CACHE / "release-2/chronik-server", "release-2")


@pytest.fixture(scope="session")
def release_3_binary() -> Path:
    """The chronik-server of 0.3.0, whose upgrade leaves a cluster at data format 8 until it is finalized."""
    return prerequisites.installed(prerequisites.CACHE / "release-3/chronik-server", "release-3")


@pytest.fixture(scope="session")
def release_4_binary() -> Path:
    """The chronik-server of 0.4.0, whose newest data format is 11."""
    return prerequisites.installed(prerequisites.CACHE / "release-4/chronik-server", "release-4")


@pytest.fixture(scope="session")
def release_5_binary() -> Path:
    """The chronik-server of 0.5.0, whose newest data format is 13."""
    return prerequisites.installed(prerequisites.CACHE / "release-5/chronik-server", "release-5")


@pytest.fixture(scope="session")
def kafka_libs() -> Path:
    """The directory of Apache Kafka's jars."""
    return prerequisites.kafka_libs()


@pytest.fixture(scope="module")
def logs(request: pytest.FixtureRequest) -> Path:
    """A directory for this module's logs, which outlives the test run."""
    directory = Path(request.config.getoption("logs")).absolute() / request.path.stem
    directory.mkdir(parents=True, exist_ok=True)
    return directory


@pytest.fixture(scope="session")
def new_broker(request: pytest.FixtureRequest, is_kafka: bool) -> Callable[[Path], Daemon]:
    """A function that returns an unstarted single broker for a data directory: Chronik, or Kafka with `--kafka`."""
    if is_kafka:
        libs = request.getfixturevalue("kafka_libs")
        return lambda data_dir: Kafka(libs, data_dir)
    server = request.getfixturevalue("binary")
    return lambda data_dir: Chronik(server, data_dir)


@pytest.fixture(scope="module")
def broker(
    request: pytest.FixtureRequest, new_broker: Callable[[Path], Daemon], logs: Path, worker_id: str
) -> Iterator[Daemon]:
    """A running single broker that the tests of a module share. It must survive them and shut down gracefully.

    Configure it with `pytestmark = pytest.mark.broker_configs({"name": "value"})`. The marker's `kafka` argument holds
    configs that only Apache Kafka gets.
    """
    with tempfile.TemporaryDirectory(prefix="chronik-test-") as directory:
        daemon = new_broker(Path(directory) / "data")
        daemon.log_path = logs / f"broker-{worker_id}.log"
        daemon.log_path.unlink(missing_ok=True)
        for marker in request.node.iter_markers("broker_configs"):
            daemon.configs |= marker.args[0]
            if isinstance(daemon, Kafka):
                daemon.configs |= marker.kwargs.get("kafka", {})
        try:
            daemon.start()
            yield daemon
            assert daemon.alive(), f"the broker exited during the tests\n{daemon.log_tail()}"
            code = daemon.stop()
            if isinstance(daemon, Chronik):
                expect(f"exit code after SIGTERM (see {daemon.log_path})", code, 0)
        finally:
            daemon.kill()
            if (kept := request.config.getoption("keep_data")) and daemon.data_dir.exists():
                shutil.move(daemon.data_dir, f"{kept}-{request.path.stem}-{worker_id}")


@pytest.fixture(scope="module")
def bootstrap(broker: Daemon) -> str:
    """The `host:port` of the module's broker."""
    return broker.bootstrap


def _cluster_factory(request: pytest.FixtureRequest, binary: Path) -> Callable[..., Cluster]:
    def new(**arguments: Any) -> Cluster:
        cluster = Cluster(binary, **arguments)
        request.addfinalizer(lambda: cluster.close(has_failed=request.node.stash.get(HAS_FAILED, False)))
        return cluster

    return new


@pytest.fixture
def new_cluster(request: pytest.FixtureRequest, binary: Path) -> Callable[..., Cluster]:
    """A function that returns an unstarted `Cluster`, which is closed after the test."""
    return _cluster_factory(request, binary)


@pytest.fixture(scope="module")
def new_shared_cluster(request: pytest.FixtureRequest, binary: Path) -> Callable[..., Cluster]:
    """Like `new_cluster`, for module-scoped fixtures."""
    return _cluster_factory(request, binary)


@pytest.fixture
def cluster(new_cluster: Callable[..., Cluster]) -> Cluster:
    """A running cluster of three nodes, for one test."""
    started = new_cluster()
    started.start()
    return started
