"""What a pool shows other nodes of the switch to a moved disk (ADR 48). The functions raise OSError."""

from fleet.model.storage.disk_move import SwitchSigns
from fleet.storage.listings import shared_listings
from fleet.storage.markers import SWITCHED
from fleet.storage.pool import GuestVolumes
from fleet.storage.stale_copy import StaleCopy


def mark(target: GuestVolumes, name: str) -> None:
    target.add_marker(SWITCHED + name)
    target.make_durable()


def unmark(target: GuestVolumes, name: str) -> None:
    if SWITCHED + name in target.markers():
        target.remove_marker(SWITCHED + name)
        target.make_durable()


@shared_listings(anew=True)
def read(volumes: GuestVolumes, name: str) -> SwitchSigns:
    return SwitchSigns(
        has_disk=bool(volumes.find(name)),
        has_stale_copy=StaleCopy(volumes, name).exists(),
        is_marked=SWITCHED + name in volumes.markers(),
    )
