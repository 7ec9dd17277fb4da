"""The warnings for a valid create that boots nothing: it has no image, or its node is simulated."""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.model.nodes.trial_node import NO_REAL_GUEST, is_simulated_in_trial
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.fleet_columns import NodeAttributes

EVENT: Final = "instance has nothing to boot"
WARNING: Final = "it has no image, so its guest has nothing to boot; create it with --image (see `fleet image list`)"


def warnings(request: PlacementRequest, node: NodeAttributes) -> tuple[str, ...]:
    if is_simulated_in_trial(node.backend, node.labels):
        is_new_guest = request.reason in {Reason.CREATE, Reason.FORK} and not request.external
        return (NO_REAL_GUEST,) if is_new_guest else ()
    return (WARNING,) if lacks_image(request, node) else ()


def lacks_image(request: PlacementRequest, node: NodeAttributes) -> bool:
    has_real_guest = node.offer is not None and not request.external
    has_blank_disk = request.reason is Reason.CREATE and not request.image and not request.snapshot
    return has_real_guest and has_blank_disk and not request.virtual_hardware.drives


def recorded_warnings(db: Database, uuid: str) -> tuple[str, ...]:
    """Return the warning again, for the answer to a retry."""
    wanted = events.EventFilter(object_type="instance", object_id=uuid, message=EVENT)
    return (WARNING,) if events.search(db, wanted).events else ()
