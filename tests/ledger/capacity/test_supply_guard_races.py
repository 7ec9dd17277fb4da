"""Single creates and batches race for the last of a count, a unit, a shared count and a quota."""

import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import pytest

from fleet.ledger.apply import apply
from fleet.ledger.capacity import charges, claim_resource_guard, holdings
from fleet.ledger.claims import claim_grants
from fleet.ledger.db.database import Database
from fleet.model.access.actor import FLEET
from fleet.model.capacity import supply
from fleet.model.capacity.admission import Admitted
from fleet.model.capacity.supply import Need, Supply
from tests.support.ledger import fleet_setup, supply_setup
from tests.support.scale.sizes import sized

# The nodes of each racer's creates. The single ones take turns to meet on a node, and to meet in a shared count.
LINE_UPS = (((0,), (0,), (0, 1)), ((0,), (1,), (0, 1)))
RACERS = 3
SUPPLIES = (
    Supply("licence", 1),
    Supply("core", 1, part="c0", whole=True),
    Supply("pool", 1, shared="nfs"),
    Supply("seat", 99),
)
MOST_IN_FLEET = {"licence": 2, "core": 2, "pool": 1, "seat": 1}  # `seat` has a quota


def oversold(db: Database, trials: int) -> Counter[str]:
    """Count the trials in which the charges hold too much, by resource."""
    node_ids = [fleet_setup.node(db, cpus=100) for _ in range(2)]
    for node_id in node_ids:
        supply_setup.declare(db, node_id, *SUPPLIES)
    claim_grants.change(db, fleet_setup.claim(db, limit=(100, 100, 100)), {}, resources={"seat": 1}, by=FLEET)
    start = threading.Barrier(RACERS)
    failures = Counter[str]()
    admitted = Counter[str]()

    def race(positions: tuple[int, ...], name: str) -> list[str]:
        nodes = [node_ids[position] for position in positions]
        asks = [fleet_setup.ask(node_id, resources=(Need(name, 1),), claim_hard=True, wait=True) for node_id in nodes]
        start.wait(60)
        outcomes = apply(db, [fleet_setup.plan_of(one) for one in asks])
        return [one.instance_uuid for one, outcome in zip(asks, outcomes, strict=True) if isinstance(outcome, Admitted)]

    with ThreadPoolExecutor(RACERS) as pool:
        for trial in range(trials):
            name = SUPPLIES[trial % len(SUPPLIES)].name
            line_up = LINE_UPS[trial // len(SUPPLIES) % len(LINE_UPS)]
            winners = [uuid for found in pool.map(race, line_up, [name] * RACERS) for uuid in found]
            per_node = Counter(charge.node_id for charge in charges.with_holdings(db))
            assert per_node.total() == len(winners)
            if per_node.total() > MOST_IN_FLEET[name] or max(per_node.values(), default=0) > 1:
                failures[name] += 1
            admitted[name] += len(winners)
            for uuid in winners:
                fleet_setup.delete(db, uuid)
    assert min(admitted.values()) >= trials // len(SUPPLIES) // 2, "the racers rarely got anything"
    return failures


@pytest.mark.system
@pytest.mark.timeout(400)
def test_nothing_is_oversold(maria: Database) -> None:
    assert oversold(maria, sized(200, soak=1000)) == {}
    fleet_setup.assert_exact(maria)


def test_without_the_guard_everything_is_oversold(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supply, "available", lambda one, _held: one.total)
    monkeypatch.setattr(holdings, "TAKE", holdings.TAKE_ANYWAY)
    monkeypatch.setattr(claim_resource_guard, "check", lambda *_args: {})

    assert oversold(maria, 20).keys() == MOST_IN_FLEET.keys()


def test_the_update_alone_holds_if_the_choice_is_wrong(maria: Database, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(supply, "available", lambda one, _held: one.total)

    assert oversold(maria, 20) == {}
    fleet_setup.assert_exact(maria)
