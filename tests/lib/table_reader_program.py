"""PyIceberg, DuckDB and fastavro, for table_readers.py. Requests and replies are pickled on the standard streams."""

from __future__ import annotations

import functools
import io
import pickle
import sys
import sysconfig
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import duckdb
import fastavro
from pyiceberg import expressions
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.table import StaticTable

Fields = dict[str, Any]
# Each operator's PyIceberg predicate and SQL.
OPERATORS = {
    "=": (expressions.EqualTo, "{} = ?"),
    "<": (expressions.LessThan, "{} < ?"),
    "<=": (expressions.LessThanOrEqual, "{} <= ?"),
    ">": (expressions.GreaterThan, "{} > ?"),
    ">=": (expressions.GreaterThanOrEqual, "{} >= ?"),
    "null": (expressions.IsNull, "{} IS NULL"),
    "nan": (expressions.IsNaN, "{} = 'NaN'"),
}


def quoted(text: str, quote: str = "'") -> str:
    return quote + text.replace(quote, quote * 2) + quote


def identifier(*parts: str) -> str:
    return ".".join(quoted(part, '"') for part in parts)


def require_endpoint(source: Fields, location: str) -> None:
    """Keep a reader from using the default endpoint of a cloud."""
    if not location.startswith(("/", "file:")) and "s3.endpoint" not in source["properties"]:
        raise ValueError(f"the source has no endpoint for {location}")


def read_pyiceberg(source: Fields, scan: Fields | None) -> list[Any]:
    if source["path"]:
        require_endpoint(source, source["path"])
        table = StaticTable.from_metadata(source["path"], source["properties"])
    else:
        catalog = RestCatalog("c", **source["properties"])
        if scan is None:
            return [".".join(name) for it in catalog.list_namespaces() for name in catalog.list_tables(it)]
        table = catalog.load_table((source["namespace"], source["name"]))
    assert scan
    require_endpoint(source, table.location())
    selected = table.scan(snapshot_id=scan["snapshot"], case_sensitive=not scan["ignores_case"])
    if scan["where"]:
        column, operator, value = scan["where"]
        selected = selected.filter(OPERATORS[operator][0](column, *([] if value is None else [value])))
    return selected.select(*scan["columns"] or ["*"]).to_arrow().to_pylist(maps_as_pydicts="strict")


def read_appended(source: Fields, after: int) -> list[Any]:
    table = RestCatalog("c", **source["properties"]).load_table((source["namespace"], source["name"]))
    require_endpoint(source, table.location())
    return table.incremental_append_scan(from_snapshot_id_exclusive=after).to_arrow().to_pylist()


@functools.cache
def database(endpoint: str | None, region: str, key: str, secret: str) -> Any:
    """Return a database with the installed extensions, which downloads no others."""
    config = {"autoinstall_known_extensions": False, "autoload_known_extensions": False, "threads": 1}
    connection = duckdb.connect(config=config)
    for name in ("httpfs", "avro", "iceberg"):
        (path,) = Path(sysconfig.get_path("platlib"), f"duckdb_extension_{name}").rglob("*.duckdb_extension")
        connection.execute(f"LOAD {quoted(str(path))}")
    # The cache would hide a deleted file.
    connection.execute("SET enable_external_file_cache = false")
    if endpoint:
        connection.execute(
            f"CREATE SECRET (TYPE s3, ENDPOINT {quoted(endpoint.removeprefix('http://'))}, REGION {quoted(region)}, "
            f"KEY_ID {quoted(key)}, SECRET {quoted(secret)}, USE_SSL false, URL_STYLE 'path')"
        )
    else:
        connection.execute("SET disabled_filesystems = 'S3FileSystem'")
    return connection


def sql(source: Fields, query: str, parameters: list[Any] | None = None, snapshot: int | None = None) -> list[Any]:
    names = ("s3.endpoint", "client.region", "s3.access-key-id", "s3.secret-access-key")
    # After a DETACH, the same connection may send the next catalog's requests to the previous one's server.
    connection = database(*map(source["properties"].get, names)).cursor()
    connection.execute("SET enable_progress_bar = false; DETACH DATABASE IF EXISTS c")
    if source["catalog"]:
        options = f"TOKEN {quoted(source['token'])}" if source["token"] else "AUTHORIZATION_TYPE 'none'"
        if source["login"]:
            user, password, url = map(quoted, (*source["login"], source["properties"]["oauth2-server-uri"]))
            options = f"CLIENT_ID {user}, CLIENT_SECRET {password}, OAUTH2_SERVER_URI {url}"
        connection.execute(f"ATTACH '' AS c (TYPE iceberg, ENDPOINT {quoted(source['catalog'])}, {options})")
        table = identifier("c", source["namespace"], source["name"])
        table += f" AT (VERSION => {snapshot})" if snapshot else ""
    else:
        table = f"iceberg_scan({quoted(source['path'])}{f', snapshot_from_id = {snapshot}' if snapshot else ''})"
    result = connection.execute(query.replace("{table}", table), parameters)
    return result.to_arrow_table().to_pylist(maps_as_pydicts="strict")


def read_duckdb(source: Fields, scan: Fields | None) -> list[Any]:
    if scan is None:
        return [f"{it['schema']}.{it['name']}" for it in sql(source, "SHOW ALL TABLES")]
    query, value = f"SELECT {', '.join(map(identifier, scan['columns'])) or '*'} FROM {{table}}", None
    if scan["where"]:
        column, operator, value = scan["where"]
        query += " WHERE " + OPERATORS[operator][1].format(identifier(*column.split(".")))
    return sql(source, query, [] if value is None else [value], scan["snapshot"])


def encode_avro(schema: Any, values: list[Any]) -> list[bytes]:
    parsed, outputs = fastavro.parse_schema(schema), [io.BytesIO() for _ in values]
    for output, value in zip(outputs, values, strict=True):
        fastavro.schemaless_writer(output, parsed, value)
    return [output.getvalue() for output in outputs]


def decode_avro(schema: Any, values: list[bytes]) -> list[Any]:
    parsed = fastavro.parse_schema(schema)
    return [fastavro.schemaless_reader(io.BytesIO(value), parsed) for value in values]


def read_avro(data: bytes) -> tuple[dict[str, str], list[Any]]:
    """Return the header and the records of an Avro file."""
    reader = fastavro.reader(io.BytesIO(data))
    return reader.metadata, list(reader)


def main() -> None:
    functions: dict[str, Callable[..., Any]] = {"pyiceberg": read_pyiceberg, "duckdb": read_duckdb, "sql": sql}
    functions |= {"encode_avro": encode_avro, "decode_avro": decode_avro, "read_avro": read_avro}
    functions["appended"] = read_appended
    while True:
        try:
            name, arguments = pickle.load(sys.stdin.buffer)
        except EOFError:
            return
        try:
            reply = {"result": functions[name](**arguments)}
        except Exception as error:
            traceback.print_exc()
            reply = {"error": f"{type(error).__name__}: {error}"}
        pickle.dump(reply, sys.stdout.buffer)
        sys.stdout.buffer.flush()


if __name__ == "__main__":
    main()
