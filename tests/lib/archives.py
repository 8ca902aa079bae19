"""Reads the archives of stored data."""

from __future__ import annotations

import tarfile
from pathlib import Path


def unpack(archive: Path, directory: Path) -> None:
    """Extract an archive into a directory."""
    with tarfile.open(archive) as tar:
        tar.extractall(directory, filter="data")
