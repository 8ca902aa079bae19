"""The group `tables`: a topic's Iceberg table, beside one that iceberg-kafka-connect writes."""

from __future__ import annotations

import contextlib
import json
import random
import tempfile
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

from cli_tool import Tool
from compare_node import CHRONIK_SETTINGS, alternate
from compare_tools import GB, MB, Options, Runner, Sample, Samples, System, add_sample
from ports import free_port
from registry_port import RegistryPort
from table_readers import Readers, Source

import prerequisites
import wire
from checks import expect
from cluster import eventually, retried
from daemon import Chronik, Daemon, settings_of

TOPIC, PARTITIONS = "clicks", 6
PASS_RECORDS, WARM_UP_PASSES, COMMITS = 100_000, 2, 1000
TIMEOUT_S, POLL_S = 300, 0.05
AGENTS = [
    f"Mozilla/5.0 ({system}) AppleWebKit/537.36 (KHTML, like Gecko) Chrome/{version}.0.0.0 Safari/537.36"
    for system in ("X11; Linux x86_64", "Windows NT 10.0; Win64; x64", "Linux; Android 14")
    for version in range(120, 130)
]


def click(choices: random.Random) -> dict[str, Any]:
    """Return an event of about 460 bytes."""
    return {
        "event_id": f"{choices.getrandbits(128):032x}",
        "user_id": choices.randrange(1_000_000),
        "session_id": f"session-{choices.randrange(50_000):08}",
        "time_ms": 1_800_000_000_000 + choices.randrange(3_600_000),
        "action": choices.choice(["view", "click", "scroll", "purchase"]),
        "url": f"https://shop.example/products/{choices.randrange(5000)}?utm_source=newsletter",
        "referrer": f"https://search.example/?page={choices.randrange(100)}",
        "agent": choices.choice(AGENTS),
        "price": choices.randrange(10_000) / 100,
        "is_member": choices.random() < 0.3,
        "place": {"country": choices.choice(["DE", "FR", "JP", "US"]), "city": f"city-{choices.randrange(500)}"},
        "tags": choices.sample(["new", "sale", "gift", "local"], 2),
    }


def clicks(count: int, seed: int) -> list[bytes]:
    """Return the values of some records."""
    choices = random.Random(seed)
    return [json.dumps(click(choices), separators=(",", ":")).encode() for _ in range(count)]


def schema_of(value: object) -> dict[str, Any]:
    """Return the JSON Schema of an example."""
    if isinstance(value, dict):
        return {"type": "object", "properties": {name: schema_of(it) for name, it in value.items()}}
    if isinstance(value, list):
        return {"type": "array", "items": schema_of(value[0])}
    return {"type": {str: "string", int: "integer", float: "number", bool: "boolean"}[type(value)]}


class Worker(Daemon):
    """A standalone Connect worker with the JVM options of its start script, and one task of the connector."""

    def __init__(self, directory: Path, bootstrap: str, interval_ms: int) -> None:
        super().__init__(directory / "worker")
        worker = {
            "bootstrap.servers": bootstrap,
            "listeners": f"http://127.0.0.1:{self.port}",
            "plugin.path": prerequisites.jars("iceberg-connector").parent,
            # A scan of all classes would set the peak memory.
            "plugin.discovery": "service_load",
            "key.converter": "org.apache.kafka.connect.converters.ByteArrayConverter",
            "value.converter": "org.apache.kafka.connect.json.JsonConverter",
            "value.converter.schemas.enable": "false",
            "offset.storage.file.filename": directory / "offsets",
            # An idle task looks for the start of a commit only this often.
            "offset.flush.interval.ms": min(interval_ms, 1000),
        }
        connector = {
            "name": TOPIC,
            "connector.class": "org.apache.iceberg.connect.IcebergSinkConnector",
            "topics": TOPIC,
            "iceberg.kafka.bootstrap.servers": bootstrap,
            "iceberg.kafka.auto.offset.reset": "earliest",
            "iceberg.catalog.type": "hadoop",
            "iceberg.catalog.warehouse": directory / "bucket",
            "iceberg.tables": f"iceberg.{TOPIC}",
            "iceberg.tables.auto-create-enabled": "true",
            "iceberg.control.commit.interval-ms": interval_ms,
        }
        self.files = [directory / "worker.properties", directory / "connector.properties"]
        for path, properties in zip(self.files, (worker, connector), strict=True):
            path.write_text("".join(f"{name}={value}\n" for name, value in properties.items()))

    def command(self) -> list[str]:
        options = (
            "-Xms256M -Xmx2G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 "
            "-XX:MaxInlineLevel=15 -XX:-UseDynamicNumberOfCompilerThreads -Dorg.slf4j.simpleLogger.defaultLogLevel=warn"
        )
        main = "org.apache.kafka.connect.cli.ConnectStandalone"
        return ["java", *options.split(), "-cp", f"{prerequisites.jars('connect')}/*", main, *map(str, self.files)]


class Pipeline:
    """A node with a topic. Its name says what writes the table: `chronik`, the `connector`, or nothing (`backup`)."""

    def __init__(self, stack: contextlib.ExitStack, name: str, options: Options, interval_ms: int) -> None:
        self.name, self.sent_count = name, 0
        self.directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="chronik-compare-")))
        (self.directory / "bucket").mkdir()
        configs = {"group.initial.rebalance.delay.ms": "0"}
        if name != "connector":
            configs |= {
                "remote.storage.url": f"file://{self.directory}/bucket",
                "remote.upload.interval.ms": str(interval_ms),
                "remote.log.manager.task.interval.ms": str(min(interval_ms, 1000)),
                "schema.registry.port": str(free_port()),
            }
        self.node = Chronik(options.binary, self.directory / "data")
        self.node.settings = CHRONIK_SETTINGS | settings_of(configs) | options.settings
        stack.callback(self.node.kill)
        self.node.start()
        self.tool = Tool(options.binary, self.node.bootstrap)
        self.writer: Daemon = self.node
        table = ["--config=iceberg.mode=schema", f"--config=iceberg.commit.interval.ms={interval_ms}"]
        if name != "connector":
            eventually("the schema is registered", self._register)
        self.tool.text("topic", "create", TOPIC, f"--partitions={PARTITIONS}", *(table if name == "chronik" else []))
        if name == "connector":
            self.tool.text("topic", "create", "control-iceberg", "--partitions=1")
            self.writer = Worker(self.directory, self.node.bootstrap, interval_ms)
            stack.callback(self.writer.kill)
            self.writer.spawn()
        self.system = System(name, [self.writer], options.go_suite)
        self.send(clicks(1, 0))

    def _register(self) -> bool:
        body = {"schemaType": "JSON", "schema": json.dumps(schema_of(click(random.Random(0))))}
        with RegistryPort(self.node) as port:
            return port.call("POST", f"/subjects/{TOPIC}-value/versions", body).code == 200

    def send(self, values: list[bytes]) -> None:
        """Produce records in lz4 batches."""
        self.tool.raw("produce", TOPIC, "--compression=lz4", given=b"\n".join(values))
        self.sent_count += len(values)

    def send_one(self) -> None:
        """Produce a record, without starting a process."""
        with wire.Connection(self.node.bootstrap) as connection:
            batch = wire.batch(*clicks(1, self.sent_count)).encode()
            expect("error of Produce", wire.produce(connection, TOPIC, batch)[0], 0)
        self.sent_count += 1

    def metadata_path(self) -> Path:
        """Wait for the table's hint, and return the file that it names."""

        def find() -> Path:
            assert self.writer.alive(), f"{self.name} has exited\n{self.writer.log_tail()}"
            (hint,) = self.directory.glob("bucket/iceberg/*/metadata/version-hint.text")
            return hint.with_name(f"v{int(hint.read_text())}.metadata.json")

        return retried(find, lambda error: isinstance(error, OSError | ValueError), TIMEOUT_S)

    def summaries(self) -> dict[int, dict[str, str]]:
        """Return the summaries of the snapshots, by sequence number."""
        snapshots = json.loads(self.metadata_path().read_text()).get("snapshots", [])
        return {it["sequence-number"]: it["summary"] for it in snapshots}

    def total(self, name: str) -> int:
        """Return a total of the current snapshot."""
        summaries = self.summaries()
        return int(summaries[max(summaries)][f"total-{name}"]) if summaries else 0

    def catch_up(self) -> None:
        """Wait until the table has a row for each record."""
        deadline = time.monotonic() + TIMEOUT_S
        while (count := self.total("records")) != self.sent_count:
            if time.monotonic() > deadline:
                raise RuntimeError(f"{self.name} has {count} of {self.sent_count} rows\n{self.writer.log_tail()}")
            time.sleep(POLL_S)

    def query(self, readers: Readers) -> None:
        """Check with DuckDB that each record is decoded."""
        rows = readers.sql(Source(str(self.metadata_path())), "SELECT count(place.city) AS n FROM {table}")
        expect(f"decoded rows of {self.name}", rows, [{"n": self.sent_count}])

    def cpu_s(self) -> float:
        """Return the writer's CPU time, without that of a JIT compiler."""
        return self.system.cpu_s() - self.system.jit_s()


def bulk(pipelines: list[Pipeline], readers: Readers, options: Options) -> Samples:
    """Measure passes of many records. A node's costs count as far as they exceed those of a node without a table."""
    with contextlib.ExitStack() as stack:
        backup = Pipeline(stack, "backup", options, CASES["table-bulk"][1])

        def turn(pipeline: Pipeline) -> Sample:
            values = clicks(options.scaled(PASS_RECORDS), pipeline.sent_count)
            size, cpu_s, backup_s = pipeline.total("files-size"), pipeline.cpu_s(), backup.cpu_s()
            if is_node := pipeline.name == "chronik":
                backup.send(values)
            pipeline.send(values)
            pipeline.catch_up()
            added_s = pipeline.cpu_s() - cpu_s - is_node * (backup.cpu_s() - backup_s)
            added_bytes = pipeline.total("files-size") - size
            return {"cpu_s_gb": added_s / (sum(map(len, values)) / GB), "parquet_mb": added_bytes / MB}

        turns: dict[str, Callable[[], Sample]] = {it.name: partial(turn, it) for it in pipelines}
        alternate(turns, options.scaled(WARM_UP_PASSES))
        samples = alternate(turns, options.rounds)
        for it in pipelines:
            peak_bytes = it.writer.memory_bytes() - (it.name == "chronik") * backup.node.memory_bytes()
            add_sample(samples, it.name, {"peak_mib": peak_bytes / 2**20})
        return samples


def latency(pipelines: list[Pipeline], readers: Readers, options: Options) -> Samples:
    """Measure the time from producing a record until a query has returned it."""

    def turn(pipeline: Pipeline) -> Sample:
        # The turns must not keep step with the intervals.
        time.sleep(random.random())
        began = time.monotonic()
        pipeline.send_one()
        pipeline.catch_up()
        pipeline.query(readers)
        return {"seconds": time.monotonic() - began}

    return alternate({it.name: partial(turn, it) for it in pipelines}, options.rounds)


def commits(pipelines: list[Pipeline], readers: Readers, options: Options) -> Samples:
    """Trickle records into all tables until the first has enough commits, and count the live files."""
    appends: dict[Pipeline, set[int]] = {it: set() for it in pipelines}

    def count(pipeline: Pipeline) -> int:
        appends[pipeline] |= {number for number, it in pipeline.summaries().items() if it["operation"] == "append"}
        return len(appends[pipeline])

    deadline = time.monotonic() + TIMEOUT_S + options.scaled(COMMITS)
    while count(pipelines[0]) < options.scaled(COMMITS):
        assert time.monotonic() < deadline, f"the commits have stalled\n{pipelines[0].writer.log_tail()}"
        for _ in range(10):
            time.sleep(POLL_S)
            for pipeline in pipelines:
                pipeline.send_one()
    samples: Samples = {}
    for pipeline in pipelines:
        pipeline.catch_up()
        add_sample(samples, pipeline.name, {"commits": count(pipeline), "files": pipeline.total("data-files")})
    return samples


# Each case's function and commit interval.
CASES: dict[str, tuple[Callable[[list[Pipeline], Readers, Options], Samples], int]] = {
    "table-bulk": (bulk, 5000),
    "table-latency": (latency, 1000),
    "table-commits": (commits, 100),
}


def run(options: Options, names: list[str], case: str) -> Samples:
    """Measure a case on new processes, and verify the tables before and after it."""
    measure, interval_ms = CASES[case]
    with contextlib.ExitStack() as stack:
        pipelines = [Pipeline(stack, name, options, interval_ms) for name in names]
        readers = stack.enter_context(Readers(pipelines[0].directory))
        for pipeline in pipelines:
            pipeline.catch_up()
            pipeline.query(readers)
        samples = measure(pipelines, readers, options)
        for pipeline in pipelines:
            pipeline.query(readers)
        return samples


def started(options: Options, *_: object) -> contextlib.AbstractContextManager[Runner]:
    """Return the runner of the cases, which share no process."""
    return contextlib.nullcontext(partial(run, options, ["chronik", *["connector"] * options.runs_connector]))
