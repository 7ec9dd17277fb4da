"""arch: keep the nodes with the architecture of the request, or else of its image. A node's default is `amd64`."""

from fleet.model.base.arch import effective_arch
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

OTHER_ARCH = DropReason("other_arch", "the node has another processor architecture")


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    wanted = query.request.needed_arch
    return [(OTHER_ARCH, ~frame.nodes.running(wanted))] if wanted else None


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    return {"arch": effective_arch(frame.nodes.attributes[at].arch), "required_arch": query.request.needed_arch}


STAGE = Filter(
    order=7,
    reasons=(OTHER_ARCH,),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("no architecture requested", node={"arch": "arm64"}),
        Example("amd64 on a node that declares none", request={"arch": "amd64"}),
        Example("arm64 on a node that declares none", OTHER_ARCH, request={"arch": "arm64"}),
        Example("aarch64 on arm64", request={"arch": "aarch64"}, node={"arch": "arm64"}),
        Example("x86_64 on arm64", OTHER_ARCH, request={"arch": "x86_64"}, node={"arch": "arm64"}),
        Example("a registered arm64 image on amd64", OTHER_ARCH, request={"image_needs": {"arch": "arm64"}}),
        Example("an unregistered image with arm64 in its name", OTHER_ARCH, request={"image": "debian-12-arm64.qcow2"}),
    ),
)
