"""Labs on which fleet is rolled out. A stage is the cached state of all hosts after a clean shutdown.

| stage | starts from | adds |
|---|---|---|
| `disk` | `images.machine_root` | the wheel with its dependencies and their byte code; nothing has booted yet |
| `local` | `disk` | `site.yml`, with local disks; the images `tiny` and `tiny-uefi` |
| `nfs` | `local` | the NFS server, and `site.yml` again: `default` and `fast` are its exports, `bulk` is local |
| `ceph` | `local` | Ceph, which runs outside the machines, and `rollout.yml`: the RBD pool `ceph` |

A running lab writes only to copies and overlays. A change of `INPUTS` builds all stages anew. Any other change of
fleet's code is copied into the lab after its boot.
"""

import contextlib
import filecmp
import hashlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

from fleet.trial.embedded_hosts.nodes import packages_folder
from fleet.trial.embedded_hosts.packages import fetch
from tests.deploy.images import build_wheel, cached, run
from tests.deploy.roots import PLAYBOOKS, REPOSITORY, cache
from tests.deploy.site import new_site
from tests.deploy.site_ceph import ceph_of, client_packages
from tests.lab import images
from tests.lab.lab import NAMES, Lab
from tests.lab.machines import CARD_ADDRESS, NVME_ADDRESS, PAIR_ADDRESSES, Machine
from tests.provision import DNSMASQ, UNPACKED, required
from tests.support.storage.ceph import Ceph

STAGES = ("local", "nfs", "ceph")
INPUTS = (
    PLAYBOOKS,
    REPOSITORY / "systemd",
    REPOSITORY / "src/fleet/ledger/db/schema.py",
    REPOSITORY / "src/fleet/trial/embedded_hosts/tiny.py",
    images.PINS,
    Path(images.__file__),
    Path(__file__),
)
BUILDS_KEPT = 3  # each takes about 2 GiB
NFS_MOUNT = "/mnt/nfs-1"
FAST_MOUNT = "/mnt/nfs-2"
BULK_FOLDER = "/srv/bulk"
LEASE_SECONDS = 240
"""The NFS server keeps a dead host's locks for this long: until well after fleet has seen that the host is missing."""

INVENTORY = {
    "sf_api_workers": 1,
    "sf_ksm": True,
    "sf_manage_time": False,  # the lab reaches no time server
    "sf_user_id": 64900,
    "sf_bridges": {"lan": "eth1"},
    "sf_vlans": {"trunk": {"port": "eth2", "ids": [20, 21]}},
    "sf_node_ram_reservation_gb": 0.25,
    "sf_node_cpu_reservation_threads": 0,
    "sf_node_disk_reservation_gb": 0,
    # An emulated machine is always busy, and needs ten to twenty times as long for everything.
    # Settings apply at once, and an emulated machine may stall for longer than the fast pace allows.
    "sf_cluster_config": {"SCHEDULER_TARGET_LOAD": 0, "SCHEDULER_CACHE_TIMEOUT": 0, "RECOVERY_PACE": "normal"},
    "sf_node_idle_cpu_percent": 15,
    "sf_health_seconds": 900,
    "sf_guest_shutdown_seconds": 300,
    "ansible_ssh_args": "-o ControlMaster=auto -o ControlPersist=300s -o ServerAliveInterval=30",
    "ansible_ssh_timeout": 120,
}
HOST_VARIABLES = {
    "h1": {
        "sf_gpu_inventory": {"gpus": [{"uuid": "GPU-edu", "model": "QEMU edu", "pci_bus_id": CARD_ADDRESS}]},
        "sf_node_dedicated_cpus": "1-2,4-5",
        "sf_node_huge_pages": {"2M": 128},
        "sf_node_devices": {"edu": {"addresses": PAIR_ADDRESSES}},
    },
    "h2": {
        "sf_node_dedicated_cpus": "1-2,5",
        "sf_node_huge_pages": {"2M": 128},
        "sf_node_devices": {
            "nvme-vf": {"virtual_functions_of": NVME_ADDRESS, "count": 2},
            "edu": {"addresses": [CARD_ADDRESS]},
        },
    },
}
SLOW_UNITS = r"""
for unit in sf-resources sf-worker; do
    printf '[Service]\nTimeoutStartSec=600\nWatchdogSec=180\n' |
        install -D -m 644 /dev/stdin /etc/systemd/system/$unit.service.d/90-lab.conf
done
"""
EXPORT = rf"""
printf '[nfsd]\nvers3=n\nlease-time={LEASE_SECONDS}\ngrace-time={LEASE_SECONDS}\n' |
    install -D -m 644 /dev/stdin /etc/nfs.conf.d/lab.conf
install -d /srv/nfs-1 /srv/nfs-2
mke2fs -q -t ext4 -i 262144 /srv/nfs-2.img 10G
echo '/srv/nfs-2.img /srv/nfs-2 ext4 loop 0 0' >>/etc/fstab
mount /srv/nfs-2
printf '/srv/%s 192.0.2.0/24(rw,sync,no_subtree_check,no_root_squash)\n' nfs-1 nfs-2 >>/etc/exports
systemctl enable --now nfs-server
"""
MOUNT = f"""
install -d {NFS_MOUNT} {FAST_MOUNT}
echo 's1:/srv/nfs-1 {NFS_MOUNT} nfs4 hard,retry=10,x-systemd.mount-timeout=600 0 0' >>/etc/fstab
echo 's1:/srv/nfs-2 {FAST_MOUNT} nfs4 hard,retry=10,x-systemd.mount-timeout=600 0 0' >>/etc/fstab
systemctl daemon-reload
mount {NFS_MOUNT}
mount {FAST_MOUNT}
"""
# Under emulation, apt would take many minutes.
UNPACK_CEPH = """
cd "$1"
for package in "$2"/*.deb; do dpkg-deb --extract "$package" ceph-client; done
mkdir -p ceph-client/etc/ceph
/usr/bin/python3 -E -m compileall -q ceph-client/usr/lib/python3
for host in c1 h1 h2; do
    tar -C ceph-client --exclude='radosgw*' --exclude='*denc*' -c etc/ceph usr/bin usr/lib | ssh $host tar -C / -x
done
"""


@contextlib.contextmanager
def boot(stage: str) -> Iterator[Lab]:
    """Boot a lab in the state of that stage, which is built first if the cache lacks it."""
    required(DNSMASQ)
    build = build_folder()
    disk = cached(build, "disk", images.build_disk)
    local = cached(build, "local", lambda target: build_local(disk, target))
    builders = {"nfs": build_nfs, "ceph": build_ceph}
    saved = local if stage == "local" else cached(build, stage, lambda target: builders[stage](disk, local, target))
    with (
        resumed(disk, saved, with_server=stage == "nfs") as lab,
        ceph_of(lab.site, in_memory=False) if stage == "ceph" else contextlib.nullcontext(),
    ):
        wheel = build_wheel(lab.site.folder)
        if not filecmp.cmp(wheel, wheel_in(disk), shallow=False):
            lab.replace_code(wheel)
        lab.wait_for_nodes()
        yield lab


def build_folder() -> str:
    """Return the cache's folder for the stages of today's inputs, and remove those that were used least recently."""
    digest = hashlib.sha256(images.machine_root().name.encode())
    for path in INPUTS:
        for file in sorted([path, *path.rglob("*")]):
            if file.is_file() and "__pycache__" not in file.parts:
                digest.update(file.read_bytes())
    name = f"lab/{digest.hexdigest()[:16]}"
    cache(name).touch()
    newest_first = sorted(cache("lab").iterdir(), key=lambda folder: folder.stat().st_mtime, reverse=True)
    for folder in newest_first[BUILDS_KEPT:]:
        shutil.rmtree(folder)
    return name


def wheel_in(disk: Path) -> Path:
    (wheel,) = disk.glob("*.whl")
    return wheel


@contextlib.contextmanager
def resumed(disk: Path, saved: Path | None, *, with_server: bool = False) -> Iterator[Lab]:
    """Boot the hosts as they were saved. One that was not saved is new."""
    with new_site(NAMES) as site:
        for name in ("vmlinuz", "initrd", "key"):
            shutil.copy(disk / name, site.folder)
        (site.folder / "key.pub").write_text(run("ssh-keygen", "-y", "-f", disk / "key"))
        lab = Lab(site)
        machines = [lab.h1, lab.h2, lab.server] if with_server else [lab.h1, lab.h2]
        disks: dict[Machine, Path] = dict.fromkeys(machines, disk / "root.raw")
        if saved:
            run("cp", "--archive", f"{saved}/site/.", site.folder)
            disks |= {
                machine: saved / machine.disk.name for machine in machines if (saved / machine.disk.name).exists()
            }
        lab.start(disks)
        yield lab


def save(lab: Lab, machines: list[Machine], target: Path) -> None:
    for machine in machines:
        machine.shut_down()
    lab.control.shut_down()
    (target / "site/c1").mkdir(parents=True)
    for machine in machines:
        shutil.move(machine.disk, target)
    run("cp", "--archive", lab.site.folder / "c1/upper", target / "site/c1")
    run("cp", "--archive", lab.site.inventory, target / "site")


def build_local(disk: Path, target: Path) -> None:
    wheel = wheel_in(disk)
    tiny = fetch(packages_folder(UNPACKED), print)
    with resumed(disk, None) as lab:
        lab.site.write_inventory(**INVENTORY, sf_fleet_wheel=f"{{{{ inventory_dir }}}}/{wheel.name}")
        shutil.copy(wheel, lab.site.inventory)
        (lab.site.inventory / "host_vars").mkdir()
        for name, variables in HOST_VARIABLES.items():
            (lab.site.inventory / f"host_vars/{name}.json").write_text(json.dumps(variables))
        for machine in lab.hypervisors.values():
            machine.run(SLOW_UNITS)
            machine.run("cat >/etc/hosts", stdin=(lab.site.folder / "hosts").read_text())
        lab.roll_out()
        for name in ("vmlinuz", "initramfs"):
            shutil.copy(tiny / name, lab.control.path("/root"))
        lab.fleet("image add tiny /root/vmlinuz --initrd /root/initramfs")
        lab.fleet("image add tiny-uefi /root/vmlinuz --initrd /root/initramfs --firmware uefi")
        save(lab, [lab.h1, lab.h2], target)


def build_nfs(disk: Path, local: Path, target: Path) -> None:
    with resumed(disk, local, with_server=True) as lab:
        lab.server.run(EXPORT)
        for machine in lab.hypervisors.values():
            machine.run(MOUNT)
        storage = {
            "sf_node_storage": "nfs-1",
            "sf_instances_path": f"{NFS_MOUNT}/instances",
            "sf_node_storage_pools": {"bulk": BULK_FOLDER, "fast": f"{FAST_MOUNT}@nfs-2"},
            "sf_pools_on_any_file_system": ["bulk"],
        }
        (lab.site.inventory / "group_vars/hypervisors.json").write_text(json.dumps(storage))
        lab.roll_out()
        save(lab, [lab.h1, lab.h2, lab.server], target)


def build_ceph(disk: Path, local: Path, target: Path) -> None:
    with resumed(disk, local) as lab:
        with ceph_of(lab.site, in_memory=False) as ceph:
            prepare_for_ceph(lab, ceph)
            lab.roll_out("rollout.yml")
            save(lab, [lab.h1, lab.h2], target)
        run("cp", "--archive", ceph.folder, target / "site")


def prepare_for_ceph(lab: Lab, ceph: Ceph) -> None:
    lab.site.run("bash", "-o", "pipefail", "-ec", UNPACK_CEPH, "bash", lab.site.folder, client_packages(images.RELEASE))
    values = {
        "sf_node_storage_pools": {"ceph": "rbd:vms@ceph-1"},
        "sf_ceph_conf": ceph.config_file.read_text(),
        "sf_ceph_key": ceph.key_file.read_text(),
        "sf_ceph_blocklist_key": ceph.blocklist_key_file.read_text(),
        "sf_ceph_packages": [],
        "sf_ceph_node_packages": [],
        "sf_settle_seconds": 0,
    }
    for group in ("control", "hypervisors"):
        (lab.site.inventory / f"group_vars/{group}.json").write_text(json.dumps(values))
