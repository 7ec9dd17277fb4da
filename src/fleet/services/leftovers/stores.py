"""The leftovers on a control host: image files and snapshots that the ledger does not know."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import ClassVar, Final

from fleet.ledger.db.database import Database
from fleet.ledger.nodes.pool_nodes import PoolNode
from fleet.ledger.records.snapshots import disk_snapshots, snapshot_holds
from fleet.model.errors import Conflict
from fleet.model.storage.leftovers import Leftover, LeftoverId, LeftoverOrigin
from fleet.services.base.context import Context
from fleet.services.disk_snapshots.removal import needed_by_unknown
from fleet.services.disk_snapshots.store import DiskSnapshotStore, store_errors
from fleet.services.images import registry
from fleet.services.images.image_store import ImageStore
from fleet.services.leftovers.questions import Inquiry
from fleet.storage.footprints import footprint_of

_IS_PARENT: Final = "a later snapshot builds on it; run `fleet ctl rebuild-ledger`, or remove that one first"


@contextmanager
def _image_errors() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise Conflict(f"{error.filename} cannot be used: {error.strerror}", state="store_unusable") from error


@dataclass(frozen=True, slots=True, kw_only=True)
class ImagePlace:
    key: ClassVar[str] = "image store"
    ctx: Context
    store: ImageStore
    inquiry: Inquiry
    cluster: Sequence[PoolNode]

    @_image_errors()
    def leftovers(self) -> list[Leftover]:
        unknown = {path.name for path in registry.unknown_files(self.ctx)}
        if not unknown:
            return []
        answers = self.inquiry.domains(self.cluster)
        silent = [node.name for node in self.cluster if node.name not in answers]
        doubt = f"node {silent[0]} is silent, and may need it; bring that node back, or remove it" if silent else None
        uses = {
            domain.image_sha256: f"domain {domain.name} on node {node} boots from it; add the image again"
            for node, domains in answers.items()
            for domain in domains
            if not domain.own_disk
        }
        found = _measured(self.key, LeftoverOrigin.UNKNOWN_IMAGE, self.store.folder, unknown)
        return [replace(leftover, in_use=uses.get(leftover.name, doubt)) for leftover in found]

    @_image_errors()
    def purge(self, leftover: Leftover) -> bool:
        with self.store.locked():
            if Path(leftover.path) not in registry.unknown_files(self.ctx):
                raise Conflict("the file has just been added as an image, or removed", state="changed")
            self.store.path(leftover.name).unlink(missing_ok=True)
        return True


@dataclass(frozen=True, slots=True)
class SnapshotPlace:
    key: ClassVar[str] = "snapshot store"
    db: Database
    store: DiskSnapshotStore

    @store_errors()
    def leftovers(self) -> list[Leftover]:
        stored = self.store.uuids()  # read first: a new snapshot has its row before its folder
        unknown = stored - disk_snapshots.states(self.db).keys()
        if not unknown:
            return []
        parents = needed_by_unknown(self.db, self.store)
        found = []
        for leftover in _measured(self.key, LeftoverOrigin.UNKNOWN_SNAPSHOT, self.store.folder, unknown):
            is_parent = leftover.name in parents or snapshot_holds.is_held(self.db, leftover.name)
            found.append(replace(self._described(leftover), in_use=_IS_PARENT if is_parent else None))
        return found

    def purge(self, leftover: Leftover) -> bool:
        if disk_snapshots.states(self.db, [leftover.name]):
            raise Conflict("the snapshot has just returned to the ledger", state="in_use")
        self.store.remove(leftover.name)
        return True

    def _described(self, leftover: Leftover) -> Leftover:
        try:
            snapshot = self.store.manifest(leftover.name).snapshot
        except Conflict:  # a damaged snapshot takes space too
            return leftover
        return replace(
            leftover,
            instance_uuid=snapshot.instance_uuid or None,
            instance_name=snapshot.instance_name or None,
            namespace=snapshot.namespace,
        )


def _measured(place: str, origin: LeftoverOrigin, folder: Path, names: set[str]) -> list[Leftover]:
    found = []
    for name in names:
        with suppress(FileNotFoundError):  # it was removed just now
            footprint = footprint_of(folder / name)
            leftover_id = str(LeftoverId.of(place, name, footprint.stamp))
            found.append(
                Leftover(id=leftover_id, origin=origin, name=name, path=str(folder / name), footprint=footprint)
            )
    return found
