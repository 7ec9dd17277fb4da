"""The successor of an adopted guest does not boot while that guest runs. `tests/overlap` has the restored ledgers."""

from dataclasses import replace

import pytest

from fleet.ledger import takeovers
from fleet.ledger.plan import Takeover
from fleet.ledger.records.access import namespaces
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import DomainState, StopCause
from fleet.model.operations.operation import WorkResult
from fleet.model.request import InstanceRequest
from fleet.services.audit.adopt import adopt
from fleet.services.operations.creation.takeover import take_over
from fleet.services.revival.revival import Order, follow, revive_guests
from fleet.services.tasks import evacuate
from tests.support.ledger.fleet_setup import NAMESPACE
from tests.support.rigs import sites
from tests.support.rigs.disk_snapshots import stop, taken
from tests.support.rigs.domains import foreign, put
from tests.support.rigs.operation_steps import halt, watch

pytestmark = pytest.mark.system

site = sites.site_on_emptied_ledger


class Pair:
    """The original is on n2, and the create of its successor is queued on n1."""

    def __init__(self, site):
        self.site = site
        domain = replace(foreign("mail"), state=DomainState.SHUT_OFF, stopped_by=StopCause.GUEST)
        self.original = put(site, "n2", domain).uuid
        self.remedy = f"fleet instance stop {self.original} --wait"
        namespaces.ensure(site.db, NAMESPACE)
        adopt(site.context, "n2", "mail", namespace=NAMESPACE, by=FLEET)
        takeover = Takeover(uuid=self.original, last_start=takeovers.last_start(site.db, self.original), by=FLEET)
        request = InstanceRequest(name="mail", cpus=1, memory_mb=64, disk_gb=1)
        site.schedule("cordoned", *sites.OTHERS)
        self.successor = take_over(site.context, takeover, request).uuid
        site.schedule("enabled", *sites.OTHERS)

    def start_original_with_virsh(self):
        self.site.driver("n2").start(self.original)
        watch(self.site, self.original)

    def running(self):
        live_nodes = {"n1", *sites.OTHERS} - self.site.dead
        domains = [domain for node in live_nodes for domain in self.site.driver(node).domains()]
        return [domain.uuid for domain in domains if domain.state is DomainState.RUNNING]


@pytest.fixture
def pair(site, monkeypatch):
    monkeypatch.setattr(evacuate, "worker_answers", lambda ctx, node: False)
    made = Pair(site)
    site.work()
    return made


def test_evacuation_waits_until_the_original_is_stopped(site, pair):
    pair.start_original_with_virsh()

    task = site.run(site.evacuate(rebuild=True), rounds=3)

    assert pair.running() == [pair.original]
    assert pair.remedy in task.moves[0].why


def test_queued_evacuation_waits_too(site, pair):
    task = site.step(site.evacuate(rebuild=True))
    task = site.step(task)
    (move,) = task.moves
    pair.start_original_with_virsh()

    assert site.carry_out(move.operation_id) is WorkResult.WAITS
    assert pair.running() == [pair.original]

    stop(site, pair.original)
    assert site.run(task).state == "done"
    assert pair.running() == [pair.successor]


def test_stopped_successor_is_evacuated(site, pair):
    stop(site, pair.successor)
    pair.start_original_with_virsh()

    assert site.run(site.evacuate(rebuild=True)).state == "done"

    assert site.instance(pair.successor).node in sites.OTHERS
    assert pair.running() == [pair.original]


@pytest.mark.parametrize("is_queued", [False, True])
def test_revival_does_not_boot_the_successor(site, pair, is_queued):
    taken(site, pair.successor)
    site.driver("n1").delete(pair.successor)
    if is_queued:
        revive_guests(site.context, Order(by=FLEET))
    pair.start_original_with_virsh()

    (revival,) = revive_guests(site.context, Order(by=FLEET))
    site.work()

    assert pair.running() == [pair.original]
    assert pair.remedy in (follow(site.db, revival) if is_queued else revival).note


@pytest.mark.parametrize("original_runs_unseen", [False, True])
def test_successor_is_revived_beside_its_original_only_while_that_is_off(site, pair, original_runs_unseen):
    taken(site, pair.successor)
    site.driver("n1").delete(pair.successor)
    if original_runs_unseen:
        site.driver("n2").start(pair.original)

    revive_guests(site.context, Order(by=FLEET))
    site.work()

    assert pair.running() == [pair.original if original_runs_unseen else pair.successor]


def test_boot_of_its_host_leaves_the_successor_off(site, pair):
    pair.start_original_with_virsh()

    halt(site, pair.successor, DomainState.SHUT_OFF, stopped_by=StopCause.HOST)
    site.work()

    assert pair.running() == [pair.original]
    successor = site.instance(pair.successor)
    assert successor.state == "stopped"
    assert pair.remedy in successor.error


def test_queued_create_does_not_boot_the_successor(site):
    pair = Pair(site)
    pair.start_original_with_virsh()

    site.work()

    assert pair.running() == [pair.original]
