"""`fleet instance import` of an OVA, beside `tar x`, `qemu-img convert` and a plain HTTP upload."""

import json
import os
import shutil
import statistics
import subprocess
import tempfile
import time
from datetime import datetime
from pathlib import Path
from unittest.mock import patch

from fleet.storage.formats.qemu_img import COMPRESSED_QCOW2
from fleet.trial.control_plane import command_path
from tests.benchmarks.figures import Figure
from tests.benchmarks.guests import guest_node, host_packages
from tests.benchmarks.snapshots import ROUNDS_MAX, upload_seconds, write_data
from tests.hypervisor.conftest import path_with_qemu_img
from tests.libvirt_node import LibvirtNode
from tests.support.guests.foreign_guests import write_ova

DATA_MB = 2048
QUICK_DATA_MB = 100
RATIO_MAX = 1.3  # for the whole size; at the quick one, fixed costs weigh more
NAME = "imported"


def import_of_ova(rounds: int) -> list[Figure]:
    packages = host_packages()
    if packages is None:
        return []
    size_mb = QUICK_DATA_MB if rounds == 1 else DATA_MB
    floors = []
    imports = []
    on_node = []
    with (
        guest_node() as node,
        tempfile.TemporaryDirectory(prefix="fleet-bench-", dir="/var/tmp") as folder,
        patch.dict(os.environ, PATH=path_with_qemu_img(packages, Path(folder))),
    ):
        raw = Path(folder, "data.raw")
        ova = Path(folder, "guest.ova")
        write_data(raw, size_mb)
        write_ova(ova, [raw], mac="00:50:56:12:34:56")
        raw.unlink()
        for _ in range(min(rounds, ROUNDS_MAX)):
            floors.append(_floor_seconds(ova))
            started = time.monotonic()
            uuid = _import(node, ova)
            imports.append(time.monotonic() - started)
            on_node.append(_create_seconds(node, uuid))
            node.finish(node.caller.request("DELETE", f"/instances/{uuid}"))

    floor = statistics.median(floors)
    whole = statistics.median(imports)
    subject = f"import of an OVA with {size_mb} MiB"
    detail = f"{statistics.median(on_node):.1f} s of it for the create on the node, which the floor lacks"
    at_most = RATIO_MAX if size_mb == DATA_MB else None
    return [
        Figure(
            name=f"floor: tar x, qemu-img convert and upload of {size_mb} MiB", value=floor, unit="s", rounds=floors
        ),
        Figure(name=subject, value=whole, unit="s", rounds=imports, detail=detail),
        Figure(name=f"{subject}: as long as its floor", value=whole / floor, unit="times", at_most=at_most),
    ]


def _floor_seconds(ova: Path) -> float:
    folder = ova.with_name("floor")
    folder.mkdir()
    copy = folder / "floor.qcow2"
    started = time.monotonic()
    subprocess.run(["tar", "xf", ova, "-C", folder], check=True)
    [vmdk] = folder.glob("*.vmdk")
    subprocess.run(["qemu-img", "convert", "-f", "vmdk", *COMPRESSED_QCOW2, vmdk, copy], check=True)
    seconds = time.monotonic() - started + upload_seconds(copy)
    shutil.rmtree(folder)
    return seconds


def _import(node: LibvirtNode, ova: Path) -> str:
    access = {"FLEET_URL": node.plane.url, "FLEET_KEY_FILE": str(node.plane.state / "admin.key")}
    environment = {**os.environ, **access, "XDG_CACHE_HOME": str(node.plane.state / "cache")}
    command = [command_path("fleet"), "--json", "instance", "import", NAME, ova, "--map", "VM Network=user"]
    ended = subprocess.run([*command, "--work-dir", ova.parent], env=environment, capture_output=True, check=False)
    assert ended.returncode == 0, ended
    return json.loads(ended.stdout)["uuid"]


def _create_seconds(node: LibvirtNode, uuid: str) -> float:
    [create] = node.caller.get_all("/operations", instance=uuid)
    return (
        datetime.fromisoformat(create["finished_at"]) - datetime.fromisoformat(create["created_at"])
    ).total_seconds()
