"""The fence level `ceph` in the kill matrix: simulated nodes, and the blocklist of a real Ceph."""

from __future__ import annotations

import json
from collections.abc import Collection
from contextlib import ExitStack
from typing import Any, ClassVar, Final

from fleet.config import load_settings
from fleet.ledger.nodes import blocks, fencings
from fleet.model.domains.domain import DomainState
from fleet.storage.pools import blocklist_of
from tests.faults.cluster import DESTINATION, POOL, POOLS, SOURCE, Cluster
from tests.faults.scenarios import AutoEvacuate, Outage
from tests.support.storage.ceph import Ceph

# No client has these. The source has two, so that a kill can come between its entries.
ADDRESSES: Final = {SOURCE: ["192.0.2.21", "2001:db8::21"], DESTINATION: ["192.0.2.22"]}
RESTART: Final = "worker_before_hypervisor_evacuate"


class CephCluster(Cluster):
    """The pool `POOL` counts as an RBD pool, and `ceph` is the source's only fence level."""

    def __init__(self, stack: ExitStack, points: Collection[str], ceph: Ceph) -> None:
        self._identity = f"{ceph.fsid}/1/matrix"
        fence_file = ceph.folder / "fence.json"
        fence_file.write_text(json.dumps({"nodes": {SOURCE: {"agent": "ceph"}}}))
        keys = {**ceph.blocklist_settings(), "CEPH_FLEET_ID": "killmatrix", "FENCE_FILE": str(fence_file)}
        self.reconciler_settings = {f"FLEET_{name}": value for name, value in keys.items()}
        super().__init__(stack, points, None)

    def pools_of(self, node: str) -> dict[str, Any]:
        shared = {"storage": "ceph", "identity": self._identity, "client_addresses": ADDRESSES[node]}
        return {POOL: {**POOLS[POOL], **shared}}

    def blocked_addresses(self) -> list[str]:
        blocklist = blocklist_of(load_settings(None, self.reconciler_settings))
        assert blocklist is not None
        return sorted(blocklist.read().own_addresses)


class Block(AutoEvacuate):
    """The source is only cut off, so its guest still runs."""

    cluster: CephCluster
    fields: ClassVar[dict[str, Any]] = {"pool": POOL}
    storage = ""
    keeps_power = True

    def begin(self) -> None:
        self.is_restarting = self.cluster.hold(RESTART)
        super().begin()

    def resume(self) -> None:
        self.cluster.wait(self.is_restarting, "the destination is about to start the guest")
        assert self.cluster.blocked_addresses() == ADDRESSES[SOURCE]
        self.cluster.release(RESTART)
        super().resume()

    def check(self, *, done: bool) -> None:
        Outage.check(self, done=done)
        last, *earlier = fencings.listing(self.rig.db, 10)
        assert (last.action, last.state) == ("block", "done")
        assert not any(fencing.task_id for fencing in earlier)
        self.cluster.wait(lambda: not blocks.current(self.rig.db), "the block is lifted")
        assert self.cluster.blocked_addresses() == []


class LiftBlock(Block):
    """The source returns after its guest has restarted elsewhere."""

    def begin(self) -> None:
        super().begin()
        super().resume()

    def resume(self) -> None:
        assert DomainState.RUNNING not in {domain.state for domain in self.rig.driver(SOURCE).domains()}
