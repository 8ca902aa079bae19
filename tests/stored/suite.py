"""What released builds have stored is there, unchanged, for the build of today.

suite.py --binary target/release/chronik-server [--only PART-OF-A-NAME]

Each directory `format-N` has data that a released chronik-server wrote, and a table of all that it held, both made by
`generate.py`. Today's binary is started on a copy of the data, on other ports. It has to show the same table, take more
of everything, and show that too when it has started again.
"""

from __future__ import annotations

import argparse
import sys
import tarfile
import tempfile
from functools import partial
from pathlib import Path

import features
from client import Client, Producer, Record, encode
from contents import Contents, check_same, read, read_file
from kafka import OffsetAndMetadata, TopicPartition
from kafka.admin import KafkaAdminClient, NewTopic

import report
from cluster import Cluster, catch_up, eventually
from daemon import Chronik
from report import expect

HERE = Path(__file__).resolve().parent
SETTINGS = {
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    # The data grows old in the repository, and is to be there all the same.
    "CHRONIK_LOG_RETENTION_MS": "-1",
    "CHRONIK_OFFSETS_RETENTION_MINUTES": "2147483647",
}
# Later than every timestamp that is stored, and than any clock that reads this.
NEW_MS = 4_133_980_800_000
OPTIONS: dict[str, Path] = {}


def unpack(archive: Path, directory: Path) -> None:
    """The files of an archive."""
    with tarfile.open(archive) as tar:
        tar.extractall(directory, filter="data")


def write_more(bootstrap: str, stored: Contents, replicas: int) -> Contents:
    """A batch for each partition, a topic, an offset for a group, and records of the producers that there are.

    The result is what the table has to be then, but for a few lines that only the broker can know.
    """
    logs = {name.removeprefix("log of "): log for name, log in stored.items() if name.startswith("log of ")}
    admin = KafkaAdminClient(bootstrap_servers=bootstrap.split(","))
    with Client(bootstrap) as client:
        for place, log in logs.items():
            topic, index = place.rsplit("-", 1)
            batch = encode([Record(b"new", b"x" * 100, 0)], "gzip")
            expect(f"a new record of {place}", client.produce(topic, int(index), batch), log["log_end_offset"])
        for name, state in stored.items():
            if not name.startswith("producer "):
                continue
            producer_id, place = name.removeprefix("producer ").split(" in ")
            topic, index = place.rsplit("-", 1)
            producer = Producer(int(producer_id), state["epoch"], state["last_sequence"] + 1)
            end = client.offset_at(topic, int(index), -1)
            batch = encode([Record(b"new", b"of a known producer", NEW_MS)], producer=producer)
            expect(f"{name} goes on", client.produce(topic, int(index), batch), end)
            expect(f"{name} sends that again", client.produce(topic, int(index), batch), end)
        known = [int(name.split()[1]) for name in stored if name.startswith("producer ")]
        expect("a new producer has an id of its own", client.init_producer_id().producer_id > max(known), True)
        admin.create_topics([NewTopic("new", 1, replicas)])
        expect("the first record of a new topic", client.produce("new", 0, encode([Record(None, b"1", 0)])), 0)
    admin.alter_group_offsets("simple", {TopicPartition("codecs", 0): OffsetAndMetadata(9, "new", -1)})
    admin.close()
    catch_up(bootstrap.split(","))
    return read(bootstrap)


def check_grown(stored: Contents, grown: Contents) -> None:
    """What was there before is there still, but for what has been written over."""
    rewritten = ("log of ", "producer ", "group simple in codecs-0")
    kept = {name: value for name, value in stored.items() if not name.startswith(rewritten)}
    check_same("after new records", {name: grown.get(name) for name in kept}, kept)


def node(stored: Path) -> None:
    """One node that was killed."""
    wanted = read_file(stored / "node.json")
    with tempfile.TemporaryDirectory(prefix="chronik-stored-") as name:
        broker = Chronik(OPTIONS["binary"], Path(name) / "data")
        broker.settings = SETTINGS
        unpack(stored / "node.tar.xz", broker.data_dir)
        try:
            broker.start()
            check_same("as it was stored", read(broker.bootstrap), wanted)
            grown = write_more(broker.bootstrap, wanted, 1)
            check_grown(wanted, grown)
            expect("the exit code", broker.stop(), 0)
            broker.start()
            check_same("after a restart", read(broker.bootstrap), grown)
            broker.kill()
            broker.start()
            check_same("after a crash", read(broker.bootstrap), grown)
        except Exception:
            print(broker.log_tail(), file=sys.stderr)
            raise
        finally:
            broker.kill()


def in_sync(cluster: Cluster) -> None:
    """Wait until all replicas are in sync, as every node sees it."""
    for node in cluster.nodes:

        def is_so(node=node) -> bool:  # type: ignore[no-untyped-def]
            topics = node.metadata().topics
            partitions = [partition for topic in topics.values() for partition in topic]
            return len(topics) > 0 and all(len(partition.isr) == len(partition.replicas) for partition in partitions)

        eventually(f"node {node.node_id} sees all in sync", is_so, 60)


def cluster(stored: Path) -> None:
    """Three nodes that ended in good order."""
    wanted = read_file(stored / "cluster.json")
    with Cluster(OPTIONS["binary"], settings=SETTINGS) as nodes:
        unpack(stored / "cluster.tar.xz", nodes.directory)
        nodes.start()
        in_sync(nodes)
        check_same("as it was stored", read(nodes.bootstrap), wanted)
        grown = write_more(nodes.bootstrap, wanted, 3)
        check_grown(wanted, grown)
        nodes.stop()
        nodes.start()
        in_sync(nodes)
        check_same("after a restart", read(nodes.bootstrap), grown)


def main() -> int:
    """Run both cases for each format."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--only", default="", metavar="PART-OF-A-NAME")
    options = parser.parse_args()
    OPTIONS["binary"] = options.binary
    cases: list[tuple[str, report.Case]] = []
    for stored in sorted(HERE.glob("format-*")):
        cases.append((f"{stored.name}: a node that was killed", lambda stored=stored: node(stored)))  # type: ignore[misc]
        cases.append((f"{stored.name}: a cluster that was stopped", lambda stored=stored: cluster(stored)))  # type: ignore[misc]
    for stored in sorted(HERE.glob("release-*")):
        name = f"{stored.name}: transactions, ACLs and a reassignment"
        cases.append((name, partial(features.check, options.binary, stored)))
    return report.run(cases, options.only)


if __name__ == "__main__":
    sys.exit(main())
