"""OpenID providers on loopback: npm's `oidc-provider`, and a mock that needs no Node.js and signs any claim."""

from __future__ import annotations

import json
import subprocess
import time
import uuid
from abc import abstractmethod
from contextlib import ExitStack
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote_plus

import process_logs
from ports import free_port
from registry_port import basic
from token_issuer import AUDIENCE, Issuer
from web_client import Request, Served, WebClient, query_of, serving

from cluster import eventually
from prerequisites import installed, program

CLIENT_ID, CLIENT_SECRET = "chronik", "the-client-secret-of-the-tests"
DISCOVERY = "/.well-known/openid-configuration"

Claims = dict[str, Any]


def person(name: str, *groups: str) -> Claims:
    """Return the claims of a user."""
    return {"preferred_username": name, "groups": list(groups)}


class Provider(ExitStack):
    """A provider with one client. It runs from `start` until `close`, and each start has a new signing key."""

    def __init__(self, directory: Path, redirect_url: str) -> None:
        super().__init__()
        self.directory, self.redirect_url, self.port = directory, redirect_url, free_port()
        self.url = f"http://127.0.0.1:{self.port}"

    @abstractmethod
    def start(self) -> None:
        """Start the provider, and wait until it responds."""

    @abstractmethod
    def token(self, claims: Claims) -> str:
        """Return an access token for Kafka's APIs and the registry."""

    @abstractmethod
    def authorize(self, url: str, claims: Claims) -> str:
        """Log in at the URL to which the console has redirected, and return the URL of the callback."""


class MockProvider(Provider):
    """Puts the claims into the ID token, where they replace the standard ones."""

    def start(self) -> None:
        self.issuer = Issuer(self.directory, uuid.uuid4().hex)
        self.id_tokens: dict[str, str] = {}
        self.enter_context(serving(self.port, self._respond))

    def token(self, claims: Claims) -> str:
        return self.issuer.token("subject", AUDIENCE, {"iss": self.url, "exp": time.time() + 900} | claims)[0]

    def authorize(self, url: str, claims: Claims) -> str:
        query, code = query_of(url), uuid.uuid4().hex
        self.id_tokens[code] = self.token({"aud": CLIENT_ID, "nonce": query["nonce"]} | claims)
        return f"{query['redirect_uri']}?code={code}&state={quote_plus(query['state'])}"

    def _respond(self, request: Request) -> Served:
        if request.path == "/jwks":
            body = self.issuer.keys
        elif request.path == DISCOVERY:
            paths = {"issuer": "", "authorization_endpoint": "/auth", "token_endpoint": "/token", "jwks_uri": "/jwks"}
            body = json.dumps({name: self.url + path for name, path in paths.items()}).encode()
        else:
            form = dict(parse_qsl(request.rfile.read(int(request.headers["Content-Length"])).decode()))
            body = json.dumps({"id_token": self.id_tokens.pop(form["code"])}).encode()
        return 200, [("Content-Length", str(len(body)))], body


class RealProvider(Provider):
    """Runs oidc-provider/provider.mjs. Clients that request their own tokens are `service`, in the group `services`."""

    def start(self) -> None:
        script = (
            installed(Path(__file__).parent / "oidc-provider/node_modules", "oidc-provider").parent / "provider.mjs"
        )
        self.accounts, log_path = self.directory / "accounts.json", self.directory / "provider.log"
        self.accounts.write_text(json.dumps({"service": person("service", "services")}))
        arguments = map(str, [script, self.port, CLIENT_SECRET, self.redirect_url, self.accounts])
        with log_path.open("ab") as log:
            process = subprocess.Popen([program("node", "nodejs"), *arguments], stdout=log, stderr=log)
        self.callback(self.enter_context(process).kill)
        process_logs.announce(log_path, process)
        eventually("the provider responds", lambda: WebClient().send(self.url + DISCOVERY).json())

    def _add_account(self, claims: Claims) -> str:
        account = uuid.uuid4().hex
        self.accounts.write_text(json.dumps(json.loads(self.accounts.read_text()) | {account: claims}))
        return account

    def token(self, claims: Claims) -> str:
        form = f"grant_type=client_credentials&account={self._add_account(claims)}".encode()
        response = WebClient().send(f"{self.url}/token", form, {"Authorization": basic(CLIENT_ID, CLIENT_SECRET)})
        return str(response.json()["access_token"])

    def authorize(self, url: str, claims: Claims) -> str:
        browser = WebClient()
        interaction = browser.redirect(f"{url}&login_hint={self._add_account(claims)}")
        return browser.redirect(browser.redirect(interaction))
