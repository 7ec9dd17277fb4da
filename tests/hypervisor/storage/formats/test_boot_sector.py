"""A disk's first sector is found in every layout that qemu-img writes."""

from __future__ import annotations

import io
from pathlib import Path

from fleet.storage.formats.image_file import read_facts
from tests.hypervisor.conftest import LibvirtHost
from tests.hypervisor.image_files import partitioned, qcow2, raw

LAYOUTS = (
    [],
    ["-c"],
    ["-c", "-o", "compression_type=zstd"],
    ["-c", "-o", "cluster_size=2M"],
    ["-o", "compat=0.10,cluster_size=512"],
    ["-o", "extended_l2=on"],
)


def uefi_only(content: bytes) -> bool:
    return read_facts(io.BytesIO(content), "x.img", len(content)).uefi_only


def test_only_partitions_without_boot_code_need_uefi() -> None:
    assert uefi_only(partitioned(boot_code=b""))
    assert not uefi_only(partitioned(boot_code=b"\xeb\x63\x90"))
    assert not uefi_only(raw())
    assert not uefi_only(qcow2())


def test_sector_is_read_inside_qcow2(libvirt_host: LibvirtHost, tmp_path: Path) -> None:
    source = tmp_path / "a.raw"
    made = tmp_path / "a.qcow2"
    for boot_code, expected in ((b"", True), (b"\xeb\x63\x90", False)):
        source.write_bytes(partitioned(boot_code=boot_code))
        for options in LAYOUTS:
            libvirt_host.run(["qemu-img", "convert", *options, "-O", "qcow2", source, made])
            assert uefi_only(made.read_bytes()) is expected, options
