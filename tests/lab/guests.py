"""A guest in the lab, as its user, its hypervisor's kernel and the DHCP server see it."""

import contextlib
import shlex
from collections.abc import Iterator

from tests.deploy.images import run
from tests.lab.lab import Lab, wait_for
from tests.lab.machines import Machine

COMMON_MODEL = "qemu64"  # the emulator lacks some feature of each model of a real processor
# A fork has the host key of its source, and a lease can pass to another guest.
SSH = ("ssh", "-oStrictHostKeyChecking=no", "-oUserKnownHostsFile=/dev/null", "-oConnectTimeout=60", "-oBatchMode=yes")


class Guest:
    def __init__(self, lab: Lab, name: str) -> None:
        self.lab = lab
        self.name = name
        self.uuid = self.shown()["uuid"]

    def shown(self):
        return self.lab.json(f"instance show {self.name}")

    def operations(self):
        return self.lab.json(f"operation list --instance {self.uuid}")["items"]

    def wait_for_state(self, state: str) -> None:
        wait_for(lambda: self.shown()["state"] == state, f"{self.name} is {state}")

    def address(self) -> str:
        """From the DHCP server; empty before the first lease."""
        macs = self.shown()["mac_addresses"]  # empty until the node has reported the domain
        leases = [line.split() for line in self.lab.site.run("cat", "/run/leases").splitlines()]
        return next((address for _, mac, address, *_ in leases if mac in macs), "")

    def run(self, script: str, *, check: bool = True) -> str:
        """Run a script in the guest, over the bridge."""
        return run(*self.lab.site.enter, *SSH, self.address(), script, check=check)

    def wait_for_boot(self) -> None:
        try:
            wait_for(self.address, f"{self.name} gets an address")
            wait_for(lambda: self.run("hostname", check=False) == self.name, f"{self.name} answers on SSH")
        except AssertionError as failure:
            # Both go when the test deletes the guest.
            failure.add_note(self.lab.attempt(f"instance console {self.name}").stdout[-6000:])
            failure.add_note(self.processor_state())
            raise

    def processor_state(self) -> str:
        """The registers and the interrupt controller of the first vCPU, from QEMU's monitor."""
        machine = self.lab.hypervisors[self.shown()["node"]]
        monitor = f"virsh qemu-monitor-command {self.uuid} --hmp"
        return machine.run(f"{monitor} 'info registers'; {monitor} 'info lapic'", check=False)

    def boot_id(self) -> str:
        return self.run("cat /proc/sys/kernel/random/boot_id")

    def write(self, text: str) -> None:
        self.run(f"echo {shlex.quote(text)} >/data/note && sync")

    def read(self) -> str:
        """Read from the disk, not from the page cache."""
        return self.run("echo 3 >/proc/sys/vm/drop_caches; cat /data/note")

    def qemu_pid(self, machine: Machine) -> str:
        """Empty if the guest does not run there."""
        return machine.run(f"pgrep -f '^[^ ]*qemu-system.* guest={self.uuid}'", check=False)

    def may_be_merged(self, machine: Machine) -> bool:
        """Whether QEMU has offered any of its memory to KSM."""
        return "mg" in machine.run(f"grep ^VmFlags /proc/{self.qemu_pid(machine)}/smaps").split()

    def assert_confined_kvm(self, machine: Machine) -> None:
        pid = self.qemu_pid(machine)
        assert pid, f"{self.name} does not run on {machine.name}"
        assert machine.run(f"cat /proc/{pid}/attr/current") == f"libvirt-{self.uuid} (enforce)"
        assert "anon_inode:kvm-vcpu:0" in machine.run(f"readlink /proc/{pid}/fd/*", check=False).split()


@contextlib.contextmanager
def created(lab: Lab, name: str, options: str, *, image: str = "tiny", memory: str = "128M") -> Iterator[Guest]:
    """A guest that is running, but may still boot."""
    size = f"--image {image} --memory {memory} --disk 1G"
    with deleted_afterwards(lab, name):
        lab.complete(f"instance create {name} {size} --ssh-key /root/.ssh/authorized_keys {options}")
        yield Guest(lab, name)


@contextlib.contextmanager
def deleted_afterwards(lab: Lab, name: str) -> Iterator[None]:
    try:
        yield
    finally:
        if lab.attempt(f"instance show {name}").returncode == 0:
            lab.complete(f"instance delete {name}")


@contextlib.contextmanager
def cpu_model(lab, model):
    lab.fleet(f"ctl set-config CPU_MODEL {model}")
    try:
        yield
    finally:
        lab.fleet("ctl unset-config CPU_MODEL")
