"""Guests leave a live node that has lost their storage or network. `bulk` stands for Ceph, and `default` is on NFS.

After each call, the invariants check that no guest runs twice, and that no written data is gone.
"""

from dataclasses import replace

import pytest

from fleet.agent.fencing.unblocking import Unblocker
from fleet.agent.node.questions import answer_question
from fleet.ledger.checks import troubles
from fleet.ledger.nodes import blocks, fencings, outages
from fleet.ledger.records.control_plane import cluster_config, reconcilers
from fleet.ledger.records.task_state import tasks
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState
from fleet.model.domains.driver_errors import Fault, HypervisorError
from fleet.model.nodes.node import Scheduling
from fleet.model.request import parse_placement_request
from fleet.model.tasks import broken_host
from fleet.placement.pipeline import decide
from fleet.services.conditions import of_guests
from fleet.services.inventory import guest_lacks
from fleet.services.notifications import evacuations, wording
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.recovery import blocker
from fleet.services.scheduling.place import Refusal
from fleet.services.tasks import leave_storage, steps
from fleet.services.tasks.broken_hosts import Watch
from fleet.services.tasks.drain import set_scheduling
from tests.overlap import choices, invariants
from tests.overlap.daemons import Node
from tests.overlap.pools import BULK
from tests.overlap.runs import simulated_world, take
from tests.overlap.scripted import do, guest, instance
from tests.overlap.settling import settle_and_check
from tests.support.rigs.block_setup import ADMIN, StandInBlocklist

TURN_SECONDS = 10
NODES = ("n1", "n2", "n3")


class Site:
    """The guests `rbd` and `nfs` run on n1."""

    def __init__(self, world):
        self.world = world
        self.watch = Watch(world.ctx)
        self.ceph = StandInBlocklist()
        self.without_carrier = set()  # of nodes
        self.hanging = set()  # the uuids of the guests whose QEMU does not end

    def lose_ceph(self, *names):
        for name, node in self.world.nodes.items():
            node.host.pools[BULK].is_offline = name in names

    def turn(self):
        world = self.world
        for node in world.nodes.values():
            if node.worker:
                node.sample()
        lease = world.reconciler.leadership.acquire()
        self.watch.advance(lease)
        do(world, "lead; lead; lead; reconcile returned; reconcile missing")
        blocker.advance(world.ctx, self.ceph, lease)
        for job in choices.jobs(world):
            take(world, f"run {job}")
        do(world, f"wait {TURN_SECONDS}")

    def run(self, seconds):
        for _ in range(seconds // TURN_SECONDS):
            self.turn()

    def where(self, name):
        found = instance(self.world, name)
        return found.state, found.node

    def has_left(self, name):
        state, node = self.where(name)
        return state == "running" and node != "n1" and guest(self.world, node, name).state is DomainState.RUNNING

    def tasks(self):
        return tasks.listing(self.world.db, 99)

    def conditions(self):
        return {condition.id: condition.sentence for condition in of_guests.probe(self.world.db).find()}

    def marks(self, name):
        found = instance(self.world, name)
        return [str(lack) for lack in guest_lacks.of_instances(self.world.db, [found]).get(found.uuid, ())]


@pytest.fixture
def site(monkeypatch):
    measure = Node._measure

    def as_on_ceph(node, name):
        sample = measure(node, name)
        pools = sample.metrics.get("storage_pools", {})
        for pool in pools.values():
            pool["client_addresses"] = [f"192.0.2.{node.node_id}"]
            if f"192.0.2.{node.node_id}" in site.ceph.addresses():
                pool["offline"] = "the host is blocked"
        sample.offline_networks = ["lan"] if name in site.without_carrier else []
        return sample

    def answer(node, question):
        stop = node.host.stop

        def stop_unless_hanging(uuid, **options):
            if uuid in site.hanging:
                raise HypervisorError(Fault.TIMED_OUT, "the process does not end")
            stop(uuid, **options)

        with monkeypatch.context() as patched:
            patched.setattr(node.host, "stop", stop_unless_hanging)
            return answer_question(lambda _: node.host, node.name, question, unblocker=Unblocker(node.worker))

    monkeypatch.setattr(Node, "_measure", as_on_ceph)
    monkeypatch.setattr(Node, "answer", answer)
    monkeypatch.setattr(blocker, "unblockable_pools", lambda _ctx: {})  # the reconciler has a key
    with simulated_world() as world:
        site = Site(world)
        cluster_config.store(world.db, "AUTO_LEAVE_BROKEN_HOST", "true", by=FLEET)
        do(world, "node n1 4 nfs; pool n1 ceph; create_in_pool rbd; run n1 rbd.create; create nfs; run n1 nfs.create")
        do(world, "node n2 4 nfs; pool n2 ceph; node n3 4 nfs; pool n3 ceph; wait 10")
        yield site


def test_guest_restarts_after_two_minutes_and_its_node_serves_again(site):
    site.lose_ceph("n1")
    site.run(120)
    assert (site.where("rbd"), site.tasks()) == (("running", "n1"), [])
    assert (site.marks("rbd"), site.marks("nfs")) == (["pool bulk"], [])

    site.run(40)

    assert site.has_left("rbd")
    assert site.where("nfs") == ("running", "n1")
    assert [task.state for task in site.tasks()] == ["done"]
    assert not site.world.db.rows("SELECT 1 FROM events WHERE message = 'node block changed'")
    assert not fencings.listing(site.world.db, 1)
    assert not site.conditions()
    site.lose_ceph()
    site.run(20)
    do(site.world, "migrate rbd n1")
    site.run(40)
    assert settle_and_check(site.world)["rbd"] == "running on n1"


def test_the_result_is_reported_as_the_loss_of_a_storage(site):
    site.lose_ceph("n1")
    site.run(160)
    (task,) = site.tasks()

    (result,) = evacuations.read(site.world.db, task.read_at).results

    assert wording._headline(result) == "n1 lost a storage, and its 1 instance moved to another node"
    assert "uncordon" not in " ".join(wording._result_lines(result))


def test_nothing_moves_without_the_setting(site):
    cluster_config.reset(site.world.db, "AUTO_LEAVE_BROKEN_HOST", by=FLEET)
    site.lose_ceph("n1")
    site.without_carrier = {"n1"}
    site.run(200)
    assert (site.tasks(), site.conditions()) == ([], {})


def test_general_outage_that_ends_at_different_moments_restarts_nothing(site):
    for offline, seconds in ((["n1"], 100), (NODES, 300), (["n1", "n2"], 100), (["n1"], 100), ([], 30)):
        site.lose_ceph(*offline)
        site.run(seconds)
    assert (site.tasks(), site.conditions(), site.ceph.entries) == ([], {}, {})


def test_guests_stay_while_only_a_minority_has_the_storage(site):
    site.lose_ceph("n1", "n2")
    site.run(200)
    assert not site.tasks()
    assert "only 1 of 3 nodes have pool bulk working" in site.conditions()["guests_cannot_leave:n1"]


def test_guest_on_nfs_waits_for_the_proof(site):
    site.hanging = {site.world.uuids["nfs"]}
    do(site.world, "lose_storage n1")
    site.run(300)
    assert site.where("nfs") == ("lost", "n1")
    assert guest(site.world, "n1", "nfs").state is DomainState.RUNNING
    assert list(site.conditions()) == ["guests_cannot_leave:n1"]
    assert "has not proven that its QEMU has ended" in site.conditions()["guests_cannot_leave:n1"]
    assert not site.ceph.entries

    site.hanging = set()
    site.run(40)

    assert site.has_left("nfs")
    assert not site.conditions()
    settle_and_check(site.world)


def test_guest_resumes_at_home_if_the_storage_returns_before_the_proof(site):
    site.hanging = {site.world.uuids["nfs"]}
    do(site.world, "lose_storage n1")
    site.run(160)
    assert site.where("nfs") == ("lost", "n1")

    do(site.world, "regain_storage n1")
    site.run(30)

    assert [task.state for task in site.tasks()] == ["done"]
    assert settle_and_check(site.world)["nfs"] == "running on n1"


def test_late_question_ends_no_guest_that_has_resumed(site):
    answer = site.world.nodes["n1"].answer({"end_guests": [site.world.uuids["nfs"]]})
    assert answer == {"ended": []}
    assert guest(site.world, "n1", "nfs").state is DomainState.RUNNING


def test_attempt_that_could_still_start_the_guest_withholds_the_proof(site):
    do(site.world, "power nfs stop; run n1 nfs.stop; power nfs start; run n1 nfs.start hypervisor.start")
    node = site.world.nodes["n1"]
    question = {"end_guests": [site.world.uuids["nfs"]]}
    assert guest(site.world, "n1", "nfs").state is DomainState.SHUT_OFF
    assert node.answer(question) == {"ended": []}


@pytest.fixture
def with_hanging_qemu(site, monkeypatch):
    """The guest `rbd` cannot be ended. Its process may run beside its successor, but only while it is blocked."""
    uuid = site.world.uuids["rbd"]
    check = invariants.Invariants._check_single_guests

    def check_unless_blocked(checker):
        if "192.0.2.1" not in site.ceph.addresses():
            check(checker)

    monkeypatch.setattr(invariants.Invariants, "_check_single_guests", check_unless_blocked)
    site.hanging = {uuid}
    site.lose_ceph("n1")
    return site


def test_block_replaces_the_proof_and_is_lifted_when_the_old_qemu_is_gone(with_hanging_qemu, monkeypatch):
    site = with_hanging_qemu
    with monkeypatch.context() as patched:
        patched.setattr(site.world.nodes["n1"], "jobs", dict)  # its clean-up would hang too
        site.run(200)
        assert site.has_left("rbd")
        site.lose_ceph()
        site.run(100)
        assert site.ceph.addresses() == ["192.0.2.1"]

    site.hanging = set()
    site.run(30)

    assert not site.ceph.entries
    assert not blocks.current(site.world.db)
    assert settle_and_check(site.world)["nfs"] == "running on n1"


def test_guest_waits_while_ceph_does_not_take_the_block(with_hanging_qemu):
    site = with_hanging_qemu
    site.ceph.add = lambda _entry: None
    site.run(300)
    assert site.where("rbd") == ("lost", "n1")
    assert "not on Ceph's blocklist yet" in site.conditions()["guests_cannot_leave:n1"]


def test_leader_on_the_broken_host_gives_way_to_one_that_reaches_ceph(with_hanging_qemu):
    site = with_hanging_qemu
    db = site.world.db
    site.ceph.add = lambda _entry: None
    reconcilers.announce(db, "n2")
    assert not blocker.must_stand_back(db, "n1")
    site.run(200)
    reconcilers.withdraw(db, "n2")
    assert not blocker.must_stand_back(db, "n1")

    reconcilers.announce(db, "n2")

    assert blocker.must_stand_back(db, "n1")
    assert not blocker.must_stand_back(db, "n2")


def test_no_block_ends_a_guest_whose_pool_works(with_hanging_qemu, monkeypatch):
    site = with_hanging_qemu
    get = blocks.get
    monkeypatch.setattr(blocks, "get", lambda *given: replace(get(*given), pools=[BULK, "default"]))
    site.run(300)
    assert not site.ceph.entries
    assert "would end guests whose pools work" in site.conditions()["guests_cannot_leave:n1"]


def test_blocked_node_gets_its_guest_back_if_no_other_takes_it(with_hanging_qemu):
    site = with_hanging_qemu
    site.run(130)
    for name in ("n2", "n3"):
        set_scheduling(site.world.ctx, name, Scheduling.CORDONED, ADMIN)
    site.run(60)
    assert site.ceph.entries
    site.hanging = set()
    site.lose_ceph()

    site.run(leave_storage.BLOCK_SECONDS + 30)

    assert not site.ceph.entries
    assert guest(site.world, "n1", "rbd").state is DomainState.RUNNING
    assert settle_and_check(site.world)["rbd"] == "running on n1"


def test_death_of_the_node_leaves_it_to_the_fencing(site):
    site.hanging = {site.world.uuids["nfs"]}
    do(site.world, "lose_storage n1")
    site.run(130)
    assert site.world.running_tasks()
    site.world.db.rows("UPDATE tasks SET created_at = created_at + 60000000")  # it began after the last sample
    do(site.world, "power_off n1")

    site.run(150)

    assert not site.world.running_tasks()
    assert [outage.name for outage in outages.read(site.world.db).outages] == ["n1"]


@pytest.mark.matrix
@pytest.mark.parametrize("until", ["1", "effect"])
@pytest.mark.parametrize(
    "command", ["snapshot rbd", "add_disk rbd data bulk", "power rbd reboot", "migrate rbd", "delete rbd"]
)
def test_storage_goes_in_the_middle_of_an_operation(site, command, until):
    take(site.world, command)
    for job in choices.jobs(site.world):
        take(site.world, f"run {job} {until}")
    site.lose_ceph("n1")
    site.run(240)
    assert command == "delete rbd" or site.has_left("rbd"), site.conditions()
    settle_and_check(site.world)


@pytest.mark.parametrize("closed", [["n1"], ["n2", "n3"]])
def test_cordon_keeps_the_guest_until_it_ends(site, closed):
    for name in closed:
        set_scheduling(site.world.ctx, name, Scheduling.CORDONED, ADMIN)
    site.lose_ceph("n1")
    site.run(200)
    assert not site.tasks()
    assert guest(site.world, "n1", "rbd").state is DomainState.RUNNING
    assert "cordoned" in site.conditions()["guests_cannot_leave:n1"]

    set_scheduling(site.world.ctx, closed[0], Scheduling.ENABLED, ADMIN)
    site.run(40)

    assert site.has_left("rbd")
    assert not site.conditions()


def test_stopped_guest_leaves_only_when_it_is_started(site):
    do(site.world, "power rbd stop; run n1 rbd.stop")
    site.lose_ceph("n1")
    site.run(200)
    assert (site.tasks(), site.conditions()) == ([], {})

    do(site.world, "power rbd start")
    site.run(40)

    assert site.has_left("rbd")


def test_cancelled_task_is_not_started_again_at_once(site):
    site.hanging = {site.world.uuids["nfs"]}
    do(site.world, "lose_storage n1")
    site.run(140)
    steps.cancel(site.world.ctx, site.tasks()[0].id, by="admin")
    site.run(60)
    assert len(site.tasks()) == 1
    assert "has cancelled" in site.conditions()["guests_cannot_leave:n1"]


@pytest.mark.parametrize("survive", ["none", "node"])
def test_guests_migrate_after_a_minute_without_a_carrier(site, survive):
    cluster_config.store(site.world.db, "SURVIVE", survive, by=FLEET)
    site.without_carrier = {"n1", "n2"}
    site.run(100)
    assert not site.tasks()
    site.without_carrier = {"n1"}
    site.run(60)
    assert not site.tasks()
    assert site.marks("nfs") == ["network lan"]

    site.run(80)

    assert site.has_left("rbd")
    assert site.has_left("nfs")
    assert [(task.kind, task.state) for task in site.tasks()] == [("rebalance", "done")]
    assert not site.world.db.rows("SELECT 1 FROM operations WHERE kind = 'evacuate'")
    assert (site.marks("nfs"), site.conditions()) == ([], {})
    settle_and_check(site.world)


def test_create_and_migration_avoid_the_node_and_say_why(site):
    site.without_carrier = set(NODES)
    site.turn()
    ctx = site.world.ctx
    request = parse_placement_request({"cpus": 1, "memory_mb": 64, "networks": ["lan"]})
    decision = decide(request, ctx.views.peek(), 0)
    assert "network lan has no carrier on n1" in Refusal.of(decision).detail
    assert Forecast(ctx).migrate(instance(site.world, "nfs")).stage == "network_carrier"
    assert not decide(request.model_copy(update={"networks": ["dmz"]}), ctx.views.peek(), 0).refused


def test_waiting_migration_lets_no_guest_restart_without_a_majority(site):
    site.without_carrier = {"n1"}
    site.run(60)
    site.watch.advance(site.world.reconciler.leadership.acquire())
    site.lose_ceph("n1", "n2")
    site.run(200)
    assert [task.kind for task in site.tasks()] == ["rebalance"]
    assert site.where("rbd") == ("running", "n1")


def test_pinned_guest_stays_without_its_network(site):
    do(site.world, "update nfs pin")
    site.without_carrier = {"n1"}
    site.run(140)
    assert site.has_left("rbd")
    assert site.where("nfs") == ("running", "n1")
    assert "pinned to node n1" in site.conditions()["guests_cannot_leave:n1"]


def test_no_evacuation_goes_to_a_node_without_the_network(site):
    site.without_carrier = {"n2", "n3"}
    site.lose_ceph("n1")
    site.run(160)
    assert "a network of the instance has no carrier" in site.conditions()["guests_cannot_leave:n1"]

    site.without_carrier = {"n2"}
    site.run(40)

    assert site.where("rbd") == ("running", "n3")


def test_flapping_hosts_do_not_pass_a_guest_round_for_ever(site, monkeypatch):
    monkeypatch.setattr(broken_host, "REST_SECONDS", 400)
    for _ in range(5):
        home = site.where("rbd")[1]
        site.lose_ceph()
        site.run(20)
        site.lose_ceph(home)
        site.run(160)
    assert len(site.tasks()) == 3
    assert "3 times within a day" in site.conditions()[f"guests_cannot_leave:{home}"]

    site.run(280)

    assert site.where("rbd")[1] != home


def test_blocked_host_leads_only_if_no_sound_host_can(site):
    db = site.world.db
    for name in NODES:
        reconcilers.announce(db, name)
    blocks.request(db, "n1", "task", "")
    blocker.advance(site.world.ctx, site.ceph, site.world.reconciler.leadership.acquire())
    assert site.ceph.addresses() == ["192.0.2.1"]

    def standing_back(*without_ceph):
        site.lose_ceph(*without_ceph)
        for node in site.world.nodes.values():
            node.sample()
        return [name for name in NODES if blocker.must_stand_back(db, name)]

    assert standing_back("n2") == ["n1", "n2"]
    assert standing_back("n2", "n3") == ["n2", "n3"]


def begin_evacuation(site, until):
    """Let the destination of `rbd` work up to that call, and return its name."""
    world = site.world
    do(world, "node n4 4 nfs; pool n4 ceph; power_off n1; evacuate n1; lead")
    blocker.advance(world.ctx, site.ceph, world.reconciler.leadership.acquire())
    do(world, "wait 10; lead; lead")
    (destination,) = [job.split()[0] for job in choices.jobs(world) if "rbd.evacuate" in job]
    do(world, f"run {destination} rbd.evacuate {until}; kill_worker {destination}; start_worker {destination}")
    assert site.where("rbd") == ("lost", "n1")
    return destination


@pytest.mark.parametrize("until", ["hypervisor.create", "evacuate.done"])
def test_evacuated_guest_leaves_a_destination_that_has_lost_ceph_before_its_report(site, until):
    destination = begin_evacuation(site, until)

    site.lose_ceph(destination)
    site.run(300)

    assert site.has_left("rbd")
    assert site.where("rbd")[1] != destination


def test_evacuated_guest_leaves_a_destination_that_has_rebooted_without_ceph(site):
    destination = begin_evacuation(site, "evacuate.done")

    site.lose_ceph(destination)
    do(site.world, f"power_off {destination}; power_on {destination}")
    site.run(400)

    assert site.has_left("rbd")
    assert site.where("rbd")[1] != destination


def test_evacuation_goes_on_after_a_short_outage_of_its_destination(site):
    destination = begin_evacuation(site, "hypervisor.create")
    do(site.world, "wait 31")
    site.lose_ceph(destination)
    do(site.world, f"run {destination} rbd.evacuate")

    site.lose_ceph()
    site.run(20)

    assert site.has_left("rbd")
    assert site.where("rbd")[1] == destination


def deliver_to_n2(site):
    do(site.world, "migrate rbd n2; run n2 rbd.migrate; run n1 rbd.migrate")
    assert guest(site.world, "n2", "rbd").is_active
    assert site.where("rbd") == ("running", "n1")


def test_migrated_guest_leaves_a_destination_that_has_lost_ceph_before_its_report(site):
    deliver_to_n2(site)

    site.lose_ceph("n2")
    site.run(200)

    state, node = site.where("rbd")
    assert state == "running"
    assert node != "n2"
    assert guest(site.world, node, "rbd").state is DomainState.RUNNING
    settle_and_check(site.world)


def test_failed_migration_from_a_broken_host_counts_as_fleets_own(site):
    site.without_carrier = {"n1"}
    site.run(140)
    world = site.world
    world.db.unit(lambda conn: conn.exec_driver_sql("UPDATE operations SET state = 'failed' WHERE kind = 'migrate'"))

    failures = troubles.failures(world.db, None)

    assert len(failures.uuids) == 2
    assert set(failures.own) == set(failures.uuids)
