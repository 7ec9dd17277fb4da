"""Automatic recovery with the fence level `ceph`."""

import json
from dataclasses import asdict, replace

import pytest

from fleet.config.fence_file import read_fence_file
from fleet.ledger.checks import rollback
from fleet.ledger.nodes import fencings, outages, recovery_obstacles
from fleet.ledger.records import cluster_config, events, leases, tasks
from fleet.model.fence_devices import parse_devices
from fleet.model.fencing import FenceAction
from fleet.model.storage_pools import PoolSample
from fleet.services.operations.delete import delete_instance
from fleet.services.recovery import blocker, ceph_level, fence_levels
from fleet.services.recovery.fencing import restore_returned
from fleet.services.tasks import evacuate, fence, runner, steps
from fleet.services.tasks.recovery_forecast import Forecaster
from tests.support import placement_setup
from tests.support.block_setup import ADDRESSES, ADMIN, BlockSite, StandInBlocklist
from tests.support.fence_agents import StandInAgent
from tests.support.fleet_setup import assert_exact, execute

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
        cluster_config.store(db, "AUTO_EVACUATE", "true")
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
    assert len(rollback.blockers(site.db, "r0025")) == 3
    [move] = site.step(steps.get(site.ctx, fencing.task_id)).moves
    assert move.state == "waiting"
    assert site.recover(fencing).state == "done"
    assert rollback.forget_history(site.db, "r0022") == 0  # the node is still blocked
    assert rollback.forget_history(site.db, "r0025") == 2  # the fencing, and the mark of its cordon
    assert rollback.blockers(site.db, "r0025") == []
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
    cluster_config.store(site.db, "FENCE_MAX_PER_HOUR", "1")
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
    restore_returned(site.ctx)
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

    delete_instance(site.ctx, other, None)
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


@pytest.mark.parametrize(("seconds", "actions"), [(61, []), (fence.READS_ON_SECONDS, ["block"])])
def test_host_counts_as_on_for_a_while_after_its_bmc_falls_silent(site, seconds, actions):
    site.add_guest(**PARTLY_LOCAL)
    site.lose_node()
    site.bmc.on("status", "exit 1")
    site.fencer.ctx = replace(site.ctx, elapsed=lambda: site.ctx.elapsed() + seconds)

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
    restore_returned(site.ctx)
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
