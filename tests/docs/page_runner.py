"""Runs the blocks of a page in one shell, and compares what they print with the page."""

from __future__ import annotations

import os
import pty
import re
import select
import shlex
import subprocess
import tempfile
import time
from dataclasses import dataclass
from pathlib import Path

from namespaces import unshare
from pages import ROOT, SETUP, Block, is_as_shown, with_output

PAGE_S_MAX = 900
# Printed before each step, to separate their outputs.
MARK = "\x1e"
# The name under which the manual shows the working directory.
SHOWN_DIRECTORY = "/srv/demo"


@dataclass
class Step:
    """A command, and where it comes from."""

    place: str
    command: str
    # For a command whose output is compared: its block, and its index there.
    source: tuple[Block, int] | None = None

    def complaint(self, printed: str) -> str | None:
        """Return how the output differs from the page."""
        if not self.source:
            return None
        block, index = self.source
        command, shown = block.commands()[index]
        if block.rule.prints or is_as_shown(shown, printed, block.rule.varies):
            return None
        expected = f"the page shows\n{shown}" if block.language == "console" else "its block is no `console` block"
        return f"{self.place}: {command}prints\n{printed}and {expected}"


def on_terminal(command: list[str], environment: dict[str, str]) -> tuple[int, str]:
    """Run a command in an empty directory, confirming each prompt with y. Return its exit code and output."""
    terminal, end = pty.openpty()
    sent, deadline = b"", time.monotonic() + PAGE_S_MAX
    with tempfile.TemporaryDirectory(prefix="chronik-docs-") as directory:
        process = subprocess.Popen(command, stdin=end, stdout=end, stderr=end, cwd=directory, env=environment)
        try:
            while time.monotonic() < deadline:
                has_ended = process.poll() is not None
                if select.select([terminal], [], [], 0.1)[0]:
                    sent += os.read(terminal, 65536)
                    if sent.endswith(b"[y/N] "):
                        os.write(terminal, b"y\n")
                elif has_ended:
                    break
        finally:
            process.kill()
            process.wait()
            os.close(end)
            os.close(terminal)
    text = sent.decode(errors="replace").replace("\r\n", "\n").replace(directory, SHOWN_DIRECTORY)
    # Remove progress lines, which a terminal would overwrite.
    return process.returncode, re.sub(f"[^\n{MARK}]*\r\x1b\\[K", "", text)


def run_steps(steps: list[Step], environment: dict[str, str]) -> None:
    """Run steps in one shell. Every process that they start is killed when the shell exits."""
    steps = [Step("stage.sh", 'source "$ROOT/tests/docs/stage.sh"'), *steps]
    script = "".join(f"printf '{MARK}'\n{step.command}\n" for step in steps)
    apart = unshare("--net", "--pid", "--kill-child", "--mount-proc")
    code, sent = on_terminal([*apart, "bash", "-c", script], environment)
    assert MARK in sent, f"the shell did not start: {sent}"
    results = list(zip(steps, sent.split(MARK)[1:], strict=not code))
    failure = []
    if code:
        step, printed = results.pop()
        failure = [f"{step.place}: exit code {code} of\n{step.command}\n{printed[-3000:]}"]
    differing = [(step, printed, text) for step, printed in results if (text := step.complaint(printed))]
    if os.environ.get("UPDATE_MANUAL"):
        # From the end, so that the line numbers of the remaining blocks stay valid.
        differing = [it for it in reversed(differing) if not update_page(*it[:2])][::-1]
    assert not differing and not failure, "\n".join([text for *_, text in differing] + failure)


def update_page(step: Step, printed: str) -> bool:
    """Write a command's output into its page. Return false if its block cannot show output."""
    assert step.source
    block, index = step.source
    if block.language != "console":
        return False
    for old, new in block.rule.replace.items():
        printed = printed.replace(new, old) if new else printed
    page, line = block.place.split(":")
    (ROOT / page).write_text(with_output((ROOT / page).read_text(), int(line), index, printed))
    return True


def steps_of_block(block: Block) -> list[Step]:
    """Return the steps that run a block under its rule."""
    rule, steps, last = block.rule, [], []
    if rule.file:
        steps.append(Step(block.place, f"printf %s {shlex.quote(block.text)} >{rule.file}"))
    for index, (command, shown) in enumerate([] if rule.file else block.commands()):
        if rule.background:
            steps.append(Step(block.place, f": >background.log; background {shlex.quote(command.strip())}"))
            if shown:
                last = [Step(block.place, "cat background.log", (block, index))]
            continue
        code = next((code for text, code in rule.exits.items() if text in command), 0)
        failing = f"code=0; {{ {command}}} || code=$?; [ $code = {code} ] || {{ echo exit code $code; false; }}"
        steps.append(Step(block.place, failing if code else command, (block, index)))
    return [Step(block.place, rule.before), *steps, Step(block.place, rule.after), *last]


def steps_of(chosen: list[Block]) -> list[Step]:
    """Return the steps that run the blocks of a page."""
    first = chosen[0]
    functions = SETUP / f"{Path(first.place.partition(':')[0]).stem}.sh"
    steps = [Step(functions.name, f"source {shlex.quote(str(functions))}")] if functions.exists() else []
    if not (first.rule.before or first.rule.background):
        steps.append(Step(first.place, "one_node"))
    return steps + [step for block in chosen for step in steps_of_block(block)]
