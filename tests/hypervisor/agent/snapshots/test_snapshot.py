"""Real daemons stream the disks of a real guest: from a folder and from Ceph, and beside the previous release."""

import json

import pytest

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB
from tests.libvirt_node import LibvirtNode, libvirt_node
from tests.support.guests.data_guest import IMAGE, data_blocks, register_image, write_raw

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800)]


def assert_holds(node: LibvirtNode, name: str, expected) -> None:
    """qemu-img checks the stored file, and compares the export."""
    [stored] = (node.plane.state / "snapshots" / node.caller.snapshots.get(name).uuid).glob("*.qcow2")
    without_backing_file = {"driver": "qcow2", "backing": None, "file": {"driver": "file", "filename": str(stored)}}
    node.host.run(["qemu-img", "check", "-q", f"json:{json.dumps(without_backing_file)}"])
    exported = expected.with_name(f"{name}.qcow2")
    node.caller.snapshots.export(name, exported)
    node.host.run(["qemu-img", "compare", "-f", "qcow2", "-F", "raw", exported, expected])


def test_chain_continues_from_a_running_clone_in_ceph_to_a_stopped_guest_in_a_folder(ceph, tmp_path):
    settings = {"NODE_STORAGE_POOLS": "vms=rbd:vms@ceph", "CEPH_FLEET_ID": "streamed"}
    with libvirt_node(ceph.packages, ceph=ceph, settings=settings) as node:
        instances = node.caller.instances
        expected = tmp_path / "expected.raw"

        def write(*commands: str) -> None:
            node.host.run(["qemu-io", "-f", "raw", *(f"-c{command}" for command in commands), expected])
            for command in (*commands, "flush"):
                line = f'qemu-io -d /machine/peripheral/virtio-disk0/virtio-backend "{command}"'
                node.host.run(["virsh", "qemu-monitor-command", uuid, "--hmp", line])

        def take(name: str) -> int:
            node.finish(node.caller.request("POST", "/instances/db/snapshots", {"name": name}))
            assert_holds(node, name, expected)
            folder = node.plane.state / "snapshots" / node.caller.snapshots.get(name).uuid
            return next(folder.glob("*.qcow2")).stat().st_size // BLOCK_BYTES

        register_image(node)
        uuid = instances.create("db", image=IMAGE, cpus=1, memory_mb=64, disk_gb=1, pool="vms").wait().uuid
        write_raw(expected, GIB, data_blocks(0))
        write("write -P 7 1M 9M", "write -P 8 700M 4k")
        take("first")
        write("write -z 2M 1M", "write -P 9 5M 512")
        assert take("second") == 6  # the header, the changed block, and four tables

        node.finish(instances.move_disk("db", "root", pool="default").raw)
        instances.stop("db", force=True).wait()
        assert take("third") == 4
        node.finish(instances.delete("db").raw)
