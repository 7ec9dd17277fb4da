"""features: keep the nodes whose worker can do all that the instance needs, such as booting with UEFI.

Only nodes whose worker has reported run real guests. All other nodes are kept.
"""

from functools import partial
from typing import Final

from fleet.model.features import Feature
from fleet.model.node import Offer
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

MISSING = DropReason("feature_missing", "its worker is too old for the instance, or the node lacks the firmware")
NO_SECURE_BOOT = DropReason("no_secure_boot", "the node lacks the Secure Boot firmware, from the package ovmf")
NO_TPM = DropReason("no_tpm", "the node lacks swtpm, or its worker cannot reach the helper sf-tpm")
NO_DEVICE = DropReason("no_device", "its QEMU lacks the guest's disk bus or network card, or the devices for Windows")
_REASON_OF: Final[dict[str, DropReason]] = {
    Feature.SECURE_BOOT: NO_SECURE_BOOT,
    Feature.TPM: NO_TPM,
    Feature.SATA: NO_DEVICE,
    Feature.E1000E: NO_DEVICE,
    Feature.VMXNET3: NO_DEVICE,
    Feature.GUEST_OS: NO_DEVICE,
}


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    needed = query.request.needed_features
    if not needed or not frame.nodes.offers:
        return None
    offers = frame.nodes.coded("offer")
    if needed.isdisjoint(_REASON_OF):
        return [(MISSING, offers.where(lambda offer: not needed.issubset(offer.features)))]
    return [(reason, offers.where(partial(_has_reason, reason, needed))) for reason in STAGE.reasons]


def _has_reason(reason: DropReason, needed: set[str], offer: Offer) -> bool:
    """A node gets only its first reason: an old worker reports nothing about its host."""
    missing = needed.difference(offer.features)
    if Feature.SECURE_BOOT in missing:
        missing.discard(Feature.UEFI)  # the same package brings both
    reasons = {_REASON_OF.get(feature, MISSING) for feature in missing}
    return reason is next((first for first in STAGE.reasons if first in reasons), None)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    offer = frame.nodes.attributes[at].offer
    missing = query.request.needed_features.difference(offer.features) if offer else ()
    return {"missing": sorted(missing)}


_NODE = {"worker": True, "features": ["uefi"]}
_PLAIN_HOST = {"worker": True, "features": ["uefi", "drives"]}
_TPM = {"virtual_hardware": {"firmware": "uefi", "tpm": True}}
_SECURE = {"virtual_hardware": {"firmware": "secure"}}
_OLD_NODE = {"worker": True}
_UEFI_IMAGE = {"image": "fedora", "image_needs": {"firmware": "uefi"}}

STAGE = Filter(
    order=10.5,
    reasons=(MISSING, NO_SECURE_BOOT, NO_TPM, NO_DEVICE),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("an instance without special needs", node=_OLD_NODE),
        Example("a node whose worker has not reported", request={"features": ["snapshots"]}),
        Example("a UEFI image", request=_UEFI_IMAGE, node=_NODE),
        Example("a UEFI image on an older worker", MISSING, request=_UEFI_IMAGE, node=_OLD_NODE),
        Example("a moving guest whose disk has no base", MISSING, request={"features": ["snapshots"]}, node=_NODE),
        Example("a TPM on an older worker", MISSING, request=_TPM, node=_NODE),
        Example("a TPM without swtpm", NO_TPM, request=_TPM, node=_PLAIN_HOST),
        Example("Secure Boot without its firmware", NO_SECURE_BOOT, request=_SECURE, node=_PLAIN_HOST),
        Example("a moving guest that still has SATA", NO_DEVICE, request={"features": ["sata"]}, node=_PLAIN_HOST),
    ),
)
