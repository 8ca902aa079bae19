"""Validation and the registry's ownership of its topic, in a link's mirrors and in a restored cluster."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from cli_tool import LONG_TIMEOUTS
from link_runbook import with_bucket
from link_site import POLICY_VIOLATION, await_value
from link_tool import Link, expect_match
from registry_validation import (
    MANAGED,
    PAYLOADS,
    SCHEMA_TOPIC,
    VALUES,
    RegistrySite,
    framed,
    record,
    single_node,
)

pytestmark = [
    pytest.mark.suite("registry-validation"),
    pytest.mark.full,
    pytest.mark.needs("kafka"),
    pytest.mark.chronik_only,
]

TOPIC = "orders"
# The first id of a new registry.
VALID = framed(1)


@pytest.fixture
def source(binary: Path, tmp_path: Path) -> Iterator[RegistrySite]:
    """A node with a bucket, and a validated topic whose first record is older than its validation."""
    with single_node(binary, tmp_path / "source", with_bucket(tmp_path / "bucket")) as site:
        site.create_topic(TOPIC)
        site.accepts(TOPIC, b"unframed")
        site.configure(TOPIC, PAYLOADS)
        site.accepts(TOPIC, framed(site.register(f"{TOPIC}-value")))
        yield site


def expect_validation_and_protection(site: RegistrySite) -> None:
    assert site.values(TOPIC) == [b"unframed", VALID]
    await_value("error of Produce", lambda: site.produce(TOPIC, VALID).code, 0)
    site.rejects(TOPIC, b"unframed", "byte 117")
    site.rejects(TOPIC, VALID + b"!", "does not match")
    result = site.produce(SCHEMA_TOPIC, record(b"{}", b"{}"))
    assert result.code == POLICY_VIOLATION and "chronik schema release" in result.message


@pytest.mark.parametrize("has_registry", [True, False], ids=["port", "no-port"])
def test_mirror_copies_any_record_and_is_validated_after_its_promotion(
    binary: Path, tmp_path: Path, source: RegistrySite, has_registry: bool
) -> None:
    with single_node(binary, tmp_path / "destination", has_registry=has_registry) as site:
        link = Link(binary, source, site)
        with link.tool.directory:
            link.mirror("--topic-config", "cleanup.policy=delete")
            assert site.configs(SCHEMA_TOPIC)["cleanup.policy"] == "compact"
            link.expect_read_only(TOPIC, SCHEMA_TOPIC)
            link.promote(TOPIC)
            site.rejects(TOPIC, framed(2), "is not registered")
            link.promote(SCHEMA_TOPIC)
        expect_validation_and_protection(site)


@pytest.mark.parametrize("is_taken", [False, True], ids=["omitted", "taken"])
def test_link_without_the_schemas_warns_and_skips_validation(
    binary: Path, tmp_path: Path, source: RegistrySite, is_taken: bool
) -> None:
    """Case 8."""
    with single_node(binary, tmp_path / "destination") as site:
        if is_taken:
            site.register("local", '"int"')
        link = Link(binary, source, site)
        with link.tool.directory:
            output = link.create(*([] if is_taken else ["--exclude-topics", "_.*"]))
            expect_match("the warnings", output, SCHEMA_TOPIC, f"{TOPIC}.*schema validation is not copied")
            expect_match("the warnings", link.promote(TOPIC), "schema validation is not copied")
        assert VALUES not in site.configs(TOPIC)
        site.accepts(TOPIC, VALID)
        assert site.rest("GET", "/subjects") == ["local"] * is_taken


def test_link_copies_validation_once_it_includes_the_schemas(
    binary: Path, tmp_path: Path, source: RegistrySite
) -> None:
    """Case 8."""
    with single_node(binary, tmp_path / "destination") as site:
        link = Link(binary, source, site)
        with link.tool.directory:
            link.mirror("--topics", TOPIC)
            link.run("alter", "--topics", ".*")
            await_value("validation", lambda: site.configs(TOPIC).get(VALUES), "true")
            await_value("the warnings", lambda: [it for it in link.status()["warnings"] if "schema" in it], [])


def test_restored_cluster_keeps_validation_and_ownership(binary: Path, tmp_path: Path, source: RegistrySite) -> None:
    cluster_id = source.call("DescribeCluster", 0, {})["ClusterId"]
    source.tool.text("remote", "flush", *LONG_TIMEOUTS)
    source.node.stop()
    with single_node(binary, tmp_path / "restored", with_bucket(tmp_path / "bucket") | {"restore": cluster_id}) as site:
        assert site.configs(SCHEMA_TOPIC)[MANAGED] == "true"
        expect_validation_and_protection(site)
