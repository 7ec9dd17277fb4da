"""Ceph's blocklist. It has two ways to name a whole address, and keeps them apart: `IP:0/32` and `IP:0/0`.

An entry has no owner and no comment. So the entries of a fleet expire on a day that follows from its id.
"""

import errno
import hashlib
import re
import time
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from typing import Final

from fleet.storage.blocklist import Entry, Listing
from fleet.storage.rbd.commands import Ceph

RANGE_SLOT: Final = 0
PLAIN_SLOT: Final = 1
EXPIRY_FIRST: Final = datetime(2060, 1, 1, 12, tzinfo=UTC)  # noon, which allows for the monitor's clock
EXPIRY_DAYS: Final = 10_000
CAPABILITIES: Final = """mon 'allow r, allow command "osd blocklist"'"""
TEST_ADDRESS: Final = "233.252.0.1"  # a multicast address for examples, which no client can have
TEST_SECONDS: Final = 1
_WHOLE_ADDRESS: Final = re.compile(r"(?:any:|cidr:)?\[?([0-9a-f.:]+?)]?:0/(\d+)")


@dataclass(frozen=True, slots=True)
class CephBlocklist:
    ceph: Ceph
    fleet_id: str

    @property
    def slots(self) -> int:
        return len((RANGE_SLOT, PLAIN_SLOT))

    @property
    def expiry(self) -> datetime:
        digest = hashlib.sha256(self.fleet_id.encode()).digest()
        return EXPIRY_FIRST + timedelta(days=int.from_bytes(digest) % EXPIRY_DAYS)

    def read(self) -> Listing:
        """The OSD map also names the cluster, unlike `osd blocklist ls`."""
        osd_map = self.ceph.json("ceph", "osd", "dump")
        if "range_blocklist" not in osd_map:
            raise OSError(errno.ENOTSUP, "this Ceph cannot block a range of addresses; upgrade it")
        entries = []
        for slot, section in ((RANGE_SLOT, "range_blocklist"), (PLAIN_SLOT, "blocklist")):
            for name, until in osd_map[section].items():
                parts = _WHOLE_ADDRESS.fullmatch(name)
                if parts and int(parts[2]) == _suffix(parts[1], slot):
                    is_own = datetime.fromisoformat(until).astimezone(UTC).date() == self.expiry.date()
                    entries.append(Entry(address=str(ip_address(parts[1])), slot=slot, is_own=is_own))
        return Listing(osd_map["fsid"], entries)

    def add(self, entry: Entry) -> None:
        self._change("add", entry, str(round(self.expiry.timestamp() - time.time())))

    def remove(self, entry: Entry) -> None:
        self._change("rm", entry)

    def require_changeable(self) -> None:
        """A user cannot read its own capabilities. The entries expire at once, so a killed test leaves none."""
        for slot in (RANGE_SLOT, PLAIN_SLOT):
            entry = Entry(address=TEST_ADDRESS, slot=slot, is_own=False)
            self._change("add", entry, str(TEST_SECONDS))
            self._change("rm", entry)

    def _change(self, verb: str, entry: Entry, *arguments: str) -> None:
        host = f"[{entry.address}]" if ":" in entry.address else entry.address
        name = f"{host}:0/{_suffix(entry.address, entry.slot)}"
        command = ("range", verb) if entry.slot == RANGE_SLOT else (verb,)
        try:
            self.ceph.run("ceph", "osd", "blocklist", *command, name, *arguments)
        except PermissionError as error:
            if error.errno != errno.EPERM:
                raise
            problem = f"client.{self.ceph.user} may not change the blocklist; give it {CAPABILITIES}"
            raise OSError(errno.EPERM, problem, error.filename) from error


def _suffix(address: str, slot: int) -> int:
    """Return the prefix length of a range, or the nonce that stands for all clients."""
    return ip_address(address).max_prefixlen if slot == RANGE_SLOT else 0
