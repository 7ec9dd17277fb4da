"""The image `tiny` with Debian's general kernel and QEMU's guest agent. The kernel for clouds has no SATA or e1000e.

`START_AGENT` starts the agent in the guest. It shuts down through `/sbin/shutdown`, which a test can replace.
"""

import gzip
import hashlib
import os
import tempfile
from pathlib import Path
from unittest.mock import patch

from fleet.trial.embedded_hosts import tiny
from fleet.trial.embedded_hosts.apt import STEP_SECONDS_MAX, Apt, output
from tests.hypervisor.conftest import TinyImage
from tests.provision import UNPACKED
from tests.user_shell import download_environment

# `insmod` waits for the probes, so the disks are there when the controller's driver, which comes last, has loaded.
MODULES = (*tiny.MODULES, "virtio_console", "e1000e", "vmxnet3", "sd_mod", "sr_mod", "ahci")
START_AGENT = "qemu-ga --daemonize --statedir /run --pidfile /run/agent.pid --path /dev/vport*"
SHUTDOWN = b'#!/bin/sh\ncase " $* " in *" -r "*) exec reboot ;; esac\nexec poweroff\n'


def general_tiny(host_packages: Path) -> TinyImage:
    """The first call downloads about 70 MB."""
    key = hashlib.sha256(Path(__file__).read_bytes() + Path(tiny.__file__).read_bytes()).hexdigest()[:12]
    ready = UNPACKED / f"general-tiny-{key}"
    if not ready.is_dir():
        UNPACKED.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=UNPACKED) as folder:
            built = _build(Path(folder), host_packages / "root")
            if not ready.is_dir():  # another process may have been faster
                built.rename(ready)
    return TinyImage(ready / "vmlinuz", ready / "initramfs")


def _build(folder: Path, programs: Path) -> Path:
    with patch.dict(os.environ, download_environment()):
        apt = Apt(folder / "apt")
        apt.update()
        apt.download([*apt.dependencies(["linux-image-amd64"], "linux-image-"), "qemu-guest-agent"], folder)
    unpacked = folder / "unpacked"
    for package in folder.glob("*.deb"):
        output(["dpkg-deb", "-x", str(package), str(unpacked)], STEP_SECONDS_MAX)
    (kernel,) = unpacked.glob("boot/vmlinuz-*")
    target = folder / "image"
    target.mkdir()
    with patch.object(tiny, "MODULES", MODULES):
        tiny.build(tiny.Kernel(kernel, unpacked), programs, target)

    agent = unpacked / "usr/sbin/qemu-ga"
    files = {"bin/qemu-ga": (0o755, agent.read_bytes()), "sbin/shutdown": (0o755, SHUTDOWN)}
    for library in tiny.libraries_of(agent, programs):
        files[f"lib/{library.name}"] = (0o755, library.read_bytes())
    with (target / "initramfs").open("ab") as initramfs:  # the kernel unpacks one archive after the other
        initramfs.write(gzip.compress(tiny.newc_archive(files), 1, mtime=0))
    return target
