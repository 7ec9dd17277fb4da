"""Automatic recovery with the fence level `ceph`."""

import json
from dataclasses import asdict, replace
from functools import partial
from unittest.mock import Mock

import pytest

from fleet.config.fence_file import read_fence_file
from fleet.ledger.networks import addresses
from fleet.ledger.nodes import fencings, node_registry, outages, recovery_obstacles, releases, returns
from fleet.ledger.records import events, operations
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.fencing.fence_devices import parse_devices
from fleet.model.fencing.fencing import FenceAction
from fleet.model.fencing.power_readings import READS_ON_SECONDS
from fleet.model.storage.storage_pools import PoolSample
from fleet.model.tasks.task import TaskState
from fleet.services.fencing import fence, fence_levels
from fleet.services.fencing.recovery_forecast import Forecaster
from fleet.services.inventory import nodes
from fleet.services.operations.deletion.delete import delete_instance
from fleet.services.recovery import blocker, ceph_level, lost_node, removed_node, unblocking
from fleet.services.recovery.returned_instances import resume_returned
from fleet.services.tasks import evacuate, runner, steps
from tests.support.databases import time_travel
from tests.support.hosts.fence_agents import StandInAgent
from tests.support.ledger.fleet_setup import assert_exact, execute
from tests.support.rigs.block_setup import ADDRESSES, ADMIN, BlockSite, StandInBlocklist
from tests.support.services import placement_setup

CEPH = {"agent": "ceph"}
ON_NFS = {"pool": "nfs"}
MIXED = {"pool": "vms", "data_disks": [{"name": "data", "size_gb": 1, "pool": "nfs"}]}
PARTLY_LOCAL = {"pool": "vms", "data_disks": [{"name": "data", "size_gb": 1, "pool": "default"}]}
REPLICA = {"pool": "vms", "tags": {"db": "shop"}, "affinity": {"require_without_tag": ["db=shop"]}}


class Killed(BaseException):
    """No handler of the reconciler catches it."""


class Site(BlockSite):
    """The node a has a BMC, and then `ceph`."""

    def __init__(self, db, folder):
        nfs = PoolSample(storage="filer", total_gb=99, free_gb=99, foreign_gb=0)
        super().__init__(db, folder, other_pools={"nfs": asdict(nfs)})
        self.ctx = replace(self.ctx, settings=replace(self.ctx.settings, ceph_blocklist_key_file="/key"))
        cluster_config.store(db, "AUTO_EVACUATE", "true", by=FLEET)
        self.ctx.configuration.forget()
        self.bmc = StandInAgent(folder)
        self.use({"agent": str(self.bmc.program), "options": {"plug": "a"}, "fallbacks": [[CEPH]]})

    def use(self, entry):
        self.bmc.file.write_text(json.dumps({"nodes": {"a": entry}}))
        self.devices = read_fence_file(self.bmc.file)
        self.fencer = fence.Fencer(
            ctx=self.ctx, devices=self.devices, blocklist=self.ceph, steady_seconds=lambda _: 900
        )

    def lose_node(self):
        self.freeze("a")
        self.fencer.fence_missing(self.lease)
        return next(iter(fencings.listing(self.db, 1)), None)

    def recover(self, fencing):
        task = self.step(steps.get(self.ctx, fencing.task_id))
        self.reconcile()
        self.step(task)
        self.work()
        assert self.instance().state == "running"
        assert self.instance().node != "a"
        return self.step(task)

    def lead(self, fault):
        """Let a new reconciler take over, and do all that it can."""
        execute(self.db, "UPDATE leases SET expires_at = 0")
        self.lease = leases.acquire(self.db, "reconciler", "test", 3600)
        ctx = replace(self.ctx, fault=fault)
        self.db.fault = fault
        fencer = replace(self.fencer, ctx=ctx)
        fencer.serve_requests(self.lease)
        fencer.fence_missing(self.lease)
        for _ in range(4):
            execute(self.db, "UPDATE task_moves SET retry_at = 0")
            for task in tasks.all_running(self.db):
                runner.advance(ctx, self.lease, task.id)
            self.work()
            assert self.runs_on() == {"a"} or self.ceph.addresses() == ADDRESSES["a"]
            self.reconcile()

    def request(self, action):
        fencing = fence.request(self.ctx, "a", action, ADMIN.by)
        self.fencer.serve_requests(self.lease)
        return fencings.get(self.db, fencing.id)

    def refusals(self):
        found = events.listing(self.db, "node", "a")
        return " ".join(event.payload["detail"] for event in found if event.message == outages.REFUSED)


@pytest.fixture
def site(db, tmp_path, monkeypatch):
    monkeypatch.setattr(fence_levels, "REREAD_PAUSE_SECONDS", 0)
    return Site(db, tmp_path)


def test_guest_moves_only_once_the_node_is_blocked(site):
    site.use(CEPH)

    fencing = site.lose_node()

    assert (fencing.action, fencing.state, fencing.power) == ("block", "done", None)
    assert outages.read(site.db).attempts == 1
    [move] = site.step(steps.get(site.ctx, fencing.task_id)).moves
    assert move.state == "waiting"
    assert site.recover(fencing).state == "done"
    assert site.ceph.addresses() == ADDRESSES["a"]


@pytest.mark.parametrize(
    ("point", "states"),
    [
        ("reconciler_after_fencing_recorded", ["interrupted", "done"]),
        ("reconciler_after_power_off", ["interrupted", "done"]),
        ("reconciler_before_fence_commit", ["done"]),
        ("reconciler_after_fence_commit", ["done"]),
        ("between_blocklist_entries", ["done"]),
        ("reconciler_before_move_commit", ["done"]),
        ("reconciler_after_move_commit", ["done"]),
        ("reconciler_before_task_end", ["done"]),
    ],
)
def test_next_reconciler_completes_the_recovery(site, monkeypatch, point, states):
    def die(reached):
        if reached == point:
            raise Killed

    def add_entry(entry):
        StandInBlocklist.add(site.ceph, entry)
        site.db.fault("between_blocklist_entries")

    monkeypatch.setattr(site.ceph, "add", add_entry)
    cluster_config.store(site.db, "FENCE_MAX_PER_HOUR", "1", by=FLEET)
    site.use(CEPH)
    site.freeze("a")
    with pytest.raises(Killed):
        site.lead(die)

    site.lead(lambda _point: None)

    assert [fencing.state for fencing in reversed(fencings.listing(site.db, 10))] == states
    [task] = tasks.listing(site.db, 10)
    assert (task.state, task.is_blocked_only, site.instance().state) == ("done", True, "running")
    assert site.runs_on() - {"a"} == {site.instance().node}
    assert site.block().is_confirmed
    assert_exact(site.db)


def test_waiting_replica_does_not_hold_up_the_lift_of_the_block(site):
    site.use(CEPH)
    replica = site.add_guest("db-a", **REPLICA)
    for name in ("db-1", "db-2"):
        site.work(placement_setup.created(site.ctx, name=name, disk_gb=1, **REPLICA).uuid)
    task = site.recover(site.lose_node())
    site.reconcile()
    assert (task.state, site.where(replica), site.block().state) == ("running", ("lost", "a"), "blocked")

    site.thaw("a")
    resume_returned(site.ctx)
    site.step(task)
    assert site.step(task).state == "done"
    site.reconcile()
    site.work(replica)

    assert (site.block().state, site.ceph.addresses()) == ("none", [])
    assert site.where(replica) == ("running", "a")
    assert [domain.uuid for domain in site.drivers["a"].domains() if domain.state == "running"] == [replica]


def test_blocked_node_that_sends_one_sample_is_recovered_again(site):
    site.use(CEPH)
    task = site.step(steps.get(site.ctx, site.lose_node().task_id))
    site.reconcile()
    site.thaw("a")
    assert site.step(task).state == "failed"
    execute(site.db, "UPDATE tasks SET created_at = created_at - 1000000000")

    assert site.recover(site.lose_node()).state == "done"
    assert site.ceph.addresses() == ADDRESSES["a"]


def test_evacuation_outlasts_its_deadline_while_ceph_is_down(site):
    site.use(CEPH)
    fencing = site.lose_node()
    runner.advance(site.ctx, site.lease, fencing.task_id)
    execute(site.db, "UPDATE tasks SET deadline_at = created_at")

    runner.advance(site.ctx, site.lease, fencing.task_id)

    assert site.recover(fencing).state == "done"


def test_bmc_that_answers_cuts_the_power(site):
    fencing = site.lose_node()

    assert (fencing.action, fencing.power) == ("off", "off")
    assert not site.recover(fencing).is_blocked_only


def test_silent_bmc_costs_one_short_read(site, monkeypatch):
    monkeypatch.setattr(fence_levels, "ANSWER_SECONDS", 1)
    site.bmc.on("status", "sleep 600")

    fencing = site.lose_node()

    assert (fencing.action, fencing.reason) == ("block", "action=status was killed after 1 s")
    assert site.bmc.calls == ["status a"]
    assert site.recover(fencing).is_blocked_only


def test_node_that_returns_while_its_bmc_is_asked_is_not_blocked(site, monkeypatch):
    def returns(_level, _watch):
        site.thaw("a")
        return "silent"

    monkeypatch.setattr(fence_levels, "why_silent", returns)

    fencing = site.lose_node()

    assert (fencing.state, fencing.task_id) == ("cancelled", None)


def test_guest_on_other_shared_storage_moves_only_after_the_operators_word(site):
    other = site.add_guest(**ON_NFS)
    site.bmc.on("off", "exit 1")
    site.bmc.on("status", "exit 1")

    fencing = site.lose_node()
    task = site.recover(fencing)

    assert (site.bmc.calls[0], fencing.action) == ("off a", "block")
    assert "these instances stay: other" in task.reason
    assert "a local disk also needs --restore or --rebuild" in task.reason
    assert site.where(other) == ("running", "a")
    task = site.step(evacuate.start(site.ctx, evacuate.preview(site.ctx, "a"), ADMIN))
    site.reconcile()
    site.step(task)
    site.work(other)
    assert site.where(other) in {("running", "b"), ("running", "c")}


def test_local_guest_keeps_the_power_and_outlasts_the_block(site):
    other = site.add_guest()

    site.recover(site.lose_node())
    site.thaw("a")
    site.reconcile()

    assert site.bmc.calls == ["status a"]
    assert site.ceph.addresses() == []
    assert site.where(other) == ("running", "a")
    assert [domain.uuid for domain in site.drivers["a"].domains() if domain.state == "running"] == [other]


@pytest.mark.parametrize("pool", ["vms", "nfs"])
def test_block_completes_no_delete(site, pool):
    site.use(CEPH)
    other = site.add_guest(pool=pool)
    fencing = site.lose_node()

    delete_instance(site.ctx, other, None, by=FLEET)
    site.recover(fencing)

    assert site.where(other) == ("deleting", "a")


@pytest.mark.parametrize("disks", [MIXED, PARTLY_LOCAL], ids=["nfs", "local"])
@pytest.mark.parametrize("has_bmc", [True, False])
def test_guest_partly_in_ceph_stays_on_a_silent_host_and_starts_at_its_return(site, disks, has_bmc):
    other = site.add_guest(**disks)
    site.bmc.on("off", "exit 1")
    site.bmc.on("status", "exit 1")
    if not has_bmc:
        site.use(CEPH)

    task = site.recover(site.lose_node())

    assert "these instances stay: other" in task.reason
    site.thaw("a")
    site.reconcile()
    site.work(other)
    assert site.ceph.addresses() == []
    assert site.where(other) == ("running", "a")
    assert [domain.uuid for domain in site.drivers["a"].domains() if domain.state == "running"] == [other]


def test_partly_local_guest_is_spared_on_a_host_that_reads_as_on(site):
    site.add_guest(**PARTLY_LOCAL)

    assert site.lose_node() is None
    assert site.bmc.calls == ["status a"]


@pytest.mark.parametrize(("seconds", "actions"), [(61, []), (READS_ON_SECONDS, ["block"])])
def test_host_counts_as_on_for_a_while_after_its_bmc_falls_silent(site, seconds, actions):
    site.add_guest(**PARTLY_LOCAL)
    clock = Mock(return_value=0)
    site.fencer = replace(site.fencer, ctx=replace(site.ctx, elapsed=clock))
    site.lose_node()
    site.bmc.on("status", "exit 1")
    clock.return_value = seconds

    site.fencer.fence_missing(site.lease)

    assert len(site.bmc.calls) > 1
    assert [fencing.action for fencing in fencings.listing(site.db, 1)] == actions


def test_guest_partly_in_ceph_is_spared_on_a_host_that_stays_on(site):
    site.add_guest(**MIXED)
    site.bmc.on("off", "exit 1")

    fencing = site.lose_node()

    assert (fencing.action, fencing.state, fencing.task_id) == ("off", "failed", None)
    assert f"other ({ceph_level.OUTSIDE_CEPH})" in fencing.reason


def test_node_without_an_address_to_block_is_not_evacuated(site):
    site.use(CEPH)
    site.sample("a", client_addresses=["127.0.0.1"])

    assert blocker.NO_ADDRESS in site.request(FenceAction.CHECK).reason
    assert site.lose_node().action == "check"
    assert ceph_level.OUTSIDE_CEPH in site.refusals()


def test_guest_of_a_node_that_returns_before_the_block_keeps_running(site):
    site.use(CEPH)
    task = site.step(steps.get(site.ctx, site.lose_node().task_id))

    site.thaw("a")
    site.step(task)
    site.reconcile()

    assert (site.block().state, site.runs_on()) == ("none", {"a"})
    resume_returned(site.ctx)
    assert site.where(site.uuid) == ("running", "a")


def test_worker_that_answers_without_a_sample_does_not_strand_the_blocked_guests(site, monkeypatch):
    site.use(CEPH)
    fencing = site.lose_node()

    monkeypatch.setattr(evacuate, "worker_answers", lambda _ctx, _node: True)

    assert site.recover(fencing).state == "done"
    assert site.ceph.addresses() == ADDRESSES["a"]


def test_operator_can_test_the_level_but_gets_no_power_cut_from_it(site):
    site.bmc.on("off", "exit 2")
    assert site.request(FenceAction.OFF).state == "failed"
    site.use(CEPH)
    assert site.request(FenceAction.OFF).reason == fence.ONLY_CEPH
    assert site.request(FenceAction.CHECK).state == "done"
    site.ceph.cluster = "another"
    assert blocker.OTHER_CLUSTER in site.request(FenceAction.CHECK).reason
    assert site.block().state == "none"


@pytest.mark.parametrize(("fallbacks", "subject"), [([[CEPH]], "level `ceph`"), ([], "Ceph's blocklist")])
def test_check_fails_with_a_key_that_cannot_block(site, fallbacks, subject):
    site.use({"agent": str(site.bmc.program), "options": {"plug": "a"}, "fallbacks": fallbacks})
    assert site.request(FenceAction.CHECK).state == "done"

    site.ceph.is_read_only = True
    checked = site.request(FenceAction.CHECK)

    assert (checked.state, checked.reason) == ("failed", f"{subject}: the key may only read")


def test_ceph_replaces_a_silent_bmc_only_for_guests_in_ceph(site):
    def bmc_only(fallbacks):
        devices = parse_devices({"nodes": {"a": {"agent": "fence_ipmilan", "fallbacks": fallbacks}}}, "")
        Forecaster(site.ctx, devices).store(site.lease)
        return recovery_obstacles.bmc_only(site.db)

    assert bmc_only([]) == ["a"]
    assert bmc_only([[CEPH]]) == []

    site.add_guest(**ON_NFS)
    assert bmc_only([[CEPH]]) == ["a"]


def test_forecast_names_the_guests_that_need_a_power_cut(site):
    with_bmc = Forecaster(site.ctx, site.devices)
    site.use(CEPH)
    assert "a" not in Forecaster(site.ctx, site.devices).find()

    site.add_guest(**ON_NFS)

    assert "a" not in with_bmc.find()
    assert f"other ({ceph_level.OUTSIDE_CEPH})" in Forecaster(site.ctx, site.devices).find()["a"].detail


@pytest.mark.parametrize("steps_back", [False, True])
@pytest.mark.parametrize("course", ["moved", "lost", "given up"])
def test_address_of_a_deleted_guest_stays_taken_while_its_blocked_host_may_be_on(site, course, steps_back):
    address = addresses.Address("lan", "192.0.2.50")
    site.db.unit(lambda conn: addresses.reserve(conn, site.uuid, [address]))

    def is_taken():
        addresses.remove_free(site.db)
        return addresses.holder(site.db, address) is not None

    site.use(CEPH)
    if course == "moved":
        site.recover(site.lose_node())
    elif course == "lost":
        task = steps.get(site.ctx, site.lose_node().task_id)
        site.step(task)
        site.db.unit(lambda conn: tasks.finish(conn, task, TaskState.CANCELLED, "cancelled", ADMIN.by))
    else:
        site.freeze("a")
        lost_node.give_up(site.ctx, "a", ADMIN)
    site.reconcile()
    clock = partial(time_travel.ago, site.db, 60 if steps_back else 0)
    with clock():
        delete_instance(site.ctx, site.uuid, None, by=FLEET)
    site.work()

    assert (site.instance().state, site.runs_on()) == ("deleted", {"a"})
    assert is_taken()
    if course != "given up":
        with clock():
            removed_node.remove(site.ctx, "a", ADMIN)
        assert is_taken()
    unblocking.lift_removed(site.db, "a", ADMIN.by)
    assert not is_taken()


@pytest.mark.parametrize("was_carried_out", [False, True])
def test_removal_of_a_node_frees_an_address_only_if_the_node_has_carried_out_the_delete(site, was_carried_out):
    address = addresses.Address("lan", "192.0.2.50")
    site.db.unit(lambda conn: addresses.reserve(conn, site.uuid, [address]))
    delete_instance(site.ctx, site.uuid, None, by=FLEET)
    if was_carried_out:
        site.work()
    site.freeze("a")

    lost_node.give_up(site.ctx, "a", ADMIN)
    site.reconcile()
    site.work()

    assert (site.instance().state, operations.all_open(site.db, site.uuid)) == ("deleted", [])
    assert addresses.holder(site.db, address).is_free == was_carried_out


def block_silent_host(site):
    """Return the clock of the reconciler, which has blocked the node. Its BMC answers again."""
    clock = Mock(return_value=0)
    site.fencer = replace(site.fencer, ctx=replace(site.ctx, elapsed=clock))
    site.bmc.on("off", "exit 1")
    site.bmc.on("status", "exit 1")
    site.recover(site.lose_node())
    site.bmc.on("off", "")
    site.bmc.on("status", "")
    site.bmc.reset()
    return clock


def turns(site, clock, *moments):
    for moment in moments:
        clock.return_value = moment
        site.fencer.fence_missing(site.lease)
        site.fencer.return_fenced(site.lease)


def turn_on_auto_return(site):
    cluster_config.store(site.db, "AUTO_RETURN", "true", by=FLEET)
    site.ctx.configuration.forget()


def test_guest_that_has_stayed_moves_once_the_blocked_host_reads_as_off_twice(site):
    other = site.add_guest(**ON_NFS)
    clock = block_silent_host(site)
    (site.bmc.folder / "a.off").touch()

    turns(site, clock, 60, 80)

    fencing, _ = fencings.listing(site.db, 10)
    task = site.step(steps.get(site.ctx, fencing.task_id))
    assert (fencing.action, task.is_blocked_only, site.where(other)) == ("off", False, ("lost", "a"))


def test_silent_bmc_is_read_no_more_often_with_auto_return(site):
    turn_on_auto_return(site)
    site.bmc.on("status", "exit 1")

    assert (site.lose_node().action, site.bmc.calls) == ("block", ["status a"])


def test_blocked_host_that_thaws_begins_its_probation_only_after_the_lift(site):
    turn_on_auto_return(site)
    clock = block_silent_host(site)
    site.thaw("a")
    turns(site, clock, 60)
    assert nodes.get(site.db, "a").return_state == "awaited"

    site.reconcile()
    turns(site, clock, 120)

    assert (nodes.get(site.db, "a").return_state, site.bmc.calls) == ("probation", [])
    assert "a" not in site.runs_on()


def test_blocked_host_that_hangs_on_is_power_cycled_and_has_failed_once(site):
    turn_on_auto_return(site)
    clock = block_silent_host(site)
    turns(site, clock, 60, 600, 600)
    assert set(site.bmc.calls) == {"status a"}

    turns(site, clock, 660, 660)
    site.step(tasks.listing(site.db, 1)[0])
    turns(site, clock, 660)

    assert [call for call in site.bmc.calls if call != "status a"] == ["off a", "on a"]
    assert returns.failed_twice(site.db) == []


def test_blocked_host_of_another_release_stays_blocked_and_is_fenced_although_it_calls(site):
    turn_on_auto_return(site)
    clock = block_silent_host(site)
    node_registry.report_worker(site.db, "a", {"version": "0.5.0"})
    site.dead.discard("a")  # its worker answers

    for moment in (60, 600, 600, 660, 660):
        releases.record_refusal(site.db, site.ids["a"], "a", "0.5.0 or earlier")
        site.reconcile()
        assert site.block().state == "blocked"
        turns(site, clock, moment)

    assert "off a" in site.bmc.calls


def test_waiting_replica_does_not_keep_a_blocked_host_hanging(site):
    turn_on_auto_return(site)
    replica = site.add_guest("db-a", **REPLICA)
    for name in ("db-1", "db-2"):
        site.work(placement_setup.created(site.ctx, name=name, disk_gb=1, **REPLICA).uuid)
    clock = block_silent_host(site)
    for table in ("scheduler_node_capacity", "node_metrics"):
        of_a = "node_id = (SELECT id FROM nodes WHERE name = 'a')"
        execute(site.db, f"UPDATE {table} SET sample_at = sample_at - 600000000 WHERE {of_a}")
    execute(site.db, "UPDATE tasks SET created_at = created_at - 600000000")

    turns(site, clock, 60, 660, 660)

    second, first = tasks.listing(site.db, 10)
    assert (first.state, second.state, nodes.get(site.db, "a").return_state) == ("cancelled", "running", "switch_on")
    site.step(second)
    execute(site.db, "UPDATE tasks SET created_at = created_at - 60000000")
    turns(site, clock, 720)
    assert (site.bmc.calls[-1], site.where(replica)) == ("on a", ("lost", "a"))
