"""The addresses of an instance: the early check of those that a request names, and those that its domain gets."""

from fleet.ledger.checks import address_list
from fleet.ledger.db.database import Database
from fleet.ledger.networks import addresses
from fleet.ledger.records.instances import InstanceView
from fleet.model.lifecycle import OperationKind, Origin
from fleet.model.networks.interfaces import (
    DERIVED_MACS_VERSION,
    GATEWAY_ROUTES_VERSION,
    PORTABLE_SEED_VERSION,
    Interface,
    interfaces_of,
    seed_version_of,
)
from fleet.model.request import InstanceRequest


def require_free(db: Database, request: InstanceRequest) -> None:
    """Raise AddressTaken. The create's transaction checks again, but a full fleet would refuse before that."""
    if request.fixed_addresses:
        address_list.complete(db)
        addresses.require_free(db, addresses.named_by(request), request.identity.uuid if request.identity else None)


def awaits_first_report(instance: InstanceView) -> bool:
    """Whether it was just rebuilt from its domain, and its host name and user data are still to come."""
    return instance.origin is Origin.REBUILT and "macs" in instance.guest and "machine" not in instance.guest


def domain_interfaces(instance: InstanceView, *, is_new: bool) -> tuple[Interface, ...]:
    """stored(0.1.0): return none for a guest of version 1. Its disk knows its MAC addresses, so it must keep them."""
    has_settings = any(instance.request.get(name) for name in ("fixed_addresses", "interfaces", "identity"))
    is_current = has_settings or _has_version(instance, DERIVED_MACS_VERSION, is_new=is_new)
    return interfaces_of(instance.uuid, instance.request) if is_current else ()


def has_gateway_routes(instance: InstanceView, *, is_new: bool) -> bool:
    """stored(0.2.0): its guests get none. A seed must be the same on each node, because the guest may be reading it."""
    if instance.request.get("interfaces"):
        return True
    if not instance.request.get("fixed_addresses"):
        return False
    return _has_version(instance, GATEWAY_ROUTES_VERSION, is_new=is_new)


def has_portable_seed(instance: InstanceView, *, is_new: bool) -> bool:
    """stored(0.4.0): its guests have an earlier seed until their node reports that they have adopted this version."""
    if not (instance.request.get("interfaces") or instance.request.get("fixed_addresses")):
        return False
    return _has_version(instance, PORTABLE_SEED_VERSION, is_new=is_new)


def has_new_machine_id(instance: InstanceView, kind: OperationKind) -> bool:
    """Only the operation that makes a clone decides this. A guest must not lose an id with which it has run."""
    if "identity" in instance.request:
        return False
    if _is_reported(instance):
        return "has_new_machine_id" in instance.guest
    return kind is OperationKind.FORK or (kind is OperationKind.CREATE and "snapshot" in instance.request)


def _is_reported(instance: InstanceView) -> bool:
    return "machine" in instance.guest or "macs" in instance.guest


def _has_version(instance: InstanceView, version: int, *, is_new: bool) -> bool:
    """Whether its seed is at least of this version."""
    if _is_reported(instance):
        return seed_version_of(instance.guest) >= version
    return is_new or instance.origin is Origin.CREATED  # its node may have started the guest without a report
