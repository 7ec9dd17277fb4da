"""A private Ceph cluster with cephx. A test that uses these fixtures is a `system` test: they download Ceph."""

import json
import math
import os
import secrets
import signal
import tempfile
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from fleet.model.base.units import MIB
from fleet.trial.embedded_ceph.cluster import BLOCKLIST_USER, CAPABILITIES, NODE_USER, EmbeddedCeph
from fleet.trial.embedded_ceph.programs import fetch_with_ceph
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from tests.hypervisor.conftest import LibvirtHost
from tests.provision import UNPACKED, cannot_run
from tests.servers import wait_until
from tests.user_shell import download_environment

SIZE_GB = 64
SECTOR_BYTES = 512
QUOTA_SECONDS_MAX = 120


class Ceph(EmbeddedCeph):
    """What Ceph's admin can do, and what can go wrong."""

    def blocklist_settings(self) -> dict[str, str]:
        return {
            "CEPH_CONFIG_FILE": str(self.config_file),
            "CEPH_BLOCKLIST_USER": BLOCKLIST_USER,
            "CEPH_BLOCKLIST_KEY_FILE": str(self.blocklist_key_file),
        }

    def new_pool(self, *, granted: bool = True) -> str:
        """`granted`: the nodes' key can use the pool."""
        name = f"pool-{secrets.token_hex(4)}"
        if granted:
            self.grant(name)
        self.create_pool(name)
        return name

    def grant(self, pool: str) -> None:
        [user] = json.loads(self.run("ceph", "auth", "get", f"client.{NODE_USER}", "--format", "json"))
        pools = f"{user['caps']['osd']}, profile rbd pool={pool}"
        self.run("ceph", "auth", "caps", user["entity"], "mon", user["caps"]["mon"], "osd", pools)

    def add_osd(self) -> None:
        osd_uuid = str(uuid.uuid4())
        number = self.run("ceph", "osd", "create", osd_uuid).strip()
        store = self._data / f"osd-{number}"
        store.mkdir()
        grants = [word for pair in CAPABILITIES["osd.0"].items() for word in pair]
        (store / "keyring").write_text(self.run("ceph", "auth", "get-or-create", f"osd.{number}", *grants))
        options = ("--osd-data", store.name, "--keyring", f"{store.name}/keyring")
        self.run("ceph-osd", "--id", number, *options, "--mkfs", "--osd-uuid", osd_uuid, "--no-mon-config")
        addresses = ("--public-addr", self.address, "--cluster-addr", self.address)
        command = self._command(self._data, "ceph-osd", "--id", number, "-f", *options, *addresses)
        self.processes.start(store.name, command)

    def set_data_pool(self, pool: str, data_pool: str) -> None:
        self.run("rbd", "config", "pool", "set", pool, "rbd_default_data_pool", data_pool)

    def new_key(self, user: str, **capabilities: str) -> Path:
        words = [word for pair in capabilities.items() for word in pair]
        file = self.folder / f"{user}.key"
        file.touch(mode=0o600)
        file.write_text(self.run("ceph", "auth", "get-or-create-key", f"client.{user}", *words).strip())
        return file

    def qemu_name(self, image: str) -> str:
        """Return the name under which qemu-img and qemu-io open `POOL/IMAGE` as the admin."""
        return f"rbd:{image}:conf={self.admin_config_file}"

    def read(self, image: str, offset: int, length: int) -> bytes:
        """Read from `POOL/IMAGE`, without taking its lock."""
        start = offset - offset % SECTOR_BYTES
        size = math.ceil((offset + length - start) / SECTOR_BYTES) * SECTOR_BYTES
        pool, name = image.split("/")
        file = {"driver": "rbd", "pool": pool, "image": name, "conf": str(self.admin_config_file)}
        source = json.dumps({"driver": "raw", "offset": start, "size": size, "file": file})
        with tempfile.NamedTemporaryFile() as copy:
            self.run("qemu-img", "convert", f"json:{source}", "-O", "raw", copy.name)
            copy.seek(offset - start)
            return copy.read(length)

    def set_quota(self, pool: str, size_bytes: int) -> None:
        """0 removes the quota."""
        self.run("ceph", "osd", "pool", "set-quota", pool, "max_bytes", str(size_bytes))

    def flags(self, pool: str) -> list[str]:
        pools = json.loads(self.run("ceph", "osd", "pool", "ls", "detail", "--format", "json"))
        [flags] = [found["flags_names"] for found in pools if found["pool_name"] == pool]
        return flags.split(",")

    def is_full(self, pool: str) -> bool:
        return "full" in self.flags(pool)

    @contextmanager
    def nearly_full(self, pool: str) -> Iterator[None]:
        """Lower the cluster's threshold below a megabyte, which this pool then holds."""
        ballast = self.folder / "ballast"
        ballast.write_bytes(os.urandom(2 * MIB))
        self.run("rados", "--pool", pool, "put", ballast.name, ballast)
        self.run("ceph", "osd", "set-nearfull-ratio", "0.00001")
        try:
            wait_until(lambda: "nearfull" in self.flags(pool), seconds=QUOTA_SECONDS_MAX, what="the flag `nearfull`")
            yield
        finally:
            self.run("ceph", "osd", "set-nearfull-ratio", "0.85")
            wait_until(lambda: "nearfull" not in self.flags(pool), seconds=QUOTA_SECONDS_MAX, what=f"room in {pool}")

    @contextmanager
    def full(self, pool: str) -> Iterator[None]:
        """Keep the pool over its quota. Even an empty RBD pool holds a few bytes."""
        self.set_quota(pool, 1)
        try:
            wait_until(lambda: self.is_full(pool), seconds=QUOTA_SECONDS_MAX, what=f"the flag `full` of {pool}")
            yield
        finally:
            self.set_quota(pool, 0)
            wait_until(lambda: not self.is_full(pool), seconds=QUOTA_SECONDS_MAX, what=f"room in {pool}")

    @contextmanager
    def frozen(self, daemon: str) -> Iterator[None]:
        """Suspend `mon`, `mgr` or `osd`."""
        process = self.processes.children[daemon]
        process.send_signal(signal.SIGSTOP)
        try:
            os.waitid(os.P_PID, process.pid, os.WSTOPPED)
            yield
        finally:
            process.send_signal(signal.SIGCONT)


def fetch_ceph_packages() -> Path:
    with patch.dict(os.environ, download_environment()):
        return fetch_with_ceph(UNPACKED, print)


@contextmanager
def running_ceph(
    packages: Path, *, address: str = "127.0.0.1", port: int = 0, wrapper: Sequence[str] = ()
) -> Iterator[Ceph]:
    with (
        tempfile.TemporaryDirectory(prefix="fleet-ceph-") as folder,
        Ceph(
            packages=packages,
            folder=Path(folder),
            size_gb=SIZE_GB,
            in_memory=True,
            address=address,
            port=port,
            wrapper=wrapper,
        ) as cluster,
    ):
        yield cluster


@pytest.fixture(scope="session")
def ceph_packages() -> Path:
    """Like `host_packages`, with Ceph and QEMU's RBD driver."""
    # The download has its own limits, and must not use up the timeout of the test that happens to come first.
    seconds_left, _ = signal.setitimer(signal.ITIMER_REAL, 0)
    try:
        return fetch_ceph_packages()
    except CannotRunHosts as reason:
        cannot_run(f"embedded Ceph: {reason}")
    finally:
        signal.setitimer(signal.ITIMER_REAL, seconds_left)


@pytest.fixture(scope="session")
def ceph(ceph_packages: Path) -> Iterator[Ceph]:
    """One cluster for the whole run. All its clients have the address 127.0.0.1, so never blocklist that."""
    with running_ceph(ceph_packages) as cluster:
        yield cluster


@pytest.fixture(scope="module")
def ceph_commands(ceph: Ceph) -> Iterator[None]:
    """Put `ceph`, `rados`, `rbd`, `qemu-img` and `qemu-io` on the PATH."""
    with pytest.MonkeyPatch.context() as monkeypatch:
        monkeypatch.setenv("PATH", str(ceph.bin), prepend=os.pathsep)
        yield


@pytest.fixture
def ceph_pool(ceph: Ceph) -> str:
    return ceph.new_pool()


@pytest.fixture(scope="session")
def ceph_host(ceph: Ceph) -> Iterator[LibvirtHost]:
    """Like `libvirt_host`, with access to `ceph`."""
    with tempfile.TemporaryDirectory(prefix="fleet-hosts-", dir="/tmp") as folder:
        state = Path(folder, "host-a")
        ceph.define_secret(state)
        host = LibvirtHost(ceph.packages, state)
        yield host
        host.stop()
