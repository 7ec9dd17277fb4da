"""A control plane with one real node: its daemons run on an embedded host and make guests on QEMU."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from fleet.client import Client
from fleet.trial.control_plane import LocalControlPlane, command_path
from fleet.trial.embedded_hosts import machine
from tests.hypervisor.conftest import LibvirtHost
from tests.servers import wait_until
from tests.support.programs.preset_plane import preset_plane
from tests.support.programs.terminal import Terminal
from tests.support.storage.ceph import Ceph

NODE: Final = "host-a"
NETWORKS: Final = "user=user:127.0.0.1"
DAEMONS: Final = ("sf-worker", "sf-resources")
ACTIVE_SECONDS_MAX: Final = 120
WORK_SECONDS_MAX: Final = 300


@dataclass(frozen=True)
class LibvirtNode:
    """The running daemons and an admin client."""

    plane: LocalControlPlane
    host: LibvirtHost
    caller: Client

    def is_ready(self) -> bool:
        """A sample from before libvirtd answered also makes the node active, but nothing can be placed on it."""
        node = self.caller.request("GET", f"/nodes/{self.host.state.name}")
        return node["state"] == "active" and "cpu_max_per_instance" in node["metrics"] and node["worker"] is not None

    def finish(self, accepted: Mapping[str, Any], seconds: float = WORK_SECONDS_MAX) -> dict[str, Any]:
        """Wait for an operation to finish and return it. Raise if it failed."""
        found: dict[str, Any] = {}

        def ended() -> bool:
            found.update(self.caller.request("GET", f"/operations/{accepted['operation_id']}"))
            assert found["state"] not in {"failed", "cancelled"}, found
            return bool(found["state"] == "done")

        wait_until(ended, seconds=seconds, what=f"the end of operation {accepted['operation_id']}")
        return found

    def start_tiny(self, packages: Path, name: str) -> str:
        """Register the image `tiny`, start a guest of it, and return its uuid once it shows its prompt."""
        files = {"path": str(packages / "vmlinuz"), "initrd_path": str(packages / "initramfs")}
        self.caller.request("POST", "/images", {"name": "tiny", **files})
        sizes = {"cpus": 1, "memory_mb": 128, "disk_gb": 1}
        made = self.caller.request("POST", "/instances", {"name": name, "image": "tiny", **sizes})
        self.finish(made)
        wait_until(lambda: f"{name}:~# " in self.console_log(name), seconds=WORK_SECONDS_MAX, what="the prompt")
        return str(made["uuid"])

    def console_log(self, name: str) -> str:
        return str(self.caller.request("GET", f"/instances/{name}/console?offset=-65536")["content"])

    def attach(self, name: str) -> Terminal:
        """Run `fleet instance console --attach` as the admin."""
        access = {"FLEET_URL": self.plane.url, "FLEET_KEY_FILE": str(self.plane.state / "admin.key")}
        command = [command_path("fleet"), "instance", "console", name, "--attach"]
        return Terminal(command, {**os.environ, **access, "XDG_CACHE_HOME": str(self.plane.state / "cache")})

    def logs(self) -> str:
        """Return the ends of the daemons' logs."""
        return "\n".join((self.host.state / f"{name}.log").read_text()[-4000:] for name in DAEMONS)


@contextmanager
def libvirt_node(
    packages: Path,
    *,
    database_url: str = "",
    settings: Mapping[str, str] | None = None,
    stored_settings: Mapping[str, str] | None = None,
    worker: Sequence[str] = (),
    api: Sequence[str] = (),
    ceph: Ceph | None = None,
) -> Iterator[LibvirtNode]:
    """Run a libvirt node during the block. `settings` are those of the node, `stored_settings` those of the cluster."""
    # The path of libvirt's socket has at most 107 bytes.
    folder = Path(tempfile.mkdtemp(prefix="fleet-node-"))
    plane = preset_plane(
        folder / "control",
        {"SCHEDULER_TARGET_LOAD": "0", **(stored_settings or {})},  # the node reports the load of this machine
        database_url=database_url,
        workers=False,
        api_command=tuple(api),
        log_level="warning",
    )
    try:
        with plane, joined_node(plane, packages, folder / NODE, settings or {}, worker, ceph=ceph) as node:
            yield node
    finally:
        shutil.rmtree(folder)


@contextmanager
def joined_node(
    plane: LocalControlPlane,
    packages: Path,
    state: Path,
    settings: Mapping[str, str],
    worker: Sequence[str] = (),
    *,
    ceph: Ceph | None = None,
) -> Iterator[LibvirtNode]:
    """Run a node that has the name of its folder `state`. `worker` replaces the command `sf-worker`."""
    state.mkdir(mode=0o700)
    if ceph:
        ceph.define_secret(state)
        settings = {**ceph.node_settings(), **settings}
    caller = plane.client()
    caller.request("POST", "/nodes", {"name": state.name, "backend": "libvirt"})
    config = configure(plane, state, caller.request("POST", f"/nodes/{state.name}/token")["token"], settings)
    services = {state / f"{name}.log": [command_path(name), "--config", str(config)] for name in DAEMONS}
    if worker:
        services[state / "sf-worker.log"] = [*worker, "--config", str(config)]
    host = LibvirtHost(packages, state, services)
    node = LibvirtNode(plane, host, caller)
    try:
        wait_until(node.is_ready, seconds=ACTIVE_SECONDS_MAX, what=f"the reports of both daemons of {state.name}")
        yield node
    except BaseException:
        print(node.logs())
        raise
    finally:
        host.stop()
        caller.close()


def configure(plane: LocalControlPlane, state: Path, token: str, settings: Mapping[str, str]) -> Path:
    """Write the node's configuration: the control plane's plus overrides."""
    token_file = state / "token"
    token_file.write_text(token)
    values = {
        "NODE_NAME": state.name,
        "NODE_BACKEND": "libvirt",
        "NODE_NETWORKS": NETWORKS,
        "LIBVIRT_URI": machine.uri(state.name),
        "NODE_MIGRATION_URI": machine.uri(state.name),
        "API_URL": plane.url,
        "NODE_TOKEN_FILE": str(token_file),
        "INSTANCES_PATH": str(state / "instances"),
        "BLOBS_PATH": str(state / "blobs"),
        **settings,
    }
    for name in ("INSTANCES_PATH", "BLOBS_PATH"):
        Path(values[name]).mkdir(exist_ok=True)
    shared = (plane.state / "config").read_text()
    kept = [line for line in shared.splitlines() if line.partition("=")[0] not in {*values, "DATABASE_URL"}]
    config = state / "config"
    config.write_text("\n".join([*kept, *(f"{name}='{value}'" for name, value in values.items()), ""]))
    return config
