"""The leading reconciler stores what the other processes need to know of `FENCE_FILE` and of the fleet's size."""

from collections.abc import Mapping
from typing import Final

from fleet.ledger.nodes import power_devices, recovery_obstacles
from fleet.ledger.records.control_plane import cluster_config, leases
from fleet.ledger.records.control_plane.leases import LeaderLease
from fleet.model.config.recovery_defaults import RecoveryBasis
from fleet.model.fencing.fence_devices import FenceDevice
from fleet.model.fencing.recovery_pace import FAST_NODES_MAX
from fleet.services.base.context import Context

RENEW_SECONDS: Final = 5.0


def store(ctx: Context, lease: LeaderLease, devices: Mapping[str, FenceDevice]) -> None:
    """Write only what has changed. Raises LeaseLost."""
    db = ctx.database
    readable = {node for node, device in devices.items() if device.levels}
    if readable != power_devices.nodes(db):
        leases.under_lease(db, lease, power_devices.store, readable)
    is_large = recovery_obstacles.has_more_nodes_than(db, FAST_NODES_MAX)
    basis = RecoveryBasis(has_fence_device=bool(devices), is_small=not is_large)
    if basis != cluster_config.stored_basis(db):
        leases.under_lease(db, lease, cluster_config.store_basis, basis)
        ctx.configuration.forget()
