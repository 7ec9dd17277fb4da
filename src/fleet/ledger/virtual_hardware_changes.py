"""What an update of a guest's virtual hardware requires, under the locks of `updates.py`."""

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

from sqlalchemy import Connection

from fleet.ledger import variable_resets
from fleet.ledger.records import images
from fleet.ledger.records.instances import InstanceView
from fleet.model.errors import Conflict
from fleet.model.image import Firmware
from fleet.model.lifecycle import InstanceState
from fleet.model.nodes.features import lacking_in_words

_ALSO_ASLEEP: Final = frozenset({"virtual_hardware.tablet", "virtual_hardware.drives"})


def require_changeable(
    conn: Connection,
    before: InstanceView,
    after: InstanceView,
    *,
    changed: Collection[str],
    is_moving: bool,
    workers: Sequence[Mapping[str, Any]],
) -> None:
    """`workers` are the reports of the nodes on which the instance is charged. A simulated node has none."""
    image = images.by_id(conn, before.image_id) if before.image_id else None
    implied = image.firmware if image else Firmware.BIOS
    if before.guest.get("has_uefi"):
        implied = Firmware.UEFI
    after.virtual_hardware.require_possible(
        arch=image.arch if image else before.request.get("arch", ""), implied=implied
    )
    variable_resets.require_consistent(conn, before, after)
    if not _ALSO_ASLEEP.issuperset(changed):
        if is_moving:
            problem = "the instance is being moved; change its virtual hardware when that has ended"
            raise Conflict(problem, state=str(before.state))
        if before.sleeping:
            problem = "the instance sleeps, and its saved memory needs its present devices; start it first"
            raise Conflict(problem, state=str(before.shown_state))
    if before.state is InstanceState.LOST:  # its next node is chosen for the new virtual hardware
        return
    added = after.virtual_hardware.features - before.virtual_hardware.features
    for worker in workers:
        lacking = sorted(added.difference(worker.get("features", ())))
        if lacking:
            problem = f"the instance's node lacks {lacking_in_words(lacking)}"
            raise Conflict(f"{problem}; the admin can add that, or migrate the instance", feature=str(lacking[0]))
