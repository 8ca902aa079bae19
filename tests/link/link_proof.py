"""Moves loaded topics, their groups and a Kafka Streams application through a link, while leaders are killed.

The consumers stop before the producers, so that a backlog remains at the promotion. Logs and group offsets must then be
equal on both sides, except for leader epochs. The application restarts without local state, so that it must restore it
from the mirrored changelog.

Kafka's restart can fail a transaction of the application, which may therefore replace its thread while it runs against
Kafka. Against Chronik, a failed thread fails the test.
"""

from __future__ import annotations

import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from link_load import PARTITIONS, GroupReader, IdempotentWriter, TransactionalWriter, read_committed
from link_site import Site, await_value, expect_same_records, until_successful
from link_tool import POLL_PAUSE_S, Link
from streams_application import STREAMS_CONFIGS, WORDS, Jvm, compile_instances

import prerequisites
from checks import expect
from daemon import Kafka

APPLICATION = "proof-counter"
EVENTS, PAYMENTS, INPUT, OUTPUT = "proof-events", "proof-payments", f"{APPLICATION}-input", f"{APPLICATION}-output"
CHANGELOG, REPARTITION = f"{APPLICATION}-counts-changelog", f"{APPLICATION}-counts-repartition"
TOPICS = (EVENTS, PAYMENTS, INPUT, OUTPUT, CHANGELOG, REPARTITION)
# Each group, with a topic that it reads.
SUBSCRIPTIONS = [
    (APPLICATION, INPUT),
    (APPLICATION, REPARTITION),
    *((f"{it}-readers", it) for it in (EVENTS, PAYMENTS)),
]


class Move:
    """One move from the link's source to its destination."""

    def __init__(self, link: Link, logs: Path, has_new_group_protocols: bool) -> None:
        self.link, self.source, self.destination, self.logs = link, link.source, link.destination, logs
        self.protocols = {EVENTS: "classic", PAYMENTS: "consumer" if has_new_group_protocols else "classic"}
        self.streams_protocol = "streams" if has_new_group_protocols else "classic"
        self.writers: list[IdempotentWriter] = []
        self.transactional_writers: list[TransactionalWriter] = []

    def run(self, kill_rounds: int) -> None:
        libs = prerequisites.jars("streams")
        compile_instances(libs, self.link.home)
        self.jvm = Jvm(f"{libs}/*:{self.link.home}", self.logs / "streams.log")
        try:
            readers = self._load_source(kill_rounds)
            self._promote()
            self._continue_at_destination(readers)
        finally:
            self.jvm.kill()

    def _load_source(self, kill_rounds: int) -> list[GroupReader]:
        for topic in (EVENTS, PAYMENTS, INPUT, OUTPUT):
            self.source.create_topic(topic, PARTITIONS)
        with self._writing(self.source, "source"):
            with self._reading(self.source) as readers, self._counting(self.source, "before"):
                self._await_growth(self.source, EVENTS, PAYMENTS, OUTPUT)
                self.link.create("--topics", "proof-.*", "--groups", "proof-.*")
                for number in range(kill_rounds):
                    for site in (self.destination, self.source):
                        self._await_growth(self.destination, EVENTS, PAYMENTS, OUTPUT)
                        site.leader(PAYMENTS, number % PARTITIONS).kill()
                        if len(site.nodes) > 1:
                            self._await_growth(self.destination, EVENTS, PAYMENTS)
                        site.start_stopped_nodes()
                self._await_growth(self.destination, EVENTS, PAYMENTS, OUTPUT)
                self._await_groups()
            # The consumers leave a backlog.
            self._await_growth(self.source, EVENTS, PAYMENTS, INPUT)
        return readers

    def _await_groups(self) -> None:
        """Wait until the groups at the source have recovered from the kills, and the application has purged again."""
        source = self.source
        before = {(group, topic): source.committed(group, topic) for group, topic in SUBSCRIPTIONS}

        def behind() -> list[tuple[str, str]]:
            time.sleep(POLL_PAUSE_S)
            self._check_streams()
            now = {(group, topic): source.committed(group, topic) for group, topic in SUBSCRIPTIONS}
            # A killed Kafka node forgets recent purges, so its start offsets may be below the mirror's until the next.
            now[APPLICATION, REPARTITION] = source.starts(REPARTITION)
            return [it for it in now if any(new <= max(old, 0) for new, old in zip(now[it], before[it], strict=True))]

        await_value("groups that do not advance", behind, [])

    def _promote(self) -> None:
        # A promotion does not wait for start offsets.
        await_value(
            "the mirror's start", lambda: self.destination.starts(REPARTITION) == self.source.starts(REPARTITION), True
        )
        self.link.promote()
        expect("states", self.link.states(), dict.fromkeys(TOPICS, "promoted"))
        expect_same_records(self.source, self.destination, *TOPICS)
        for topic in (PAYMENTS, OUTPUT):
            expect(
                f"committed records of {topic}", *(read_committed(it, topic) for it in (self.destination, self.source))
            )
        for group, topic in SUBSCRIPTIONS:
            offsets = self.source.committed(group, topic)
            assert min(offsets) > 0, f"{group} has not committed in {topic}: {offsets}"
            expect(f"offsets of {group} in {topic}", self.destination.committed(group, topic), offsets)

    def _continue_at_destination(self, earlier_readers: list[GroupReader]) -> None:
        site = self.destination
        with self._reading(site) as readers, self._counting(site, "after"):
            with self._writing(site, "destination"):
                self._await_growth(site, EVENTS, PAYMENTS, OUTPUT)
            for before, after in zip(earlier_readers, readers, strict=True):
                self._expect_no_gap(before, after)
            words = Counter(read_committed(site, INPUT).values())
            self._await_counts(words.total())
        counts = defaultdict(list)
        visible = read_committed(site, OUTPUT)
        for partition in range(PARTITIONS):
            for record in site.records(OUTPUT, partition):
                if (partition, record.offset) in visible:
                    counts[record.key].append(int(record.value))
        expect("counts", counts, {word: list(range(1, total + 1)) for word, total in words.items()})
        self._expect_acknowledged_records()
        print(f"# {words.total()} words; end offsets {[site.ends(topic) for topic in (EVENTS, PAYMENTS)]}")

    def _expect_no_gap(self, before: GroupReader, after: GroupReader) -> None:
        written = set(read_committed(self.destination, after.topic))
        await_value(
            f"records that {after.group} has not read", lambda: written - before.positions() - after.positions(), set()
        )
        for partition, committed in enumerate(self.source.committed(after.group, after.topic)):
            first = min(offset for index, offset in written if index == partition and offset >= committed)
            expect(f"the first offset of {after.group} in partition {partition}", after.offsets[partition][0], first)

    def _await_counts(self, total: int) -> None:
        def attempt() -> None:
            time.sleep(POLL_PAUSE_S)
            self._check_streams()
            assert len(read_committed(self.destination, OUTPUT)) >= total, "not all words are counted"

        until_successful(attempt)

    def _expect_acknowledged_records(self) -> None:
        for writer in self.writers:
            found = read_committed(self.destination, writer.topic)
            lost = [position for position, value in writer.acknowledged.items() if found.get(position) != value]
            expect(f"acknowledged records of {writer.topic} that are not at their offsets", lost, [])
        payments = Counter(read_committed(self.destination, PAYMENTS).values())
        expect("records per committed transaction", set(payments.values()), {PARTITIONS})
        for each in self.transactional_writers:
            assert each.committed and each.aborted, f"the {each.label} has too few transactions"
            expect("lost transactions", set(each.committed) - set(payments), set())
            expect("visible aborted transactions", set(each.aborted) & set(payments), set())

    def _await_growth(self, site: Site, *topics: str) -> None:
        """Wait until every partition has grown by a few transactions."""
        for topic in topics:
            await_value(f"partitions of {topic}", lambda topic=topic: len(site.partitions(topic)), PARTITIONS)  # type: ignore[misc]
        goals = {topic: [end + 8 for end in site.ends(topic)] for topic in topics}

        def behind() -> list[str]:
            time.sleep(POLL_PAUSE_S)
            self._check_streams()
            return [it for it in topics if any(end < goal for end, goal in zip(site.ends(it), goals[it], strict=True))]

        await_value(f"topics at {site.bootstrap} that do not grow", behind, [])

    def _check_streams(self) -> None:
        if failures := [event for event in self.jvm.events if event.name == "failed"]:
            raise RuntimeError(f"{failures}; see {self.jvm.log_path}")

    @contextmanager
    def _writing(self, site: Site, label: str) -> Iterator[None]:
        writers = [IdempotentWriter(site, EVENTS, "zstd"), IdempotentWriter(site, INPUT, "lz4", WORDS)]
        self.writers += writers
        self.transactional_writers.append(TransactionalWriter(site, PAYMENTS, label))
        with writers[0], writers[1], self.transactional_writers[-1]:
            yield

    @contextmanager
    def _reading(self, site: Site) -> Iterator[list[GroupReader]]:
        with ExitStack() as stack:
            readers = [GroupReader(site, f"{topic}-readers", topic, it) for topic, it in self.protocols.items()]
            yield [stack.enter_context(reader) for reader in readers]

    @contextmanager
    def _counting(self, site: Site, instance: str) -> Iterator[None]:
        """Run the application with an empty state directory, so that it restores its counts from the changelog."""
        configs = STREAMS_CONFIGS | {
            "bootstrap.servers": site.bootstrap,
            "application.id": APPLICATION,
            "group.protocol": self.streams_protocol,
            "replication.factor": str(len(site.nodes)),
            "repartition.purge.interval.ms": "2000",
            "state.dir": str(self.link.home / instance),
            # A restart can outlast the default of 10 s. The commit of an expired transaction kills the stream thread.
            "transaction.timeout.ms": "100000",
            "max.block.ms": "100000",
            # Only Chronik is under test.
            "test.replace.threads": str(isinstance(site.nodes[0], Kafka)).lower(),
        }
        self.jvm.send("start", instance, *(f"{name}={value}" for name, value in configs.items()))
        yield
        self.jvm.send("stop", instance)

        def has_stopped() -> bool:
            self._check_streams()
            return (instance, "stopped") in [(event.instance, event.name) for event in self.jvm.events]

        await_value("the application has stopped", has_stopped, True)
