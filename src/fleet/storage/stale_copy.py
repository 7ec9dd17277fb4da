"""The volume that a disk has left for another pool (ADR 48)."""

from collections.abc import Collection
from dataclasses import dataclass
from uuid import uuid4

from fleet.model.storage.disk_move import stale_suffix
from fleet.model.storage.leftovers import AsideReason
from fleet.storage.listings import shared_listings
from fleet.storage.pool import Aside, GuestVolumes


@dataclass(frozen=True, slots=True)
class StaleCopy:
    """It is set aside at the switch, so that neither an outdated definition nor a restored ledger can boot it."""

    volumes: GuestVolumes
    name: str

    def exists(self) -> bool:
        return self._aside.location(self.name) is not None

    @shared_listings(anew=True)
    def set_aside(self) -> None:
        if self.volumes.find(self.name):
            self.keep()  # of an earlier move
            self._aside.take(self.name, with_variables=False)

    def keep(self) -> str | None:
        """Make it an ordinary leftover, which no later move takes for its own. Return its place."""
        if not self.exists():
            self.delete()  # a kill may have left it empty
            return None
        suffix = AsideReason.MOVED.suffix(str(uuid4()))
        self._aside.rename(suffix)
        return self.volumes.aside(suffix).location(self.name)

    def delete(self) -> None:
        self._aside.delete()

    @property
    def _aside(self) -> Aside:
        return self.volumes.aside(stale_suffix(self.name))


@shared_listings()
def delete_stale_copies(in_pools: Collection[GuestVolumes]) -> None:
    """For the delete of a guest, which can overtake its move. Call this while the current copies exist."""
    names = {name for volumes in in_pools for name in volumes.names()}
    for volumes in in_pools:
        for name in names:
            StaleCopy(volumes, name).delete()
