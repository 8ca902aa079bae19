"""Tiering and a restore with Azure's protocol, on Azurite."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from azure_container import KEY, AzureContainer, azurite
from remote_site import Site
from remote_storage import URL
from remote_topic import UNTIERED, RemoteTopic
from s3_server import forget_cloud_variables

pytestmark = [
    pytest.mark.suite("remote-azure"),
    pytest.mark.long,
    pytest.mark.needs("kafka", "azurite"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]


@pytest.fixture(scope="module")
def container(remote_logs: Path) -> Iterator[AzureContainer]:
    """An empty container."""
    forget_cloud_variables()
    with azurite(remote_logs / "azurite.log") as started:
        yield started


def test_missing_container_is_named_without_the_key(new_site: NewSite, container: AzureContainer) -> None:
    site = new_site(1, container)
    site.node(1).settings[URL] = "az://missing"
    assert "'missing' does not exist" in site.refusal()
    assert KEY not in site.node(1).log()


def test_topics_are_tiered_cleaned_up_verified_and_restored(new_site: NewSite, container: AzureContainer) -> None:
    site = new_site(1, container).start()
    tiered, plain = site.new_topic(), site.new_topic(UNTIERED)
    tiered.write(3)
    plain.write(1)
    tiered.await_evicted()
    tiered.verify()
    site.flush()
    site.await_no_garbage(tiered)
    site.erase()

    verify = ("verify", container.variables[URL])
    key = site.objects(tiered)[0].key
    container.set_tier(key, "Archive")
    done = site.command(*verify, "--quick")
    assert done.returncode == 10 and key in done.stdout and "is archived" in done.stdout, done
    container.set_tier(key, "Hot")

    restored = new_site(1, container, {"restore": site.report(*verify)["cluster_id"]}).start()
    for old in (tiered, plain):
        topic = RemoteTopic(restored, old.name)
        topic.acknowledged = old.acknowledged
        topic.verify()
