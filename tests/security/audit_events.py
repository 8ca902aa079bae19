"""Reads audit logs, and validates each event against OCSF's published schema."""

from __future__ import annotations

import functools
import json
from pathlib import Path
from typing import Any

from jsonschema import Draft202012Validator  # type: ignore[import-untyped]
from ocsf_json_schema import OcsfJsonSchemaEmbedded, get_ocsf_schema

VERSION = "1.8.0"
AUTHENTICATION, LIFECYCLE, API_ACTIVITY = 3002, 6002, 6003
SUCCESS, FAILURE = 1, 2


class Event(dict[str, Any]):
    """A valid event."""

    @property
    def user(self) -> str | None:
        """The name of the user who has acted or authenticated."""
        return self.get("actor", self).get("user", {}).get("name")

    @property
    def operation(self) -> str | None:
        """Kafka's API, or the method and route."""
        return self.get("api", {}).get("operation")

    @property
    def resources(self) -> list[str]:
        """The names of the resources."""
        return [it.get("name") for it in self.get("resources", [])]


@functools.cache
def _validator(class_uid: int) -> Any:
    schemas = OcsfJsonSchemaEmbedded(get_ocsf_schema(version=VERSION))
    return Draft202012Validator(schemas.get_class_schema(schemas.lookup_class_name_from_uid(class_uid), profiles=[]))


@functools.cache
def parse(line: str) -> Event:
    """Parse one line. An invalid event raises ValueError, which `eventually` does not retry."""
    event = Event(json.loads(line))
    problems = [f"{it.json_path}: {it.message[:300]}" for it in _validator(event["class_uid"]).iter_errors(event)]
    if not problems and event["type_uid"] != 100 * event["class_uid"] + event["activity_id"]:
        problems.append("type_uid does not follow from class_uid and activity_id")
    if problems or event["metadata"]["version"] != VERSION:
        raise ValueError(f"not an event of OCSF {VERSION}: {problems} in {line[:2000]}")
    return event


def parse_all(data: bytes) -> list[Event]:
    """Return the events of the complete lines. Like some log shippers, this also splits at Unicode's line breaks."""
    return [parse(line) for line in data.rpartition(b"\n")[0].decode().splitlines()]


def read(path: Path) -> list[Event]:
    """Return the events in a file."""
    return parse_all(path.read_bytes())
