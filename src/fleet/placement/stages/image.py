"""image: keep the nodes that can boot the image with the guest's machine type and CPU model.

Only nodes whose worker has reported run real guests. All other nodes are kept.
"""

from fleet.model.base.arch import ARM64, effective_arch
from fleet.model.domains import machine_types
from fleet.model.domains.shared_cpu import COMMON, HOST_MODEL
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

UNREGISTERED = DropReason("image_unregistered", "the node needs a registered image")
ARCH = DropReason("image_arch", "the image is for another processor architecture")
MIN_DISK = DropReason("image_min_disk", "the requested disk is smaller than the image")
MACHINE = DropReason("machine_type", "its hypervisor lacks the guest's machine type")
CPU_MODEL = DropReason("cpu_model", "its hypervisor lacks the cluster's `CPU_MODEL`")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    request = query.request
    needs = query.request.image_needs
    offers = frame.nodes.coded("offer")
    if not offers.values:
        return None
    real = offers.has_value()
    found = []
    # A moving instance brings its disk along, and fleet does not boot external instances.
    if needs is None and request.image and request.reason == "create" and not request.external:
        found.append((UNREGISTERED, real))
    if needs is not None and needs.arch:
        found.append((ARCH, real & ~frame.nodes.running(needs.arch)))
    if needs is not None and request.disk_gb < needs.min_disk_gb:
        found.append((MIN_DISK, real))
    if machine := request.machine:
        found.append((MACHINE, offers.where(lambda offer: bool(offer.machines) and machine not in offer.machines)))
    setting = frame.config.machine_type
    if setting != machine_types.COMMON and request.reason == "create" and not request.external:
        found.append((MACHINE, offers.where(lambda offer: machine_types.lacks_named(setting, offer.machines))))
    model = required_cpu_model(frame)
    if model is not None:
        lacking = offers.where(lambda offer: bool(offer.cpu_models) and model not in offer.cpu_models)
        found.append((CPU_MODEL, lacking & ~frame.nodes.running(ARM64)))  # arm64 guests get the host's CPU
    return found or None


def required_cpu_model(frame: FleetColumns) -> str | None:
    """None: the guest's processor follows from what the nodes have."""
    return None if frame.config.cpu_model in {COMMON, HOST_MODEL} else frame.config.cpu_model


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    values: Figures = {"image": query.request.image, "arch": effective_arch(frame.nodes.attributes[at].arch)}
    if needs := query.request.image_needs:
        values |= {"image_arch": needs.arch, "image_min_disk_gb": needs.min_disk_gb, "disk_gb": query.request.disk_gb}
    if query.request.machine:
        values["machine"] = query.request.machine
    elif frame.config.machine_type != machine_types.COMMON:
        values["machine"] = frame.config.machine_type
    return values | {"cpu_model": frame.config.cpu_model}


_NODE = {"worker": True, "networks": ["lan"], "machines": ["pc-q35-7.2"], "cpu_models": ["EPYC"]}
_IMAGE = {"image": "debian", "image_needs": {"arch": "amd64", "min_disk_gb": 2, "size_mb": 400}}

STAGE = Filter(
    order=9,
    reasons=(UNREGISTERED, ARCH, MIN_DISK, MACHINE, CPU_MODEL),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("any image on a node without a worker", request={"image": "anything"}),
        Example("a registered image", request={**_IMAGE, "disk_gb": 2}, node=_NODE),
        Example("an unregistered image", UNREGISTERED, request={"image": "anything"}, node=_NODE),
        Example("any image for an external instance", request={"image": "anything", "external": True}, node=_NODE),
        Example("no image, so an empty disk", node=_NODE),
        Example("an amd64 image on arm64", ARCH, request={**_IMAGE, "arch": "arm64"}, node={**_NODE, "arch": "arm64"}),
        Example("a disk smaller than the image", MIN_DISK, request={**_IMAGE, "disk_gb": 1}, node=_NODE),
        Example("a moving guest with a newer machine type", MACHINE, request={"machine": "pc-q35-9.1"}, node=_NODE),
        Example("a hypervisor that reports no machine types", request={"machine": "x"}, node={"worker": True}),
        Example("a `MACHINE_TYPE` that the node lacks", MACHINE, node=_NODE, config={"MACHINE_TYPE": "pc-q35-9.1"}),
        Example("a `MACHINE_TYPE` of another architecture", node=_NODE, config={"MACHINE_TYPE": "virt-9.1"}),
        Example("the processor that all nodes share", node=_NODE, config={"CPU_MODEL": COMMON}),
        Example("`host-model`", node=_NODE, config={"CPU_MODEL": "host-model"}),
        Example("a CPU model that the node lacks", CPU_MODEL, node=_NODE, config={"CPU_MODEL": "Skylake-Server"}),
        Example("an x86 CPU model on arm64", node={**_NODE, "arch": "arm64"}, config={"CPU_MODEL": "Skylake-Server"}),
    ),
)
