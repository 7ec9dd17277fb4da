"""The waits and the dry runs that changing and replacing an instance share."""

from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final

from ansible_collections.fleet.cloud.plugins.plugin_utils.instance_virtual_hardware import require_cdroms
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import CannotApply, ModuleRun

from fleet.client import ApiError, Explanation, Instance, NotFound, WaitFailed
from fleet.client.waiting import for_operation, poll

BEING_CREATED: Final = frozenset({"pending", "creating"})
CHANGING: Final = BEING_CREATED | {"deleting"}
LATEST_OPERATIONS: Final = 10  # only forced stops and clean-ups can follow an open delete


def settled(run: ModuleRun, instance: Instance) -> Instance:
    """Wait for a create or a delete that another run has started."""
    if instance.state not in CHANGING:
        return instance
    seconds = run.options["wait_seconds"]
    for document in poll(run.client, f"/instances/{instance.uuid}", seconds):
        instance = Instance.of(document)
        if instance.state not in CHANGING:
            return instance
    message = f"instance {instance.name} is still {instance.state} after {seconds} s"
    raise CannotApply(message, f"fleet instance events {instance.uuid}")


def after_delete(run: ModuleRun, instance: Instance) -> Instance | None:
    """Wait for a delete that another run has started. Return the instance if there is none, or if it fails."""
    if instance.state == "deleting":
        if run.is_check:
            return None
        instance = settled(run, instance)
        return None if instance.state == "deleted" else instance
    # While a delete waits for a snapshot or a fork, the instance keeps its state.
    for operation in run.client.get("/operations", instance=instance.uuid, limit=LATEST_OPERATIONS)["items"]:
        if operation["kind"] == "delete" and not operation["finished_at"]:
            try:
                if not run.is_check:
                    for_operation(run.client, operation["uuid"], run.options["wait_seconds"])
            except WaitFailed as failure:
                run.warn(str(failure))
                return run.client.instances.get(instance)
            return None
    return instance


def require_fit(run: ModuleRun, explanation: Explanation, *hints: str) -> None:
    """Raise the refusal that the real request would get."""
    if explanation.fits:
        run.warn(*explanation.warnings)
        return
    problem = explanation.charged_to.get("refuses")
    if explanation.code or not problem:
        problem = {"code": explanation.code, "detail": explanation.summary}
    raise ApiError({**problem, "remedies": explanation.raw.get("remedies") or []}, *hints)


def try_resize(run: ModuleRun, instance: Instance, changes: Mapping[str, Any]) -> None:
    """Raise if fleet would refuse the resize, unless it lacks only the stop that a real run does first."""
    try:
        require_fit(run, run.client.instances.explain_resize(instance, **changes))
    except ApiError as refusal:
        needs_stop = refusal.code == "conflict" and refusal.problem.get("state") in {"running", "paused"}
        if not (needs_stop and run.options["state"] == "stopped"):
            raise
        run.warn(f"the resize of instance {instance.name} can be checked only once it is stopped")


def try_create(run: ModuleRun, request: Mapping[str, Any], *hints: str) -> None:
    """Raise if fleet would refuse the create, unless waiting or an earlier task of a real run may help."""
    if not require_cdroms(run, request.get("cdroms", ())):
        return
    unnamed = {field: value for field, value in request.items() if field != "name"}  # a replaced instance still has it
    try:
        require_fit(run, run.client.instances.explain(**unnamed), *hints)
    except ApiError as refusal:
        may_come = run.is_check and (isinstance(refusal, NotFound) or refusal.code == "unknown_image")
        may_wait = refusal.code == "out_of_capacity" and request.get("wait_for_capacity_seconds")
        if not (may_come or may_wait):
            raise
        run.warn(f"instance {request['name']} could not be created now: {refusal.message}")


def try_delete(run: ModuleRun, instance: Instance) -> None:
    """Warn as the delete would, such as of snapshots that will expire."""
    with suppress(ApiError):  # the key may only read, or the real run lifts a protection first
        run.warn(*run.client.instances.preview_delete(instance))
