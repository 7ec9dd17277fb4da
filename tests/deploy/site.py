"""A private network for container hosts and site machines, with an Ansible controller on it.

A site has its own network, mount and PID namespaces, in which Ansible runs too. It has no route out, and the kernel
removes its processes, mounts and links when the process that started it ends.
"""

import contextlib
import ctypes
import shlex
import subprocess
import sys
import tempfile
import time
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path
from typing import Any

import yaml

from tests.deploy.images import CLEAN, run
from tests.deploy.roots import CALLBACKS, PLAYBOOKS, Run
from tests.provision import IP, SSH, required

CGROUPS = Path("/sys/fs/cgroup")
CLONE_NEWNET = 0x40000000
# The control plane of docs/operator/separate-hosts.md, which the soak test of high availability installs.
FAILOVER_GROUPS = {"control": "c1 c2", "mariadb": "c1 c2 c3", "redis": "c1 c2 c3"}

CONTROLLER = """
mount -t tmpfs tmpfs /run
mount --bind hosts /etc/hosts
mount --bind ssh_config /etc/ssh/ssh_config
ip link set lo up
ip link add site address 02:00:00:00:00:01 up type bridge
ip address add 192.0.2.1/24 dev site
[ -e key ] || ssh-keygen -q -t ed25519 -N '' -f key
echo ready
cat
"""
SSH_CONFIG = """
User root
IdentityFile {folder}/key
UserKnownHostsFile {folder}/known_hosts
StrictHostKeyChecking accept-new
KexAlgorithms curve25519-sha256
LogLevel ERROR
"""


def wait_until(holds: Callable[[], object], what: str, seconds: float = 300, pause_seconds: float = 0.5) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        time.sleep(pause_seconds)


def descendant(pid: int, generations: int) -> int | None:
    try:
        for _ in range(generations):
            pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])
    except (OSError, IndexError):
        return None
    return pid


class PrivateNetwork:
    def __init__(self, folder: Path, names: Iterable[str]) -> None:
        self.folder = folder
        self.inventory = folder / "inventory"
        self.addresses = {name: f"192.0.2.{number}" for number, name in enumerate(names, 10)}
        self.hosts: dict[str, Any] = {}
        self.enter = (str(folder / "enter"),)
        """Runs its arguments on the Ansible controller, in deploy/ansible."""
        hierarchies = [CGROUPS] if (CGROUPS / "cgroup.procs").exists() else [CGROUPS / "unified", CGROUPS / "systemd"]
        group = f"fleet-site-{zlib.crc32(bytes(folder)):08x}"  # another process finds it from the folder
        self.cgroups = [hierarchy / group for hierarchy in hierarchies]
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self) -> None:
        names = "".join(f"{address} {name}\n" for name, address in self.addresses.items())
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        (self.folder / "ssh_config").write_text(SSH_CONFIG.format(folder=self.folder))
        unshare = ("unshare", "--net", "--mount-proc", "--pid", "--kill-child", *CLEAN, "sh", "-ec", CONTROLLER)
        controller = subprocess.Popen(unshare, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.processes.append(controller)
        assert controller.stdout
        assert controller.stdout.readline() == b"ready\n"
        (self.folder / "network").symlink_to(f"/proc/{controller.pid}/ns/net")
        enter = (
            *("nsenter", f"--target={descendant(controller.pid, 1)}", "--net", "--mount", "--pid"),
            *("env", "-i", f"--chdir={PLAYBOOKS}", f"HOME={self.folder}", "LC_ALL=C.UTF-8"),
            f"PATH={Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin",
            f"PYTHONPYCACHEPREFIX={sys.pycache_prefix or ''}",
            f"ANSIBLE_CALLBACK_PLUGINS={CALLBACKS}",
            "ANSIBLE_SSH_CONTROL_PATH_DIR=/run/ansible",
        )
        script = self.folder / "enter"
        script.write_text(f'#!/bin/sh\nexec {shlex.join(enter)} "$@"\n')
        script.chmod(0o755)

    def close(self) -> None:
        # The first process ends with its input, and the kernel then kills its PID namespace.
        for process in self.processes:
            process.communicate(timeout=300)
        run("find", *self.cgroups, "-depth", "-type", "d", "-delete", check=False)

    def run(self, *command: str | Path, check: bool = True) -> str:
        return run(*self.enter, *command, check=check)

    def write_inventory(self, **values: object) -> None:
        """Hosts named c* join control, mariadb and redis; hosts named h* are hypervisors."""
        hosts = {name: {"ansible_host": address} for name, address in self.addresses.items()}
        groups = {
            group: {"hosts": {name: dict(host) for name, host in hosts.items() if name[0] == letter}}
            for group, letter in {"control": "c", "mariadb": "c", "redis": "c", "hypervisors": "h"}.items()
        }
        defaults = {"ansible_python_interpreter": "/usr/bin/python3", "sf_fleet_find_links": "/srv/wheels"}
        (self.inventory / "group_vars").mkdir(parents=True, exist_ok=True)
        (self.inventory / "hosts.yml").write_text(yaml.safe_dump(groups))
        (self.inventory / "group_vars/all.yml").write_text(yaml.safe_dump(defaults | values))

    def play(self, playbook: str | Path, *arguments: str) -> Run:
        command = (*self.enter, "ansible-playbook", "-i", self.inventory / "hosts.yml", playbook, *arguments)
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=5400, check=False)
        return Run(done.returncode, done.stdout + done.stderr)


@contextlib.contextmanager
def new_site(names: Iterable[str]) -> Iterator[PrivateNetwork]:
    """A site in a temporary folder. It has addresses for these hosts, and is not started yet."""
    for need in (IP, SSH):
        required(need)
    with (
        tempfile.TemporaryDirectory(prefix="fleet-site-", dir="/var/tmp") as folder,
        contextlib.closing(PrivateNetwork(Path(folder), names)) as site,
    ):
        yield site


@contextlib.contextmanager
def inside(site: PrivateNetwork) -> Iterator[None]:
    """Move this thread, and the threads that it starts, into the site's network."""
    libc = ctypes.CDLL(None)  # os.setns needs Python 3.12
    with Path("/proc/thread-self/ns/net").open() as outer, (site.folder / "network").open() as inner:
        entered = libc.setns(inner.fileno(), CLONE_NEWNET)
        assert entered == 0, "cannot enter the site's network"
        try:
            yield
        finally:
            libc.setns(outer.fileno(), CLONE_NEWNET)
