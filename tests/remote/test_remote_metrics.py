"""The metrics of remote storage follow uploads, reads and an outage."""

from __future__ import annotations

import pytest
from brokers import await_value
from remote_site import Site
from remote_topic import MIB, UNTIERED
from s3_proxy import S3Proxy

from cluster import eventually

pytestmark = [
    pytest.mark.suite("remote-cluster", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

LAG_BYTES, LAG_SECONDS = "chronik_remote_upload_lag_bytes", "chronik_remote_upload_lag_seconds"
CHECKPOINT_AGE = "chronik_remote_checkpoint_age_seconds"
ERRORS, REQUESTS = "chronik_remote_errors_total", "chronik_remote_requests_total"
UPLOADED, DOWNLOADED = "chronik_remote_uploaded_bytes_total", "chronik_remote_downloaded_bytes_total"


def test_counters_follow_uploads_and_reads(site: Site) -> None:
    before = {name: site.metric(name, 1) for name in (UPLOADED, DOWNLOADED, REQUESTS)}
    topic = site.new_topic()
    topic.write(4)
    topic.await_evicted()
    topic.verify()
    grown = {name: site.metric(name, 1) - value for name, value in before.items()}
    # Three segments of 0.9 MiB are remote.
    assert grown[UPLOADED] > 2.5 * MIB
    assert grown[DOWNLOADED] > 2.5 * MIB
    assert grown[REQUESTS] >= 4
    assert site.metric("chronik_remote_cache_bytes", 1) > 0


def test_outage_shows_as_lag_checkpoint_age_and_errors_until_it_ends(site: Site, proxy: S3Proxy) -> None:
    topic = site.new_topic()
    errors = site.metric(ERRORS, 1)
    with proxy.fault("fail", "PUT", ""):
        topic.write(3)
        eventually("the lag has the records", lambda: site.metric(LAG_BYTES, 1) > 2.5 * MIB)
        eventually("the lag ages", lambda: site.metric(LAG_SECONDS, 1) >= 2)
        eventually("the checkpoint ages", lambda: site.metric(CHECKPOINT_AGE, 1) >= 2)
        eventually("errors are counted", lambda: site.metric(ERRORS, 1) > errors)
    eventually("the lag ends", lambda: site.metric(LAG_BYTES) == site.metric(LAG_SECONDS) == 0)
    eventually("a checkpoint is new", lambda: site.metric(CHECKPOINT_AGE, 1) < 2)


def test_bytes_are_reported_for_each_tier(site: Site) -> None:
    tiered, backed_up = site.new_topic(), site.new_topic(UNTIERED)
    for topic in (tiered, backed_up):
        topic.write(3)
    tiered.await_evicted()

    def segments() -> list[int]:
        wanted = [(tiered, "local"), (tiered, "remote"), (backed_up, "local"), (backed_up, "backup")]
        names = [f'chronik_remote_topic_tier_bytes{{topic="{topic.name}",tier="{tier}"}}' for topic, tier in wanted]
        return [round(site.metric(name, 1) / (7 / 8 * MIB)) for name in names]

    await_value("the sizes in segments", segments, [1, 3, 3, 3])
    assert site.metric('chronik_remote_tier_bytes{tier="remote"}', 1) > 2.5 * MIB
