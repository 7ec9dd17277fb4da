"""The log of a guest's console, as virtlogd and QEMU write it."""

from __future__ import annotations

import os
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest

from fleet.hypervisor.libvirt.guest.console_log import CONSOLE_LOG, FILE_BYTES_MAX, FILES, cut_log, put_before, read_log
from fleet.model.console.console_log import ConsolePart
from fleet.model.domains.driver_errors import HypervisorError

MIB = 1024**2


def write(folder: Path, text: bytes) -> None:
    with (folder / CONSOLE_LOG).open("ab") as log:
        log.write(text)


def rotate(folder: Path) -> None:
    """Begin a new file like virtlogd."""
    (folder / FILES[-1]).unlink(missing_ok=True)
    for newer, older in reversed(list(pairwise(FILES))):
        if (folder / newer).exists():
            (folder / newer).rename(folder / older)


def follow(folder: Path) -> Iterator[bytes]:
    """Return what is new since the last time."""
    offset = 0
    while True:
        part = read_log(folder, offset, 100)
        assert part.next_offset >= offset
        offset = part.next_offset
        yield part.content


def test_log_is_read_in_parts_from_either_end(tmp_path: Path) -> None:
    assert read_log(tmp_path, 0, 10) == read_log(tmp_path, -5, 10)
    write(tmp_path, b"0123456789")

    parts = [read_log(tmp_path, offset, 4) for offset in (0, 4, 8, 10, 99, -3, -99)]

    assert [part.content for part in parts] == [b"0123", b"4567", b"89", b"", b"", b"789", b"0123"]
    assert [part.next_offset for part in parts] == [4, 8, 10, 10, 10, 10, 4]


def test_reader_misses_nothing_while_log_is_rotated(tmp_path: Path) -> None:
    reader = follow(tmp_path)
    written = read = b""
    for number in range(12):
        text = b"line %d\n" % number
        write(tmp_path, text)
        written += text
        if number % 3:
            rotate(tmp_path)
            write(tmp_path, b".")
            written += b"."
        read += next(reader)

    assert read == written


def test_reader_continues_after_unread_output_is_dropped(tmp_path: Path) -> None:
    reader = follow(tmp_path)
    write(tmp_path, b"seen")
    assert next(reader) == b"seen"

    for number in range(9):
        rotate(tmp_path)
        write(tmp_path, b"%d" % number)

    assert next(reader) == b"5678"
    write(tmp_path, b"new")
    assert next(reader) == b"new"


def test_log_written_by_qemu_is_truncated_to_its_tail(tmp_path: Path) -> None:
    line = b"x" * 999 + b"\n"
    with (tmp_path / CONSOLE_LOG).open("ab") as qemu:  # it holds the file open and appends
        for _ in range(10):
            qemu.write(line * 5000)
            qemu.flush()
            before = read_log(tmp_path, -1, 1)
            cut_log(tmp_path)
            assert read_log(tmp_path, -1, 1) == before
            assert sum(entry.stat().st_size for entry in os.scandir(tmp_path)) < 8 * MIB + 100
        qemu.write(b"last")

    assert read_log(tmp_path, -5, 10).content == b"\nlast"
    assert read_log(tmp_path, 0, 10).next_offset == 50_000_000 - FILE_BYTES_MAX + 10


def test_small_log_is_left_alone(tmp_path: Path) -> None:
    cut_log(tmp_path)
    write(tmp_path, b"text")
    cut_log(tmp_path)

    assert [path.name for path in tmp_path.iterdir()] == [CONSOLE_LOG]


def test_log_is_readable_without_write_access(tmp_path: Path) -> None:
    write(tmp_path, b"text")
    (tmp_path / "console.position").mkdir()

    assert read_log(tmp_path, 0, 10) == ConsolePart(b"text", 4)


def test_log_that_cannot_be_read_is_error(tmp_path: Path) -> None:
    (tmp_path / CONSOLE_LOG).mkdir()

    with pytest.raises(HypervisorError, match="log of the console cannot be read"):
        read_log(tmp_path, 0, 10)


def test_log_continues_after_output_from_previous_node(tmp_path: Path) -> None:
    write(tmp_path, b"here")  # the guest keeps writing during the fetch

    for _ in range(2):
        put_before(tmp_path, ConsolePart(b"elsewhere ", 50))

    assert read_log(tmp_path, 0, 100) == ConsolePart(b"elsewhere here", 54)
    write(tmp_path, b" and now")
    assert read_log(tmp_path, 54, 100) == ConsolePart(b" and now", 62)


def test_log_is_cut_on_a_full_disk(tmp_path):
    (tmp_path / FILES[0]).write_bytes(bytes(FILE_BYTES_MAX + 1))
    (tmp_path / FILES[1]).symlink_to("/dev/full")

    cut_log(tmp_path)

    assert (tmp_path / FILES[0]).stat().st_size == 0
