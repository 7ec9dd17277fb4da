"""Refusing a misspelled resource where no placement would notice it: in a quota, or in a removal."""

from collections.abc import Collection

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import supplies
from fleet.model.custom_resources import undeclared
from fleet.model.input_errors import invalid


def require_declared(db: Database, field: str, names: Collection[str], *, known: Collection[str]) -> None:
    """Raise InvalidRequest for a name that is not `known`, and that no node declares."""
    unknown = set(names) - set(known)
    declared = supplies.declared_names(db) if unknown else []
    if misspelled := sorted(unknown.difference(declared)):
        raise invalid(field, undeclared(misspelled[0], [*known, *declared]))
