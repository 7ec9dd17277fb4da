"""Which folders a migration copies, and which its clean-ups remove."""

import pytest

from fleet.model.access.actor import FLEET
from fleet.model.disks import Disk
from fleet.model.errors import Conflict
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.operations.engine.cancel import cancel
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import rebalance
from tests.support.rigs import sites
from tests.support.rigs.domains import ledger_state
from tests.support.rigs.pool_files import PoolFiles
from tests.support.rigs.sites import Outage

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger
DATA = Disk("data", 2, "fast")
LOGS = Disk("logs", 3, "bulk")
FAST = {"fast": "nfs"}


def move(site: Outage, uuid: str, node: str, steps: int = 3) -> str:
    """Leave the clean-up open."""
    operation_id = migrate_instance(site.context, site.instance(uuid), node, by=FLEET).operation_id
    for _ in range(steps):
        site.carry_out(operation_id)
    return operation_id


def test_late_clean_ups_leave_exactly_the_disks_in_use(site: Outage) -> None:
    files = PoolFiles(site, n1=FAST, n2=FAST, n3=FAST)
    uuid = files.create(DATA, LOGS)
    move(site, uuid, "n2")
    move(site, uuid, "n3")
    site.work()
    assert files.contents == {("n3/default", "root"): "own", ("nfs", "data"): "own", ("n3/bulk", "logs"): "own"}

    move(site, uuid, "n4")
    delete_instance(site.context, uuid, None, by=FLEET)
    site.work()
    assert (files.contents, site.differences()) == ({}, [])


def test_cancelled_migration_removes_only_its_copies(site: Outage) -> None:
    files = PoolFiles(site, n1=FAST, n2=FAST)
    uuid = files.create(DATA, LOGS)
    before = dict(files.contents)
    cancel(site.context, site.operation(move(site, uuid, "n2", steps=1)), by=FLEET)
    site.work()
    site.work()
    assert (files.contents, ledger_state(site, uuid)) == (before, ("running", "n1", 1))


@pytest.mark.parametrize("remaining", [(DATA,), ()])
def test_move_back_to_a_storage_waits_for_the_clean_up_there(site: Outage, remaining: tuple[Disk, ...]) -> None:
    files = PoolFiles(site, n1=FAST, n3=FAST)
    uuid = files.create(DATA)
    move(site, uuid, "n2")
    files.list_disks(*remaining)
    operation_id = move(site, uuid, "n3", steps=0)
    assert site.carry_out(operation_id) == "waits"
    for _ in range(4):
        site.work()
    assert site.instance(uuid).node == "n3"
    assert files.contents.get(("nfs", "data")) == ("own" if remaining else None)


def test_clean_up_spares_a_storage_that_the_guest_uses_under_another_name(site: Outage) -> None:
    files = PoolFiles(site, n1=FAST, n2={"bulk": "nfs"})
    uuid = files.create(DATA)
    move(site, uuid, "n2")
    files.list_disks(DATA, LOGS)
    files.contents["nfs", "logs"] = "own"
    site.work()
    assert ("nfs", "logs") in files.contents
    assert ("n1/default", "root") not in files.contents


@pytest.mark.parametrize("pool", ["default", "fast"])
def test_guest_stays_while_a_pool_of_its_source_is_offline(site: Outage, pool: str) -> None:
    files = PoolFiles(site)
    uuid = files.create(DATA)
    requested_earlier = move(site, uuid, "n2", steps=0)
    metrics = files.metrics("n1", offline="fast")
    if pool == "default":
        metrics = files.metrics("n1") | {"storage_offline": "it hangs", "disk_total_gb": None}
    site.publish("n1", **metrics, cpu_max_per_instance=1)
    problem = f"pool {pool} is offline on node n1"

    assert site.carry_out(requested_earlier) == "failed"
    assert problem in site.operation(requested_earlier).error
    site.work()
    with pytest.raises(Conflict, match=problem):
        move(site, uuid, "n2")
    site.context.views.refresh()
    assert rebalance.preview(site.context, by=FLEET).details["left_out"] == {"with an offline pool": 1}
    assert isinstance(resize_instance(site.context, uuid, {"cpus": 2}, by=FLEET), Refusal)


def test_drain_waits_for_an_offline_pool_that_the_guest_uses(site: Outage) -> None:
    files = PoolFiles(site)
    files.create(DATA)
    task = site.drain()
    site.publish("n1", **files.metrics("n1", offline="fast"))
    for _ in range(2):  # only the second try has a dry run
        (waiting,) = site.step(task).moves
        assert (waiting.state, waiting.attempts) == ("waiting", 0)
        assert "pool fast is offline" in waiting.why

    site.publish("n1", **files.metrics("n1", offline="bulk"))
    assert site.run(task).state == "done"
