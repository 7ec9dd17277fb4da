"""Grants, changes and deletes claims. The cluster's guard reserves their capacity.

Lock order: idempotency key, charges by id, namespace, claim, cluster. A new claim takes over the charges that the
cluster paid for its namespace. A charge that is being admitted at that moment follows later (`rehome.py`).
"""

from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, replace
from functools import partial
from typing import Any, Final, Literal, TypeAlias

from sqlalchemy import Connection
from sqlalchemy.exc import DBAPIError, IntegrityError

from fleet.ledger.capacity import cluster, failure_reserve
from fleet.ledger.claims import claim_charges, claim_views, rehome, resource_limits
from fleet.ledger.claims.claim_charges import overage
from fleet.ledger.claims.claim_views import NEVER_US, ClaimView, expiry_text, view_of
from fleet.ledger.db.database import Database
from fleet.ledger.db.driver_errors import Trouble, classify, is_contended
from fleet.ledger.db.row_by_row import chunks
from fleet.ledger.db.statements import Record, Sql, amounts_of, columns_of, each
from fleet.ledger.records import events
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.control_plane import cluster_config
from fleet.ledger.records.requests import idempotency
from fleet.model import custom_resources
from fleet.model.access.actor import Actor
from fleet.model.capacity.payer import Headroom
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, EXCLUSIVE_DIMENSIONS, Amounts, DimensionFigure
from fleet.model.errors import ClaimDeleteFailed, DatabaseUnavailable, InvariantViolation
from fleet.model.expected_values import Values, require_as_expected, require_unchanged

ClaimLifetime: TypeAlias = int | Literal["never"]  # seconds from now
NEVER: Final = "never"
CHARGES_PER_STATEMENT = 500
GRANT_ATTEMPTS_MAX = 4  # a grant starts again if the claim that blocked it has expired meanwhile

PAID = Sql(f"""
    SELECT COUNT(*) AS charges, {each("COALESCE(SUM(# + ahead_#), 0) AS #")},
        {each("COALESCE(SUM(exclusive_#), 0) AS exclusive_#", EXCLUSIVE_DIMENSIONS)}
    FROM charges WHERE payer = :uuid
""")
# The shared lock keeps the namespace from being deleted before the commit.
INSERT = Sql(f"""
    INSERT INTO namespace_claims (uuid, namespace, {each("limit_#, used_#")}, limit_resources, expires_at, created_at,
        updated_at, exclusive_cpus, exclusive_memory_mb)
    SELECT :uuid, name, {each(":limit_#, :used_#")}, :limit_resources,
        COALESCE(:never_us, {{now}} + :seconds * 1000000), {{now}}, {{now}}, :exclusive_cpus, :exclusive_memory_mb
    FROM namespaces WHERE name = :namespace AND deleted_at IS NULL {{share}}
""")
CHANGE = Sql(f"""
    UPDATE namespace_claims SET {each("limit_# = :#")}, limit_resources = :limit_resources, updated_at = {{now}},
        expires_at = COALESCE(:never_us, {{now}} + :seconds * 1000000, expires_at)
    WHERE uuid = :uuid
""")
_FITS = """(:delta_# <= :unchecked OR unlimited_# > 0
    OR claimed_# + :delta_# + overage_# + :over_# + {greatest}(0, unclaimed_used_# - :moved_#) <= total_#)"""
RESERVE = Sql(f"""
    UPDATE cluster_capacity SET {each("claimed_# = claimed_# + :delta_#, overage_# = overage_# + :over_#")},
        {each("unclaimed_used_# = {greatest}(0, unclaimed_used_# - :moved_#)")}, updated_at = {{now}}
    WHERE id = 1 AND counted_nodes >= :needs_node AND {each(_FITS, joiner=" AND ")}
""")

RefusedFor = Literal[
    "claim_exists",
    "claim_below_usage",
    "claim_not_active",
    "claim_capacity",
    "claim_conflict",
    "no_cluster_capacity",
    "no_schedulable_nodes",
    "not_found",
]
Granted: TypeAlias = ClaimView


@dataclass(frozen=True, slots=True)
class ClaimRefused:
    code: RefusedFor
    figures: tuple[DimensionFigure, ...] = ()  # for `claim_capacity` and `claim_below_usage`
    claim: str | None = None  # for `claim_exists`, if that claim still exists


@dataclass(frozen=True, slots=True)
class _Reservation:
    """A change of the cluster's row. A new claim is checked in every dimension, a changed one only where it grows."""

    delta: Amounts  # of the limits
    over: Amounts  # of the overage
    moved: Amounts  # use that moves from the cluster into the claim
    is_new: bool

    def apply(self, conn: Connection) -> None:
        values = columns_of(delta=self.delta, over=self.over, moved=self.moved)
        config = cluster_config.load(conn)
        needs_node = self.is_new or self.delta.floored() != Amounts()
        if RESERVE.run(conn, values, unchecked=-1 if self.is_new else 0, needs_node=needs_node).rowcount == 0:
            raise _GrantRollback(self.explain)
        if config.survive == "node":  # admission would refuse what a claim promised out of the failure reserve
            reserve = failure_reserve.read(conn, config.node_metrics_max_age_seconds)
            row = cluster.READ.one(conn)
            taken = {name: reserve.used[name] + n for name, n in cluster.by_dimension(row, "claims_unused").items()}
            if over := failure_reserve.exceeded(reserve.beside_claims(row), taken, self.delta + self.over - self.moved):
                raise _GrantRollback(lambda _db: ClaimRefused("claim_capacity", over))

    def explain(self, db: Database) -> ClaimRefused:
        if (row := cluster.READ.first(db)) is None:
            return ClaimRefused("no_cluster_capacity")
        if row["counted_nodes"] == 0:
            return ClaimRefused("no_schedulable_nodes")
        used = (amounts_of(row, "unclaimed_used_") - self.moved).floored() + amounts_of(row, "overage_") + self.over
        headroom = replace(cluster.unclaimed(row), used=used.as_dict())
        return ClaimRefused("claim_capacity", headroom.figures(self.delta, grows=not self.is_new))


class _GrantRollback(Exception):
    def __init__(self, explain: Callable[[Database], ClaimRefused]) -> None:
        self.explain = explain


def grant(
    db: Database,
    namespace: str,
    limits: Amounts,
    lifetime: ClaimLifetime,
    *,
    uuid: str,
    by: Actor,
    keyed: idempotency.Keyed | None = None,
    resources: Mapping[str, int] | None = None,
) -> Granted | ClaimRefused:
    """Reserve `limits` for a namespace under a new `uuid`. An idempotency key in use also gives `claim_exists`."""
    expiry = _expiry_values(lifetime)
    column = resource_limits.column_of(resources or {})
    about_resources = {"limit_resources": resources} if resources else {}

    still_unfolded = _expired(db, namespace) if db.is_dry_run else []  # a dry run keeps no earlier transaction

    def work(conn: Connection) -> Granted:
        idempotency.keep(conn, keyed, {})  # the key comes first in the lock order; its answer follows below
        for expired in still_unfolded:
            claim_charges.fold_expired(conn, uuid=expired)
        for ids in chunks(rehome.CHARGES.scalars(conn, namespace=namespace, limit=None), CHARGES_PER_STATEMENT):
            rehome.SET_PAYER.run(conn, ids=ids, uuid=uuid)
        paid = PAID.one(conn, uuid=uuid)
        figures = columns_of(limit=limits, used=amounts_of(paid))
        values = figures | columns_of(exclusive=amounts_of(paid, "exclusive_"))
        if INSERT.run(conn, values, uuid=uuid, namespace=namespace, limit_resources=column, **expiry).rowcount == 0:
            raise _GrantRollback(lambda _db: ClaimRefused("not_found"))
        claim = view_of(conn, claim_charges.READ.one(conn, uuid=uuid))
        if keyed is not None:
            idempotency.SET_ANSWER.run(conn, idempotency.row_of(keyed, asdict(claim)))
        request = {
            "claim": uuid,
            **columns_of(limit=limits),
            **about_resources,
            "expires_in_seconds": expiry["seconds"],
        }
        events.record(conn, "namespace", namespace, "create namespace claim request from REST API", request, by=by)
        payload = {**figures, **about_resources, "charges": paid["charges"], "expires_at": claim.expires_at}
        events.record(conn, "claim", uuid, "db record created", payload, by=by)
        _Reservation(limits, overage(figures), amounts_of(paid), is_new=True).apply(conn)
        return claim

    for _ in range(GRANT_ATTEMPTS_MAX):
        for expired in _expired(db, namespace):
            db.unit(partial(claim_charges.fold_expired, uuid=expired))
        try:
            return _or_refusal(db, lambda: db.unit_once(work, _exists))
        except IntegrityError as error:
            if classify(error) is not Trouble.DUPLICATE:
                raise
        if not _expired(db, namespace):
            return ClaimRefused("claim_exists", claim=claim_views.active(db, namespace))
    return ClaimRefused("claim_conflict")


def change(
    db: Database,
    uuid: str,
    limits: Mapping[str, int],
    lifetime: ClaimLifetime | None = None,
    *,
    by: Actor,
    resources: Mapping[str, int | None] | None = None,
    expected: Values | None = None,
) -> Granted | ClaimRefused:
    """Set the given limits, and the expiry counted from now. One dimension may grow while another shrinks.

    In `resources`, None removes a limit.
    """
    expiry = _expiry_values(lifetime)

    def work(conn: Connection) -> Granted | ClaimRefused:
        # A claim never changes its namespace, so the first read needs no lock.
        row = claim_charges.READ.first(conn, uuid=uuid)
        if row is None or not namespaces.HOLD.first(conn, name=row["namespace"]):
            return ClaimRefused("not_found")
        claim_charges.fold_expired(conn, uuid)
        if (row := claim_charges.LOCK.first(conn, uuid=uuid)) is None:
            return ClaimRefused("not_found")
        if not row["covers"] or row["folded"]:
            return ClaimRefused("claim_not_active")
        old = cluster.by_dimension(row, "limit")
        changed = {name: limits[name] for name in CLUSTER_DIMENSIONS if limits.get(name, old[name]) != old[name]}
        lowered = {name: limit for name, limit in changed.items() if limit < old[name]}
        figures = Headroom(lowered, cluster.counted_use(row).as_dict()).figures(Amounts())
        old_resources = resource_limits.limits_of(row)
        new_resources = custom_resources.merged(
            old_resources, resources or {}, "limit_resources", custom_resources.DECLARED_MAX
        )
        figures += _lowered_resources(conn, row["namespace"], old_resources, new_resources)
        if any(figure.exceeded for figure in figures):
            return ClaimRefused("claim_below_usage", figures)
        CHANGE.run(conn, old | changed, uuid=uuid, limit_resources=resource_limits.column_of(new_resources), **expiry)
        after = claim_charges.READ.one(conn, uuid=uuid)
        require_unchanged(expected, _shown(row), _shown(after))
        payload: dict[str, Any] = {
            "old": {f"limit_{name}": old[name] for name in changed},
            "new": {f"limit_{name}": limit for name, limit in changed.items()},
        }
        if new_resources != old_resources:
            payload["old"]["limit_resources"] = old_resources
            payload["new"]["limit_resources"] = new_resources
        if lifetime is not None:
            payload["old"]["expires_at"] = expiry_text(row["expires_at"])
            payload["new"]["expires_at"] = expiry_text(after["expires_at"])
            payload["expires_in_seconds"] = expiry["seconds"]
        if payload["new"]:
            claim_charges.record_event(conn, row, "namespace claim changed", payload, by)
        if changed:
            delta = amounts_of(after, "limit_") - amounts_of(old)
            _Reservation(delta, overage(after) - overage(row), Amounts(), is_new=False).apply(conn)
        return view_of(conn, after)

    return _or_refusal(db, lambda: db.unit(work))


def delete(db: Database, uuid: str, *, expected: Values | None = None, by: Actor) -> ClaimView | None:
    """Delete a claim and return it, or None if there is none. After `ClaimDeleteFailed` the claim is unchanged."""

    def work(conn: Connection) -> ClaimView | None:
        row = claim_charges.delete(conn, uuid, by=by, request_event="delete namespace claim request from REST API")
        if row is None:
            return None
        require_as_expected(expected, _shown(row))
        return view_of(conn, row)

    try:
        return db.unit_once(work, lambda conn, claim: not _exists(conn, claim))
    except DatabaseUnavailable as error:
        if is_contended(error):
            raise ClaimDeleteFailed("its rows, or the cluster's, stayed locked by others") from error
        raise
    except (DBAPIError, InvariantViolation) as error:
        raise ClaimDeleteFailed(str(getattr(error, "orig", None) or error).splitlines()[0]) from error


def _shown(row: Record) -> Values:
    return {
        **columns_of(limit=amounts_of(row, "limit_")),
        "limit_resources": resource_limits.limits_of(row),
        "expires_at": expiry_text(row["expires_at"]),
    }


def _lowered_resources(
    conn: Connection, namespace: str, old: Mapping[str, int], new: Mapping[str, int]
) -> tuple[DimensionFigure, ...]:
    """Compare the use with each limit that is lower than before. A resource without one was unlimited."""
    lowered = {name: limit for name, limit in new.items() if name not in old or limit < old[name]}
    used = resource_limits.use(conn, namespace, lowered)
    return tuple(DimensionFigure.of(name, limit=limit, used=used[name], requested=0) for name, limit in lowered.items())


def _expiry_values(lifetime: ClaimLifetime | None) -> dict[str, int | None]:
    if lifetime == NEVER:
        return {"never_us": NEVER_US, "seconds": None}
    return {"never_us": None, "seconds": lifetime}


def _or_refusal(db: Database, transaction: Callable[[], Granted | ClaimRefused]) -> Granted | ClaimRefused:
    try:
        return transaction()
    except _GrantRollback as rollback:
        return rollback.explain(db)
    except DatabaseUnavailable as error:
        if is_contended(error):
            return ClaimRefused("claim_conflict")
        raise


def _exists(conn: Connection, claim: ClaimView) -> bool:
    return claim_charges.LOCK.first(conn, uuid=claim.uuid) is not None


def _expired(db: Database, namespace: str) -> list[str]:
    return claim_charges.EXPIRED.scalars(db, namespace=namespace)
