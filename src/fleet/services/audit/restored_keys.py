"""Keeps a restored backup from reviving the keys and node tokens that were revoked after it (docs/adr/0089)."""

from collections.abc import Collection
from dataclasses import dataclass
from pathlib import Path
from typing import Final
from uuid import uuid4

from sqlalchemy import Connection

from fleet.ledger.backup import history
from fleet.ledger.db.database import Database
from fleet.ledger.records.access import revocations, suspensions
from fleet.ledger.records.access.replay import replay
from fleet.ledger.records.access.revocations import Kind, Revocation
from fleet.ledger.upgrades import activity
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
    suspended_keys: int = 0


def revoke_again(db: Database, admin_key_file: Path, by: str) -> RestoredKeys:
    """Replay this host's record. If revocations may be missing from it, also suspend the users' keys."""
    copy = _own_copy(db, admin_key_file)
    known = revocations.read(db)
    forgotten = copy.revocations - known if copy else frozenset()
    has_gap = any(revocation.kind == Kind.GAP for revocation in forgotten)
    is_complete = copy is not None and not has_gap and not _is_older_than_backup(db, copy)
    # The API copies the restored ledger to the file. This row tells a later restore that the file is not complete.
    gap = Revocation(Kind.GAP, uuid4().hex)

    def work(conn: Connection) -> RestoredKeys:
        replayed = replay(conn, forgotten)
        if not is_complete:
            revocations.add(conn, [gap])
            suspensions.suspend(conn, SYSTEM, FILE_KEY_PREFIX, by=by)
        suspended = suspensions.listing(conn)
        return RestoredKeys(revoked_keys=replayed.keys, revoked_nodes=replayed.nodes, suspended_keys=len(suspended))

    return db.unit(work)


def is_revoked_file_key(db: Database, admin_key_file: Path, key: str) -> bool:
    """Whether this host's record says that the admin key of an archive was deleted or replaced."""
    copy = _own_copy(db, admin_key_file)
    recorded = copy.revocations if copy else ()
    kinds = {Kind.DELETED_FILE_KEY, Kind.REPLACED_FILE_KEY}
    return any(matches(revocation.subject, key) for revocation in recorded if revocation.kind in kinds)


def _own_copy(db: Database, admin_key_file: Path) -> Copy | None:
    ledger_id = history.ledger_id(db)
    return None if ledger_id is None else revocation_file.read(revocation_file.path_of(admin_key_file, ledger_id))


def _is_older_than_backup(db: Database, copy: Copy) -> bool:
    """Only an API stores samples. If another one did so long after the copy, this host's API was not running."""
    return activity.read(db)["node_metrics"] > copy.copied_at_us + LAG_US_MAX
