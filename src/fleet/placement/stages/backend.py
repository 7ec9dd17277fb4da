"""backend: a request for GPUs needs `qemu`, `libvirt` or `simulated`. This catches stale or edited node records.

libvirt cannot give a MIG slice to a guest, so its nodes offer slices only to external instances.
"""

import numpy as np

from fleet.model.hardware.gpu_report import BACKENDS_WITH_GPUS
from fleet.placement.columns import Mask
from fleet.placement.fleet_columns import FleetColumns
from fleet.placement.query import PlacementQuery
from fleet.placement.stage import DropReason, Drops, Example, Figures, Filter

NO_GPU_BACKEND = DropReason("backend_without_gpus", "the node's hypervisor cannot pass GPUs through")
NO_SLICES = DropReason("slices_only_external", "libvirt nodes offer MIG slices only to external instances")


def serving(frame: FleetColumns) -> Mask:
    return frame.nodes.coded("backend").where(lambda backend: backend in BACKENDS_WITH_GPUS)


def refusing_slices(query: PlacementQuery, frame: FleetColumns) -> Mask:
    if query.gpus.profile and not query.request.external:
        return frame.gpus.passing_through()
    return np.zeros(len(frame), dtype=np.bool_)


def drops(query: PlacementQuery, frame: FleetColumns) -> Drops | None:
    if not query.request.gpus:
        return None
    return (NO_GPU_BACKEND, ~serving(frame)), (NO_SLICES, refusing_slices(query, frame))


def figures(query: PlacementQuery, frame: FleetColumns, at: int) -> Figures:
    return {"backend": frame.nodes.attributes[at].backend, "backends_with_gpus": list(BACKENDS_WITH_GPUS)}


_SLICE = {"gpus": 1, "gpu_profile": "1g.10gb"}
_LIBVIRT = {"backend": "libvirt", "mig_profiles": {"1g.10gb": 1}, "gpus_passed_through": True}

STAGE = Filter(
    order=8,
    reasons=(NO_GPU_BACKEND, NO_SLICES),
    drops=drops,
    figures=figures,
    spares_resize_home=True,
    examples=(
        Example("no GPUs requested", node={"backend": "firecracker"}),
        Example("a GPU on firecracker", NO_GPU_BACKEND, request={"gpus": 1}, node={"backend": "firecracker"}),
        Example("a GPU on a node without a backend", NO_GPU_BACKEND, request={"gpus": 1}, node={"backend": ""}),
        Example("a GPU on qemu", request={"gpus": 1}, node={"backend": "qemu", "gpu_count": 1}),
        Example("a GPU on libvirt", request={"gpus": 1}, node={"backend": "libvirt", "gpu_count": 1}),
        Example("a slice on libvirt", NO_SLICES, request=_SLICE, node=_LIBVIRT),
        Example("a slice on libvirt, for an external instance", request={**_SLICE, "external": True}, node=_LIBVIRT),
    ),
)
