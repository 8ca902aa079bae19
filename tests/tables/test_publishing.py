"""Publishing to another REST catalog, which a mock on loopback plays."""

from __future__ import annotations

import select
import socket
import threading
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from mock_catalog import SECRET, WAREHOUSE, Catalog, error
from published import await_published, check_each_kind_of_change, commit
from remote_site import until_reported
from remote_storage import URL, Directory
from table_site import Table, TableSite

from daemon import settings_of
from data import topic_name
from security import certificate_authority

pytestmark = [pytest.mark.suite("tables"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]


@pytest.fixture(scope="module")
def mock() -> Iterator[Catalog]:
    """The running mock."""
    with certificate_authority("server") as directory, Catalog(directory) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


@pytest.fixture(params=[None, 406], ids=["overwrites", "reference"])
def catalog(request: pytest.FixtureRequest, mock: Catalog) -> Catalog:
    """The mock as each kind of catalog."""
    mock.overwrite_status = request.param
    return mock


@pytest.fixture
def reference(mock: Catalog) -> Catalog:
    """The mock as Iceberg's reference server."""
    mock.overwrite_status = 406
    return mock


def start_publishing(site: TableSite, mock: Catalog, path: str = "api/") -> TableSite:
    """Start a node that publishes to the mock."""
    configs = {"url": f"https://127.0.0.1:{mock.server_port}/{path}", "credential": f"id:{SECRET}", "scope": "all"}
    configs |= {"namespace": "raw data.kafka", "warehouse": "a&b", "ca": str(mock.ca)}
    site.node(1).settings |= settings_of({f"iceberg.catalog.{name}": it for name, it in configs.items()})
    return site.start()


@pytest.fixture(scope="module")
def publishing(binary: Path, new_directory: Callable[[], Directory], mock: Catalog) -> Iterator[TableSite]:
    """A node that publishes to the mock."""
    with TableSite(binary, 1, new_directory()) as site:
        yield start_publishing(site, mock)


def await_error(table: Table, part: str) -> str:
    """Wait until publishing fails with this text, and return the whole error."""

    def read() -> str:
        text = table.site.run("table", "describe", table.name)["publish_error"]
        assert part in (text or "")
        return text

    return until_reported(read)


def test_each_kind_of_change_is_published(publishing: TableSite, catalog: Catalog) -> None:
    name = topic_name("db.orders")
    check_each_kind_of_change(publishing, catalog.load, name, lambda: catalog.requests[name, "drop"])
    assert all(it.startswith(WAREHOUSE) for it in catalog.changed_files[name])
    if catalog.overwrite_status is None:
        assert catalog.requests[name, "drop"] == catalog.requests[name, "commit"] == 0
    else:
        # It has written a file for each commit, and has deleted some.
        assert len(catalog.changed_files[name]) > catalog.requests[name, "commit"]


def test_url_in_the_configuration_is_followed_but_gets_no_token_on_another_port(
    new_site: Callable[..., TableSite], mock: Catalog, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other, monkeypatch.context() as patch:
        patch.setattr(mock, "moved_url", f"https://127.0.0.1:{other.getsockname()[1]}/api/")
        table = commit(start_publishing(new_site(), mock, "api/branch").new_table())
        await_error(table, f"names {mock.moved_url} as the catalog's URL, but the token is sent only")
        assert select.select([other], [], [], 0)[0] == []
    await_published(mock.load, table)


def test_entry_of_a_deleted_file_is_replaced(publishing: TableSite, catalog: Catalog) -> None:
    await_published(catalog.load, table := commit(publishing.new_table()))
    gone = f"{table.location}/metadata/v1.metadata.json"
    catalog.loads[table.name] = error(404, f"no file {gone}", "NotFoundException")
    await_published(catalog.load, commit(table))
    assert table.name not in catalog.loads


@pytest.mark.parametrize("is_readable", [True, False], ids=["readable", "unreadable"])
@pytest.mark.parametrize("place", [f"file:///another-cluster/iceberg/{'0' * 32}", "BUCKET/iceberg/kafka/orders"])
def test_foreign_table_is_never_replaced(
    publishing: TableSite, catalog: Catalog, place: str, is_readable: bool
) -> None:
    location, name = place.replace("BUCKET", publishing.storage.variables[URL]), topic_name("foreign")
    foreign = {"metadata-location": f"{location}/metadata/v1.metadata.json", "metadata": {"location": location}}
    catalog.tables[name] = foreign
    if not is_readable:
        catalog.loads[name] = error(404, f"no file {foreign['metadata-location']}", "NotFoundException")
    await_error(table := publishing.new_table(name=name), "has not published" if is_readable else "loading the table")
    assert catalog.tables.pop(name) is foreign
    await_published(catalog.load, table)


@pytest.mark.parametrize("status", [200, 409, 501])
def test_catalog_that_ignores_overwrite_gets_commits(publishing: TableSite, mock: Catalog, status: int) -> None:
    mock.overwrite_status = status
    await_published(mock.load, table := commit(publishing.new_table()))
    await_published(mock.load, commit(table))
    assert mock.requests[table.name, "commit"] and not mock.requests[table.name, "drop"]


def test_unavailable_catalog_keeps_its_entry_and_catches_up(publishing: TableSite, reference: Catalog) -> None:
    await_published(reference.load, table := commit(publishing.new_table()))
    reference.failures[table.name, "commit"] = error(503, "it is overloaded")
    await_error(commit(table), "HTTP 503")
    assert publishing.metric(f'chronik_table_publish_failing{{topic="{table.name}"}}') == 1
    commit(commit(commit(table)))
    del reference.failures[table.name, "commit"]
    await_published(reference.load, table)
    assert not reference.requests[table.name, "drop"]


def test_late_attempt_does_not_undo_a_commit(publishing: TableSite, reference: Catalog) -> None:
    await_published(reference.load, table := commit(publishing.new_table()))
    entry = reference.tables[table.name]
    entry["metadata"]["last-sequence-number"] = 1000
    await_error(commit(table), "a later version")
    assert reference.tables.pop(table.name) is entry
    await_published(reference.load, table)


def test_kill_between_drop_and_registration_ends_with_the_table(publishing: TableSite, reference: Catalog) -> None:
    await_published(reference.load, table := commit(publishing.new_table()))
    reference.failures[table.name, "commit"] = error(500, "the warehouse is read-only")
    reference.failures[table.name, "register"] = error(503, "it is overloaded")
    await_error(commit(table), "registering the table")
    publishing.node(1).kill()
    assert table.name not in reference.tables
    del reference.failures[table.name, "register"]
    publishing.start()
    await_published(reference.load, table)
    await_published(reference.load, commit(table))


def test_catalog_that_ignores_the_metadata_path_gets_one_commit(
    new_site: Callable[..., TableSite], reference: Catalog
) -> None:
    table = start_publishing(new_site(), reference).new_table()
    await_published(reference.load, table)
    reference.ignored_paths.add(table.name)
    for _ in range(3):
        await_published(reference.load, commit(table))
    assert reference.requests[table.name, "commit"] == 1


def test_refused_credential_stops_no_commit_and_is_not_logged(publishing: TableSite, catalog: Catalog) -> None:
    await_published(catalog.load, table := commit(publishing.new_table()))
    catalog.secret, catalog.token = "another", f"{catalog.token}-2"
    try:
        text = await_error(commit(table), "cannot get a token")
        commit(table)
    finally:
        catalog.secret = SECRET
    await_published(catalog.load, table)
    assert "\n" not in text and "iceberg.catalog.credential" in text
    assert not any(it in text + publishing.node(1).log() for it in ("s3cret", "t0ken"))


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        ("url", "glue://region", "Glue is not supported"),
        ("url", "127.0.0.1:PORT", "not a valid URL"),
        ("url", "https://id:s3cret@127.0.0.1:PORT", "iceberg.catalog.credential"),
        ("url", "https://127.0.0.1:PORT?warehouse=a", "iceberg.catalog.warehouse"),
        ("token.url", "file:///token", "not a valid URL"),
        ("namespace", "a..b", "not a namespace"),
        ("credential", "s3cret:", "has no secret"),
    ],
)
def test_bad_setting_prevents_the_start(
    new_site: Callable[..., TableSite], mock: Catalog, name: str, value: str, cause: str
) -> None:
    site = new_site(configs={f"iceberg.catalog.{name}": value.replace("PORT", str(mock.server_port))})
    assert cause in site.refusal()
    assert "s3cret" not in site.node(1).log()
