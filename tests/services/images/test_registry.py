"""Adding and removing images: accepted sources, and cleanup of refused files."""

from __future__ import annotations

import os
import time
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest

from fleet import bootstrap
from fleet.config import load_settings
from fleet.ledger.db.database import Database
from fleet.ledger.records import images as ledger
from fleet.model.errors import Conflict, Forbidden, InvalidRequest, NotFound
from fleet.model.image import Firmware, ImageFile, ImageFormat
from fleet.services.access.authentication import Caller
from fleet.services.base.context import Context
from fleet.services.images import boot_check, copies, image_store, registry, url_import
from fleet.services.images.registry import NewImage, Source
from tests.hypervisor.image_files import arm64_kernel, bzimage, digest, partitioned, qcow2, raw, serving
from tests.support.storage.boot_disks import uefi_disk

ADMIN = Caller(namespace="system", key="ops")
INITRD = b"070701".ljust(512, b"x")
Put = Callable[[bytes], Source]


@pytest.fixture
def ctx(db: Database, tmp_path: Path) -> Context:
    settings = load_settings(None, {"FLEET_BLOBS_PATH": str(tmp_path / "blobs")})
    return bootstrap.with_parts(settings, db, lambda _wake: None, {})


@pytest.fixture
def upload(ctx: Context) -> Put:
    def put(content: bytes) -> Source:
        partial_file = image_store.PartialFile(image_store.ImageStore(ctx.settings.blobs_path))
        partial_file.write(content)
        partial_file.keep(digest(content))
        partial_file.close()
        return Source(sha256=digest(content))

    return put


def stored(ctx: Context) -> set[str]:
    folder = Path(ctx.settings.blobs_path) / "images"
    return {path.name for path in folder.glob("*") if not path.name.startswith((".uploads-lock", ".new-"))}


def refusal(ctx: Context, **wanted: object) -> str:
    with pytest.raises(InvalidRequest) as refused:
        registry.add(ctx, ADMIN, NewImage(name="x", **wanted), None)  # type: ignore[arg-type]
    assert stored(ctx) == set()
    assert ledger.get(ctx.database, "x") is None
    return refused.value.detail


def test_uploaded_disk_becomes_public_image(ctx: Context, upload: Put) -> None:
    made = registry.add(ctx, ADMIN, NewImage(name="debian-12-arm64", file=upload(qcow2())), None)

    assert (made.format, made.arch, made.min_disk_gb) == (ImageFormat.QCOW2, "arm64", 3)
    assert registry.get(ctx, "debian-12-arm64") == made


def test_add_that_loses_its_name_at_the_commit_leaves_no_file(ctx: Context, upload: Put, monkeypatch) -> None:
    commit = ledger.add

    def commit_after_a_rival(db, image, keyed, by):
        commit(db, replace(image, id=ctx.new_uuid(), file=ImageFile("0" * 64, 1)), by=by)
        return commit(db, image, keyed, by=by)

    monkeypatch.setattr(ledger, "add", commit_after_a_rival)

    with pytest.raises(Conflict, match="is there already"):
        registry.add(ctx, ADMIN, NewImage(name="debian", file=upload(raw())), None)

    assert stored(ctx) == set()


def test_firmware_is_uefi_on_arm64_and_without_boot_code(ctx: Context, upload: Put) -> None:
    assert "has no BIOS" in refusal(ctx, file=upload(raw()), arch="arm64", firmware=Firmware.BIOS)
    hybrid = upload(partitioned(boot_code=b"\xeb\x63"))
    uefi_only = upload(partitioned(boot_code=b""))
    for wanted, firmware in (
        (NewImage(name="hybrid", file=hybrid, arch="amd64"), Firmware.BIOS),
        (NewImage(name="chosen", file=hybrid, arch="amd64", firmware=Firmware.UEFI), Firmware.UEFI),
        (NewImage(name="arm", file=hybrid, arch="arm64"), Firmware.UEFI),
        (NewImage(name="detected", file=uefi_only, arch="amd64"), Firmware.UEFI),
    ):
        registry.add(ctx, ADMIN, wanted, None)
        assert registry.get(ctx, wanted.name).firmware is firmware, wanted.name


def test_loader_outranks_boot_code_and_names(ctx: Context, upload: Put) -> None:
    assert "only for armhf" in refusal(ctx, file=upload(uefi_disk("BOOTARM EFI")))

    windows = registry.add(ctx, ADMIN, NewImage(name="for-arm64-builds", file=upload(uefi_disk())), None)
    arm = registry.add(ctx, ADMIN, NewImage(name="a", file=upload(uefi_disk("BOOTAA64EFI")), file_name="amd64"), None)
    named = registry.add(ctx, ADMIN, NewImage(name="b", file=upload(qcow2()), file_name="b-arm64.qcow2"), None)
    forced = registry.add(ctx, ADMIN, NewImage(name="c", file=upload(uefi_disk()), firmware=Firmware.BIOS), None)

    assert (windows.arch, windows.firmware, boot_check.warnings_about(ctx, windows)) == ("amd64", Firmware.UEFI, [])
    assert (arm.arch, named.arch) == ("arm64", "arm64")
    assert "only for UEFI" in boot_check.warnings_about(ctx, forced)[0]


def test_kernel_needs_its_initramfs_and_disk_has_none(ctx: Context, upload: Put) -> None:
    made = registry.add(ctx, ADMIN, NewImage(name="tiny", file=upload(bzimage()), initrd=upload(INITRD)), None)
    assert (made.format, made.arch, made.min_disk_gb) == (ImageFormat.KERNEL, "amd64", 0)
    registry.remove(ctx, ADMIN, "tiny")

    assert "needs an initramfs" in refusal(ctx, file=upload(bzimage()))
    assert "only a Linux kernel" in refusal(ctx, file=upload(qcow2()), initrd=upload(INITRD))
    assert "is not an initramfs" in refusal(ctx, file=upload(bzimage()), initrd=upload(raw()))


def test_unusable_uploads_are_refused_and_deleted(ctx: Context, upload: Put) -> None:
    assert "backing file" in refusal(ctx, file=upload(qcow2(backing=99)))
    assert "data in another file" in refusal(ctx, file=upload(qcow2(features=4)))
    assert "is truncated" in refusal(ctx, file=upload(qcow2()[:200_000]))
    assert "is a kernel for arm64, not for amd64" in refusal(
        ctx, file=upload(arm64_kernel()), initrd=upload(INITRD), arch="amd64"
    )
    assert "needs a disk of 3 GiB, not 2" in refusal(ctx, file=upload(qcow2()), min_disk_gb=2)
    assert "no file with this digest" in refusal(ctx, file=Source(sha256="0" * 64))


def test_kernel_waits_for_upload_of_its_initramfs(ctx: Context, upload: Put) -> None:
    wanted = NewImage(name="tiny", file=upload(bzimage()), initrd=Source(sha256=digest(INITRD)))
    with pytest.raises(InvalidRequest) as refused:
        registry.add(ctx, ADMIN, wanted, None)
    assert refused.value.extra["not_uploaded"] == [digest(INITRD)]
    upload(INITRD)
    assert registry.add(ctx, ADMIN, wanted, None).name == "tiny"


def test_file_of_api_host_is_copied(ctx: Context, tmp_path: Path) -> None:
    path = tmp_path / "my disk.qcow2"
    path.write_bytes(qcow2())
    path.chmod(0o644)
    made = registry.add(ctx, ADMIN, NewImage(name="a", file=Source(path=str(path)), min_disk_gb=9), None)
    path.unlink()

    assert made.min_disk_gb == 9
    assert stored(ctx) == {digest(qcow2())}


def test_only_world_readable_regular_files_are_copied(ctx: Context, tmp_path: Path) -> None:
    path, pipe = tmp_path / "disk", tmp_path / "pipe"
    path.write_bytes(raw())
    path.chmod(0o600)
    os.mkfifo(pipe)

    assert "chmod o+r" in refusal(ctx, file=Source(path=str(path)))
    assert "not a regular file" in refusal(ctx, file=Source(path=str(pipe)))
    assert "not a regular file" in refusal(ctx, file=Source(path="/dev/zero"))
    assert "cannot be read on the API host" in refusal(ctx, file=Source(path=str(tmp_path / "absent")))
    path.chmod(0o644)
    assert f"has the SHA-256 {digest(raw())}" in refusal(ctx, file=Source(path=str(path), sha256="0" * 64))


def test_url_is_verified_and_copied(ctx: Context) -> None:
    disk = qcow2()
    with serving({"a.qcow2": disk}) as web:
        url = f"{web.url}/a.qcow2"
        assert f"has the SHA-256 {digest(disk)}" in refusal(ctx, file=Source(url=url, sha256="1" * 64))
        web.cut_after = 100_000
        assert "ended after 100000" in refusal(ctx, file=Source(url=url))
        assert "404" in refusal(ctx, file=Source(url=f"{web.url}/absent"))
        assert "cannot be fetched by the API" in refusal(ctx, file=Source(url=url.replace("http", "https")))
        web.cut_after = None
        learned = registry.add(ctx, ADMIN, NewImage(name="a", file=Source(url=url)), None)
        web.length, web.ranges = False, False
        known = registry.add(ctx, ADMIN, NewImage(name="b", file=Source(url=url, sha256=digest(disk))), None)
    assert (learned.file.sha256, learned.file.size_bytes, learned.file.url) == (digest(disk), len(disk), url)
    assert known.file == learned.file
    os.utime(image_store.ImageStore(ctx.settings.blobs_path).path(digest(disk)), (0, 0))
    registry.delete_unneeded(ctx)
    assert stored(ctx) == {digest(disk)}


def test_url_is_accepted_without_copy_if_store_is_full(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(image_store, "FREE_BYTES_MIN", 2**60)
    with serving({"a": qcow2(), "cut": qcow2()[:-65_536]}) as web:
        assert "is truncated" in refusal(ctx, file=Source(url=f"{web.url}/cut"))
        web.cut_ranges_after = 13
        made = registry.add(ctx, ADMIN, NewImage(name="a", file=Source(url=f"{web.url}/a")), None)
    assert made.file.sha256 == digest(qcow2())
    assert not copies.has_copy(ctx, made)


def test_file_without_length_needs_proof_that_it_is_whole(ctx: Context) -> None:
    disk = partitioned(boot_code=b"\xeb")
    with serving({"plain": raw(), "partitioned": disk}) as web:
        web.length = False
        web.cut_after = 2**20
        for name, problem in (("plain", "may be cut off"), ("partitioned", "is truncated")):
            assert problem in refusal(ctx, file=Source(url=f"{web.url}/{name}"))
        web.cut_after = None
        registry.add(ctx, ADMIN, NewImage(name="by-range", file=Source(url=f"{web.url}/plain")), None)
        web.ranges = False
        registry.add(ctx, ADMIN, NewImage(name="by-table", file=Source(url=f"{web.url}/partitioned")), None)
        with_digest = Source(url=f"{web.url}/plain", sha256=digest(raw()))
        registry.add(ctx, ADMIN, NewImage(name="by-digest", file=with_digest), None)
    assert stored(ctx) == {digest(raw()), digest(disk)}


def test_name_of_another_architecture_is_refused_unless_arch_is_given(ctx: Context) -> None:
    with serving({"debian-12-ppc64el.qcow2": qcow2()}) as web:
        source = Source(url=f"{web.url}/debian-12-ppc64el.qcow2")
        assert "its name says ppc64el" in refusal(ctx, file=source)
        assert registry.add(ctx, ADMIN, NewImage(name="a", file=source, arch="amd64"), None).arch == "amd64"


def test_refused_folder_is_not_left_open(ctx: Context, tmp_path: Path) -> None:
    folder = tmp_path / "folder"
    folder.mkdir()
    assert "not a regular file" in refusal(ctx, file=Source(path=str(folder)))
    assert folder not in [link.resolve() for link in Path("/proc/self/fd").iterdir()]


def test_slow_download_goes_on_but_a_trickle_ends(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    disk = raw().ljust(8 * 2**20, b"x")
    monkeypatch.setattr(registry, "HAND_OVER_SECONDS", 0)
    clock = count(time.monotonic())  # each piece takes a second
    monkeypatch.setattr(url_import, "time", SimpleNamespace(monotonic=clock.__next__))
    with serving({"a.raw": disk}) as web:
        source = Source(url=f"{web.url}/a.raw")
        monkeypatch.setattr(url_import, "PIECE_BYTES", 1)
        assert "has stalled" in refusal(ctx, file=source)

        monkeypatch.setattr(url_import, "PIECE_BYTES", 1024)
        registry.add(ctx, ADMIN, NewImage(name="a", file=source), None)

    assert stored(ctx) == {digest(disk)}


def test_slow_download_with_digest_is_left_to_the_nodes(ctx: Context, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry, "HAND_OVER_SECONDS", 0)
    with serving({"a.qcow2": qcow2()}) as web:
        source = Source(url=f"{web.url}/a.qcow2", sha256="1" * 64)
        assert registry.add(ctx, ADMIN, NewImage(name="a", file=source), None).file.sha256 == "1" * 64


def test_truncated_file_behind_url_is_refused(ctx: Context) -> None:
    with serving({"a.qcow2": qcow2()[:-65_536]}) as web:
        assert "a.qcow2 is truncated" in refusal(ctx, file=Source(url=f"{web.url}/a.qcow2"))


def test_error_page_behind_url_is_refused(ctx: Context) -> None:
    with serving({"a.qcow2": b"<html>please log in</html>"}) as web:
        assert "a.qcow2 is a web page" in refusal(ctx, file=Source(url=f"{web.url}/a.qcow2"))


def test_removal_deletes_files_that_no_other_image_has(ctx: Context, upload: Put) -> None:
    for name in ("a", "b"):
        registry.add(ctx, ADMIN, NewImage(name=name, file=upload(qcow2())), None)
    registry.remove(ctx, ADMIN, "a")
    assert stored(ctx) == {digest(qcow2())}
    registry.remove(ctx, ADMIN, "b")
    assert stored(ctx) == set()
    with pytest.raises(NotFound):
        registry.remove(ctx, ADMIN, "b")


def test_files_outlast_an_empty_ledger_and_a_refused_addition(ctx: Context, upload: Put) -> None:
    source = upload(qcow2())
    registry.add(ctx, ADMIN, NewImage(name="a", file=source), None)
    ctx.database.unit(lambda conn: conn.exec_driver_sql("DELETE FROM images"))
    path = image_store.ImageStore(ctx.settings.blobs_path).path(source.sha256)
    partial_file = path.with_name(".upload-1")
    partial_file.touch()
    for old in (path, partial_file):
        os.utime(old, (time.time() - 90_000,) * 2)

    registry.delete_unneeded(ctx)
    with pytest.raises(InvalidRequest, match="only a Linux kernel"):
        registry.add(ctx, ADMIN, NewImage(name="a", file=source, initrd=source), None)

    assert stored(ctx) == {source.sha256}
    assert registry.unknown_files(ctx) == [path]


@pytest.mark.parametrize(("age_seconds", "stays"), [(60, False), (-60, True)])
def test_a_removal_covers_only_earlier_copies_on_other_hosts(ctx: Context, upload: Put, age_seconds, stays) -> None:
    registry.add(ctx, ADMIN, NewImage(name="a", file=upload(qcow2())), None)
    registry.remove(ctx, ADMIN, "a")
    copy = image_store.ImageStore(ctx.settings.blobs_path).path(digest(qcow2()))
    copy.write_bytes(qcow2())
    os.utime(copy, (time.time() - age_seconds,) * 2)
    registry.delete_unneeded(ctx)
    assert copy.exists() is stays


def test_taken_name_and_full_disk_are_conflicts(ctx: Context, upload: Put, monkeypatch: pytest.MonkeyPatch) -> None:
    registry.add(ctx, ADMIN, NewImage(name="a", file=upload(qcow2())), None)
    with pytest.raises(Conflict, match="a is there already"):
        registry.add(ctx, ADMIN, NewImage(name="a", file=upload(raw())), None)
    assert stored(ctx) == {digest(qcow2())}
    monkeypatch.setattr(image_store, "FREE_BYTES_MIN", 2**60)
    with pytest.raises(Conflict, match="no space for the file"):
        upload(raw(8))
    assert digest(raw(8)) not in stored(ctx)


def test_only_admin_changes_images(ctx: Context) -> None:
    other = Caller(namespace="ci", key="first")
    with pytest.raises(Forbidden):
        registry.add(ctx, other, NewImage(name="a", file=Source(sha256="0" * 64)), None)
    with pytest.raises(Forbidden):
        registry.remove(ctx, other, "a")
