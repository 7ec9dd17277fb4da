"""Guests whose disks a real rbd-mirror copies to a second Ceph cluster, on two real nodes.

All clients have the address 127.0.0.1, so only their identity tells the mirror from a writer.
"""

import json
import os
import re
from dataclasses import dataclass

import pytest

from fleet.trial.embedded_ceph.cluster import POOL
from tests.libvirt_node import NODE, LibvirtNode, joined_node, libvirt_node
from tests.support.storage.ceph import Ceph, running_ceph
from tests.support.storage.ceph_node import CephNode, pool_settings, until
from tests.support.storage.rbd_images import opened
from tests.support.storage.rbd_mirror import await_replay, hand_over, mirroring

pytestmark = pytest.mark.timeout(1800)

MODES = ("journal", "snapshot")
OTHER_NODE = "host-b"
NOT_PRIMARY = "is a mirrored image that is not primary"


@dataclass(frozen=True)
class Sites:
    here: CephNode
    there: Ceph
    other_node: LibvirtNode

    def image(self, name: str) -> str:
        [image] = self.here.images_of(f"{self.shown(name)['uuid']}.disk")
        return image

    def shown(self, name: str):
        return self.here.caller.request("GET", f"/instances/{name}")

    def watchers(self, image: str) -> set[str]:
        status = json.loads(self.here.ceph.run("rbd", "status", "--format", "json", image))
        return {watcher["address"] for watcher in status["watchers"]}

    def stopped_guest(self, name: str) -> None:
        self.here.create(name).wait()
        self.here.instances.stop(name, force=True).wait()

    def mirror(self, name: str, mode: str) -> None:
        """Mirror the disk of a stopped guest. The mirror keeps a primary image open only in the mode `snapshot`."""
        image = self.image(name)
        self.here.ceph.run("rbd", "mirror", "image", "enable", image, mode)
        await_replay(self.there, image)
        assert mode == "journal" or self.watchers(image)

    def mirror_clients(self) -> set[str]:
        listing = self.here.ceph.run("rados", "--pool", POOL, "listwatchers", "rbd_mirroring")
        return set(re.findall(r"watcher=(\S+)", listing))

    def snapshot(self, name: str, snapshot: str):
        return self.here.caller.request("POST", f"/instances/{name}/snapshots", {"name": snapshot})

    def operation(self, accepted):
        return self.here.caller.request("GET", f"/operations/{accepted['operation_id']}")

    def failure(self, accepted) -> str:
        until(lambda: self.operation(accepted)["state"] not in {"pending", "running"}, "the operation's end")
        operation = self.operation(accepted)
        assert operation["state"] == "failed", operation
        return operation["error"]

    def blocked_clients(self) -> set[str]:
        return set(json.loads(self.here.ceph.run("ceph", "osd", "dump", "--format", "json"))["blocklist"])


@pytest.fixture(scope="module")
def sites(ceph_packages):
    settings = pool_settings(POOL)
    with (
        running_ceph(ceph_packages) as here,
        running_ceph(ceph_packages) as there,
        mirroring(here, there, POOL),
        libvirt_node(ceph_packages, ceph=here, settings=settings) as first,
        joined_node(first.plane, ceph_packages, first.host.state.with_name(OTHER_NODE), settings, ceph=here) as second,
    ):
        site = CephNode(first, here, POOL)
        site.prepare()
        site.await_pool(OTHER_NODE)
        site.ctl("set-config", "SCHEDULER_TARGET_LOAD", "0")  # the nodes report the load of this machine
        yield Sites(site, there, second)
        print(first.logs(), second.logs())  # a fixture does not see the failure of its test


@pytest.mark.parametrize("mode", MODES)
def test_primary_disk_works_beside_the_mirror(sites, mode, monkeypatch):
    monkeypatch.setenv("PATH", str(sites.there.bin), prepend=os.pathsep)
    instances = sites.here.instances
    finish = sites.here.node.finish
    name = f"primary-{mode}"
    sites.stopped_guest(name)
    sites.mirror(name, mode)
    mirrors = sites.mirror_clients()
    image = sites.image(name)

    with opened(sites.here.ceph.qemu_name(image)):
        start = instances.start(name)
        until(lambda: "has disk root open" in (sites.operation(start.raw)["error"] or ""), "the start waits")
        assert sites.shown(name)["state"] == "stopped"
    start.wait()
    finish(sites.snapshot(name, f"running-{mode}"))
    source = sites.shown(name)["node"]
    assert instances.migrate(name).wait().node != source
    instances.stop(name, force=True).wait()
    finish(sites.snapshot(name, f"stopped-{mode}"))

    instances.restore(name, f"stopped-{mode}").wait()
    sites.mirror(name, mode)  # the restored disk is a new image
    instances.start(name).wait()
    finish(instances.move_disk(name, "root", pool="default").raw)
    instances.stop(name, force=True).wait()
    finish(instances.move_disk(name, "root", pool=POOL).raw)
    sites.mirror(name, mode)
    uuid = sites.shown(name)["uuid"]
    instances.delete(name).wait()

    assert sites.here.images_of(uuid) == []
    until(lambda: uuid not in sites.there.run("rbd", "ls", POOL), "the mirror removes its copies")
    assert sites.mirror_clients() == mirrors
    assert mirrors.isdisjoint(sites.blocked_clients())


@pytest.mark.parametrize("mode", MODES)
def test_non_primary_disk_is_refused_until_it_is_promoted(sites, mode):
    instances = sites.here.instances
    name = f"replica-{mode}"
    sites.stopped_guest(name)
    sites.here.node.finish(sites.snapshot(name, f"before-{mode}"))
    sites.mirror(name, mode)
    image = sites.image(name)
    hand_over(image, sites.here.ceph, sites.there)
    await_replay(sites.here.ceph, image)

    refusal = sites.failure(instances.start(name).raw)
    assert f"{image} {NOT_PRIMARY}" in refusal
    assert f"`rbd mirror image promote {image}`" in refusal
    assert NOT_PRIMARY in sites.failure(sites.snapshot(name, f"refused-{mode}"))
    assert NOT_PRIMARY in sites.failure(instances.restore(name, f"before-{mode}").raw)
    assert NOT_PRIMARY in sites.failure(instances.move_disk(name, "root", pool="default").raw)
    assert sites.image(name) == image

    hand_over(image, sites.there, sites.here.ceph)
    instances.start(name).wait()
    instances.stop(name, force=True).wait()

    sites.here.ceph.run("rbd", "mirror", "image", "demote", image)
    assert NOT_PRIMARY in sites.failure(instances.delete(name).raw)
    assert sites.image(name) == image
    shown = sites.shown(name)
    node = sites.other_node if shown["node"] == OTHER_NODE else sites.here.node
    assert shown["uuid"] in node.host.run(["virsh", "list", "--all", "--uuid"]).stdout, shown["node"]


def test_evacuation_restarts_the_guests_whose_disks_are_primary(sites):
    """This test ends the second node, so it comes last."""
    instances = sites.here.instances
    nodes = sites.here.caller.nodes
    nodes.cordon(NODE)
    for mode in MODES:
        for name in (f"moving-{mode}", f"staying-{mode}"):
            sites.stopped_guest(name)
            sites.mirror(name, mode)
            instances.start(name).wait()
    nodes.uncordon(NODE)
    mirrors = sites.mirror_clients()
    sites.here.ctl("set-config", "NODE_METRICS_MAX_AGE_SECONDS", "75")  # a node sends a sample each minute

    sites.other_node.host.stop()
    for mode in MODES:
        sites.here.ceph.run("rbd", "mirror", "image", "demote", sites.image(f"staying-{mode}"))
    until(lambda: sites.here.shown(OTHER_NODE)["state"] == "missing", "the node is missing")
    task = nodes.evacuate(OTHER_NODE, fenced=True)
    until(lambda: sites.here.caller.request("GET", f"/tasks/{task.id}")["state"] != "running", "the evacuation's end")

    moves = {move["name"]: move for move in sites.here.caller.request("GET", f"/tasks/{task.id}")["moves"]}
    for mode in MODES:
        moved = sites.shown(f"moving-{mode}")
        assert (moved["state"], moved["node"]) == ("running", NODE)
        assert NOT_PRIMARY in moves[f"staying-{mode}"]["why"]
    assert mirrors & sites.watchers(sites.image("moving-snapshot"))
    assert mirrors.isdisjoint(sites.blocked_clients())
