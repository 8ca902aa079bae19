"""A REST catalog on loopback. It overwrites entries, or behaves like Iceberg's reference server on a JDBC catalog."""

from __future__ import annotations

import copy
import json
import ssl
import uuid
from collections import Counter, defaultdict
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

SECRET = "s3cret:+&"
NAMESPACES = "/api/v1/main/lake/namespaces"
NAMESPACE = f"{NAMESPACES}/raw%20data%1Fkafka"
# The mock only records the names of its files.
WAREHOUSE = "file:///warehouse"
Response = tuple[int, Any]


def error(status: int, message: str, kind: str = "RESTException") -> Response:
    """Return a response in Iceberg's format."""
    return status, {"error": {"message": message, "type": kind, "code": status}}


def apply(update: dict[str, Any], metadata: dict[str, Any]) -> None:
    """Apply an update of a commit."""
    match update["action"]:
        case "add-snapshot":
            metadata["snapshots"].append(update["snapshot"])
            metadata["last-sequence-number"] = update["snapshot"]["sequence-number"]
        case "set-snapshot-ref":
            (snapshot,) = (it for it in metadata["snapshots"] if it["snapshot-id"] == update["snapshot-id"])
            metadata["current-snapshot-id"] = update["snapshot-id"]
            metadata["snapshot-log"].append({name: snapshot[name] for name in ("timestamp-ms", "snapshot-id")})
        case "remove-snapshots":
            for name in ("snapshots", "snapshot-log"):
                metadata[name] = [it for it in metadata[name] if it["snapshot-id"] not in update["snapshot-ids"]]
        case "set-properties":
            metadata["properties"] |= update["updates"]
        case action:
            raise NotImplementedError(action)


class Catalog(ThreadingHTTPServer):
    """A catalog with TLS, OAuth, a warehouse and a prefix."""

    def __init__(self, certificates: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(certificates / "server.store")
        self.socket = context.wrap_socket(self.socket, server_side=True)
        self.ca, self.secret, self.token = certificates / "ca.pem", SECRET, "t0ken"
        # The status with which it refuses `overwrite`, or 200 if it silently keeps the entry.
        self.overwrite_status: int | None = None
        # The URL that its configuration under `/branch` names, as Nessie's does.
        self.moved_url = f"https://127.0.0.1:{self.server_port}/api/"
        self.namespaces: list[list[str]] = []
        # The entries, as a load returns them.
        self.tables: dict[str, dict[str, Any]] = {}
        # By table: the response that replaces a load of its current entry.
        self.loads: dict[str, Response] = {}
        # By table and operation, which is `register`, `overwrite`, `commit` or `drop`.
        self.failures: dict[tuple[str, str], Response] = {}
        self.requests: Counter[tuple[str, str]] = Counter()
        # The tables whose `write.metadata.path` has no effect.
        self.ignored_paths: set[str] = set()
        # By table: each file that the catalog has written, deleted or purged.
        self.changed_files: defaultdict[str, list[str]] = defaultdict(list)

    def respond(self, method: str, path: str, authorization: str | None, body: str) -> Response:
        """Return the status and the JSON for a request."""
        if path in {"/api/v1/oauth/tokens", "/api/branch/v1/oauth/tokens"}:
            form = {"grant_type": "client_credentials", "client_id": "id", "client_secret": self.secret, "scope": "all"}
            if dict(parse_qsl(body)) != form:
                return 401, {"error": "invalid_client", "error_description": f"{SECRET}\nin {body}"}
            return 200, {"access_token": self.token, "token_type": "bearer", "expires_in": 3600}
        if authorization != f"Bearer {self.token}":
            return error(401, f"{authorization} is revoked")
        if path == "/api/v1/config?warehouse=a%26b":
            return 200, {"defaults": {"prefix": "unused"}, "overrides": {"prefix": "main/lake"}}
        if path == "/api/branch/v1/config?warehouse=a%26b":
            return 200, {"defaults": {"prefix": "main/lake"}, "overrides": {"uri": self.moved_url}}
        if path == NAMESPACES:
            self.namespaces.append(levels := json.loads(body)["namespace"])
            return (200, {"namespace": levels}) if self.namespaces.count(levels) == 1 else error(409, "it exists")
        return self.respond_for_table(method, path, json.loads(body or "{}"))

    def respond_for_table(self, method: str, path: str, request: dict[str, Any]) -> Response:
        """Respond to a request within the namespace."""
        if self.namespaces[:2] != [["raw data"], ["raw data", "kafka"]]:
            return error(404, "it is missing", "NoSuchNamespaceException")
        if path == f"{NAMESPACE}/tables" and request["stage-create"]:
            return 200, {"metadata": {"location": f"{WAREHOUSE}/{request['name']}"}}
        name, _, query = path.removeprefix(f"{NAMESPACE}/tables/").partition("?")
        operation = {"GET": "load", "POST": "commit", "DELETE": "drop"}[method]
        if path == f"{NAMESPACE}/register":
            name, operation = request["name"], "overwrite" if request.get("overwrite") else "register"
        self.requests[name, operation] += 1
        if failure := self.failures.get((name, operation)):
            return failure
        if operation in {"register", "overwrite"}:
            return self.register(name, request["metadata-location"], operation == "overwrite")
        if name not in self.tables or operation == "load":
            return self.load(name, has_all_snapshots=query != "snapshots=refs")
        return self.commit(name, request) if operation == "commit" else self.drop(name, query)

    def load(self, name: str, has_all_snapshots: bool = True) -> Response:
        """Return an entry."""
        if not (entry := copy.deepcopy(self.tables.get(name))):
            return error(404, "it is missing", "NoSuchTableException")
        if not has_all_snapshots:
            entry["metadata"]["snapshots"] = entry["metadata"].get("snapshots", [])[-1:]
        return self.loads.get(name, (200, entry))

    def register(self, name: str, file: str, overwrites: bool) -> Response:
        """Point an entry to a file."""
        if overwrites and self.overwrite_status not in {None, 200}:
            return error(self.overwrite_status or 0, "Registering tables with overwrite is not supported")
        if name in self.tables and not overwrites:
            return error(409, "it exists", "AlreadyExistsException")
        if name not in self.tables or self.overwrite_status is None:
            metadata = {"current-snapshot-id": -1} | json.loads(Path(file.removeprefix("file://")).read_text())
            self.tables[name] = {"metadata-location": file, "metadata": metadata}
            self.loads.pop(name, None)
        return self.load(name)

    def drop(self, name: str, query: str) -> Response:
        """Remove an entry."""
        entry = self.tables.pop(name)
        if query != "purgeRequested=false":
            self.changed_files[name].append(entry["metadata-location"])
        return 200, {}

    def commit(self, name: str, request: dict[str, Any]) -> Response:
        """Write a new metadata file, and delete earlier ones, as Iceberg's Java library does."""
        entry = copy.deepcopy(self.tables[name])
        metadata, properties = entry["metadata"], entry["metadata"]["properties"]
        (requirement,) = (it for it in request["requirements"] if it["type"] == "assert-ref-snapshot-id")
        if (requirement["snapshot-id"] or -1) != metadata["current-snapshot-id"]:
            return error(409, "branch main has changed", "CommitFailedException")
        for update in request["updates"]:
            apply(update, metadata)
        log = [*metadata["metadata-log"], {"metadata-file": entry["metadata-location"]}]
        kept = int(properties.get("write.metadata.previous-versions-max", 100))
        metadata["metadata-log"] = log[-kept:]
        if properties.get("write.metadata.delete-after-commit.enabled") == "true":
            self.changed_files[name] += [it["metadata-file"] for it in log[:-kept]]
        directory = None if name in self.ignored_paths else properties.get("write.metadata.path")
        file = f"{directory or metadata['location'] + '/metadata'}/00000-{uuid.uuid4()}.metadata.json"
        self.changed_files[name].append(file)
        self.tables[name] = {"metadata-location": file, "metadata": metadata}
        return self.load(name)


class Handler(BaseHTTPRequestHandler):
    """Passes requests to the catalog."""

    server: Catalog

    def do_GET(self) -> None:
        body = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        status, reply = self.server.respond(self.command, self.path, self.headers["Authorization"], body)
        data = json.dumps(reply).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def do_POST(self) -> None:
        self.do_GET()

    def do_DELETE(self) -> None:
        self.do_GET()

    def log_message(self, *_: object) -> None:
        pass
