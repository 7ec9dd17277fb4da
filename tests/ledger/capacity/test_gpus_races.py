"""Races for the last GPU: exactly one request gets it, and a naive admission allocates it twice."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import pytest
from sqlalchemy import Connection

from fleet.ledger.capacity import gpus
from fleet.ledger.checks.verify import verify
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.model.capacity.admission import AdmissionOutcome, Admitted, Refused, Stage
from fleet.model.hardware.gpu_inventory import choose
from tests.support.ledger import fleet_setup, gpu_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.ledger.gpu_setup import ask, card, slice_of
from tests.support.races import race_runner
from tests.support.races.race_runner import Pause, Processes, Threads
from tests.support.scale.sizes import sized

ASKING = 5
ROUNDS = sized(4, soak=12)
PARENT = card("GPU-parent", mig_mode=True)

CHARGE = Sql("""
    INSERT INTO charges (instance_uuid, role, node_id, namespace, cpus, memory_mb, disk_gb, instances, placed_at, gpus)
    VALUES (:instance_uuid, 'primary', :node_id, :namespace, :cpus, :memory_mb, :disk_gb, :instances, {now}, :gpus)
""")
BIND = Sql("UPDATE node_gpus SET bound_to = :instance_uuid WHERE uuid = :uuid")


def naive(db: Database, wanted: NodeAsk, pause: Pause) -> AdmissionOutcome:
    """Read the free devices, pause, then write the choice: the device is marked as taken last."""
    with db.read() as conn:
        inventory = gpus.of_node(conn, wanted.node_id).inventory()
    uuids = choose(inventory, wanted.gpus)
    if uuids is None:
        return Refused(wanted.node_id, Stage.GPU)
    pause()

    def write(conn: Connection) -> AdmissionOutcome:
        binds = {"instance_uuid": wanted.instance_uuid, "node_id": wanted.node_id}
        CHARGE.run(conn, {**wanted.amounts.as_dict(), **binds}, namespace=wanted.namespace, gpus=wanted.gpus.count)
        for uuid in uuids:
            BIND.run(conn, binds, uuid=uuid)
        fleet_setup.new_instance(conn, wanted)
        return Admitted(wanted.node_id, gpu_uuids=uuids)

    return db.unit(write)


@pytest.fixture
def threads(db_url: str) -> Iterator[race_runner.Crew]:
    with Threads(db_url, ASKING) as racers:
        yield racers


@pytest.fixture(scope="module")
def processes(mariadb_ledger: str) -> Iterator[race_runner.Crew]:
    """Started once: processes take seconds to start."""
    with Processes(mariadb_ledger, ASKING) as racers:
        yield racers


Shapes = Mapping[str, tuple[Mapping[str, Any], Mapping[str, Any]]]
UNITS: Shapes = {
    "card": ({"gpus": [card("GPU-1")]}, {"kind": "a100"}),
    "slice": ({"gpus": [PARENT], "mig_instances": [slice_of(PARENT, "MIG-1")]}, {"profile": "1g.10gb"}),
}
COUNTS: Shapes = {"cards": ({"gpu_count": 1}, {}), "slices": ({"mig_profiles": {"1g.10gb": 1}}, {"profile": "1g.10gb"})}


def race_for_one_unit(db: Database, crew: race_runner.Crew, unit: str) -> None:
    inventory, asked = UNITS[unit]
    node_id = gpu_setup.node(db, **inventory)
    for _ in range(ROUNDS):
        wanted = [ask(node_id, **asked) for _ in range(ASKING)]
        answers = crew.run(race_runner.until_decided, [(race_runner.guarded, one) for one in wanted])
        won = [(one, answer) for one, answer in zip(wanted, answers, strict=True) if isinstance(answer, Admitted)]
        refused = [answer for answer in answers if isinstance(answer, Refused)]

        assert (len(won), len(refused)) == (1, ASKING - 1), answers
        assert {answer.failing_stage for answer in refused} == {Stage.GPU}
        (winner, admitted) = won[0]
        assert gpu_setup.bound(db) == dict.fromkeys(admitted.gpu_uuids, winner.instance_uuid)
        assert len(admitted.gpu_uuids) == 1
        fleet_setup.assert_exact(db)
        fleet_setup.delete(db, winner.instance_uuid)
        assert gpu_setup.bound(db) == {}


@pytest.mark.parametrize("unit", UNITS)
def test_one_of_five_racing_requests_gets_last_gpu_uuid(db: Database, threads: race_runner.Crew, unit: str) -> None:
    race_for_one_unit(db, threads, unit)


@pytest.mark.slow
@pytest.mark.parametrize("unit", UNITS)
def test_one_of_five_racing_processes_gets_last_gpu(maria: Database, processes: race_runner.Crew, unit: str) -> None:
    race_for_one_unit(maria, processes, unit)


@pytest.mark.parametrize("unit", COUNTS)
def test_one_of_five_racing_requests_gets_last_counted_gpu(db: Database, threads: race_runner.Crew, unit: str) -> None:
    declared, asked = COUNTS[unit]
    node_id = gpu_setup.node(db, **declared)
    for _ in range(ROUNDS):
        wanted = [ask(node_id, **asked) for _ in range(ASKING)]
        answers = threads.run(race_runner.until_decided, [(race_runner.guarded, one) for one in wanted])
        won = [one for one, answer in zip(wanted, answers, strict=True) if isinstance(answer, Admitted)]
        assert len(won) == 1, answers
        assert gpu_setup.pool(db, node_id, asked.get("profile", "")) == (1, 1)
        fleet_setup.assert_exact(db)
        fleet_setup.delete(db, won[0].instance_uuid)


@pytest.mark.parametrize("unit", UNITS)
def test_race_for_last_gpu_catches_naive_admission(maria: Database, mariadb_ledger_url: str, unit: str) -> None:
    inventory, asked = UNITS[unit]
    node_id = gpu_setup.node(maria, **inventory)
    with Threads(mariadb_ledger_url, ASKING) as racers:
        answers = racers.run(race_runner.once, [(naive, ask(node_id, **asked)) for _ in range(ASKING)])

    assert sum(isinstance(answer, Admitted) for answer in answers) == ASKING
    assert sum(item.figure.startswith("gpus bound to") for item in verify(maria).differences) == ASKING - 1


def test_card_reported_by_two_nodes_concurrently_gets_one_owner(maria: Database, mariadb_ledger_url: str) -> None:
    with Threads(mariadb_ledger_url, 2) as racers:
        for round_ in range(ROUNDS):
            names = [f"twin-{round_}-{side}" for side in "ab"]
            nodes = [gpu_setup.node(maria, name) for name in names]
            cards = [f"GPU-{round_}-{at}" for at in range(4)]
            orders = [(name, cards if name.endswith("a") else cards[::-1]) for name in names]
            answers = racers.run(report, orders)

            assert answers == [None, None]
            owners = [uuid for node_id in nodes for uuid in gpu_setup.states(maria, node_id)]
            assert sorted(owners) == cards


def report(db: Database, _pause: Pause, name: str, uuids: list[str]) -> None:
    fleet_setup.publish(db, name, cpus=1000, gpus=[card(uuid) for uuid in uuids])
