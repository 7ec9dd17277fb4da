"""What Ceph's monitors know of a pool. They also answer while it is full, or while its OSDs hang."""

import errno
from collections.abc import Mapping
from ipaddress import ip_address
from typing import Any, Final, NamedTuple

from fleet.storage.rbd.commands import Ceph

ERASURE_CODED: Final = 3  # a pool's type


class PoolMap(NamedTuple):
    fsid: str
    pool_id: int
    is_full: bool
    is_nearly_full: bool
    can_overwrite: bool
    crush_rule: int
    osd_addresses: frozenset[str]


def read_pool_map(ceph: Ceph, ceph_pool: str) -> PoolMap:
    return pool_map_of(ceph.json("ceph", "osd", "dump"), ceph_pool)


def pool_map_of(dump: Mapping[str, Any], ceph_pool: str) -> PoolMap:
    pool = next((pool for pool in dump["pools"] if pool["pool_name"] == ceph_pool), None)
    if pool is None:
        raise OSError(errno.ENXIO, f"Ceph has no pool {ceph_pool}")
    endpoints = (endpoint["addr"] for osd in dump["osds"] if osd["up"] for endpoint in osd["public_addrs"]["addrvec"])
    addresses = (endpoint.rpartition(":")[0].strip("[]") for endpoint in endpoints)
    flags = set(pool["flags_names"].split(","))
    return PoolMap(
        fsid=dump["fsid"],
        pool_id=pool["pool"],
        is_full="full" in flags,
        is_nearly_full=not flags.isdisjoint({"nearfull", "backfillfull"}),  # Ceph sets only the highest of the three
        can_overwrite=pool["type"] != ERASURE_CODED or "ec_overwrites" in flags,
        crush_rule=pool["crush_rule"],
        osd_addresses=frozenset(address for address in addresses if not ip_address(address).is_unspecified),
    )


def osds_of_rule(crush: Mapping[str, Any], rule_id: int) -> set[int]:
    """Read `ceph osd crush dump`. Buckets have negative ids, and each device class has buckets of its own."""
    children = {bucket["id"]: [item["id"] for item in bucket["items"]] for bucket in crush["buckets"]}
    steps = (step for rule in crush["rules"] if rule["rule_id"] == rule_id for step in rule["steps"])
    unvisited = [step["item"] for step in steps if step["op"] == "take"]
    osds = set()
    while unvisited:
        item = unvisited.pop()
        if item >= 0:
            osds.add(item)
        unvisited += children.pop(item, [])
    return osds
