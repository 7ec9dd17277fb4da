"""The processor of a new domain, and of a stopped guest that moves (ADR 84)."""

from collections.abc import Mapping
from typing import Any, NamedTuple

from fleet.ledger.records.instances import InstanceView
from fleet.model.domains import shared_cpu
from fleet.model.domains.cpu_features import FLEXIBLE_FACT, KVM, seen_by_guest
from fleet.model.domains.shared_cpu import COMMON, HOST_MODEL, MODEL_FACT, MODES, SPECTRE_CONTROLS, SharedCpu
from fleet.model.nodes.node import Offer
from fleet.services.base.context import Context
from fleet.services.scheduling.machine_choice import offer_of


class CpuChoice(NamedTuple):
    """The fields of `DomainSpec` for the processor."""

    model: str
    shared: SharedCpu | None = None
    controls: tuple[str, ...] = ()


def for_new_guest(ctx: Context, node_id: int) -> CpuChoice:
    setting = ctx.configuration().cpu_model
    if setting in MODES:
        return CpuChoice(setting)
    offer = offer_of(ctx, node_id)
    if not offer.cpu_features:  # libvirt names features only on x86
        return CpuChoice(setting)
    shared = _shared_with(ctx, offer, has_kvm=KVM in offer.cpu_features)
    if setting == COMMON:
        return CpuChoice(COMMON, shared)
    controls = SPECTRE_CONTROLS.intersection(shared.features if shared else ())
    return CpuChoice(setting, controls=tuple(sorted(controls)))


def for_recovered_guest(ctx: Context, instance: InstanceView, node_id: int) -> CpuChoice:
    """Under `common`, the guest keeps its processor if the node has all of that."""
    facts = instance.guest
    if ctx.configuration().cpu_model != COMMON or not facts.get("machine"):
        return for_new_guest(ctx, node_id)
    if MODEL_FACT not in facts:
        return CpuChoice(HOST_MODEL)
    offer = offer_of(ctx, node_id)
    keeps_accelerator = (KVM in seen_by_guest(facts)) == (KVM in offer.cpu_features)  # a new domain uses KVM if it can
    if keeps_accelerator and shared_cpu.fits(facts, offer_of(ctx, instance.node_id), offer):
        return as_present(ctx, facts)
    return for_new_guest(ctx, node_id)


def as_present(ctx: Context, facts: Mapping[str, Any]) -> CpuChoice:
    if MODEL_FACT in facts:
        return CpuChoice(COMMON, shared_cpu.of_guest(facts))
    setting = ctx.configuration().cpu_model
    return CpuChoice(HOST_MODEL if setting == COMMON else setting)


def for_migration(ctx: Context, instance: InstanceView, destination: int) -> SharedCpu | None:
    """None: the processor stays. The destination's libvirt may not even know the present one's names."""
    facts = instance.guest
    if not instance.is_off or not facts.get(FLEXIBLE_FACT):
        return None
    offer = offer_of(ctx, destination)
    if not offer.cpu_features or shared_cpu.fits(facts, offer_of(ctx, instance.node_id), offer):
        return None
    return _shared_with(ctx, offer, has_kvm=KVM in seen_by_guest(facts))


def _shared_with(ctx: Context, offer: Offer, *, has_kvm: bool) -> SharedCpu | None:
    """Cordoned and missing nodes count, because they can return."""
    offers = frozenset({offer, *ctx.views.last_frame().nodes.offers})
    return shared_cpu.among(offers, has_kvm=has_kvm)
