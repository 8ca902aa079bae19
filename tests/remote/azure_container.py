"""A container in Azurite, Microsoft's emulator of Azure Storage, on loopback."""

from __future__ import annotations

import base64
import contextlib
import hmac
import http.client
import subprocess
from collections.abc import Iterator
from email.utils import formatdate
from pathlib import Path
from urllib.parse import urlencode
from xml.etree import ElementTree

import process_logs
from ports import free_port
from remote_storage import URL, Storage

import prerequisites
from checks import expect
from cluster import eventually

ACCOUNT, CONTAINER = "tests", "chronik"
KEY = base64.b64encode(b"the-account-key-of-the-tests").decode()


class AzureContainer(Storage):
    """A whole container. With its static key, a client never calls a metadata service."""

    def __init__(self, port: int) -> None:
        self.host = f"127.0.0.1:{port}"
        connection = f"AccountName={ACCOUNT};AccountKey={KEY};BlobEndpoint=http://{self.host}/{ACCOUNT}"
        self.variables = {URL: f"az://{CONTAINER}", "AZURE_STORAGE_CONNECTION_STRING": connection}

    def request(self, method: str, key: str, tier: str = "", **parameters: str) -> bytes:
        """Send a request without a body for a blob, or for the container if the key is empty. It must succeed."""
        path = f"/{ACCOUNT}/{CONTAINER}/{key}".rstrip("/")
        headers = {"x-ms-access-tier": tier} if tier else {}
        headers |= {"x-ms-date": formatdate(usegmt=True), "x-ms-version": "2023-11-03"}
        # The signature covers eleven standard headers, which are all absent.
        lines = [method, *[""] * 11, *map(":".join, headers.items()), f"/{ACCOUNT}{path}"]
        text = "\n".join([*lines, *map(":".join, sorted(parameters.items()))])
        signature = base64.b64encode(hmac.digest(base64.b64decode(KEY), text.encode(), "sha256")).decode()
        headers["Authorization"] = f"SharedKey {ACCOUNT}:{signature}"
        with contextlib.closing(http.client.HTTPConnection(self.host, timeout=90)) as connection:
            connection.request(method, f"{path}?{urlencode(parameters)}", headers=headers)
            response = connection.getresponse()
            data = response.read()
        expect(f"{method} {key} succeeds ({response.status}, {data[:300]!r})", response.status < 300, True)
        return data

    def set_tier(self, key: str, tier: str) -> None:
        """Move a blob to an access tier."""
        self.request("PUT", key, tier, comp="tier")

    def sizes(self, prefix: str = "") -> dict[str, int]:
        page = ElementTree.fromstring(self.request("GET", "", restype="container", comp="list", prefix=prefix))
        expect("the marker of a second page", page.findtext("NextMarker", ""), "")
        return {it.findtext("Name", ""): int(it.findtext("*/Content-Length", "")) for it in page.iter("Blob")}

    def get(self, key: str) -> bytes:
        return self.request("GET", key)


@contextlib.contextmanager
def azurite(log_path: Path) -> Iterator[AzureContainer]:
    """Run Azurite in memory and without telemetry, and yield its empty container."""
    port = free_port()
    command = [prerequisites.program("node", "nodejs"), str(prerequisites.azurite()), "--disableTelemetry"]
    command += ["--inMemoryPersistence", "--blobHost", "127.0.0.1", "--blobPort", str(port)]
    environment = {"AZURITE_ACCOUNTS": f"{ACCOUNT}:{KEY}"}
    with log_path.open("wb") as log:
        process = subprocess.Popen(
            command, env=environment, cwd=log_path.parent, stdin=subprocess.DEVNULL, stdout=log, stderr=log
        )
    process_logs.announce(log_path, process)
    try:
        container = AzureContainer(port)
        eventually("Azurite creates the container", lambda: container.request("PUT", "", restype="container") == b"")
        yield container
    finally:
        process.kill()
        process.wait()
