"""Quotas. The admin sets them, and a namespace may read its own."""

from collections.abc import Mapping

from fleet.ledger.db.database import Database
from fleet.ledger.quotas import quota_counters, quota_limits
from fleet.ledger.records.access import namespaces
from fleet.model.access.permissions import Permission
from fleet.model.capacity.quota import Quota, only_resources
from fleet.model.capacity.resources import DIMENSIONS
from fleet.model.custom_resources import BUILT_IN_WITH_LIMIT, DECLARED_MAX, merged
from fleet.model.errors import NoSuch
from fleet.model.expected_values import Values, require_as_expected, require_unchanged
from fleet.model.input_errors import invalid
from fleet.model.request import is_name
from fleet.services.access.caller import Caller
from fleet.services.base.declared_resources import require_declared


def listing(db: Database, caller: Caller, limit: int, after: str) -> list[Quota]:
    if caller.may(Permission.READ_CLUSTER):
        return quota_counters.listing(db, limit, after)
    own = quota_counters.find(db, caller.namespace)
    return [own] if own and own.namespace > after else []


def get(db: Database, caller: Caller, namespace: str) -> Quota:
    _require_namespace(db, caller, namespace)
    quota = quota_counters.find(db, namespace)
    if quota is None:
        raise NoSuch("quota")
    return quota


def set_limits(
    db: Database,
    caller: Caller,
    namespace: str,
    sizes: Mapping[str, int | None],
    resources: Mapping[str, int | None],
    *,
    keeps_others: bool,
    expected: Values | None = None,
) -> Quota:
    """None removes a limit. Those that are not named are removed too, unless `keeps_others`."""
    caller.require(Permission.MANAGE_CLUSTER)
    _require_namespace(db, caller, namespace)
    present = quota_counters.find(db, namespace)
    limited = only_resources(present.limits) if present else {}
    require_declared(db, "limit_resources", resources, known=[*BUILT_IN_WITH_LIMIT, *limited])

    def limits_from(before: Mapping[str, int]) -> dict[str, int]:
        kept = before if keeps_others else {}
        wanted = {name: sizes.get(name, kept.get(name)) for name in DIMENSIONS}
        limits = {name: limit for name, limit in wanted.items() if limit is not None}
        limits |= merged(only_resources(kept), resources, "limit_resources", DECLARED_MAX)
        require_unchanged(expected, _shown(before), _shown(limits))
        if not limits:
            raise invalid("body", f"a quota needs at least one limit; `fleet quota unset {namespace}` removes all")
        return limits

    return quota_limits.put(db, namespace, limits_from, by=caller.by)


def unset(db: Database, caller: Caller, namespace: str, *, expected: Values | None = None) -> Quota:
    caller.require(Permission.MANAGE_CLUSTER)
    _require_namespace(db, caller, namespace)
    removed = quota_limits.remove(
        db, namespace, check=lambda limits: require_as_expected(expected, _shown(limits)), by=caller.by
    )
    if removed is None:
        raise NoSuch("quota")
    return removed


def _shown(limits: Mapping[str, int]) -> Values:
    sizes = {f"limit_{name}": limits.get(name) for name in DIMENSIONS}
    return {**sizes, "limit_resources": only_resources(limits)}


def _require_namespace(db: Database, caller: Caller, namespace: str) -> None:
    if not (caller.sees(namespace) and is_name(namespace) and namespaces.get(db, namespace)):
        raise NoSuch("namespace")
