"""The lab's hosts and networks, and the `fleet` command of its administrator."""

import json
import subprocess
from pathlib import Path

from tests.deploy import images
from tests.deploy.container_hosts import ContainerHost
from tests.deploy.site import PrivateNetwork, wait_until
from tests.lab.images import RELEASE
from tests.lab.machines import FILE_SERVER, GUEST_BRIDGE, TRUNK_BRIDGE, Machine, hypervisor

NAMES = ("c1", "h1", "h2", "s1")
WAIT_SECONDS_MAX = 900
SITE_PACKAGES = f"/opt/sf/venv/lib/python{images.PYTHONS[RELEASE]}/site-packages"
GUEST_NETWORK = f"""
ip link add {TRUNK_BRIDGE} up type bridge
ip link add {GUEST_BRIDGE} address 02:00:00:00:00:02 up type bridge
ip address add 198.51.100.1/24 dev {GUEST_BRIDGE}
dnsmasq --conf-file=/dev/null --port=0 --interface={GUEST_BRIDGE} --dhcp-range=198.51.100.10,198.51.100.250,12h \
    --dhcp-leasefile=/run/leases --pid-file= --no-ping
"""


class Lab:
    """c1 is the control host. h1 has a newer processor than h2, and s1 is the NFS server."""

    def __init__(self, site: PrivateNetwork) -> None:
        self.site = site
        self.control = ContainerHost(site, "c1", RELEASE)
        self.h1 = Machine(site, "h1", hypervisor("EPYC"))
        self.h2 = Machine(site, "h2", hypervisor("Opteron_G5"))
        self.server = Machine(site, "s1", FILE_SERVER)
        self.hypervisors = {machine.name: machine for machine in (self.h1, self.h2)}

    def start(self, disks: dict[Machine, Path]) -> None:
        """Boot the control host, and each of these machines on top of its disk."""
        self.site.start()
        self.site.run("sh", "-ec", GUEST_NETWORK)
        self.control.create(images.preinstalled_root(RELEASE))
        self.control.start()
        for machine, disk in disks.items():
            machine.create(disk)
            machine.start()
        for host in (self.control, *disks):
            host.wait_for_boot()

    def roll_out(self, playbook: str = "site.yml") -> None:
        done = self.site.play(playbook)
        (self.site.folder / "ansible.log").write_text(done.output)
        assert done.returncode == 0, done.output[-6000:] + self.last_output()

    def last_output(self) -> str:
        return "".join(machine.last_output() for machine in (self.h1, self.h2, self.server))

    def replace_code(self, wheel: Path) -> None:
        """Put other code into the installed release, which is much quicker than a roll-out. c1 compiles it for all."""
        self.site.run("scp", wheel, "c1:/root")
        reinstall = f"/opt/sf/venv/bin/pip install --quiet --no-index --no-deps --force-reinstall /root/{wheel.name}"
        self.site.run("ssh", "c1", f"{reinstall} && systemctl restart sf-api sf-reconciler")
        for machine in self.hypervisors.values():
            pack = f"tar -C {SITE_PACKAGES} -c fleet daemons"
            unpack = f"cd {SITE_PACKAGES} && rm -r fleet daemons && tar -x"
            self.site.run("bash", "-o", "pipefail", "-c", f"ssh c1 '{pack}' | ssh {machine.name} '{unpack}'")
            machine.run("systemctl restart --no-block sf-resources sf-worker")
        for machine in self.hypervisors.values():
            machine.run("systemctl start sf-resources sf-worker")  # waits for the restart

    def command(self, arguments: str, *ssh_options: str) -> tuple[str, ...]:
        return (*self.site.enter, "ssh", *ssh_options, "c1", f". /etc/sf/admin.sh; fleet {arguments}")

    def attempt(self, arguments: str) -> subprocess.CompletedProcess[str]:
        command = self.command(arguments)
        return subprocess.run(command, input="", capture_output=True, text=True, timeout=1800, check=False)

    def fleet(self, arguments: str) -> str:
        return images.run(*self.command(arguments))

    def json(self, arguments: str):
        return json.loads(self.fleet(f"--json {arguments}"))

    def complete(self, arguments: str) -> str:
        """Run a command that starts an operation, and wait for its success."""
        return self.fleet(f"{arguments} --wait --wait-seconds {WAIT_SECONDS_MAX}")

    def dry_run(self, options: str = ""):
        return self.json(f"instance create probe --image tiny --memory 128M --disk 1G --dry-run {options}")

    def has_room(self, options: str = "") -> bool:
        """A dry run exits with 0 even if it is refused."""
        return self.dry_run(options)["outcome"] != "refused"

    def wait_for_nodes(self) -> None:
        for name in self.hypervisors:
            self.wait_for_node(name)

    def wait_for_node(self, name: str) -> None:
        """Wait until the node takes guests, and its worker answers."""
        wait_for(lambda: self.attempt(f"ctl audit-domains --node {name}").returncode == 0, f"{name} answers")
        wait_for(lambda: self.has_room(f"--node {name}"), f"{name} takes guests")


def wait_for(holds, what: str) -> None:
    wait_until(holds, what, WAIT_SECONDS_MAX, pause_seconds=3)
