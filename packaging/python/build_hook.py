"""Adds the programs to the wheel, and tags it with the platform that they need.

The server is the one that CHRONIK_BINARY names. Without that variable, Cargo builds it.
"""

from __future__ import annotations

import os
import platform
import re
import shutil
import struct
import subprocess
import sys
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

ROOT = Path(__file__).resolve().parents[2]
# The libraries that every manylinux system has, of those that a Rust program may use.
SYSTEM_LIBRARY = re.compile(r"(lib(c|m|dl|rt|util|pthread|gcc_s)|ld-linux[\w-]*)\.so\.\d+")
ELF_MACHINES = {62: "x86_64", 183: "aarch64"}
SHT_GNU_VERNEED = 0x6FFFFFFE


class AddPrograms(BuildHookInterface):  # type: ignore[misc]
    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        server = given_server() or build_server()
        launcher = Path(__file__).with_name("launcher")
        build_data["shared_scripts"] = {str(server): "chronik-server", str(launcher): "chronik"}
        build_data["pure_python"] = False
        build_data["tag"] = f"py3-none-{platform_tag(server)}"
        # scripts/package puts the list there.
        licenses = server.parents[1] / "share/doc/chronik/third-party-licenses.gz"
        if licenses.exists():
            build_data["extra_metadata"] = {str(licenses): licenses.name}


def version() -> str:
    """Return the version of the server."""
    if server := given_server():
        return subprocess.check_output([server, "--version"], text=True).split()[1]
    versions: list[str] = re.findall(r'(?m)^version = "(.+)"', (ROOT / "Cargo.toml").read_text(encoding="utf-8"))
    return versions[0]


def given_server() -> Path | None:
    path = os.environ.get("CHRONIK_BINARY")
    if path and not (Path(path).is_absolute() and Path(path).is_file()):
        sys.exit(f"CHRONIK_BINARY is '{path}'; set it to the absolute path of a chronik-server, or unset it")
    return Path(path) if path else None


def build_server() -> Path:
    if not shutil.which("cargo"):
        sys.exit(
            "cannot compile Chronik: cargo is not on the PATH. Install Rust from https://rustup.rs and a C compiler, "
            "or install a wheel that scripts/package has built"
        )
    target = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
    build = ["cargo", "build", "--release", "--locked", "--bin", "chronik-server", "--target-dir", str(target)]
    subprocess.run(build, cwd=ROOT, check=True)
    return target / "release/chronik-server"


def platform_tag(server: Path) -> str:
    """Return the tag of the oldest platform that can run the server."""
    if sys.platform == "darwin":
        return f"macosx_{platform.mac_ver()[0].split('.')[0]}_0_{platform.machine()}"
    elf = server.read_bytes()
    machine = ELF_MACHINES.get(int.from_bytes(elf[18:20], "little")) if elf.startswith(b"\x7fELF\x02\x01") else None
    needs = needed_versions(elf) if machine else []
    # Packed relocations have a version name of their own.
    names = " ".join(name for _, name in needs).replace("GLIBC_ABI_DT_RELR", "GLIBC_2.36")
    minors = [int(minor) for minor in re.findall(r"GLIBC_2\.(\d+)", names)]
    if minors and all(SYSTEM_LIBRARY.fullmatch(library) for library, _ in needs):
        return f"manylinux_2_{max(17, *minors)}_{machine}"
    return f"linux_{machine or platform.machine()}"


def needed_versions(elf: bytes) -> list[tuple[str, str]]:
    """Return each library and symbol version that a 64-bit little-endian ELF file needs, as `readelf -V` does."""
    table, size, count = struct.unpack_from("<Q10xHH", elf, 0x28)
    # The type, the offset, the index of the string table and the number of entries.
    sections = [struct.unpack_from("<4xI16xQ8xII", elf, table + index * size) for index in range(count)]
    needs = []
    for _, start, strings, library_count in (section for section in sections if section[0] == SHT_GNU_VERNEED):
        names, entry = sections[strings][1], start
        for _ in range(library_count):
            version_count, library, first, next_entry = struct.unpack_from("<2xHIII", elf, entry)
            auxiliary = entry + first
            for _ in range(version_count):
                name, next_auxiliary = struct.unpack_from("<8xII", elf, auxiliary)
                needs.append((string_at(elf, names + library), string_at(elf, names + name)))
                auxiliary += next_auxiliary
            entry += next_entry
    return needs


def string_at(elf: bytes, offset: int) -> str:
    return elf[offset : elf.index(0, offset)].decode()
