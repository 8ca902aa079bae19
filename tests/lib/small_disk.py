"""A data directory on its own file system, which a test can fill."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
from pathlib import Path

from namespaces import require_privileges

from prerequisites import MissingPrerequisite

# Enough for the data of one node in a long run.
DISK_BYTES = 8 << 30
# The margin above the used space of a full disk. Sizes are rounded up, so less than a page stays free.
PAGE_BYTES = 4096


def _mount(*arguments: str) -> None:
    result = subprocess.run(["mount", *arguments], capture_output=True, text=True, check=False, timeout=60)
    if result.returncode:
        raise OSError(f"mount {' '.join(arguments)}: {result.stderr.strip()}")


class SmallDisk:
    """A tmpfs in place of a node's data directory. It is filled by removing its free space.

    Enter it before the node starts. The test needs the marker `privileged`.
    """

    def __init__(self, directory: Path, size_bytes: int = DISK_BYTES) -> None:
        self.directory, self.size_bytes = directory, size_bytes

    def __enter__(self) -> SmallDisk:
        require_privileges("mount a tmpfs")
        self.directory.mkdir(parents=True)
        try:
            _mount("-t", "tmpfs", "-o", f"size={self.size_bytes}", "tmpfs", str(self.directory))
        except (OSError, subprocess.TimeoutExpired) as error:
            self.directory.rmdir()
            raise MissingPrerequisite(f"cannot mount a tmpfs: {error}") from error
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        # The tmpfs disappears with its mount namespace, so a failed test's cluster keeps a copy of the data.
        copy = self.directory.with_name(f"{self.directory.name}.copy")
        if kind is not None and os.environ.get("KEEP_CLUSTERS"):
            # A running node may delete files meanwhile.
            with contextlib.suppress(OSError):
                shutil.copytree(self.directory, copy)
        subprocess.run(["umount", "--lazy", str(self.directory)], capture_output=True, check=False, timeout=60)
        with contextlib.suppress(OSError):
            copy.replace(self.directory)

    def resize(self, size_bytes: int) -> None:
        """Change the size immediately."""
        # By default, mount repeats the current options, whose uid is not valid in a user namespace.
        _mount("--options-mode=ignore", "-o", f"remount,size={size_bytes}", str(self.directory))

    def fill(self) -> None:
        """Leave no free space."""
        # The resize fails if files grow after the check, so retry.
        for _ in range(50):
            usage = os.statvfs(self.directory)
            used_bytes = (usage.f_blocks - usage.f_bfree) * usage.f_frsize
            try:
                self.resize(used_bytes + PAGE_BYTES)
                return
            except OSError:
                continue
        raise AssertionError("could not fill the disk")

    def empty(self) -> None:
        """Restore the original size."""
        self.resize(self.size_bytes)
