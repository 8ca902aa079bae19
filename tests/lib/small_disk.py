"""A data directory on a file system of its own, which a test can fill."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from report import Skip

# What a node may keep in memory in a long run.
DISK_BYTES = 8 << 30
# What is left free of a full disk: not even a page, since sizes are rounded up.
PAGE_BYTES = 4096


def _mount(*arguments: str) -> None:
    done = subprocess.run(["mount", *arguments], capture_output=True, text=True, check=False, timeout=60)
    if done.returncode:
        raise OSError(f"mount {' '.join(arguments)}: {done.stderr.strip()}")


class SmallDisk:
    """A tmpfs in place of a node's data directory. It is filled by removing its free space.

    Enter it before the node starts. The case is skipped if this process may not mount file systems.
    """

    def __init__(self, directory: Path, size_bytes: int = DISK_BYTES) -> None:
        self.directory, self.size_bytes = directory, size_bytes

    def __enter__(self) -> SmallDisk:
        self.directory.mkdir()
        try:
            _mount("-t", "tmpfs", "-o", f"size={self.size_bytes}", "tmpfs", str(self.directory))
        except (OSError, subprocess.TimeoutExpired) as error:
            self.directory.rmdir()
            raise Skip(f"cannot mount a tmpfs: {error}") from error
        return self

    def __exit__(self, kind: object, *_: object) -> None:
        # The data of a failed case is kept with its cluster.
        if kind is None or not os.environ.get("KEEP_CLUSTERS"):
            subprocess.run(["umount", "--lazy", str(self.directory)], capture_output=True, check=False, timeout=60)

    def resize(self, size_bytes: int) -> None:
        """Change the size, at once."""
        _mount("-o", f"remount,size={size_bytes}", str(self.directory))

    def fill(self) -> None:
        """Leave no free space."""
        # Files may grow between the check and the change, which then is refused.
        for _ in range(50):
            seen = os.statvfs(self.directory)
            used_bytes = (seen.f_blocks - seen.f_bfree) * seen.f_frsize
            try:
                self.resize(used_bytes + PAGE_BYTES)
                return
            except OSError:
                continue
        raise AssertionError("the disk does not become full")

    def empty(self) -> None:
        """Restore the original size."""
        self.resize(self.size_bytes)
