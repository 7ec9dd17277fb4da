"""backend: a request for GPUs needs `qemu`, `libvirt` or `simulated`. This catches stale or edited node records."""

from fleet.model.gpu_report import BACKENDS_WITH_GPUS
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Example, Figures, Filter

NO_GPU_BACKEND = DropReason("backend_without_gpus", "the node's hypervisor cannot pass GPUs through")


def serving(frame: FleetColumns) -> Mask:
    return frame.nodes.coded("backend").where(lambda backend: backend in BACKENDS_WITH_GPUS)


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    return {"backend": frame.nodes.attributes[at].backend, "backends_with_gpus": list(BACKENDS_WITH_GPUS)}


STAGE = Filter(
    order=8,
    reasons=(NO_GPU_BACKEND,),
    drops=lambda query, frame: [(NO_GPU_BACKEND, ~serving(frame))] if query.request.gpus else None,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("no GPUs requested", node={"backend": "firecracker"}),
        Example("a GPU on firecracker", NO_GPU_BACKEND, request={"gpus": 1}, node={"backend": "firecracker"}),
        Example("a GPU on a node without a backend", NO_GPU_BACKEND, request={"gpus": 1}, node={"backend": ""}),
        Example("a GPU on qemu", request={"gpus": 1}, node={"backend": "qemu", "gpu_count": 1}),
        Example("a GPU on libvirt", request={"gpus": 1}, node={"backend": "libvirt", "gpu_count": 1}),
    ),
)
