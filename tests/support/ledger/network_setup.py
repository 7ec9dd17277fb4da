"""Cluster networks on a real ledger, with nodes whose workers have reported."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from fleet.ledger.networks import changes
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import instances, operations
from fleet.model.access.actor import FLEET
from fleet.model.domains.domain import MigrationEndpoint
from fleet.model.domains.guest_info import GuestInfo
from fleet.model.networks.cluster_network import ClusterNetwork
from fleet.model.networks.interfaces import held_addresses
from fleet.model.nodes.abilities import Abilities
from fleet.model.nodes.features import Feature
from fleet.services.base.calls import NodeScope
from fleet.services.base.context import Context
from fleet.services.operations.creation.new_instance import Created
from fleet.services.operations.node import guests
from tests.support.ledger import fleet_setup
from tests.support.services.placement_setup import node

PROD = {"networks": ["prod"]}
THREE = {"subnet": "192.0.2.0/24", "gateway": "192.0.2.1", "range": "192.0.2.10-192.0.2.12"}


def host(ctx: Context, name: str, *networks: str, **more: Any) -> None:
    node(ctx.database, ctx, name)
    offer(ctx, name, *networks, **more)


def offer(ctx: Context, name: str, *networks: str, **more: Any) -> None:
    landing = MigrationEndpoint(uri=name, networks={network: ("bridge", network) for network in networks})
    abilities = Abilities(version="1", networks=networks, landing=landing, **{"features": tuple(Feature), **more})
    node_registry.report_worker(ctx.database, name, asdict(abilities))
    ctx.views.view(fresh_since=ctx.elapsed())


def define(ctx: Context, on: str = "lan", name: str = "prod", **fields: Any) -> ClusterNetwork:
    network = ClusterNetwork(name=name, node_network=on, **fields)
    changes.create(ctx.database, network, by=FLEET)
    ctx.configuration.forget()
    return network


def stored(ctx: Context, made: Created) -> instances.InstanceView:
    instance = instances.get(ctx.database, made.uuid)
    assert instance is not None
    return instance


def address_of(ctx: Context, made: Created) -> str:
    ((_, address),) = held_addresses(stored(ctx, made).request)
    return address


def report(ctx: Context, made: Created, **facts: Any) -> None:
    node_id = stored(ctx, made).node_id
    assert node_id is not None
    NodeScope(ctx.database, ctx).call(guests.report_facts, node_id, made.uuid, GuestInfo(**facts))


def set_state(ctx: Context, made: Created, state: str) -> None:
    """End its create, if that is still open."""
    fleet_setup.execute(
        ctx.database,
        "UPDATE operations SET state = 'done', finished_at = created_at WHERE uuid = :uuid",
        uuid=made.operation_id,
    )
    fleet_setup.execute(
        ctx.database, "UPDATE instances SET state = :state WHERE uuid = :uuid", state=state, uuid=made.uuid
    )


def confirm(ctx: Context, made: Created) -> None:
    """Its worker has given the domain the present interfaces."""
    NodeScope(ctx.database, ctx).call(guests.confirm_networks, made.uuid, stored(ctx, made).revision)


def end_create(ctx: Context, made: Created) -> None:
    leased = operations.lease(ctx.database, made.operation_id, "worker", 60)
    assert leased is not None
    fleet_setup.ended(ctx.database, leased)


def remove(ctx: Context, made: Created) -> None:
    end_create(ctx, made)
    fleet_setup.delete(ctx.database, made.uuid)


def whole_life(ctx: Context) -> None:
    define(ctx, on="spare")
    changes.update(ctx.database, "prod", THREE, by=FLEET)
    host(ctx, "twice-named", "spare", "alias", same_bridge=("alias,spare",))
    offer(ctx, "twice-named")
    changes.delete(ctx.database, "prod", by=FLEET)
