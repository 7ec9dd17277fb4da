"""Cluster networks: what the admin changes, and what each caller sees of them."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import islice
from typing import Any

from fleet.ledger.db.database import Database
from fleet.ledger.networks import allocation, changes, members, records, second_names, unknown_guests
from fleet.ledger.networks.members import Member
from fleet.ledger.networks.records import StoredNetwork
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model.access.permissions import Permission
from fleet.model.errors import NoSuch
from fleet.model.expected_values import Values
from fleet.model.input_errors import invalid, shown
from fleet.model.lifecycle import InstanceState
from fleet.model.networks.cluster_network import ClusterNetwork, RangeRoom
from fleet.model.networks.network_access import lacks_filter
from fleet.model.nodes.node import Offer
from fleet.model.spelling import suggestion
from fleet.services.access.caller import Caller
from fleet.services.base.context import Context
from fleet.services.base.idempotency import RetryKey, once


@dataclass(frozen=True, slots=True, kw_only=True)
class NetworkView:
    network: ClusterNetwork
    namespaces: Sequence[str]  # those that the caller sees
    created_at_us: int
    room: RangeRoom | None
    warnings: Sequence[str]


def listing(ctx: Context, caller: Caller, limit: int, after: str = "") -> list[NetworkView]:
    later = [stored for stored in _visible(ctx.database, caller) if stored.network.name > after]
    later.sort(key=lambda stored: stored.network.name)
    return [_view(ctx, caller, stored) for stored in later[:limit]]


def get(ctx: Context, caller: Caller, name: str) -> NetworkView:
    return _view(ctx, caller, _find(ctx.database, caller, name))


def interfaces(
    db: Database, caller: Caller, name: str, limit: int, after: str, *, filtered: bool | None
) -> list[Member]:
    found = members.of(db, _find(db, caller, name).network, caller.scope, after)
    return list(islice((member for member in found if filtered in {None, member.interface.filtered}), limit))


def create(ctx: Context, caller: Caller, network: ClusterNetwork, retry_key: RetryKey | None = None) -> NetworkView:
    def make(keyed: Keyed | None) -> None:
        offers = ctx.views.peek().frame.nodes.offers
        if network.name != network.node_network and any(network.name in offer.networks for offer in offers):
            raise invalid("name", f"{network.name} is the name of another node network")
        _require_usable(network, offers)
        _require_namespaces(ctx.database, network.namespaces)
        changes.create(ctx.database, network, keyed, by=caller.by)

    once(ctx.database, retry_key, make, lambda _first: None)
    if ctx.database.is_dry_run:
        return _after_change(ctx, caller, StoredNetwork(network, created_at_us=0))
    return _after_change(ctx, caller, _find(ctx.database, caller, network.name))


def update(
    ctx: Context, caller: Caller, name: str, fields: Mapping[str, Any], *, expected: Values | None = None
) -> NetworkView:
    stored = _find(ctx.database, caller, name)
    old = stored.network
    new = old.changed(fields)
    if new.range != old.range:
        _require_usable(new, ctx.views.peek().frame.nodes.offers)
    _require_namespaces(ctx.database, set(new.namespaces).difference(old.namespaces))
    changes.update(ctx.database, name, fields, expected=expected, by=caller.by)
    changed = stored._replace(network=new) if ctx.database.is_dry_run else _find(ctx.database, caller, name)
    view = _after_change(ctx, caller, changed)
    if not (view.room and view.room.used and old.range):
        return view
    warnings = list(view.warnings)
    kept = []
    if (old.subnet, old.second_subnet) != (new.subnet, new.second_subnet):
        kept.append("subnet")
    if old.filter != new.filter:
        kept.append("filter")
    if kept:
        warnings.append(f"the change of {' and '.join(kept)} applies only to new interfaces")
    if old.gateways != new.gateways or old.dns != new.dns:
        warnings.append("a guest gets the new gateway or name servers at its next start")
    return replace(view, warnings=warnings)


def delete(ctx: Context, caller: Caller, name: str, *, expected: Values | None = None) -> None:
    changes.delete(ctx.database, name, expected=expected, by=caller.by)
    ctx.configuration.forget()


def _visible(db: Database, caller: Caller, name: str | None = None) -> list[StoredNetwork]:
    sees_all = caller.may(Permission.READ_CLUSTER)
    return [stored for stored in records.listing(db, name) if sees_all or stored.network.admits(caller.namespace)]


def _find(db: Database, caller: Caller, name: str) -> StoredNetwork:
    found = _visible(db, caller, name)
    if not found:
        raise NoSuch("network")
    return found[0]


def _require_namespaces(db: Database, names: Collection[str]) -> None:
    for name in sorted(names):
        if namespaces.get(db, name) is None:
            raise invalid("namespaces", f"there is no namespace {shown(name)}")


def _require_usable(network: ClusterNetwork, offers: Collection[Offer]) -> None:
    name = network.node_network
    having = [offer for offer in offers if name in offer.networks]
    if network.range and having and all(name in offer.user_networks for offer in having):
        raise invalid("range", f"{name} is a `user` network, where QEMU chooses the address")


def _view(ctx: Context, caller: Caller, stored: StoredNetwork) -> NetworkView:
    network = stored.network
    return NetworkView(
        network=network,
        namespaces=[name for name in network.namespaces if caller.sees(name)],
        created_at_us=stored.created_at_us,
        room=allocation.room(ctx.database, network) if network.range else None,
        warnings=_obstacles(ctx, network) if caller.may(Permission.SEE_NODES) else [],
    )


def _obstacles(ctx: Context, network: ClusterNetwork) -> list[str]:
    """Say why guests cannot join it, or get no address. A record may come before the rollout of its node network."""
    name = network.node_network
    offers = ctx.views.recent_frame().nodes.offers
    having = [offer for offer in offers if name in offer.networks]
    warnings = []
    if offers and not having:
        hint = suggestion(name, {other for offer in offers for other in offer.networks})
        warnings.append(f"no node has the network {name}{hint}")
    if network.is_guarded and any(offer.other_names(name) for offer in offers):
        warnings += [f"{found}; {second_names.REMEDY}" for found in second_names.of(ctx.database, name)]
    if any(lacks_filter(network, offer) for offer in having):
        warnings.append("nodes that lack the feature `filter` get no new guest on this network")
    elif network.filter and any(name in offer.unfilterable_networks for offer in having):
        warnings.append(
            "nodes that cannot filter on this network get no new guest of a tenant, unless its filter is off"
        )
    if network.subnet and not network.range:
        warnings.append("it has no range, so its guests get no address and no address filter")
    awaited = unknown_guests.nodes_on(ctx.database, network) if network.range else []
    if awaited:
        warnings.append(f"{unknown_guests.refusal(network).detail}; it waits for {', '.join(awaited)}")
    return warnings


def _after_change(ctx: Context, caller: Caller, stored: StoredNetwork) -> NetworkView:
    ctx.configuration.forget()
    view = _view(ctx, caller, stored)
    network = view.network
    present = [member for member in members.of(ctx.database, network) if member.state != InstanceState.PENDING]
    unfiltered = [member for member in present if not member.interface.filtered]
    foreign = [member for member in present if not network.admits(member.namespace)]
    warnings = list(view.warnings)
    if network.range and network.filter and unfiltered:
        warnings.append(
            f"existing interfaces stay unfiltered: {len(unfiltered)}; `fleet network show {network.name}` lists them"
        )
    if foreign:
        example = f"{foreign[0].namespace}/{foreign[0].name}"
        warnings.append(f"instances of other namespaces stay on the network: {len(foreign)}, such as {example}")
    return replace(view, warnings=warnings)
