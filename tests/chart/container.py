"""Runs a container of a pod as a process in its own namespaces, with this machine's /usr as the image."""

from __future__ import annotations

import contextlib
import os
import re
import shlex
import shutil
import subprocess
from pathlib import Path

import process_logs
from control_plane import Object

# The variables that the Dockerfile sets.
IMAGE_ENVIRONMENT = {"PATH": "/usr/local/bin:/usr/bin:/bin", "CHRONIK_HTTP_PORT": "9644"}


def build_root(root: Path, mounts: dict[str, tuple[Path, bool]]) -> None:
    """Create the mount points of a container's root directory."""
    for name in ["usr", "proc", "dev", "etc", *mounts]:
        target = root / name.lstrip("/")
        if name in mounts and mounts[name][0].is_file():
            target.touch()
        else:
            target.mkdir(parents=True, exist_ok=True)
    for name in ["bin", "sbin", "lib", "lib64"]:
        if not (root / name).is_symlink():
            (root / name).symlink_to(f"usr/{name}")
    (root / "etc/nsswitch.conf").write_text("hosts: files\n")
    (root / "etc/host.conf").write_text("multi on\n")


def expand(text: str, variables: dict[str, str]) -> str:
    """Expand $(NAME) and $$ as the kubelet does."""
    return re.sub(r"\$\$|\$\(([^)]*)\)", lambda match: variables.get(match[1], match[0]) if match[1] else "$", text)


class Container:
    """One run of a container. `mounts` maps a path to its source and to whether it is read-only."""

    def __init__(
        self,
        pod: Object,
        spec: Object,
        variables: dict[str, str],
        root: Path,
        mounts: dict[str, tuple[Path, bool]],
        log: Path,
    ) -> None:
        self.variables = IMAGE_ENVIRONMENT | variables
        for variable in spec.get("env", []):
            if "valueFrom" in variable:
                section, field = variable["valueFrom"]["fieldRef"]["fieldPath"].split(".")
                self.variables[variable["name"]] = pod[section][field]
            else:
                self.variables[variable["name"]] = expand(variable["value"], self.variables)
        security = pod["spec"]["securityContext"]
        self.user = [
            *("setpriv", f"--reuid={security['runAsUser']}", f"--regid={security['runAsGroup']}"),
            *(f"--groups={security['fsGroup']}", "--no-new-privs", "--bounding-set=-all"),
        ]
        build_root(root, mounts)
        is_read_only = spec["securityContext"]["readOnlyRootFilesystem"]
        steps = [["mount", "--bind", *(["-r"] if is_read_only else []), str(root), str(root)]]
        steps += [["mount", "--rbind", "/dev", f"{root}/dev"], ["mount", "-t", "proc", "proc", f"{root}/proc"]]
        for path, (source, is_read_only) in ({"/usr": (Path("/usr"), True)} | mounts).items():
            steps.append(["mount", "--bind", *(["-r"] if is_read_only else []), str(source), f"{root}{path}"])
        command = [expand(word, self.variables) for word in spec["command"] + spec.get("args", [])]
        steps.append(["exec", "chroot", str(root), *self._as_user(command)])
        network = f"--net=/run/netns/{pod['metadata']['uid']}"
        isolate = ["nsenter", network, "unshare", "--mount", "--pid", "--fork", "--kill-child", "sh", "-ec"]
        with log.open("a") as output:
            # As with a container runtime, the container's user may reopen its output.
            os.chown(log, security["runAsUser"], -1)
            script = "\n".join(map(shlex.join, steps))
            self.process = subprocess.Popen([*isolate, script], stdin=subprocess.DEVNULL, stdout=output, stderr=output)
        process_logs.announce(log, self.process)

    def _as_user(self, command: list[str]) -> list[str]:
        return [*self.user, "env", "-i", *(f"{name}={value}" for name, value in self.variables.items()), *command]

    def _init_pid(self) -> int:
        children = Path(f"/proc/{self.process.pid}/task/{self.process.pid}/children").read_text()
        return int(children)

    def signal(self, number: int) -> None:
        """Signal the container's first process, unless it has exited."""
        with contextlib.suppress(OSError, ValueError):
            os.kill(self._init_pid(), number)

    def execute(self, command: list[str], stdin: str = "", timeout_s: float = 300) -> subprocess.CompletedProcess[str]:
        """Run a command in the container, like `kubectl exec`."""
        enter = ["nsenter", f"--target={self._init_pid()}", "--mount", "--net", "--pid", "--root", "--wd"]
        return subprocess.run(
            enter + self._as_user(command), input=stdin, capture_output=True, text=True, timeout=timeout_s, check=False
        )


def install_programs(binary: Path, directory: Path) -> None:
    """Fill the image's /usr/local/bin."""
    directory.mkdir()
    shutil.copy(binary, directory / "chronik-server")
    (directory / "chronik").symlink_to("chronik-server")
