"""The man page describes the commands and options that the programs have."""

from __future__ import annotations

import re
import subprocess
from pathlib import Path

import pytest

from prerequisites import ROOT

pytestmark = [pytest.mark.suite("docs", processes=3), pytest.mark.default, pytest.mark.chronik_only]


def section(title: str) -> str:
    page = (ROOT / "packaging/chronik.1").read_text().replace("\\-", "-")
    return page.split(f"\n.SH {title}\n")[1].split("\n.SH ")[0]


@pytest.mark.parametrize("name", ["chronik", "chronik-server"])
def test_man_page_has_every_command_and_only_real_options(binary: Path, name: str) -> None:
    usage = subprocess.check_output([name, "--help"], executable=binary, text=True)
    listing = usage.split("Commands:\n")[1].split("\n\n")[0]
    commands = {
        command: re.sub(r"\.?(?: \[alias.*)?$", "", " ".join(summary.split())) + "."
        for command, summary in re.findall(r"(?m)^  (?!help )(\S+) +(.*(?:\n {6,}.*)*)", listing)
    }
    assert dict(re.findall(r"\.TP\n\.B (\S+)\n(.*)", section(f"COMMANDS OF {name.upper()}"))) == commands
    flag = re.compile(r"--[a-z-]+")
    assert set(flag.findall(section(f"OPTIONS OF {name.upper()}"))) <= set(flag.findall(usage))
