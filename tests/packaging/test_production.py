"""The guide "Three hosts", followed as written on three hosts and a workstation.

Each is a copy of this machine in namespaces of its own, on a network that reaches nothing else. Its /dev has one disk,
which is an image file. The scripts in `stand_ins` replace systemd, sudo and scp, and MinIO serves the bucket.
"""

from __future__ import annotations

import contextlib
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from installed_root import NEW_ROOT, PATH
from namespaces import unshare
from pages import Block, blocks, is_as_shown
from s3_server import ACCESS_KEY, SECRET_KEY

import prerequisites
from cluster import eventually
from prerequisites import CACHE, ROOT, program

pytestmark = [
    pytest.mark.suite("packages"),
    pytest.mark.long,
    pytest.mark.root,
    pytest.mark.needs("packaging", "minio", "prometheus"),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]

NODES = ["node1", "node2", "node3"]
ADDRESSES = {name: f"10.0.0.{number}" for number, name in enumerate([*NODES, "workstation"], 1)}
REPLACEMENTS = {
    "YOUR_KEY_ID": ACCESS_KEY,
    "YOUR_SECRET_KEY": f"{SECRET_KEY}\nAWS_ENDPOINT_URL=http://workstation:9000",
    # The hosts reach no mirror, and Prometheus is not installed as a service.
    "sudo apt update": "",
    "sudo systemctl restart prometheus": "setpriv --reuid prometheus --regid prometheus --clear-groups prometheus "
    "--config.file /etc/prometheus/prometheus.yml --storage.tsdb.path /tmp/prometheus >prometheus.log 2>&1 &",
}
EXPORTS = "/root/.exports"
# The arguments are a new directory, the test's directory, the host's name, its disk, and the directory of the tools.
BOOT = f"""
mkdir "$1"
{NEW_ROOT}
mkdir homes root sys
mount --bind "$2/homes" homes
mount --bind "$2/homes/$3" root
mkdir -p ".$5"
mount --bind -r "$5" ".$5"
mount -t tmpfs dev dev
cp -a /dev/null /dev/zero /dev/random /dev/urandom /dev/fd /dev/stdin /dev/stdout /dev/stderr dev
cp -aL "$4" dev/nvme1n1
cp "$2/hosts" .
hostname "$3"
exec chroot . sh -ec 'rm -f /etc/hosts /etc/fstab; mv /hosts /etc; touch {EXPORTS}; exec sleep infinity'
"""


class Host:
    """A machine, which lives as long as its first process."""

    def __init__(self, stack: contextlib.ExitStack, site: Path, name: str) -> None:
        (site / "homes" / name).mkdir(parents=True)
        image = site / f"{name}.img"
        with image.open("wb") as file:
            file.truncate(20 << 30)
        disk = subprocess.check_output(["losetup", "--find", "--show", image], text=True).strip()
        stack.callback(subprocess.run, ["losetup", "--detach", disk], check=True)
        isolate = unshare("--net", "--uts", "--pid", "--fork", "--kill-child")
        process = subprocess.Popen([*isolate, "sh", "-ec", BOOT, "sh", site / name, site, name, disk, CACHE.resolve()])
        stack.callback(process.wait)
        stack.callback(process.kill)
        eventually(f"{name} is up", (site / "homes" / name / Path(EXPORTS).name).exists)
        self.pid = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().strip()

    def run(self, script: str) -> str:
        """Run commands in root's home directory, with the variables that earlier ones have exported."""
        script = f"cd; . {EXPORTS}\n{script}\nexport -p >{EXPORTS}"
        enter = ["nsenter", "--target", self.pid, "--mount", "--net", "--uts", "--pid", "--root", "--wd"]
        path = f"{PATH}:{CACHE.resolve()}/bin"
        command = [*enter, "timeout", "600", "bash", "-eo", "pipefail", "-c", script]
        done = subprocess.run(command, env={"PATH": path, "HOME": "/root"}, stdout=subprocess.PIPE, check=False)
        print(script, done.stdout.decode(), sep="\n")
        assert done.returncode == 0, script
        return done.stdout.decode()

    def configure_network(self, commands: str) -> None:
        """Run commands of `ip` in this host's network. They name other hosts by `pid`."""
        command = ["nsenter", "--target", self.pid, "--net", program("ip", "iproute2"), "-batch", "-"]
        subprocess.run(command, input=f"link set lo up\n{commands}\n", text=True, check=True)


@pytest.fixture
def hosts(binary: Path, tmp_path: Path) -> Iterator[dict[str, Host]]:
    if os.geteuid():
        raise prerequisites.MissingPrerequisite("installing a package needs root")
    (tmp_path / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{it} {to}\n" for to, it in ADDRESSES.items()))
    with contextlib.ExitStack() as stack:
        found = {name: Host(stack, tmp_path, name) for name in ADDRESSES}
        workstation, clone = found["workstation"], tmp_path / "homes/workstation"
        workstation.configure_network("link add eth0 type bridge")
        for name in NODES:
            link = f"link add {name} type veth peer name eth0 netns {found[name].pid}"
            workstation.configure_network(f"{link}\nlink set {name} master eth0 up")
        for name, host in found.items():
            host.configure_network(f"address add {ADDRESSES[name]}/24 dev eth0\nlink set eth0 up")
        packages = clone / "target/packages"
        subprocess.run([ROOT / "scripts/package", "--binary", binary, "--output", packages], check=True)
        shutil.copytree(ROOT / "charts", clone / "charts")
        credentials = f"MINIO_ROOT_USER={ACCESS_KEY} MINIO_ROOT_PASSWORD={SECRET_KEY} MINIO_UPDATE=off"
        workstation.run(f"""
            getent passwd prometheus || useradd --system --user-group prometheus
            mkdir -p /etc/prometheus minio/my-bucket
            {credentials} {prerequisites.minio().resolve()} server --address :9000 minio >minio.log 2>&1 &
            until curl -fs localhost:9000/minio/health/ready; do sleep 0.2; done""")
        yield found


def follow(block: Block, hosts: dict[str, Host]) -> Iterator[str]:
    """Run a block on the hosts that its first line names. Yield each output that differs from the page."""
    for number, name in enumerate(NODES if block.text.startswith("# On each host") else ["workstation"], 1):
        for command, shown in block.commands():
            script = command.replace("\nid=1\n", f"\nid={number}\n")
            for old, new in REPLACEMENTS.items():
                script = script.replace(old, new)
            if block.language != "console":
                hosts[name].run(script)
                continue
            code = next((code for text, code in block.rule.exits.items() if text in command), 0)
            printed = hosts[name].run(f"code=0; {{ {script}}} 2>&1 || code=$?; [ $code = {code} ]")
            if not is_as_shown(shown, printed, block.rule.varies):
                yield f"{block.place}: on {name}, {command}prints\n{printed}and the page shows\n{shown}"


def test_checklist_gives_a_secured_and_monitored_cluster_with_a_backup(hosts: dict[str, Host]) -> None:
    workstation = hosts["workstation"]
    differences = [it for block in blocks("docs/production.md") for it in follow(block, hosts)]
    assert not differences, "\n".join(differences)

    def is_monitored() -> bool:
        targets, rules = (
            workstation.run(f"sleep 1; curl -fs localhost:9090/api/v1/{it}") for it in ("targets", "rules")
        )
        assert [it["health"] for it in json.loads(targets)["data"]["activeTargets"]] == ["up"] * 3
        groups = json.loads(rules)["data"]["groups"]
        return {(it["health"], it["state"]) for group in groups for it in group["rules"]} == {("ok", "inactive")}

    eventually("Prometheus scrapes all nodes, and no alert is pending", is_monitored)
    workstation.run("""
        openssl verify -x509_strict -CAfile secrets/ca.pem secrets/server.pem
        curl -s --cacert secrets/ca.pem -w '%{http_code}' -o /dev/null https://node1:9644/metrics | grep 401
        sed 's/SASL_SSL/SSL/; /sasl\\|username/d' secrets/admin.properties >anonymous
        (chronik topic list --command-config anonymous || true) 2>&1 | grep -i authentication""")

    hosts["node1"].run("systemctl stop chronik")
    workstation.run("chronik produce orders -p 0 second && chronik remote flush")
    assert "second" in workstation.run("chronik consume orders --from start")
    hosts["node2"].run("set -a; . /etc/default/chronik; chronik remote verify s3://my-bucket/chronik")
