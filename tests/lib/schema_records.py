"""The records of a schema registry's topic."""

from __future__ import annotations

import json


def stored_version(subject: str, schema_id: int, schema: str) -> tuple[str, bytes]:
    """Return the record of a first version, as Confluent's registry writes it."""
    value = {"subject": subject, "version": 1, "id": schema_id, "schema": schema, "deleted": False}
    return f'{{"keytype":"SCHEMA","subject":"{subject}","version":1,"magic":1}}', json.dumps(value).encode()
