"""The value of `sf_node_huge_pages`. Ansible's controller imports this, so it needs only the standard library."""

import re
from collections.abc import Mapping
from typing import Final

from fleet.model.input_errors import shown

SIZE_NAMES: Final = {2048: "2M", 1048576: "1G"}  # by KiB

Reservation = Mapping[int, int | Mapping[int, int]]  # by size in KiB: the pages in each cell, or by cell


def parse_reservation(document: object) -> Reservation:
    """Raises ValueError, which names the entry."""
    if not isinstance(document, Mapping):
        raise ValueError("must be a mapping such as {2M: 1024, 1G: {0: 16, 1: 8}}")  # noqa: TRY004 - it is input
    sizes_kb = {name: size_kb for size_kb, name in SIZE_NAMES.items()}
    reservation: dict[int, int | Mapping[int, int]] = {}
    for name, pages in document.items():
        size_kb = sizes_kb.get(re.sub(r" |I?B$", "", str(name).upper()))
        if size_kb is None:
            raise ValueError(f"{shown(str(name))} is no page size; write 2M or 1G")
        if size_kb in reservation:
            raise ValueError(f"{SIZE_NAMES[size_kb]} is listed twice; remove one")
        if isinstance(pages, Mapping):
            reservation[size_kb] = {
                _whole(cell, f"{name}: a cell"): _whole(count, f"{name}: the pages of cell {cell}")
                for cell, count in pages.items()
            }
        else:
            reservation[size_kb] = _whole(pages, f"{name}: the pages of each cell")
    return reservation


def _whole(value: object, subject: str) -> int:
    found = re.fullmatch(r"([0-9]{1,9})(\.0)?", str(value).strip())
    if found is None:
        raise ValueError(f"{subject} must be a whole number, not {shown(str(value))}")
    return int(found[1])
