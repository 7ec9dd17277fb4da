"""The warning for a create without an image. It is valid, because simulated nodes need none."""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.records import events
from fleet.model.request import PlacementRequest, Reason
from fleet.placement.fleet_columns import NodeAttributes

EVENT: Final = "instance has nothing to boot"
WARNING: Final = "it has no image, so its guest has nothing to boot; create it with --image (see `fleet image list`)"


def warnings(request: PlacementRequest, node: NodeAttributes) -> tuple[str, ...]:
    has_real_guest = node.offer is not None and not request.external
    has_blank_disk = request.reason is Reason.CREATE and not request.image and not request.snapshot
    return (WARNING,) if has_real_guest and has_blank_disk else ()


def recorded_warnings(db: Database, uuid: str) -> tuple[str, ...]:
    """Return the warning again, for the answer to a retry."""
    wanted = events.EventFilter(object_type="instance", object_id=uuid, message=EVENT)
    return (WARNING,) if events.search(db, wanted).events else ()
