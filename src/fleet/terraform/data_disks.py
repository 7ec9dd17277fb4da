"""`data_disks` of `fleet_instance`. It is a map by name, so the order cannot matter, and a plan names each disk."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import asdict, replace
from typing import Any, Final

from tf.types import Map

from fleet.model.disks import DEFAULT_POOL, Disk
from fleet.model.input_errors import invalid, refusal_of
from fleet.model.spelling import suggestion
from fleet.terraform.attributes import BOOLEAN, NUMBER, TEXT, Record, State, is_known, without_nulls

NAME: Final = "data_disks"
RECORD: Final = Record(size_gb=NUMBER, pool=TEXT, snapshot=BOOLEAN)
TYPE: Final = Map(RECORD)
ANY_POOL: Final = ""  # of a new disk: fleet chooses


def disks_of(value: Mapping[str, Any] | None) -> dict[str, Disk]:
    """Fill in the defaults. A field that is unknown stays so."""
    disks = {}
    for name, fields in without_nulls(value or {}).items():
        if "size_gb" not in fields:
            raise invalid(NAME, f"the disk {name} needs size_gb")
        disks[name] = Disk(name, **fields)
    return disks


def wanted_disks(value: Mapping[str, Any] | None, present: Mapping[str, Disk]) -> dict[str, Disk]:
    """Read a configuration. A disk without a pool gets that of the `present` disk, or else `ANY_POOL`."""
    disks = disks_of(value)
    for name, fields in without_nulls(value or {}).items():
        if "pool" not in fields:
            disks[name] = replace(disks[name], pool=present[name].pool if name in present else ANY_POOL)
    return disks


def request_of(disk: Disk) -> dict[str, Any]:
    fields = asdict(disk)
    if disk.pool == ANY_POOL:
        del fields["pool"]
    return fields


def value_of(disks: Iterable[Mapping[str, Any]]) -> dict[str, Any]:
    """Translate the disks of the API. A default is null, as in most configurations, so that no plan shows it."""
    return {
        disk["name"]: {
            "size_gb": disk["size_gb"],
            "pool": None if disk["pool"] == DEFAULT_POOL else disk["pool"],
            "snapshot": None if disk["snapshot"] else False,
        }
        for disk in disks
    }


def require_possible(prior: State, planned: State) -> None:
    """Refuse what only a replacement could do. Terraform plans an unknown size again before it applies it."""
    problems = [{"field": NAME, "message": message} for message in _obstacles(prior, planned)]
    if problems:
        raise refusal_of(problems)


def _obstacles(prior: State, planned: State) -> Iterator[str]:
    present = disks_of(prior[NAME])
    if not present:
        return
    value = planned[NAME]
    if not isinstance(value, dict) or not all(isinstance(entry, dict | None) for entry in value.values()):
        yield "only the apply would know which disks stay; write their names out, so that the plan can show a loss"
        return
    wanted = wanted_disks(value, present)
    for name, old in present.items():
        new = wanted.get(name)
        if new is None:
            if prior["protected"] and planned["protected"] is True:
                yield f"instance {prior['name']} is protected; keep the disk {name}, or set protected = false"
        elif is_known(new.size_gb) and new.size_gb < old.size_gb:
            yield (
                f"the disk {name} has {old.size_gb} GiB and cannot shrink to {new.size_gb}, "
                f"because that would delete data; keep size_gb = {old.size_gb}"
            )


def require_pools(planned: State, pools: Collection[str]) -> None:
    """A misspelled pool must stop an apply before it has removed another disk."""
    named = [(NAME, disk.pool) for disk in disks_of(planned[NAME]).values()]
    for argument, pool in [("pool", planned["pool"] or DEFAULT_POOL), *named]:
        if pool not in pools:
            raise invalid(argument, f"no node has a storage pool called {pool}{suggestion(pool, pools)}")


def removed(prior: State, planned: State) -> list[Disk]:
    return [disk for name, disk in disks_of(prior[NAME]).items() if planned[NAME].get(name) is None]


def describe(disks: Iterable[Disk]) -> str:
    return ", ".join(f"disk {disk.name} ({disk.size_gb} GiB)" for disk in disks)
