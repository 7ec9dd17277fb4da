"""Cores, huge pages and devices through a guest's life. The results are read from the simulated domains."""

from dataclasses import replace
from unittest.mock import Mock

import pytest

from fleet.ledger.capacity import charges
from fleet.ledger.records import instances
from fleet.model.access.actor import FLEET
from fleet.model.errors import Conflict, InvalidRequest
from fleet.model.hardware.hardware import Assignment, DeviceGroup, PciDevice, locked_mb_of
from fleet.model.request import InstanceRequest, Reason
from fleet.services.audit import domain_audit, ledger_rebuild
from fleet.services.explaining.explain import explain_again
from fleet.services.fencing.fence_findings import plan_evacuation
from fleet.services.inventory import nodes
from fleet.services.operations.changes.resize_requests import resize_instance
from fleet.services.operations.moves.forecast import Forecast
from fleet.services.operations.moves.migration_requests import migrate_instance
from fleet.services.tasks import drain, evacuate, make_room
from tests.overlap.runs import simulated_world, take
from tests.overlap.settling import settle
from tests.overlap.steps.base import ADMIN, Impossible

SECOND_NODE = "node n2 4 nfs; equip n2"


@pytest.fixture
def world():
    with simulated_world() as world:
        do(world, "node n1 4 nfs; equip n1")
        yield world


def do(world, script):
    """Take the steps between the semicolons. `settle` lets all work end."""
    for line in map(str.strip, script.split(";")):
        if line == "settle":
            settle(world)
        else:
            take(world, line)


def instance(world, name="a"):
    return instances.get(world.db, world.uuids[name])


def guest(world, name="a"):
    return world.nodes[instance(world, name).node].host.guests[world.uuids[name]]


def holdings(world, name="a"):
    (charge,) = charges.of_instance(world.db, world.uuids[name])
    return charge.holdings


def hardware(world, name="a"):
    """Return what the domain has, which must be what its charge holds."""
    found = guest(world, name).spec.hardware
    assert found == Assignment.of(holdings(world, name))
    return found


def test_a_create_that_meets_other_cores_goes_elsewhere(world):
    do(world, f"create_with a dedicated; {SECOND_NODE}; power_off n1; equip n1 bare; power_on n1 unheard; settle")
    assert instance(world).node == "n2"
    assert hardware(world).cores


def test_a_live_migration_takes_other_cores_of_the_same_size(world):
    do(world, f"create_with a dedicated; settle; cordon n1; {SECOND_NODE}; create_with b dedicated; settle")
    assert hardware(world) == hardware(world, "b")
    with pytest.raises(Impossible):
        do(world, "node n3; equip n3 no-smt; migrate a n3")
    do(world, "migrate a n2; settle")
    assert hardware(world).cores == ((11, 15),)
    do(world, "power a stop; settle; migrate a n3; settle")
    assert hardware(world).cores == ((10,),)


def test_a_drain_gives_each_guest_cores_of_its_own(world):
    do(world, f"create_with a dedicated; create_with b dedicated; power b stop; settle; cordon n1; {SECOND_NODE}")
    do(world, "create_with c dedicated; settle; drain n1; settle")
    assert {instance(world, name).node for name in "abc"} == {"n2"}
    assert len({cpu for name in "abc" for cpu in hardware(world, name).cpus}) == 6


def test_making_room_frees_a_cell(world):
    do(world, "create_with a dedicated; create_with b dedicated; create_with c dedicated; settle; delete b; settle")
    do(world, f"power a stop; power c stop; settle; {SECOND_NODE} no-smt")
    request = InstanceRequest(cpus=4, memory_mb=512, disk_gb=3, dedicated=True)
    world.uuids["d"] = make_room.create(world.ctx, instance(world).namespace, request, by=FLEET).uuid
    settle(world)
    assert len(hardware(world, "d").cpus) == 4
    (moved,) = (name for name in "ac" if instance(world, name).node == "n2")
    assert hardware(world, moved).cores == ((10,),)


def test_only_the_operator_moves_a_guest_with_a_device_and_only_while_it_is_stopped(world):
    do(world, f"create_with a device; settle; cordon n1; {SECOND_NODE}; create_with b device; settle")
    with pytest.raises(Conflict, match="while it is running"):
        do(world, "migrate a")
    with pytest.raises(Conflict, match="about to start"):
        do(world, "power a stop; settle; power a start; migrate a")
    do(world, "cancel a.start")
    with pytest.raises(Conflict, match="only the admin"):
        migrate_instance(world.ctx, instance(world), by=FLEET)
    assert "would stay behind" in drain.preview(world.ctx, "n1").moves[0].why

    forecast = Forecast(world.ctx)
    forecast.migrate(instance(world), replaces_devices=True)
    answer = migrate_instance(world.ctx, instance(world), replaces_devices=True, by=FLEET)
    assert answer.warnings == forecast.warnings(answer.uuid)
    assert "(nvme) stays behind" in answer.warnings[0]
    do(world, "power a start; settle")
    assert (instance(world).node, instance(world).state) == ("n2", "running")
    assert hardware(world).devices[0].address == "0000:01:00.0"
    assert world.db.rows("SELECT 1 FROM events WHERE message = 'devices replaced'")


def test_only_the_operators_evacuation_replaces_a_device(world):
    do(world, f"create_with a all; settle; {SECOND_NODE} no-smt; power_off n1; wait 130")
    assert plan_evacuation(world.ctx, nodes.get(world.db, "n1")).moves[0].details["action"] == "lost"
    assert "(nvme), which stays behind" in evacuate.preview(world.ctx, "n1").moves[0].details["data_lost"]
    do(world, "evacuate n1; lead; run n2 a.evacuate")
    assert hardware(world).cores == ((10,),)
    assert hardware(world).devices


def test_the_operator_recovers_a_stopped_guest_that_a_fencing_has_left(world):
    do(world, f"create_with a device; power a stop; settle; {SECOND_NODE}; power_off n1; wait 130")
    evacuate.start(world.ctx, plan_evacuation(world.ctx, nodes.get(world.db, "n1")), ADMIN)
    do(world, "lead; lead")
    assert instance(world).state == "lost"
    do(world, "evacuate n1; lead; run n2 a.evacuate")
    assert (instance(world).node, instance(world).state) == ("n2", "stopped")
    assert hardware(world).devices


def test_a_stopped_guest_gains_and_loses_hardware(world):
    do(world, "create_with a paged; power a stop; settle; refit a dedicated=1 huge_pages_mb=0 nvme=1 cpus=3")
    with pytest.raises(Conflict, match="holds its new hardware"):
        do(world, "cancel a.resize")
    settle(world)
    assert (len(hardware(world).cores), hardware(world).page_size_mb, len(hardware(world).devices)) == (2, 0, 1)
    do(world, "refit a cpus=2 memory_mb=256; settle")
    assert (len(hardware(world).cores), guest(world).defined) == (1, (2, 256))
    do(world, "refit a dedicated=0 nvme=0 cpus=1; settle")
    assert not hardware(world)
    assert (holdings(world), instance(world).cpus) == ((), 1)


def test_a_refit_moves_the_guest_to_a_node_that_has_the_cores(world):
    do(world, "cordon n1; node n2; create b; power b stop; settle; uncordon n1; wait 3")
    do(world, "refit b dedicated=1 cpus=3; settle")
    assert (instance(world, "b").node, len(hardware(world, "b").cores), guest(world, "b").defined.cpus) == ("n1", 2, 3)


@pytest.mark.parametrize(
    ("size", "options", "error"),
    [
        ({"cpus": 2}, {}, Conflict),
        ({}, {"dedicated": True}, Conflict),
        ({}, {"resources": {"nvme": 1}}, Conflict),
        ({"memory_mb": 513}, {}, InvalidRequest),
    ],
)
def test_a_resize_and_its_dry_run_refuse_alike(world, size, options, error):
    do(world, "create_with a paged; settle")
    before = world.db.contents()
    with pytest.raises(error) as real:
        resize_instance(world.ctx, world.uuids["a"], size, by=FLEET, **options)
    with pytest.raises(error) as foreseen:
        explain_again(world.ctx, world.uuids["a"], Reason.RESIZE, target=size, **options)
    assert real.value.detail == foreseen.value.detail
    assert world.db.contents() == before


def test_a_guest_that_runs_unknown_to_the_ledger_keeps_its_hardware(world):
    do(world, f"create_with a all; power a stop; settle; {SECOND_NODE}")
    world.nodes["n1"].host.start(world.uuids["a"])
    with pytest.raises(Conflict, match="started on its node"):
        do(world, "refit a nvme=0")
    do(world, "migrate a; settle")
    assert instance(world).node == "n1"
    assert hardware(world).devices


def test_a_start_completes_a_refit_that_has_failed(world):
    do(world, "create_with a dedicated; power a stop; settle; refit a dedicated=0; disturb n1 a.resize refusal; settle")
    assert guest(world).spec.hardware.cores
    do(world, "create_with b dedicated; power a start; settle")
    assert not hardware(world)


def test_locked_memory_follows_the_size(world):
    do(world, "create_with a device; settle; resize a memory_mb=1024")
    assert locked_mb_of(holdings(world)) == 1024
    do(world, "cancel a.resize; resize a memory_mb=256; settle")
    assert locked_mb_of(holdings(world)) == 512
    do(world, "power a stop; settle")
    assert locked_mb_of(holdings(world)) == 256


def test_a_fork_gets_cores_of_its_own(world):
    do(world, "create_with a dedicated; create_with b device; settle; fork a c; settle")
    assert hardware(world, "c").cores == ((11, 15),)
    for refused in ("fork a d force", "fork b d"):
        with pytest.raises(Conflict):
            do(world, refused)


@pytest.mark.parametrize(
    ("kind", "layout", "expected"),
    [
        ("dedicated", "renumbered", Assignment(cell=0, cores=((20, 24),))),
        ("paged", "fewer-pages", Assignment(cell=1, page_size_mb=2)),
    ],
)
def test_a_start_waits_for_the_sample_of_a_changed_host(world, kind, layout, expected):
    do(world, f"create_with a {kind}; settle; power_off n1; equip n1 {layout}; power_on n1 unheard; run n1 watcher")
    do(world, "run n1 a.start operation.progress; run n1 sampler; run n1 a.start")
    assert guest(world).is_active
    assert hardware(world) == expected


@pytest.mark.parametrize(("kind", "missing"), [("dedicated", "(10, 14)"), ("device", "0000:00:00.0")])
def test_a_start_names_what_the_host_has_lost(world, kind, missing):
    do(world, f"create_with a {kind}; power a stop; settle; power_off n1; equip n1 bare; power_on n1")
    do(world, "power a start; settle")
    assert not guest(world).is_active
    assert missing in instance(world).error


def test_a_rescue_gets_other_cores_and_its_disk_stays_charged(world):
    do(world, "pool n1 nfs; create_with a dedicated; power a stop; settle; move_disk a root; settle")
    do(world, "power_off n1; equip n1 renumbered; power_on n1; rescue a; settle")
    assert guest(world).is_in_rescue
    assert hardware(world).cores[0][0] >= 20
    charged = {holding.name: holding.amount for holding in holdings(world, "a")}
    assert charged["pool/bulk"] == instance(world).disk_gb + instance(world).rescue.disk_gb


@pytest.mark.parametrize(("layout", "state"), [("renumbered", "running"), ("no-smt", "sleeping")])
def test_a_sleeping_guest_wakes_only_on_cores_of_the_same_size(world, layout, state):
    do(world, "create_with a dedicated sleepy; settle; run n1 idleness; wait 70; run n1 idleness; settle")
    assert guest(world).is_saved
    do(world, f"power_off n1; equip n1 {layout}; power_on n1; power a start; settle")
    assert instance(world).shown_state == state
    assert hardware(world).threads_per_core == 2


def test_guests_are_confined_with_each_report_and_after_an_arrival(world):
    do(world, f"create b; settle; {SECOND_NODE}")
    confine = Mock()
    world.nodes["n2"].host.confine_guests = confine
    do(world, "run n2 watcher; migrate b; run n2 b.migrate; run n1 b.migrate; run n2 b.migrate")
    assert confine.call_count == 2


def test_the_charge_follows_a_guest_that_runs_on_other_cores(world):
    do(world, "create_with a dedicated; settle")
    others = Assignment(cell=1, cores=((13, 17),))
    guest(world).spec = replace(guest(world).spec, hardware=others)
    do(world, "run n1 comparison")
    assert hardware(world) == others


@pytest.mark.parametrize(
    "reported",
    [
        Assignment(cell=2**40, cores=((13, 17),)),
        Assignment(cell=0, cores=(tuple(range(40)),)),
        Assignment(groups=(DeviceGroup("nvme", (PciDevice("no,address", "1b36:0010"),)),)),
    ],
)
def test_the_charge_does_not_follow_hardware_that_no_host_can_have(world, reported):
    do(world, "create_with a dedicated; settle")
    before = holdings(world)
    guest(world).spec = replace(guest(world).spec, hardware=reported)
    do(world, "run n1 comparison")
    assert holdings(world) == before
    assert world.db.rows("SELECT 1 FROM events WHERE message = 'domain differs from the ledger'")


def test_a_rebuild_and_a_returning_node_charge_what_the_domains_have(world):
    do(world, "create_with b all; create_with a all; settle; delete b; settle")
    do(world, "power_off n1; remove_lost n1; power_on n1; register n1; settle")
    assert hardware(world).cell == 1
    with simulated_world() as rebuilt:
        do(rebuilt, "node n1 4 nfs; equip n1")
        rebuilt.uuids = world.uuids
        rebuilt.nodes["n1"].host.guests = world.nodes["n1"].host.guests
        list(ledger_rebuild.rebuild(rebuilt.ctx, domain_audit.audit(rebuilt.ctx), "admin", dry_run=False))
        assert holdings(rebuilt) == holdings(world)


def test_a_move_in_doubt_ends_with_the_cores_that_the_destination_gave(world):
    do(world, "create_with a dedicated; settle; cordon n1; node n2; equip n2; create_with b dedicated")
    do(world, "settle; migrate a")
    do(world, "delete b; run n2 b.delete; run n2 a.migrate; run n1 a.migrate hypervisor.migrating; transfer n1 a")
    do(world, "power_off n1; power_off n2; evacuate n2 rebuild; evacuate n1 rebuild; lead")
    do(world, "power_on n2; reconcile returned")
    assert instance(world).node == "n2"
    assert hardware(world).cores == ((11, 15),)
