"""The stores of a control host see at once what another one has added, although NFS caches names and sizes."""

import errno
import io
import os
from collections.abc import Callable
from pathlib import Path

import pytest
from blake3 import blake3

from fleet.config import load_settings
from fleet.services.disk_snapshots.pieces import HEAD_BYTES, IncomingPart, Sent
from fleet.services.disk_snapshots.store import DiskSnapshotStore
from fleet.services.images.image_store import ImageStore

UUID = "0b1f6c1e-7d7a-4c58-9a43-2f6f0c3d5e11"
SHA256 = "a" * 64


@pytest.fixture(autouse=True)
def _negative_cache(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """As in the kernel's NFS client, a name that was missing stays so until its folder is opened."""
    missing: set[Path] = set()

    def cached(call: Callable, *, opens: bool) -> Callable:
        def look_up(path, *arguments, **named):
            if not str(path).startswith(str(tmp_path)):
                return call(path, *arguments, **named)
            if missing & {Path(path), *Path(path).parents}:
                raise FileNotFoundError(errno.ENOENT, "cached", path)
            try:
                found = call(path, *arguments, **named)
            except FileNotFoundError:
                missing.add(Path(path))
                raise
            if opens:
                missing.difference_update([name for name in missing if name.parent == Path(path)])
            return found

        return look_up

    monkeypatch.setattr(os, "stat", cached(os.stat, opens=False))
    monkeypatch.setattr(os, "rename", cached(os.rename, opens=False))
    monkeypatch.setattr(os, "open", cached(os.open, opens=True))
    monkeypatch.setattr(io, "open", cached(io.open, opens=True))


@pytest.fixture
def sizes_in_cache(monkeypatch: pytest.MonkeyPatch) -> dict[Path, os.stat_result]:
    """As in the kernel's NFS client, `stat` gives the attributes that are put here, until the file is opened."""
    attributes: dict[Path, os.stat_result] = {}
    stat = os.stat

    def revalidating(call: Callable) -> Callable:
        def open_file(path, *arguments, **named):
            attributes.pop(path, None)
            return call(path, *arguments, **named)

        return open_file

    monkeypatch.setattr(os, "stat", lambda path, **named: attributes.get(path) or stat(path, **named))
    monkeypatch.setattr(os, "open", revalidating(os.open))
    monkeypatch.setattr(io, "open", revalidating(io.open))
    return attributes


@pytest.fixture
def store(tmp_path: Path) -> DiskSnapshotStore:
    made = DiskSnapshotStore(load_settings(None, {"FLEET_SNAPSHOTS_PATH": str(tmp_path / "snapshots")}))
    made.put_marker("own")
    return made


def add_on_another_host(path: Path) -> None:
    path.mkdir()  # the cache does not see this call


def test_new_snapshot_is_found(store: DiskSnapshotStore) -> None:
    assert not store.has(UUID)
    add_on_another_host(store.folder / UUID)
    assert store.has(UUID)


def test_new_snapshot_is_removed(store: DiskSnapshotStore) -> None:
    assert not store.has(UUID)
    add_on_another_host(store.folder / UUID)
    store.remove(UUID)
    assert store.uuids() == set()


def test_new_mark_is_found(store: DiskSnapshotStore) -> None:
    assert not store.has_marker("other")
    add_on_another_host(store.folder / "hosts/other")
    assert store.has_marker("other")


def test_new_upload_is_found(store: DiskSnapshotStore) -> None:
    path = store.upload_path(UUID, "disk", SHA256)
    assert not path.exists()
    add_on_another_host(path)
    assert store.upload_path(UUID, "disk", SHA256).exists()


def test_piece_of_another_host_is_read_back(store: DiskSnapshotStore, sizes_in_cache) -> None:
    head = bytes(HEAD_BYTES)
    incoming = IncomingPart(store, UUID, "disk", "1-first")
    path = store.unfinished_path(UUID, incoming.upload, incoming.part)
    incoming.write(HEAD_BYTES, b"own")
    after_own_piece = path.stat()
    incoming.write(HEAD_BYTES + len(b"own"), b"other")
    incoming.write(0, head)
    sizes_in_cache[path] = after_own_piece

    sent = Sent(HEAD_BYTES + len(b"ownother"), blake3(b"ownother" + head).hexdigest())
    *_, last_step = incoming.read_back(sent)

    assert store.upload_path(UUID, "disk", last_step.sha256).read_bytes() == head + b"ownother"


def test_new_image_file_is_found(tmp_path: Path) -> None:
    images = ImageStore(str(tmp_path))
    images.folder.mkdir()
    assert not images.path(SHA256).exists()
    add_on_another_host(images.folder / SHA256)
    assert images.path(SHA256).exists()
