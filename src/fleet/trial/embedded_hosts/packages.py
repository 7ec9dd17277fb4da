"""The distribution's packages with libvirt, QEMU, a kernel and xterm.js, unpacked into a folder and not installed."""

import contextlib
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.trial.embedded_hosts import machine, tiny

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
)
COMMANDS: Final = (
    "libvirtd",
    "virtlogd",
    "virsh",
    "qemu-system-x86_64",
    "qemu-img",
    "dropbear",
    "busybox",
    "redis-server",
)
LIBRARIES: Final = "usr/lib/x86_64-linux-gnu"
BINDING: Final = "python3-libvirt"
XTERM: Final = "node-xterm"
UNPACKED_XTERM: Final = "root/usr/share/nodejs/xterm"
KERNEL: Final = "linux-image-cloud-amd64"
PYTHONS: Final = {"12": "3.11", "13": "3.13"}  # by Debian release; the binding needs exactly this version

PROBE_SECONDS_MAX: Final = 30
STEP_SECONDS_MAX: Final = 180
DOWNLOAD_SECONDS_MAX: Final = 900
LOCK_SECONDS_MAX: Final = 1200  # the wait for another process that is fetching the packages

# Kernel settings for user namespaces: name, blocking value, allowing value.
SETTINGS: Final = (
    ("kernel.unprivileged_userns_clone", "0", "1"),
    ("kernel.apparmor_restrict_unprivileged_userns", "1", "0"),
    ("user.max_user_namespaces", "0", "10000"),
)


class CannotRunHosts(Exception):
    """This machine cannot run embedded hosts; the message has the reason and, if there is one, the remedy."""


@dataclass(frozen=True, kw_only=True)
class Extras:
    """Further packages. A cache folder keeps only one selection."""

    programs: tuple[str, ...] = ()  # like `PROGRAMS`
    commands: tuple[str, ...] = ()  # like `COMMANDS`
    servers: tuple[str, ...] = ()  # of their dependencies, only the libraries are unpacked


NO_EXTRAS: Final = Extras()


def fetch(folder: Path, progress: Callable[[str], None], extras: Extras = NO_EXTRAS) -> Path:
    """Return the folder that has the packages (`root`) and the image `tiny` (`vmlinuz`, `initramfs`), inside `folder`.

    The first call downloads about 60 MB, and the extras. Raises `CannotRunHosts`.
    """
    check_machine()
    folder.mkdir(parents=True, exist_ok=True)
    # The folder name is a cache key: it changes with this code and with the installed commands.
    installed = [name for name in (*COMMANDS, *extras.commands) if shutil.which(name, path="/usr/sbin:/usr/bin")]
    sources = b"".join(Path(source).read_bytes() for source in (__file__, tiny.__file__))
    ready = folder / hashlib.sha256(sources + repr((installed, extras)).encode()).hexdigest()[:12]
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
            fill(temporary, progress, extras)
            temporary.rename(ready)
    finally:
        os.close(lock)
    return ready


def check_machine() -> None:
    """Raise `CannotRunHosts` if this machine cannot run embedded hosts."""
    system = platform.freedesktop_os_release()
    release = system.get("VERSION_ID", "")
    if system["ID"] != "debian" or release not in PYTHONS or platform.machine() != "x86_64":
        raise CannotRunHosts(
            f"this is {system.get('PRETTY_NAME', system['ID'])} on {platform.machine()}; "
            "embedded hosts need Debian 12 or 13 on x86_64"
        )
    python = "{}.{}".format(*sys.version_info)
    if python != PYTHONS[release]:
        raise CannotRunHosts(
            f"this is Python {python}, and {BINDING} of Debian {release} needs Python {PYTHONS[release]}; "
            "remove .venv and start ./dev with /usr/bin/python3"
        )
    if not shutil.which("apt-get"):
        raise CannotRunHosts("apt-get is not installed; it is needed to download the hosts' packages")
    probe = [sys.executable, "-I", "-S", machine.__file__]
    done = subprocess.run(probe, capture_output=True, text=True, timeout=PROBE_SECONDS_MAX, check=False)
    if done.returncode != 0:
        reason = (done.stderr.strip().splitlines() or ["no reason given"])[-1]
        changes = [f"{name}={good}" for name, bad, good in SETTINGS if setting(name) == bad]
        remedy = (
            f"allow them with: sysctl -w {' '.join(changes)}" if changes else "a container must be privileged for it"
        )
        raise CannotRunHosts(f"this machine refuses user namespaces ({reason}); {remedy}")


def setting(name: str) -> str:
    """Return a kernel setting, or an empty string if it does not exist."""
    path = Path("/proc/sys", *name.split("."))
    return path.read_text().strip() if path.exists() else ""


def fill(folder: Path, progress: Callable[[str], None], extras: Extras) -> None:
    """Download and unpack the packages and build the image."""
    for name in ("lists/partial", "archives/partial", "downloads", "root/usr", "kernel"):
        (folder / name).mkdir(parents=True)
    options = {
        "Dir::State::lists": folder / "lists",
        "Dir::Cache": folder,
        "Debug::NoLocking": 1,
        "APT::Sandbox::User": "root",
        "Acquire::Retries": 2,
        "Acquire::http::Timeout": 30,
    }
    flags = [word for name, value in options.items() for word in ("-o", f"{name}={value}")]
    progress("looking for libvirt and QEMU in the distribution's packages")
    output(["apt-get", *flags, "update", "-qq", "-o", "APT::Update::Error-Mode=any"], STEP_SECONDS_MAX)
    simulate = ["apt-get", *flags, "install", "-s", "--no-install-recommends"]
    simulated = output([*simulate, *PROGRAMS, *extras.programs], STEP_SECONDS_MAX)
    if extras.servers:
        dependencies = output(["apt-cache", *flags, "depends", *extras.servers], STEP_SECONDS_MAX)
        libraries = re.findall(r"Depends: (lib\S+)", dependencies)
        simulated += output([*simulate, "--no-upgrade", *libraries], STEP_SECONDS_MAX)
    [kernel] = re.findall(
        r"Depends: (linux-image-\S+)", output(["apt-cache", *flags, "depends", KERNEL], STEP_SECONDS_MAX)
    )
    names = sorted({*re.findall(r"^Inst (\S+)", simulated, re.MULTILINE), *extras.servers, BINDING, kernel})
    progress(f"downloading {len(names)} packages, once")
    output(["apt-get", *flags, "download", "-qq", *names], DOWNLOAD_SECONDS_MAX, folder / "downloads")
    try:
        output(["apt-get", *flags, "download", "-qq", XTERM], STEP_SECONDS_MAX, folder / "downloads")
    except CannotRunHosts as error:  # the hosts run without it
        progress(f"the web console has no terminal until you install {XTERM}: {error}")
        for partial in (folder / "downloads").glob(f"{XTERM}_*"):
            partial.unlink()
    progress("unpacking them")
    for package in (folder / "downloads").iterdir():
        target = "kernel" if package.name.startswith(kernel) else "root"
        output(["dpkg-deb", "-x", str(package), str(folder / target)], STEP_SECONDS_MAX)
    # Debian's /bin and /lib are links to those in /usr.
    for name in ("bin", "sbin", "lib"):
        if (folder / "root" / name).is_dir():
            shutil.copytree(folder / "root" / name, folder / "root/usr" / name, symlinks=True, dirs_exist_ok=True)
    (folder / "root" / machine.HOSTS.relative_to("/")).mkdir()
    tiny.build(folder / "kernel", folder / "root", folder)
    for name in ("lists", "archives", "downloads", "kernel"):
        shutil.rmtree(folder / name)


def output(command: list[str], seconds: float, folder: Path | None = None) -> str:
    """Run a command in a folder and return its output. Raises `CannotRunHosts`."""
    environment = {**os.environ, "LC_ALL": "C", "DEBIAN_FRONTEND": "noninteractive"}
    try:
        done = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=seconds,
            env=environment,
            cwd=folder,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise CannotRunHosts(f"{command[0]} did not end within {seconds} s") from None
    if done.returncode != 0:
        raise CannotRunHosts(f"{command[0]} failed: {' '.join(done.stderr.splitlines()[-3:])}")
    return done.stdout
