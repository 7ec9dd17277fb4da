"""The move of a disk from its route to a simulated node. `tests/overlap` has the moves that other work interrupts."""

from dataclasses import replace
from unittest.mock import patch
from uuid import uuid4

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.hypervisor.disk_rules import spare_in_use
from fleet.ledger.capacity import charges
from fleet.ledger.checks.verify import verify
from fleet.ledger.claims import claim_grants
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.capacity.supply import totals_of
from fleet.model.domains.driver_errors import refused
from tests.support.ledger import fleet_setup
from tests.support.rigs.disk_setup import ARCHIVE, DATA, TwoNodes


@pytest.fixture
def site(db, tmp_path):
    site = TwoNodes(db, tmp_path)
    with site.client:
        yield site


def charged(site):
    """Return the GiB in `default` and in `bulk`."""
    [charge] = charges.of_instance(site.db, site.uuid)
    return charge.amounts.disk_gb, totals_of(charge.holdings)["pool/bulk"]


def test_both_pools_are_charged_until_the_disk_has_moved(site):
    site.call("POST", "/disks/root/move", 200, pool="bulk", dry_run=True)
    accepted = site.call("POST", "/disks/root/move", pool="bulk")

    assert charged(site) == (12, 22)
    assert not verify(site.db).differences
    assert site.call("POST", "/disks/root/move", pool="bulk") == accepted
    assert site.call("GET", "", 200)["disk_move"]["to_pool"] == "bulk"
    site.call("POST", "/disks/root/move", 409, pool="default")
    site.call("POST", "/disks/data/move", 409, pool="bulk")
    site.call("DELETE", "/disks/data", 409)
    site.call("POST", "/fork", 409, name="copy")
    site.call("POST", "/migrate", 409)
    assert site.ends_with(DATA, ARCHIVE).pool == site.drivers["small"].domains()[0].pool == "bulk"
    assert charged(site) == (10, 22)
    assert site.call("POST", "/disks/root/move", 200, pool="bulk")["operation_id"] is None

    for name in ("archive", "root"):
        site.call("POST", f"/disks/{name}/move", pool="default")
        site.ends_with(DATA, replace(ARCHIVE, pool="default"))
    assert charged(site) == (32, 0)


@pytest.mark.parametrize(
    ("error", "state"),
    [
        (refused("the disk cannot be moved: Operation not permitted"), "done"),
        (spare_in_use("root", "default"), "failed"),
    ],
)
def test_old_copy_that_cannot_be_removed_fails_the_move_only_if_the_guest_may_need_it(site, error, state):
    accepted = site.call("POST", "/disks/root/move", pool="bulk")

    with patch.object(site.drivers["small"], "discard_spare", side_effect=[None, error]):
        carry_out(site.worker, accepted["operation_id"])

    instance = instances.get(site.db, site.uuid)
    assert operations.get(site.db, accepted["operation_id"]).state == state
    assert (instance.pool, instance.disk_move is None) == ("bulk", state == "done")
    assert not verify(site.db).differences


def test_refusal_says_why_and_changes_nothing(site):
    def refusal(disk, pool, status):
        site.ctx.views.refresh()
        before = instances.get(site.db, site.uuid)
        site.call("POST", f"/disks/{disk}/move", status, pool=pool, dry_run=True)
        detail = site.call("POST", f"/disks/{disk}/move", status, pool=pool)["detail"]
        assert (instances.get(site.db, site.uuid), charged(site)) == (before, (12, 20))
        assert not operations.unfinished(site.db, site.uuid)
        return detail

    def publish(node, **pools):
        fleet_setup.publish(site.db, node, cpus=8, cpu_max_per_instance=8, disk_gb=50, storage_pools=pools)

    tight = {"total_gb": 25, "free_gb": 25, "foreign_gb": 0}
    assert "did you mean" in refusal("data", "blk", 400)
    assert "did you mean" in refusal("roots", "bulk", 404)
    publish("large", fast=tight)
    assert "lacks the pool fast" in refusal("data", "fast", 409)
    publish("small", bulk=tight)
    assert "10 GiB more in pool bulk" in refusal("data", "bulk", 507)
    publish("small", bulk={"offline": "it is not mounted"})
    assert "pool bulk is offline" in refusal("root", "bulk", 409)
    assert "pool bulk is offline" in refusal("archive", "default", 409)
    site.call("POST", "/disks/root/move", 403, pool="bulk", assume_current=True)


@pytest.mark.parametrize(("quotas", "status"), [({}, 403), ({"pool/bulk": 21}, 403), ({"pool/bulk": 22}, 202)])
def test_hard_claim_needs_room_in_the_new_pool(site, quotas, status):
    site.configure("CLAIM_ENFORCEMENT", "hard")
    claim_grants.grant(
        site.db, fleet_setup.NAMESPACE, Amounts(2, 1024, 13), 3600, uuid=str(uuid4()), resources=quotas, by=FLEET
    )

    site.call("POST", "/disks/archive/move", 403, pool="default")
    site.call("POST", "/disks/root/move", status, pool="bulk")


def test_move_after_which_no_other_node_could_restart_the_guest_is_refused(site):
    site.call("POST", "/migrate")
    site.ends_with(DATA, ARCHIVE)
    site.create(replace(ARCHIVE, size_gb=25), placement={"node": "small"})
    site.configure("SURVIVE", "node")

    assert "SURVIVE=node" in site.call("POST", "/disks/data/move", 507, pool="bulk")["detail"]
    site.call("POST", "/disks/root/move", pool="bulk")
