"""The content of `NODE_DEVICES_FILE`, which gives names to sets of PCI devices."""

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from fleet.model.config.config_value import ConfigError, ConfigProblem
from fleet.model.hardware.gpu_report import pci_address
from fleet.model.input_errors import kind_of, path_part, shown
from fleet.model.spelling import suggestion

ADDRESS: Final = re.compile(r"[0-9a-f]{4,8}:[0-9a-f]{2}:[01][0-9a-f]\.[0-7]")
KIND: Final = re.compile(r"[0-9a-f]{4}:[0-9a-f]{4}")
FIELDS: Final = ("addresses", "virtual_functions_of", "count", "id")
COUNT_MAX: Final = 1024

_FORMS: Final = '{addresses: ["0000:3b:00.0"]} or {virtual_functions_of: "0000:18:00.0", count: 8}'


@dataclass(frozen=True, slots=True, kw_only=True)
class DeviceEntry:
    """It has either `addresses`, or a `card` and the `count` of its virtual functions."""

    name: str
    addresses: tuple[str, ...] = ()
    card: str = ""
    count: int = 0
    kind: str = ""  # the vendor and device id that each device must have; empty: any


def parse_device_file(document: Any, where: str = "") -> tuple[DeviceEntry, ...]:
    """Raise one ConfigError with the problems of all entries."""
    if document is None:
        return ()
    if not isinstance(document, Mapping):
        reason = f"must give each set of devices a name, but is {kind_of(document)}; write NAME: {_FORMS}"
        raise ConfigError([ConfigProblem("devices", reason, where)])
    entries = []
    problems = []
    names: dict[str, str] = {}  # by address
    for name, fields in document.items():
        try:
            entry = _entry(name, fields)
        except ValueError as error:
            problems.append(ConfigProblem(path_part(name), str(error), where))
            continue
        entries.append(entry)
        for address in entry.addresses or (entry.card,):
            if address in names:
                elsewhere = "" if names[address] == name else f", also under {path_part(names[address])}"
                reason = f"{address} is listed twice{elsewhere}; remove one"
                problems.append(ConfigProblem(path_part(name), reason, where))
            names[address] = name
    if problems:
        raise ConfigError(problems)
    return tuple(entries)


def _entry(name: Any, value: Any) -> DeviceEntry:
    if not isinstance(name, str):
        raise ValueError(f"YAML reads this name as {kind_of(name)}; put it in quotes")  # noqa: TRY004 - it is input
    fields = value if isinstance(value, Mapping) else {"addresses": value}
    for field in fields:
        if field not in FIELDS:
            raise ValueError(f"write {_FORMS}; {shown(str(field))} is no field{suggestion(str(field).lower(), FIELDS)}")
    addresses = fields.get("addresses")
    card = fields.get("virtual_functions_of")
    count = fields.get("count")
    kind = _kind(fields.get("id"))
    if (addresses in (None, [])) == (card is None):
        raise ValueError(f"must be either {_FORMS}")
    if card is not None:
        return DeviceEntry(name=name, card=_address(card), count=_count(count), kind=kind)
    if count is not None:
        raise ValueError("count goes only with virtual_functions_of; remove it")
    listed = addresses if isinstance(addresses, list) else [addresses]
    return DeviceEntry(name=name, addresses=tuple(map(_address, listed)), kind=kind)


def _address(value: Any) -> str:
    if isinstance(value, float):  # to YAML 1.1, 0000:18:00.0 is a number in base 60
        raise ValueError(f"YAML reads an address as the number {value}; put it in quotes")  # noqa: TRY004 - it is input
    address = pci_address(value.strip()) if isinstance(value, str) else ""
    if not ADDRESS.fullmatch(address):
        given = shown(value) if isinstance(value, str) else kind_of(value)
        raise ValueError(f"{given} is no PCI address such as 0000:3b:00.0; `lspci -D` lists them")
    return address


def _kind(value: Any) -> str:
    if value is None:
        return ""
    if not isinstance(value, str) or not KIND.fullmatch(value.strip().lower()):
        raise ValueError('id must be a vendor and a device such as "144d:a808"; `lspci -Dn` lists them')
    return value.strip().lower()


def _count(value: Any) -> int:
    """A template gives it as text, and an exporter as 8.0."""
    found = re.fullmatch(r"([0-9]{1,9})(\.0)?", str(value).strip()) if isinstance(value, int | float | str) else None
    if found is None or not 1 <= int(found[1]) <= COUNT_MAX:
        raise ValueError(f"count must be the number of virtual functions, from 1 to {COUNT_MAX}")
    return int(found[1])
