"""A VMDK with snapshots becomes the disk that its guest last saw. The real qemu-img reads each format."""

import os
import random
import struct
import subprocess
from pathlib import Path

import pytest

from fleet.cli.disk_import import conversion, formats
from fleet.model.base.units import MIB
from fleet.storage.formats.image_file import BadImage

DATA = random.Random(1).randbytes(2 * MIB)
CHANGE = b"\x07" * 4096
SECTORS = len(DATA) // 512


@pytest.fixture(autouse=True)
def folder(qemu_img: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("web-flat.vmdk").write_bytes(DATA)
    describe("web.vmdk", "CID=0000000a", "parentCID=ffffffff", f'RW {SECTORS} VMFS "web-flat.vmdk"')


def describe(name: str, *lines: str) -> None:
    Path(name).write_text("\n".join(["# Disk DescriptorFile", "version=1", 'createType="vmfs"', *lines, 'ddb.a = "1"']))


def run(*command: str) -> None:
    subprocess.run(command, check=True, capture_output=True)


def imported(name: str) -> bytes:
    conversion.convert(formats.inspect(Path(name), is_root=False), Path("out.qcow2"), lambda _percent: None)
    run("qemu-img", "convert", "out.qcow2", "out.raw")
    return Path("out.raw").read_bytes()


def vmfs_sparse() -> bytes:
    """A header, a directory in sector 4, a table of 32 sectors, and one grain of 8 sectors."""
    header = struct.pack("<4s7I", b"COWD", 1, 3, SECTORS, 8, 4, 1, 45)
    return header.ljust(2048, b"\0") + struct.pack("<I508xI", 5, 37).ljust(33 * 512, b"\0") + CHANGE


def sesparse() -> bytes:
    """Two headers, a directory in sector 2, a table of 64 sectors, and one grain."""
    regions = (1, 1, 0, 0, 0, 0, 2, 1, 3, 64, 0, 0, 0, 0, 72, 8)
    header = struct.pack("<5Q40x16Q304x", 0xCAFEBABE, 0x200000001, SECTORS, 8, 64, *regions)
    tables = struct.pack("<Q504xQ504xQ", 0xCAFECAFE, 1 << 60, 3 << 60)
    return (header + tables).ljust(72 * 512, b"\0") + CHANGE


def esxi_snapshot(kind: str, parent: str = "web.vmdk", parent_id: str = "0000000a") -> None:
    Path("web-000001-delta.vmdk").write_bytes({"VMFSSPARSE": vmfs_sparse, "SESPARSE": sesparse}[kind]())
    lineage = ["CID=0000000b", f"parentCID={parent_id}", f'parentFileNameHint="{parent}"']
    describe("web-000001.vmdk", *lineage, f'RW {SECTORS} {kind} "web-000001-delta.vmdk"')


@pytest.mark.parametrize("subformat", ["monolithicSparse", "twoGbMaxExtentSparse"])
def test_snapshots_of_workstation(subformat: str) -> None:
    for name, parent, write in (("a.vmdk", "web.vmdk", "write -P 7 0 8k"), ("b.vmdk", "a.vmdk", "write -P 8 4k 4k")):
        run("qemu-img", "create", "-f", "vmdk", "-o", f"subformat={subformat}", "-b", parent, "-F", "vmdk", name)
        run("qemu-io", "-c", write, name)

    assert imported("b.vmdk") == CHANGE + b"\x08" * 4096 + DATA[8192:]


@pytest.mark.parametrize("kind", ["VMFSSPARSE", "SESPARSE"])
def test_snapshot_of_esxi(kind: str) -> None:
    esxi_snapshot(kind, parent="/vmfs/volumes/store1/web/WEB.vmdk")

    assert imported("web-000001.vmdk") == CHANGE + DATA[4096:]


@pytest.mark.parametrize("kind", ["VMFSSPARSE", "SESPARSE"])
@pytest.mark.parametrize("lost_bytes", [512, 4096, 8192])
@pytest.mark.parametrize("newest", ["web-000001.vmdk", "web-000002.vmdk"])
def test_truncated_snapshot_is_refused(kind: str, lost_bytes: int, newest: str) -> None:
    esxi_snapshot(kind)
    if not Path(newest).exists():
        run("qemu-img", "create", "-f", "vmdk", "-b", "web-000001.vmdk", "-F", "vmdk", newest)
    os.truncate("web-000001-delta.vmdk", Path("web-000001-delta.vmdk").stat().st_size - lost_bytes)

    with pytest.raises(BadImage, match="copy it again"):
        imported(newest)


def test_parent_that_has_changed_is_refused() -> None:
    esxi_snapshot("SESPARSE", parent_id="00000009")

    with pytest.raises(BadImage, match="does not match its parent"):
        imported("web-000001.vmdk")


def test_parent_in_another_folder_is_not_read(tmp_path: Path) -> None:
    Path("clone").mkdir()
    for parent in ("../web.vmdk", str(tmp_path / "web.vmdk"), "link.vmdk"):
        os.chdir(tmp_path / "clone")
        esxi_snapshot("SESPARSE", parent)
        if parent == "link.vmdk":
            Path(parent).symlink_to("../web.vmdk")

        with pytest.raises(BadImage, match="no file in its folder"):
            imported("web-000001.vmdk")


def test_disk_that_is_its_own_parent_is_refused() -> None:
    esxi_snapshot("SESPARSE", parent="web-000001.vmdk", parent_id="0000000b")

    with pytest.raises(BadImage, match="only the changes"):
        imported("web-000001.vmdk")
