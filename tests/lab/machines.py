"""Lab machines: Debian with a kernel of its own, on a processor that QEMU emulates together with its AMD-V."""

import contextlib
import shlex
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from tests.deploy.images import run
from tests.deploy.site import PrivateNetwork, wait_until
from tests.lab import emulator

BOOT_SECONDS_MAX = 900
OUTPUT_CHARS_MAX = 6000
# These spare the emulator work, or keep the kernel from distrusting its clock.
KERNEL_OPTIONS = "no_timer_check mitigations=off tsc=reliable norandmaps nokaslr numa_balancing=disable init_on_alloc=0"
# On a busy machine, udev can take longer to load these than systemd waits for a device.
EARLY_MODULES = "modules_load=virtio_net,kvm_amd"
SSH_OPTIONS = ("-oControlMaster=auto", "-oControlPersist=600", "-oControlPath=/run/ssh-%h", "-oServerAliveInterval=30")
GUEST_BRIDGE = "guests"
TRUNK_BRIDGE = "trunk"  # passes tagged frames on, like a switch's trunk
CARD_ADDRESS = "0000:01:00.0"
"""QEMU's teaching device `edu`, in an IOMMU group of its own."""
NVME_ADDRESS = "0000:02:00.0"  # it can have two virtual functions
PAIR_ADDRESSES = ("0000:03:00.0", "0000:03:00.1")  # two more `edu`, in one IOMMU group
CELLS = ({0, 1, 2}, {3, 4, 5})


@dataclass(frozen=True, kw_only=True)
class Hardware:
    options: str
    kernel_options: str
    bridges: tuple[str, ...]  # one for each interface


def hypervisor(cpu_model: str) -> Hardware:
    # Without xsaveopt, the emulator refuses XSAVE too, and Linux hangs at boot.
    # x2apic and eim make Linux end interrupts through a register instead of memory-mapped I/O. Without them, a
    # processor sometimes loses that write and gets no timer interrupt again, so the boot hangs. The likely cause: while
    # Linux sizes the PCI BARs, QEMU 10.0 can resolve a write with an index into the previous memory map.
    options = f"""
        -cpu {cpu_model},+svm,+npt,+xsaveopt,+x2apic -smp 6,sockets=2,cores=3 -m 3584M
        -object memory-backend-ram,id=cell0,size=1792M -numa node,nodeid=0,cpus=0-2,memdev=cell0
        -object memory-backend-ram,id=cell1,size=1792M -numa node,nodeid=1,cpus=3-5,memdev=cell1
        -device intel-iommu,intremap=on,eim=on,caching-mode=on
        -device pcie-root-port,id=slot1,chassis=1 -device edu,bus=slot1
        -device pcie-root-port,id=slot2,chassis=2 -device nvme-subsys,id=nvme
        -device nvme,bus=slot2,serial=lab,subsys=nvme,sriov_max_vfs=2,sriov_vq_flexible=4,sriov_vi_flexible=2
        -device pcie-root-port,id=slot3,chassis=3
        -device edu,bus=slot3,addr=0.0,multifunction=on -device edu,bus=slot3,addr=0.1
    """
    bridges = ("site", GUEST_BRIDGE, TRUNK_BRIDGE)
    return Hardware(options=options, kernel_options="intel_iommu=on iommu=pt", bridges=bridges)


FILE_SERVER = Hardware(
    options="-cpu qemu64 -m 512M",
    kernel_options="systemd.mask=libvirtd.service systemd.mask=libvirt-guests.service",
    bridges=("site",),
)


class Machine:
    """All its state is in the site's folder, so another process can work with a machine that runs."""

    def __init__(self, site: PrivateNetwork, name: str, hardware: Hardware) -> None:
        self.site = site
        self.name = name
        self.address = site.addresses[name]
        self.hardware = hardware
        self.disk = site.folder / f"{name}.qcow2"
        self._pid_file = site.folder / f"{name}.pid"
        self._log = site.folder / f"{name}.log"  # QEMU's messages
        self._console = site.folder / f"{name}.console"

    def create(self, backing_file: Path) -> None:
        options = ("-q", "-f", "qcow2", "-F", backing_file.suffix[1:], "-b", backing_file)
        run(*emulator.command("qemu-img"), "create", *options, self.disk)
        for bridge in self.hardware.bridges:
            self.site.run("ip", "tuntap", "add", "mode", "tap", "name", f"{self.name}-{bridge}")
            self.site.run("ip", "link", "set", "dev", f"{self.name}-{bridge}", "master", bridge, "up")

    def start(self) -> None:
        folder = self.site.folder
        firmware = emulator.folder() / "usr/share"
        kernel_options = (
            f"root=/dev/vda rw console=ttyS0 quiet net.ifnames=0 {KERNEL_OPTIONS} {self.hardware.kernel_options}"
            f" systemd.hostname={self.name} systemd.machine_id={uuid.uuid5(uuid.NAMESPACE_DNS, self.name).hex}"
            f" systemd.setenv=LAB_ADDRESS={self.address} {EARLY_MODULES}"
        )
        command = [
            *emulator.command("qemu-system-x86_64"),
            *("-L", firmware / "qemu", "-L", firmware / "seabios", "-nodefaults", "-display", "none"),
            # On a busy machine, the kernel can misjudge its clock tenfold by the PIT. Without it, it takes the HPET.
            *("-machine", "q35,kernel-irqchip=split,sata=off,smbus=off,i8042=off,pit=off"),
            # Never KVM: a test must find the same processor on every machine.
            *("-accel", "tcg,thread=multi,tb-size=1024", *self.hardware.options.split(), "-device", "virtio-rng-pci"),
            *("-drive", f"file={self.disk},if=virtio,cache=writeback", "-pidfile", self._pid_file),
            *("-chardev", f"file,id=console,path={self._console},append=on", "-serial", "chardev:console"),
            *("-kernel", folder / "vmlinuz", "-initrd", folder / "initrd", "-append", kernel_options),
        ]
        for number, bridge in enumerate(self.hardware.bridges):
            mac = f"02:00:00:01:{number:02}:{self.address.rpartition('.')[2]}"
            command += ["-netdev", f"tap,id={bridge},ifname={self.name}-{bridge},script=no,downscript=no"]
            command += ["-device", f"virtio-net-pci,netdev={bridge},mac={mac},romfile="]
        self._pid_file.unlink(missing_ok=True)
        self.site.run("sh", "-c", f"{shlex.join(map(str, command))} </dev/null >>{self._log} 2>&1 &")
        wait_until(self._pid_file.exists, f"QEMU starts; see {self._log}", 60)

    @property
    def is_on(self) -> bool:
        return self.site.run("sh", "-c", f"kill -0 $(cat {self._pid_file}) && echo on", check=False) == "on"

    def wait_for_boot(self) -> None:
        def booted() -> bool:
            assert self.is_on, f"the QEMU of {self.name} has ended"
            return self.run("systemctl is-system-running --wait", check=False) in {"running", "degraded"}

        try:
            wait_until(booted, f"{self.name} boots", BOOT_SECONDS_MAX)
        except AssertionError as failure:
            failure.add_note(self.last_output())
            raise

    def last_output(self) -> str:
        """QEMU's messages and the kernel's console, which explain a machine that hangs. The site's end deletes both."""
        files = [file for file in (self._log, self._console) if file.exists()]
        return "".join(f"\n--- {file.name}\n{file.read_text(errors='replace')[-OUTPUT_CHARS_MAX:]}" for file in files)

    def run(self, script: str, *, check: bool = True, stdin: str = "") -> str:
        """Run a script as root."""
        ssh = ("ssh", *SSH_OPTIONS, self.name, f"bash -ec {shlex.quote(script)}")
        return run(*self.site.enter, *ssh, check=check, stdin=stdin)

    def reboot(self) -> None:
        boot_id = "cat /proc/sys/kernel/random/boot_id"
        before = self.run(boot_id)
        self.run("systemctl reboot", check=False)
        self._forget_connection()
        wait_until(lambda: self.run(boot_id, check=False) not in {before, ""}, f"{self.name} reboots", BOOT_SECONDS_MAX)
        self.wait_for_boot()

    def shut_down(self) -> None:
        self.run("systemctl poweroff", check=False)
        wait_until(lambda: not self.is_on, f"{self.name} shuts down", BOOT_SECONDS_MAX)

    @contextlib.contextmanager
    def powered_off(self) -> Iterator[None]:
        self._signal("KILL")
        wait_until(lambda: not self.is_on, f"{self.name} is off")
        self._forget_connection()
        try:
            yield
        finally:
            self.start()
            self.wait_for_boot()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        self._signal("STOP")
        try:
            yield
        finally:
            self._signal("CONT")
            self._forget_connection()

    def _signal(self, name: str) -> None:
        self.site.run("sh", "-c", f"kill -{name} $(cat {self._pid_file})")

    def _forget_connection(self) -> None:
        self.site.run("ssh", *SSH_OPTIONS, "-O", "exit", self.name, check=False)
