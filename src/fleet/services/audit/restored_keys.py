"""Keeps a restored backup from reviving the keys, tokens and sessions that have ended since (docs/adr/0089).

A host's file has all revocations up to its last merge, and each later one that its own API has answered. So the record
is complete only with the file of every host that could have answered one after the newest merge.
"""

from collections.abc import Collection, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from uuid import uuid4

from sqlalchemy import Connection

from fleet.ledger.backup import history
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import ended_tokens, revocations, sessions, suspensions
from fleet.ledger.records.access.replay import replay
from fleet.ledger.records.access.revocations import Kind, Revocation
from fleet.ledger.upgrades import activity
from fleet.model.access.actor import Actor
from fleet.names import SYSTEM
from fleet.services.access import revocation_file
from fleet.services.access.authentication import FILE_KEY_PREFIX, matches
from fleet.services.access.revocation_file import Copy
from fleet.services.access.revocation_keeper import REFRESH_SECONDS

LAG_US_MAX: Final = int(3 * REFRESH_SECONDS * 1_000_000)


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoredKeys:
    revoked_keys: Collection[str] = ()  # as NAMESPACE/NAME
    revoked_nodes: Collection[str] = ()
    revoked_grants: Collection[str] = ()
    revoked_issuers: Collection[str] = ()
    suspended_keys: int = 0
    suspended_grants: int = 0
    missing_hosts: Collection[str] = ()  # whose files the restore has lacked


def revoke_again(db: Database, admin_key_file: Path, by: Actor, other_copies: Sequence[Copy] = ()) -> RestoredKeys:
    """Replay the hosts' files. If revocations may be missing from them, also suspend the users' keys."""
    copies = _copies(db, admin_key_file, other_copies)
    known = revocations.read(db)
    forgotten = _union(copies) - known
    newest_us = max((copy.copied_at_us for copy in copies), default=None)
    missing_hosts = [] if newest_us is None else _missing_hosts(known | forgotten, copies, newest_us)
    has_gap = any(revocation.kind == Kind.GAP for revocation in forgotten)
    is_current = newest_us is not None and not _is_older_than_backup(db, newest_us)
    is_complete = is_current and not has_gap and not missing_hosts
    # The API copies the restored ledger to the file. This row tells a later restore that the file is not complete.
    gap = Revocation(Kind.GAP, uuid4().hex)

    def work(conn: Connection) -> RestoredKeys:
        replayed = replay(conn, forgotten)
        sessions.forget_all(conn)  # the provider has replaced their refresh tokens since
        if not is_complete:
            ended_tokens.end_all(conn)
            revocations.add(conn, [gap])
            suspensions.suspend(conn, SYSTEM, FILE_KEY_PREFIX, by=by)
        suspended = suspensions.listing(conn)
        return RestoredKeys(
            revoked_keys=replayed.keys,
            revoked_nodes=replayed.nodes,
            revoked_grants=replayed.grants,
            revoked_issuers=replayed.issuers,
            suspended_keys=len(suspended),
            suspended_grants=suspensions.count_grants(conn),
            missing_hosts=missing_hosts,
        )

    return db.unit(work)


def is_revoked_file_key(db: Database, admin_key_file: Path, key: str, other_copies: Sequence[Copy] = ()) -> bool:
    """Whether a host's file says that the admin key of an archive was deleted or replaced."""
    recorded = _union(_copies(db, admin_key_file, other_copies))
    kinds = {Kind.DELETED_FILE_KEY, Kind.REPLACED_FILE_KEY}
    return any(matches(revocation.subject, key) for revocation in recorded if revocation.kind in kinds)


def _copies(db: Database, admin_key_file: Path, other_copies: Sequence[Copy]) -> list[Copy]:
    """Return those of this ledger, with this host's own."""
    ledger_id = history.ledger_id(db)
    if ledger_id is None:
        return []
    own_copy = revocation_file.read(revocation_file.path_of(admin_key_file, ledger_id))
    return [copy for copy in (own_copy, *other_copies) if copy is not None and copy.ledger_id == ledger_id]


def _union(copies: Sequence[Copy]) -> frozenset[Revocation]:
    return frozenset(revocation for copy in copies for revocation in copy.revocations)


def _missing_hosts(recorded: Collection[Revocation], copies: Sequence[Copy], newest_us: int) -> list[str]:
    listed = {host for kind, host, ends_at_us in recorded if kind == Kind.API_HOST and ends_at_us > newest_us}
    return sorted(listed - {copy.host for copy in copies})


def _is_older_than_backup(db: Database, copied_at_us: int) -> bool:
    """Only an API stores samples. If one did so long after the newest copy, a later file is missing."""
    return activity.read(db)["node_metrics"] > copied_at_us + LAG_US_MAX
