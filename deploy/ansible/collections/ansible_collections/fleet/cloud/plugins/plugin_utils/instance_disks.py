"""How the option `data_disks` compares with an instance. A disk that the play does not name stays as it is."""

from collections.abc import Mapping
from dataclasses import asdict
from typing import Any, Final

from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun
from pydantic import TypeAdapter, ValidationError

from fleet.client import Instance
from fleet.model.body_problems import problems_of
from fleet.model.data_disks import DataDisks
from fleet.model.disks import Disk
from fleet.model.spelling import suggestion

FIELDS: Final = ("name", "size_gb", "pool", "snapshot")


def present(instance: Instance | None) -> dict[str, Disk]:
    disks = instance.data_disks if instance else ()
    return {disk.name: Disk(**_given(disk.raw)) for disk in disks}


def requested(run: ModuleRun, instance: Instance | None) -> list[dict[str, Any]]:
    """Return the instance's disks with the changes of the play, as a create takes them."""
    entries = run.options["data_disks"] or []
    names = [entry["name"] for entry in entries]
    disks = {name: asdict(disk) for name, disk in present(instance).items()}
    for entry in entries:
        name = entry["name"]
        if names.count(name) > 1:
            raise CannotApply(f"data_disks: the name {name} is used twice")
        if entry["state"] == "absent":
            disks.pop(name, None)
        else:
            disks[name] = disks.get(name, {}) | _given(entry)
    return list(disks.values())


def wanted(run: ModuleRun, instance: Instance) -> dict[str, Disk]:
    """Return the disks that the instance shall have, or raise if it cannot get them in place."""
    before = present(instance)
    try:
        checked = TypeAdapter(DataDisks).validate_python(requested(run, instance))
    except ValidationError as error:
        raise CannotApply(f"data_disks: {'; '.join(problem['message'] for problem in problems_of(error))}") from None
    if run.options["pool"] not in {None, instance.pool}:
        _require_pool(run, run.options["pool"])
    if any(entry.name not in before for entry in checked):
        new_disks_pool = run.client.new_disks_pool()
        checked = [entry.with_pool(new_disks_pool) for entry in checked]
    after = {entry.name: entry.disk for entry in checked}
    for name, disk in after.items():
        subject = f"the disk {name} of instance {instance.name}"
        if name not in before or disk.pool != before[name].pool:
            _require_pool(run, disk.pool)
        if name not in before:
            if not disk.size_gb:
                raise CannotApply(f"{subject} does not exist, and a new one needs size_gb")
        elif disk.size_gb < before[name].size_gb:
            raise CannotApply(f"{subject} has {before[name].size_gb} GiB, and cannot shrink")
    if before.keys() - after.keys() and instance.protected and run.options["protected"] is not False:
        raise CannotApply(f"instance {instance.name} is protected", "add `protected: false` to remove a disk")
    return after


def require_all_named(run: ModuleRun, replaced: Instance) -> None:
    """A replacement deletes every disk, and the play's author may not know of one that was added by hand."""
    named = {entry["name"] for entry in run.options["data_disks"] or ()}
    unnamed = [name for name in present(replaced) if name not in named]
    if unnamed:
        message = f"a replacement of instance {replaced.name} would delete these data disks: {', '.join(unnamed)}"
        raise CannotApply(message, "name each in `data_disks`: it then comes back blank, unless it has `state: absent`")


def shown(disks: Mapping[str, Disk]) -> dict[str, Any]:
    """Return the disks for a diff."""
    return {"data_disks": [asdict(disks[name]) for name in sorted(disks)]}


def _require_pool(run: ModuleRun, pool: str) -> None:
    pools = run.client.storage_pools()
    if pool not in pools:
        raise CannotApply(f"no node has a storage pool called {pool}{suggestion(pool, pools)}")


def _given(entry: Mapping[str, Any]) -> dict[str, Any]:
    return {field: entry[field] for field in FIELDS if entry[field] is not None}
