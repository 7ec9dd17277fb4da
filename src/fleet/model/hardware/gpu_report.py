"""GPUs as a node reports them. A uuid identifies one card or slice in the whole cluster; the rest is optional."""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import StrEnum

from fleet.model.hardware.gpu import parse_kind, parse_profile
from fleet.model.input_errors import shown
from fleet.model.nodes.node import BACKENDS

UUID_CHARACTERS_MAX = 128
MODEL_CHARACTERS_MAX = 255
UNITS_MAX = 1024  # cards, or slices, of one node

PROFILE_UNITS_MAX = 7 * UNITS_MAX  # a card has at most 7 slices

PROFILES_MAX = 64

BACKENDS_WITH_GPUS = tuple(sorted(set(BACKENDS) - {"firecracker"}))

HELD_BY = "held_by"  # the detail of a card that has a `CardHolder`
IOMMU_GROUP = "iommu_group"  # another detail
CELL = "cell"  # another: the NUMA cell of its slot

_PCI_ADDRESS = re.compile(r"(?:([0-9a-f]+):)?([0-9a-f]{1,2}):([0-9a-f]{1,2})\.([0-7])")
_UUID = re.compile(rf"[\x21-\x7e]{{1,{UUID_CHARACTERS_MAX}}}", re.ASCII)


class Unit(StrEnum):
    CARD = "card"
    SLICE = "slice"


class CardHolder(StrEnum):
    """What keeps a card in use on its host, so that no guest can get it."""

    PERSISTENCE = "persistence mode"
    PROCESS = "a host process"


@dataclass(frozen=True, slots=True, kw_only=True)
class ReportedUnit:
    uuid: str
    unit: Unit = Unit.CARD
    model: str = ""  # cards only
    profile: str = ""  # slices only, like the next two
    kind: str = ""
    parent_gpu_uuid: str = ""
    mig_capable: bool = False
    mig_mode: bool = False
    memory_mb: int | None = None
    details: Mapping[str, str] = field(default_factory=dict)  # such as the PCI address and the driver version

    @property
    def cell(self) -> int | None:
        text = self.details.get(CELL, "")
        return int(text) if re.fullmatch(r"[0-9]{1,4}", text) else None


def pci_address(bus_id: str) -> str:
    """Return the kernel's spelling: `00000000:3B:00.0` and `3b:00.0` become `0000:3b:00.0`. Other text stays."""
    found = _PCI_ADDRESS.fullmatch(bus_id.lower())
    if found is None:
        return bus_id
    domain, bus, slot, function = (int(part or "0", 16) for part in found.groups())
    return f"{domain:04x}:{bus:02x}:{slot:02x}.{function}"


def unit_problem(one: ReportedUnit) -> str | None:
    """Return why the ledger cannot store the unit, or None."""
    if not _UUID.fullmatch(one.uuid):
        return f"{shown(one.uuid)} is not a uuid: 1 to {UUID_CHARACTERS_MAX} characters without white space"
    if len(one.model) > MODEL_CHARACTERS_MAX or not one.model.isprintable():
        return f"the model of {shown(one.uuid)} must have at most {MODEL_CHARACTERS_MAX} printable characters"
    if one.parent_gpu_uuid and not _UUID.fullmatch(one.parent_gpu_uuid):
        return f"{shown(one.parent_gpu_uuid)}, the card of {shown(one.uuid)}, is not a uuid"
    try:
        profile = parse_profile(one.profile)
        _ = parse_kind(one.kind)
    except ValueError as problem:
        return f"{shown(one.uuid)}: {problem}"
    return f"the slice {shown(one.uuid)} has no profile" if one.unit is Unit.SLICE and not profile else None


def duplicate_uuids(uuids: Mapping[str, str]) -> dict[str, str]:
    """Given uuids by location, map the location of each repetition to that of the first occurrence."""
    first: dict[str, str] = {}
    return {place: first[uuid] for place, uuid in uuids.items() if first.setdefault(uuid, place) != place}


def backend_problem(backend: str) -> str | None:
    if backend in BACKENDS_WITH_GPUS:
        return None
    problem = f"backend {backend!r} does not support GPUs" if backend else "a node with GPUs must declare its backend"
    return f"{problem}; GPUs are served by {', '.join(BACKENDS_WITH_GPUS)}"
