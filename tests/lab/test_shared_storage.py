"""Both hypervisors on the kernel's NFS 4 server, with one UEFI guest. Each test leaves it running."""

import contextlib
import time
from functools import partial

import pytest

from fleet.hypervisor.libvirt.boot.variable_watch import PAUSE_SECONDS
from tests.deploy.site import wait_until
from tests.lab.guests import created
from tests.lab.lab import wait_for
from tests.lab.stages import NFS_MOUNT

STAGE = "nfs"
MISSING_SECONDS = 120  # the default of NODE_METRICS_MAX_AGE_SECONDS
WAITS = "waits for the lock on its disk"


@pytest.fixture(scope="module")
def web(lab):
    # On the older processor, so that it can run on both.
    with created(lab, "web", "--node h2", image="tiny-uefi", memory="256M") as guest:
        guest.wait_for_boot()
        yield guest


def host_and_other(lab, guest):
    return (lab.h1, lab.h2) if guest.qemu_pid(lab.h1) else (lab.h2, lab.h1)


def disk_inode(lab, guest) -> str:
    return lab.server.run(f"stat --format=%i /srv/nfs-1/instances/{guest.uuid}/disk.*")


def daemon_pids(lab) -> list[str]:
    return [machine.run("systemctl show -p MainPID sf-resources sf-worker") for machine in lab.hypervisors.values()]


@contextlib.contextmanager
def without_periodic_writeback(machine):
    setting = "/proc/sys/vm/dirty_writeback_centisecs"
    period = machine.run(f"cat {setting}")
    machine.run(f"echo 0 >{setting}; sync")
    try:
        yield
    finally:
        machine.run(f"echo {period} >{setting}")


def test_node_check_accepts_the_storage(lab):
    assert lab.h1.run(f"findmnt --noheadings --output FSTYPE {NFS_MOUNT}") == "nfs4"
    assert "nfs4 refuses a second lock" in lab.h1.run("/opt/sf/venv/bin/fleet node check")


def test_running_uefi_guest_migrates_without_its_disk(lab, web):
    assert web.run("cat /sys/firmware/efi/fw_platform_size") == "64"
    boot_id = web.boot_id()
    inode = disk_inode(lab, web)

    for _ in range(2):
        source, destination = host_and_other(lab, web)
        web.write(f"on {source.name}")
        lab.complete(f"instance migrate web --to {destination.name}")

        web.assert_confined_kvm(destination)
        assert web.read() == f"on {source.name}"
        assert web.boot_id() == boot_id
        assert source.run("virsh list --all --name") == ""
        assert disk_inode(lab, web) == inode
        assert int(lab.server.run(f"stat --format=%s /srv/nfs-1/instances/{web.uuid}/nvram.fd")) > 0


def test_changed_uefi_variables_reach_the_server_within_seconds(lab, web):
    def is_stored(byte: int) -> bool:
        return int(lab.server.run(f"tail --bytes=1 {path} | od -An -tu1")) == byte

    host, _ = host_and_other(lab, web)
    path = f"/srv/nfs-1/instances/{web.uuid}/nvram.fd"
    last_sector = int(lab.server.run(f"stat --format=%s {path}")) - 512

    with without_periodic_writeback(host):
        # Several changes, because on NFS any `stat` of the file can flush one. The last leaves the flash erased.
        for byte in (1, 2, 3, 4, 5, 0xFF):
            # `tiny` has no efivarfs, so QEMU writes in its place.
            write = f'qemu-io -d /machine/system.flash1 "write -P {byte} {last_sector} 512"'
            host.run(f"virsh qemu-monitor-command {web.uuid} --hmp '{write}'")
            wait_until(partial(is_stored, byte), "the server has the change", 3 * PAUSE_SECONDS, pause_seconds=1)

    assert "guest.variables_not_saved" not in host.run("journalctl --unit sf-worker")


def test_guest_and_its_lock_survive_a_restart_of_the_server(lab, web):
    _, other = host_and_other(lab, web)
    boot_id = web.boot_id()
    web.write("before the restart")

    with lab.server.powered_off():
        pass
    lab.wait_for_nodes()

    assert web.read() == "before the restart"
    web.write("after the restart")
    assert web.read() == "after the restart"
    assert web.boot_id() == boot_id
    # qemu-io opens the disk for writing, and quits before it writes.
    second_writer = other.run(f"qemu-io -f raw -c quit {NFS_MOUNT}/instances/{web.uuid}/disk.* 2>&1", check=False)
    assert 'Failed to get "write" lock' in second_writer


def test_nodes_stay_active_but_take_no_guests_while_the_server_hangs(lab, web):
    host, _ = host_and_other(lab, web)
    web.write("before the hang")
    boot_id = web.boot_id()
    pids = daemon_pids(lab)

    with lab.server.frozen():
        began = time.monotonic()
        # The guest's write blocks in QEMU.
        web.run("(echo during the hang >/data/other; sync) </dev/null >/dev/null 2>&1 &")
        wait_for(lambda: not lab.has_room(), "no node takes a guest")

        def stay_active() -> bool:
            assert [node["state"] for node in lab.json("node list")["items"]] == ["active", "active"]
            assert web.shown()["state"] == "running"
            # Long enough for a silent node to go missing, and for the periodic audit of domains.
            return time.monotonic() - began > 2 * MISSING_SECONDS

        wait_for(stay_active, "the hang has lasted long enough")
        assert not lab.has_room()
        assert "does not answer" in str(lab.dry_run())
        lab.fleet("ctl verify-ledger")
    lab.wait_for_nodes()

    assert daemon_pids(lab) == pids
    assert web.shown()["node"] == host.name
    assert web.boot_id() == boot_id
    assert web.read() == "before the hang"
    assert web.run("cat /data/other") == "during the hang"


def test_guest_of_a_fenced_host_waits_for_the_lock_and_restarts_with_its_data(lab, web):
    dead, survivor = host_and_other(lab, web)
    web.write("before the fence")
    inode = disk_inode(lab, web)

    # The power goes last. Otherwise a slow lab first tries the lock after the lease has ended, and nothing waits.
    dead.run("systemctl stop sf-resources sf-worker")
    lab.fleet(f"node cordon {dead.name}")
    wait_for(lambda: lab.json(f"node show {dead.name}")["state"] == "missing", "the node is missing")
    task = lab.json(f"node evacuate {dead.name} --fenced")["id"]
    wait_for(lambda: WAITS in lab.fleet(f"--json task show {task}"), "the restart waits for the lock")
    assert web.shown()["state"] == "lost"

    with dead.powered_off():
        lab.fleet(f"task show {task} --wait")
        web.wait_for_boot()

        web.assert_confined_kvm(survivor)
        assert web.read() == "before the fence"
        assert WAITS in lab.fleet("--json instance events web")
        restarts = [row for row in web.operations() if row["kind"] == "evacuate"]
        assert [(restart["state"], restart["attempts"]) for restart in restarts] == [("done", 1)]

    lab.fleet(f"node uncordon {dead.name}")
    wait_for(lambda: dead.run("virsh list --all --name") == "", "the returned host drops its old domain")
    lab.wait_for_nodes()

    assert disk_inode(lab, web) == inode
    assert web.read() == "before the fence"
