"""Booted Debian hosts with SSH on a private bridge. `python -m tests.deploy.lab --help` starts them for manual work.

A lab has its own network, mount and PID namespaces, in which Ansible runs too. It has no route out, and the kernel
removes its processes, mounts and links when the process that started it ends.
"""

import argparse
import contextlib
import secrets
import shlex
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import yaml

from tests.deploy import images
from tests.deploy.images import CLEAN, run
from tests.deploy.roots import PLAYBOOKS, Run
from tests.provision import IP, SSH, SYSTEMD_NSPAWN, required

CGROUPS = Path("/sys/fs/cgroup")
REFERENCE = {"c1": 12, "h1": 12, "h2": 12}

CONTROLLER = """
mount -t tmpfs tmpfs /run
mount --bind hosts /etc/hosts
mount --bind ssh_config /etc/ssh/ssh_config
ip link set lo up
ip link add lab address 02:00:00:00:00:01 up type bridge
ip address add 192.0.2.1/24 dev lab
ssh-keygen -q -t ed25519 -N '' -f key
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
CREATE = """
cd "$1"; name=$2 address=$3 image=$4
mkdir -p $name/upper $name/work $name/root
mount -t overlay overlay -o "volatile,lowerdir=$image,upperdir=$name/upper,workdir=$name/work" $name/root
install -D -m 600 key.pub $name/root/root/.ssh/authorized_keys
cp hosts $name/root/etc/hosts
echo $name > $name/root/etc/hostname
tr -d - < /proc/sys/kernel/random/uuid > $name/root/etc/machine-id
ip netns add $name
ip link add name $name up master lab type veth peer name eth0 netns $name
ip -n $name address add $address/24 dev eth0
ip -n $name link set lo up
ip -n $name link set eth0 up
"""
# systemd-nspawn exits with 133 when the host reboots. Debian 13 boots only with cgroup v2.
# The network namespace outlives a boot, and libvirt cannot start a network whose bridge is left over.
BOOT = """
export SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 SYSTEMD_NSPAWN_API_VFS_WRITABLE=network
while boot=$(date +%s%N); (
    for group in $CGROUPS; do mkdir -p $group/$boot && echo 0 > $group/$boot/cgroup.procs; done
    ip -n $HOST -brief link show type bridge | while read -r bridge _; do ip -n $HOST link delete dev $bridge; done
    exec "$@"
); [ $? = 133 ]; do :; done
"""


def wait_until(holds: Callable[[], object], what: str, seconds: float = 300) -> None:
    end = time.monotonic() + seconds
    while not holds():
        assert time.monotonic() < end, f"not within {seconds} s: {what}"
        time.sleep(0.5)


def descendant(pid: int, generations: int) -> int | None:
    try:
        for _ in range(generations):
            pid = int(Path(f"/proc/{pid}/task/{pid}/children").read_text().split()[0])
    except (OSError, IndexError):
        return None
    return pid


class Host:
    def __init__(self, lab: "Lab", name: str, address: str, release: int) -> None:
        self.lab, self.name, self.address, self.release = lab, name, address, release
        self.cgroups = [group / name for group in lab.cgroups]

    def start(self) -> None:
        folder = self.lab.folder / self.name
        command = [
            *(*self.lab.enter, f"HOST={self.name}", f"CGROUPS={' '.join(map(str, self.cgroups))}"),
            *("sh", "-c", BOOT, "sh"),
            *("nsenter", f"--net=/run/netns/{self.name}"),  # else /sys would list the interfaces of the controller
            *(str(required(SYSTEMD_NSPAWN).path), f"--directory={folder}/root", f"--machine={self.name}"),
            *("--register=no", "--keep-unit", "--resolv-conf=off", "--timezone=off", "--link-journal=no"),
            *(f"--network-namespace-path=/run/netns/{self.name}", "--console=pipe", "--boot"),
            f"--bind-ro={images.wheelhouse(self.release)}:/srv/wheels",
            "--capability=CAP_NET_ADMIN",
        ]
        with (folder / "console.log").open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        self.lab.processes.append(self.process)

    def wait_for_boot(self) -> None:
        def booted() -> bool:
            assert self.process.poll() is None, (self.lab.folder / self.name / "console.log").read_text()[-2000:]
            return self.lab.run("ssh", self.name, "systemctl is-active basic.target", check=False) == "active"

        wait_until(booted, f"{self.name} boots")

    @property
    def init(self) -> int | None:
        return descendant(self.process.pid, 3)  # nsenter, sh, systemd-nspawn, systemd

    def path(self, name: str) -> Path:
        return Path(f"/proc/{self.init}/root{name}")

    def run(self, script: str, *, check: bool = True, stdin: str = "") -> str:
        """Run a script as root, also while the host is disconnected."""
        return run("nsenter", f"--target={self.init}", "--all", *CLEAN, "bash", "-ec", script, check=check, stdin=stdin)

    def unit(self, name: str, prop: str) -> str:
        return self.run(f"systemctl show --value --property={prop} {name}")

    def reboot(self) -> None:
        before = self.init
        self.run("systemctl reboot", check=False)
        wait_until(lambda: self.init not in {before, None}, f"{self.name} shuts down")
        self.wait_for_boot()

    @contextlib.contextmanager
    def crashed(self) -> Iterator[None]:
        (self.cgroups[0] / "cgroup.kill").write_text("1")
        self.process.wait(300)
        wait_until(lambda: "populated 0" in (self.cgroups[0] / "cgroup.events").read_text(), f"{self.name} is down")
        try:
            yield
        finally:
            self.start()
            self.wait_for_boot()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        (self.cgroups[0] / "cgroup.freeze").write_text("1")
        try:
            yield
        finally:
            (self.cgroups[0] / "cgroup.freeze").write_text("0")

    @contextlib.contextmanager
    def disconnected(self) -> Iterator[None]:
        self.lab.run("ip", "link", "set", "dev", self.name, "nomaster")
        try:
            yield
        finally:
            self.lab.run("ip", "link", "set", "dev", self.name, "master", "lab")


class Lab:
    def __init__(self, folder: Path, releases: Mapping[str, int]) -> None:
        self.folder = folder
        self.inventory = folder / "inventory"
        hierarchies = [CGROUPS] if (CGROUPS / "cgroup.procs").exists() else [CGROUPS / "unified", CGROUPS / "systemd"]
        group = f"fleet-lab-{secrets.token_hex(4)}"
        self.cgroups = [hierarchy / group for hierarchy in hierarchies]
        self.hosts = {name: Host(self, name, f"192.0.2.{at}", releases[name]) for at, name in enumerate(releases, 10)}
        self.processes: list[subprocess.Popen[bytes]] = []

    def start(self, image: Callable[[int], Path]) -> None:
        roots = {host: image(host.release) for host in self.hosts.values()}
        names = "".join(f"{host.address} {host.name}\n" for host in roots)
        (self.folder / "hosts").write_text(f"127.0.0.1 localhost\n{names}")
        (self.folder / "ssh_config").write_text(SSH_CONFIG.format(folder=self.folder))
        unshare = ("unshare", "--net", "--mount-proc", "--pid", "--kill-child", *CLEAN, "sh", "-ec", CONTROLLER)
        controller = subprocess.Popen(unshare, cwd=self.folder, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.processes.append(controller)
        assert controller.stdout
        assert controller.stdout.readline() == b"ready\n"
        self.enter = (
            *("nsenter", f"--target={descendant(controller.pid, 1)}", "--net", "--mount", "--pid"),
            *("env", "-i", f"--chdir={PLAYBOOKS}", f"HOME={self.folder}", "LC_ALL=C.UTF-8"),
            f"PATH={Path(sys.executable).parent}:/usr/sbin:/usr/bin:/sbin:/bin",
            f"PYTHONPYCACHEPREFIX={sys.pycache_prefix or ''}",
            "ANSIBLE_SSH_CONTROL_PATH_DIR=/run/ansible",
        )
        for host, root in roots.items():
            self.run("sh", "-ec", CREATE, "sh", self.folder, host.name, host.address, root)
            host.start()
        for host in roots:
            host.wait_for_boot()

    def close(self) -> None:
        # The first process ends with its input, and the kernel then kills its PID namespace.
        for process in self.processes:
            process.communicate(timeout=300)
        run("find", *self.cgroups, "-depth", "-type", "d", "-delete", check=False)

    def run(self, *command: str | Path, check: bool = True) -> str:
        """Run a command on the Ansible controller, in deploy/ansible."""
        return run(*self.enter, *command, check=check)

    def write_inventory(self, **values: object) -> None:
        """Hosts named c* join control, mariadb and redis; hosts named h* are hypervisors."""
        groups = {
            group: {"hosts": {name: {"ansible_host": h.address} for name, h in self.hosts.items() if name[0] == letter}}
            for group, letter in {"control": "c", "mariadb": "c", "redis": "c", "hypervisors": "h"}.items()
        }
        defaults = {"ansible_python_interpreter": "/usr/bin/python3", "sf_fleet_find_links": "/srv/wheels"}
        (self.inventory / "group_vars").mkdir(parents=True, exist_ok=True)
        (self.inventory / "hosts.yml").write_text(yaml.safe_dump(groups))
        (self.inventory / "group_vars/all.yml").write_text(yaml.safe_dump(defaults | values))

    def play(self, playbook: str | Path, *arguments: str) -> Run:
        command = (*self.enter, "ansible-playbook", "-i", self.inventory / "hosts.yml", playbook, *arguments)
        done = subprocess.run(command, input="", capture_output=True, text=True, timeout=3000, check=False)
        return Run(done.returncode, done.stdout + done.stderr)


@contextlib.contextmanager
def boot(releases: Mapping[str, int] = REFERENCE, *, empty: bool = False) -> Iterator[Lab]:
    """Boot one host for each name, with that Debian release. Empty hosts have only SSH and Python."""
    for need in (IP, SSH):
        required(need)
    with (
        tempfile.TemporaryDirectory(prefix="fleet-lab-", dir="/var/tmp") as folder,
        contextlib.closing(Lab(Path(folder), releases)) as lab,
    ):
        lab.start(images.empty_root if empty else images.preinstalled_root)
        yield lab


def qemu_pids(host: Host) -> list[str]:
    return host.run("pgrep -f '^[^ ]*qemu-system.* guest='", check=False).split()


def main() -> None:
    parser = argparse.ArgumentParser(description="Keep a lab up until SIGINT or SIGTERM.")
    parser.add_argument("hosts", nargs="*", default=REFERENCE, metavar="NAME[:RELEASE]", help="default: c1 h1 h2")
    parser.add_argument("--empty", action="store_true", help="preinstall only SSH and Python")
    options = parser.parse_args()
    releases = {host.partition(":")[0]: int(host.partition(":")[2] or 12) for host in options.hosts}
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with contextlib.suppress(KeyboardInterrupt), boot(releases, empty=options.empty) as lab:
        lab.write_inventory(sf_fleet_wheel=str(images.build_wheel(lab.folder)))
        enter = lab.folder / "enter"
        enter.write_text(f'#!/bin/sh\nexec {shlex.join(lab.enter)} "$@"\n')
        enter.chmod(0o755)
        print(f"{enter} ansible-playbook -i {lab.inventory}/hosts.yml site.yml\n{enter} ssh HOST", flush=True)
        signal.pause()


if __name__ == "__main__":
    main()
