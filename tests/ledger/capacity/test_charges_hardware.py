"""What cores, huge pages and locked memory do to the counters of nodes, claims and the cluster."""

import random
from dataclasses import replace

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.claims import claim_grants, claim_views, resource_limits
from fleet.ledger.nodes import node_registry, samples
from fleet.ledger.nodes.supplies import SupplyReader
from fleet.ledger.plan import Plan
from fleet.ledger.records import events, instances
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.instance_queries import sleepy
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import Admitted, AlreadyPlaced, Stage
from fleet.model.capacity.resources import Amounts
from fleet.model.hardware.hardware import Assignment, CellOffer, DeviceGroup, HardwareOffer, PagePool, PciDevice
from fleet.model.nodes.sample import SampleIn
from fleet.model.request import PlacementRequest
from tests.support.ledger import claim_setup, fleet_setup, gpu_setup
from tests.support.ledger.example_settings import state_example_settings
from tests.support.ledger.fleet_setup import NAMESPACE, admit, admitted
from tests.support.scale.sizes import sized

NIC_0 = DeviceGroup("nic", (PciDevice("0000:03:00.1", "8086:154c"),))
NIC_1 = DeviceGroup("nic", (PciDevice("0000:83:00.1", "8086:154c"),))
CELL_0 = CellOffer(number=0, memory_mb=4500, cores=((9, 25), (10, 26)), pools=(PagePool(2, 500),), groups=(NIC_0,))
CELL_1 = replace(CELL_0, number=1, cores=((12, 28), (13, 29), (14, 30)), groups=(NIC_1,))
CELL_LIMIT = 4500 - 1000 // 2  # each cell keeps half of the reservation
EMPTY_LIMIT = (10_000 - 2000) * 3 - 1000


@pytest.fixture(autouse=True)
def overcommitted(db):
    """Locked memory lowers a limit only under a ratio above 1."""
    state_example_settings(db)


def publish(db, name="n1", cells=(CELL_0, CELL_1), gpus=None, **figures):
    metrics = fleet_setup.figures(
        cpus=4, memory_mb=10_000, memory_reserved_mb=1000, memory_huge_pages_mb=2000, **figures
    )
    sample = SampleIn(name, metrics, hardware=HardwareOffer(cells=cells) if cells else None, gpus=gpus)
    samples.publish(db, [sample], cluster_config.load(db))


def node(db, name="n1", backend="libvirt", **sample):
    namespaces.ensure(db, NAMESPACE)
    node_id = fleet_setup.register(db, name, backend=backend)
    publish(db, name, **sample)
    return node_id


def ask(node_id, body, **more):
    request = PlacementRequest(**{"cpus": 2, "memory_mb": 1000, **body})
    wanted = fleet_setup.ask(node_id, resources=request.resource_needs, gpus=request.gpu_request, claim_hard=True)
    return replace(wanted, amounts=request.amounts(), **more)


def limit(db, node_id):
    return fleet_setup.row(db, node_id)["limit_memory_mb"]


def given(db, uuid):
    (charge,) = charges.of_instance(db, uuid)
    return Assignment.of(charge.holdings)


def choose_anew(db, wanted):
    return fleet_setup.applied(db, Plan(charge=replace(wanted.resized(), chooses_anew=True), guards=wanted.guards))


@pytest.mark.matrix
@pytest.mark.parametrize(
    ("body", "used", "lost"),
    [
        ({}, (2, 1000), 0),
        ({"dedicated": True}, (0, 1000), 2000),
        ({"huge_pages_mb": 2}, (2, 0), 0),
        ({"custom_resources": {"nic": 1}}, (2, 1000), 2000),
        ({"custom_resources": {"licence": 1}}, (2, 1000), 0),
        ({"dedicated": True, "huge_pages_mb": 2, "custom_resources": {"nic": 1}}, (0, 0), 0),
    ],
)
def test_each_page_counts_once(db, body, used, lost):
    node_id = node(db)
    node_registry.update(db, "n1", {"custom_resources": {"licence": 1}}, by=FLEET)

    uuid = admitted(db, ask(node_id, body))

    assert fleet_setup.used(db, node_id)[:2] == fleet_setup.unclaimed(db)[:2] == used
    assert limit(db, node_id) == EMPTY_LIMIT - lost
    assert claim_setup.granted(db, NAMESPACE, 2, 1000, 0).used == Amounts(2, 1000)
    fleet_setup.assert_exact(db)
    fleet_setup.delete(db, uuid)
    assert limit(db, node_id) == EMPTY_LIMIT
    fleet_setup.assert_exact(db)


def test_locked_memory_and_pages_fit_the_physical_memory(db):
    node_id = node(db)
    admitted(db, ask(node_id, {"dedicated": True, "memory_mb": 4000}))

    refusal = admit(db, ask(node_id, {"dedicated": True, "memory_mb": 3001}))

    assert [figure.dimension for figure in refusal.figures if figure.exceeded] == ["locked-memory-mb"]
    admitted(db, ask(node_id, {"dedicated": True, "memory_mb": 3000}))


def test_batch_cannot_lock_memory_that_other_guests_count_on(db):
    node_id = node(db)
    node(db, "roomy")
    admitted(db, ask(node_id, {"memory_mb": EMPTY_LIMIT - 5999}))

    outcomes = apply(db, [fleet_setup.plan_of(ask(node_id, {"dedicated": True})) for _ in range(2)])

    assert [isinstance(outcome, Admitted) for outcome in outcomes] == [True, False]
    (figure,) = admit(db, ask(node_id, {"dedicated": True})).figures
    assert (figure.dimension, figure.requested, figure.shortfall) == ("memory_mb", 3000, 1)
    fleet_setup.assert_exact(db)


def test_locking_cannot_take_what_a_claim_reserves(db):
    node_id = node(db)
    fleet_setup.claim(db, limit=(12, EMPTY_LIMIT - 2999, 0), namespace="other")

    assert admit(db, ask(node_id, {"dedicated": True})).failing_stage is Stage.CLUSTER
    admitted(db, ask(node_id, {"dedicated": True, "memory_mb": 999}))


def test_dedicated_guest_ignores_busy_and_overdrawn_ordinary_cpus(db):
    node_id = node(db, cpu_load_1=50.0)
    admitted(db, ask(node_id, {"cpus": 13}, enforce=False))

    assert given(db, admitted(db, ask(node_id, {"dedicated": True}, target_load=1))).cores == ((9, 25),)


def test_full_claim_refuses_more_but_allows_a_change_of_kind(db):
    node_id = node(db)
    claim = claim_setup.granted(db, NAMESPACE, 3, 1001, 0).uuid
    uuid = admitted(db, ask(node_id, {"cpus": 3}))

    outcome = fleet_setup.grow(db, ask(node_id, {"cpus": 3, "dedicated": True, "huge_pages_mb": 2}, instance_uuid=uuid))

    assert (type(outcome), outcome.over_claim) == (Admitted, ())
    assert instances.get(db, uuid).request["dedicated"] is True
    for dedicated in (False, True):
        refusal = admit(db, ask(node_id, {"cpus": 1, "memory_mb": 1, "dedicated": dedicated}))
        assert (refusal.failing_stage, refusal.figures[0].shortfall) == (Stage.CLAIM, 1)
    assert claim_grants.change(db, claim, {"cpus": 2}, by=FLEET).code == "claim_below_usage"
    assert isinstance(fleet_setup.grow(db, ask(node_id, {"cpus": 3}, instance_uuid=uuid)), Admitted)


@pytest.mark.parametrize(("quota", "most"), [("dedicated-cpus", 3), ("huge-pages-mb", 1999)])
def test_quota_limits_cores_and_pages(db, quota, most):
    node_id = node(db)
    claim_grants.change(db, claim_setup.granted(db, NAMESPACE, 10, 5000, 0).uuid, {}, resources={quota: most}, by=FLEET)
    body = {"dedicated": True, "huge_pages_mb": 2}
    admitted(db, ask(node_id, body))

    assert [(figure.dimension, figure.shortfall) for figure in admit(db, ask(node_id, body)).figures] == [(quota, 1)]


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(sized(2, soak=100)))
def test_limits_and_claim_follow_random_resizes_and_moves(db, seed):
    rng = random.Random(seed)
    cluster_config.store(db, "RAM_OVERCOMMIT_RATIO", "1.337", by=FLEET)
    names = {node(db, name): name for name in ("n1", "n2")}
    claim = claim_setup.granted(db, NAMESPACE, 20, 8000, 0).uuid
    sizes = {}
    for _ in range(25):
        size = Amounts(rng.randint(1, 3), 2 * rng.randint(1, 400))
        options = {"dedicated": rng.random() < 0.5, "huge_pages_mb": rng.choice((0, 0, 2))}
        wanted = ask(rng.choice(list(names)), {"cpus": size.cpus, "memory_mb": size.memory_mb, **options})
        held = []
        if len(sizes) == 3:
            wanted = replace(wanted, instance_uuid=rng.choice(list(sizes)))
            held = charges.of_instance(db, wanted.instance_uuid)
        uuid = wanted.instance_uuid
        if not held:
            outcome = admit(db, wanted)
        elif held[0].node_id == wanted.node_id:
            outcome = fleet_setup.grow(db, wanted)
        else:
            outcome = fleet_setup.begin(db, replace(wanted, held=held[0].amounts))
            if isinstance(outcome, Admitted):
                assert claim_views.get(db, NAMESPACE, claim).used == sum(sizes.values(), (size - sizes[uuid]).floored())
                assert verify(db).differences == ()
                if rng.random() < 0.6:
                    fleet_setup.arrive(db, uuid, wanted, size=True)
                else:
                    fleet_setup.abort(db, uuid, "test")
                    size = sizes[uuid]
        if isinstance(outcome, Admitted):
            sizes[uuid] = size

        assert claim_views.get(db, NAMESPACE, claim).used == sum(sizes.values(), Amounts())
        assert verify(db).differences == ()
        for node_id, name in names.items():
            shifted = limit(db, node_id)
            publish(db, name)
            assert shifted == limit(db, node_id)


def test_core_that_leaves_the_set_stays_until_the_guest_chooses_anew(db):
    wanted = ask(node(db), {"dedicated": True})
    uuid = admitted(db, wanted)
    publish(db, cells=(replace(CELL_0, cores=((10, 26),)), CELL_1))

    fleet_setup.grow(db, ask(wanted.node_id, {"dedicated": True, "memory_mb": 1500}, instance_uuid=uuid))
    assert given(db, uuid).cores == ((9, 25),)

    choose_anew(db, wanted)
    assert given(db, uuid).cores == ((10, 26),)
    fleet_setup.assert_exact(db)


def test_new_cores_never_cost_a_guest_its_device(db):
    wanted = ask(node(db), {"dedicated": True, "custom_resources": {"nic": 1}})
    uuid = admitted(db, wanted)
    publish(db, cells=(replace(CELL_0, cores=()), CELL_1))

    assert choose_anew(db, wanted).failing_stage is Stage.RESOURCES
    assert given(db, uuid).groups == (NIC_0,)


def test_found_domain_holds_its_hardware_before_the_node_offers_it(db):
    wanted = ask(node(db, cells=()), {"cpus": 3, "dedicated": True, "custom_resources": {"nic": 1}}, enforce=False)
    found = Assignment(cell=0, cores=CELL_0.cores, groups=(NIC_0,))

    uuid = admitted(db, replace(wanted, resources=found.bind(wanted.resources)))
    publish(db)

    assert given(db, uuid) == found
    assert given(db, admitted(db, ask(wanted.node_id, {"dedicated": True}))).cell == 1
    fleet_setup.assert_exact(db)


def test_found_device_locks_memory_before_the_node_offers_it(db):
    wanted = ask(node(db, cells=()), {"custom_resources": {"nic": 1}}, enforce=False)

    admitted(db, replace(wanted, resources=Assignment(groups=(NIC_0,)).bind(wanted.resources)))
    publish(db)

    assert limit(db, wanted.node_id) == EMPTY_LIMIT - 2000
    fleet_setup.assert_exact(db)


@pytest.mark.parametrize("changed", [NIC_0._replace(name="net"), DeviceGroup("nic", NIC_0.devices + NIC_1.devices)])
def test_held_device_is_not_offered_again_after_the_device_file_changes(db, changed):
    node_id = node(db, cells=(CELL_0,))
    holder = admitted(db, ask(node_id, {"custom_resources": {"nic": 1}}))
    cells = (replace(CELL_0, groups=(changed,)),)
    second = ask(node_id, {"custom_resources": {changed.name: 1}})

    publish(db, cells=cells)
    assert admit(db, second).failing_stage is Stage.RESOURCES

    fleet_setup.delete(db, holder)
    publish(db, cells=cells)
    assert given(db, admitted(db, second)).groups == (changed,)


@pytest.mark.parametrize(("backend", "lost"), [("libvirt", 2000), ("qemu", 0)])
def test_gpu_guest_locks_memory_only_under_libvirt(db, backend, lost):
    node_id = node(db, backend=backend, gpus=[gpu_setup.card()])

    admitted(db, ask(node_id, {"gpus": 1}))

    assert limit(db, node_id) == EMPTY_LIMIT - lost


def test_reconciler_counts_an_older_gpu_guest_even_beyond_the_bound(db, lease):
    node_id = node(db, cells=(), gpus=[gpu_setup.card(), gpu_setup.card()])
    admitted(db, gpu_setup.ask(node_id, memory_mb=7200))

    reconcile(db, lease, cluster_config.load(db))

    assert limit(db, node_id) == EMPTY_LIMIT - 14_400
    assert admit(db, ask(node_id, {"gpus": 1, "memory_mb": 1})).failing_stage is Stage.RESOURCES
    assert verify(db).differences == ()
    cluster_config.store(db, "RAM_OVERCOMMIT_RATIO", "2", by=FLEET)
    assert limit(db, node_id) == (10_000 - 2000 - 7200) * 2 + 7200 - 1000


def test_devices_with_the_name_of_a_count_are_left_out_with_one_event(db):
    node(db, cells=())
    node_registry.update(db, "n1", {"custom_resources": {"nic": 1}}, by=FLEET)

    publish(db)
    publish(db)

    assert [supply.part for supply in node_registry.get(db, "n1").supplies if supply.name == "nic"] == [""]
    (event,) = [
        event for event in events.listing(db, "node", "n1", limit=50) if event.message == "hardware not offered"
    ]
    assert event.payload["reason"].startswith("nic names both")


def test_guest_with_a_device_is_never_put_to_sleep(db):
    node_id = node(db)
    dedicated = admitted(db, ask(node_id, {"dedicated": True}, sleepy=True))
    admitted(db, ask(node_id, {"custom_resources": {"nic": 1}}, sleepy=True))
    fleet_setup.execute(db, "UPDATE instances SET state = 'running'")

    assert [instance.uuid for instance in sleepy.awake(db, [node_id])] == [dedicated]


def test_supplies_are_read_again_only_after_a_change(db):
    node_id = node(db)
    reader = SupplyReader()
    first = reader.of_nodes(db, [node_id])[node_id]

    publish(db)
    assert reader.of_nodes(db, [node_id])[node_id] is first

    admitted(db, ask(node_id, {"huge_pages_mb": 2}))
    assert [supply.used for supply in reader.of_nodes(db, [node_id])[node_id] if supply.used] == [1000]


def test_reserve_of_a_cell_refuses_new_guests_and_takes_nothing_from_others(db):
    node_id = node(db)
    assert admit(db, ask(node_id, {"dedicated": True, "memory_mb": CELL_LIMIT + 1})).failing_stage is Stage.RESOURCES
    wanted = ask(node_id, {"dedicated": True, "memory_mb": CELL_LIMIT})
    uuid = admitted(db, wanted)

    cluster_config.store(db, "INSTANCE_OVERHEAD_MB", "100", by=FLEET)
    publish(db, cells=(replace(CELL_0, cores=((10, 26),)), CELL_1))

    assert isinstance(choose_anew(db, wanted), Admitted)
    assert given(db, uuid) == Assignment(cell=0, cores=((10, 26),))
    assert verify(db).differences == ()
    fleet_setup.delete(db, uuid)
    assert admit(db, ask(node_id, {"dedicated": True, "memory_mb": CELL_LIMIT - 99})).failing_stage is Stage.RESOURCES


@pytest.mark.parametrize(("other_cell_mb", "cell"), [(4500, 0), (5500, 1)])
def test_move_uses_the_reserve_of_a_cell_only_if_no_other_cell_fits(db, other_cell_mb, cell):
    source = node(db, cells=(replace(CELL_0, memory_mb=9000),))
    destination = node(db, "n2", cells=(CELL_0, replace(CELL_1, memory_mb=other_cell_mb)))
    too_small = node(db, "n3", cells=(replace(CELL_0, memory_mb=4499),))
    body = {"dedicated": True, "memory_mb": 4500}
    created = ask(source, body)
    uuid = admitted(db, created)
    move = ask(destination, {**body, "reason": "migrate"}, instance_uuid=uuid, held=created.amounts)

    assert fleet_setup.begin(db, replace(move, node_id=too_small)).failing_stage is Stage.RESOURCES
    assert isinstance(fleet_setup.begin(db, move), Admitted)

    assert Assignment.of(charges.on_node(db, uuid, destination).holdings).cell == cell
    fleet_setup.assert_exact(db)


def test_locked_memory_of_others_counts_only_under_a_claim(db):
    node_id = node(db)
    for _ in range(2):
        admitted(db, ask(node_id, {"dedicated": True}))
    assert resource_limits.most_locked_by_other_mb(db, "other") == 0

    claim_setup.granted(db, NAMESPACE, 4, 2000, 0)

    assert resource_limits.most_locked_by_other_mb(db, "other") == 2000
    assert resource_limits.most_locked_by_other_mb(db, NAMESPACE) == 0


def test_confined_vcpus_follow_a_resize_and_spread_a_batch(db):
    node_id = node(db, cells=tuple(replace(cell, shared_threads=2) for cell in (CELL_0, CELL_1)))
    body = {"huge_pages_mb": 2, "memory_mb": 100, "cpus": 1}
    uuid = admitted(db, ask(node_id, body))
    grown = ask(node_id, {**body, "cpus": 3}, instance_uuid=uuid)
    resize = Plan(charge=grown.resized(), guards=grown.guards)
    assert isinstance(fleet_setup.applied(db, resize), Admitted)
    assert isinstance(fleet_setup.applied(db, resize), AlreadyPlaced)
    batch = [ask(node_id, {**body, "cpus": 2}) for _ in range(3)]

    apply(db, [fleet_setup.plan_of(wanted) for wanted in batch])

    assert sorted(given(db, wanted.instance_uuid).cell for wanted in batch) == [0, 1, 1]
    fleet_setup.assert_exact(db)


def test_guest_that_becomes_dedicated_gets_cores_beside_its_card(db):
    node_id = node(db, gpus=[replace(gpu_setup.card(), details={"cell": "1"})])
    uuid = admitted(db, ask(node_id, {"gpus": 1}))
    wanted = ask(node_id, {"gpus": 1, "dedicated": True}, instance_uuid=uuid)

    fleet_setup.applied(db, Plan(charge=wanted.resized(), guards=wanted.guards))

    assert given(db, uuid).cell == 1
