"""Serves a realm file on loopback with Keycloak's URLs: discovery, keys, and tokens for its service account.

Usage: mock_realm.py FILE PORT. The test of docs/single-sign-on.md runs it, so that it needs no Keycloak.
"""

from __future__ import annotations

import json
import signal
import sys
import time
from pathlib import Path

from token_issuer import AUDIENCE, Issuer
from web_client import Request, Served, serving

TOKEN_S = 300


def serve(file: Path, port: int) -> None:
    """Serve until the process is killed. The client's credentials are not checked."""
    realm, issuer = json.loads(file.read_text()), Issuer(file.parent)
    url = f"http://127.0.0.1:{port}/realms/{realm['realm']}"
    (account,) = [it for it in realm["users"] if "serviceAccountClientId" in it]
    claims = {"iss": url, "preferred_username": account["username"], "groups": account["groups"]}
    endpoints = {"authorization_endpoint": "auth", "token_endpoint": "token", "jwks_uri": "certs"}
    discovery = {"issuer": url} | {name: f"{url}/protocol/openid-connect/{path}" for name, path in endpoints.items()}

    def respond(request: Request) -> Served:
        request.rfile.read(int(request.headers.get("Content-Length", 0)))
        if request.path.endswith("/certs"):
            body = issuer.keys
        elif request.path.endswith("/token"):
            token, _ = issuer.token("subject", AUDIENCE, claims | {"exp": time.time() + TOKEN_S})
            body = json.dumps({"access_token": token, "token_type": "Bearer", "expires_in": TOKEN_S}).encode()
        else:
            body = json.dumps(discovery).encode()
        return 200, [("Content-Type", "application/json"), ("Content-Length", str(len(body)))], body

    with serving(port, respond):
        signal.pause()


if __name__ == "__main__":
    serve(Path(sys.argv[1]), int(sys.argv[2]))
