"""GPUs as a request body or a file declares them. One invalid unit refuses the whole declaration."""

from typing import Annotated, Any, ClassVar

from pydantic import AfterValidator, Field, StringConstraints, ValidationError, ValidationInfo, field_validator

from fleet.model.body_problems import StrictModel, field_of, parsed, sentence_of
from fleet.model.hardware import gpu_report
from fleet.model.hardware.gpu import parse_profile
from fleet.model.hardware.gpu_report import PROFILE_UNITS_MAX, PROFILES_MAX, UNITS_MAX, ReportedUnit, Unit
from fleet.model.hardware.hardware import CELLS_MAX
from fleet.model.input_errors import Findings
from fleet.model.request import Amount, GpuKind, GpuProfile

Detail = Annotated[str, StringConstraints(strip_whitespace=True, max_length=255, pattern=r"^[^\x00-\x1f\x7f-\x9f]*$")]
CardCount = Annotated[int, Field(ge=0, le=UNITS_MAX)]
SliceCount = Annotated[int, Field(le=PROFILE_UNITS_MAX)]


class UnitBody(StrictModel):
    unit: ClassVar[Unit]
    uuid: str = Field(min_length=1, max_length=gpu_report.UUID_CHARACTERS_MAX)
    memory_mb: Amount | None = None

    def reported(self) -> ReportedUnit:
        given = {name: value for name, value in self if value not in ("", None)}
        details = {name: str(given.pop(name)) for name in list(given) if name not in ReportedUnit.__slots__}
        return ReportedUnit(**given, unit=self.unit, details=details)


class CardBody(UnitBody):
    unit = Unit.CARD
    model: str = Field(default="", max_length=gpu_report.MODEL_CHARACTERS_MAX)
    mig_capable: bool = False
    mig_mode: bool = False
    pci_bus_id: Annotated[Detail, AfterValidator(gpu_report.pci_address)] = ""
    driver_version: Detail = ""
    cuda_version: Detail = ""
    compute_cap: Detail = ""
    iommu_group: int | None = Field(default=None, ge=0, le=2**31)
    cell: int | None = Field(default=None, ge=0, lt=CELLS_MAX)


class SliceBody(UnitBody):
    unit = Unit.SLICE
    profile: GpuProfile
    kind: GpuKind = ""
    parent_gpu_uuid: str = Field(default="", max_length=gpu_report.UUID_CHARACTERS_MAX)


class InventoryBody(StrictModel):
    """All cards and MIG slices of a node. An absent or null list changes nothing; an empty list means none."""

    gpus: Annotated[list[CardBody], Field(max_length=UNITS_MAX, fail_fast=True)] | None = None
    mig_instances: Annotated[list[SliceBody], Field(max_length=UNITS_MAX, fail_fast=True)] | None = None

    @field_validator("gpus", "mig_instances", mode="before")
    @classmethod
    def _check_units(cls, value: Any, info: ValidationInfo) -> Any:
        if not isinstance(value, list) or len(value) > UNITS_MAX:
            return value  # the field's type decides
        name = str(info.field_name)
        return parsed(lambda items: _parse_units(name, items, info.data.get("gpus") or []), value, name)

    def cards(self) -> tuple[ReportedUnit, ...] | None:
        return None if self.gpus is None else tuple(card.reported() for card in self.gpus)

    def slices(self) -> tuple[ReportedUnit, ...] | None:
        return None if self.mig_instances is None else tuple(part.reported() for part in self.mig_instances)


def _parse_units(name: str, items: list[Any], cards: list[CardBody]) -> list[UnitBody]:
    """Validate one unit at a time, so that `Findings` can stop a long list of problems early."""
    findings = Findings()
    units: list[UnitBody] = []
    first = {card.uuid: f"gpus[{at}]" for at, card in enumerate(cards)}
    for at, item in enumerate(items):
        place = f"{name}[{at}]"
        try:
            unit = (CardBody if name == "gpus" else SliceBody).model_validate(item)
        except ValidationError as error:
            for detail in error.errors():
                findings.add(field_of((place, *detail["loc"])), sentence_of(detail))
            continue
        if first.setdefault(unit.uuid, place) != place:
            findings.add(f"{place}.uuid", f"{unit.uuid!r} appears twice, first at {first[unit.uuid]}")
        elif problem := gpu_report.unit_problem(unit.reported()):
            findings.add(f"{place}.uuid", problem)
        units.append(unit)
    findings.finish()
    return units


class GpuFields(StrictModel):
    gpu_kind: str = Field(default="", max_length=63, pattern=r"^[A-Za-z0-9 ._/-]*$")
    mig_profiles: dict[str, SliceCount] = Field(default_factory=dict, max_length=PROFILES_MAX, fail_fast=True)

    @field_validator("mig_profiles")
    @classmethod
    def _parse_profiles(cls, given: dict[str, int]) -> dict[str, int]:
        counts: dict[str, int] = {}
        for text, count in given.items():
            profile = parse_profile(text)
            if not profile or count < 1:
                raise ValueError(f"{profile!r}: needs a profile like '1g.10gb' and a count of 1 or more")
            if profile in counts:
                raise ValueError(f"{profile!r} appears twice: letter case does not count")
            counts[profile] = count
        return counts
