"""The sources, destinations and links of the tests in this directory."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import probes
import pytest
from link_site import Site
from link_source import SMALL_INTERNAL_TOPICS, STABLE_LEADERS, Source
from link_tool import Link

from cluster import CLUSTERS_IN, Cluster
from daemon import settings_of
from schema_codec import Schemas


@pytest.fixture(scope="session")
def schemas() -> Schemas:
    return Schemas()


@pytest.fixture
def new_source(binary: Path, schemas: Schemas) -> Iterator[Callable[..., Source]]:
    """A function that starts a `Source`, given the security protocol for the link and broker configs."""
    with ExitStack() as cleanup:

        def new(protocol: str = "PLAINTEXT", configs: dict[str, str] | None = None) -> Source:
            directory = cleanup.enter_context(tempfile.TemporaryDirectory(prefix="chronik-source-", dir=CLUSTERS_IN))
            source = Source(binary, schemas, Path(directory), protocol, configs)
            cleanup.callback(source.close)
            source.node.start()
            return source

        yield new


@pytest.fixture
def new_site(new_cluster: Callable[..., Cluster], schemas: Schemas) -> Callable[..., Site]:
    """A function that starts three Chronik nodes with HTTP ports, given broker configs."""

    def new(configs: dict[str, str] | None = None) -> Site:
        defaults = SMALL_INTERNAL_TOPICS | STABLE_LEADERS | {"console": "read"}
        cluster = new_cluster(settings=settings_of(defaults | (configs or {})))
        probes.enable(cluster.nodes)
        cluster.start()
        return Site(schemas, cluster.nodes)

    return new


@pytest.fixture
def source(new_source: Callable[..., Source]) -> Source:
    return new_source()


@pytest.fixture
def destination(new_site: Callable[..., Site]) -> Site:
    return new_site()


@pytest.fixture
def new_link(request: pytest.FixtureRequest, binary: Path) -> Callable[..., Link]:
    """A function that returns a `Link`, given its source and its destination."""

    def new(*arguments: Any) -> Link:
        link = Link(binary, *arguments)
        request.addfinalizer(link.tool.directory.cleanup)
        return link

    return new


@pytest.fixture
def link(new_link: Callable[..., Link], source: Source, destination: Site) -> Link:
    """A link from `source` to `destination` that is not created yet."""
    return new_link(source, destination)
