"""The list of a set's files. Every later release must be able to read it."""

from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final, Literal

from pydantic import BaseModel, ValidationError

from fleet.model.errors import Conflict
from fleet.model.snapshots.disk_snapshot import DiskSnapshot, sums_part
from fleet.services.disk_snapshots.store import MANIFEST
from fleet.services.offsite.restic import Restic
from fleet.services.offsite.sets import OffsiteSet
from fleet.storage.files import fresh

INDEX_FILE: Final = "fleet-index.json"
LEDGER_FILE: Final = "fleet-ledger.zip"

Files = dict[str, dict[str, int]]
"""The sizes of files in the store, by the uuid of their folder and by their name."""


class Entry(BaseModel):
    uuid: str
    name: str
    namespace: str
    instance: str
    taken_at_us: int
    files: Files  # with those of its ancestors


class Index(BaseModel):
    format: Literal[1] = 1
    snapshots_path: Path
    images_path: Path
    snapshots: list[Entry]
    images: dict[str, int]  # the sizes of the files, by SHA-256


def entry_of(snapshot: DiskSnapshot, chains: Mapping[str, Iterable[DiskSnapshot]]) -> Entry:
    """`chains` has the ancestors of each disk."""
    files = {snapshot.uuid: _sizes(snapshot, snapshot.contents)}
    for disk_name, ancestors in chains.items():
        for ancestor in ancestors:
            part = ancestor.part_of(disk_name)
            files.setdefault(ancestor.uuid, {}).update(_sizes(ancestor, (part, sums_part(part))))
    return Entry(
        uuid=snapshot.uuid,
        name=snapshot.name,
        namespace=snapshot.namespace,
        instance=snapshot.instance_name,
        taken_at_us=snapshot.taken_at_us or snapshot.created_at_us,
        files=files,
    )


def _sizes(snapshot: DiskSnapshot, parts: Iterable[str]) -> dict[str, int]:
    """The ledger does not have the size of the manifest, which is too small to matter."""
    return {MANIFEST: 0} | {snapshot.file_name(part): snapshot.contents[part].size_bytes for part in parts}


def files_of(entries: Iterable[Entry]) -> Files:
    files: Files = {}
    for entry in entries:
        for uuid, sizes in entry.files.items():
            files.setdefault(uuid, {}).update(sizes)
    return files


def paths_of(files: Files, store_folder: Path) -> list[Path]:
    return [store_folder / uuid / name for uuid, sizes in files.items() for name in sizes]


def absent(files: Files, store_folder: Path) -> Files:
    """Return the files that the store lacks, or has with another size."""
    found: Files = {}
    for uuid, sizes in files.items():
        for name, size_bytes in sizes.items():
            path = fresh(store_folder / uuid) / name
            if not path.is_file() or (name != MANIFEST and path.stat().st_size != size_bytes):
                found.setdefault(uuid, {})[name] = size_bytes
    return found


def size_of(files: Files) -> int:
    return sum(sum(sizes.values()) for sizes in files.values())


def read(restic: Restic, offsite_set: OffsiteSet) -> Index:
    try:
        return Index.model_validate_json(restic.read(offsite_set.restic_id, offsite_set.path_of(INDEX_FILE)))
    except ValidationError:
        raise Conflict(f"this release cannot read the index of set {offsite_set.name}; use a later one") from None
