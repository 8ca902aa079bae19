"""The location that a cluster uploads to, on an S3 server or in a directory, and what it contains."""

from __future__ import annotations

import contextlib
import os
import uuid
from dataclasses import dataclass
from pathlib import Path

from s3_server import BUCKET, S3Server, client_variables

import wire
from cluster import eventually

URL = "CHRONIK_REMOTE_STORAGE_URL"
# A magic number, a version and a checksum precede the Protocol Buffers message.
ENVELOPE_BYTES = 12


@dataclass(frozen=True)
class DataObject:
    """An entry of a manifest."""

    key: str
    base_offset: int
    end_offset: int


def protobuf_fields(data: bytes) -> list[tuple[int, int | bytes]]:
    """Return the tags and values of a message whose fields are varints or have a length."""
    reader = wire.Reader(data)

    def varint() -> int:
        value = shift = 0
        while (byte := reader.take(1)[0]) >= 0x80:
            value, shift = value | (byte & 0x7F) << shift, shift + 7
        return value | byte << shift

    fields: list[tuple[int, int | bytes]] = []
    while reader.at < len(data):
        tag, kind = divmod(varint(), 8)
        fields.append((tag, varint() if kind == 0 else reader.take(varint())))
    return fields


class Storage:
    """A location. Keys are relative to it."""

    # The environment of a node or command that uses it.
    variables: dict[str, str]

    def sizes(self, prefix: str = "") -> dict[str, int]:
        """Return the size of each object below a prefix that ends with a slash."""
        raise NotImplementedError

    def get(self, key: str) -> bytes:
        """Return an object."""
        raise NotImplementedError

    def checkpoints(self) -> set[str]:
        """Return the keys of the checkpoints."""
        return set(self.sizes("checkpoints/"))

    def await_checkpoints(self, count: int = 2) -> None:
        """Wait for new checkpoints. The second one has every change so far. Tests also use this to let tasks run."""
        seen = self.checkpoints()
        wanted = len(seen) + count

        def has_enough() -> bool:
            seen.update(self.checkpoints())
            return len(seen) >= wanted

        eventually(f"{count} more checkpoints are written", has_enough)

    def manifests(self, prefix: str) -> list[str]:
        """Return the keys of a partition's manifests, the newest last."""
        keys = [key for key in self.sizes(prefix) if key.endswith(".manifest")]
        return sorted(keys, key=lambda key: [int(part) for part in key.removeprefix(prefix).split("-")[:2]])

    def data_objects(self, prefix: str) -> list[DataObject]:
        """Return the entries of a partition's newest manifest, which must have no pages."""
        objects = []
        for key in self.manifests(prefix)[-1:]:
            for tag, entry in protobuf_fields(self.get(key)[ENVELOPE_BYTES:]):
                if tag == 2 and isinstance(entry, bytes):
                    (_, name), (_, span), *_ = protobuf_fields(entry)
                    assert isinstance(name, bytes) and isinstance(span, bytes)
                    offsets = {number: value for number, value in protobuf_fields(span) if isinstance(value, int)}
                    objects.append(DataObject(prefix + name.decode(), offsets.get(1, 0), offsets[2]))
        return objects


class S3Prefix(Storage):
    """A new prefix in a server's bucket. Nodes reach it through a port: that of a proxy, or the server's own."""

    def __init__(self, server: S3Server, port: int) -> None:
        self.server, self.name = server, f"site-{uuid.uuid4().hex[:10]}"
        self.variables = client_variables(port) | {URL: f"s3://{BUCKET}/{self.name}"}

    def sizes(self, prefix: str = "") -> dict[str, int]:
        root = f"{self.name}/"
        return {key.removeprefix(root): size for key, size in self.server.sizes(root + prefix).items()}

    def get(self, key: str) -> bytes:
        return self.server.request("GET", f"{self.name}/{key}")


class Directory(Storage):
    """A local directory."""

    def __init__(self, path: Path) -> None:
        path.mkdir(exist_ok=True)
        self.path = path
        self.variables = {URL: f"file://{path}"}

    def sizes(self, prefix: str = "") -> dict[str, int]:
        sizes = {}
        for parent, _, names in os.walk(self.path / prefix):
            # A file that is being written has `#` in its name, and any file may be deleted meanwhile.
            for path in (Path(parent, name) for name in names if "#" not in name):
                with contextlib.suppress(FileNotFoundError):
                    sizes[str(path.relative_to(self.path))] = path.stat().st_size
        return sizes

    def get(self, key: str) -> bytes:
        return (self.path / key).read_bytes()
