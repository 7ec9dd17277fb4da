"""Checks of a file before it becomes an image: each kind of unusable file has its own message."""

from __future__ import annotations

import io
import os
import struct
from pathlib import Path

import pytest

from fleet.model.image import ImageFormat
from fleet.storage.formats.image_file import BadImage, Facts, check_initrd, read_facts, read_new_facts
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.image_files import arm64_kernel, bzimage, partitioned, qcow2, raw

GPT_LAST_SECTOR = 8191


def facts(content: bytes) -> Facts:
    return read_facts(io.BytesIO(content), "x.img", len(content))


def test_disks_tell_their_size_rounded_up_to_whole_gib() -> None:
    assert facts(qcow2(3 * 1024**3 + 1)) == Facts(ImageFormat.QCOW2, disk_bytes=3 * 1024**3 + 1)
    assert facts(qcow2(3 * 1024**3 + 1)).min_disk_gb == 4
    assert facts(raw()) == Facts(ImageFormat.RAW, disk_bytes=4096 * 512)
    assert facts(raw()).min_disk_gb == 1


def test_kernels_tell_their_architecture() -> None:
    assert facts(bzimage()) == Facts(ImageFormat.KERNEL, "amd64")
    assert facts(arm64_kernel()) == Facts(ImageFormat.KERNEL, "arm64")
    assert facts(arm64_kernel()).min_disk_gb == 0


@pytest.mark.parametrize(
    ("content", "problem"),
    [
        (b"", "is empty"),
        (qcow2()[: 4 * 65_536], "is truncated"),
        (qcow2()[: 3 * 65_536], "is truncated"),
        (qcow2()[:65_536] + b"\xff" * 65_536 + qcow2()[2 * 65_536 :], "is damaged"),
        (qcow2()[:50], "x.img "),
        (qcow2(backing=200), "backing file; join them with: qemu-img convert"),
        (qcow2(features=1 << 2), "keeps its data in another file"),
        (qcow2(extension=0x44415441), "keeps its data in another file"),
        (qcow2(encryption=2), "is encrypted"),
        (qcow2(features=1 << 1), "is marked as corrupt"),
        (qcow2(features=1 << 20), "not known here"),
        (bzimage()[:-1000], "is truncated"),
        (raw()[:-100], "not a multiple of 512"),
        (raw()[:512] + b"EFI PART" + bytes(24) + GPT_LAST_SECTOR.to_bytes(8, "little") + bytes(472), "is truncated"),
        (b"KDMV" + bytes(1020), "is a VMDK image; convert it with: qemu-img convert -O qcow2 x.img"),
        (b"# Disk DescriptorFile\nversion=1\n".ljust(512), "VMDK description"),
        (b"<<< Oracle VM VirtualBox Disk Image >>>\n".ljust(0x40) + b"\x7f\x10\xda\xbe" + bytes(956), "is a VDI image"),
        (b"vhdxfile" + bytes(1016), "is a VHDX image"),
        (b"\x1f\x8b\x08" + bytes(1021), r"compressed \(gz\); unpack it first, with: gunzip x.img"),
        (b"\xfd7zXZ\0" + bytes(1018), r"compressed \(xz\)"),
        (b"LUKS\xba\xbe" + bytes(1018), "is encrypted"),
        (b"\n<!DOCTYPE html><title>404</title>".ljust(1024), "is a web page"),
        (b"<?xml version='1.0'?><Error>".ljust(1024), "is a web page"),
        (b"my notes\n".ljust(512), "is a text"),
        (b'{"message": "Not Found"}', "is a text"),
        (raw() + b"conectix".ljust(512, b"\0"), "is a VHD image"),
        (bytes(1080) + b"\x53\xef" + bytes(966), "has no boot sector"),
    ],
)
def test_unusable_file_is_named_with_problem(content: bytes, problem: str) -> None:
    with pytest.raises(BadImage, match=problem) as refused:
        facts(content)
    assert str(refused.value).startswith("x.img ")


def test_hybrid_cdrom_is_an_iso_only_as_a_new_image() -> None:
    hybrid = (raw()[:0x8000] + b"\1CD001").ljust(len(raw()), b"\0")

    assert facts(hybrid).format is ImageFormat.RAW
    assert read_new_facts(io.BytesIO(hybrid), "x.iso", len(hybrid)).format is ImageFormat.ISO


def efi_kernel() -> bytes:
    """For arm64, with one section."""
    head = struct.pack("<2s54x4sI4sHH16x16xII16x", b"MZ", b"ARM\x64", 64, b"PE", 0xAA64, 1, 3584, 512)
    return head.ljust(4096, b"k")


@pytest.mark.parametrize("whole", [efi_kernel(), bzimage(), partitioned(boot_code=b"")], ids=["arm64", "amd64", "MBR"])
def test_new_image_is_refused_at_each_cut(whole: bytes) -> None:
    read_new_facts(io.BytesIO(whole), "x", len(whole))
    for length in range(1024, len(whole), len(whole) // 64):
        with pytest.raises(BadImage, match="is truncated"):
            read_new_facts(io.BytesIO(whole[:length]), "x", length)


def test_partial_file_gets_only_header_checks() -> None:
    head = qcow2()[:65_536]
    assert read_facts(io.BytesIO(head), "x", 5 * 65_536, head_only=True).disk_bytes == 3 * 1024**3
    with pytest.raises(BadImage, match="is truncated"):
        read_facts(io.BytesIO(head), "x", 2 * 65_536, head_only=True)


def test_initramfs_must_be_plain_or_compressed_archive() -> None:
    for good in (b"070701", b"\x1f\x8b", b"\x28\xb5\x2f\xfd"):
        check_initrd(io.BytesIO(good.ljust(99)), "x", 99)
    for bad in (raw(), b"<html>", b""):
        with pytest.raises(BadImage):
            check_initrd(io.BytesIO(bad), "x", len(bad))


def test_qemu_img_files_pass_and_any_truncation_is_detected(libvirt_host: LibvirtHost, tmp_path: Path) -> None:
    source, made = tmp_path / "a.raw", tmp_path / "a.qcow2"
    source.write_bytes(b"\x55" + os.urandom(3 * 1024**2 - 1))
    for options in (["-c"], ["-o", "compat=0.10"], ["-o", "refcount_bits=1"], ["-o", "cluster_size=2M"]):
        libvirt_host.run(["qemu-img", "convert", *options, "-O", "qcow2", source, made])
        content = made.read_bytes()

        assert facts(content).disk_bytes == 3 * 1024**2
        for part in (0.1, 0.5, 0.7):
            with pytest.raises(BadImage):
                facts(content[: int(len(content) * part)])
