"""A real S3 server on loopback, MinIO, and the few requests with which tests examine its bucket."""

from __future__ import annotations

import hashlib
import hmac
import http.client
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from urllib.parse import quote
from xml.etree import ElementTree

import process_logs
from ports import free_port

import prerequisites
from checks import expect
from cluster import CLUSTERS_IN, eventually

BUCKET, REGION = "chronik", "us-east-1"
ACCESS_KEY, SECRET_KEY = "chronik-tests", "the-secret-key-of-the-tests"


def client_variables(port: int) -> dict[str, str]:
    """Return a client's variables for a loopback endpoint. With static keys, it never calls a metadata service."""
    return {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{port}",
        "AWS_ALLOW_HTTP": "true",
        "AWS_REGION": REGION,
        "AWS_ACCESS_KEY_ID": ACCESS_KEY,
        "AWS_SECRET_ACCESS_KEY": SECRET_KEY,
        "NO_PROXY": "127.0.0.1",
    }


def forget_cloud_variables() -> None:
    """Keep the developer's own credentials and endpoints from the processes that this one starts."""
    for name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_"))]:
        del os.environ[name]


def signed_headers(method: str, host: str, path: str, query: str, body: bytes) -> dict[str, str]:
    """Return the headers of a request with AWS Signature Version 4. The query must be sorted and encoded."""
    now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
    headers = {"host": host, "x-amz-content-sha256": digest, "x-amz-date": now}
    names, scope = ";".join(headers), f"{now[:8]}/{REGION}/s3/aws4_request"
    canonical = "\n".join([method, path, query, *(f"{name}:{it}" for name, it in headers.items()), "", names, digest])
    text = "\n".join(["AWS4-HMAC-SHA256", now, scope, hashlib.sha256(canonical.encode()).hexdigest()])
    signature = f"AWS4{SECRET_KEY}".encode()
    for part in [*scope.split("/"), text]:
        signature = hmac.digest(signature, part.encode(), "sha256")
    credential = f"Credential={ACCESS_KEY}/{scope}, SignedHeaders={names}, Signature={signature.hex()}"
    return headers | {"authorization": f"AWS4-HMAC-SHA256 {credential}"}


class S3Server:
    """A MinIO process with one bucket. It runs inside a `with` statement."""

    def __init__(self, log_path: Path) -> None:
        program = prerequisites.minio()
        self.port = free_port()
        self.directory = Path(tempfile.mkdtemp(prefix="chronik-minio-", dir=CLUSTERS_IN))
        environment = {"MINIO_ROOT_USER": ACCESS_KEY, "MINIO_ROOT_PASSWORD": SECRET_KEY}
        environment |= {"MINIO_UPDATE": "off", "MINIO_BROWSER": "off", "HOME": str(self.directory)}
        command = [str(program), "server", "--quiet", "--address", f"127.0.0.1:{self.port}", f"{self.directory}/data"]
        with log_path.open("wb") as log:
            self.process = subprocess.Popen(
                command, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True
            )
        process_logs.announce(log_path, self.process)

    def __enter__(self) -> S3Server:
        try:
            eventually("MinIO creates the bucket", lambda: self.request("PUT", "") is not None)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.kill()
        self.process.wait()
        shutil.rmtree(self.directory, ignore_errors=True)

    def request(self, method: str, key: str, parameters: dict[str, str] | None = None, body: bytes = b"") -> bytes:
        """Send a request for an object, or for the bucket if the key is empty. It must succeed."""
        host, path = f"127.0.0.1:{self.port}", quote(f"/{BUCKET}/{key}")
        query = "&".join(f"{name}={quote(value, safe='')}" for name, value in sorted((parameters or {}).items()))
        connection = http.client.HTTPConnection(host, timeout=90)
        try:
            connection.request(method, f"{path}?{query}", body, signed_headers(method, host, path, query, body))
            response = connection.getresponse()
            data = response.read()
        finally:
            connection.close()
        expect(f"{method} {key} succeeds ({response.status}, {data[:300]!r})", response.status < 300, True)
        return data

    def sizes(self, prefix: str) -> dict[str, int]:
        """Return the size of each object below a prefix, by its key."""
        sizes: dict[str, int] = {}
        parameters = {"list-type": "2", "prefix": prefix}
        while True:
            page = ElementTree.fromstring(self.request("GET", "", parameters))
            for entry in page.iterfind("{*}Contents"):
                sizes[entry.findtext("{*}Key", "")] = int(entry.findtext("{*}Size", ""))
            if not (token := page.findtext("{*}NextContinuationToken")):
                return sizes
            parameters["continuation-token"] = token

    def multipart_upload_count(self) -> int:
        """Return the number of unfinished multipart uploads. Their parts take space, but no listing shows them."""
        return len(ElementTree.fromstring(self.request("GET", "", {"uploads": ""})).findall("{*}Upload"))
