"""Admission against a brute-force model, on small fleets with counts, units, cells and shared counts."""

import itertools
import random
from collections import Counter
from collections.abc import Iterator, Sequence

import pytest

from fleet.ledger.capacity import charges
from fleet.ledger.checks.reconcile import reconcile
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.model.capacity.admission import Admitted, Refused, Stage
from fleet.model.capacity.supply import Holding, Need, Supply
from fleet.placement import stocks
from fleet.placement.formats import record
from tests.support.ledger import fleet_setup, supply_setup
from tests.support.scale.sizes import sized
from tests.support.services import placement_setup

NAMES = ("core", "pages", "licence", "pool")
STEPS = 30


def random_supplies(rng: random.Random) -> list[Supply]:
    cells = (0, 1, 3, None)
    cores = [Supply("core", rng.randint(1, 2), part=f"c{n}", whole=True, cell=rng.choice(cells)) for n in range(4)]
    pages = [Supply("pages", rng.randint(0, 3), part=f"p{cell}", cell=cell) for cell in cells]
    counts = [
        Supply("licence", rng.randint(0, 4)),
        Supply("pool", rng.randint(2, 6), shared=rng.choice(("", "a", "a", "b"))),
    ]
    return [supply for supply in (*cores, *pages, *counts) if rng.random() < 0.85]


def random_needs(rng: random.Random) -> tuple[Need, ...]:
    names = rng.sample(NAMES, rng.randint(1, 3))
    return tuple(Need(name, rng.randint(1, 3), local=name in NAMES[:2] and rng.random() < 0.7) for name in names)


class Model:
    """Knows only the declarations and what each charge holds, and tries every way to meet a request."""

    def __init__(self, declared: dict[int, list[Supply]]) -> None:
        self.declared = declared
        self.held: dict[str, dict[int, Sequence[Holding]]] = {}  # by instance and node

    def use(self, node_id: int, supply: Supply, instance: str) -> int:
        by_node = self.held.get(instance, {})
        if supply.shared:
            return max(
                (one.amount for own in by_node.values() for one in own if one.shared == supply.shared), default=0
            )
        return sum(one.amount for one in by_node.get(node_id, ()) if (one.name, one.part) == (supply.name, supply.part))

    def most(self, node_id: int, supply: Supply, instance: str) -> int:
        """The most that the instance can hold of a supply. It may keep what it has."""
        own = self.use(node_id, supply, instance)
        others = sum(self.use(node_id, supply, other) for other in self.held if other != instance)
        return 0 if supply.whole and others else max(own, supply.total - others)

    def choices(self, node_id: int, need: Need, instance: str) -> Iterator[dict[Supply, int]]:
        supplies = [supply for supply in self.declared[node_id] if supply.name == need.name]
        limits = [self.most(node_id, supply, instance) for supply in supplies]
        options = [
            (0, most) if supply.whole else range(most + 1) for supply, most in zip(supplies, limits, strict=True)
        ]
        for amounts in itertools.product(*options):
            if sum(amounts) >= need.amount:
                yield {supply: amount for supply, amount in zip(supplies, amounts, strict=True) if amount}

    def fits(self, node_id: int, needs: Sequence[Need], instance: str) -> bool:
        cell_sets = [
            {
                frozenset(supply.cell for supply in choice if need.local)
                for choice in self.choices(node_id, need, instance)
            }
            for need in needs
        ]
        return any(len(frozenset().union(*cells) - {None}) <= 1 for cells in itertools.product(*cell_sets))

    def check(self, node_id: int, needs: Sequence[Need], instance: str, holdings: Sequence[Holding]) -> None:
        supplies = {(supply.name, supply.part): supply for supply in self.declared[node_id]}
        cells = set()
        assert {holding.name for holding in holdings} == {need.name for need in needs}
        for need in needs:
            chosen = {supplies[one.name, one.part]: one.amount for one in holdings if one.name == need.name}
            assert chosen in self.choices(node_id, need, instance)
            largest_unit = max((amount for supply, amount in chosen.items() if supply.whole), default=1)
            assert sum(chosen.values()) < need.amount + largest_unit
            cells |= {supply.cell for supply in chosen if need.local}
        assert len(cells - {None}) <= 1


@pytest.mark.matrix
@pytest.mark.parametrize("seed", range(sized(4, soak=200)))
def test_admits_exactly_what_fits(db: Database, seed: int) -> None:
    rng = random.Random(seed)
    ctx = placement_setup.context(db)
    model = Model({fleet_setup.node(db, cpus=1000): random_supplies(rng) for _ in range(3)})
    for node_id, own in model.declared.items():
        supply_setup.declare(db, node_id, *own)
    asked: dict[str, tuple[Need, ...]] = {}
    outcomes = Counter[bool]()

    for _ in range(STEPS):
        step = rng.choice(("create", "create", "resize", "move", "delete")) if model.held else "create"
        uuid = "" if step == "create" else rng.choice(list(model.held))
        node_id = rng.choice(list(model.declared))
        needs = asked[uuid] if step == "move" else random_needs(rng)
        if step == "delete":
            fleet_setup.delete(db, uuid)
            del model.held[uuid]
            continue
        if step == "create":
            wanted = fleet_setup.ask(node_id, resources=needs)
            uuid = wanted.instance_uuid
            view = ctx.views.view(fresh_since=ctx.elapsed(), needs=needs)
            for frame in (view.cluster.frame, record.decode(record.encode_base(view.cluster)).frame):
                expected = [model.fits(other, needs, uuid) for other in frame.nodes.node_ids]
                assert stocks.fitting(frame, needs).tolist() == expected
            outcome = fleet_setup.admit(db, wanted)
        elif len(model.held[uuid]) == 2:
            end = rng.choice((fleet_setup.arrive, lambda db, uuid, _ask: fleet_setup.abort(db, uuid, "test")))
            assert end(db, uuid, fleet_setup.ask(list(model.held[uuid])[1]))
            model.held[uuid] = {one.node_id: one.holdings for one in charges.of_instance(db, uuid)}
            continue
        elif step == "resize":
            (node_id,) = model.held[uuid]
            (before,) = charges.of_instance(db, uuid)
            cpus = before.amounts.cpus + 1
            outcome = fleet_setup.grow(db, fleet_setup.ask(node_id, instance_uuid=uuid, cpus=cpus, resources=needs))
        elif node_id in model.held[uuid]:
            continue
        else:
            (before,) = charges.of_instance(db, uuid)
            wanted = fleet_setup.ask(node_id, instance_uuid=uuid, cpus=before.amounts.cpus, resources=needs)
            outcome = fleet_setup.begin(db, wanted)

        fits = model.fits(node_id, needs, uuid)
        outcomes[fits] += 1
        assert isinstance(outcome, Admitted if fits else Refused), (step, needs, outcome)
        if fits:
            held = {charge.node_id: charge.holdings for charge in charges.of_instance(db, uuid)}
            model.check(node_id, needs, uuid, held[node_id])
            model.held[uuid] = held
            asked[uuid] = needs
        assert verify(db).differences == ()

    assert outcomes[True] > 0
    assert outcomes[False] > 0
    for uuid in model.held:
        fleet_setup.delete(db, uuid)
    assert fleet_setup.rows(db, "SELECT * FROM node_resources WHERE used <> 0") == []


def test_refusal_has_the_figures_and_takes_nothing(db: Database) -> None:
    node_id = fleet_setup.node(db, "n1", cpus=10)
    supply_setup.declare(db, node_id, Supply("licence", 4), Supply("gbit", 1))

    outcome = fleet_setup.admit(db, fleet_setup.ask(node_id, resources=(Need("licence", 1), Need("gbit", 3))))

    assert outcome.failing_stage is Stage.RESOURCES
    assert [(figure.dimension, figure.shortfall) for figure in outcome.figures] == [("licence", 0), ("gbit", 2)]
    assert (supply_setup.used(db), fleet_setup.used(db, node_id)) == ({}, (0, 0, 0, 0))


def test_a_fact_is_recorded_above_the_count_and_without_one(db: Database) -> None:
    node_id = fleet_setup.node(db, "n1", cpus=10)
    supply_setup.declare(db, node_id, Supply("licence", 1))

    needs = (Need("licence", 3), Need("gbit", 2))
    uuid = fleet_setup.admitted(db, fleet_setup.ask(node_id, resources=needs, enforce=False))

    assert [(over.dimension, over.used, over.limit) for over in verify(db).over_limit] == [
        ("gbit", 2, 0),
        ("licence", 3, 1),
    ]
    fleet_setup.delete(db, uuid)
    fleet_setup.assert_exact(db)


def test_reconciler_frees_what_no_charge_holds(db: Database, lease) -> None:
    node_id = fleet_setup.node(db, "n1", cpus=10)
    supply_setup.declare(db, node_id, Supply("licence", 4), Supply("pool", 9, shared="nfs"))
    needs = (Need("licence", 1), Need("pool", 2))
    gone, _ = (fleet_setup.admitted(db, fleet_setup.ask(node_id, resources=needs)) for _ in range(2))
    fleet_setup.execute(db, "UPDATE charges SET holdings = NULL WHERE instance_uuid = :uuid", uuid=gone)
    fleet_setup.delete(db, gone)
    wrong = [(found.row, found.figure, found.stored, found.recomputed) for found in verify(db).differences]
    assert wrong == [("shared nfs", "used nfs", 4, 2), (f"node {node_id}", "used licence", 2, 1)]

    report = reconcile(db, lease, fleet_setup.PLAIN)

    assert sorted(correction.difference for correction in report.corrections) == [-2, -1]
    fleet_setup.assert_exact(db)
