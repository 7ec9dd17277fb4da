"""The nodes `host-a` and `host-b`: embedded hosts in which a node's daemons run, configured as on a real hypervisor."""

import os
import stat
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Final

from fleet import sysfs
from fleet.config.shell_file import write_shell_file
from fleet.model.hardware.cpu_list import cpu_list_text
from fleet.model.storage.pool_setting import parse_pools
from fleet.storage.pools import make_pool_of_fixed_size
from fleet.sysfs.topology import cpus_of, read_cells
from fleet.trial.embedded_hosts import machine
from fleet.trial.embedded_hosts.requirements import CannotRunHosts
from fleet.trial.processes import StartFailed

NAMES: Final = ("host-a", "host-b")
DAEMONS: Final = ("sf-worker", "sf-resources")
SHARED: Final = "shared"  # if this folder exists beside the hosts' folders, both keep their guests' disks in it
BULK: Final = "bulk"  # each host's second pool, which is always local
BULK_GB: Final = 200
POWERED_OFF: Final = "powered-off"  # a host is off while its folder has this file
SETTINGS: Final = {
    "NODE_BACKEND": "libvirt",
    "NODE_NETWORKS": "default=user",
    # Both hosts together use half of this machine, so their reservations are small.
    "NODE_SHARE": "0.25",
    "NODE_CPU_RESERVATION_THREADS": "0",
    "NODE_RAM_RESERVATION_GB": "0.5",
    "NODE_DISK_RESERVATION_GB": "1.0",
}


def packages_folder(state: Path) -> Path:
    """Return the folder of the packages: in the user's cache if that is writable, else in `state`."""
    home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")  # noqa: PTH111 - there may be no home
    cache = Path(home, "fleet")
    try:
        cache.mkdir(parents=True, exist_ok=True)
    except OSError:
        return state / "packages"
    return (cache if cache.is_absolute() and os.access(cache, os.W_OK) else state) / "packages"


def check_folders(*paths: Path) -> None:
    """Raise `CannotRunHosts` if root uses another user's private folder: a host lacks root's privileges."""
    for folder in (folder for path in paths for folder in path.parents):
        found = folder.stat()
        if os.geteuid() == 0 != found.st_uid and not found.st_mode & stat.S_IXOTH:
            raise CannotRunHosts(f"{folder} is closed to other users; start this as its owner, not as root")


def one_core_settings() -> dict[str, dict[str, str]]:
    """Return the settings, by host, that keep its guests on a core of their own.

    libvirt resets the CPU affinity that QEMU inherits, and a user has no cpuset cgroup. But a worker keeps ordinary
    guests off the dedicated set, so all other cores go into that.
    """
    cells = read_cells(sysfs.ROOT)
    usable = os.sched_getaffinity(0)
    cores = sorted(core for cell in cells for core in cell.cores if usable.issuperset(core))
    if len(cores) < len(NAMES):
        raise StartFailed(f"--core-per-host needs {len(NAMES)} cores, and this process may use {len(cores)}")
    return {
        name: {"NODE_DEDICATED_CPUS": cpu_list_text(cpus_of(cells).difference(core))}
        for name, core in zip(NAMES, cores, strict=False)
    }


def make_pool(name: str, folder: Path, size_gb: int = BULK_GB) -> None:
    """A host cannot mount a file system for a pool, so the pool gets a fixed size."""
    make_pool_of_fixed_size(name, folder, size_gb)


def _pool_path(folder: Path) -> Path:
    """Events should name a path that the user can open. But the setting cannot hold every path, such as `/a,b`."""
    try:
        parse_pools(f"{BULK}={folder / BULK}")
    except ValueError:
        return machine.HOSTS / folder.name / BULK
    return folder / BULK


def command(
    packages: Path, folder: Path, logs: Path, shared: Mapping[str, str], token: str, programs: Sequence[str]
) -> list[str]:
    """Configure the host in `folder`, named after its node, and return its command. `programs` are its daemons.

    The host gets the pool `BULK` beside those that `shared` names.
    """
    for name in ("instances", "blobs"):
        (folder / name).mkdir(mode=0o700, parents=True, exist_ok=True)
    make_pool(BULK, folder / BULK)
    pools = [f"{BULK}={_pool_path(folder)}"]
    if "NODE_STORAGE_POOLS" in shared:
        pools.append(shared["NODE_STORAGE_POOLS"])
    own = {
        "NODE_NAME": folder.name,
        "LIBVIRT_URI": machine.uri(folder.name),
        "NODE_MIGRATION_URI": machine.uri(folder.name),
        "NODE_TOKEN_FILE": str(folder / "token"),
        "INSTANCES_PATH": str(folder / "instances"),
        "BLOBS_PATH": str(folder / "blobs"),
        "NODE_STORAGE_POOLS": ",".join(pools),
    }
    storage = folder.with_name(SHARED)
    if storage.exists():
        own |= {"INSTANCES_PATH": str(storage), "NODE_STORAGE": SHARED}
    (folder / POWERED_OFF).unlink(missing_ok=True)
    (folder / "token").touch(mode=0o600)
    (folder / "token").write_text(token)
    without_database = {key: value for key, value in shared.items() if key != "DATABASE_URL"}
    write_shell_file(folder / "config", {**without_database, **SETTINGS, **own})
    services = {
        logs / f"{folder.name}-{Path(program).name}.log": [program, "--config", str(folder / "config")]
        for program in programs
    }
    return machine.command(packages, folder, services)
