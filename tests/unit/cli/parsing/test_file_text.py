"""Files of other programs are read in the encodings that these programs and people's editors write."""

import os
from pathlib import Path

import pytest

from fleet.cli.disk_import import vmdk
from fleet.loadtest.openb import read_nodes
from tests.support.guests.descriptions import DOMAIN, OVF, PROXMOX, VMX, changed, read

UNICODE = ("utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32")
# A name, the label that a file declares, and Python's codec. Short names would mislead statistics.
WESTERN = [(name, "windows-1252", "cp1252") for name in ("Büro", "Größe", "é", "5 € – “neu”")]
DECLARED = [
    *WESTERN,
    ("Büro", "ISO-8859-1", "latin-1"),
    ("仮想マシン", "Shift_JIS", "shift_jis"),
    ("表", "Shift_JIS", "shift_jis"),  # its second byte is a backslash
    ("仮想マシン①", "windows-31j", "cp932"),
    ("虚拟机", "GBK", "gbk"),
    ("虛擬機", "Big5", "big5"),
    ("가상", "EUC-KR", "euc_kr"),
    ("Сервер", "windows-1251", "cp1251"),
    ("Łódź", "ISO-8859-2", "iso8859_2"),
    ("Διακομιστής", "windows-1253", "cp1253"),
    ("Büro", "macintosh", "mac_roman"),
    ("เครื่อง", "TIS-620", "tis_620"),
]
# An editor leaves the declaration as it was.
SAVED_AS_UTF_8 = [(name, label, "utf-8") for name, label, _ in DECLARED]
SAVED_AS_ANSI = [("Büro", "UTF-8", "cp1252"), ("Büro", "no-such-set", "cp1252"), ("Büro", "punycode", "cp1252")]
IN_UNICODE = [(name, "UTF-8", codec) for name in ("web", "Büro", "仮想マシン") for codec in UNICODE]

PLAIN_VMX = 'displayName = "NAME"\nmemSize = "512"\nide0:0.present = "TRUE"\nide0:0.fileName = "a.vmdk"\n'
SHORT_VMX = f'.encoding = "LABEL"\n{PLAIN_VMX}'
LONG_VMX = changed(changed(VMX, "UTF-8", "LABEL"), "Büro |22web|22", "NAME").replace("Büro ", "")
LONG_VMX += "".join(f'extra.setting{number} = "TRUE"\n' for number in range(500))
WITH_DECLARATION = {
    "short.vmx": SHORT_VMX,
    "long.vmx": f"#!/usr/bin/vmware\n{LONG_VMX}",
    "web.ovf": changed(changed(OVF, "UTF-8", "LABEL"), "Büro", "NAME"),
}
WITHOUT_DECLARATION = {
    "plain.vmx": PLAIN_VMX.replace("\n", "\r\n"),
    "100.conf": changed(PROXMOX, "name: web", "name: NAME"),
    "101.conf": "#NAME\nmemory: 512\nname: NAME\nscsi0: /dev/a\n",
    "102.conf": f"# {70 * '-'}\nmemory: 512\nname: NAME\nscsi0: /dev/a\n",
    "domain.xml": changed(DOMAIN, ">web<", ">NAME<"),
}
DESCRIPTOR = '# Disk DescriptorFile\nversion=1\nencoding="LABEL"\ncreateType="vmfs"\nRW 1 VMFS "NAME-flat.vmdk"\n'


def encoded(template: str, name: str, label: str, codec: str) -> bytes:
    return template.replace("LABEL", label).replace("NAME", name).encode(codec)


@pytest.mark.parametrize("file", WITH_DECLARATION)
def test_description_with_a_declaration(tmp_path: Path, file: str) -> None:
    for case in (*DECLARED, *SAVED_AS_UTF_8, *SAVED_AS_ANSI, *IN_UNICODE):
        assert read(tmp_path / file, encoded(WITH_DECLARATION[file], *case)).name == case[0], case


@pytest.mark.parametrize("file", WITHOUT_DECLARATION)
def test_description_without_a_declaration(tmp_path: Path, file: str) -> None:
    for case in (*WESTERN, *IN_UNICODE):
        assert read(tmp_path / file, encoded(WITHOUT_DECLARATION[file], *case)).name == case[0], case


def test_windows_writes_more_characters_than_shift_jis_has(tmp_path: Path) -> None:
    content = encoded(f'{SHORT_VMX}annotation = "①"\n', "仮想マシン", "Shift_JIS", "cp932")

    assert read(tmp_path / "web.vmx", content).name == "仮想マシン"


def test_byte_of_no_character_set_leaves_the_rest_readable(tmp_path: Path) -> None:
    content = encoded(SHORT_VMX, "Büro", "UTF-8", "cp1252") + b'annotation = "\x81"\n'

    assert read(tmp_path / "web.vmx", content).name == "Büro"


@pytest.mark.parametrize(
    ("escaped", "text"),
    [
        ("|22", '"'),
        ("|C3|BC", "ü"),
        ("|FC", "ü"),
        ("|85", "…"),
        ("|F6|DF", "öß"),
        ("|80", "€"),
        ("|E8|A1|A8", "表"),
        ("|E2|82|AC", "€"),
    ],
)
def test_escaped_bytes_of_a_vmx(tmp_path: Path, escaped: str, text: str) -> None:
    assert read(tmp_path / "web.vmx", encoded(SHORT_VMX, f"a{escaped}z", "UTF-8", "ascii")).name == f"a{text}z"


@pytest.mark.parametrize("database", ["", 100 * 'ddb.adapterType = "lsilogic"\n'], ids=["short", "long"])
def test_descriptor_names_its_extent(tmp_path: Path, database: str) -> None:
    declared = [case for case in DECLARED if case[1] != "windows-31j"]
    for case in (*declared, *SAVED_AS_UTF_8, ("Büro", "UTF-8", "utf-8-sig")):
        flat = tmp_path / f"{case[0]}-flat.vmdk"
        flat.write_bytes(bytes(512))
        (tmp_path / "disk.vmdk").write_bytes(encoded(DESCRIPTOR + database, *case))

        assert [extent.path for extent in vmdk.read_extents(tmp_path / "disk.vmdk")] == [flat], case


@pytest.mark.parametrize(("name", "codec"), [("Büro", "cp1252"), ("仮想マシン", "shift_jis")])
def test_extent_whose_file_name_has_the_bytes_of_its_descriptor(tmp_path: Path, name: str, codec: str) -> None:
    flat = tmp_path / os.fsdecode(f"{name}-flat.vmdk".encode(codec))
    flat.write_bytes(bytes(512))
    (tmp_path / "disk.vmdk").write_bytes(encoded(changed(DESCRIPTOR, 'encoding="LABEL"\n', ""), name, "", codec))

    assert [extent.path for extent in vmdk.read_extents(tmp_path / "disk.vmdk")] == [flat]


@pytest.mark.parametrize("rows", [0, 500])
def test_table_of_a_spreadsheet(tmp_path: Path, rows: int) -> None:
    table = "sn;cpu_milli;memory_mib;gpu;model\r\n"
    table += "".join(f"n{number};1000;1024;0;\r\n" for number in range(rows)) + "NAME;1000;1024;0;\r\n"
    with_mark = [case for case in IN_UNICODE if case[2] in {"utf-8", "utf-8-sig", "utf-16"}]
    for case in (*WESTERN, *with_mark):
        (tmp_path / "nodes.csv").write_bytes(encoded(table, *case))

        assert read_nodes(tmp_path / "nodes.csv")[-1].name == case[0], case
