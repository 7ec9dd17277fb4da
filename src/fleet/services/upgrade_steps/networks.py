"""Who may join each bridge, and the filter of tenants' new interfaces."""

from typing import Final

from fleet.ledger.db.database import Database
from fleet.ledger.networks import closed_networks, records
from fleet.ledger.records.access import namespaces
from fleet.names import SYSTEM

SHOWN_MAX: Final = 10
FILTER_STEP: Final = (
    "A tenant's new interface cannot send from another MAC address, answer DHCP or advertise a router, except on a "
    "`user` network. For a new router, run `fleet instance update NAMESPACE/NAME --filter NETWORK=off`."
)


def steps(db: Database) -> list[str]:
    networks = records.load(db)
    closed = sorted(closed_networks.names(db) - networks.keys())
    found = []
    grants = [
        f"{network.name} to {_listed(network.namespaces) or 'all namespaces'}"
        for network in networks.values()
        if not network.subnet  # the upgrade defines no subnet
    ]
    if grants:
        found.append(
            "Tenants join a bridge only once it is granted. The upgrade has granted those in use. Check these "
            f"grants, and change one with `fleet network update NAME --namespace NAMESPACE`: {'; '.join(grants)}."
        )
    if not any(namespace.name != SYSTEM for namespace in namespaces.listing(db, limit=2)):
        return found
    if closed:
        found.append(
            f"These networks are closed to tenants: {_listed(closed)}. Grant one with "
            "`fleet network create NAME --on NETWORK --namespace NAMESPACE --namespace system`."
        )
    return [*found, FILTER_STEP]


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - SHOWN_MAX} more" if len(names) > SHOWN_MAX else ""
    return ", ".join(names[:SHOWN_MAX]) + more
