"""The boot entries among a guest's UEFI variables. See "Load Options" and "Device Path" in UEFI's specification.

An entry that begins with a partition names no controller, so it holds on any bus and in any slot.
"""

import struct
from collections.abc import Sequence
from itertools import count
from typing import Final

from fleet.storage.formats.uefi.loaders import Loader
from fleet.storage.formats.uefi.variable_store import FOR_ALL, GLOBAL, Variable, data_of

_ORDER: Final = "BootOrder"
_ENTRY_HEADER: Final = struct.Struct("<IH")  # its attributes, and the length of its device path
_ACTIVE: Final = 1
_PARTITION_NODE: Final = b"\x04\x01\x2a\x00"  # its type, subtype and length
_FILE_NODE: Final = b"\x04\x04"
_END_NODE: Final = b"\x7f\xff\x04\x00"
_MBR: Final = 1
_GPT: Final = 2


def entry_for(loader: Loader) -> bytes:
    partition = loader.partition
    table = _GPT if partition.is_gpt else _MBR
    path = _PARTITION_NODE + struct.pack(
        "<IQQ16sBB", partition.number, partition.first_sector, partition.sectors, partition.signature, table, table
    )
    file = _text(loader.path)
    path += _FILE_NODE + struct.pack("<H", 4 + len(file)) + file + _END_NODE
    return _ENTRY_HEADER.pack(_ACTIVE, len(path)) + _text(loader.vendor) + path


def loader_entries(variables: Sequence[Variable]) -> list[bytes]:
    """Return the entries that begin with a partition, in their boot order. An installer writes such entries."""
    by_name = {variable.name: variable.data for variable in variables if variable.vendor == GLOBAL}
    entries = [by_name.get(_name(number), b"") for number in dict.fromkeys(_order(variables))]
    return [entry for entry in entries if _device_path(entry).startswith(_PARTITION_NODE)]


def has_only_entries(variables: Sequence[Variable]) -> bool:
    """Firmware that has run leaves other variables too."""
    return all(variable.vendor == GLOBAL and variable.name.startswith("Boot") for variable in variables)


def with_entries(variables: Sequence[Variable], entries: Sequence[bytes]) -> list[Variable]:
    """Put these entries first in the boot order."""
    if not entries:
        return list(variables)
    taken = {variable.name for variable in variables}
    free_numbers = (number for number in count() if _name(number) not in taken)
    by_number = dict(zip(free_numbers, entries, strict=False))
    order = dict.fromkeys([*by_number, *_order(variables)])
    added = {_name(number): entry for number, entry in by_number.items()}
    added[_ORDER] = struct.pack(f"<{len(order)}H", *order)
    kept = [variable for variable in variables if (variable.vendor, variable.name) != (GLOBAL, _ORDER)]
    return kept + [Variable(vendor=GLOBAL, name=name, attributes=FOR_ALL, data=data) for name, data in added.items()]


def _order(variables: Sequence[Variable]) -> tuple[int, ...]:
    order = data_of(variables, GLOBAL, _ORDER) or b""
    return struct.unpack_from(f"<{len(order) // 2}H", order)


def _device_path(entry: bytes) -> bytes:
    """It follows the description, which ends with a null character."""
    for offset in range(_ENTRY_HEADER.size, len(entry), 2):
        if entry[offset : offset + 2] == b"\0\0":
            return entry[offset + 2 :]
    return b""


def _name(number: int) -> str:
    return f"Boot{number:04X}"


def _text(text: str) -> bytes:
    return f"{text}\0".encode("utf-16-le")
