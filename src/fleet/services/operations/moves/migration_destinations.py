"""Whether a guest can migrate at all, and which nodes can receive it. Placement chooses among those."""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import abilities, node_figures, node_registry
from fleet.ledger.records.instances import InstanceView
from fleet.model.disks import Disk, pools_with_files
from fleet.model.domains import cpu_features
from fleet.model.errors import Conflict, NeedsStop, NoSuch
from fleet.model.lifecycle import InstanceState, OperationKind
from fleet.model.nodes.node import NodeAbilities
from fleet.placement.moves.receivers import Way, can_receive
from fleet.services.base.context import Context
from fleet.services.operations.acceptance import require_accepted
from fleet.services.operations.moves import hardware_moves
from fleet.services.operations.obstacles import Situation, When

ONLY_ADMIN_NAMES_NODE: Final = "only the admin chooses the node that an instance moves to"


def require_movable(db: Database, instance: InstanceView, node: str | None = None) -> None:
    """Raise Conflict if the instance itself rules out a migration, even when its present work has ended."""
    if instance.state is InstanceState.DELETED:
        raise NoSuch("instance")
    require_accepted(OperationKind.MIGRATE, Situation(db, instance), When.SOON)
    if instance.is_on_pin and node is None:
        remedy = "the admin moves it and its pin with migrate --to or drain --ignore-pins"
        raise Conflict(f"the instance is pinned to node {instance.pin}; {remedy}")


def offline_pool_problem(db: Database, source: str | None, disks: Sequence[Disk]) -> str | None:
    """A copy would wait for the pool, and could not be cancelled: only its source knows whether the guest has left."""
    offline = node_figures.offline_pools(db, [source])[source] if source else set()
    for pool in pools_with_files(disks):
        if pool in offline:
            return f"pool {pool} is offline on node {source}; the instance can move when it is online again"
    return None


def allowed_destinations(
    ctx: Context,
    instance: InstanceView,
    node: str | None,
    among: Sequence[str] | None,
    *,
    replaces_devices: bool = False,
) -> Sequence[str] | None:
    """Return the nodes `among` the given ones that can receive the guest. None is any node."""
    require_movable(ctx.database, instance, node)
    hardware_moves.require_replaceable(ctx.database, instance, replaces_devices=replaces_devices)
    pin = instance.broken_pin if node is None else None
    if pin and node_registry.get(ctx.database, pin) is None:
        raise Conflict(f"the instance is pinned to node {pin}, which was removed; change or remove the pin")
    able = _destinations(ctx, instance, node or pin, among)
    if problem := offline_pool_problem(ctx.database, instance.node, instance.disks):
        raise Conflict(problem)
    if pin:
        able = [pin] if able is None or pin in able else []
    if among is None:
        return able
    if able is None:
        return among
    return sorted(set(among) & set(able))


def resize_destinations(
    ctx: Context, instance: InstanceView, resources: Collection[str], nodes: Collection[NodeAbilities]
) -> Sequence[str] | None:
    """Return the instance's own node and the nodes that it can move to; None: all.

    The stage `node_pin` keeps an instance on its pin, so that a remedy can find out whether unpinning helps.
    """
    try:
        require_accepted(OperationKind.MIGRATE, Situation(ctx.database, instance))
        reachable = allowed_destinations(ctx, instance.without_pin() if instance.is_on_pin else instance, None, None)
    except Conflict:
        reachable = []
    adding_devices = hardware_moves.nodes_adding_devices(ctx.database, instance, resources)
    able = {node.name for node in nodes if node.node_id not in adding_devices}
    if reachable is not None:
        able &= set(reachable)
    return None if len(able) == len(nodes) else sorted(able | {instance.node or ""})


def _destinations(
    ctx: Context, instance: InstanceView, named: str | None, among: Sequence[str] | None
) -> Sequence[str] | None:
    """A planned move reads only its two nodes. If they do not suit, the whole fleet decides whether it can move."""
    if named is None and among is not None and len(among) == 1:
        with suppress(Conflict):
            return _receivers(ctx, instance, None, abilities.listing(ctx.database, [instance.node or "", *among]))
    return _receivers(ctx, instance, named, abilities.listing(ctx.database))


def _receivers(
    ctx: Context, instance: InstanceView, named: str | None, nodes: Sequence[NodeAbilities]
) -> Sequence[str] | None:
    """Return the nodes that can receive the guest, or None if all can. Raises Conflict if it cannot move."""
    found = {node.name: node for node in nodes}
    source = found.get(instance.node or "")
    if source is None:
        return None  # `move_request` reports the instance's state
    if source.endpoint is None:
        raise Conflict(_cannot_migrate(ctx, source))
    if target := found.get(named or ""):
        if target.endpoint is None:
            raise Conflict(_cannot_migrate(ctx, target))
        if not can_receive(source, target, Way.MIGRATE):
            raise Conflict(f"a guest cannot move between a real node and a simulated one: {source.name}, {named}")
    fit = [node.name for node in found.values() if can_receive(source, node, Way.MIGRATE)]
    if named is None and fit == [source.name]:
        remedy = "another simulated node" if source.is_simulated else "a second real node whose worker can migrate"
        raise Conflict(f"there is no node that guests of {source.name} can move to; add {remedy}")
    adding_devices = hardware_moves.nodes_adding_devices(ctx.database, instance, instance.custom_resources)
    if target and target.node_id in adding_devices:
        raise NeedsStop(f"node {named} would give the instance devices for its custom resources")
    fit = [name for name in fit if found[name].node_id not in adding_devices]
    _require_cpu(ctx, instance, named, [name for name in fit if name != source.name])
    return None if len(fit) == len(found) else fit


def _require_cpu(ctx: Context, instance: InstanceView, named: str | None, others: Sequence[str]) -> None:
    """Name the features if no destination has the guest's CPU. Otherwise the stage `cpu_features` chooses."""
    needed = cpu_features.of_guest(instance.guest)
    if not needed:
        return
    nodes = ctx.views.peek().frame.nodes
    offers = {
        nodes.attributes[nodes.index[name]].offer for name in others if name in nodes.index and named in {None, name}
    }
    shortfalls = [cpu_features.missing_features(needed, offer.cpu_features if offer else ()) for offer in offers]
    if shortfalls and all(shortfalls):
        missing = min(sorted(shortfalls), key=len)
        node = "even the most similar node" if named is None else f"node {named}"
        raise Conflict(f"cannot migrate: {node} {cpu_features.lacking(missing)}", missing_cpu_features=missing)


def reported_abilities(db: Database, node: NodeAbilities) -> Mapping[str, Any]:
    """Return the `Abilities` that the node's worker has reported, if any."""
    found = node_registry.get(db, node.name)
    return {} if found is None or found.worker is None else found.worker


def _cannot_migrate(ctx: Context, node: NodeAbilities) -> str:
    reported = reported_abilities(ctx.database, node).get("no_migration")
    why = reported or "no TLS certificate is known, because its worker has not reported one"
    return f"guests cannot migrate from or to node {node.name}: {why}"
