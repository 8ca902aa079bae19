"""A provider's settings and restrictions on a real node. The tests of `chronik-object-store` have all cases."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

import pytest
from remote_site import Site
from remote_storage import S3Prefix
from s3_proxy import S3Proxy
from s3_server import ACCESS_KEY, SECRET_KEY

pytestmark = [
    pytest.mark.suite("remote-lifecycle", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]


def test_node_with_a_profile_tiers_to_a_bucket_that_demands_checksums(
    new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy, tmp_path: Path
) -> None:
    path, site = tmp_path / "credentials", new_site(1, prefix)
    text = f"[backup]\naws_access_key_id = {ACCESS_KEY}\naws_secret_access_key = {SECRET_KEY}\n"
    path.write_text(text, encoding="utf-8-sig", newline="\r\n")
    settings = site.node(1).settings
    del settings["AWS_ACCESS_KEY_ID"], settings["AWS_SECRET_ACCESS_KEY"]
    settings |= {"AWS_EC2_METADATA_DISABLED": "true", "AWS_METADATA_ENDPOINT": settings["AWS_ENDPOINT_URL"]}
    settings |= {"HOME": str(tmp_path), "AWS_SHARED_CREDENTIALS_FILE": str(path), "AWS_PROFILE": "other"}
    assert "'other' (AWS_PROFILE) does not exist" in site.refusal()
    settings |= {"AWS_PROFILE": "backup", "AWS_STORAGE_CLASS": "GLACIER"}
    with proxy.fault("lock", "PUT", prefix.name):
        topic = site.start().new_topic()
        topic.write(2)
        topic.await_evicted()
    topic.verify()
    assert "does not read AWS_STORAGE_CLASS" in site.node(1).log()


def test_kms_key_that_the_server_cannot_use_stops_the_first_start(new_site: NewSite, prefix: S3Prefix) -> None:
    site = new_site(1, prefix)
    site.node(1).settings["AWS_SSE_KMS_KEY_ID"] = "backup-key"
    assert "AWS_SSE_KMS_KEY_ID" in site.refusal()
    assert not prefix.sizes()
