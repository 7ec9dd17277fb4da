"""What all steps share: their registration, and the look-up of the names in their words."""

from collections.abc import Callable
from dataclasses import dataclass

from fleet.ledger.records import instances, operations
from fleet.ledger.records.snapshots import disk_snapshots
from fleet.services.access.authentication import Caller
from fleet.services.scheduling.place import Refusal
from tests.overlap.choices import Choices
from tests.overlap.daemons import Node
from tests.overlap.world import World

ADMIN = Caller(namespace="system", key="admin")


class Impossible(Exception):
    """The step does not apply to the world as it is."""


@dataclass(frozen=True)
class Step:
    run: Callable[..., str | None]  # it may return a line that says more plainly what it did
    weight: float
    words: tuple[Choices, ...]
    is_optional: bool  # False: runs would stall without it, or it makes sense only after an optional one


REGISTERED: dict[str, Step] = {}


def step(weight: float, *words: Choices, is_optional: bool = True):
    def register(run):
        REGISTERED[run.__name__] = Step(run=run, weight=weight, words=words, is_optional=is_optional)
        return run

    return register


def require(condition: object) -> None:
    if not condition:
        raise Impossible


def instance_named(world: World, name: str):
    require(name in world.uuids)
    instance = instances.get(world.db, world.uuids[name])
    require(instance)  # a restored ledger may lack it
    return instance


def node_named(world: World, name: str) -> Node:
    require(name in world.nodes)
    return world.nodes[name]


def operation_named(world: World, name: str, *states: str):
    found = [operation for operation in world.operations(*states) if operation["name"] == name]
    require(found)
    return operations.get(world.db, found[0]["uuid"])


def snapshot_named(world: World, name: str):
    """`a.2` is the second snapshot of instance a, and `a` its latest one."""
    taken = world.invariants.contents.snapshots
    named = [uuid for uuid, snapshot in taken.items() if name in {snapshot.name, snapshot.name.partition(".")[0]}]
    found = named and disk_snapshots.get(world.db, named[-1])
    require(found)
    return found


def placed(result):
    require(not isinstance(result, Refusal))
    return result
