"""Advice takes account of claims, quotas, stranded instances, and what the refused command can do."""

from contextlib import closing
from functools import partial

import pytest

from fleet.ledger.db.database import Database
from fleet.ledger.records.history import decisions
from fleet.model.request import InstanceRequest
from fleet.services.explaining import admitted_count
from fleet.services.explaining.shape_capacity import capacity
from fleet.services.tasks import make_room
from tests.support.databases.quick_schema import migrate_quickly
from tests.support.ledger import fleet_setup
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.placement.cell_offers import DEVICE, cell
from tests.support.services import placement_setup
from tests.support.services.remedy_trials import Request, accepted, carry_out, migrate, serving

DEDICATED = {"cpus": 2, "memory_mb": 1000, "dedicated": True}


@pytest.fixture
def site(tmp_path, monkeypatch):
    for module in ("survival_proof", "survival_forecast"):  # no proof is late on a busy machine
        monkeypatch.setattr(f"fleet.services.scheduling.{module}.PLANNING_SECONDS", 60)
    with closing(Database(f"sqlite:///{tmp_path}/ledger.db")) as db:
        migrate_quickly(db)
    with serving(tmp_path / "ledger.db") as site:
        yield site


def set_up(site, *cells_of_nodes, **config):
    placement_setup.context(site.db, claim_enforcement="hard", show_nodes_to_tenants="true", **config)
    site.restart()
    for number, cells in enumerate(cells_of_nodes):
        size = {"cpus": 8, "cpu_max_per_instance": 64, "memory_mb": 10_000, "disk_gb": 50}
        site.add_node(f"n{number}", {}, **size, pools={}, cells=cells)


def claim(site, cpus, memory_mb, disk_gb=0, quotas=None):
    limits = {"limit_cpus": cpus, "limit_memory_mb": memory_mb, "limit_disk_gb": disk_gb}
    body = {**limits, "limit_resources": quotas or {}, "expires_in_seconds": 3600}
    site.admin("POST", f"/auth/namespaces/{NAMESPACE}/claims", body)


def post(site, path, **body):
    site.restart()
    return site.send(Request("", NAMESPACE, "POST", f"/instances{path}", body))


def stopped(site, **body):
    uuid = placement_setup.created(site.ctx, body).uuid
    fleet_setup.execute(site.db, "UPDATE instances SET state = 'stopped'")
    fleet_setup.execute(site.db, "DELETE FROM operations")
    return uuid


def advice(response):
    return [remedy["advice"] for remedy in response.json()["remedies"]]


def count(site, body):
    return capacity(site.ctx, NAMESPACE, InstanceRequest(**body)).summary()


def test_remedies_name_the_quota_behind_a_lack_of_cores(site):
    set_up(site, [cell(0, 3, groups=[1])])
    claim(site, 6, 4000, quotas={"dedicated-cpus": 4})

    assert advice(post(site, "", **DEDICATED | {"cpus": 7}, custom_resources={DEVICE: 1})) == [
        "Ask for 4 vCPUs instead of 7.",
        "Ask for no dedicated cores and ask for 6 vCPUs instead of 7.",
        (
            "Register a node with room for at least 7 vCPUs, 1000 MiB of memory, with these vCPUs in one cell of "
            "NODE_DEDICATED_CPUS, 1000 MiB in that cell beyond its share of NODE_RAM_RESERVATION_GB, "
            "1 nvme in that cell, "
            "and grow the namespace's claim from 6 to 7 vCPUs and from 4 to 7 dedicated threads."
        ),
    ]


def test_guest_with_a_device_is_not_sent_elsewhere(site):
    set_up(site, [cell(0, groups=[1, 1])], [cell(0, groups=[1, 1, 1])])
    site.admin("POST", "/nodes/n1/cordon")
    uuid = stopped(site, custom_resources={DEVICE: 1})
    site.admin("POST", "/nodes/n1/uncordon")

    assert advice(post(site, f"/{uuid}/resize", custom_resources={DEVICE: 3})) == ["Ask for 2 nvme instead of 3."]


def test_disk_change_is_judged_on_its_node_and_by_its_claim(site):
    set_up(site, [], [])
    for size_gb in (30, 5):
        uuid = stopped(site, disk_gb=size_gb, placement={"node": "n0"})
    fleet_setup.execute(site.db, "UPDATE instances SET request = JSON_REMOVE(request, '$.placement')")
    claim(site, 2, 1000, 45)

    refusal = post(site, f"/{uuid}/disks", name="data", size_gb=20)

    assert advice(refusal)[0] == "Ask for 10 GiB for the disk data instead of 20."
    assert refusal.json()["nodes_with_room"] == []
    accepted(post(site, f"/{uuid}/disks", name="data", size_gb=10))
    placed, refused = decisions.listing(site.db, limit=2)
    assert placed.summary == "n0 is the instance's node, and it has room"
    assert "receive" not in refused.summary


def test_resize_remedy_allows_for_the_overhead_of_its_create(site):
    set_up(site, [], instance_overhead_mb="100")
    uuid = stopped(site)
    site.admin("PUT", "/admin/config/INSTANCE_OVERHEAD_MB", {"value": "0"})

    assert advice(post(site, f"/{uuid}/resize", memory_mb=12_000))[0] == "Ask for 9900 MiB of memory instead of 12000."


def test_count_and_remedies_leave_cores_for_a_restart(site, monkeypatch):
    set_up(site, [cell(0, 2)], [cell(0, 2)], survive="node")

    with site.ctx.guest_cache.lock:  # a count does not need the lock of admissions
        summary = count(site, DEDICATED)

    assert (summary["on_nodes"], summary["fits"], summary["fits_at_least"]) == (4, 2, None)
    monkeypatch.setattr(admitted_count, "PROVEN_MAX", 1)
    unfinished = count(site, DEDICATED)
    assert (unfinished["fits_at_least"], unfinished["fits"]) == (1, 4)
    accepted(post(site, "", **DEDICATED))
    assert advice(post(site, "", **DEDICATED | {"cpus": 4}))[0] == "Ask for 2 vCPUs instead of 4."


@pytest.mark.parametrize(("survive", "nodes", "moves"), [("none", 3, 1), ("node", 3, 0), ("node", 4, 2)])
def test_room_is_made_for_the_restart_too(site, survive, nodes, moves):
    set_up(site, *[[cell(0, 2)]] * nodes, survive=survive)
    for number in range(nodes):
        stopped(site, **DEDICATED, placement={"node": f"n{number}"})
    fleet_setup.execute(site.db, "UPDATE instances SET request = JSON_REMOVE(request, '$.placement')")
    site.restart()
    whole_node = DEDICATED | {"cpus": 4}

    plan = make_room.preview(site.ctx, NAMESPACE, InstanceRequest(**whole_node))

    assert len(plan.moves) == moves
    for move in plan.moves:
        migrate(site, move.instance_uuid, move.destination)
    assert post(site, "", **whole_node).is_success == bool(moves)


def test_resize_is_advised_a_present_amount_only_if_another_changes(site):
    set_up(site, [])
    uuid = stopped(site, cpus=1, memory_mb=10_000)
    as_it_is = "Ask for 10000 MiB of memory instead of 12000."

    assert as_it_is not in advice(post(site, f"/{uuid}/resize", memory_mb=12_000))
    assert as_it_is in advice(post(site, f"/{uuid}/resize", memory_mb=12_000, cpus=2))


@pytest.mark.parametrize(("overhead_mb", "cell_mb"), [(0, 1002), (100, 1101)])
def test_new_node_allows_for_rounding_and_the_cell_reserve(site, overhead_mb, cell_mb):
    set_up(site, [cell(0, 1)], ram_overcommit_ratio="1.5", instance_overhead_mb=str(overhead_mb))
    request = Request("create", NAMESPACE, "POST", "/instances", {"cpus": 4, "memory_mb": 1001, "dedicated": True})

    remedy = site.send(request).json()["remedies"][-1]

    assert f"{cell_mb} MiB in that cell beyond its share" in remedy["advice"]
    accepted(site.send(carry_out(site, request, remedy)))


def test_busy_api_leaves_the_brief_to_the_decision(site):
    set_up(site, [])
    request = Request("create", NAMESPACE, "POST", "/instances", {"cpus": 1, "memory_mb": 12_000})

    busy = site.ctx.cpu_budget.spend(site.ctx.elapsed, lambda: site.send(request)).json()

    assert "brief" not in busy
    record = site.admin("GET", f"/decisions/{busy['decision_id']}")["record"]
    assert record["brief"] == post(site, "", **request.body).json()["brief"]


def test_count_blames_missing_cores_before_memory(site):
    set_up(site, [cell(0, 2)], [], [])

    assert count(site, DEDICATED | {"memory_mb": 12_000})["bounded"][0] == {
        "binds": "dedicated-cpus",
        "reason": "resource_undeclared",
        "nodes": 2,
    }


@pytest.mark.parametrize(("survive", "nodes"), [("none", 1), ("node", 2)])
def test_own_claim_covers_the_lost_overcommit_in_a_fully_claimed_cluster(site, survive, nodes):
    set_up(site, *[[cell(0, 4)]] * nodes, ram_overcommit_ratio="3", survive=survive)
    fleet_setup.claim(site.db, limit=(0, 26_000, 0), namespace="others")
    claim(site, 8, 4000)

    assert count(site, DEDICATED)["fits"] == 1
    accepted(post(site, "", **DEDICATED))

    assert advice(post(site, "", cpus=1, memory_mb=1001))[0] == "Ask for 1000 MiB of memory instead of 1001."
    accepted(post(site, "", cpus=1, memory_mb=1000))
    fleet_setup.assert_exact(site.db)


@pytest.mark.parametrize(("unclaimed_mb", "fits"), [(0, 1), (2000, 0), (3000, 0), (4000, 1)])
def test_locked_memory_takes_no_room_from_another_hard_claim(site, unclaimed_mb, fits):
    """The other guest loses 2000 MiB. Only without unclaimed memory does its own claim cover them."""
    set_up(site, [cell(0, 4)], ram_overcommit_ratio="3")
    fleet_setup.claim(site.db, limit=(0, 23_000 - unclaimed_mb, 0), namespace="idle")
    fleet_setup.claim(site.db, limit=(4, 4000, 0), namespace="other")
    claim(site, 2, 3000)
    (node,) = fleet_setup.rows(site.db, "SELECT id FROM nodes")
    of_other = partial(fleet_setup.ask, node["id"], namespace="other", claim_hard=True, disk_gb=0)
    fleet_setup.admitted(site.db, of_other(cpus=0, memory_mb=1000, resources=InstanceRequest(**DEDICATED).needs))
    site.restart()

    assert count(site, DEDICATED)["fits"] == fits
    answer = post(site, "", **DEDICATED)
    assert answer.is_success == bool(fits)

    fleet_setup.admitted(site.db, of_other(cpus=1, memory_mb=3000 if unclaimed_mb else 1000))
    fleet_setup.assert_exact(site.db)


def test_resize_gets_credit_for_the_memory_that_it_unlocks(site):
    set_up(site, [cell(0, 2)], ram_overcommit_ratio="3")
    uuid = stopped(site, **DEDICATED)
    (node,) = fleet_setup.rows(site.db, "SELECT id FROM nodes")
    fleet_setup.admitted(site.db, fleet_setup.ask(node["id"], memory_mb=27_000))
    fleet_setup.execute(site.db, "UPDATE scheduler_node_capacity SET pending_memory_mb = 0")

    refusal = post(site, f"/{uuid}/resize", dedicated=False, memory_mb=3001)

    assert advice(refusal)[0] == "Ask for 3000 MiB of memory instead of 3001."
    accepted(post(site, f"/{uuid}/resize", dedicated=False, memory_mb=3000))
    assert fleet_setup.unclaimed(site.db)[1] == 30_000


def test_a_stop_is_advised_only_if_the_resize_then_succeeds(site):
    set_up(site, [cell(0, 3)])
    claim(site, 8, 4000, quotas={"dedicated-cpus": 4})
    uuid = stopped(site, **DEDICATED)
    fleet_setup.execute(site.db, "UPDATE instances SET state = 'running'")

    fitting, over_resources, too_large = (
        post(site, f"/{uuid}/resize", cpus=cpus).json()["detail"] for cpus in (4, 6, 8)
    )

    assert fitting.endswith("; stop it first")
    assert "dedicated-cpus" in over_resources.partition("a stop alone would not help: ")[2]
    assert "a stop alone would not help: " in too_large


def test_a_stop_is_advised_only_if_the_migration_then_succeeds(site):
    set_up(site, [cell(0, 3, groups=[1])], [cell(0, 3, groups=[1])])
    uuid = stopped(site, cpus=1, memory_mb=1000, custom_resources={DEVICE: 1})

    def answer_while_running():
        fleet_setup.execute(site.db, "UPDATE instances SET state = 'running'")
        site.restart()
        return site.send(Request("", "system", "POST", f"/instances/{uuid}/migrate", {})).json()["detail"]

    assert answer_while_running().endswith("; stop it first")
    stopped(site, cpus=1, memory_mb=1000, custom_resources={DEVICE: 1})
    assert "a stop alone would not help: " in answer_while_running()


@pytest.mark.parametrize(("cpus", "receives", "helps"), [(30, True, True), (99, True, False), (30, False, False)])
def test_pinned_resize_is_advised_to_unpin_only_if_that_helps(site, cpus, receives, helps):
    set_up(site, [])
    site.add_node("large", {}, cpus=64, cpu_max_per_instance=64, memory_mb=10_000, disk_gb=50, pools={})
    if not receives:
        fleet_setup.execute(site.db, "UPDATE nodes SET backend = 'libvirt' WHERE name = 'large'")
    uuid = stopped(site, cpus=8, memory_mb=1000, placement={"node": "n0"})
    resize = Request("resize", NAMESPACE, "POST", f"/instances/{uuid}/resize", {"cpus": cpus})

    found = [remedy for remedy in site.send(resize).json()["remedies"] if remedy["change"] == [{"action": "unpin"}]]

    assert [remedy["by"] for remedy in found] == (["caller"] if helps else [])
    for remedy in found:
        assert f"`fleet instance update {uuid} --unpin`" in remedy["advice"]
        accepted(site.send(carry_out(site, resize, remedy)))


def test_duration_under_a_limit_counts_the_disks_that_are_copied(site):
    set_up(site)
    for name in ("n0", "n1"):
        site.add_node(name, {}, cpus=8, cpu_max_per_instance=8, memory_mb=9000, disk_gb=50, pools={"bulk": (50, "nfs")})
    shared_disk = {"name": "data", "size_gb": 9, "pool": "bulk"}
    uuid = stopped(site, cpus=1, memory_mb=128, disk_gb=1, data_disks=[shared_disk])

    preview = site.admin("POST", f"/instances/{uuid}/migrate", {"bandwidth_mb": 1, "dry_run": True})

    assert preview["expected_seconds"] == 128 + 1024
