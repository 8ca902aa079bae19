"""`chronik remote verify`, and the check of `chronik remote inspect`."""

from __future__ import annotations

import json
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from remote_site import ONLY_FLUSHES, Site
from remote_storage import URL, S3Prefix
from remote_topic import UNTIERED
from s3_proxy import S3Proxy
from s3_server import client_variables

from cluster import eventually

pytestmark = [
    pytest.mark.suite("remote-lifecycle", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

NewSite = Callable[..., Site]


def test_damage_is_named_with_read_only_access(new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy) -> None:
    site, url = new_site(1, prefix, ONLY_FLUSHES).start(), prefix.variables[URL]
    topic = site.new_topic(UNTIERED)
    times = []
    for _ in range(2):
        topic.write_batch()
        site.flush()
        times.append(site.inspect()["restorable_until"])
    site.erase()
    last = site.objects(topic)[-1]
    path, intact = f"{prefix.name}/{last.key}", prefix.get(last.key)
    others = {key: size for key, size in prefix.sizes().items() if key != last.key}

    def kinds(*arguments: str) -> list[str]:
        done = site.command(*arguments, url, "--format", "json")
        problems = json.loads(done.stdout)["problems"]
        assert done.returncode == (10 if problems else 0)
        for problem in problems:
            place = [problem[name] for name in ("topic", "partition", "start", "end", "key")]
            assert place == [topic.name, 0, last.base_offset, last.end_offset, last.key]
        return [problem["kind"] for problem in problems]

    with proxy.fault("deny", "PUT|POST|DELETE", prefix.name) as writes:
        done = site.command("verify", url)
        assert done.returncode == 0 and "would succeed" in done.stdout and "checked 1 of 1 partition" in done.stderr
        with proxy.fault("deny", "GET", last.key):
            assert kinds("verify", "--quick") == ["unchecked"]
        prefix.server.request("PUT", path, body=b"\x01" + intact[1:])
        assert (kinds("verify"), kinds("verify", "--quick")) == (["corrupt"], [])
        for size in (0, 100):
            prefix.server.request("PUT", path, body=intact[:size])
            assert kinds("verify", "--quick") == kinds("inspect") == ["corrupt"]
        prefix.server.request("DELETE", path)
        for command in ("verify", "inspect"):
            assert (kinds(command), kinds(command, "--time", times[0])) == (["missing"], [])
            assert f"{topic.name}-0, offsets {last.base_offset} to" in site.command(command, url).stdout
            assert site.command(command, url, "--time", "2001-01-01T00:00:00Z").returncode == 1
            assert site.command(command, "s3://missing").returncode == 3
    assert prefix.sizes() == others
    assert not writes.hits


def test_objects_that_the_cluster_deletes_meanwhile_are_not_missing(
    new_site: NewSite, prefix: S3Prefix, proxy: S3Proxy
) -> None:
    # Only the command uses the proxy.
    site = new_site(1, prefix)
    site.node(1).settings |= client_variables(prefix.server.port)
    topic = site.start().new_topic(UNTIERED)
    topic.write_batch()
    site.flush()
    (manifest,) = prefix.manifests(topic.prefix())
    with ThreadPoolExecutor() as pool, proxy.fault("hang", "GET", manifest) as fault:
        report = pool.submit(site.report, "verify", prefix.variables[URL])
        fault.await_hits()
        topic.write_batch()
        eventually("the cleanup deletes the manifest", lambda: manifest not in prefix.sizes(topic.prefix()))
    assert report.result()["later_checkpoint"] and report.result()["object_count"] == 2
