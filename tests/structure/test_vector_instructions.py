"""Checksums, codecs and ciphers can use the CPU's vector instructions on each supported architecture."""

from __future__ import annotations

import subprocess
import tomllib

import pytest

from prerequisites import ROOT

pytestmark = [pytest.mark.suite("scripts"), pytest.mark.default, pytest.mark.no_server]

# Without these features, a library detects no instructions at run time. sha1, sha2 and aes need none, and
# lz4_flex, snap, siphasher and md-5 have no vector code. zlib-rs selects AVX-512 only at compile time.
REQUIRED = {"zlib-rs": "std", "twox-hash": "std", "crc-fast": "std", "memchr": "std", "base64": "simd-unsafe"}
# These remove zstd's assembly and its BMI2 code.
FORBIDDEN = {"zstd-sys": {"no_asm", "thin", "rust-backend"}}


@pytest.mark.parametrize("target", ["x86_64-unknown-linux-gnu", "aarch64-unknown-linux-gnu"])
@pytest.mark.parametrize("package", ["chronik-server", "chronik-protocol"])
def test_libraries_detect_vector_instructions(package: str, target: str) -> None:
    command = f"cargo tree --locked -p {package} --target {target} -e normal,no-proc-macro --prefix none -f{{p}}|{{f}}|"
    lines = subprocess.check_output(command.split(), cwd=ROOT, text=True).splitlines()
    crates = [(line.split()[0], set(line.split("|")[1].split(","))) for line in lines]
    if package == "chronik-server":
        assert {name for name, _ in crates} >= REQUIRED.keys() | FORBIDDEN.keys()
    assert [name for name, features in crates if name in REQUIRED and REQUIRED[name] not in features] == []
    assert [name for name, features in crates if features & FORBIDDEN.get(name, set())] == []


def test_release_build_does_not_optimize_them_for_size() -> None:
    """The compiler would not vectorize or inline them, and aws-lc would leave out its AVX-512 ciphers."""
    packages = tomllib.loads((ROOT / "Cargo.toml").read_text())["profile"]["release"]["package"]
    for name in [*REQUIRED, *FORBIDDEN, "aws-lc-sys", "lz4_flex", "sha1", "sha2", "siphasher", "snap"]:
        assert packages[name]["opt-level"] in (1, 2, 3), name
