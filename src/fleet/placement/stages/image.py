"""image: keep the nodes that can boot the request's image, on the machine type and processor that its guest gets.

Why: a guest of another architecture never starts, a disk smaller than the image cannot hold it, and an instance that
moves keeps its machine type. Only nodes whose worker has reported make real guests: all others are kept.
"""

from __future__ import annotations

from fleet.model.arch import effective_arch
from fleet.model.request import Reason as Asked
from fleet.placement.ask import PlacementQuery
from fleet.placement.frame import FleetColumns
from fleet.placement.stage import Drops, Example, Figures, Filter, Reason

UNREGISTERED = Reason("image_unregistered", "the node makes instances of registered images only")
ARCH = Reason("image_arch", "the image is for another processor architecture")
MIN_DISK = Reason("image_min_disk", "the requested disk is smaller than the image")
MACHINE = Reason("machine_type", "its hypervisor lacks the machine type that the guest was made with")
CPU_MODEL = Reason("cpu_model", "its hypervisor cannot give guests the cluster's `CPU_MODEL`")

HOST_MODEL = "host-model"
"""The `CPU_MODEL` that every hypervisor has: its own."""


def drops(ask: PlacementQuery, frame: FleetColumns) -> Drops | None:
    """Drop nodes with a worker that could not start the guest."""
    request, needs, roster = ask.request, ask.request.image_needs, frame.roster
    if not roster.offers:
        return None
    real = roster.offering(lambda _: True)
    found = []
    if needs is None and request.image and request.reason is Asked.CREATE and not request.external:
        # An instance that is placed again brings its disk along; the machine of an external one is made elsewhere.
        found.append((UNREGISTERED, real))
    if needs is not None and needs.arch:
        found.append((ARCH, real & ~roster.running(needs.arch)))
    if needs is not None and request.disk_gb < needs.min_disk_gb:
        found.append((MIN_DISK, real))
    if request.machine:
        found.append((MACHINE, roster.offering(lambda offer: _lacks(offer.machines, request.machine))))
    model = frame.config.cpu_model
    if model != HOST_MODEL:
        found.append((CPU_MODEL, roster.offering(lambda offer: _lacks(offer.cpu_models, model))))
    return found or None


def _lacks(offered: tuple[str, ...], wanted: str) -> bool:
    """Return whether `wanted` is not offered; a hypervisor that says nothing of the kind may have it."""
    return bool(offered) and wanted not in offered


def figures(ask: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    """Return what the image needs beside what there is."""
    needs = ask.request.image_needs
    told: Figures = {"image": ask.request.image, "arch": effective_arch(frame.roster.traits[at].arch)}
    if needs is not None:
        told |= {"image_arch": needs.arch, "image_min_disk_gb": needs.min_disk_gb, "disk_gb": ask.request.disk_gb}
    if ask.request.machine:
        told["machine"] = ask.request.machine
    return told | {"cpu_model": frame.config.cpu_model}


_NODE = {"worker": True, "networks": ["lan"], "machines": ["pc-q35-7.2"], "cpu_models": ["EPYC"]}
_IMAGE = {"image": "debian", "image_needs": {"arch": "amd64", "min_disk_gb": 2, "size_mb": 400}}

STAGE = Filter(
    order=9,
    reasons=(UNREGISTERED, ARCH, MIN_DISK, MACHINE, CPU_MODEL),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("a node without a reported worker takes any image", request={"image": "anything"}),
        Example("a node with one takes registered images", request={**_IMAGE, "disk_gb": 2}, node=_NODE),
        Example("and no others", UNREGISTERED, request={"image": "anything"}, node=_NODE),
        Example("an external instance may name any image", request={"image": "anything", "external": True}, node=_NODE),
        Example("without an image the guest gets an empty disk", node=_NODE),
        Example(
            "an amd64 image does not boot on arm64",
            ARCH,
            request={**_IMAGE, "arch": "arm64"},
            node={**_NODE, "arch": "arm64"},
        ),
        Example("the disk must hold the image", MIN_DISK, request={**_IMAGE, "disk_gb": 1}, node=_NODE),
        Example("a guest keeps its machine type", MACHINE, request={"machine": "pc-q35-9.1"}, node=_NODE),
        Example(
            "a hypervisor that tells no machine types may have it", request={"machine": "x"}, node={"worker": True}
        ),
        Example("every hypervisor gives its own processor's model", node=_NODE, config={"CPU_MODEL": "host-model"}),
        Example("a named model must be known there", CPU_MODEL, node=_NODE, config={"CPU_MODEL": "Skylake-Server"}),
    ),
)
