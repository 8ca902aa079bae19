"""Reads Iceberg tables with PyIceberg, DuckDB, Iceberg's Java library and Spark.

The first two share a Python process, and the others have a JVM each. Each starts on first use. All return a row as a
dict of Python values: a struct or a map is a dict, and binary is bytes.
"""

from __future__ import annotations

import base64
import json
import os
import pickle
import signal
import subprocess
import tempfile
from collections.abc import Callable, Sequence
from dataclasses import asdict, dataclass, field
from datetime import date, datetime, time
from decimal import Decimal
from pathlib import Path
from typing import Any, Self

import prerequisites
from kafka_tools import JAVA

READERS = ("pyiceberg", "duckdb", "java")
Row = dict[str, Any]
# A column, an operator and a value. The operators are =, <, <=, >, >= and, with the value `None`, `null` and `nan`.
Filter = tuple[str, str, Any]
# The types that JSON lacks. TableReader.java sends a value of one as `{"$type": value}`.
JAVA_TYPES: dict[str, Callable[[Any], Any]] = {
    "$binary": base64.b64decode,
    "$date": date.fromisoformat,
    "$decimal": Decimal,
    "$double": float,
    "$float": float,
    "$map": dict,
    "$time": time.fromisoformat,
    "$timestamp": datetime.fromisoformat,
}


class ReaderError(Exception):
    """A reader has failed, with this message. It is no `AssertionError`, so that no wait retries it."""


@dataclass(frozen=True)
class Source:
    """How a reader finds a table: by its `path`, or by its `name` in a `catalog`."""

    # The URL of the table's directory or of a metadata file.
    path: str = ""
    # The URL of a REST catalog, without `/v1`.
    catalog: str = ""
    name: str = ""
    namespace: str = "kafka"
    # A user and a password, which the reader exchanges for a token.
    login: tuple[str, str] | None = None
    token: str = ""
    # The bucket's `AWS_` variables. Without them, a reader can open only `file://` URLs.
    variables: dict[str, str] = field(default_factory=dict)

    def properties(self) -> dict[str, str]:
        """Return the catalog properties for PyIceberg and Java."""
        properties = {
            "uri": self.catalog,
            "oauth2-server-uri": self.catalog and f"{self.catalog}/v1/oauth/tokens",
            "credential": ":".join(self.login or ()),
            "token": self.token,
            "s3.endpoint": self.variables.get("AWS_ENDPOINT_URL"),
            "s3.access-key-id": self.variables.get("AWS_ACCESS_KEY_ID"),
            "s3.secret-access-key": self.variables.get("AWS_SECRET_ACCESS_KEY"),
            "s3.path-style-access": "true",
            "client.region": self.variables.get("AWS_REGION"),
        }
        return {name: value for name, value in properties.items() if value}


def _from_java(fields: dict[str, Any]) -> Any:
    name = next(iter(fields), "")
    return JAVA_TYPES[name](fields[name]) if name in JAVA_TYPES else fields


def _to_java(value: object) -> object:
    return {"binary": base64.b64encode(value).decode()} if isinstance(value, bytes) else str(value).replace(" ", "T")


class Readers:
    """The processes of the readers, for one thread. They end with the `with` statement."""

    def __init__(self, logs: Path) -> None:
        self.logs = logs
        self.home = tempfile.TemporaryDirectory(prefix="chronik-readers-")
        self.processes: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        for process in self.processes.values():
            if process.poll() is None:
                # Spark's JVM is a child process.
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
        self.home.cleanup()

    def _start(self, language: str) -> subprocess.Popen[bytes]:
        here = Path(__file__).parent
        if language == "java":
            command = [*JAVA, f"-Duser.home={self.home.name}", "-cp", f"{prerequisites.jars('iceberg')}/*"]
            command.append(str(here / "TableReader.java"))
        elif language == "spark":
            python = prerequisites.installed(prerequisites.CACHE / "venv/spark/bin/python", "spark")
            command = [str(python), "-I", str(here / "spark_program.py"), f"{prerequisites.jars('spark')}/*"]
        else:
            command = [str(prerequisites.iceberg_python()), "-I", str(here / "table_reader_program.py")]
        # The readers get none of the developer's credentials, and ask no metadata service for others.
        environment = {"PATH": os.environ["PATH"], "HOME": self.home.name, "AWS_EC2_METADATA_DISABLED": "true"}
        environment |= {"TZ": "UTC", "LC_ALL": "C.UTF-8"}
        with (self.logs / f"readers-{language}.log").open("ab") as log:
            pipe = subprocess.PIPE
            return subprocess.Popen(
                command,
                stdin=pipe,
                stdout=pipe,
                stderr=log,
                env=environment,
                cwd=self.home.name,
                start_new_session=True,
            )

    def call(self, program: str, **request: Any) -> Any:
        """Send a request to `java` or `spark`, or call a function of table_reader_program.py."""
        language = program if program in {"java", "spark"} else "python"
        if language not in self.processes or self.processes[language].poll() is not None:
            self.processes[language] = self._start(language)
        process = self.processes[language]
        assert process.stdin and process.stdout
        is_java = language == "java"
        data = f"{json.dumps(request, default=_to_java)}\n".encode() if is_java else pickle.dumps((program, request))
        process.stdin.write(data)
        process.stdin.flush()
        try:
            reply = (
                json.loads(process.stdout.readline(), object_hook=_from_java)
                if is_java
                else pickle.load(process.stdout)
            )
        except (EOFError, json.JSONDecodeError):
            process.kill()
            raise ReaderError(f"{program} exited with code {process.wait()}; see {self.logs}") from None
        if "error" in reply:
            raise ReaderError(f"{program}: {reply['error']}")
        return reply["result"]

    def _open(self, program: str, source: Source, **request: Any) -> Any:
        return self.call(program, source=asdict(source) | {"properties": source.properties()}, **request)

    def rows(
        self,
        reader: str,
        source: Source,
        where: Filter | None = None,
        columns: Sequence[str] = (),
        snapshot: int | None = None,
        ignores_case: bool = False,
    ) -> list[Row]:
        """Return a table's rows by partition and offset. DuckDB always ignores the case of names."""
        scan = {"where": where, "columns": list(columns), "snapshot": snapshot, "ignores_case": ignores_case}
        rows = self._open(reader, source, scan=scan)
        return sorted(rows, key=lambda row: (row.get("kafka_partition", 0), row.get("kafka_offset", 0)))

    def appended(self, source: Source, after: int) -> list[Row]:
        """Return the rows of PyIceberg's incremental read after a snapshot, by partition and offset."""
        rows = self._open("appended", source, after=after)
        return sorted(rows, key=lambda row: (row["kafka_partition"], row["kafka_offset"]))

    def tables(self, reader: str, source: Source) -> list[str]:
        """Return the names of a catalog's tables in all namespaces, as `NAMESPACE.TABLE`."""
        return sorted(self._open(reader, source, scan=None))

    def sql(self, source: Source, query: str) -> list[Row]:
        """Run statements in DuckDB. A source's catalog is attached as `c`, and `{table}` stands for its table."""
        return self._open("sql", source, query=query)

    def spark(self, source: Source, query: str, stream: dict[str, str] | None = None) -> list[Row]:
        """Run a query in Spark. `{table}` is the source's table, or the rows of a `readStream` with these options."""
        return self._open("spark", source, sql=query, stream=stream)
