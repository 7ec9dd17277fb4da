"""Brings the host to what the role has written. One problem does not stop the other steps."""

import json
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

from fleet.config.device_file import read_device_file
from fleet.host_setup import huge_pages, virtual_functions
from fleet.host_setup.kernel import Kernel
from fleet.host_setup.record import SetupRecord
from fleet.model.config.config_value import ConfigError
from fleet.model.hardware.device_file import DeviceEntry
from fleet.model.hardware.page_reservation import Reservation, parse_reservation

SETTINGS: Final = "etc/sf/hardware.json"  # without it, everything is taken back


def apply(kernel: Kernel) -> list[str]:
    """Return the problems."""
    file = kernel.root / SETTINGS
    settings = json.loads(file.read_text()) if file.exists() else {}
    record = SetupRecord.read(kernel.root)

    reservation = parse_reservation(settings.get("huge_pages", {}))
    pages = with_removed_sizes(reservation, record)
    problems = huge_pages.reserve(kernel, pages, settings.get("host_memory_mb", 0))
    record.page_sizes_kb = sorted(pages if problems else reservation)

    try:
        entries = read_device_file(Path(settings["devices_file"])) if settings.get("devices_file") else ()
    except ConfigError as error:  # a typo must not cost guests their functions
        problems.append(str(error))
        entries = tuple(
            DeviceEntry(name="an earlier entry", card=card, count=len(functions))
            for card, functions in record.functions.items()
        )
    for entry in with_removed_cards(entries, record):
        problems += [f"{entry.name}: {problem}" for problem in _set_up_card(kernel, entry, record)]
    record.write(kernel.root)
    return problems


def with_removed_sizes(reservation: Reservation, record: SetupRecord) -> Reservation:
    return {**dict.fromkeys(record.page_sizes_kb, 0), **reservation}


def with_removed_cards(entries: Iterable[DeviceEntry], record: SetupRecord) -> list[DeviceEntry]:
    """Return the entries for virtual functions, and one with the count 0 for each card that is no longer named."""
    removed = {card: DeviceEntry(name="a removed entry", card=card) for card in record.functions}
    named = {entry.card: entry for entry in entries if entry.card}
    return list((removed | named).values())


def _set_up_card(kernel: Kernel, entry: DeviceEntry, record: SetupRecord) -> Iterator[str]:
    card = entry.card
    functions = virtual_functions.existing(kernel.root, card) or record.functions.get(card, ())
    count = entry.count
    if refusal := virtual_functions.refusal(kernel.root, card, count, functions):
        count = len(functions)
        yield refusal
    if problem := virtual_functions.set_count(kernel, card, count):
        yield problem
    elif count:
        record.functions[card] = list(virtual_functions.existing(kernel.root, card))
    else:
        del record.functions[card]
