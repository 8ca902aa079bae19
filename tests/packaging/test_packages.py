"""Each way of installing Chronik serves a client, away from the checkout."""

from __future__ import annotations

import os
import shutil
import subprocess
from pathlib import Path

import kafka
import pytest
from installed_root import run_in_new_root

from prerequisites import CACHE, ROOT, program

pytestmark = [
    pytest.mark.suite("packages"),
    pytest.mark.long,
    pytest.mark.needs("packaging", "iproute2", "kcat"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

ROUND_TRIP = """
chronik topic create orders
echo hello | kcat -b localhost:9092 -P -t orders -X acks=all
test "$(kcat -b localhost:9092 -C -t orders -e)" = hello
"""
PYTHON_ROUND_TRIP = """
from kafka import KafkaConsumer, KafkaProducer
KafkaProducer(acks="all").send("orders", b"hello").get(60)
assert next(KafkaConsumer("orders", auto_offset_reset="earliest", consumer_timeout_ms=60000)).value == b"hello"
"""
COMPLETE = """
COMP_WORDS=(chronik topic describe ord) COMP_CWORD=3 COMP_TYPE=9
# The lookup of topics gives up after 300 ms.
until _clap_complete_chronik chronik ord && [ "${COMPREPLY[*]}" = orders ]; do ((SECONDS < 300)); done
"""


@pytest.fixture(scope="module")
def packages(binary: Path, tmp_path_factory: pytest.TempPathFactory) -> Path:
    program("kcat")
    program("dpkg-shlibdeps", "dpkg-dev")
    directory = tmp_path_factory.mktemp("packages")
    subprocess.run([ROOT / "scripts/package", "--binary", binary, "--output", "with space"], cwd=directory, check=True)
    return directory / "with space"


@pytest.mark.root
def test_deb_passes_lintian(packages: Path) -> None:
    [deb] = packages.glob("*.deb")
    subprocess.run([program("lintian"), "--allow-root", "--fail-on", "error,warning", deb], check=True)


@pytest.mark.root
def test_deb_serves_a_client_and_keeps_its_data_and_settings(packages: Path, tmp_path: Path) -> None:
    program("systemd-analyze", "systemd")
    script = f"""
        (cd /packages && sha256sum --check *.sha256)
        dpkg --install /packages/*.deb
        chronik-server check --config /etc/chronik/chronik.toml --audit-log /var/log/chronik/audit.json
        findings=$(systemd-analyze verify --man=no /lib/systemd/system/chronik.service 2>&1)
        [[ $findings != *chronik* ]]
        systemctl start chronik
        chronik status --wait 5m
        {ROUND_TRIP}
        source /usr/share/bash-completion/completions/chronik
        {COMPLETE}
        zgrep 'EXIT STATUS' /usr/share/man/man1/chronik.1.gz
        test -z "$(ss -Hltn | grep -vF -e 127.0.0.1: -e '[::1]:')"
        systemctl stop chronik
        echo 'num.partitions = 7' >>/etc/chronik/chronik.toml
        sed -i 's/^#audit/audit/' /etc/chronik/chronik.toml
        dpkg --install /packages/*.deb
        systemctl start chronik
        chronik status --wait 5m
        test "$(kcat -b localhost:9092 -C -t orders -e)" = hello
        chronik config get num.partitions | grep -w 7
        logrotate --force /etc/logrotate.d/chronik
        until grep CreateTopics /var/log/chronik/audit.json; do
            chronik topic create "t$SECONDS" --if-not-exists
            ((SECONDS < 600))
        done
        systemctl stop chronik
        dpkg --purge chronik
        test ! -e /usr/bin/chronik -a ! -e /etc/chronik -a ! -e /etc/logrotate.d/chronik
        test -s /var/log/chronik/audit.json.1
        ls /var/lib/chronik
    """
    assert "orders-0" in run_in_new_root(tmp_path, packages, script)


@pytest.mark.root
def test_tarball_serves_a_client_and_its_commented_settings_are_valid(packages: Path, tmp_path: Path) -> None:
    script = f"""
        tar -xzf /packages/*.tar.gz -C /usr/local --strip-components 1 --no-overwrite-dir
        useradd --system --user-group --home-dir /var/lib/chronik chronik
        install -D -m 644 /usr/local/share/doc/chronik/chronik.toml /etc/chronik/chronik.toml
        systemctl start chronik
        chronik status --wait 5m
        {ROUND_TRIP}
        systemctl stop chronik
        grep '(replace-node.md)' /usr/local/share/doc/chronik/docs/index.md
        test -s /usr/local/share/doc/chronik/docs/replace-node.md
        zgrep -c 'Permission is hereby granted' /usr/local/share/doc/chronik/third-party-licenses.gz
        head -c 32 /dev/urandom | base64 >/etc/chronik/cluster-secret
        sed -i '/^#tls/!s/^#\\([a-z]\\)/\\1/' /etc/chronik/chronik.toml
        chronik-server client-properties | grep security.protocol
    """
    assert "security.protocol=SASL_PLAINTEXT" in run_in_new_root(tmp_path, packages, script)


@pytest.mark.root
def test_git_install_gives_both_programs_and_names_the_commit(tmp_path: Path) -> None:
    """Installs the last commit, without uncommitted changes."""
    commit = subprocess.check_output(["git", "rev-parse", "HEAD"], cwd=ROOT, text=True).strip()
    prefix, target = tmp_path / "prefix", CACHE / "target-install"
    # Cargo assumes that the files of a Git checkout never change, so it would reuse the crates of another commit.
    for crate in (ROOT / "crates").iterdir():
        shutil.rmtree(target / "release/build" / crate.name, ignore_errors=True)
    install = [os.environ.get("CARGO", "cargo"), "install", "--locked", "--git", ROOT.as_uri(), "chronik-server"]
    options = ["--rev", commit, "--root", str(prefix), "--target-dir", str(target)]
    subprocess.run(install + options, cwd=ROOT, check=True)
    shutil.copytree(Path(kafka.__file__).parent, prefix / "kafka")
    (prefix / "round_trip.py").write_text(PYTHON_ROUND_TRIP)
    script = """
        PATH=/packages/bin:$PATH
        cd /tmp
        chronik-server >&2 &
        chronik status --wait 5m >&2
        chronik topic create orders >&2
        python3 /packages/round_trip.py >&2
        chronik-server --version
        chronik --version
    """
    (tmp_path / "root").mkdir()
    lines = run_in_new_root(tmp_path / "root", prefix, script).splitlines()
    assert [line.split()[::2] for line in lines] == [
        [name, f"({commit[:10]})"] for name in ("chronik-server", "chronik")
    ]
