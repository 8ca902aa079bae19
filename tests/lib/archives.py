"""Reads the archives of stored data."""

from __future__ import annotations

import tarfile
from pathlib import Path


def unpack(archive: Path, directory: Path) -> None:
    """Extract an archive into a directory."""
    with tarfile.open(archive) as tar:
        # Debian 12 has Python 3.11.2, which lacks extraction filters.
        tar.extraction_filter = getattr(tarfile, "data_filter", None)
        tar.extractall(directory)
