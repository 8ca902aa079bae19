"""Cuts the power of nodes: their processes die, their disks lose unsynced data, and they get new boot ids."""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
import subprocess
import uuid
from collections.abc import Iterator
from pathlib import Path

import pytest
from namespaces import unshare

from cluster import Cluster, Node, eventually
from prerequisites import program

EXT4_IOC_SHUTDOWN, EXT4_GOING_FLAGS_NOLOGFLUSH = 0x8004587D, 2
IMAGE_SIZE = "512M"


def _run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return done.stdout


class SimulatedDisk:
    """An ordinary directory. A cut shortens the segments of one topic to their sizes at the last `write_back`."""

    def __init__(self, directory: Path, unsynced_topic: str | None) -> None:
        self._directory, self._topic = directory, unsynced_topic
        self._sizes: dict[Path, int] = {}

    def _segments(self) -> list[Path]:
        return list(self._directory.glob(f"{self._topic}-*/*.log")) if self._topic else []

    def write_back(self) -> None:
        self._sizes = {path: path.stat().st_size for path in self._segments()}

    def cut(self) -> None:
        for path in self._segments():
            os.truncate(path, self._sizes.get(path, 0))


class LoopDisk:
    """ext4 on a loop device, with an image file beside the directory. A cut loses all that is not on the device."""

    def __init__(self, directory: Path) -> None:
        self._directory, self._image = directory, directory.resolve().with_suffix(".img")

    def __enter__(self) -> LoopDisk:
        _run(program("mkfs.ext4", "e2fsprogs"), "-q", "-b", "4096", self._image, IMAGE_SIZE)
        try:
            self._mount()
        except OSError as error:
            pytest.skip(f"needs root and a free loop device: {error}")
        return self

    def __exit__(self, *_: object) -> None:
        if self._directory.is_mount():
            self._unmount()

    def _mount(self) -> None:
        self._directory.mkdir()
        # The kernel detaches this loop device after its last unmount.
        _run("mount", "-t", "ext4", "-o", "loop", self._image, self._directory)

    def _unmount(self) -> None:
        _run("umount", "--lazy", self._directory)
        # This removes the copies of the mount in the other nodes' namespaces.
        self._directory.rmdir()
        losetup = program("losetup", "mount")
        eventually(f"{self._image} is detached", lambda: not _run(losetup, "--associated", self._image))

    def write_back(self) -> None:
        _run("sync", "--file-system", self._directory)

    def cut(self) -> None:
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # Without the mount, the call would shut down a file system of the machine.
            device = os.fstat(descriptor).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file")
            if not backing.exists() or not self._image.samefile(backing.read_text().rstrip("\n")):
                raise OSError(f"cannot shut down {self._directory}: it is not a mount of {self._image}")
            fcntl.ioctl(descriptor, EXT4_IOC_SHUTDOWN, struct.pack("I", EXT4_GOING_FLAGS_NOLOGFLUSH))
        finally:
            os.close(descriptor)
        self._unmount()
        self._mount()


class Power:
    """The power supply of a cluster's nodes."""

    def __init__(self, disks: dict[Node, SimulatedDisk | LoopDisk]) -> None:
        self._disks = disks
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        for node in disks:
            node.wrapper = [*unshare(), "sh", "-c", script, str(self._write_boot_id(node))]

    @staticmethod
    def _write_boot_id(node: Node) -> Path:
        path = node.directory / f"boot-id-{node.node_id}"
        path.write_text(f"{uuid.uuid4()}\n")
        return path

    def write_back(self, *nodes: Node) -> None:
        """Make the nodes' writes so far durable, as the kernel may do at any time."""
        for node in nodes:
            self._disks[node].write_back()

    def cut(self, *nodes: Node) -> None:
        """Cut the power of these nodes at once. They can be started again afterwards."""
        kill_together(*nodes)
        for node in nodes:
            self._disks[node].cut()
            self._write_boot_id(node)


def boot(cluster: Cluster, *nodes: Node) -> None:
    """Start these nodes, and wait until they are registered and the stopped ones are fenced."""
    for node in nodes:
        node.spawn()
    for node in nodes:
        node.wait_until_ready()
    cluster.wait_until_ready()


def kill_together(*nodes: Node) -> None:
    """Kill running nodes so that none reacts to the closed connections of another."""
    for node in nodes:
        node.pause()
    for node in nodes:
        node.kill()


@contextlib.contextmanager
def powered(cluster: Cluster, is_real: bool, unsynced_topic: str | None = None) -> Iterator[Power]:
    """Start a cluster on loop devices, or on simulated disks that lose only records of `unsynced_topic`."""
    with contextlib.ExitStack() as stack:
        disks: dict[Node, SimulatedDisk | LoopDisk] = {}
        for node in cluster.nodes:
            directory = node.data_dir
            disks[node] = (
                stack.enter_context(LoopDisk(directory)) if is_real else SimulatedDisk(directory, unsynced_topic)
            )
            stack.callback(node.kill)
        power = Power(disks)
        cluster.start()
        yield power
