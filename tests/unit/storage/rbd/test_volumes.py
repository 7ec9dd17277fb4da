"""Kills after each of Ceph's writes, races between nodes, and the number of calls."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from fleet.model.base.units import GIB
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.driver_errors import HypervisorError
from fleet.storage import listings
from fleet.storage.home import VARIABLES
from fleet.storage.listings import shared_listings
from fleet.storage.markers import Markers
from fleet.storage.pool import ImageMissing
from fleet.storage.rbd.bases import BaseImages
from fleet.storage.rbd.volumes import RbdVolumes
from fleet.storage.swap import DiskSwap, Intent, swaps_in
from tests.support.storage.rbd_images import GUEST, OTHER, FakeCeph, Killed, volumes_of

WRITES_MAX = 100


class Rig:
    def __init__(self, folder: Path, writes: int = 0) -> None:
        self.ceph = FakeCeph()
        self.here = volumes_of(self.ceph.node(), folder / "a")
        self.there = volumes_of(self.ceph.node(), folder / "b")
        self.other_guest = volumes_of(self.ceph.node(), folder / "b", OTHER)
        self.bases = BaseImages(self.ceph.node(), lambda: GIB)
        self.image = self.file("digest.raw", b"image")
        self.was_killed = False
        self._writes = writes

    @contextmanager
    def dying(self) -> Iterator[None]:
        self.ceph.writes_left = self._writes
        try:
            yield
        except Killed:
            self.was_killed = True
        self.ceph.writes_left = None

    def file(self, name: str, content: bytes) -> Path:
        path = self.here.folder / "transit" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
        return path

    def write_guest(self, content: bytes) -> None:
        for name in (ROOT, "data"):
            self.ceph.put(self.here.create(name, 1).location, content)
        (self.here.folder / VARIABLES).write_bytes(content)
        self.here.save_variables(content)

    def read(self, name: str) -> bytes:
        [volume] = self.there.find(name)
        return self.ceph.read(volume.location)

    def contents(self) -> set[bytes | None]:
        return {self.read(ROOT), self.read("data"), self.there.saved_variables()}

    def fork(self) -> None:
        [original] = self.here.find("data")
        copy = self.other_guest.begin_copy("try.1", Disk("data", 1, "vms"), original)
        clone = self.other_guest.clone("try.1", original)
        clone.capture(1)
        clone.fill(lambda _percent: None)
        self.other_guest.finish_copy(copy)

    def stage(self, name: str = "restore-1") -> tuple[DiskSwap, Intent]:
        disks = (Disk(ROOT, 1, "vms"), Disk("data", 1, "vms"))
        parts = {}
        for disk in reversed(disks):
            pending = self.here.take_in(disk, self.here.folder, [(0, b"new")], needed_bytes=3, reserved_bytes=0)
            parts[pending.final.basename] = pending.temporary.location
        parts[VARIABLES] = str(self.file(VARIABLES, b"new"))
        swap = DiskSwap(name, {"vms": self.here})
        intent = Intent(
            disks=disks,
            definition=None,
            replaced={"vms": swap.versions("vms", parts)},
            obsolete=swap.versions("vms", self.here.obsolete_after_restore),
        )
        swap.stage(intent, {"vms": parts})
        return swap, intent


def complete(swap: DiskSwap, intent: Intent) -> None:
    swap.finish_commit()
    swap.replace_parts(intent)
    swap.remove_obsolete(intent)
    swap.remove()


def each_kill(folder: Path) -> Iterator[Rig]:
    """Each rig dies one write later, and the last survives."""
    for writes in range(WRITES_MAX):
        rig = Rig(folder / str(writes), writes)
        yield rig
        if not rig.was_killed:
            assert writes > 0
            return
    pytest.fail("the work does not end")


@pytest.fixture
def rig(tmp_path: Path) -> Rig:
    return Rig(tmp_path)


def test_killed_create_ends_as_a_whole_clone_that_keeps_its_base(tmp_path: Path) -> None:
    for rig in each_kill(tmp_path):
        with rig.dying():
            rig.here.create(ROOT, 2, image=rig.image)
            rig.here.create("data", 2)

        volumes = [rig.there.create(ROOT, 2, image=rig.image), rig.there.create("data", 2)]
        rig.bases.evict()

        assert (rig.read(ROOT), set(map(rig.there.size_bytes, volumes))) == (b"image", {2 * GIB})
        assert len(rig.ceph.directory) == 3


def test_create_leaves_a_written_root_disk_that_is_no_clone(rig: Rig) -> None:
    rig.write_guest(b"moved here")
    rig.image.unlink()

    volume = rig.there.create(ROOT, 2, image=rig.image)

    assert (rig.read(ROOT), rig.there.size_bytes(volume), volume.is_new) == (b"moved here", GIB, False)


@pytest.mark.parametrize("name", [ROOT, "data"])
def test_disk_with_data_is_not_replaced_even_if_it_is_blank_or_damaged(rig: Rig, name: str) -> None:
    volume = rig.here.create(name, 1)
    rig.ceph.writes_left = 0
    assert rig.there.create(name, 1, image=rig.image, has_data=True) == volume

    del rig.ceph.ids[volume.location]
    with pytest.raises(OSError, match="does not open"):
        rig.there.create(name, 1, image=rig.image, has_data=True)


@pytest.mark.parametrize("node", ["here", "there"])
def test_killed_restore_leaves_all_old_or_all_new_parts(tmp_path: Path, node: str) -> None:
    for rig in each_kill(tmp_path):
        rig.write_guest(b"old")
        expected = b"old"
        with rig.dying():
            swap, intent = rig.stage()
            swap.commit()
            expected = b"new"
            complete(swap, intent)

        volumes = getattr(rig, node)
        assert volumes.names() == {ROOT, "data"}
        for swap in swaps_in({"vms": volumes}):
            intent = swap.intent()
            if swap.is_committed():
                expected = b"new"
                is_in_doubt = swap.would_lose_data(intent, has_memory=False)
                assert not is_in_doubt or len(rig.ceph.ids) > len(rig.ceph.directory)  # only inside a rename
                complete(*(rig.stage("restore-2") if is_in_doubt else (swap, intent)))
            swap.remove()
        volumes.discard_taken_in()

        assert rig.contents() == {expected}
        assert len([name for name in rig.ceph.directory if f"{GUEST}.nvram." not in name]) == 2
        assert node == "there" or (volumes.folder / VARIABLES).read_bytes() == expected


def test_restore_that_is_given_up_between_two_renames_keeps_a_disk(tmp_path: Path) -> None:
    for rig in each_kill(tmp_path):
        rig.write_guest(b"old")
        swap, _ = rig.stage()
        [data] = rig.here.find("data")
        with rig.dying():
            rig.here.staging(swap.name).install(data.basename)
        expected = b"old" if rig.there.staging(swap.name).has(data.basename) else b"new"

        rig.there.create("data", 1)
        swap.remove()

        assert rig.read("data") == expected


@pytest.mark.parametrize("killed_step", ["take", "give_back"])
def test_root_disk_returns_with_its_variables_after_a_kill(tmp_path: Path, killed_step: str) -> None:
    for rig in each_kill(tmp_path):
        rig.write_guest(b"original")
        for step in ("take", "give_back"):
            if step == killed_step:
                with rig.dying():
                    getattr(rig.here.aside("kept"), step)(ROOT)
            getattr(rig.there.aside("kept"), step)(ROOT)
            if step == "take":
                rig.there.delete(ROOT)
                assert rig.there.saved_variables() is None
                rig.ceph.put(rig.there.create(ROOT, 1).location, b"replacement")
                rig.there.save_variables(b"replacement")

        assert (rig.contents(), len(rig.ceph.directory)) == ({b"original"}, 3)


def test_killed_save_leaves_whole_variables_and_a_delete_leaves_nothing(tmp_path: Path) -> None:
    for rig in each_kill(tmp_path):
        rig.write_guest(b"old")
        with rig.dying():
            rig.here.save_variables(b"new")
        assert rig.there.saved_variables() in {b"old", b"new"}
        rig.here.save_variables(b"new")
        assert rig.there.saved_variables() == b"new"

        with rig.dying():
            rig.here.delete_all()
        rig.here.delete_all()
        assert (rig.ceph.directory, rig.here.folder.exists()) == ({}, False)


@pytest.mark.parametrize("then", ["discard", "delete the fork", "delete the source", "restore the source"])
def test_killed_fork_leaves_no_snapshot_and_no_dependent_disk(tmp_path: Path, then: str) -> None:
    for rig in each_kill(tmp_path):
        rig.write_guest(b"old")
        with rig.dying():
            rig.fork()

        if then == "discard":
            for tag in rig.other_guest.copy_tags():
                rig.other_guest.discard_copy(tag)
            assert (rig.other_guest.copy_tags(), rig.contents()) == ([], {b"old"})
        elif then == "delete the fork":
            rig.other_guest.delete_all()
        elif then == "delete the source":
            rig.there.delete_all()
        else:
            swap, intent = rig.stage()
            swap.commit()
            complete(swap, intent)

        assert not any(image.snapshots or image.children for image in rig.ceph.directory.values())
        for disk in rig.other_guest.find("data"):
            assert (rig.ceph.ids[disk.location].content, rig.ceph.ids[disk.location].parent) == (b"old", None)


def test_variables_do_not_outlast_a_delete_that_overtakes_their_save(rig: Rig) -> None:
    rig.write_guest(b"old")
    rig.ceph.before["import"] = rig.there.delete_all
    rig.here.save_variables(b"new")
    assert rig.ceph.directory == {}


def test_save_that_loses_against_another_node_fails_so_that_it_is_repeated(rig: Rig) -> None:
    def save_there() -> None:
        rig.there.save_variables(b"older")
        rig.there.save_variables(b"old")

    rig.write_guest(b"oldest")
    rig.ceph.before["import"] = save_there
    with pytest.raises(OSError, match="at the same time"):
        rig.here.save_variables(b"new")
    rig.here.save_variables(b"new")
    assert rig.there.saved_variables() == b"new"


def test_concurrent_imports_leave_one_base(rig: Rig) -> None:
    rig.ceph.before["create"] = lambda: rig.other_guest.create(ROOT, 1, image=rig.image)
    rig.here.create(ROOT, 1, image=rig.image)
    assert (rig.read(ROOT), len(rig.ceph.directory)) == (b"image", 3)


def test_create_that_an_eviction_overtakes_asks_for_the_file(rig: Rig) -> None:
    rig.other_guest.create(ROOT, 1, image=rig.image)
    rig.other_guest.delete_all()
    rig.image.unlink()
    rig.ceph.before["clone"] = rig.bases.evict

    with pytest.raises(ImageMissing):
        rig.here.create(ROOT, 1, image=rig.image)

    assert (rig.here.needs_image_file(rig.image), rig.ceph.directory) == (True, {})


def test_import_evicts_unused_bases_and_needs_room(rig: Rig) -> None:
    rig.other_guest.create(ROOT, 1, image=rig.image)
    full = RbdVolumes(rig.ceph.node(), rig.here.folder, "vms", lambda: 0)
    second = rig.file("second.raw", b"other")
    with pytest.raises(HypervisorError, match="no room for the image"):
        full.create(ROOT, 1, image=second)

    rig.other_guest.delete_all()
    full.create(ROOT, 1, image=second)

    assert (rig.read(ROOT), rig.bases.find(rig.image)) == (b"other", None)


def test_plain_create_lists_the_pool_once(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listings, "AGE_SECONDS_MAX", 3600)
    rig.other_guest.create(ROOT, 1, image=rig.image)
    markers = Markers(rig.here, "a")
    rig.ceph.calls.clear()

    with shared_listings():
        assert not any([markers.has_disk(), rig.here.needs_image_file(rig.image), rig.here.staging_names()])
        with rig.here.setting_marker(markers.for_create()):
            assert rig.here.create(ROOT, 1, image=rig.image).is_new
        assert (rig.here.names(), markers.is_own_copy(), rig.here.saved_variables()) == ({ROOT}, True, None)

    assert sorted(rig.ceph.calls) == ["clone", "create", "ls", "resize"]


def test_shared_listing_expires(rig: Rig, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listings, "AGE_SECONDS_MAX", -1)
    with shared_listings():
        assert not rig.here.names()
        rig.there.create("data", 1)
        assert rig.here.names() == {"data"}
