"""A rescue from its route to a simulated node. `tests/overlap` has the rescues that other work interrupts."""

from unittest.mock import patch

import pytest

from fleet.agent.engine.dispatch import carry_out
from fleet.hypervisor.simulated.driver import SimulatedHypervisor
from fleet.ledger.capacity import charges
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.capacity.supply import totals_of
from fleet.model.domains.driver_errors import refused
from fleet.model.errors import Conflict
from fleet.services.operations.engine.retry import retry
from tests.support.ledger.fleet_setup import assert_exact
from tests.support.ledger.quota_setup import set_quota, used
from tests.support.rigs.disk_setup import ARCHIVE, DATA, TwoNodes
from tests.support.services.rescue_setup import rescue_image


@pytest.fixture
def site(db, tmp_path):
    site = TwoNodes(db, tmp_path)
    rescue_image(db)
    with site.client:
        finish(site, "/stop")
        yield site


def finish(site, path, **body):
    site.call("POST", path, **body)
    for _ in range(2):  # an `end_rescue` may follow, and either may fail
        for operation in operations.unfinished(site.db, site.uuid):
            carry_out(site.worker, operation.uuid)
    return site.ends_with(DATA, ARCHIVE)


def charged(site):
    """Return the GiB in `default` and in `bulk`."""
    [charge] = charges.of_instance(site.db, site.uuid)
    return charge.amounts.disk_gb, totals_of(charge.holdings)["pool/bulk"]


@pytest.mark.parametrize(("pool", "during"), [("default", (15, 20)), ("bulk", (10, 25))])
def test_disk_is_charged_in_the_pool_of_the_root_until_the_stop(site, pool, during):
    if pool != "default":
        finish(site, "/disks/root/move", pool=pool)
    before = charged(site)

    accepted = site.call("POST", "/rescue", image="tools")

    assert "no SSH key" in accepted["warnings"][0]
    assert site.call("POST", "/rescue", image="tools")["operation_id"] == accepted["operation_id"]
    assert (site.ends_with(DATA, ARCHIVE).state, charged(site)) == ("running", during)
    shown = site.call("GET", "", 200)["rescue"]
    assert shown == {"operation_id": accepted["operation_id"], "image": "tools", "disk_gb": 3, "is_over": False}

    stopped = finish(site, "/stop")

    assert (stopped.state, stopped.rescue, stopped.disk_gb, charged(site)) == ("stopped", None, 2, before)


def test_disk_operations_moves_and_boots_are_refused_meanwhile(site):
    finish(site, "/rescue", image="tools")

    for method, path, body in (
        ("POST", "/disks", {"name": "new", "size_gb": 1}),
        ("PATCH", "/disks/data", {"size_gb": 11}),
        ("DELETE", "/disks/data", {}),
        ("POST", "/disks/root/move", {"pool": "bulk"}),
        ("POST", "/resize", {"disk_gb": 3}),
        ("POST", "/snapshots", {}),
        ("POST", "/fork", {}),
        ("POST", "/migrate", {}),
        ("POST", "/migrate", {"dry_run": True}),
        ("POST", "/start", {}),
        ("POST", "/reboot", {"hard": True}),
        ("POST", "/rescue", {"image": "tools"}),
    ):
        assert "is in a rescue" in site.call(method, path, 409, **body)["detail"], path


def test_refusal_says_why_and_changes_nothing(site):
    def refusal(status, **body):
        before = instances.get(site.db, site.uuid)
        detail = site.call("POST", "/rescue", status, **body)["detail"]
        assert (instances.get(site.db, site.uuid), charged(site)) == (before, (12, 20))
        assert not operations.unfinished(site.db, site.uuid)
        return detail

    assert "image" in refusal(404, image="none")
    assert "ssh_keys" in refusal(400, image="tools", ssh_keys=["no key"])
    assert "aarch64" in refusal(400, image=rescue_image(site.db, "arm", arch="aarch64"))
    assert "101 GiB more in pool default" in refusal(507, image=rescue_image(site.db, "huge", min_disk_gb=100))
    finish(site, "/start")
    assert "fleet instance stop" in refusal(409, image="tools")


def test_tenant_at_its_disk_quota_can_rescue(site):
    set_quota(site.db, disk_gb=32)

    finish(site, "/rescue", image="tools")
    assert used(site.db, "disk_gb") == 32
    assert_exact(site.db)
    finish(site, "/stop")
    assert used(site.db, "disk_gb") == 32


def test_failed_start_is_not_retried_during_the_rescue(site):
    with patch.object(SimulatedHypervisor, "start", side_effect=refused("it did not boot")):
        finish(site, "/start")
    [start] = operations.listing(site.db, 1, instance=site.uuid)
    finish(site, "/rescue", image="tools")

    with pytest.raises(Conflict, match="is in a rescue"):
        retry(site.ctx, start, by=FLEET)


def test_failed_boot_releases_the_disk(site):
    with patch.object(SimulatedHypervisor, "rescue", side_effect=refused("it did not boot")):
        instance = finish(site, "/rescue", image="tools")

    assert (instance.state, instance.rescue, charged(site)) == ("stopped", None, (12, 20))


def test_disk_that_cannot_be_removed_is_given_up_and_holds_up_no_start(site):
    finish(site, "/rescue", image="tools")
    with patch.object(SimulatedHypervisor, "remove_rescue", side_effect=refused("it is busy")):
        assert (finish(site, "/stop").rescue, charged(site)) == (None, (12, 20))
        assert finish(site, "/start").state == "running"
