"""The domain audit, the safeguards and the rebuild of the ledger, with real guests on Ceph."""

import os
import signal
import sqlite3
from contextlib import closing

import pytest

from fleet.client import WaitFailed
from fleet.trial.control_plane import LocalControlPlane
from tests.libvirt_node import NODE, LibvirtNode, configure, joined_node
from tests.support.storage.ceph_node import POOL, CephNode, ceph_node, pool_settings, until

pytestmark = [pytest.mark.system, pytest.mark.timeout(1800)]

DATA = "/dev/disk/by-id/virtio-data"
DISKS = [{"name": "data", "size_gb": 1, "pool": POOL}]


def test_rebuilt_ledger_manages_the_same_images(ceph):
    with ceph_node(ceph) as old:
        guest = old.boot("db")
        guest.run(f"echo kept | dd of={DATA} conv=fsync")
        grown, unwanted = (old.create(name, data_disks=DISKS).wait().uuid for name in ("grown", "unwanted"))
        old.instances.stop(grown, force=True).wait()
        assert old.differences() == []
        ceph.run("rbd", "resize", "--size", "3G", *old.images_of(f"{grown}.data."))
        host = old.node.host

        with (
            LocalControlPlane(state=host.state.with_name("empty"), workers=False, log_level="warning") as plane,
            closing(plane.client()) as caller,
        ):
            caller.request("POST", "/nodes", {"name": NODE, "backend": "libvirt"})
            token = caller.request("POST", f"/nodes/{NODE}/token")["token"]
            configure(plane, host.state, token, {**ceph.node_settings(), **pool_settings(old.ceph_pool)})
            site = CephNode(LibvirtNode(plane, host, caller), ceph, old.ceph_pool)
            site.restart_daemons()
            site.prepare()
            unknown = [(name, "no_charge") for name in ("db", "grown", "unwanted")]
            until(lambda: site.differences() == unknown, "three domains without a charge")

            site.node.finish(site.ctl("audit-domains", "--delete", unwanted))
            assert site.images_of(unwanted) == []
            assert [row["result"] for row in site.ctl("rebuild-ledger")["items"]] == ["restored"] * 2
            site.ctl("verify-ledger")
            assert site.differences() == []
            rebuilt = caller.request("GET", "/instances/grown")
            assert rebuilt["pool"] == POOL
            assert [(disk["pool"], disk["size_gb"]) for disk in rebuilt["data_disks"]] == [(POOL, 3)]

            ceph.run("rbd", "rm", *site.images_of(f"{grown}.data."))
            until(lambda: site.differences() == [("grown", "data_disks")], "the missing disk")
            site.instances.delete(grown).wait()
            assert site.images_of(grown) == []

            site.instances.reboot("db", hard=True).wait()
            guest.shown = lambda: caller.request("GET", "/instances/db")
            guest.connect()
            assert guest.run(f"head -c 4 {DATA}") == "kept"


def test_restored_ledger_deletes_no_disk_of_a_guest_that_has_moved(ceph):
    with (
        ceph_node(ceph) as site,
        closing(sqlite3.connect(site.node.plane.state / "fleet.db", timeout=60)) as ledger,
        closing(sqlite3.connect(":memory:")) as backup,
    ):
        uuid = site.create("db", data_disks=DISKS).wait().uuid
        state = site.node.host.state.with_name("host-b")
        with joined_node(site.node.plane, ceph.packages, state, pool_settings(site.ceph_pool), ceph=ceph) as other:
            site.await_pool("host-b")
            ledger.backup(backup)
            site.instances.migrate(uuid).wait()
            site.instances.stop(uuid, force=True).wait()  # so no watcher protects its disks
            open_work = "SELECT 1 FROM operations WHERE state IN ('pending', 'running')"
            until(lambda: not ledger.execute(open_work).fetchall(), "the clean-up of the source")
            disks = site.images_of(f"{uuid}.disk", f"{uuid}.data.")
            assert len(disks) == 2

            workers = [node.host.pids()["sf-worker"] for node in (site.node, other)]
            for pid in workers:  # they would correct the ledger
                os.kill(pid, signal.SIGSTOP)
            backup.backup(ledger)
            delete = site.instances.delete(uuid)
            for pid in workers:
                os.kill(pid, signal.SIGCONT)

            with pytest.raises(WaitFailed, match="node host-b has the guest's domain, so its disks stay"):
                delete.wait()
            assert set(disks) <= set(site.images_of(uuid))
            until(lambda: site.instances.get(uuid).node == "host-b", "the ledger follows the guest")
            site.instances.start(uuid).wait()
