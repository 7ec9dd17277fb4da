"""Brings a whole set onto a new control host, which has no ledger yet. A repeat takes only what is still absent."""

import os
import tempfile
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from fleet.config import Settings
from fleet.ledger.backup import archive
from fleet.ledger.db import migrate
from fleet.model.errors import FleetError
from fleet.services.images.image_store import ImageStore
from fleet.services.offsite import index
from fleet.services.offsite.index import LEDGER_FILE, Files, Index
from fleet.services.offsite.restic import Restic, ResticFailed
from fleet.services.offsite.sets import OffsiteSet
from fleet.services.offsite.staging import Staging

FOLDERS_AT_ONCE: Final = 16  # each start of restic reads the repository's index; an interruption loses one batch


@dataclass(frozen=True, slots=True)
class Unreadable:
    file: str
    reason: str


def unpack(restic: Restic, offsite_set: OffsiteSet, settings: Settings, archive_path: Path) -> list[Unreadable]:
    """Damage in the repository costs only the snapshots and images that it hits."""
    offsite_set.require_readable(migrate.head())
    listed = index.read(restic, offsite_set)
    _write_archive(restic, offsite_set, archive_path)
    unreadable = _bring_images(restic, offsite_set, listed, ImageStore(settings.blobs_path))
    return unreadable + _bring_snapshots(restic, offsite_set, listed, Path(settings.snapshots_path))


def _write_archive(restic: Restic, offsite_set: OffsiteSet, target: Path) -> None:
    source = offsite_set.path_of(LEDGER_FILE)
    try:
        with tempfile.TemporaryDirectory(dir=target.parent) as temporary:
            restic.restore(offsite_set.restic_id, [source], Path(temporary))
            staged = Path(temporary + source)
            archive.check(staged, migrate.head())
            staged.rename(target)
    except OSError as error:
        raise FleetError(f"{target} cannot be written: {error.strerror}") from None


def _bring_images(restic: Restic, offsite_set: OffsiteSet, listed: Index, store: ImageStore) -> list[Unreadable]:
    if not store.folder.is_dir():
        _make_like_parent(store.folder)
    wanted = {sha256: size_bytes for sha256, size_bytes in listed.images.items() if not store.has(sha256, size_bytes)}
    staging = Staging(restic, offsite_set, store.folder)
    unreadable = []
    with staging.locked():
        staging.require_space(sum(wanted.values()))
        for sha256 in wanted:
            try:
                staging.bring_file(listed.images_path / sha256, store.path(sha256))
            except ResticFailed as error:
                restic.require_repository()  # an outage is no damage
                unreadable.append(Unreadable(f"image file {sha256}", error.detail))
    return unreadable


def _make_like_parent(folder: Path) -> None:
    try:
        parent = folder.parent.stat()
        folder.mkdir()
        os.chown(folder, parent.st_uid, parent.st_gid)
    except OSError as error:
        raise FleetError(f"{folder} cannot be made: {error.strerror}; check BLOBS_PATH") from None


def _bring_snapshots(restic: Restic, offsite_set: OffsiteSet, listed: Index, folder: Path) -> list[Unreadable]:
    staging = Staging(restic, offsite_set, folder)
    names = {entry.uuid: f" ({entry.name} of {entry.namespace}/{entry.instance})" for entry in listed.snapshots}
    unreadable = []
    with staging.locked():
        wanted = index.absent(index.files_of(listed.snapshots), folder)
        staging.require_space(index.size_of(wanted))
        batches = _in_batches(wanted, FOLDERS_AT_ONCE)
        while batches:
            batch = batches.pop()
            try:
                staging.bring_folders(batch, listed.snapshots_path, visible=names)
            except ResticFailed as error:
                restic.require_repository()
                if len(batch) > 1:
                    batches += _in_batches(batch, 1)
                    continue
                [uuid] = batch
                unreadable.append(Unreadable(f"snapshot {uuid}{names.get(uuid, '')}", error.detail))
    return unreadable


def _in_batches(files: Files, size: int) -> list[Files]:
    folders = list(files.items())
    return [dict(folders[start : start + size]) for start in range(0, len(folders), size)]
