"""stored(0.5.0): its cluster views also say what each worker's release could do, and its decisions depend on that.

Only a view that such a release has stored has an `Offer.worker_lacks`, so nothing here affects a new decision.
"""

from collections.abc import Collection
from typing import Final

from fleet.model.disks import DEFAULT_POOL
from fleet.model.lifecycle import RestartPolicy
from fleet.model.request import PlacementRequest
from fleet.model.shutdown import SHUTDOWN_SECONDS_DEFAULT

INTERFACES: Final = "interfaces"
USER_MAC: Final = "user_mac"
_READ_BY_STAGES: Final = (
    "addresses",
    "custom_resources",
    "data_disks",
    "disk_limits",
    "dns_search",
    "drives",
    "gateway_routes",
    "hardware",
    "identity",
    "increments",
    INTERFACES,
    "new_machine_id",
    "portable_seed",
    "restart",
    "root_pool",
    "serial",
    "shutdown_timeout",
    USER_MAC,
)


def lacking_in(features: Collection[str]) -> tuple[str, ...]:
    """Return the `worker_lacks` of a stored offer that has these features."""
    return tuple(name for name in _READ_BY_STAGES if name not in features)


def needed_by(request: PlacementRequest) -> set[str]:
    if request.external:
        return set()
    reasons_to_need = {
        "addresses": request.fixed_addresses,
        "custom_resources": request.custom_resources,
        "data_disks": request.data_disks,
        "disk_limits": request.disk_iops or request.disk_rate_mb,
        "dns_search": any(fixed.search for fixed in request.fixed_addresses.values()),
        "drives": request.cdroms or request.has_chosen_virtual_hardware or request.variables_reset,
        "hardware": request.dedicated or request.huge_pages_mb or request.device_names,
        "identity": request.identity is not None,
        INTERFACES: request.interfaces,
        "restart": request.restart is RestartPolicy.ON_FAILURE,
        "root_pool": request.pool != DEFAULT_POOL,
        "serial": request.virtual_hardware.serial,
        "shutdown_timeout": request.shutdown_seconds != SHUTDOWN_SECONDS_DEFAULT,
    }
    return {name for name in _READ_BY_STAGES if reasons_to_need.get(name) or name in request.features}
