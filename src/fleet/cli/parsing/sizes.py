"""Sizes of memory and disks. All units are binary: `2G`, `2Gi`, `2 GB` and `2048M` are equal."""

import contextlib
import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Any, Final, NamedTuple

import typer

from fleet.cli.outcome import Misused
from fleet.cli.printing.output import note, warn
from fleet.model.input_errors import shown

INTEGER: Final = re.compile(r"\s*[-+]?\d{1,100}\s*", re.ASCII)
"""A number without a unit. The service checks its range."""
BOOTABLE_MEMORY_MB_MIN: Final = 64
AMOUNT_END: Final = 10**12
_SIZE: Final = re.compile(r"(\d{1,15}(?:\.\d{1,6})?|\.\d{1,6}) ?([MGT])i?B?", re.ASCII | re.IGNORECASE)
_KERNEL_SIZE: Final = re.compile(r"(\d{1,15}) ?ki?b?", re.ASCII)  # as in `hugepages-2048kB`
_SHAPE: Final = re.compile(r"(\d{1,9})\s*x([^x]+)x([^x]+)", re.ASCII | re.IGNORECASE)


class InvalidValue(typer.BadParameter, ValueError):
    """Lets one parser serve options and files."""


def size_mib(text: str) -> int:
    match = _SIZE.fullmatch(" ".join(text.split()))
    if match is None:
        raise InvalidValue(f"{text!r} is not a size; write a number with the unit M, G or T, for example 2G")
    amount = Decimal(match[1]) * 1024 ** "MGT".index(match[2].upper())
    if amount != int(amount):
        raise InvalidValue(f"{text!r} is not a whole number of MiB")
    return int(amount)


def size_gib(text: str) -> int:
    gib, rest = divmod(size_mib(text), 1024)
    if rest:
        gib += 1
        note(f"{text.strip()} of disk is rounded up to {gib} GiB")
    return gib


def memory_mb(text: str) -> int:
    if not INTEGER.fullmatch(text):
        return size_mib(text)
    amount = int(text)
    if 0 < amount < 1024:  # A larger number is unlikely to mean GiB.
        note(f"memory {amount} means {amount} MiB; for {amount} GiB write {amount}G")
    return amount


def warn_of_little_memory(size_mb: object) -> None:
    """Such a guest is `running` like any other. `size_mb` may be any value of a request file."""
    if isinstance(size_mb, int) and 0 < size_mb < BOOTABLE_MEMORY_MB_MIN:
        warn(f"{size_mb} MiB of memory is too little for almost any operating system, so the guest may never boot")


def disk_gb(text: str) -> int:
    return int(text) if INTEGER.fullmatch(text) else size_gib(text)


def page_size_mb(text: str) -> int:
    """Return 0 for ordinary memory."""
    from fleet.model.hardware.hardware import PAGE_SIZES_MB  # it loads pydantic, without which commands start faster

    word = text.strip().lower()
    if word in {"off", "no", "none", "false", "0"}:  # YAML 1.1 reads a bare `off` as false
        return 0
    with contextlib.suppress(InvalidValue):
        if in_kib := _KERNEL_SIZE.fullmatch(word):
            size_kb = int(in_kib[1])
        else:
            size_kb = 1024 * (int(word) if INTEGER.fullmatch(word) else size_mib(word))
        if size_kb / 1024 in PAGE_SIZES_MB:
            return size_kb // 1024
    raise InvalidValue(f"{shown(text)} is not the size of a huge page; write 2M or 1G, or off for ordinary memory")


class Change(NamedTuple):
    """An amount with a sign, such as `+1G`."""

    by: int


def _count(text: str) -> int:
    if not INTEGER.fullmatch(text):
        raise InvalidValue(f"{shown(text)} is not a whole number")
    return int(text)


def _amount_or_change(parse: Callable[[str], int], text: str) -> int | Change:
    signed = re.fullmatch(r"\s*([-+])\s*([\d.].*)", text, re.ASCII)
    if signed is None:
        return parse(text)
    amount = parse(signed[2])
    return Change(amount if signed[1] == "+" else -amount)


def new_cpus(text: str) -> int | Change:
    return _amount_or_change(_count, text)


def new_memory_mb(text: str) -> int | Change:
    return _amount_or_change(memory_mb, text)


def new_disk_gb(text: str) -> int | Change:
    return _amount_or_change(disk_gb, text)


def absolute(amounts: Mapping[str, Any], read_current: Callable[[], Mapping[str, Any]]) -> dict[str, Any]:
    """Apply each `Change` to the current amount. The API gets only the results, so that a retry adds nothing twice."""
    result = dict(amounts)
    changes = {name: amount.by for name, amount in amounts.items() if isinstance(amount, Change)}
    current = read_current() if changes else {}
    for name, by in changes.items():
        result[name] = current[name] + by
        if result[name] < 0:
            raise Misused(f"{name} is {current[name]}, so it cannot shrink by {-by}")
    return result


def parse_sizes(text: str, flag: str) -> tuple[int, int, int]:
    """Parse a shape such as `4x8Gx40G` into vCPUs, MiB of memory and GiB of disk."""
    match = _SHAPE.fullmatch(text.strip())
    try:
        cpus, memory, disk = (int(match[1]), memory_mb(match[2]), disk_gb(match[3])) if match else (0, 0, 0)
    except InvalidValue as error:
        raise Misused(f"{flag} {text!r}: {error}") from None
    if not (cpus > 0 and 0 < memory < AMOUNT_END and 0 <= disk < AMOUNT_END):
        raise Misused(f"{flag} {text!r}: write vCPUs x memory x disk, such as 4x8Gx40G or 4x8192x40")
    return cpus, memory, disk


MEMORY: Final = typer.Option(parser=memory_mb, metavar="SIZE", help="Such as 4G, 4Gi or '4 GB'; default unit: MiB")
MAX_MEMORY: Final = typer.Option(parser=memory_mb, metavar="SIZE", help="Allow a resize to add memory live, up to this")
DISK: Final = typer.Option(parser=disk_gb, metavar="SIZE", help="Such as 20G, 20Gi or '20 GB'; default unit: GiB")
PAGE_SIZE: Final = typer.Option(
    parser=page_size_mb,
    metavar="2M|1G|off",
    help="Keep all its memory in huge pages of this size",
    autocompletion=lambda: ["2M", "1G", "off"],
)
# These give an `int` or a `Change`. Typer takes no union, so their parameters are declared as `Any`.
NEW_CPUS: Final = typer.Option(parser=new_cpus, metavar="[+-]N", help="The new number of vCPUs, or a change such as +2")
NEW_MEMORY: Final = typer.Option(
    parser=new_memory_mb, metavar="[+-]SIZE", help="Such as 4G, +1G or -512M; default unit: MiB"
)
NEW_DISK: Final = typer.Option(parser=new_disk_gb, metavar="[+-]SIZE", help="Such as 20G or +5G; default unit: GiB")
