"""Replacing an instance. The old one gives up its name, and is deleted only when its successor has a guest.

The old one's temporary name marks the replacement as unfinished, so that a later run ends an interrupted one:

| the successor       | `finish`                                                 |
|---------------------|----------------------------------------------------------|
| does not exist      | gives the old one its name back                          |
| is being created    | waits                                                    |
| is in `error`       | deletes the successor, and gives the old one its name    |
| has a working guest | deletes the old one                                      |
| is broken or `lost` | fails, and keeps both, because either may hold data      |
"""

import hashlib
from typing import Final

from ansible_collections.fleet.cloud.plugins.plugin_utils import instance_disks, instance_options
from ansible_collections.fleet.cloud.plugins.plugin_utils.instance_checks import settled, try_create, try_delete
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun

from fleet.client import ApiError, Instance, NameTaken, WaitFailed, goals

STEM_CHARACTERS_MAX: Final = 40  # a name has at most 63
BOTH_EXIST: Final = "a replacement is created beside the old instance; `state: absent` deletes that one first"


def replace(run: ModuleRun, old: Instance) -> Instance:
    """Return the successor; in check mode, the old instance."""
    instances = run.client.instances
    if old.protected and run.options["protected"] is not False:
        raise CannotApply(f"instance {old.name} is protected", "add `protected: false` to replace it")
    if old.user_data_sha256 and run.options["user_data"] is None:
        message = f"instance {old.name} has user data, which fleet never returns"
        raise CannotApply(message, "give `user_data` for its replacement; an empty string means none")
    instance_disks.require_all_named(run, old)
    request = instance_options.new_request(run, old)
    try_create(run, request, BOTH_EXIST)
    for disk in old.data_disks:
        run.warn(f"the replacement of instance {old.name} destroys all data on disk {disk.name} ({disk.size_gb} GiB)")
    if run.is_check:
        if old.protected:  # it may be the admin's protection
            instances.update(old, protected=False, dry_run=True)
        try_delete(run, old)
        return old

    instances.update(old, name=_retired_name(old.name, old.uuid), protected=False)
    try:
        created = instances.create(**request)
        run.warn(*created.warnings)
        successor = created.wait(run.options["wait_seconds"])
    except NameTaken:  # another playbook is replacing it too, and will finish
        raise
    except (ApiError, WaitFailed):
        failed = instances.find(old.name, namespace=old.namespace)
        if failed is None or failed.state == "error":
            finish(run, old, failed)
        else:  # a guest that has crashed may run again by now, which would delete the old one
            run.warn(f"the old instance ({old.uuid}) is kept; {_way_on(failed)}")
        raise
    return finish(run, old, successor)


def unfinished(run: ModuleRun) -> Instance | None:
    """Return the old instance of an interrupted replacement."""
    name = run.options["name"]
    candidates = run.client.instances.list(namespace=run.namespace, search=_stem(name))
    for candidate in candidates:
        if candidate.name == _retired_name(name, candidate.uuid) and candidate.state != "deleting":
            return candidate
    return None


def finish(run: ModuleRun, old: Instance, successor: Instance | None) -> Instance:
    """Return the instance that keeps the name."""
    instances = run.client.instances
    name = run.options["name"]
    seconds = run.options["wait_seconds"]
    if successor is not None:
        successor = settled(run, successor)
    if successor is None or successor.state in {"error", "deleted"}:
        if successor is not None and successor.state == "error":
            instances.delete(successor).wait(seconds)
        instances.update(old, name=name)
        return instances.get(old)
    try:
        goals.require_created(successor)
    except WaitFailed as missed:
        message = f"the replacement did not succeed, so the old instance ({old.uuid}) is kept: {missed.message}"
        raise CannotApply(message, *missed.hints, _way_on(successor)) from None
    deleting = instances.delete(old)
    run.warn(*deleting.warnings)
    deleting.wait(seconds)
    return successor


def _way_on(successor: Instance) -> str:
    return f"repair the replacement, or go back with `fleet instance delete {successor.uuid}`; then repeat the task"


def _stem(name: str) -> str:
    return f"{name[:STEM_CHARACTERS_MAX]}-replaced-"


def _retired_name(name: str, uuid: str) -> str:
    """The digest keeps a name that someone else has chosen from being taken for this mark."""
    return _stem(name) + hashlib.sha256(f"{name} {uuid}".encode()).hexdigest()[:12]
