"""Finding the ISO images that a request names. Every namespace may use them."""

from collections.abc import Sequence

from fleet.ledger.db.database import Database
from fleet.ledger.records import images
from fleet.model.image import Image, ImageFormat
from fleet.model.input_errors import invalid, shown
from fleet.model.spelling import COMPARED_MAX, suggestion


def find(db: Database, name: str, field: str) -> Image:
    """Raise InvalidRequest about `field` unless an ISO has this name."""
    image = images.get(db, name)
    if image is None:
        known = [other.name for other in images.listing(db, COMPARED_MAX) if other.format is ImageFormat.ISO]
        hint = suggestion(name, known) or "; the admin adds it with `fleet image add`"
        raise invalid(field, f"there is no ISO named {shown(name)}{hint}")
    if image.format is not ImageFormat.ISO:
        kind = "a Linux kernel" if image.format is ImageFormat.KERNEL else "a disk image"
        raise invalid(field, f"{name} is {kind}, not an ISO; a new instance boots from it with --image")
    return image


def named_in(db: Database, cdroms: Sequence[str]) -> tuple[Image | None, ...]:
    """Return the CD-ROMs of a request, by drive."""
    return tuple(find(db, name, f"cdroms[{index}]") if name else None for index, name in enumerate(cdroms))


def ids_by_drive(cdroms: Sequence[Image | None]) -> dict[int, str]:
    return {drive: cdrom.id for drive, cdrom in enumerate(cdroms, start=1) if cdrom is not None}
