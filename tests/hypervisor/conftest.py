"""A private libvirtd with real QEMU guests, without anything installed: `libvirt_host` and the image `tiny_image`."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from unittest.mock import patch

import pytest

from fleet.trial.embedded_hosts import machine
from fleet.trial.embedded_hosts.nodes import packages_folder
from fleet.trial.embedded_hosts.packages import LIBRARIES, fetch
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.provision import UNPACKED, cannot_run
from tests.servers import wait_until
from tests.user_shell import download_environment

START_SECONDS_MAX = 60
STOP_SECONDS_MAX = 20
CAPABILITIES = "cache/libvirt/qemu/capabilities"

_probed: dict[str, bytes] = {}
"""What earlier hosts have learned about QEMU, by file name. libvirtd probes QEMU again if a file does not fit."""


@dataclass(frozen=True)
class TinyImage:
    """A guest's kernel and initramfs: it prints FLEET-UP, reads a cloud-init seed, serves SSH and HTTP."""

    kernel: Path
    initramfs: Path


class LibvirtHost:
    """An embedded host that runs: libvirtd, the given services by their logs, and whatever a test runs inside.

    `wrapper` is put before every command, to run it as another user.
    """

    def __init__(
        self,
        packages: Path,
        state: Path,
        services: Mapping[Path, Sequence[str]] | None = None,
        *,
        wrapper: Sequence[str] = (),
    ) -> None:
        self.state = state
        self.uri = f"qemu+unix:///session?socket={state}/run/libvirt/libvirt-sock"
        """Valid inside and outside of the host."""
        self.log = state.with_suffix(".log")
        self._wrapper = wrapper
        if not wrapper:  # another user could not write to these folders
            state.mkdir(mode=0o700, parents=True, exist_ok=True)
            (state / CAPABILITIES).mkdir(parents=True, exist_ok=True)
            for name, content in _probed.items():
                (state / CAPABILITIES / name).write_bytes(content)
        with self.log.open("ab") as log:
            command = [*wrapper, *machine.command(packages, state, services or {})]
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        self.wait_for_libvirtd()

    def wait_for_libvirtd(self) -> None:
        deadline = time.monotonic() + START_SECONDS_MAX
        while not self.answers():
            assert self.process.poll() is None, self.log.read_text()
            assert time.monotonic() < deadline, self.log.read_text()
            time.sleep(0.05)

    def answers(self) -> bool:
        return libvirtd_listens(self.state)

    def pids(self) -> dict[str, int]:
        """Every process of the host by its name; `init` is the first one."""
        [init] = _children(self.process.pid)
        found = {"init": init}
        for pid in _children(init):
            with suppress(FileNotFoundError, ProcessLookupError):  # it has just ended
                found[Path(f"/proc/{pid}/comm").read_text().strip()] = pid
        return found

    def run(self, command: Sequence[str | Path], *, timeout: float = 60) -> subprocess.CompletedProcess[str]:
        """Run a command inside, where `virsh`, `qemu-img` and the binding are; its failure fails the test."""
        enter = ["nsenter", "--preserve-credentials", "-U", "-m", "-p", "-t", str(self.pids()["init"])]
        bounded = ["env", "-C", str(self.state), "timeout", "-k", "1", str(timeout), *map(str, command)]
        done = subprocess.run(
            [*self._wrapper, *enter, *bounded],
            env={**os.environ, **machine.environment(machine.HOSTS / self.state.name)},
            capture_output=True,
            text=True,
            timeout=timeout + 10,
            check=False,
        )
        assert done.returncode == 0, f"{command} ended with {done.returncode}: {done.stdout}{done.stderr}"
        return done

    @contextmanager
    def libvirtd_down(self) -> Iterator[None]:
        """Kill it as a crash would, and let the host start it again only after the block; guests go on."""
        pids = self.pids()
        os.kill(pids["init"], signal.SIGSTOP)
        try:
            os.kill(pids["libvirtd"], signal.SIGKILL)
            wait_until(lambda: not self.answers(), seconds=STOP_SECONDS_MAX, what="the end of libvirtd")
            yield
        finally:
            os.kill(pids["init"], signal.SIGCONT)
        self.wait_for_libvirtd()
        # libvirtd lists its guests before it has reconnected to them. Figures that come from QEMU wait for that.
        self.run(["virsh", "domstats", "--balloon"])

    def kill_libvirtd(self) -> None:
        with self.libvirtd_down():
            pass

    def stop(self) -> None:
        self.process.terminate()
        try:
            self.process.wait(STOP_SECONDS_MAX)
        finally:
            self.process.kill()
            self.process.wait(STOP_SECONDS_MAX)
        _probed.update({file.name: file.read_bytes() for file in self.state.glob(f"{CAPABILITIES}/*.xml")})


def libvirtd_listens(state: Path) -> bool:
    """The file of its socket exists earlier, and outlives it."""
    try:
        # Use the folder's descriptor, because a socket path is limited to 107 bytes.
        folder = os.open(state / "run/libvirt", os.O_PATH)
    except FileNotFoundError:
        return False
    with socket.socket(socket.AF_UNIX) as client:
        answer = client.connect_ex(f"/proc/self/fd/{folder}/libvirt-sock")
    os.close(folder)
    return answer == 0


def _children(pid: int) -> list[int]:
    return [int(child) for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


@pytest.fixture(scope="session")
def host_packages() -> Path:
    """The unpacked packages that hosts run with; downloaded by the first run."""
    try:
        with patch.dict(os.environ, download_environment()):
            return fetch(packages_folder(UNPACKED), print)
    except CannotRunHosts as reason:
        cannot_run(f"embedded hosts: {reason}")


@pytest.fixture(scope="session")
def tiny_image(host_packages: Path) -> TinyImage:
    return TinyImage(host_packages / "vmlinuz", host_packages / "initramfs")


def path_with_qemu_img(packages: Path, folder: Path) -> str:
    """Return a PATH with the unpacked qemu-img, qemu-io and qemu-nbd. Installed programs are not unpacked."""
    programs = packages / "root/usr/bin"
    if not (programs / "qemu-img").exists():
        return os.environ["PATH"]
    libraries = shlex.quote(str(packages / "root" / LIBRARIES))
    (folder / "bin").mkdir()
    for name in ("qemu-img", "qemu-io", "qemu-nbd"):
        wrapper = folder / "bin" / name
        wrapper.write_text(f'#!/bin/sh\nLD_LIBRARY_PATH={libraries} exec {shlex.quote(str(programs / name))} "$@"\n')
        wrapper.chmod(0o755)
    return f"{folder / 'bin'}{os.pathsep}{os.environ['PATH']}"


@pytest.fixture
def qemu_img(host_packages: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", path_with_qemu_img(host_packages, tmp_path))


@pytest.fixture
def hosts_folder() -> Iterator[Path]:
    """A parent for host state folders, short enough for libvirt's sockets and accessible to other users."""
    folder = Path(tempfile.mkdtemp(prefix="fleet-hosts-", dir="/tmp"))
    yield folder
    shutil.rmtree(folder)


@pytest.fixture(scope="session")
def libvirt_host(host_packages: Path) -> Iterator[LibvirtHost]:
    """One host for the whole run; a test that stops it, or needs services, starts a `LibvirtHost` of its own."""
    folder = Path(tempfile.mkdtemp(prefix="fleet-hosts-", dir="/tmp"))  # short enough for the sockets of snapshots
    host = LibvirtHost(host_packages, folder / "host-a")
    try:
        yield host
    finally:
        host.stop()
        shutil.rmtree(folder)
