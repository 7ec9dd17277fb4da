"""`cdroms` of `fleet_instance`, and the fields of its `virtual_hardware`, each of which is an argument of its own.

fleet chooses what a configuration leaves out. So a tablet or a disc that was added by hand plans no change.
"""

from collections.abc import Mapping, Sequence
from typing import Any, Final

from tf.types import Unknown

from fleet.model.input_errors import invalid
from fleet.model.virtual_hardware import VirtualHardware, without_empty_end
from fleet.terraform.attributes import BOOLEAN, TEXT, TEXTS, Argument, Change, State, is_known


def discs_of(cdroms: Sequence[str | None]) -> list[str]:
    """A null is an empty drive. Dropping it would move the next disc."""
    return without_empty_end([name or "" for name in cdroms])


CDROMS: Final = Argument(
    "cdroms", TEXTS, Change.IN_PLACE, "ISO images by drive; without this argument, the discs stay", Unknown, discs_of
)
FIELDS: Final = (
    # A replacement would delete a system that was installed by hand.
    Argument("firmware", TEXT, Change.REFUSED, "bios or uefi; default: that of its image or first disc", Unknown),
    Argument("seed", BOOLEAN, Change.REFUSED, "A cloud-init seed; default: unless its disk begins blank", Unknown),
    Argument("tablet", BOOLEAN, Change.IN_PLACE, "An exact pointer; a change applies at the next start", Unknown),
    Argument("drives", BOOLEAN, Change.IN_PLACE, "Two CD-ROM drives; a disc implies them", Unknown),
)
ARGUMENTS: Final = (CDROMS, *FIELDS)


def check(config: Mapping[str, Any]) -> None:
    if config.get("drives") is False and _has_disc(config.get("cdroms")):
        raise invalid("drives", "cannot be false while cdroms names a disc")


def requested(values: Mapping[str, Any]) -> dict[str, Any]:
    """Return `virtual_hardware` of a create."""
    chosen = {field.name: values.get(field.name) for field in FIELDS}
    return {name: value for name, value in chosen.items() if is_known(value) and value not in {None, ""}}


def plan_drives(prior: State, config: State, planned: State) -> None:
    """An insert gives a guest drives."""
    if config["drives"] is not None or prior["drives"] or planned["cdroms"] == prior["cdroms"]:
        return
    if not is_known(planned["cdroms"]):
        planned["drives"] = Unknown
    elif _has_disc(planned["cdroms"]):
        planned["drives"] = True


def changes(actual: State, prior: State, planned: State) -> dict[str, Any]:
    """Return `virtual_hardware` of an update: what the plan has shown, unless the instance has it by now."""
    names = [field.name for field in FIELDS if field.change is Change.IN_PLACE and is_known(planned[field.name])]
    return {name: planned[name] for name in names if planned[name] not in {prior[name], actual[name]}}


def actual(instance: Mapping[str, Any]) -> State:
    """compat(0.4.0): its API has neither field."""
    hardware = VirtualHardware().model_dump() | instance.get("virtual_hardware", {})
    values = {field.name: hardware[field.name] for field in FIELDS}
    return values | {"firmware": hardware["firmware"] or "", "cdroms": instance.get("cdroms", [])}


def _has_disc(cdroms: Any) -> bool:
    return isinstance(cdroms, list) and any(is_known(name) and name for name in cdroms)
