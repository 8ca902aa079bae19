"""`cargo-semver-checks` finds no break of the public crates since any release."""

from __future__ import annotations

import functools
import re
import shutil
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from commands import run

from prerequisites import CACHE, ROOT, installed

pytestmark = [
    pytest.mark.suite("semver"),
    pytest.mark.long,
    pytest.mark.heavy,
    pytest.mark.no_server,
    pytest.mark.needs("cargo-semver-checks", "rust", "git"),
]

CURRENT = "current"
# The public crates that each release has.
RELEASES = {
    "84b297c": ("protocol", "raft", "assignment"),
    "5908a2b": ("protocol", "raft", "client"),
    "e6809aa": ("protocol", "raft", "assignment", "client"),
    "2fda79e3": ("protocol", "raft", "assignment", "client"),
    "e4ba0ba0": ("protocol", "raft", "assignment", "client"),
    "b8ad0d34": ("protocol", "raft", "assignment", "client"),
}
CRATES = RELEASES | {CURRENT: ("protocol", "raft", "assignment", "client")}
WORKSPACE = ("Cargo.toml", "Cargo.lock", "rust-toolchain.toml", "crates")
RUSTDOC_JSON = {
    "RUSTC_BOOTSTRAP": "1",
    "RUSTDOCFLAGS": "-Zunstable-options --output-format=json --document-private-items "
    "--document-hidden-items --cap-lints=allow",
    "CARGO_INCREMENTAL": "0",
    "CARGO_PROFILE_DEV_DEBUG": "false",
    # The C libraries are built, but never run.
    "CFLAGS": "-O0",
    "AWS_LC_SYS_NO_JITTER_ENTROPY": "1",
}
ACCEPTED = Path(__file__).with_name("accepted_api_changes.txt")


def document(commit: str, directory: Path) -> Path:
    """Return a directory with the rustdoc JSON of a commit's crates, built with that commit's lock file."""
    source, archive, target = directory / commit, directory / "source.tar", directory / "target"
    source.mkdir()
    if commit == CURRENT:
        run("tar", "--create", "--file", archive, *WORKSPACE)
    else:
        run("git", "archive", "--output", archive, commit, *WORKSPACE)
    # All commits share a target directory, so the files must be newer than the previous build.
    run("tar", "--extract", "--touch", "--file", archive, cwd=source)
    # Without their own profiles, the commits share unoptimized builds of their dependencies.
    manifest = source / "Cargo.toml"
    manifest.write_text(re.sub(r"^\[profile.*\n(?:(?!\[).*\n)*", "", manifest.read_text(), flags=re.MULTILINE))
    packages = [f"--package=chronik-{crate}" for crate in CRATES[commit]]
    run(
        "cargo",
        "doc",
        "--locked",
        "--no-deps",
        "--lib",
        "--target-dir",
        target,
        *packages,
        cwd=source,
        variables=RUSTDOC_JSON,
    )
    return (target / "doc").rename(source / "doc")


@pytest.fixture(scope="module")
def rustdoc(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[str], Path]]:
    directory = tmp_path_factory.mktemp("semver")
    yield functools.cache(lambda commit: document(commit, directory))
    shutil.rmtree(directory)


def findings(report: str) -> set[str]:
    """Return each failure as `LINT: ITEM`, without its place in the source."""
    failures = re.findall(r"^--- failure (\w+):.*?^Failed in:\n((?:  [^\n]*\n)+)", report, re.MULTILINE | re.DOTALL)
    place = re.compile(r",? (previously )?(in|at) (file )?\S+:\d+$")
    return {f"{lint}: {place.sub('', line.strip())}" for lint, lines in failures for line in lines.splitlines()}


def accepted(commit: str) -> list[str]:
    rows = (line.split(maxsplit=1) for line in ACCEPTED.read_text().splitlines() if line and not line.startswith("#"))
    return [pattern for commits, pattern in rows if commits == "*" or commit in commits.split(",")]


@pytest.mark.parametrize(("commit", "crate"), [(commit, crate) for commit in RELEASES for crate in RELEASES[commit]])
def test_crate_is_compatible_with_the_release(rustdoc: Callable[[str], Path], commit: str, crate: str) -> None:
    program = installed(CACHE / "cargo-semver-checks/bin/cargo-semver-checks", "cargo-semver-checks")
    baseline, current = (rustdoc(name) / f"chronik_{crate}.json" for name in (commit, CURRENT))
    # Below version 1.0, a higher minor version would allow every break.
    options = [
        "--release-type=minor",
        "--color=never",
        f"--baseline-rustdoc={baseline}",
        f"--current-rustdoc={current}",
    ]
    done = subprocess.run([program, "semver-checks", *options], cwd=ROOT, capture_output=True, text=True, check=False)
    print(done.stdout, done.stderr)
    found, patterns = findings(done.stdout), accepted(commit)
    assert re.search(r" [1-9]\d* pass", done.stderr), "no check has run"
    assert bool(found) == bool(done.returncode), "the report has an unknown form"
    assert sorted(it for it in found if not any(re.fullmatch(pattern, it) for pattern in patterns)) == []
