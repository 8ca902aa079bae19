"""A file system with the latency, the limits and the stalls of a cloud disk.

    with CloudDisk(directory / "disk") as disk:       # ext4; 2 ms per IO, 3,000 IOPS and 125 MB/s
        ...                                           # start a node on `disk.directory`, and write
        disk.make_cold("orders-*/*")                  # write back, and evict these files from the page cache
        disk.set_speed(Speed(latency_ms=10))
        before = disk.counts()
        ...                                           # read
        reads = disk.counts().reads - before.reads
        disk.stall(6)                                 # returns at once; `stall(0)` ends it early
        ...                                           # stop the node before the block ends

It is on a loop device with direct IO, whose file the FUSE program in cloud-disk/ serves from memory.
A test needs the markers `root` and `needs("cloud-disk")`, but not `privileged`. For XFS it also needs `xfsprogs`.
"""

from __future__ import annotations

import contextlib
import json
import math
import os
import subprocess
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from prerequisites import CACHE, MissingPrerequisite, installed, program

SECTOR_BYTES = 512
# A process that waits for the disk cannot be killed, so every stall ends by itself.
STALL_MAX_S = 60
# The Debian package, the options of mkfs and those of mount. Nothing is initialized in the background.
FILE_SYSTEMS = {
    "ext4": ("e2fsprogs", ["-b4096", "-Enodiscard,lazy_itable_init=1,lazy_journal_init=1"], "noatime,noinit_itable"),
    "xfs": ("xfsprogs", ["-K"], "noatime"),
}


class Speed(NamedTuple):
    """The time of each IO, and the limits of all IOs together."""

    latency_ms: float = 2
    iops: float = 3000
    mb_s: float = 125


STANDARD, UNLIMITED = Speed(), Speed(0, math.inf, math.inf)


class Counts(NamedTuple):
    """The completed IOs of a device. Only differences are meaningful."""

    reads: int
    read_bytes: int
    writes: int
    written_bytes: int


def unavailable() -> str | None:
    """Return the reason why this process cannot create a cloud disk, if any."""
    if os.geteuid():
        return "a cloud disk needs root"
    for device in ("/dev/fuse", "/dev/loop-control"):
        try:
            os.close(os.open(device, os.O_RDWR))
        except OSError as error:
            return f"a cloud disk needs {device}: {error.strerror}"
    return None


def _run(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise OSError(f"{' '.join(map(str, command))}: {done.stderr.strip()}")
    return done.stdout.strip()


class CloudDisk:
    """Mounts an empty file system on `directory`, which it creates if necessary. Written blocks occupy memory."""

    def __init__(
        self, directory: Path, speed: Speed = STANDARD, file_system: str = "ext4", size_bytes: int = 4 << 30
    ) -> None:
        self.directory, self.speed, self.file_system, self.size_bytes = directory, speed, file_system, size_bytes

    def __enter__(self) -> CloudDisk:
        if reason := unavailable():
            raise MissingPrerequisite(reason)
        if self.directory.is_mount():
            raise ValueError(f"cannot create a cloud disk on {self.directory}: it is already a mount point")
        self.directory.mkdir(parents=True, exist_ok=True)
        package, options, _ = FILE_SYSTEMS[self.file_system]
        self._cleanup = contextlib.ExitStack()
        with self._cleanup:
            self._attach()
            self._tune({"queue/max_sectors_kb": 256, "queue/nr_requests": 64, "queue/read_ahead_kb": 128})
            _run(program(f"mkfs.{self.file_system}", package), "-q", *options, self.device)
            self._mount()
            # Kafka rejects a log directory that contains it.
            with contextlib.suppress(FileNotFoundError):
                (self.directory / "lost+found").rmdir()
            self.set_speed(self.speed)
            self._cleanup = self._cleanup.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def _attach(self) -> None:
        """Start the server, and create a loop device that disappears with its last user."""
        losetup = program("losetup", "mount")
        file = self._cleanup.enter_context(tempfile.NamedTemporaryFile(prefix="cloud-disk-")).name  # noqa: SIM115
        command = [str(installed(CACHE / "cloud-disk", "cloud-disk")), file, str(self.size_bytes), str(self.directory)]
        # In its own session, the server survives a signal to the test's process group, and can unmount.
        self._server = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True)
        self._cleanup.callback(self._stop, file)
        self._configure()
        self.device = Path(_run(losetup, "--find", "--show", "--direct-io=on", file))
        try:
            self._cleanup.callback(os.close, os.open(self.device, os.O_RDONLY))
        finally:
            _run(losetup, "--detach", self.device)
        self._sysfs = Path("/sys/block", self.device.name)

    def _stop(self, file: str) -> None:
        # The server keeps running while a process has a file open on the disk.
        with contextlib.suppress(subprocess.TimeoutExpired):
            self._server.communicate(timeout=5)
        self._server.kill()
        self._server.wait()
        # These are still mounted if the server has crashed.
        subprocess.run(["umount", "--lazy", self.directory, file], capture_output=True, check=False)

    def _configure(self, **settings: float) -> None:
        assert self._server.stdin and self._server.stdout
        os.write(self._server.stdin.fileno(), json.dumps(settings).encode() + b"\n")
        if not self._server.stdout.readline():
            raise OSError(f"the server of the cloud disk {self.directory} has exited")

    def _tune(self, attributes: dict[str, int]) -> None:
        """Set attributes of the device. They are restored, because its next user would inherit them."""
        for name, value in attributes.items():
            path = self._sysfs / name
            self._cleanup.callback(path.write_text, path.read_text())
            path.write_text(str(value))
        # Restoring waits for the IOs in flight.
        self._cleanup.callback(self.stall, 0)

    def _mount(self) -> None:
        _run("mount", "-t", self.file_system, "-o", FILE_SYSTEMS[self.file_system][2], self.device, self.directory)

    def set_speed(self, speed: Speed) -> None:
        """Change the speed of the following IOs."""
        self.speed = speed
        self._configure(Latency=speed.latency_ms / 1e3, PerIO=1 / speed.iops, PerByte=1e-6 / speed.mb_s)

    def stall(self, seconds: float) -> None:
        """Hold all new IOs until `seconds` from now. This returns at once, and replaces an earlier stall."""
        if not 0 <= seconds <= STALL_MAX_S:
            raise ValueError(f"cannot stall for {seconds} s: the maximum is {STALL_MAX_S} s")
        self._configure(StalledUntil=time.monotonic() + seconds)

    def limit_dirty_bytes(self, byte_count: int | None) -> None:
        """Make the kernel pause writers that are this far ahead of the disk, or remove the limit. Needs Linux 6.2."""
        # The kernel stores the limit as this ratio, so that is the value to restore.
        self._tune({"bdi/strict_limit": int(byte_count is not None), "bdi/max_ratio": 100})
        if byte_count is not None:
            (self._sysfs / "bdi/max_bytes").write_text(str(byte_count))

    def counts(self) -> Counts:
        """Return the IOs so far."""
        fields = [int(it) for it in (self._sysfs / "stat").read_text().split()]
        return Counts(fields[0], fields[2] * SECTOR_BYTES, fields[4], fields[6] * SECTOR_BYTES)

    def write_back(self) -> None:
        """Write this file system's dirty pages at unlimited speed."""
        speed = self.speed
        self.set_speed(UNLIMITED)
        _run("sync", "--file-system", self.directory)
        self.set_speed(speed)

    def make_cold(self, pattern: str = "**/*") -> None:
        """Evict the files that match from the page cache. Pages that a process has mapped stay."""
        self.write_back()
        for path in self.directory.glob(pattern):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError), path.open("rb") as file:
                os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def remount(self) -> None:
        """Evict everything, including directories and inodes. No file may be open."""
        # Unmounting evicts nothing if another mount namespace has a copy of the mount.
        self.make_cold()
        _run("umount", self.directory)
        _run(program("blockdev", "util-linux"), "--flushbufs", self.device)
        self._mount()
