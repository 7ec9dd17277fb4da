"""`fleet.cloud.claim`."""

from datetime import UTC, datetime
from typing import Any, Final

from ansible_collections.fleet.cloud.plugins.plugin_utils.action import FleetAction
from ansible_collections.fleet.cloud.plugins.plugin_utils.module_run import ModuleRun, as_amounts, merge_patch

from fleet.client import Claim, NotFound

LIMITS: Final = ("limit_cpus", "limit_memory_mb", "limit_disk_gb")
CLOCK_DIFFERENCE_SECONDS_MAX: Final = 300  # between the controller and the ledger


class ActionModule(FleetAction):
    def apply(self, run: ModuleRun) -> None:
        with run.alone("claim", run.namespace):
            claim = _active_claim(run)
            if run.options["state"] == "absent":
                claim = claim and _delete(run, claim)
            elif claim is None:
                claim = _create(run)
            else:
                claim = _update(run, claim)
        run.result["claim"] = claim and claim.raw


def _active_claim(run: ModuleRun) -> Claim | None:
    try:
        return run.client.claims.active(run.namespace)
    except NotFound:  # the namespace; a create reports that
        return None


def _delete(run: ModuleRun, claim: Claim) -> Claim | None:
    if not run.is_check:
        run.client.claims.delete(run.namespace, claim.uuid)
    run.record({name: claim.raw[name] for name in (*LIMITS, "expires_at")}, {})
    return claim if run.is_check else None


def _create(run: ModuleRun) -> Claim | None:
    run.require(*LIMITS, "expires_in_seconds", purpose=f"namespace {run.namespace} has no claim, and a new one")
    fields = run.given(*LIMITS) | {"expires_in_seconds": run.options["expires_in_seconds"] or None}
    if resources := as_amounts("limit_resources", run.options["limit_resources"] or {}):
        fields["limit_resources"] = resources
    claim = None
    if not run.is_check:
        claim = run.client.claims.create(run.namespace, **fields)
        run.warn(*claim.warnings)
    run.record({}, fields)
    return claim


def _update(run: ModuleRun, claim: Claim) -> Claim:
    changes: Any = {name: limit for name, limit in run.given(*LIMITS).items() if limit != claim.raw[name]}
    before = {name: claim.raw[name] for name in changes}
    after = dict(changes)
    if run.options["limit_resources"] is not None:
        resources = as_amounts("limit_resources", run.options["limit_resources"])
        if resources != claim.limit_resources:
            changes["limit_resources"] = merge_patch(claim.limit_resources, resources)
            before["limit_resources"] = claim.limit_resources
            after["limit_resources"] = resources
    lifetime = run.options["expires_in_seconds"]
    if lifetime is not None and _needs_new_date(claim, lifetime, run.options["renew_within_seconds"]):
        changes["expires_in_seconds"] = lifetime or None
        before["expires_at"] = claim.raw["expires_at"] or "never"
        after["expires_at"] = f"in {lifetime} s" if lifetime else "never"
    if changes and not run.is_check:
        claim = run.client.claims.update(run.namespace, claim.uuid, **changes)
        run.warn(*claim.warnings)
    run.record(before, after)
    return claim


def _needs_new_date(claim: Claim, lifetime: int, renew_within: int) -> bool:
    if claim.expires_at is None:
        return lifetime != 0
    seconds_left = (claim.expires_at - datetime.now(UTC)).total_seconds()
    is_due = renew_within > 0 and seconds_left < renew_within
    return lifetime == 0 or is_due or seconds_left > lifetime + CLOCK_DIFFERENCE_SECONDS_MAX
