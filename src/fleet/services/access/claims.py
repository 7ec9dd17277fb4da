"""Capacity claims. Admin only, except that a namespace may read its own limits.

A missing namespace, a missing claim and another namespace's claim raise the same error. A deleted namespace's claims
can be read and deleted, but not created or changed.
"""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from typing import Final
from uuid import UUID

from fleet.ledger.claims import claim_grants, claim_views, namespace_use
from fleet.ledger.claims.claim_grants import NEVER, ClaimLifetime, ClaimRefused
from fleet.ledger.claims.claim_views import ClaimView
from fleet.ledger.db.database import Database
from fleet.ledger.records import short_ids
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.instance_queries.instance_search import Position
from fleet.ledger.records.requests.idempotency import Keyed
from fleet.model import custom_resources, errors
from fleet.model.access.permissions import Permission
from fleet.model.capacity.resources import Amounts
from fleet.model.custom_resources import BUILT_IN_WITH_LIMIT
from fleet.model.expected_values import Values
from fleet.model.request import is_name
from fleet.services.access.caller import Caller
from fleet.services.base.declared_resources import require_declared
from fleet.services.base.idempotency import RetryKey, once

NOTHING_TO_UPDATE: Final = "no claim fields to update specified"
HARD_CLAIM_EXPIRES: Final = (
    "CLAIM_ENFORCEMENT is hard, but this claim limits its namespace only until it expires; after that, the namespace "
    "may use all unclaimed capacity. For a lasting limit, use --expires-in never (expires_in_seconds: null)"
)


@dataclass(frozen=True, slots=True, kw_only=True)
class NamespaceUse:
    """A namespace's use, and the limits of the claim that covers it. Without such a claim, only `used` is set."""

    used: Amounts
    limits: Amounts | None = None
    enforcement: str | None = None
    expires_at: str | None = None
    limit_resources: Mapping[str, int] = field(default_factory=dict)
    used_resources: Mapping[str, int] = field(default_factory=dict)


def uses_of(db: Database, caller: Caller, names: Collection[str], *, exact: bool = True) -> dict[str, NamespaceUse]:
    """Unless `exact`, the use of a large namespace without a claim may be a minute old."""
    if not all(map(caller.sees, names)):
        raise errors.NoSuch("namespace")
    enforcement = cluster_config.load(db).claim_enforcement
    uses = {
        name: NamespaceUse(
            used=claim.used,
            limits=claim.limits,
            enforcement=enforcement,
            expires_at=claim.expires_at,
            limit_resources=claim.limit_resources,
            used_resources=claim.used_resources,
        )
        for name, claim in claim_views.covering(db, names).items()
    }
    unclaimed = [name for name in names if name not in uses]
    charged = namespace_use.exact(db, unclaimed) if exact else namespace_use.recent(db, unclaimed)
    return uses | {name: NamespaceUse(used=charged.get(name, Amounts())) for name in unclaimed}


def warnings_about(db: Database, lifetime: ClaimLifetime | None) -> list[str]:
    """Call this before the change, so that a failed read cannot hide a change that was made."""
    gets_expiry = lifetime not in (None, NEVER)
    return [HARD_CLAIM_EXPIRES] if gets_expiry and cluster_config.load(db).claim_enforcement == "hard" else []


def create(
    db: Database,
    caller: Caller,
    namespace: str,
    limits: Amounts,
    lifetime: ClaimLifetime,
    *,
    uuid: str,
    retry_key: RetryKey | None,
    resources: Mapping[str, int | None] | None = None,
) -> ClaimView:
    _authorize(db, caller, namespace, deleted=False)

    def make(keyed: Keyed | None) -> ClaimView:
        limited = custom_resources.merged({}, resources or {}, "limit_resources", custom_resources.DECLARED_MAX)
        require_declared(db, "limit_resources", resources or {}, known=BUILT_IN_WITH_LIMIT)
        result = claim_grants.grant(
            db, namespace, limits, lifetime, uuid=uuid, by=caller.by, keyed=keyed, resources=limited
        )
        if isinstance(result, ClaimRefused):
            raise _error(result, "this claim")
        return result

    return once(db, retry_key, make=make, replay=ClaimView.from_dict)


def listing(
    db: Database, caller: Caller, namespace: str | None, limit: int, after: tuple[int, str] | None = None
) -> list[ClaimView]:
    """Return the claims of a namespace, or of all if it is None, newest first."""
    _authorize(db, caller, namespace)
    return claim_views.listing(db, namespace, limit, None if after is None else Position(*after))


def get(db: Database, caller: Caller, namespace: str, ref: str) -> ClaimView:
    _authorize(db, caller, namespace)
    found = claim_views.get(db, namespace, _uuid(db, ref))
    if found is None:
        raise errors.NoSuch("namespace_or_claim")
    return found


def uuid_for_events(db: Database, caller: Caller, namespace: str, ref: str) -> str:
    """Return the uuid of a claim that exists, or that is deleted and still has events."""
    _authorize(db, caller, namespace)
    uuid = _uuid(db, ref)
    if claim_views.get(db, namespace, uuid) is None and not claim_views.was_of(db, namespace, uuid):
        raise errors.NoSuch("namespace_or_claim")
    return uuid


def update(
    db: Database,
    caller: Caller,
    namespace: str,
    ref: str,
    limits: Mapping[str, int],
    lifetime: ClaimLifetime | None,
    *,
    resources: Mapping[str, int | None] | None = None,
    expected: Values | None = None,
) -> ClaimView:
    """Set the given limits and the remaining lifetime: all of them or none."""
    caller.require(Permission.MANAGE_CLUSTER)
    if not limits and lifetime is None and resources is None:
        raise errors.InvalidRequest(NOTHING_TO_UPDATE, errors=[{"field": "body", "message": NOTHING_TO_UPDATE}])
    claim = get(db, caller, namespace, ref)
    require_declared(db, "limit_resources", resources or {}, known=[*BUILT_IN_WITH_LIMIT, *claim.limit_resources])
    result = claim_grants.change(db, claim.uuid, limits, lifetime, by=caller.by, resources=resources, expected=expected)
    if isinstance(result, ClaimRefused):
        raise _error(result, "the growth of this claim")
    return result


def delete(db: Database, caller: Caller, namespace: str, ref: str, *, expected: Values | None = None) -> ClaimView:
    """Delete a claim and return it as it was. After ClaimDeleteFailed it still holds its capacity."""
    found = get(db, caller, namespace, ref)
    deleted = claim_grants.delete(db, found.uuid, expected=expected, by=caller.by)
    if deleted is None:
        raise errors.NoSuch("namespace_or_claim")
    return replace(deleted, namespace_deleted_at_us=found.namespace_deleted_at_us)


def _authorize(db: Database, caller: Caller, namespace: str | None, *, deleted: bool = True) -> None:
    caller.require(Permission.READ_CLUSTER)
    if namespace is not None and not (is_name(namespace) and namespaces.get(db, namespace, deleted=deleted)):
        raise errors.NoSuch("namespace_or_claim")  # the same answer as for a missing claim


def _uuid(db: Database, ref: str) -> str:
    try:
        return short_ids.whole_id(db, "claim", ref) or str(UUID(ref))
    except ValueError:
        raise errors.NoSuch("namespace_or_claim") from None


def _error(refused: ClaimRefused, subject: str) -> errors.FleetError:
    dimensions = [figure.as_dict() for figure in refused.figures]
    # The figures are read after the refusal, so none may be exceeded any more.
    exceeded = [figure for figure in refused.figures if figure.exceeded] or refused.figures
    figures = ", ".join(
        f"{figure.dimension} (limit {'unlimited' if figure.limit is None else figure.limit}, used {figure.used}"
        + (f", requested {figure.requested})" if refused.code == "claim_capacity" else ")")
        for figure in exceeded
    )
    match refused.code:
        case "not_found":
            return errors.NoSuch("namespace_or_claim")
        case "claim_exists":
            detail = "the namespace holds an active claim already; change that one, or delete it first"
            return errors.ClaimExists(detail, **({} if refused.claim is None else {"claim": refused.claim}))
        case "claim_below_usage":
            detail = f"the claim cannot be smaller than what its namespace uses of it: {figures}"
            return errors.ClaimBelowUsage(detail, dimensions=dimensions)
        case "claim_not_active":
            detail = "the claim has expired and covers nothing; delete it and make a new one"
            return errors.ClaimNotActive(detail, coverage_state="expired")
        case "claim_capacity":
            detail = f"the cluster does not have the capacity to promise {subject}: {figures}"
            return errors.ClaimCapacity(detail, dimensions=dimensions)
        case "no_cluster_capacity":
            return errors.ClaimNotReady("the cluster's capacity is not known yet; try again in a moment")
        case "no_schedulable_nodes":
            detail = "no node counts in the cluster's capacity; try again once a node has published a sample"
            return errors.ClaimNotReady(detail)
        case "claim_conflict":
            return errors.ClaimConflict("other requests are changing the claim or the cluster; try again in a moment")
