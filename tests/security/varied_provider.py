"""A mock provider whose discovery document, access tokens and UserInfo a test chooses."""

from __future__ import annotations

import base64
import json
import ssl
import uuid
from pathlib import Path
from urllib.parse import parse_qsl

from identity_providers import DISCOVERY, Claims, MockProvider
from token_issuer import Issuer, encoded
from web_client import Request, Served, serving


class VariedProvider(MockProvider):
    """Every login gets `access_token`, and `user_info` with its status. `metadata` extends the discovery document."""

    def __init__(self, directory: Path, redirect_url: str) -> None:
        super().__init__(directory, redirect_url)
        self.tls: ssl.SSLContext | None = None
        self.metadata: Claims = {}
        self.access_token = "opaque"
        self.user_info = (200, '{"sub": "subject"}')

    def start(self) -> None:
        self.issuer, self.id_tokens = Issuer(self.directory, uuid.uuid4().hex), {}
        self.enter_context(serving(self.port, self._respond, self.tls))

    def token(self, claims: Claims) -> str:
        """A claim that is None is omitted, also a standard one."""
        header, payload, _ = super().token(claims).split(".")
        kept = {name: it for name, it in json.loads(base64.urlsafe_b64decode(payload + "==")).items() if it is not None}
        signed = f"{header}.{encoded(kept)}"
        signature = self.issuer.openssl("dgst", "-sha256", "-sign", str(self.issuer.key), stdin=signed.encode())
        return f"{signed}.{encoded(signature)}"

    def _respond(self, request: Request) -> Served:
        if request.path == "/token":
            form = dict(parse_qsl(request.rfile.read(int(request.headers["Content-Length"])).decode()))
            tokens = {"id_token": self.id_tokens.pop(form.get("code", ""), None), "access_token": self.access_token}
            status, text = 200, json.dumps(tokens)
        elif request.path == "/userinfo":
            status, text = self.user_info
        else:
            status, _, body = super()._respond(request)
            extra = {"userinfo_endpoint": f"{self.url}/userinfo"} | self.metadata if request.path == DISCOVERY else {}
            text = json.dumps(json.loads(body) | extra)
        return status, [("Content-Length", str(len(text)))], text.encode()
