"""Keeps back the address that an interface had before an update, until its guest can no longer use it (ADR 61).

The interface keeps its MAC address, so the settings on the guest's disk still apply to it. cloud-init may replace them
only at the second boot, and only a filter keeps the guest from using them until then.

| role        | the row is written when                                       | it goes when                         |
|-------------|---------------------------------------------------------------|--------------------------------------|
| `next_boot` | an unfiltered interface gets another address                  | fleet has started the guest          |
| `former`    | a filtered interface does so, or in place of the row above    | the node confirms the stopped guest, |
|             |                                                               | or has rebooted it                   |

A `former` row stays while an old copy of the domain may run (`old_copies.py`). `address_dependencies.outdated`
finds it for the node's confirmation.
"""

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.networks import addresses, old_copies
from fleet.ledger.networks.addresses import Address, Role
from fleet.model.instances.stored_request import StoredRequest
from fleet.model.networks.interfaces import held_addresses

_ROLES = (Role.NEXT_BOOT, Role.FORMER)


def hold(conn: Connection, uuid: str, before: StoredRequest, after: StoredRequest) -> None:
    """The caller has given the instance its new addresses. `interface_changes` frees those of a left network."""
    old = {Address(*held) for held in held_addresses(before)}
    new = {Address(*held) for held in held_addresses(after)}
    for address in sorted(new - old):  # it may return to an address
        for role in _ROLES:
            addresses.unshare(conn, uuid, address, role)
    for address in sorted(old - new):
        settings = after.get("interfaces", {}).get(address.network)
        if settings is not None:
            addresses.share(conn, uuid, address, Role.FORMER if settings.get("filtered") else Role.NEXT_BOOT)
            addresses.release(conn, uuid, address)


def follow_boot(db: Database, uuid: str, *, is_reboot: bool) -> None:
    """A start or a reboot has succeeded. Only a reboot proves a boot, because a start may just resume the guest."""
    held = [(address, role) for address, role in addresses.shares_of(db, uuid) if role in _ROLES]

    def work(conn: Connection) -> None:
        for address, role in held:
            if role is Role.NEXT_BOOT:
                addresses.share(conn, uuid, address, Role.FORMER)
                addresses.unshare(conn, uuid, address, role)
            elif is_reboot and not old_copies.may_run(conn, uuid):
                addresses.unshare(conn, uuid, address, role)

    if held:
        db.unit(work)
