"""The conditions with one node on a cloud disk."""

from __future__ import annotations

import contextlib
import tempfile
import time
import uuid
from collections.abc import Iterator
from functools import partial
from pathlib import Path

from cloud_disk import STANDARD, UNLIMITED, CloudDisk, Speed
from compare_node import new_node
from compare_site import Site, in_rounds, once
from compare_tools import MB, Options, Runner, Sample, Samples, System, Turn, repeating
from namespaces import unshare

import wire
from checks import expect

PARTITIONS = 200
PING_PAUSE_S = 0.005
# Partitions leave the page cache only after they have been quiet for a while.
QUIET_S = 10
OLD_TOPIC, OLD_PARTITIONS, OLD_AGE_S = "old", 20, 90


@contextlib.contextmanager
def pinging(site: Site, sample: Sample) -> Iterator[None]:
    """Add the time of the longest ApiVersions request to a sample."""
    with site.connect() as connection:
        ping = partial(connection.request, wire.API_VERSIONS, 0, b"")
        ping()
        with repeating([ping], PING_PAUSE_S) as seconds:
            # The load begins between two pings.
            time.sleep(PING_PAUSE_S / 2)
            yield
    sample["ping_ms"] = max(seconds) * 1000


@contextlib.contextmanager
def tailing(site: Site, topic: str, sample: Sample) -> Iterator[None]:
    """Add the end-to-end latency of a producer and a consumer to a sample."""
    with site.system.latency_during(topic, "-size 100 -rate 200 -seconds 240", {}) as tail:
        yield
    sample["tail_p99_ms"] = tail["p99_ms"]


@contextlib.contextmanager
def timed(site: Site, sample: Sample) -> Iterator[None]:
    """Add the duration and the disk's reads to a sample."""
    before, began = site.disks[0].counts(), time.monotonic()
    yield
    sample["seconds"], after = time.monotonic() - began, site.disks[0].counts()
    sample |= {"reads": after.reads - before.reads, "read_mb": (after.read_bytes - before.read_bytes) / MB}


def cold_backlog(partitions: int, batch_kb: int, batches: int, speed: Speed, site: Site) -> Iterator[Turn]:
    """Read a topic that has left the page cache, while other clients tail another."""
    partitions = site.options.scaled(partitions)
    with site.topic([[1]] * partitions) as topic, site.topic([[1]]) as other:
        ends = site.write(topic, partitions, batch_kb, site.options.scaled(batches))

        def turn() -> Sample:
            sample = Sample()
            site.disks[0].make_cold(f"{topic}-*/*")
            with site.slowed(speed), tailing(site, other, sample), timed(site, sample):
                read = site.read(topic, ends)
            return sample | read | {"mb_s": read["records"] * 1000 / MB / read["seconds"]}

        yield turn


def cold_append(site: Site) -> Iterator[Turn]:
    """Write to many partitions in one request. Each append must first read the last page of its log."""
    partitions, quiet_at = site.options.scaled(PARTITIONS), 0.0
    with site.topic([[1]] * partitions) as first, site.topic([[1]] * partitions) as second, site.topic([[1]]) as other:

        def turn() -> Sample:
            nonlocal quiet_at
            sample = Sample()
            time.sleep(max(0, quiet_at - time.monotonic()))
            for topic in (first, second):
                site.disks[0].make_cold(f"{topic}-*/*")
            # Tailing clients keep more threads awake, which could hide a delay from the pings.
            with site.slowed(), pinging(site, sample), timed(site, sample):
                site.write(first, partitions, 1)
            with site.slowed(), tailing(site, other, sample):
                site.write(second, partitions, 1)
            quiet_at = time.monotonic() + QUIET_S * site.options.scale
            return sample

        yield turn


def slow_writes(site: Site) -> Iterator[Turn]:
    """Produce faster than the disk writes, so that the kernel pauses the appends."""
    flags = f"-clients 4 -window 1000 -records {site.options.scaled(80_000)}"

    def turn() -> Sample:
        sample = Sample()
        site.disks[0].write_back()
        with site.slowed(Speed(mb_s=15)), pinging(site, sample):
            sample |= site.system.load("produce", topic, flags)
        site.disks[0].write_back()
        return sample

    with site.topic([[1]] * 6) as topic:
        site.disks[0].limit_dirty_bytes(32 << 20)
        yield turn
        site.disks[0].limit_dirty_bytes(None)


def crash(site: Site) -> Sample:
    """Kill the node, and start it with an empty page cache and a new boot id. It is stopped afterwards."""
    node, sample = site.system.nodes[0], Sample()
    ends = site.write(OLD_TOPIC, OLD_PARTITIONS, 100, site.options.scaled(5))
    with site.slowed():
        node.kill()
        site.disks[0].remount()
        boot_id = node.log_path.with_name("boot_id")
        boot_id.write_text(f"{uuid.uuid4()}\n")
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        node.wrapper = [*unshare(), "sh", "-c", script, str(boot_id)]
        with timed(site, sample):
            node.start()
            expect("end offsets after the crash", site.await_leader(OLD_TOPIC, list(ends)), ends)
    # Its mount namespace would keep the other system's disk mounted, and so cached.
    node.kill()
    return sample


CASES = {
    "cold-backlog": in_rounds(partial(cold_backlog, 1, 100, 1000, Speed(latency_ms=10))),
    "cold-backlog-200": in_rounds(partial(cold_backlog, PARTITIONS, 14, 10, STANDARD)),
    "cold-append": in_rounds(cold_append),
    "slow-writes": in_rounds(slow_writes),
    "crash": once(crash),
}


@contextlib.contextmanager
def started(options: Options, programs: dict[str, Path], cases: list[str]) -> Iterator[Runner]:
    """Run each broker on its own disk. The data for `crash` ages during the other cases."""
    with contextlib.ExitStack() as stack:
        directory, sites = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chronik-compare-"))), []
        for name, program in programs.items():
            disk = stack.enter_context(CloudDisk(directory / name, UNLIMITED))
            node = new_node(name, program, disk.directory, options)
            node.configs["num.network.threads"] = "8"
            stack.callback(node.kill)
            node.start()
            sites.append(site := Site(System(name, [node], options.go_suite), options, [disk]))
            if "crash" in cases:
                site.create(OLD_TOPIC, [[1]] * OLD_PARTITIONS)
                site.write(OLD_TOPIC, OLD_PARTITIONS, 100, options.scaled(150))
                disk.write_back()
            aged_at = time.monotonic() + OLD_AGE_S * options.scale
            site.warm_up()

        def run(case: str) -> Samples:
            if case == "crash":
                time.sleep(max(0, aged_at - time.monotonic()))
            return CASES[case](sites)

        yield run
