"""The health routes and metrics of a cluster's nodes."""

from __future__ import annotations

import http.client
import json
from collections.abc import Iterable
from typing import Any

from ports import free_port

from cluster import Node, eventually


def enable(nodes: Iterable[Node]) -> None:
    """Give each node its own HTTP port. Call this before the nodes start."""
    for node in nodes:
        node.settings.setdefault("CHRONIK_HTTP_PORT", str(free_port()))


def get(node: Node, path: str, timeout_s: float = 30.0) -> tuple[int, str]:
    """The status and body of a route."""
    connection = http.client.HTTPConnection(node.host, int(node.settings["CHRONIK_HTTP_PORT"]), timeout=timeout_s)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read().decode()
    finally:
        connection.close()


def health(node: Node, route: str) -> dict[str, Any]:
    """The body of `/health/ROUTE`. It has a `reason` unless the status is 200."""
    status, text = get(node, f"/health/{route}")
    if status not in (200, 503):
        raise AssertionError(f"/health/{route} of node {node.node_id}: status {status}")
    body: dict[str, Any] = json.loads(text)
    if (status == 200) == ("reason" in body):
        raise ValueError(f"/health/{route} of node {node.node_id}: status {status} with {body}")
    return body


def metric(node: Node, name: str) -> float | None:
    """The value of a series, given with its labels; `None` if the node has no such series."""
    lines = get(node, "/metrics")[1].splitlines()
    return next((float(line.split()[-1]) for line in lines if line.startswith(f"{name} ")), None)


def await_in_sync(node: Node, timeout_s: float = 90.0) -> bool:
    """Wait until `/health/in-sync` is 200. Returns false, once the node is ready, if it lacks that route."""
    node.wait_until_ready()
    if get(node, "/health/in-sync")[0] == 404:
        return False

    def is_in_sync() -> bool:
        status, text = get(node, "/health/in-sync")
        if status != 200:
            raise AssertionError(text)
        return True

    eventually(f"node {node.node_id} is in sync", is_in_sync, timeout_s)
    return True
