"""What every kind of pool must do. No test knows where a volume is; qemu-img writes and reads its content."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB, MIB
from fleet.model.disks import DEFAULT_POOL, ROOT, Disk
from fleet.model.domains.driver_errors import Fault, HypervisorError, StorageOffline
from fleet.model.nodes.findings import Verdict
from fleet.model.operations.progress import never, no_progress
from fleet.storage import switch_signs
from fleet.storage.home import VARIABLES
from fleet.storage.markers import Markers, marker_key
from fleet.storage.pool import STAGING_PREFIX
from fleet.storage.stale_copy import StaleCopy
from fleet.storage.swap import DiskSwap, Intent, Outcome, swaps_in
from fleet.storage.volume import Volume
from tests.contract.pool_kinds import DirectoryKind, PoolKind, RbdKind
from tests.servers import wait_until
from tests.support.storage.ceph import Ceph

GUEST = "00000000-0000-4000-8000-000000000001"
OTHER = "00000000-0000-4000-8000-000000000002"
SUFFIX = "evacuated-1"
KINDS = [DEFAULT_POOL, "directory", pytest.param("rbd", marks=pytest.mark.system)]


class PoolRig:
    def __init__(self, kind: PoolKind, scratch: Path) -> None:
        self.kind = kind
        self.pool = kind.open()
        self.volumes = self.pool.volumes(GUEST)
        self.seen_elsewhere = kind.open().volumes(GUEST)
        self._scratch = scratch

    def raw_file(self, text: str) -> Path:
        path = self._scratch / f"{text}.raw"
        path.write_bytes(text.encode().ljust(MIB))
        return path

    def write(self, volume: Volume, text: str, *, is_formatted: bool = True) -> None:
        reuse = ["-n"] if is_formatted else []
        run_qemu_img(
            "convert", *reuse, "-f", "raw", "-O", volume.format, self.raw_file(text), self.kind.qemu_name(volume)
        )

    def disk_with(self, name: str, text: str) -> Volume:
        volume = self.volumes.create(name, 1)
        self.write(volume, text)
        return volume

    def read(self, name: str) -> str:
        [volume] = self.seen_elsewhere.find(name)
        sector = self._scratch / "sector"
        run_qemu_img("dd", "-f", volume.format, "count=1", f"if={self.kind.qemu_name(volume)}", f"of={sector}")
        return sector.read_text().strip("\0 ")

    def stage(self, name: str, text: str) -> tuple[DiskSwap, Intent]:
        """Prepare a restore of the disk, to 2 GiB."""
        disk = Disk(name, 2, self.pool.name)
        self.volumes.folder.mkdir(parents=True, exist_ok=True)
        blocks = [(0, text.encode().ljust(BLOCK_BYTES))]
        pending = self.volumes.take_in(disk, self.volumes.folder, blocks, needed_bytes=MIB, reserved_bytes=0)
        parts = {pending.final.basename: pending.temporary.location}
        swap = DiskSwap(f"{STAGING_PREFIX}1", {disk.pool: self.volumes})
        intent = Intent(
            disks=(disk,),
            definition=None,
            replaced={disk.pool: swap.versions(disk.pool, parts)},
            obsolete=swap.versions(disk.pool, self.volumes.obsolete_after_restore if name == ROOT else ()),
        )
        swap.stage(intent, {disk.pool: parts})
        return swap, intent


def run_qemu_img(*arguments: str | Path) -> None:
    subprocess.run(["qemu-img", *arguments], check=True)


@pytest.fixture(scope="module")
def crowded_ceph_pool(ceph: Ceph) -> Iterator[str]:
    """It has images of another fleet and of no fleet, named like those of the tests. None may be opened for writing."""
    pool = ceph.new_pool()
    headers = []
    for name in (f"{GUEST}.disk", f"fleet-stranger.{GUEST}.data.data", f"fleet-stranger.base.image.{MIB}"):
        ceph.run("rbd", "create", "--size", "1M", f"{pool}/{name}")
        headers.append("rbd_header." + json.loads(ceph.run("rbd", "info", "--format", "json", f"{pool}/{name}"))["id"])
    names = set(ceph.run("rbd", "ls", pool).split())
    times = [ceph.run("rados", "--pool", pool, "stat2", header) for header in headers]
    yield pool
    assert names <= set(ceph.run("rbd", "ls", pool).split())
    assert [ceph.run("rados", "--pool", pool, "stat2", header) for header in headers] == times


def open_rig(request: pytest.FixtureRequest, kind: str, ceph_pool_fixture: str) -> PoolRig:
    folder = request.getfixturevalue("tmp_path")
    if kind != "rbd":
        request.getfixturevalue("qemu_img")
        return PoolRig(DirectoryKind(folder, kind), folder)
    request.getfixturevalue("ceph_commands")
    return PoolRig(RbdKind(folder, request.getfixturevalue("ceph"), request.getfixturevalue(ceph_pool_fixture)), folder)


@pytest.fixture(params=KINDS)
def rig(request: pytest.FixtureRequest) -> PoolRig:
    return open_rig(request, request.param, "crowded_ceph_pool")


def test_pool_is_offline_while_it_cannot_be_reached(rig: PoolRig) -> None:
    with rig.kind.unreachable():
        with pytest.raises(StorageOffline):
            rig.pool.require_online()
        assert Verdict.FAILED in {finding.verdict for finding in rig.pool.check(None, has_libvirt=True)}

    rig.pool.require_online()
    assert not rig.pool.probe().offline
    assert rig.pool.entries().entries == ()


def test_reserved_space_is_no_room(rig: PoolRig) -> None:
    space = rig.pool.space()
    assert 0 < space.free_bytes <= space.total_bytes

    rig.volumes.require_room(MIB, 0, "a copy")
    with pytest.raises(HypervisorError, match="no room for a copy"):
        rig.volumes.require_room(MIB, 2**60, "a copy")


@pytest.mark.parametrize("name", [ROOT, "data"])
def test_new_volume_is_thin_and_a_repeated_create_keeps_its_data(rig: PoolRig, name: str) -> None:
    volume = rig.volumes.create(name, 2)
    assert (rig.volumes.size_bytes(volume), rig.volumes.is_blank(volume), rig.read(name)) == (2 * GIB, True, "")

    rig.write(volume, "written")

    assert rig.seen_elsewhere.create(name, 2) == volume
    assert (rig.volumes.is_blank(volume), rig.read(name)) == (False, "written")
    assert 0 < rig.volumes.occupied_bytes(volume) < 16 * MIB


@pytest.mark.parametrize("kind", KINDS)
def test_pool_counts_what_guests_have_written(request: pytest.FixtureRequest, kind: str) -> None:
    rig = open_rig(request, kind, "ceph_pool")
    rig.disk_with("data", "written")

    wait_until(rig.pool.guests_mb, seconds=60, what="the pool's statistics")
    assert rig.pool.guests_mb() < 16


def test_pool_tells_an_undeletable_leftover_from_other_leftovers(rig: PoolRig) -> None:
    def has_undeletable() -> bool:
        pool = rig.kind.open()
        pool.probe()
        return pool.has_undeletable()

    rig.volumes.create("data", 1)
    rig.volumes.aside(SUFFIX).take_all()
    assert not has_undeletable()

    rig.volumes.aside(SUFFIX).rename("undeletable-1")
    assert has_undeletable()

    rig.pool.erase(f"{GUEST}.undeletable-1")
    assert not has_undeletable()


def test_root_disk_reads_as_its_image_and_keeps_it_when_set_aside(rig: PoolRig) -> None:
    image = rig.raw_file("image")
    volume = rig.volumes.create(ROOT, 1, image=image)
    rig.write(rig.pool.volumes(OTHER).create(ROOT, 1, image=image), "other")
    assert (rig.read(ROOT), rig.volumes.is_restored(volume)) == ("image", False)

    rig.volumes.aside(SUFFIX).take(ROOT)

    assert rig.pool.images_of_aside_disks() == {volume.base} - {None}


def test_rescue_disk_is_no_disk_of_the_guest_and_goes_alone(rig: PoolRig) -> None:
    image = rig.raw_file("image")
    rig.volumes.create(ROOT, 1, image=image)
    rig.write(rig.volumes.create("rescue", 1), "data")
    volume = rig.volumes.create_rescue(2, image, no_progress, never)
    rig.write(volume, "other")
    assert (rig.volumes.names(), rig.volumes.size_bytes(volume)) == ({ROOT, "rescue"}, 2 * GIB)

    rig.seen_elsewhere.delete_rescue()
    rig.volumes.delete_rescue()

    assert (rig.volumes.exists(volume), rig.read(ROOT), rig.read("rescue")) == (False, "image", "data")


def test_image_file_is_needed_only_if_the_pool_says_so(rig: PoolRig) -> None:
    image = rig.raw_file("image")
    assert rig.volumes.needs_image_file(image)
    rig.pool.volumes(OTHER).create(ROOT, 1, image=image)
    assert rig.seen_elsewhere.needs_image_file(image) == rig.volumes.uses_image_file
    if not rig.volumes.uses_image_file:
        image.unlink()

    with pytest.raises(HypervisorError, match="too small for its image"):
        rig.seen_elsewhere.create(ROOT, 0, image=image)
    volume = rig.seen_elsewhere.create(ROOT, 2, image=image)

    assert (rig.read(ROOT), rig.volumes.size_bytes(volume), rig.volumes.is_blank(volume)) == ("image", 2 * GIB, True)


def test_other_nodes_see_the_latest_uefi_variables(rig: PoolRig) -> None:
    rig.volumes.create(ROOT, 0)
    rig.volumes.folder.mkdir(parents=True, exist_ok=True)
    for content in (b"earlier", b"later"):
        (rig.volumes.folder / VARIABLES).write_bytes(content)
        rig.volumes.save_variables(content)

    there = rig.seen_elsewhere
    assert ((there.folder / VARIABLES).read_bytes() if there.folder_is_in_pool else there.saved_variables()) == b"later"

    rig.volumes.delete_variables()
    assert ((rig.volumes.folder / VARIABLES).exists(), there.saved_variables()) == (False, None)


def test_blank_volume_grows(rig: PoolRig) -> None:
    volume = rig.volumes.create("data", 1)
    rig.volumes.grow_blank(volume, 3)
    assert rig.seen_elsewhere.size_bytes(volume) == 3 * GIB


def test_delete_spares_other_disks_and_other_guests(rig: PoolRig) -> None:
    volume = rig.volumes.create("data", 1)
    rig.volumes.create("data-2", 1)
    rig.pool.volumes(OTHER).create("data", 1)
    assert rig.volumes.exists(volume)

    for _ in range(2):
        rig.volumes.delete("data")
        rig.volumes.release()
    assert (rig.volumes.exists(volume), rig.volumes.find("data"), rig.volumes.names()) == (False, [], {"data-2"})

    for _ in range(2):
        rig.volumes.delete_all()
    assert {entry.instance_uuid for entry in rig.pool.entries().entries} == {OTHER}


def test_volume_in_use_is_locked_for_all(rig: PoolRig) -> None:
    volume = rig.volumes.create("data", 1)
    rig.volumes.create("idle", 1)

    with rig.kind.in_use(volume):
        rig.seen_elsewhere.require_unused("idle")
        for name in ("data", None):
            with pytest.raises(HypervisorError) as caught:
                rig.seen_elsewhere.require_unused(name)
            assert caught.value.fault is Fault.DISK_LOCKED
        assert volume.basename in rig.pool.possible_use(rig.pool.locations_in(GUEST))

    rig.seen_elsewhere.require_unused()


@pytest.mark.parametrize("name", [ROOT, "data"])
def test_copy_is_no_disk_until_it_is_finished(rig: PoolRig, name: str) -> None:
    original = rig.pool.volumes(OTHER).create(name, 1)
    disk = Disk(name, 1, rig.pool.name)
    stalled = rig.volumes.begin_copy("try.1", disk, original)
    copy = rig.volumes.begin_copy("try.2", disk, original)
    clone = rig.volumes.clone("try.2", original)
    if clone is None:
        rig.write(copy.temporary, "copied", is_formatted=copy.is_formatted)
    else:
        rig.write(original, "copied")
        clone.capture(60)
        rig.write(original, "later")
        clone.fill(lambda _percent: None)
    assert (rig.volumes.names(), sorted(rig.seen_elsewhere.copy_tags())) == (set(), ["try.1", "try.2"])

    rig.seen_elsewhere.discard_copy("try.1")
    rig.volumes.finish_copy(copy)
    rig.pool.volumes(OTHER).delete_all()

    with pytest.raises(FileNotFoundError):
        rig.volumes.finish_copy(stalled)
    assert (rig.read(name), rig.volumes.copy_tags()) == ("copied", [])


@pytest.mark.parametrize("name", [ROOT, "data"])
def test_another_process_completes_a_committed_restore(rig: PoolRig, name: str) -> None:
    rig.disk_with(name, "old")
    begun, intent = rig.stage(name, "new")
    [swap] = swaps_in({rig.pool.name: rig.seen_elsewhere})
    assert (swap.intent(), swap.is_committed()) == (intent, False)
    begun.commit()
    assert (swap.is_committed(), swap.has_replaced_any(intent), rig.read(name)) == (True, False, "old")

    for _ in range(2):
        swap.replace_parts(intent)
        swap.remove_obsolete(intent)
    swap.leave_receipt(Outcome.COMPLETED)
    swap.remove()

    [volume] = rig.volumes.find(name)
    assert (rig.read(name), rig.volumes.size_bytes(volume)) == ("new", 2 * GIB)
    assert name != ROOT or rig.volumes.is_restored(volume)
    assert (begun.is_committed(), rig.volumes.staging_names()) == (True, set())


def test_restore_notices_later_writes_and_cannot_commit_once_removed(rig: PoolRig) -> None:
    volume = rig.disk_with("data", "old")
    swap, intent = rig.stage("data", "new")
    assert not swap.would_lose_data(intent, has_memory=False)

    rig.write(volume, "later")
    assert swap.would_lose_data(intent, has_memory=False)

    swap.remove()
    with pytest.raises(FileNotFoundError):
        swap.commit()
    assert rig.read("data") == "later"


@pytest.mark.parametrize("is_replacement_deleted", [False, True])
def test_disk_that_was_set_aside_returns(rig: PoolRig, *, is_replacement_deleted: bool) -> None:
    rig.disk_with(ROOT, "original")
    aside = rig.volumes.aside(SUFFIX)
    assert not aside.has_whole(ROOT)
    aside.take(ROOT)
    assert aside.location(ROOT) is not None
    assert rig.seen_elsewhere.aside(SUFFIX).has_whole(ROOT)
    rig.disk_with(ROOT, "replacement")
    aside.take(ROOT)
    assert rig.read(ROOT) == "replacement"
    if is_replacement_deleted:
        rig.volumes.delete_all()

    for _ in range(2):
        rig.seen_elsewhere.aside(SUFFIX).give_back(ROOT)

    assert (rig.read(ROOT), aside.location(), aside.has_whole(ROOT)) == ("original", None, False)


def test_stale_copy_is_out_of_reach_and_spares_that_of_an_earlier_move(rig: PoolRig) -> None:
    stale = StaleCopy(rig.volumes, "data")
    for content in ("earlier", "later"):
        rig.disk_with("data", content)
        stale.set_aside()
        stale.set_aside()
        assert (rig.seen_elsewhere.find("data"), stale.exists()) == ([], True)

    stale.delete()

    [kept] = [entry for entry in rig.pool.entries().entries if entry.suffix]
    rig.volumes.aside(kept.suffix).give_back("data")
    assert rig.read("data") == "earlier"


def test_purge_removes_only_an_entry_that_is_as_listed(rig: PoolRig) -> None:
    rig.volumes.create(ROOT, 1)
    rig.volumes.aside(SUFFIX).take_all()
    rig.volumes.create(ROOT, 1)
    measured = (rig.pool.measure(entry.name) for entry in rig.pool.entries().entries)
    current, aside, root = sorted(filter(None, measured), key=lambda entry: entry.name)
    assert (aside.suffix, aside.disks) == (SUFFIX, (ROOT,))
    rig.volumes.add_marker("arriving")

    with pytest.raises(HypervisorError, match="changed"):
        rig.pool.withdraw(current.name, current.footprint.stamp, "1" * 16)
    rig.pool.require_unchanged(aside.name, aside.footprint.stamp)
    rig.pool.erase(rig.pool.withdraw(aside.name, aside.footprint.stamp, "2" * 16))

    remaining = [(entry.name, entry.disks) for entry in rig.pool.entries().entries]
    assert remaining == [(GUEST, (ROOT,)), (root.name, (ROOT,))]


def test_markers_prove_that_two_nodes_share_the_pool(rig: PoolRig) -> None:
    source = Markers(rig.volumes, "a")
    source.creating()
    rig.volumes.create(ROOT, 1)
    assert source.is_own_copy()

    Markers(rig.seen_elsewhere, "b").receiving([ROOT], shared=True)

    source.sending("b", shared=True)
    assert (source.is_own_copy(), source.foreign_keys()) == (False, [marker_key("b")])
    with pytest.raises(HypervisorError, match="both nodes share"):
        source.sending("b", shared=False)


def test_mark_of_a_switch_names_one_disk_and_no_node(rig: PoolRig) -> None:
    markers = Markers(rig.volumes, "a")
    markers.creating()

    switch_signs.mark(rig.volumes, "my-data")
    assert switch_signs.read(rig.seen_elsewhere, "my-data").is_marked
    assert not switch_signs.read(rig.seen_elsewhere, ROOT).is_marked
    assert markers.foreign_keys() == []

    switch_signs.unmark(rig.volumes, "my-data")
    assert not switch_signs.read(rig.seen_elsewhere, "my-data").is_marked
    assert markers.is_own_copy()


def test_volume_belongs_to_one_guest(rig: PoolRig) -> None:
    volume = rig.volumes.create("data", 1)
    rig.volumes.make_durable()

    assert rig.volumes.holds(volume)
    assert not rig.pool.volumes(OTHER).holds(volume)
