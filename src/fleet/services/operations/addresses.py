"""The addresses of an instance: the early check of those that a request names, and those that its domain gets."""

from fleet.ledger.checks import address_list
from fleet.ledger.db.database import Database
from fleet.ledger.nodes import node_registry
from fleet.ledger.records import addresses
from fleet.ledger.records.instances import InstanceView
from fleet.model.features import Feature
from fleet.model.interfaces import Interface, interfaces_of
from fleet.model.lifecycle import Origin
from fleet.model.request import InstanceRequest


def require_free(db: Database, request: InstanceRequest) -> None:
    """Raise AddressTaken. The create's transaction checks again, but a full fleet would refuse before that."""
    if request.fixed_addresses:
        address_list.complete(db)
        addresses.require_free(db, addresses.named_by(request))


def awaits_first_report(instance: InstanceView) -> bool:
    """Whether it was just rebuilt from its domain, and its host name and user data are still to come."""
    return instance.origin is Origin.REBUILT and "macs" in instance.guest and "machine" not in instance.guest


def domain_interfaces(db: Database, instance: InstanceView, *, is_new: bool) -> tuple[Interface, ...]:
    """Return none for a guest of version 1. Its disk knows its MAC addresses, so it must keep them."""
    if instance.request.get("fixed_addresses"):
        is_current = True
    elif "machine" in instance.guest or "macs" in instance.guest:
        is_current = Feature.ADDRESSES in instance.guest.get("features", ())
    elif is_new:
        is_current = True  # an older worker ignores them, and its report then lacks the feature
    else:  # the node has not reported the guest, but may have started it
        node = node_registry.get(db, instance.node or "")
        features = node.worker.get("features", ()) if node and node.worker else ()
        is_current = instance.origin is Origin.CREATED and Feature.ADDRESSES in features
    return interfaces_of(instance.uuid, instance.request) if is_current else ()
