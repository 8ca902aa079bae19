"""A revocation sees only committed sessions, so one from single sign-on must not outlast the lack of a quorum."""

from __future__ import annotations

from pathlib import Path

import pytest
from access_site import Site
from identity_providers import person
from web_client import WebClient

from cluster import eventually
from security import PASSWORD

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]


def test_uncommitted_single_sign_on_session_ends_when_the_quorum_returns(binary: Path, tmp_path: Path) -> None:
    with Site(binary, tmp_path, is_cluster=True).running() as site:
        committed, by_password, controller = site.sign_on(person("early")), WebClient(), site.nodes[2]
        controller.kill()
        uncommitted = site.sign_on(person("late"))
        by_password.post(site.api("login"), {"user": "admin", "password": PASSWORD}).json()
        assert site.user_of(uncommitted) == "late"
        controller.spawn()
        controller.wait_until_ready()

        def users() -> set[tuple[str | None, ...]]:
            browsers = (committed, by_password, uncommitted)
            return {tuple(site.user_of(browser, node) for browser in browsers) for node in site.brokers}

        eventually("only that session has ended", lambda: users() == {("early", "admin", None)})
