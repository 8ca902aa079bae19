"""The formatters, linters and the type checker."""

from __future__ import annotations

import tomllib
from pathlib import Path

import pytest
from commands import cargo_messages, run
from runner import cargo

from prerequisites import CACHE, ROOT, installed

pytestmark = [pytest.mark.suite("scripts"), pytest.mark.default, pytest.mark.no_server]

SHELL_SCRIPTS = [
    ".ci/run",
    *(f"scripts/{name}" for name in ("test", "install-test-tools", "cluster", "compare", "package", "check-macos")),
    "scripts/build-dist",
    "scripts/soak",
    *(f"docker/{name}" for name in ("entrypoint", "health", "install", "run-as-owner", "start", "storage")),
    "scripts/lib/**/*.sh",
    "scripts/site",
    "tests/docs/**/*.sh",
    "tests/lib/as-namespace-root",
    "tests/packaging/stand_ins/*",
    "packaging/debian/p*",
    "packaging/python/launcher",
    "charts/chronik/files/*.sh",
]


def files(*patterns: str) -> list[Path]:
    return [path.relative_to(ROOT) for pattern in patterns for path in sorted(ROOT.glob(pattern))]


def git_files(*patterns: str) -> list[str]:
    return run("git", "ls-files", "--cached", "--others", "--exclude-standard", *patterns).splitlines()


def linter(name: str) -> Path:
    return installed(CACHE / "venv/tools/bin" / name, "linters")


@pytest.mark.suite("fmt")
@pytest.mark.needs("rustfmt")
def test_rust_is_formatted() -> None:
    run("cargo", "fmt", "--all", "--check")
    run("cargo", "fmt", "--check", "--manifest-path=tests/clients/rust/Cargo.toml")


@pytest.mark.suite("clippy")
@pytest.mark.needs("rust-tests", "clippy")
def test_rustc_and_clippy_have_no_warnings() -> None:
    assert cargo.is_optimized(), f"the build did not use Clippy; set {cargo.MODE}={cargo.OPTIMIZED}"
    messages = cargo_messages(cargo.test_build(cargo.ALL_TARGETS))
    warnings = {it["message"]["rendered"] for it in messages if it["reason"] == "compiler-message"}
    if warnings:
        pytest.fail("".join(sorted(warnings)), pytrace=False)


@pytest.mark.suite("clippy")
@pytest.mark.full
@pytest.mark.heavy
@pytest.mark.needs("clippy")
def test_rskafka_suite_passes_the_lints_of_the_workspace() -> None:
    """It is a separate workspace, which cannot inherit them."""
    options = []
    for tool, lints in tomllib.loads((ROOT / "Cargo.toml").read_text())["workspace"]["lints"].items():
        prefix = "" if tool == "rust" else f"{tool}::"
        options += [f"--{it if isinstance(it, str) else it['level']}={prefix}{name}" for name, it in lints.items()]
    crate = ["--manifest-path=tests/clients/rust/Cargo.toml", f"--target-dir={CACHE / 'target-rskafka'}"]
    run("cargo", "clippy", "--locked", "--all-features", *crate, "--", *options, "--deny=warnings")


@pytest.mark.suite("deny")
@pytest.mark.needs("rust", "cargo-deny")
def test_dependencies_have_accepted_licences_and_sources() -> None:
    run("cargo", "deny", "--locked", "check", "--hide-inclusion-graph", "bans", "licenses", "sources")


@pytest.mark.suite("macos")
@pytest.mark.long
@pytest.mark.heavy
@pytest.mark.needs("rust-macos")
def test_workspace_type_checks_for_macos() -> None:
    run(ROOT / "scripts/check-macos")


@pytest.mark.needs("shellcheck")
def test_shell_scripts_pass_shellcheck() -> None:
    run("shellcheck", "--external-sources", *files(*SHELL_SCRIPTS))


@pytest.mark.needs("linters")
def test_python_passes_ruff() -> None:
    run(linter("ruff"), "check", "--no-cache", "tests")
    run(linter("ruff"), "format", "--no-cache", "--check", "tests")
    for command in (["check"], ["format", "--check"]):
        run(linter("ruff"), *command, "--no-cache", "--config=tests/ruff.toml", "examples", "packaging")


@pytest.mark.needs("linters", "git")
def test_python_passes_mypy(tmp_path: Path) -> None:
    def with_unique_name(source: str) -> Path:
        """mypy refuses two modules of the same name, so it gets links to those."""
        if Path(source).stem not in ("conftest", "secured"):
            return Path(source)
        link = tmp_path / source.replace("/", "__")
        link.symlink_to(ROOT / source)
        return link

    sources = map(with_unique_name, git_files("*.py"))
    # The client libraries are not installed in mypy's environment.
    options = ["--config-file=tests/mypy.ini", f"--cache-dir={CACHE / 'mypy'}", "--disable-error-code=import-not-found"]
    run(linter("mypy"), *options, *sources)


@pytest.mark.needs("biome", "git")
def test_javascript_passes_biome() -> None:
    sources = git_files("*.js", "*.mjs", "*.cjs", ":!crates/chronik-console/web/vendor")
    directory = ROOT / "tests/workspace/biome"
    biome = installed(directory / "node_modules/.bin/biome", "biome")
    run(biome, "lint", f"--config-path={directory}", "--error-on-warnings", *sources)


@pytest.mark.needs("go")
def test_go_is_formatted() -> None:
    modules = [path.parent for path in files("tests/*/*/go.mod", "tests/*/*/go/go.mod")]
    assert run("gofmt", "-l", *modules) == ""


@pytest.mark.needs("actionlint", "shellcheck")
def test_workflows_pass_actionlint() -> None:
    run(installed(CACHE / "actionlint/bin/actionlint", "actionlint"), *files(".github/workflows/*.yml"))
