"""Parsing of sizes."""

from __future__ import annotations

import pytest
import typer

from fleet.cli.outcome import Misused
from fleet.cli.parsing.sizes import InvalidValue, disk_gb, memory_mb, page_size_mb, parse_sizes

MEMORY = {
    "2048": 2048,
    "2048M": 2048,
    "2G": 2048,
    "2g": 2048,
    "2Gi": 2048,
    "2GiB": 2048,
    "2 GB": 2048,
    "2 gb ": 2048,
    "1.5G": 1536,
    ".5G": 512,
    "1T": 1024**2,
    # The service validates these.
    "0": 0,
    "-5": -5,
}


@pytest.mark.parametrize("text", MEMORY)
def test_memory_is_counted_in_mib(text, capsys):
    assert memory_mb(text) == MEMORY[text]
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize(("text", "gib"), [("20", 20), ("20G", 20), ("20 GiB", 20), ("20480M", 20), ("1T", 1024)])
def test_disks_are_counted_in_gib(text, gib, capsys):
    assert disk_gb(text) == gib
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("text", ["", "G", "2X", "2P", "1,5G", "2 gigabytes", "1.5", "2G B", "0.0001M", "٣G"])
def test_invalid_size_error_quotes_input(text):
    with pytest.raises(typer.BadParameter) as refused:
        memory_mb(text)

    assert repr(text) in str(refused.value)


def test_small_bare_number_gets_mib_note(capsys):
    assert memory_mb("4") == 4

    read = capsys.readouterr()
    assert (read.out, read.err) == ("", "note: memory 4 means 4 MiB; for 4 GiB write 4G\n")


def test_fractional_gib_disk_is_rounded_up_with_note(capsys):
    assert disk_gb("1500M") == 2

    assert capsys.readouterr().err == "note: 1500M of disk is rounded up to 2 GiB\n"


@pytest.mark.parametrize("text", ["4x8192x40", "4x8Gx40G", "4 x 8 GB x 40 GB", "4X8gX40", "4x8GiBx40960M"])
def test_shape_takes_same_sizes(text):
    assert parse_sizes(text, "--shape") == (4, 8192, 40)


@pytest.mark.parametrize("text", ["4x8192", "0x8Gx40", "4x0x40", "4x8Gx40Gx1", "4x8Qx40", "big", "", "4xx40"])
def test_invalid_shape_error_names_flag(text):
    with pytest.raises(Misused, match=r"^--shape "):
        parse_sizes(text, "--shape")


def test_page_sizes_as_people_type_them() -> None:
    assert set(map(page_size_mb, ("2M", "2mb", " 2 MiB", "2Mi", "2", "2048kB"))) == {2}
    assert set(map(page_size_mb, ("1G", "1Gi", "1024M", "1024", "1048576kB"))) == {1024}
    assert set(map(page_size_mb, ("off", "False", "0"))) == {0}


@pytest.mark.parametrize("text", ["1", "2G", "4k", "2049k", "-2", "yes", ""])
def test_refusal_says_how_to_type_a_page_size(text: str) -> None:
    with pytest.raises(InvalidValue, match="write 2M or 1G"):
        page_size_mb(text)
