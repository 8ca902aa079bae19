"""A client of the schema registry's port that keeps its connection, and never retries."""

from __future__ import annotations

import base64
import http.client
import json
import ssl
from dataclasses import dataclass
from email.message import Message
from typing import Any, Self

from daemon import Chronik

PORT = "CHRONIK_SCHEMA_REGISTRY_PORT"


@dataclass(frozen=True)
class Reply:
    """A response with a JSON body."""

    status: int
    body: Any
    headers: Message

    @property
    def code(self) -> int:
        """The registry's error code, or 200."""
        return 200 if self.status == 200 else int(self.body["error_code"])


def basic(user: str, password: str) -> str:
    """Return the `Authorization` header for a password."""
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


class RegistryPort:
    """One connection to the registry of a node, or on a port."""

    def __init__(
        self, node: Chronik | str, authorization: str | None = None, tls: ssl.SSLContext | None = None
    ) -> None:
        address = f"127.0.0.1:{node if isinstance(node, str) else node.settings[PORT]}"
        self.authorization = authorization
        self.connection = (
            http.client.HTTPSConnection(address, timeout=90, context=tls)
            if tls
            else http.client.HTTPConnection(address, timeout=90)
        )
        self.connection.connect()
        self.connection.auto_open = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.connection.close()

    def call(self, method: str, path: str, body: object = None) -> Reply:
        """Send a request, and return its response."""
        headers = {"Content-Type": "application/vnd.schemaregistry.v1+json"}
        headers |= {"Authorization": self.authorization} if self.authorization else {}
        self.connection.request(method, path, None if body is None else json.dumps(body), headers)
        response = self.connection.getresponse()
        return Reply(response.status, json.load(response), response.headers)

    def get(self, path: str = "/subjects") -> Reply:
        """Send a GET request."""
        return self.call("GET", path)

    def register(self, subject: str, schema: str = '"string"') -> Reply:
        """Register an Avro schema."""
        return self.call("POST", f"/subjects/{subject}/versions", {"schema": schema})
