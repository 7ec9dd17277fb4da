"""What the layout of ADR 54 assumes of a real Ceph."""

import errno
import subprocess
from dataclasses import replace
from pathlib import Path

import pytest

from fleet.disk_stream.sums import BLOCK_BYTES
from fleet.model.base.units import GIB, MIB
from fleet.model.disks import ROOT, Disk
from fleet.model.domains.driver_errors import HypervisorError, refused
from fleet.model.operations.progress import never, no_progress
from fleet.storage.markers import Markers
from fleet.storage.rbd.bases import BaseImages
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.obstacles import obstacle_to_removal
from fleet.storage.stale_copy import delete_stale_copies
from tests.servers import wait_until
from tests.support.storage.ceph import Ceph
from tests.support.storage.rbd_images import GUEST, OTHER, images_in, opened, volumes_of

pytestmark = [pytest.mark.system, pytest.mark.usefixtures("ceph_commands")]

WRITES_MAX = 60


@pytest.fixture(scope="module")
def shared_pool(ceph: Ceph) -> str:
    return ceph.new_pool()


@pytest.fixture
def images(ceph: Ceph, shared_pool: str) -> RbdImages:
    return images_in(ceph, shared_pool)


@pytest.fixture
def file(tmp_path: Path) -> Path:
    path = tmp_path / f"{'a' * 64}.raw"
    path.write_bytes(b"image".ljust(MIB + 1))
    return path


@pytest.mark.parametrize("command", [("rbd", "info"), ("rados", "stat")], ids=["rbd", "rados"])
def test_only_a_missing_image_is_not_found(ceph: Ceph, images: RbdImages, tmp_path: Path, command: tuple) -> None:
    def error_number(pool: str = images.ceph_pool, **changes: str) -> int:
        with pytest.raises(OSError, match="missing") as caught:
            replace(images.ceph, **changes).run(*command, "--pool", pool, "missing")
        assert part_of_key not in str(caught.value)
        return caught.value.errno

    part_of_key = ceph.key_file.read_text()[3:24]
    damaged = tmp_path / "damaged"
    damaged.write_text(part_of_key)

    assert [
        error_number(),
        error_number("other"),
        error_number(key_file=str(ceph.blocklist_key_file)),
        error_number(key_file=str(ceph.blocklist_key_file), user="fleet-blocklist"),
        error_number(key_file=str(damaged)),
    ] == [errno.ENOENT, errno.ENXIO, errno.EACCES, errno.EPERM, errno.ENOTCONN]


def test_clone_during_an_eviction_keeps_its_data(ceph: Ceph, images: RbdImages, file: Path, tmp_path: Path) -> None:
    bases = BaseImages(images, lambda: GIB)
    first = volumes_of(images, tmp_path)
    second = volumes_of(images, tmp_path, OTHER)
    clones = [first.create(ROOT, 1, image=file)]
    evicting = RbdImages(images.ceph, images.ceph_pool, images.prefix.removeprefix("fleet-").removesuffix("."))
    evicting.clones = lambda _base: []  # it has asked before the clone was made

    assert replace(bases, images=evicting).evict(0) == 0
    clones.append(second.create(ROOT, 1, image=file))

    assert [ceph.read(clone.location, 0, 5) for clone in clones] == [b"image", b"image"]
    assert not first.create(ROOT, 1, image=file).is_new
    first.delete_all()
    second.delete_all()
    assert bases.evict() == 0
    bases.evict(0)
    assert images.names() == []


def test_alias_of_a_killed_rename_frees_its_name(ceph: Ceph, images: RbdImages) -> None:
    images.write("disk", b"data")
    id_object = f"rbd_id.{images.prefix}"
    ceph.run("rados", "--pool", images.ceph_pool, "cp", f"{id_object}disk", f"{id_object}alias")

    assert images.ensure("alias", MIB)
    images.remove("alias")

    assert images.read("disk") == b"data"


def test_blocks_arrive_in_a_thin_image(ceph: Ceph, images: RbdImages) -> None:
    indexes = [0, 1, 3, *range(60, 70), GIB // BLOCK_BYTES - 1]
    images.create("new", GIB)

    images.write_blocks("new", ((index, bytes([index % 251 + 1]) * BLOCK_BYTES) for index in indexes))

    expected = b"".join(bytes([index + 1 if index in indexes else 0]) * BLOCK_BYTES for index in range(72))
    assert ceph.read(images.location("new"), 0, len(expected)) == expected
    assert ceph.read(images.location("new"), GIB - 1, 1) == bytes([indexes[-1] % 251 + 1])
    assert (images.info("new").size_bytes, images.own_bytes("new")) == (GIB, 3 * 4 * MIB)


def test_failed_write_of_a_block_is_reported(images: RbdImages) -> None:
    images.create("small", MIB)
    with pytest.raises(OSError, match="import-diff"):
        images.write_blocks("small", [(1000, b"x" * BLOCK_BYTES)])


def test_image_of_a_broken_stream_can_be_discarded_at_once(images: RbdImages, tmp_path: Path) -> None:
    def blocks():
        yield from ((index, b"x" * BLOCK_BYTES) for index in range(200))
        raise refused("damaged")

    volumes = volumes_of(images, tmp_path)
    with pytest.raises(HypervisorError, match="damaged"):
        volumes.take_in(Disk("data", 1, "vms"), tmp_path / "transit", blocks(), needed_bytes=0, reserved_bytes=0)
    volumes.discard_taken_in()
    assert images.names() == []


def test_full_pool_deletes_all_but_an_open_disk(ceph: Ceph, images: RbdImages, file: Path, tmp_path: Path) -> None:
    volumes = volumes_of(images, tmp_path)
    Markers(volumes, "a").creating()
    root = volumes.create(ROOT, 1, image=file)
    volumes.create("data", 1)
    volumes.save_variables(b"variables")
    with opened(ceph.qemu_name(root.location)), pytest.raises(OSError, match="watchers"):
        volumes.delete_all()
    assert (volumes.names(), volumes.saved_variables()) == ({ROOT}, b"variables")

    with ceph.full(images.ceph_pool):
        volumes.require_unused()
        delete_stale_copies([volumes])
        volumes.discard_taken_in()
        volumes.delete_all()
        BaseImages(images, lambda: 0).evict(0)
        assert images.names() == []


def test_delete_removes_what_forks_have_left_and_nothing_of_an_operator(
    ceph: Ceph, images: RbdImages, tmp_path: Path
) -> None:
    source = volumes_of(images, tmp_path)
    fork = volumes_of(images, tmp_path, OTHER)
    original = source.create("data", 1)
    for tag in ("captured", "cloned"):
        copy = fork.begin_copy(tag, Disk("data", 1, "vms"), original)
        fork.clone(tag, original).capture(60)
    images.flatten = lambda *_: None
    fork.clone("cloned", original).fill(lambda _percent: None)
    with pytest.raises(OSError, match="still depends"):
        fork.finish_copy(copy)
    snapshot = f"{original.location}@fork.mine"
    foreign_clone = f"{images.ceph_pool}/{OTHER}.copy.mine"
    ceph.run("rbd", "snap", "create", snapshot)
    ceph.run("rbd", "clone", "--rbd-default-clone-format", "2", snapshot, foreign_clone)

    source.delete_all()

    [kept] = [name for name in images.names() if name.startswith(f"{GUEST}.aside.undeletable-")]
    assert images.snapshots(kept) == ["fork.mine"]
    assert "has the snapshot fork.mine" in obstacle_to_removal(images, kept)
    ceph.run("rbd", "snap", "rm", f"{images.location(kept)}@fork.mine")
    assert "has a clone" in obstacle_to_removal(images, kept)
    ceph.run("rbd", "rm", foreign_clone)
    assert obstacle_to_removal(images, kept) is None
    images.remove(kept)
    assert fork.copy_tags() == ["captured"]
    fork.discard_copy("captured")
    assert images.names() == []


def is_killed(images: RbdImages, writes: int, *arguments: str) -> bool:
    """Kill `rbd` when it has sent so many writes. Delayed replies keep it from getting much further."""
    options = images.ceph.options() | {
        "debug_ms": "1",
        "log_to_stderr": "true",
        "ms_inject_delay_type": "osd",
        "ms_inject_delay_probability": "1",
        "ms_inject_delay_max": "0.02",
    }
    command = ["rbd", *(f"--{name}={value}" for name, value in options.items()), *arguments]
    with subprocess.Popen(command, stderr=subprocess.PIPE) as rbd:
        sent = (line for line in rbd.stderr if b"osd_op(" in line and b"+write" in line)
        for number, _line in enumerate(sent, start=1):
            if number == writes:
                rbd.kill()
                return True
    assert writes > 1
    return False


@pytest.mark.soak
@pytest.mark.timeout(900)
def test_commands_can_be_killed_after_any_write(ceph: Ceph, images: RbdImages, file: Path) -> None:
    bases = BaseImages(images, lambda: GIB)
    bases.ensure_clone("first", GIB, file, no_progress, never)
    base = bases.find(file)
    cases = []
    for verb in ("create", "clone", "mv", "rm"):
        for writes in range(1, WRITES_MAX):
            name = f"{verb}-{writes}"
            cases.append((verb, name))
            if verb in {"mv", "rm"}:
                images.clone(base, f"{name}-old" if verb == "mv" else name)
            arguments = {
                "create": ["--size", "1G"],
                "clone": ["--rbd-default-clone-format", "2", f"{images.location(base)}@base"],
                "mv": [images.location(f"{name}-old")],
                "rm": [],
            }
            if not is_killed(images, writes, verb, *arguments[verb], images.location(name)):
                break
    images.create("last", MIB)
    with subprocess.Popen(
        ["rbd", "-c", ceph.admin_config_file, "watch", images.location("last")], stdin=subprocess.PIPE
    ) as last:
        wait_until(lambda: images.watchers("last"), seconds=60, what="the last watch")
        last.kill()
    wait_until(lambda: not images.watchers("last"), seconds=120, what="the end of the killed clients' watches")

    listed = images.names()
    for verb, name in cases:
        if verb == "create":
            images.ensure(name, GIB)
        elif verb == "clone":
            bases.ensure_clone(name, GIB, file, no_progress, never)
            assert images.info(name).id in images.clones(base), name
        elif verb == "mv":
            if f"{name}-old" in listed:
                images.rename(f"{name}-old", name)
            assert images.ensure(f"{name}-old", MIB), name
            images.remove(f"{name}-old")
        if verb != "rm":
            assert ceph.read(images.location(name), 0, 5) == (bytes(5) if verb == "create" else b"image"), name
        images.remove(name)
    images.remove_all(["first", "last"])
    bases.evict(0)
    assert images.names() == []
