"""The distribution's packages with libvirt, QEMU, swtpm, a kernel, xterm.js and noVNC, unpacked and not installed."""

import contextlib
import hashlib
import os
import platform
import shutil
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.trial.embedded_hosts import installed, machine, tiny
from fleet.trial.embedded_hosts.apt import STEP_SECONDS_MAX, Apt, output
from fleet.trial.embedded_hosts.requirements import CannotRunHosts, check_binding, check_machine

# These are unpacked together with their missing dependencies.
PROGRAMS: Final = (
    "busybox-static",
    "dropbear-bin",
    "libvirt-clients",
    "libvirt-daemon",
    "libvirt-daemon-driver-qemu",
    "ovmf",
    "qemu-system-x86",
    "qemu-utils",
    "redis-server",
    "swtpm",
    "swtpm-tools",
)
COMMANDS: Final = (*installed.COMMANDS, "redis-server", "swtpm", "swtpm_setup")
LIBRARIES: Final = "usr/lib/x86_64-linux-gnu"
BINDING: Final = "python3-libvirt"
# The part of the web console that each package draws. The browser needs none of their dependencies.
FOR_WEB_CONSOLE: Final = {"node-xterm": "terminal", "novnc": "screen"}
UNPACKED_XTERM: Final = "root/usr/share/nodejs/xterm"
UNPACKED_NOVNC: Final = "root/usr/share/novnc"
KERNELS: Final = ("linux-image-cloud-amd64", "linux-image-virtual")  # of Debian and of Ubuntu

LOCK_SECONDS_MAX: Final = 1200  # the wait for another process that is fetching the packages


@dataclass(frozen=True, kw_only=True)
class Extras:
    """Further packages. A cache folder keeps only one selection."""

    programs: tuple[str, ...] = ()  # like `PROGRAMS`
    if_offered: tuple[str, ...] = ()  # programs that only some releases pack separately
    commands: tuple[str, ...] = ()  # like `COMMANDS`
    servers: tuple[str, ...] = ()  # of their dependencies, only the libraries are unpacked


NO_EXTRAS: Final = Extras()


def fetch(folder: Path, progress: Callable[[str], None], extras: Extras = NO_EXTRAS) -> Path:
    """Return the folder that has the packages (`root`) and the image `tiny` (`vmlinuz`, `initramfs`), inside `folder`.

    The first call downloads about 60 MB, and the extras. Raises `CannotRunHosts`.
    """
    check_machine()
    without_apt = None
    if not shutil.which("apt-get"):
        if extras != NO_EXTRAS:
            raise CannotRunHosts(f"this machine has no apt-get to download {', '.join(extras.programs)}; use Debian")
        without_apt = installed.find()
    folder.mkdir(parents=True, exist_ok=True)
    # The folder name is a cache key: it changes with this code and with what is installed.
    commands = [name for name in (*COMMANDS, *extras.commands) if shutil.which(name, path="/usr/sbin:/usr/bin")]
    sources = b"".join(Path(source).read_bytes() for source in (__file__, tiny.__file__))
    inputs = (commands, extras, without_apt, platform.libc_ver())
    ready = folder / hashlib.sha256(sources + repr(inputs).encode()).hexdigest()[:12]
    try:
        lock = machine.lock(folder, LOCK_SECONDS_MAX)
    except BlockingIOError:
        raise CannotRunHosts(f"another process is still fetching packages into {folder}") from None
    try:
        if not ready.is_dir():
            for old in folder.iterdir():
                with contextlib.suppress(BlockingIOError):  # a host uses it
                    os.close(machine.lock(old, 0))
                    shutil.rmtree(old)
            temporary = folder / "new"
            if without_apt:
                progress("using the installed libvirt, QEMU and kernel")
                without_apt.fill(temporary)
            else:
                fill(temporary, progress, extras)
            (temporary / "root" / machine.HOSTS.relative_to("/")).mkdir(parents=True)
            temporary.rename(ready)
    finally:
        os.close(lock)
    check_binding(ready / "root")
    return ready


def fill(folder: Path, progress: Callable[[str], None], extras: Extras) -> None:
    """Download and unpack the packages and build the image."""
    downloads = folder / "downloads"
    downloads.mkdir(parents=True)
    apt = Apt(folder / "apt")
    progress("looking for libvirt and QEMU in the distribution's packages")
    programs, kernel = choose(apt, extras)
    progress(f"downloading {len(programs) + len(kernel)} packages, once")
    apt.download([*programs, *kernel], downloads)
    for name, part in FOR_WEB_CONSOLE.items():
        try:
            apt.download([name], downloads)
        except CannotRunHosts as error:  # the hosts run without it
            progress(f"the web console has no {part} until you install {name}: {error}")
            for partial in downloads.glob(f"{name}_*"):
                partial.unlink()
    progress("unpacking them")
    for package in downloads.iterdir():
        target = "kernel" if package.name.partition("_")[0] in kernel else "root"
        output(["dpkg-deb", "-x", str(package), str(folder / target)], STEP_SECONDS_MAX)
    # Debian's /bin and /lib are links to those in /usr.
    for name in ("bin", "sbin", "lib"):
        if (folder / "root" / name).is_dir():
            shutil.copytree(folder / "root" / name, folder / "root/usr" / name, symlinks=True, dirs_exist_ok=True)
    image = next(folder.glob("kernel/boot/vmlinuz-*"), None)
    if image is None:
        raise CannotRunHosts(f"there is no /boot/vmlinuz in {' or '.join(kernel)}; Debian 12 and 13 are known to work")
    tiny.build(tiny.Kernel(image, folder / "kernel"), folder / "root", folder)
    for name in ("apt", "downloads", "kernel"):
        shutil.rmtree(folder / name)


def choose(apt: Apt, extras: Extras) -> tuple[list[str], list[str]]:
    """Return the packages of the hosts, and those of the guests' kernel."""
    remedy = "add a source that has them (on Ubuntu: sudo add-apt-repository universe)"
    try:
        apt.update()
    except CannotRunHosts as error:  # the broken source may be one that the hosts do not need
        remedy = f"check the network and apt's sources, because {error}"
    required = (*PROGRAMS, BINDING, *extras.programs, *extras.servers)
    offered = apt.offered([*required, *KERNELS, *extras.if_offered])
    missing = [name for name in required if name not in offered]
    kernels = [name for name in KERNELS if name in offered]
    if not kernels:
        missing.append(" or ".join(KERNELS))
    if missing:
        raise CannotRunHosts(f"apt does not offer {', '.join(missing)}; {remedy}")

    images = apt.dependencies(kernels[:1], "linux-image-") or kernels[:1]
    modules = apt.dependencies(images, "linux-modules-")  # Ubuntu packs them separately, and compresses them with zstd
    wanted = [*PROGRAMS, *extras.programs, *offered.intersection(extras.if_offered)]
    if modules:
        wanted.append("zstd")
    programs = {BINDING, *extras.servers, *apt.would_install(*wanted)}
    if extras.servers:
        programs.update(apt.would_install("--no-upgrade", *apt.dependencies(extras.servers, "lib")))
    return sorted(programs), [*images, *modules]
