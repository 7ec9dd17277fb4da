"""Namespaces. The admin creates and deletes them; `key_ring.py` has their keys."""

from functools import partial

from fleet.ledger.db.database import Database
from fleet.ledger.records.access import namespaces
from fleet.ledger.records.access.namespaces import NamespaceView
from fleet.model.access.permissions import Permission
from fleet.model.access.reach import Reach
from fleet.model.errors import Conflict, NoSuch
from fleet.names import SYSTEM
from fleet.services.access.authentication import Caller
from fleet.services.base.idempotency import RetryKey, once
from fleet.services.base.similar_names import similar_namespaces


def create(db: Database, caller: Caller, name: str, retry_key: RetryKey | None) -> NamespaceView:
    caller.require(Permission.MANAGE_CLUSTER)
    make = partial(namespaces.create, db, name, by=caller.by)
    return once(db, retry_key, make=make, replay=lambda stored: NamespaceView(**stored))


def listing(db: Database, caller: Caller, limit: int, after: str) -> list[NamespaceView]:
    if caller.may(Permission.READ_CLUSTER):
        return namespaces.listing(db, limit, after)
    own = namespaces.get(db, caller.namespace)
    return [own] if own is not None and own.name > after else []


def get(db: Database, caller: Caller, name: str, *, deleted: bool = False) -> NamespaceView:
    """Raise the same NotFound for a missing namespace and for another tenant's."""
    found = namespaces.get(db, name, deleted=deleted) if caller.sees(name) else None
    if found is None:
        raise NoSuch("namespace", nearest=similar_namespaces(db, name) if caller.may(Permission.READ_CLUSTER) else None)
    return found


def reach_in(db: Database, caller: Caller, name: str | None) -> Reach | None:
    """Return the caller's reach, narrowed to the namespace that a request may name."""
    return caller.reach if name is None else Reach(get(db, caller, name).name, caller.rights.tag)


def target(db: Database, caller: Caller, name: str | None) -> str:
    """Return the namespace that a request acts in. Only the admin may name another than its own."""
    return caller.namespace if name is None or name == caller.namespace else get(db, caller, name).name


def delete(db: Database, caller: Caller, name: str) -> None:
    caller.require(Permission.MANAGE_CLUSTER)
    if name == SYSTEM:
        raise Conflict(f"the namespace {SYSTEM} is the admin and cannot be deleted", state="reserved")
    if not namespaces.delete(db, name, by=caller.by):
        raise NoSuch("namespace", nearest=similar_namespaces(db, name))
