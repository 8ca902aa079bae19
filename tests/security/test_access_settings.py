"""Wrong, differing and premature settings of groups, single sign-on and the audit log."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from access_site import CALLBACK, GROUPS_CLAIM, SECRETS, Site
from archives import unpack
from brokers import Error
from identity_providers import person
from web_client import WebClient

import wire
from prerequisites import ROOT
from security import await_line

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]


@pytest.mark.parametrize(
    ("name", "value", "cause"),
    [
        pytest.param("audit.log", "{directory}", "audit.log", marks=pytest.mark.default(failure="audit-log")),
        ("audit.log", "{directory}/client-secret/audit.json", "Not a directory"),
        ("console.oidc.issuer.url", "", "needs console.oidc.issuer.url"),
        ("console.oidc.client.id", "", "needs console.oidc.client.id"),
        ("console.oidc.redirect.url", "", "needs console.oidc.redirect.url"),
        ("admin.password", "", "authorization is off"),
        ("console.oidc.issuer.url", "http://0.0.0.0:{port}", "only on loopback"),
        ("console.oidc.redirect.url", "http://0.0.0.0:{port}" + CALLBACK, "only on loopback"),
        ("console.oidc.redirect.url", "http://127.0.0.1:{port}/", CALLBACK),
        ("console.oidc.client.secret.file", "{directory}/absent", "cannot be read"),
        ("console.oidc.session.ms", "0", "console.oidc.session.ms"),
        ("console.password.login", "none", "console.password.login"),
        (GROUPS_CLAIM, "$.groups[0]", "$.realm_access.roles"),
    ],
)
def test_wrong_setting_stops_the_start_with_one_line(
    binary: Path, tmp_path: Path, name: str, value: str, cause: str
) -> None:
    site = Site(binary, tmp_path)
    site.node.configs[name] = value.format(directory=tmp_path, port=site.provider.port)
    done = subprocess.run(
        [binary], env=site.node.environment(), capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode > 0 and len(done.stderr.splitlines()) == 1 and cause in done.stderr, done.stderr
    assert not any(secret in done.stdout + done.stderr for secret in SECRETS)


def test_node_with_other_settings_is_reported_and_accepts_no_foreign_session(real_site: Site) -> None:
    site, node = real_site, real_site.brokers[1]
    assert "differs" not in site.tool.text("doctor", "configs", "--strict")
    browser = site.sign_on(person("victor", "contractors"))
    node.restart({GROUPS_CLAIM: "roles", "audit.log": ""})
    try:
        site.await_brokers()
        report = " ".join(site.tool.text("doctor", "configs", "--strict", code=10).split())
        assert f"{GROUPS_CLAIM} differs among the nodes" in report and "'roles' on node 2" in report
        assert "audit.log differs among the nodes" in report and "unset on node 2" in report
        assert [site.user_of(browser, it) for it in site.brokers] == ["victor", None]
    finally:
        node.restart({GROUPS_CLAIM: "groups", "audit.log": str(node.audit_path)})
        site.await_brokers()


def test_without_the_settings_groups_match_nothing_and_doctor_reports_their_acls(binary: Path, tmp_path: Path) -> None:
    site = Site(binary, tmp_path)
    removed = [GROUPS_CLAIM, "audit.log", *(name for name in site.node.configs if name.startswith("console.oidc."))]
    with site.running(dict.fromkeys(removed, "")):
        topic = site.topic("Group:payments").name
        with site.connect(person("wendy", "payments", "operators")) as channel:
            assert wire.fetch(channel.connection, topic)[0] == Error.TOPIC_AUTHORIZATION_FAILED
        assert GROUPS_CLAIM in site.tool.text("doctor", "acls", "--strict", code=10)
        assert "sso_url" not in WebClient().send(site.api("session")).json()


def test_groups_and_single_sign_on_begin_when_the_upgrade_is_finalized(binary: Path, tmp_path: Path) -> None:
    site, member = Site(binary, tmp_path), person("xena", "payments")
    unpack(ROOT / "tests/stored/format-11/node.tar.xz", site.node.data_dir)
    with site.running(), site.connect(member) as channel:
        topic = site.topic("Group:payments")
        assert wire.fetch(channel.connection, topic.name)[0] == Error.TOPIC_AUTHORIZATION_FAILED
        await_line(site.node, "groups in tokens are ignored")
        assert "finalize" in site.tool.text("doctor", "acls", "--strict", code=10)
        response = WebClient().send(site.api("oidc/login"))
        assert response.status == 503 and "chronik upgrade finalize" in response.text
        assert "CreateTopics" in [it.operation for it in site.events()]
        site.tool.text("upgrade", "finalize", "--yes")
        assert wire.fetch(channel.connection, topic.name)[0] == 0
        site.expect_access(member, topic, True)
