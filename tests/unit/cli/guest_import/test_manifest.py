"""The digests of an OVF package."""

import hashlib
from pathlib import Path

import pytest

from fleet.cli.guest_import import manifest
from fleet.cli.guest_import.plan import Choices, plan_import
from fleet.cli.guest_import.source_guest import BadGuest
from tests.support.guests.descriptions import OVF, archive_of, read, refusal

DISK = b"disk" * 128
SHA256 = hashlib.sha256(DISK).hexdigest()


@pytest.mark.parametrize(
    "line",
    [
        f"SHA256(web.vmdk)= {SHA256}\n",
        f"SHA2-256(./WEB.vmdk)={SHA256.upper()}\r\n",
        f"SHA1 (web.vmdk) = {hashlib.sha1(DISK, usedforsecurity=False).hexdigest()}",
        f"\ufeffSHA512(web.vmdk)= {hashlib.sha512(DISK).hexdigest()}",
        f"{SHA256}  web.vmdk",
    ],
    ids=range(5),
)
def test_changed_disk_is_noticed(tmp_path: Path, line: str) -> None:
    ova = tmp_path / "web.ova"
    content = archive_of({"web.ovf": OVF, "web.vmdk": DISK, "other name.mf": line})
    (digest,) = read(ova, content).digests
    manifest.verify(digest)

    ova.write_bytes(content.replace(DISK, DISK.capitalize()))

    with pytest.raises(BadGuest, match="digest that its manifest lists"):
        manifest.verify(digest)


@pytest.mark.parametrize("is_archive", [True, False])
@pytest.mark.parametrize(
    ("manifests", "is_omitted"), [({"web.mf": ""}, True), ({"web.mf": f"{SHA256}  web.vmdk"}, False), ({}, False)]
)
def test_disk_that_the_manifest_omits_gets_a_warning(
    tmp_path: Path, manifests: dict[str, str], *, is_omitted: bool, is_archive: bool
) -> None:
    if is_archive:
        guest = read(tmp_path / "web.ova", archive_of({"web.ovf": OVF, "web.vmdk": DISK, **manifests}))
    else:
        (tmp_path / "web.vmdk").write_bytes(DISK)
        for name, text in manifests.items():
            (tmp_path / name).write_text(text)
        guest = read(tmp_path / "web.ovf", OVF)

    plan = plan_import(guest, Choices(name="web", is_admin=True), [])

    assert any("no digest of disk1" in warning for warning in plan.warnings) is is_omitted


def test_description_is_checked_at_once(tmp_path: Path) -> None:
    (tmp_path / "web.mf").write_text(f"SHA256(web.ovf)= {hashlib.sha256(OVF.encode()).hexdigest()}")

    assert read(tmp_path / "web.ovf", OVF).digests == ()
    assert "'web.ovf' does not have the SHA256 digest" in refusal(tmp_path / "web.ovf", OVF + "\n")


def test_manifest_reaches_no_file_outside(tmp_path: Path) -> None:
    (tmp_path / "guest").mkdir()
    (tmp_path / "secret").write_bytes(DISK)
    (tmp_path / "guest/web.mf").write_text(f"SHA256(../secret)= {SHA256}\nSHA256({tmp_path}/secret)= {SHA256}")

    assert read(tmp_path / "guest/web.ovf", OVF).digests == ()


def test_replaced_disk_is_not_checked(tmp_path: Path) -> None:
    (tmp_path / "web.vmdk").write_bytes(DISK)
    (tmp_path / "web.mf").write_text(f"SHA256(web.vmdk)= {SHA256}")

    assert len(read(tmp_path / "web.ovf", OVF, {"disk1": tmp_path / "web.vmdk"}).digests) == 1
    assert read(tmp_path / "web.ovf", OVF, {"disk1": tmp_path / "converted.qcow2"}).digests == ()


def test_line_that_is_no_digest_is_refused(tmp_path: Path) -> None:
    (tmp_path / "web.mf").write_text(f"\nSHA256(web.vmdk)= {SHA256[:-1]}")

    assert "line 2 of 'web.mf' is not a digest" in refusal(tmp_path / "web.ovf", OVF)
