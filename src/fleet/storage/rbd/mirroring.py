"""Images that `rbd-mirror` copies between two clusters. In the mode `snapshot`, it keeps both sides open.

| the image here is | the mirror's client | so fleet                                               |
|-------------------|---------------------|--------------------------------------------------------|
| primary           | only reads it       | does not count that client as a user of the image      |
| non-primary       | writes to it        | neither opens nor changes it; Ceph would fail a write  |

A mirror's client also watches the pool's object `rbd_mirroring`, by which librbd recognises it too. The functions
raise OSError.
"""

import re
from collections.abc import Mapping
from enum import Enum, auto
from typing import Any, Final, NamedTuple

from fleet.storage.rbd.commands import Ceph

_WATCHER: Final = re.compile(r"^watcher=(\S+) client\.(\d+) ", re.MULTILINE)


class MirrorRole(Enum):
    NONE = auto()
    PRIMARY = auto()
    NON_PRIMARY = auto()


class Client(NamedTuple):
    """One connection to Ceph. The mirror may run on a hypervisor, so an IP address does not tell it from a QEMU."""

    id: int
    address: str  # ends with the connection's nonce


def role_of(info: Mapping[str, Any]) -> MirrorRole:
    """Read `rbd info`. While mirroring is being disabled, Ceph may no longer call the image primary."""
    mirroring = info.get("mirroring")
    if mirroring is None or mirroring["state"] in {"disabled", "disabling"}:
        return MirrorRole.NONE
    return MirrorRole.PRIMARY if mirroring["primary"] else MirrorRole.NON_PRIMARY


def mirror_clients(ceph: Ceph, ceph_pool: str) -> set[Client]:
    """`rados listwatchers` has no JSON format."""
    try:
        listing = ceph.run("rados", "--pool", ceph_pool, "listwatchers", "rbd_mirroring").decode()
    except FileNotFoundError:
        return set()
    return {Client(int(client_id), address) for address, client_id in _WATCHER.findall(listing)}


def non_primary_problem(location: str) -> str:
    problem = f"{location} is a mirrored image that is not primary, so only the other cluster may write to it"
    return f"{problem}; stop its guest and demote it there, then run `rbd mirror image promote {location}` here"
