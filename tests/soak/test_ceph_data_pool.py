"""A real guest on an RBD pool whose data lies in an erasure-coded pool of three OSDs, which then gets nearly full."""

import pytest

from fleet.client import ApiError
from fleet.model.base.units import GIB
from fleet.trial.embedded_ceph.cluster import POOL
from tests.libvirt_node import libvirt_node
from tests.support.storage.ceph import running_ceph
from tests.support.storage.ceph_node import CephNode, pool_settings, until

pytestmark = pytest.mark.timeout(1800)

DATA_POOL = "coded"
QUOTA_GB = 10


@pytest.fixture
def site(ceph_packages):
    with running_ceph(ceph_packages) as ceph:
        for _ in range(2):
            ceph.add_osd()
        ceph.run("ceph", "config", "set", "mon", "mon_debug_no_require_bluestore_for_ec_overwrites", "true")
        ceph.run("ceph", "osd", "erasure-code-profile", "set", "small", "k=2", "m=1", "crush-failure-domain=osd")
        ceph.run("ceph", "osd", "pool", "create", DATA_POOL, "4", "4", "erasure", "small")
        ceph.set_quota(DATA_POOL, QUOTA_GB * GIB)
        ceph.grant(DATA_POOL)
        ceph.set_data_pool(POOL, DATA_POOL)
        with libvirt_node(ceph_packages, ceph=ceph, settings=pool_settings(POOL)) as node:
            yield CephNode(node, ceph, POOL)
            print(node.logs())  # a fixture does not see the failure of its test


def test_guest_lives_in_an_erasure_coded_pool(site):
    def sample():
        return site.shown()["metrics"]["storage_pools"][POOL]

    def refusal_of(name, **fields):
        with pytest.raises(ApiError) as caught:
            site.create(name, **fields)
        return str(caught.value)

    instances = site.instances
    until(lambda: "allow_ec_overwrites" in sample()["offline"], "the pool is refused with the remedy")
    site.ceph.run("ceph", "osd", "pool", "set", DATA_POOL, "allow_ec_overwrites", "true")
    site.prepare()
    site.ctl("set-config", "SCHEDULER_TARGET_LOAD", "0")  # the node reports the load of this machine
    assert sample()["total_gb"] == QUOTA_GB
    assert f"not enough disk in pool {POOL}" in refusal_of("large", disk_gb=QUOTA_GB + 1)

    db = site.boot("db")
    db.run("echo kept > /data/note && sync")
    site.node.finish(site.caller.request("POST", "/instances/db/snapshots", {"name": "noted"}))
    db.run("echo lost > /data/note && sync")
    instances.fork("db", name="twin").wait()
    instances.stop("db", force=True).wait()
    instances.restore("db", "noted").wait()
    disks = site.images_of(".disk", ".data.", ".base.")
    assert len(disks) >= 4
    for image in disks:
        assert f"data_pool: {DATA_POOL}" in site.ceph.run("rbd", "info", image)

    with site.ceph.nearly_full(DATA_POOL):
        until(lambda: sample()["is_nearly_full"], "the node reports `nearfull`")
        # The lower limit holds at once. The API's view of the cluster gets its cause with the next refresh.
        until(lambda: "nearly full" in refusal_of("late"), "the refusal names its cause")
        with pytest.raises(ApiError, match="nearly full"):
            instances.update_disk("db", "data", size_gb=2)
        instances.start("db").wait()
        db.connect()
        assert db.run("cat /data/note") == "kept"
        instances.delete("twin").wait()
    until(lambda: not sample()["is_nearly_full"], "the node reports room")
    site.create("late").wait()
