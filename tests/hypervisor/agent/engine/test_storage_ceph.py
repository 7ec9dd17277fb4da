"""Real daemons and guests while Ceph hangs or is full. The guest `db` writes numbered blocks throughout."""

import os
import signal
from contextlib import suppress

import psutil
import pytest

from tests.support.guests.numbered_blocks import NumberedBlocks
from tests.support.scale.sizes import sized
from tests.support.storage.ceph_node import POOL, ceph_node, until

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800)]

CROWD = sized(1, soak=22)  # libvirtd has 20 threads, and a worker begins 16 operations of a namespace
HOUR = 3600


@pytest.fixture(scope="module")
def site(ceph):
    with ceph_node(ceph) as running:
        yield running


@pytest.fixture(scope="module")
def db_guest(site):
    return site.boot("db")


@pytest.fixture
def blocks(db_guest):
    writer = NumberedBlocks(db_guest.run, ["data"])
    writer.start(int(db_guest.run("cat /run/written || echo 0")))
    return writer


def await_waiting_guests(site, state, count):
    def are_listed():
        sentences = site.halted_guests()
        return len(sentences) == count and all(f"pool {POOL}, which is {state}" in one for one in sentences)

    until(are_listed, f"{count} guests that wait for a pool that is {state}")


def await_wait(site, accepted, cause):
    path = f"/operations/{accepted.raw['operation_id']}"
    expected = f"waits for its node's storage: pool {POOL} is {cause}"
    until(lambda: site.caller.request("GET", path)["error"] == expected, expected)


def manage_local_guest(site):
    site.create("local", pool="default").wait()
    site.instances.stop("local", force=True).wait()
    site.instances.start("local").wait()
    assert "22" in site.caller.request("GET", "/instances/local")["ports"]  # only its QEMU knows them
    site.instances.delete("local").wait()
    assert site.shown()["state"] == "active"


def assert_all_resumes(site, blocks):
    until(lambda: not site.halted_guests(), "no guest needs attention")
    acknowledged = blocks.stop()
    assert blocks.moment() == acknowledged


def freeze_qemu(site, uuids):
    """A QEMU stands still like this as soon as its guest resets a disk that does not answer."""
    for process in psutil.Process(site.node.host.pids()["init"]).children():
        with suppress(psutil.NoSuchProcess):
            if process.name().startswith("qemu") and not uuids.isdisjoint(process.cmdline()):
                os.kill(process.pid, signal.SIGSTOP)


@pytest.mark.parametrize("daemon", sized(["osd"], soak=["osd", "mon"]))
def test_frozen_ceph_hangs_no_daemon(ceph, site, db_guest, blocks, daemon):
    creates = [site.create(f"stuck-{number}") for number in range(CROWD if daemon == "osd" else 1)]
    crowd = {create.wait().uuid for create in creates}
    # These guests ignore the power button, so the outage finds their stops under way.
    stops = [site.instances.stop(uuid, shutdown_seconds=HOUR) for uuid in crowd]

    with ceph.frozen(daemon):
        if len(crowd) > 1:
            freeze_qemu(site, crowd)
        assert site.differences() == []  # the audit asks for all sizes before the node knows of the outage
        await_waiting_guests(site, "offline", len(crowd) + 1)
        assert "not answer" in site.shown()["metrics"]["storage_pools"][POOL]["offline"]
        written = blocks.written()
        manage_local_guest(site)
        for stop in stops:
            await_wait(site, stop, "offline")

        site.restart_daemons()
        manage_local_guest(site)
        await_waiting_guests(site, "offline", len(crowd) + 1)
        for forced_stop in [site.instances.stop(uuid, force=True) for uuid in crowd]:
            forced_stop.wait()
        assert site.node.host.run(["virsh", "list", "--uuid"]).stdout.split() == [db_guest.uuid]
        deletes = [site.instances.delete(uuid) for uuid in crowd]
        await_wait(site, deletes[0], "offline")
        if daemon == "osd":  # an open disk needs no monitor
            assert blocks.written() == written

    assert_all_resumes(site, blocks)
    for delete in deletes:
        delete.wait()
    assert site.images_of(*crowd) == []


@pytest.mark.soak
def test_full_pool_allows_deletes(ceph, site, blocks):
    disks = [{"name": "old", "size_gb": 1, "pool": POOL}]
    creates = [site.create("running"), site.create("stopped", data_disks=disks), site.create("starting")]
    running, stopped, starting = (create.wait().uuid for create in creates)
    for uuid in (stopped, starting):
        site.instances.stop(uuid, force=True).wait()

    with ceph.full(site.ceph_pool):
        start = site.instances.start(starting)  # its QEMU hangs, unless the node has noticed already
        await_waiting_guests(site, "full", 2)
        written = blocks.written()
        delete = site.instances.delete(running)
        site.instances.remove_disk(stopped, "old").wait()
        await_wait(site, start, "full")
        manage_local_guest(site)
        delete.wait()
        assert site.images_of(running, f"{stopped}.data.") == []
        assert blocks.written() == written

    start.wait()
    assert_all_resumes(site, blocks)
    for uuid in (stopped, starting):
        site.instances.delete(uuid).wait()
