"""features: keep the nodes whose host has all that the instance needs, such as the UEFI firmware.

Only nodes whose worker has reported run real guests. All other nodes are kept.
"""

from functools import partial
from typing import Final

from fleet.model.nodes.features import FEATURES, Feature
from fleet.model.nodes.node import Offer
from fleet.placement import retired_features
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

MISSING = DropReason("feature_missing", "the node lacks something that the instance needs, such as the UEFI firmware")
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
    if not frame.nodes.offers:
        return None
    needed = query.request.needed_features
    if any(offer.worker_lacks for offer in frame.nodes.offers):
        needed |= retired_features.needed_by(query.request)
    if not needed:
        return None
    offers = frame.nodes.coded("offer")
    if needed.isdisjoint(_REASON_OF):
        return [(MISSING, offers.where(lambda offer: bool(_missing(needed, offer))))]
    return [(reason, offers.where(partial(_has_reason, reason, needed))) for reason in STAGE.reasons]


def _missing(needed: set[str], offer: Offer) -> set[str]:
    of_host = needed.intersection(FEATURES).difference(offer.features)
    return of_host | needed.intersection(offer.worker_lacks)


def _has_reason(reason: DropReason, needed: set[str], offer: Offer) -> bool:
    """A node gets only its first reason."""
    missing = _missing(needed, offer)
    if Feature.SECURE_BOOT in missing:
        missing.discard(Feature.UEFI)  # the same package brings both
    reasons = {_REASON_OF.get(feature, MISSING) for feature in missing}
    return reason is next((first for first in STAGE.reasons if first in reasons), None)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    offer = frame.nodes.attributes[at].offer
    needed = query.request.needed_features | retired_features.needed_by(query.request)
    return {"missing": sorted(_missing(needed, offer)) if offer else []}


_NODE = {"worker": True, "features": ["uefi"]}
_BARE_NODE = {"worker": True}
_TPM = {"virtual_hardware": {"firmware": "uefi", "tpm": True}}
_SECURE = {"virtual_hardware": {"firmware": "secure"}}
_UEFI_IMAGE = {"image": "fedora", "image_needs": {"firmware": "uefi"}}

STAGE = Filter(
    order=10.5,
    reasons=(MISSING, NO_SECURE_BOOT, NO_TPM, NO_DEVICE),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("an instance without special needs", node=_BARE_NODE),
        Example("a node whose worker has not reported", request={"features": ["uefi"]}),
        Example("a UEFI image", request=_UEFI_IMAGE, node=_NODE),
        Example("a UEFI image without the firmware", MISSING, request=_UEFI_IMAGE, node=_BARE_NODE),
        Example("a TPM without swtpm", NO_TPM, request=_TPM, node=_NODE),
        Example("Secure Boot without its firmware", NO_SECURE_BOOT, request=_SECURE, node=_NODE),
        Example("a moving guest that still has SATA", NO_DEVICE, request={"features": ["sata"]}, node=_NODE),
        Example("a document that names a retired feature", request={"features": ["data_disks"]}, node=_NODE),
    ),
)
