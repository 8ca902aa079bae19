"""Records the batches that real clients write, so that the load generator can replay them."""

from __future__ import annotations

import json
import random
import struct
import subprocess
import tempfile
import uuid
import zlib
from collections.abc import Callable
from dataclasses import astuple, dataclass
from pathlib import Path

import kafka_tools
import wire
from checks import expect
from daemon import Chronik
from prerequisites import CACHE, ROOT, go_suite, kafka_libs

CODECS = ["none", "gzip", "snappy", "lz4", "zstd"]
JSON_BYTES = 470
TOPIC = "recorded"
WORDS = "order parcel invoice delayed shipped returned customer warehouse payment address priority gift the for was"
# A recording is repeated if the records or a client's version may have changed.
INPUTS = [Path(__file__), ROOT / "tests/clients/go/go.mod", ROOT / "tests/clients/java/pom.xml"]


@dataclass(frozen=True)
class Recording:
    """Batches from one client. Each key occurs twice, at random positions."""

    client: str
    codec: str
    batches: int = 1000
    batch_records: int = 29
    # Values of any other size are digits.
    value_bytes: int = JSON_BYTES

    def lines(self) -> list[str]:
        """Return the records as `KEY VALUE`."""
        source = random.Random(1)
        keys = [number // 2 for number in range(self.batches * self.batch_records)]
        source.shuffle(keys)
        if self.value_bytes == JSON_BYTES:
            return [f"user-{key:08} {order(source)}" for key in keys]
        return [f"user-{key:08} {number:0{self.value_bytes}}" for number, key in enumerate(keys)]


def order(source: random.Random) -> str:
    """Return a JSON document of `JSON_BYTES`."""
    number = source.randrange
    document = {
        "id": str(uuid.UUID(int=source.getrandbits(128))),
        "type": source.choice(["order.created", "order.paid", "order.shipped", "order.cancelled"]),
        "time": f"2026-03-14T09:{number(60):02}:{number(60):02}.{number(1000):03}Z",
        "customer": {"id": number(10**7), "country": source.choice(["BR", "DE", "IN", "JP", "US"])},
        "address": f"10.{number(256)}.{number(256)}.{number(256)}",
        "items": [
            {"sku": f"SKU-{number(10**6)}", "quantity": number(1, 9), "price": number(10**5) / 100}
            for _ in range(number(2, 5))
        ],
        "note": " ".join(source.choices(WORDS.split(), k=60)),
    }
    return json.dumps(document, separators=(",", ":"))[: JSON_BYTES - 2] + '"}'


def write_with_program(recording: Recording, address: str) -> None:
    """Produce the records with the Java client, franz-go or Sarama."""
    if recording.client == "java":
        command = kafka_tools.command(kafka_libs(), str(Path(__file__).with_name("WriteBatches.java")))
    else:
        command = [str(go_suite()), "write-batches", recording.client]
    command += [address, TOPIC, recording.codec, str(recording.batch_records)]
    lines = "\n".join(recording.lines())
    done = subprocess.run(command, input=lines, text=True, capture_output=True, timeout=600, check=False)
    expect(f"exit code of {recording.client}, which printed {done.stderr[-2000:]!r}", done.returncode, 0)


def record(recording: Recording, binary: Path, write: Callable[[Recording, str], None] = write_with_program) -> bytes:
    """Produce the records to a temporary broker, and return its segment."""
    with tempfile.TemporaryDirectory(prefix="chronik-compare-") as directory:
        node = Chronik(binary, Path(directory, "data"))
        node.settings = {"CHRONIK_HTTP_PORT": "0"}
        try:
            node.start()
            with wire.Connection(node.bootstrap) as connection:
                wire.new_topic(connection, TOPIC)
            write(recording, node.bootstrap)
            segment = next(node.data_dir.glob(f"{TOPIC}-0/*.log")).read_bytes()
        finally:
            node.kill()
    position, found = 0, []
    while position < len(segment):
        length, attributes, count = struct.unpack_from(">8xi9xh34xi", segment, position)
        found.append((CODECS[attributes & 7], count))
        position += 12 + length
    expect(f"codecs and record counts of {recording}", set(found), {(recording.codec, recording.batch_records)})
    expect(f"batches of {recording}", len(found), recording.batches)
    return segment


def recorded(recording: Recording, binary: Path) -> Path:
    """Return the file of a recording, which is kept for later runs."""
    version = zlib.crc32(b"".join(path.read_bytes() for path in INPUTS))
    path = CACHE / "recordings" / "-".join(map(str, [*astuple(recording), version]))
    if not path.exists():
        path.parent.mkdir(exist_ok=True)
        path.with_suffix(".new").write_bytes(record(recording, binary))
        path.with_suffix(".new").rename(path)
    return path
