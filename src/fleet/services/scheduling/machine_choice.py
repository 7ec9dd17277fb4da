"""The machine type of a new domain, and of a stopped guest that moves (ADR 52)."""

from fleet.ledger.records.instances import InstanceView
from fleet.model.domains import machine_types
from fleet.model.guest_devices import GuestOs
from fleet.model.nodes.node import Offer
from fleet.services.base.context import Context


def for_new_domain(ctx: Context, present: str, node_id: int) -> str:
    """A `present` type stays if the node has it. Empty: the node chooses."""
    offered = offer_of(ctx, node_id).machines
    if not offered or present in offered:
        return present
    return _choose(ctx, set(offered)) or ""


def is_fixed(instance: InstanceView) -> bool:
    """On another type, Windows takes its network cards for new ones, and loses their settings."""
    return instance.virtual_hardware.os is GuestOs.WINDOWS


def may_change(ctx: Context, instance: InstanceView) -> bool:
    """Whether a migration can give the guest another type. Memory fits only the type that it was made on."""
    if not instance.is_off or is_fixed(instance):
        return False
    return bool(offer_of(ctx, instance.node_id).machines)  # the new type is one that the source has too


def for_migration(ctx: Context, instance: InstanceView, destination: int) -> str | None:
    """None: the type stays. A paused QEMU carries the guest, so the source must have the new type too."""
    present = instance.guest.get("machine")
    if not present or not may_change(ctx, instance):
        return None
    offered = offer_of(ctx, destination).machines
    if present in offered:
        return None
    return _choose(ctx, set(offered).intersection(offer_of(ctx, instance.node_id).machines))


def warnings_of(ctx: Context, instance: InstanceView, destination: int) -> tuple[str, ...]:
    machine = for_migration(ctx, instance, destination)
    if machine is None:
        return ()
    return (f"the destination lacks the machine type {instance.guest['machine']}, so the guest gets {machine}",)


def _choose(ctx: Context, usable: set[str]) -> str | None:
    offers = [offer.machines for offer in ctx.views.last_frame().nodes.offers]
    return machine_types.choose(ctx.configuration().machine_type, usable, offers)


def offer_of(ctx: Context, node_id: int | None) -> Offer:
    nodes = ctx.views.recent_frame().nodes
    if node_id not in nodes.by_id or nodes.attributes[nodes.by_id[node_id]].awaits_worker():  # it has just joined
        nodes = ctx.views.peek().frame.nodes
    offer = nodes.attributes[nodes.by_id[node_id]].offer if node_id in nodes.by_id else None
    return offer or Offer()
