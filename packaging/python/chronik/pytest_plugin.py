"""The pytest fixtures `chronik` and `chronik_cluster`. pytest loads this module through its entry point."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from typing import Any

import pytest

from . import Cluster

# The most warnings of one node that a report shows.
WARNINGS_MAX = 50


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line(
        "markers", "chronik(settings, file, demo, bind, advertise): options for the fixtures of Chronik"
    )


@pytest.fixture
def chronik(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new Kafka-compatible broker for this test, with `bootstrap_servers` and `schema_registry_url`."""
    with _start(request, 1) as cluster:
        yield cluster


@pytest.fixture
def chronik_cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    """A new cluster of three nodes for this test. `leader(topic, partition).kill()` causes a failover."""
    with _start(request, 3) as cluster:
        yield cluster


def _start(request: pytest.FixtureRequest, nodes: int) -> Cluster:
    """Start a cluster with the options of the test's markers. The closest marker wins."""
    options: dict[str, Any] = {}
    for node, marker in reversed(list(request.node.iter_markers_with_node("chronik"))):
        if marker.args:
            raise pytest.UsageError("the marker chronik takes only keywords: settings, file, demo, bind and advertise")
        settings = {**options.get("settings", {}), **marker.kwargs.get("settings", {})}
        options |= {**marker.kwargs, "settings": settings}
        if marker.kwargs.get("file") is not None:
            options["file"] = node.path.parent / marker.kwargs["file"]
    return Cluster(nodes, **options)


@pytest.hookimpl(hookwrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any]:
    """Add the nodes' warnings to the report of a failed test."""
    report = (yield).get_result()
    fixtures = (getattr(item, "funcargs", None) or {}).values() if report.failed else []
    for cluster in {id(value): value for value in fixtures if isinstance(value, Cluster)}.values():
        for node in cluster.nodes:
            if node.log_file.exists() and (warnings := node.warnings()):
                report.sections.append((f"Warnings of Chronik node {node.id}", "\n".join(warnings[-WARNINGS_MAX:])))
