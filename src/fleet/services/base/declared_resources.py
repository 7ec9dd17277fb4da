"""Refusing a misspelled resource where no placement would notice it: in a limit, a removal or an amount of 0."""

from collections.abc import Collection

from fleet.ledger.db.database import Database
from fleet.ledger.nodes import supplies
from fleet.model.custom_resources import is_custom, undeclared, without_zeros
from fleet.model.input_errors import invalid
from fleet.model.request import InstanceRequest
from fleet.model.storage.storage_pools import pool_of


def require_declared(db: Database, field: str, names: Collection[str], *, known: Collection[str]) -> None:
    """Raise InvalidRequest for a name that is not `known`, and that no node declares."""
    unknown = set(names) - set(known)
    declared = supplies.declared_names(db) if unknown else []
    if misspelled := sorted(unknown.difference(declared)):
        is_alike = pool_of if pool_of(misspelled[0]) else is_custom
        raise invalid(field, undeclared(misspelled[0], [*known, *(name for name in declared if is_alike(name))]))


def drop_zero_amounts(db: Database, request: InstanceRequest, field: str = "custom_resources") -> InstanceRequest:
    """Return a new request without the resources of which it asks for 0. Their names must be declared all the same."""
    if all(request.custom_resources.values()):
        return request
    require_declared(db, field, request.custom_resources, known=())
    return request.model_copy(update={"custom_resources": without_zeros(request.custom_resources)})
