"""The disk files that `fleet snapshot import` takes and refuses, with a real qemu-img."""

import gzip
import os
import random
import subprocess
import tarfile
from pathlib import Path

import pytest

from fleet.cli.disk_import import conversion, formats, run
from fleet.cli.outcome import Misused
from fleet.hypervisor.image_file import GIB, MIB, BadImage

DATA = random.Random(1).randbytes(2 * MIB)


@pytest.fixture(autouse=True)
def folder(qemu_img: None, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("source.raw").write_bytes(DATA)


def qemu(arguments: str) -> None:
    subprocess.run(["qemu-img", *arguments.split()], check=True, capture_output=True)


def made(kind: str, name: str = "disk.vmdk") -> Path:
    qemu(f"convert -f raw -O {kind} source.raw {name}")
    return Path(name)


def assert_imported_whole(path: Path) -> None:
    conversion.convert(formats.inspect(path, is_root=False), Path("out.qcow2"), lambda _percent: None)
    qemu("compare -f raw -F qcow2 source.raw out.qcow2")


def refusal(path: Path, *, is_root: bool = False) -> str:
    with pytest.raises(BadImage) as refused:
        formats.inspect(path, is_root=is_root)
    return str(refused.value)


def patch(path: Path, offset: int, content: bytes) -> Path:
    with path.open("r+b") as file:
        file.seek(offset)
        file.write(content)
    return path


def descriptor(*lines: str, encoding: str = "utf-8") -> Path:
    head = ["# Disk DescriptorFile", "version=3", f'encoding="{encoding}"', "parentCID=ffffffff", 'createType="vmfs"']
    Path("disk.vmdk").write_bytes("\r\n".join([*head, *lines, 'ddb.adapterType = "lsilogic"']).encode(encoding))
    return Path("disk.vmdk")


SINGLE_FILES = ["qcow2", "vdi", "vhdx", "vmdk", "vmdk -o subformat=streamOptimized"]


@pytest.mark.parametrize("kind", ["raw", *SINGLE_FILES])
def test_format_is_read_from_the_content_whatever_the_name(kind: str) -> None:
    assert_imported_whole(made(kind).rename(os.fsdecode(b'-null-co:a, "b"=\xff')))


@pytest.mark.parametrize("subformat", ["monolithicFlat", "twoGbMaxExtentSparse"])
def test_vmdk_with_extents_in_its_folder(subformat: str) -> None:
    patch(Path("source.raw"), 2 * GIB, DATA)
    assert_imported_whole(made(f"vmdk -o subformat={subformat}"))


@pytest.mark.parametrize("encoding", ["utf-8-sig", "windows-1252"])
def test_no_extent_of_a_descriptor_is_skipped(encoding: str) -> None:
    Path("Büro 1-flat.vmdk").write_bytes(DATA[:MIB])
    lines = ['RDONLY 2048 VMFS "Büro 1-flat.vmdk"', 'RW 2048 FLAT "./source.raw" 2048']
    assert_imported_whole(descriptor(*lines, encoding=encoding))


@pytest.mark.parametrize("kind", SINGLE_FILES)
def test_truncated_file_is_refused(kind: str) -> None:
    path = made(kind)
    os.truncate(path, len(path.read_bytes().rstrip(b"\0")) - MIB)
    with pytest.raises(BadImage):
        assert_imported_whole(path)


def test_file_with_a_parent_or_a_data_file_is_refused() -> None:
    made("vmdk", "base.vmdk")
    qemu("create -f qcow2 -b source.raw -F raw overlay")
    qemu("create -f qcow2 -o data_file=data header 1M")
    qemu("create -f vmdk -b base.vmdk -F vmdk child.vmdk")
    vhdx = made("vhdx", "child.vhdx")
    parent_locator = bytes.fromhex("2d5fd3a80bb34d45abf7d3d84834ab0c")

    assert "backing file" in refusal(Path("overlay"))
    assert "another file" in refusal(Path("header"))
    assert "its parent" in refusal(Path("child.vmdk"))
    assert "its parent" in refusal(descriptor('parentFileNameHint="base.vmdk"', 'RW 8 FLAT "source.raw" 0'))
    assert "its parent" in refusal(patch(made("vdi"), 76, b"\4"))
    assert "its parent" in refusal(patch(vhdx, vhdx.read_bytes().index(b"metadata") + 6 * 32, parent_locator))
    assert "refers to other files" in refusal(patch(Path("base.vmdk"), 12, bytes(8)))
    assert "refers to other files" in refusal(descriptor('RW 4096 SPARSE "base.vmdk"'))


def test_extent_must_be_a_whole_file_in_the_same_folder(tmp_path: Path) -> None:
    Path("other").mkdir()
    Path("other/flat").write_bytes(DATA)
    Path("link").symlink_to("other/flat")
    for name in ("other/flat", "link", tmp_path / "other/flat", "../flat"):
        assert "in its own folder" in refusal(descriptor(f'RW 8 FLAT "{name}" 0'))
    assert "needs the file gone" in refusal(descriptor('RW 8 VMFS "gone"'))
    assert "does not hold" in refusal(descriptor('RW 4097 VMFS "source.raw"'))
    assert "line 6" in refusal(descriptor("RW 8 ZERO", 'RW 8 VMFS "source.raw"'))


def test_other_files_are_not_taken_for_raw() -> None:
    with tarfile.open("ova", "w") as archive:
        archive.add("source.raw")
    Path("gz").write_bytes(gzip.compress(b"x").ljust(512, b"\0"))
    Path("vma").write_bytes(b"VMA".ljust(512, b"\0"))
    Path("odd").write_bytes(DATA[:-1])
    made("vpc", "dynamic")
    made("vpc -o subformat=fixed", "fixed")
    made("vmdk -o subformat=twoGbMaxExtentSparse")
    made("vmdk -o subformat=twoGbMaxExtentFlat")
    made("raw", "wiped.qcow2")
    os.mkfifo("pipe")
    expected = {
        "ova": "tar xf",
        "gz": "compressed",
        "vma": "vma extract",
        "odd": "multiple of 512",
        "dynamic": "VHD",
        "fixed": "VHD",
        "disk-s001.vmdk": "one extent",
        "disk-f001.vmdk": "one extent",
        "wiped.qcow2": "lacks the header",
        "pipe": "neither",
        "missing": "cannot be read",
    }
    for name, problem in expected.items():
        assert problem in refusal(Path(name))
    assert "no boot sector" in refusal(Path("source.raw"), is_root=True)


def test_conversion_leaves_space_free(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conversion, "FREE_BYTES_MIN", 2**60)
    with pytest.raises(Misused, match="MiB left"):
        assert_imported_whole(Path("source.raw"))


@pytest.mark.parametrize("options", [["a"], ["root=f"], ["A=f"], ["a=f", "a=g"], [f"d{n}=f" for n in range(9)]])
def test_bad_data_disks_are_refused(options: list[str]) -> None:
    with pytest.raises(Misused, match="--data-disk"):
        run.parse_files(Path("source.raw"), options)
