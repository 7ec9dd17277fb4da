"""Start operations on a `Rig`, run their steps as workers would, and check how they ended."""

from __future__ import annotations

from dataclasses import replace
from itertools import count
from typing import Any

from fleet.agent.node.guests import GuestWatcher
from fleet.agent.power.sleep import IdleWatcher
from fleet.ledger.capacity import charges
from fleet.ledger.records import operations
from fleet.ledger.records.instance_queries import instance_names
from fleet.model.access.actor import FLEET
from fleet.model.capacity.resources import Amounts
from fleet.model.domains.domain import Domain, DomainState
from fleet.model.lifecycle import OperationKind
from fleet.model.operations.operation import WorkResult
from fleet.services.operations.creation.create import Created
from fleet.services.operations.creation.fork import fork, fork_request
from fleet.services.operations.moves.migration_requests import Migrating, migrate_instance
from fleet.services.operations.power.power import change_power
from tests.support.rigs.attempts import worker_of
from tests.support.rigs.rig import Rig, assert_made_once


def running(rig: Rig, node: str = "", **fields: Any) -> str:
    created = rig.create(**({"placement": {"node": node}} if node else {}), **fields)
    assert rig.carry_out(created.operation_id) is WorkResult.DONE
    return created.uuid


def begin(rig: Rig, uuid: str, node: str | None = None) -> str:
    accepted = migrate_instance(rig.context, rig.instance(uuid), node, by=FLEET)
    assert isinstance(accepted, Migrating), accepted
    return accepted.operation_id


def clean(rig: Rig, uuid: str) -> None:
    """Run the pending cleanup on the node without the guest."""
    [operation] = [
        found
        for found in operations.listing(rig.db, 10, instance=uuid)
        if found.kind is OperationKind.CLEAN and not found.finished_at
    ]
    assert rig.carry_out(operation.uuid) is WorkResult.DONE


def carry_on(rig: Rig, operation: str) -> WorkResult:
    """Do all steps, as the workers of both nodes would."""
    while (outcome := rig.carry_out(operation)) is WorkResult.REDIRECTED:
        pass
    return outcome


def assert_stays(rig: Rig, uuid: str, node: str | None) -> None:
    """The instance is on that node, whole, and nothing is left elsewhere."""
    clean(rig, uuid)
    assert rig.instance(uuid).node == node
    assert_made_once(rig, uuid)


def forked(rig: Rig, source: str) -> Created:
    """A further fork of the same source gets a name of its own."""
    request = fork_request(rig.instance(source))
    if instance_names.holder(rig.db, rig.instance(source).namespace, request.name):
        request = fork_request(rig.instance(source), f"fork-{rig.context.new_uuid()}")
    created = fork(rig.context, source, request, by=FLEET)
    assert isinstance(created, Created), created
    return created


def idle(rig: Rig, uuid: str) -> list[str]:
    """Let a minute pass for the idle watcher, and return the instance's open operations."""
    watcher = IdleWatcher(worker_of(rig.context, rig.drivers), lambda: rig.node_ids, count(0, 60).__next__)
    watcher.poll()
    watcher.poll()
    return [operation.uuid for operation in operations.unfinished(rig.db, uuid)]


def assert_sizes(rig, uuid, current, target=None):
    instance = rig.instance(uuid)
    assert instance.sizes == rig.driver(instance.node).sizes(uuid) == (current, target or current)
    [charge] = charges.of_instance(rig.db, uuid)
    assert instance.size == instance.sizes.charged
    assert replace(charge.amounts, instances=0) == Amounts(*instance.size)
    assert rig.differences() == []


def watch(rig: Rig, uuid: str) -> None:
    """One round of the guest watcher on the instance's node."""
    node = rig.instance(uuid).node
    GuestWatcher(rig.as_node(node), node, rig.driver(node)).poll()


def domain_of(rig: Rig, uuid: str) -> Domain:
    [home] = rig.homes(uuid)
    return next(domain for domain in rig.driver(home).domains() if domain.uuid == uuid)


def halt(rig: Rig, uuid: str, state: DomainState, **reason: Any) -> None:
    """Change the domain without an operation, and let the watcher see it."""
    [home] = rig.homes(uuid)
    rig.driver(home).put(replace(domain_of(rig, uuid), state=state, **reason))
    watch(rig, uuid)


def power(rig: Rig, uuid: str, kind: str, *, force: bool = False) -> str | None:
    return change_power(rig.context, uuid, None, OperationKind(kind), force=force, by=FLEET).operation_id
