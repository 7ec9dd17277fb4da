"""A real guest in a rescue. `tests/soak/test_debian_rescue.py` has two disks from the same image."""

import pytest

from tests.libvirt_node import WORK_SECONDS_MAX, libvirt_node
from tests.servers import wait_until
from tests.support.guests.ssh_guest import SshGuest, new_key

pytestmark = [pytest.mark.system, pytest.mark.timeout(1200)]

AWAIT_DISKS = "cd /dev/disk/by-id; for try in $(seq 300); do ls virtio-root virtio-data && break; sleep 0.2; done"


def test_own_disks_are_repaired_and_a_reboot_ends_the_rescue(host_packages, tmp_path):
    with libvirt_node(host_packages) as node:
        repair(node, host_packages, tmp_path, "default", lambda: list(node.host.state.glob("instances/*/rescue.qcow2")))


@pytest.mark.soak
def test_rescue_in_ceph(ceph, tmp_path):
    def rescue_disks():
        return [name for name in ceph.run("rbd", "ls", "vms").split() if name.endswith(".rescue")]

    settings = {"NODE_STORAGE_POOLS": "vms=rbd:vms@ceph", "CEPH_FLEET_ID": "rescuing"}
    with libvirt_node(ceph.packages, ceph=ceph, settings=settings) as node:
        repair(node, ceph.packages, tmp_path, "vms", rescue_disks)


def repair(node, packages, folder, pool, rescue_disks):
    def post(path, **body):
        node.finish(node.caller.request("POST", f"/instances{path}", body))

    def show():
        return node.caller.request("GET", "/instances/db")

    files = {"path": str(packages / "vmlinuz"), "initrd_path": str(packages / "initramfs")}
    node.caller.request("POST", "/images", {"name": "tiny", **files})
    key = new_key(folder)
    sizes = {"cpus": 1, "memory_mb": 128, "disk_gb": 1, "data_disks": [{"name": "data", "size_gb": 1}]}
    post("", name="db", image="tiny", pool=pool, ssh_keys=[key.with_suffix(".pub").read_text().strip()], **sizes)
    guest = SshGuest(show, key)
    guest.run("echo broken >/data/state; sync")
    post("/db/stop", force=True)

    post("/db/rescue", image="tiny")

    system = SshGuest(lambda: {**show(), "name": "rescue-db"}, key)
    assert len(rescue_disks()) == 1
    system.run(f"{AWAIT_DISKS}; ls virtio-root virtio-data && test ! -e /data/state")
    mount = "mkdir /mnt; mount -t ext4 /dev/disk/by-id/virtio-root /mnt"
    assert system.run(f"{mount}; cat /mnt/state; echo repaired >/mnt/state; umount /mnt") == "broken"

    system.run("reboot -d 1 </dev/null >/dev/null 2>&1 &")

    wait_until(lambda: show()["rescue"] is None, seconds=WORK_SECONDS_MAX, what="the end of the rescue")
    assert (show()["state"], rescue_disks()) == ("stopped", [])
    post("/db/start")
    guest.connect()
    assert guest.run("cat /data/state") == "repaired"
