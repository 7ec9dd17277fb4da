"""The units of OVF: `byte * 2^20` of the standard (DSP0004), and the words of older exporters, such as MegaBytes."""

import re
from typing import Final

from fleet.cli.guest_import.source_guest import BadGuest
from fleet.model.input_errors import shown

_UNIT: Final = re.compile(
    r"(?:(?P<prefix>[kmgt])(?:ilo|ega|iga|era|ibi|ebi|i)?)?b(?:ytes?)?"
    r"(?P<factors>(?:\*[0-9]{1,13}(?:\^[0-9]{1,2})?){0,4})"
)


def bytes_per(unit: str) -> int:
    """Exporters mean 2^20 by a megabyte."""
    match = _UNIT.fullmatch("".join(unit.lower().split()))
    if match is None:
        raise BadGuest(f"the unit {shown(unit)} is unknown; write it like 'byte * 2^20'")
    size_bytes: int = 1024 ** (None, "k", "m", "g", "t").index(match["prefix"])
    for factor in match["factors"].split("*")[1:]:
        base, _, exponent = factor.partition("^")
        size_bytes *= int(base) ** int(exponent or "1")
    if not 0 < size_bytes <= 2**50:
        raise BadGuest(f"the unit {shown(unit)} is out of range; write it like 'byte * 2^20'")
    return size_bytes
