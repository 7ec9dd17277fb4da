"""One monitor, manager and OSD with cephx, as child processes that need no root.

| in the folder | is |
|---|---|
| `data` | the keys, the monitor's store and the OSD's; it appears only when it is complete |
| `fleet.conf`, `USER.key` | what an operator would give to fleet |
| `admin.conf`, `bin` | for commands by hand: `bin/rbd -c admin.conf ls vms` |
| `servers.conf`, `libraries`, `log`, `pid` | the daemons' other files |
"""

import fcntl
import json
import os
import shutil
import socket
import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final, Self

from fleet.model.storage.pool_setting import CEPH_SECRET_UUID
from fleet.trial.embedded_ceph.programs import write_launchers
from fleet.trial.embedded_hosts import machine
from fleet.trial.embedded_hosts.packages import LIBRARIES
from fleet.trial.processes import Processes

DATA: Final = "data"
HAS_POOL: Final = "has-pool"  # this file in `DATA` marks the end of the first start
POOL: Final = "vms"
FLEET_ID: Final = "embedded"
NODE_USER: Final = "fleet"
BLOCKLIST_USER: Final = "fleet-blocklist"
PLACEMENT_GROUPS: Final = 4
COMMAND_SECONDS_MAX: Final = 180
CAPABILITIES: Final = {
    "mon.": {"mon": "allow *"},
    "mgr.a": {"mon": "profile mgr", "osd": "allow *"},
    "osd.0": {"mon": "profile osd", "mgr": "profile osd", "osd": "allow *"},
    "client.admin": {"mon": "allow *", "mgr": "allow *", "osd": "allow *"},
    f"client.{NODE_USER}": {"mon": "profile rbd", "osd": f"profile rbd pool={POOL}"},
    f"client.{BLOCKLIST_USER}": {"mon": 'allow r, allow command "osd blocklist"'},
}
# Paths are relative to `data`, because this format cannot hold every absolute path.
SERVER_SETTINGS: Final = """\
keyring = keyring
mon_data = mon
mgr_data = mgr
osd_data = osd
run_dir = .
crash_dir = .
plugin_dir = ../libraries/ceph
erasure_code_dir = ../libraries/ceph/erasure-code
osd_class_dir = ../libraries/rados-classes
# An empty folder: statistics and quotas need none of the manager's modules.
mgr_module_path = mgr
admin_socket =
log_file =
mon_cluster_log_to_file = false
ms_bind_msgr1 = false
auth_allow_insecure_global_id_reclaim = false
mon_data_avail_crit = 0
osd_crush_chooseleaf_type = 0
osd_pool_default_size = 1
osd_pool_default_pg_autoscale_mode = off
osd_memory_target = 1G
# The default scheduler of Ceph 17 and later begins with a benchmark.
osd_op_queue = wpq
# A suspended OSD must resume.
osd_op_thread_suicide_timeout = 0
# Without a replica, a placement group that meets its expired read lease stays `laggy`, and answers no more.
# The lease only guards against a second OSD, so it can last for weeks.
osd_pool_default_read_lease_ratio = 100000
# New pools, usage and quotas take effect sooner.
paxos_propose_interval = 0.1
mon_tick_interval = 1
mgr_tick_period = 1
mgr_stats_period = 1
"""


def holds_cluster(folder: Path) -> bool:
    return (folder / DATA).exists()


@dataclass(kw_only=True)
class EmbeddedCeph:
    """A context manager that runs the cluster with the pool `POOL`. Use the main thread. Raises `StartFailed`."""

    packages: Path
    folder: Path
    size_gb: int  # only the first start uses it
    in_memory: bool = False  # else the objects are in a sparse file
    address: str = "127.0.0.1"
    port: int = 0  # the monitor's; 0: any free port
    wrapper: Sequence[str] = ()  # precedes each command, for example to enter the network namespace of `address`
    progress: Callable[[str], None] = lambda _text: None

    def __post_init__(self) -> None:
        self.bin = self.folder / "bin"
        self.config_file = self.folder / "fleet.conf"
        self.admin_config_file = self.folder / "admin.conf"
        self.key_file = self.folder / f"{NODE_USER}.key"
        self.blocklist_key_file = self.folder / f"{BLOCKLIST_USER}.key"
        self._data = self.folder / DATA

    def __enter__(self) -> Self:
        self.folder.mkdir(mode=0o700, exist_ok=True)
        # The user's CEPH_* variables describe another cluster.
        inherited = {name: value for name, value in os.environ.items() if not name.startswith("CEPH_")}
        self.processes = Processes(self.folder, inherited | {"CEPH_CONF": "../servers.conf"})
        is_new = not holds_cluster(self.folder)
        self.fsid = str(uuid.uuid4()) if is_new else (self._data / "fsid").read_text()
        with socket.socket() as probe:
            if not self.port:  # the probe keeps the port until the monitor starts
                probe.bind(("127.0.0.1" if self.wrapper else self.address, 0))
                self.port = probe.getsockname()[1]
            self._monitor = f"[v2:{self.address}:{self.port}]"
            self._write_configuration()
            if is_new:
                self._format()
            else:
                self._move_monitor()
            self._export_keys()
        with ExitStack() as stack:
            stack.callback(os.close, machine.lock(self.packages, machine.PREVIOUS_SECONDS_MAX, fcntl.LOCK_SH))
            stack.callback(self.processes.stop)
            self._start("mon", "a")
            self.run("ceph", "osd", "create", self.fsid)  # its uuid makes this safe to repeat
            addresses = ("--public-addr", self.address, "--cluster-addr", self.address)
            self._start("mgr", "a", *addresses)
            self._start("osd", "0", *addresses)
            if (self._data / HAS_POOL).exists():
                self.run("rbd", "ls", POOL)  # waits for the OSD; a write would hang in a full pool
            else:
                self.create_pool(POOL)
                (self._data / HAS_POOL).touch()
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *_error: object) -> None:
        self._cleanup.close()

    def run(self, program: str, *arguments: str | Path) -> str:
        """Run `ceph`, `rados` or `rbd` as the admin, and return its output."""
        return self._run_in(self._data, program, *arguments)

    def create_pool(self, name: str) -> None:
        """Return when the pool takes writes and Ceph reports its free space. It may exist."""

        def unreported() -> dict[str, str]:
            pools = json.loads(self.run("ceph", "df", "--format", "json"))["pools"]
            has_figures = any(pool["name"] == name and pool["stats"]["stored"] for pool in pools)
            return {} if has_figures else {"Ceph": "mgr"}

        self.run("ceph", "osd", "pool", "create", name, str(PLACEMENT_GROUPS))
        self.run("rbd", "pool", "init", name)
        self.processes.await_start("report its free space", unreported, self.progress)

    def node_settings(self) -> dict[str, str]:
        return {
            "CEPH_CONFIG_FILE": str(self.config_file),
            "CEPH_USER": NODE_USER,
            "CEPH_KEY_FILE": str(self.key_file),
            "CEPH_FLEET_ID": FLEET_ID,
        }

    def define_secret(self, host: Path) -> None:
        """Store the nodes' key in the folder of an embedded host, where libvirtd finds it when it starts."""
        host.mkdir(mode=0o700, exist_ok=True)
        secrets = host / "etc/libvirt/secrets"
        secrets.mkdir(mode=0o700, parents=True, exist_ok=True)
        (secrets / f"{CEPH_SECRET_UUID}.xml").write_text(
            f"<secret ephemeral='no' private='yes'><uuid>{CEPH_SECRET_UUID}</uuid>"
            "<usage type='ceph'><name>fleet</name></usage></secret>\n"
        )
        shutil.copy(self.key_file, secrets / f"{CEPH_SECRET_UUID}.base64")

    def _write_configuration(self) -> None:
        write_launchers(self.packages, self.bin)
        libraries = self.folder / "libraries"
        libraries.unlink(missing_ok=True)
        libraries.symlink_to(self.packages / "root" / LIBRARIES)
        common = f"[global]\nfsid = {self.fsid}\nmon_host = {self._monitor}\n"
        if self.in_memory:
            store = f"osd_objectstore = memstore\nmemstore_device_bytes = {self.size_gb}G\n"
        else:
            store = f"osd_objectstore = bluestore\nbluestore_block_size = {self.size_gb}G\n"
        self.config_file.write_text(common)
        self.admin_config_file.write_text(f"{common}keyring = {self._data / 'keyring'}\n")
        (self.folder / "servers.conf").write_text(common + store + SERVER_SETTINGS)

    def _format(self) -> None:
        draft = self.folder / "draft"
        shutil.rmtree(draft, ignore_errors=True)
        for name in ("mon", "mgr", "osd"):
            (draft / name).mkdir(parents=True)
        (draft / "fsid").write_text(self.fsid)
        run = partial(self._run_in, draft)
        run("ceph-authtool", "--create-keyring", "keyring")
        for entity, capabilities in CAPABILITIES.items():
            flags = [word for service, grant in capabilities.items() for word in ("--cap", service, grant)]
            run("ceph-authtool", "keyring", "--gen-key", "--name", entity, *flags)
        run(
            "monmaptool",
            "monmap",
            "--create",
            "--fsid",
            self.fsid,
            "--addv",
            "a",
            self._monitor,
            "--enable-all-features",
        )
        run("ceph-mon", "--id", "a", "--mkfs", "--monmap", "monmap")
        run("ceph-osd", "--id", "0", "--mkfs", "--osd-uuid", self.fsid, "--no-mon-config")
        draft.rename(self._data)

    def _move_monitor(self) -> None:
        """The monitor's store names the port of the last start, which may be taken now."""
        run = partial(self._run_in, self._data)
        run("ceph-mon", "--id", "a", "--extract-monmap", "monmap")
        run("monmaptool", "monmap", "--rm", "a")
        run("monmaptool", "monmap", "--addv", "a", self._monitor)
        run("ceph-mon", "--id", "a", "--inject-monmap", "monmap")

    def _export_keys(self) -> None:
        for user, file in ((NODE_USER, self.key_file), (BLOCKLIST_USER, self.blocklist_key_file)):
            key = self._run_in(self._data, "ceph-authtool", "keyring", "--print-key", "--name", f"client.{user}")
            file.touch(mode=0o600)
            file.write_text(key.strip())

    def _start(self, daemon: str, name: str, *options: str) -> None:
        self.processes.start(daemon, self._command(self._data, f"ceph-{daemon}", "--id", name, "-f", *options))

    def _command(self, folder: Path, program: str, *arguments: str | Path) -> list[str]:
        return [*self.wrapper, "env", "-C", str(folder), str(self.bin / program), *map(str, arguments)]

    def _run_in(self, folder: Path, program: str, *arguments: str | Path) -> str:
        return self.processes.output(program, self._command(folder, program, *arguments), COMMAND_SECONDS_MAX)
