"""Soak actors: tenants create, move, settle and delete; background tasks publish, cordon and reconcile."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from itertools import cycle
from typing import Any

from fleet.ledger.capacity.release import Released
from fleet.ledger.checks.reconcile import CORRECTED, reconcile
from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Sql
from fleet.ledger.nodes.samples import set_scheduling
from fleet.ledger.records.control_plane import leases
from fleet.model.access.actor import FLEET
from fleet.model.capacity.admission import AdmissionOutcome, Admitted
from fleet.model.capacity.resources import Amounts
from tests.support.ledger import fleet_setup
from tests.support.ledger.charge_requests import NodeAsk
from tests.support.races import race_runner
from tests.support.races.race_runner import Attempt, Pause, until_known

HELD_MAX = 12
BACKGROUND_SECONDS_MAX = 120
LEASE_SECONDS = 3600
TURNS_MIN = 5
CLAIMED = "claimed"
"""The namespace that holds a claim: tenants with an even seed belong to it."""

# One statement gives a consistent read: it compares charges with limits and bypasses the counters.
OVER = Sql("""
    SELECT c.node_id, c.limit_cpus, c.limit_memory_mb, SUM(ch.cpus) AS cpus, SUM(ch.memory_mb) AS memory_mb
    FROM scheduler_node_capacity c JOIN charges ch ON ch.node_id = c.node_id GROUP BY c.node_id
    HAVING SUM(ch.cpus) > c.limit_cpus OR SUM(ch.memory_mb) > c.limit_memory_mb OR SUM(ch.cpus) <> MAX(c.used_cpus)
""")


@dataclass(slots=True)
class Acknowledged:
    """One tenant's acknowledged results: live instances by node, deleted instances, and action counts."""

    seed: int
    held: dict[str, int] = field(default_factory=dict)
    drafts: set[str] = field(default_factory=set)
    deleted: set[str] = field(default_factory=set)
    done: int = 0

    @property
    def namespace(self) -> str:
        return fleet_setup.NAMESPACE if self.seed % 2 else CLAIMED


def tenant(
    db: Database,
    pause: Pause,
    attempt: Attempt,
    mine: Acknowledged,
    node_ids: Sequence[int],
    seconds: float,
) -> Acknowledged:
    """Create, move, settle and delete at random until time is up, continuing from earlier results."""
    draw = random.Random(f"{mine.seed} {mine.done}")
    # The first create of all tenants is on one node at once.
    _create(db, pause, attempt, draw, mine, node_ids[:1])
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        what = draw.choice(("create", "create", "create", "delete", "move", "settle", "migrate", "grow"))
        if what == "create" and len(mine.held) < HELD_MAX:
            _create(db, pause, attempt, draw, mine, draw.sample(list(node_ids), len(node_ids)))
        elif what == "delete" and mine.held:
            _delete(db, draw, mine)
        elif what == "move" and mine.drafts:
            _move(db, pause, draw, mine, node_ids)
        elif what == "settle" and mine.drafts:
            _settle(db, draw, mine)
        elif what == "migrate" and set(mine.held) - mine.drafts:
            _migrate(db, draw, mine, node_ids)
        elif what == "grow" and mine.held:
            _grow(db, pause, draw, mine)
        mine.done += 1
    return mine


def _create(
    db: Database, pause: Pause, attempt: Attempt, draw: random.Random, mine: Acknowledged, order: Sequence[int]
) -> None:
    cpus, memory_mb = draw.randint(1, 3), draw.choice((64, 128, 256))
    wanted = [fleet_setup.ask(node_id, cpus=cpus, memory_mb=memory_mb, namespace=mine.namespace) for node_id in order]
    for item in wanted:
        if isinstance(_decided(db, pause, attempt, item), Admitted):
            mine.held[item.instance_uuid] = item.node_id
            mine.drafts.add(item.instance_uuid)
            return


def _decided(db: Database, pause: Pause, attempt: Attempt, wanted: NodeAsk) -> AdmissionOutcome:
    return until_known(lambda: race_runner.until_decided(db, pause, attempt, wanted))


def _settle(db: Database, draw: random.Random, mine: Acknowledged) -> None:
    instance = draw.choice(sorted(mine.drafts))
    assert until_known(lambda: fleet_setup.settle(db, instance))
    mine.drafts.discard(instance)


def _delete(db: Database, draw: random.Random, mine: Acknowledged) -> None:
    _drop(db, mine, draw.choice(sorted(mine.held)))


def _drop(db: Database, mine: Acknowledged, instance: str) -> None:
    assert isinstance(until_known(lambda: fleet_setup.delete(db, instance)), Released)
    del mine.held[instance]
    mine.drafts.discard(instance)
    mine.deleted.add(instance)


def _move(db: Database, pause: Pause, draw: random.Random, mine: Acknowledged, node_ids: Sequence[int]) -> None:
    instance = draw.choice(sorted(mine.drafts))
    source = mine.held[instance]
    target = draw.choice([node_id for node_id in node_ids if node_id != source])
    wanted = _elsewhere(db, mine, instance, target, source=source)
    if isinstance(_decided(db, pause, race_runner.guarded, wanted), Admitted):
        mine.held[instance] = target


def _migrate(db: Database, draw: random.Random, mine: Acknowledged, node_ids: Sequence[int]) -> None:
    """Move a settled instance: both nodes are charged until the move settles or is aborted."""
    instance = draw.choice(sorted(set(mine.held) - mine.drafts))
    target = draw.choice([node_id for node_id in node_ids if node_id != mine.held[instance]])
    wanted = _elsewhere(db, mine, instance, target)
    if draw.random() < 0.5:
        size = Amounts(draw.randint(1, 3), draw.choice((64, 128, 256)), 0, 1)
        wanted = replace(wanted, held=wanted.amounts, amounts=size)
    begun = wanted
    if not isinstance(until_known(lambda: fleet_setup.begin(db, begun)), Admitted):
        return
    if draw.random() < 0.3:
        assert until_known(lambda: fleet_setup.abort(db, instance, "given up"))
        return
    if draw.random() < 0.2:
        # Deleted mid-move: both nodes and the growth are released together.
        _drop(db, mine, instance)
        return
    assert until_known(lambda: fleet_setup.arrive(db, instance, begun))
    mine.held[instance] = target


def _grow(db: Database, pause: Pause, draw: random.Random, mine: Acknowledged) -> None:
    """Resize in place; an acknowledged size must persist."""
    instance = draw.choice(sorted(mine.held))
    cpus, memory_mb = draw.randint(1, 3), draw.choice((64, 128, 256))
    wanted = fleet_setup.ask(
        mine.held[instance], cpus=cpus, memory_mb=memory_mb, instance_uuid=instance, namespace=mine.namespace
    )
    if isinstance(_decided(db, pause, race_runner.grown, wanted), Admitted):
        held = _size(db, instance)
        assert (held["cpus"], held["memory_mb"]) == (cpus, memory_mb)


def _elsewhere(db: Database, mine: Acknowledged, instance: str, target: int, **how: Any) -> NodeAsk:
    held = _size(db, instance)
    return fleet_setup.ask(
        target,
        cpus=held["cpus"],
        memory_mb=held["memory_mb"],
        instance_uuid=instance,
        namespace=mine.namespace,
        **how,
    )


def _size(db: Database, instance: str) -> dict[str, Any]:
    statement = "SELECT cpus, memory_mb FROM charges WHERE instance_uuid = :uuid"
    return until_known(lambda: fleet_setup.rows(db, statement, uuid=instance))[0]


@dataclass(slots=True)
class BackgroundLoad:
    """Activity and findings of the background tasks while the tenants ran.

    `busy` is true once enough passes and checks have interleaved with tenant actions to cause contention.
    """

    passes: int = 0
    looks: int = 0
    corrections: list[str] = field(default_factory=list)
    over: list[str] = field(default_factory=list)
    errors: list[str] = field(default_factory=list)

    @property
    def busy(self) -> bool:
        return min(self.passes, self.looks) > TURNS_MIN


def corrected(db: Database) -> list[str]:
    """Return the corrections of all passes, including passes whose report was lost."""
    return [str(event) for event in fleet_setup.events_of(db, CORRECTED)]


@contextmanager
def keeping(url: str, names: Sequence[str], sample: dict[str, Any]) -> Iterator[BackgroundLoad]:
    """Publish, cordon, reconcile and watch, each in its own thread, until the block ends."""
    background, stop = BackgroundLoad(), threading.Event()
    publishing, cordoned = cycle(names), cycle((*names, ""))

    def publish(db: Database) -> None:
        fleet_setup.publish(db, next(publishing), **sample)

    def cordon(db: Database) -> None:
        name = next(cordoned)
        if name:
            set_scheduling(db, name, "cordoned", by=FLEET)
            stop.wait(0.05)
            set_scheduling(db, name, "enabled", by=FLEET)

    def watch(db: Database) -> None:
        with db.read() as conn:
            background.over += [str(row) for row in OVER.run(conn)]
        background.looks += 1

    actors: list[Callable[[Database], None]] = [publish, cordon, watch, _reconciler(background)]
    threads = [threading.Thread(target=_repeat, args=(url, actor, background, stop)) for actor in actors]
    for thread in threads:
        thread.start()
    try:
        yield background
    finally:
        stop.set()
        for thread in threads:
            thread.join(BACKGROUND_SECONDS_MAX)
        background.errors += ["one of the house hangs"] if any(thread.is_alive() for thread in threads) else []


def _reconciler(background: BackgroundLoad) -> Callable[[Database], None]:
    lease: list[leases.LeaderLease] = []

    def once(db: Database) -> None:
        if not lease:
            taken = leases.acquire(db, "reconciler", "soak", LEASE_SECONDS)
            assert taken is not None
            lease.append(taken)
        report = reconcile(db, lease[0], fleet_setup.PLAIN)
        background.passes += 1
        background.corrections += [str(item) for item in report.corrections]

    return once


def _repeat(url: str, actor: Callable[[Database], None], background: BackgroundLoad, stop: threading.Event) -> None:
    db = Database(url, pool_size=2)
    try:
        while not stop.wait(0.005):
            until_known(lambda: actor(db))
    except Exception as error:  # noqa: BLE001  # the test checks for any error
        background.errors.append(f"{getattr(actor, '__name__', actor)}: {type(error).__name__}: {error}")
    finally:
        db.close()
