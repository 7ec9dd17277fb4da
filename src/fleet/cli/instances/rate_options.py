"""The options for the rate limits of an instance, and for the ceilings of a namespace."""

import re
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, Final

from typer import Option

from fleet.cli.parsing.sizes import INTEGER, InvalidValue, size_mib
from fleet.cli.printing.output import note
from fleet.client.routes import without_none
from fleet.model.base.units import MIB
from fleet.model.input_errors import shown

_BITS: Final = re.compile(r"(\d{1,9}(?:\.\d{1,6})?) ?([MGmg])(?:[Bb]it(?:/s)?|bps|b/s)", re.ASCII)
_BITS_OF_UNIT: Final = {"M": 10**6, "G": 10**9}


def rate_mb(text: str) -> int:
    """Return MiB/s."""
    if INTEGER.fullmatch(text):
        return int(text)
    in_bits = _BITS.fullmatch(text.strip())
    if in_bits is None:
        try:
            return size_mib(text.strip().removesuffix("/s"))
        except InvalidValue:
            raise InvalidValue(f"{shown(text)} is no rate in whole MiB/s; write 50M, 1Gbit, or 0 for none") from None
    rate = round(Decimal(in_bits[1]) * _BITS_OF_UNIT[in_bits[2].upper()] / 8 / MIB)
    if not rate:
        raise InvalidValue(f"{shown(text)} is below the lowest limit, 1 MiB/s")
    note(f"{text.strip()} is rounded to {rate} MiB/s")
    return rate


DISK_RATE: Final = Option(
    parser=rate_mb, metavar="RATE", help="MiB/s for all disks together, such as 100M; 0: no limit"
)
NETWORK_RATE: Final = Option(
    parser=rate_mb, metavar="RATE", help="MiB/s for each interface and direction, or such as 1Gbit; 0: no limit"
)


@dataclass(frozen=True, kw_only=True)
class RateOptions:
    disk_iops: Annotated[int | None, Option(help="Operations a second for all disks together; 0: no limit")] = None
    disk_rate: Annotated[int | None, DISK_RATE] = None
    network_rate: Annotated[int | None, NETWORK_RATE] = None

    def rate_fields(self) -> dict[str, int]:
        return without_none(disk_iops=self.disk_iops, disk_rate_mb=self.disk_rate, network_rate_mb=self.network_rate)
