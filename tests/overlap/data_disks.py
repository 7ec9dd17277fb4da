"""An instance's list of data disks, against its charge, its domain and the files on its node."""

import json
from collections import Counter

from fleet.ledger.capacity.charges import holdings_of
from fleet.model.disks import DEFAULT_POOL, ROOT
from tests.overlap.disks import History, continues
from tests.overlap.hosts import Host
from tests.overlap.ledger import Row
from tests.overlap.violation import Violation

GUESTS = """SELECT i.uuid, i.name, i.node_id, i.request -> 'data_disks' AS data_disks, i.unconfirmed_disks, c.holdings,
        c.disk_gb AS charged_gb, i.disk_move, i.rescue, i.disk_gb, COALESCE(i.request ->> 'pool', 'default') AS pool
    FROM instances i JOIN charges c ON c.instance_uuid = i.uuid AND c.role = 'primary'
    WHERE i.state IN ('running', 'stopped')"""
# A move that is open, was interrupted, or has announced a leftover may have a copy in each of its pools.
SPARES = """SELECT params ->> 'disk', params ->> 'pool', params ->> 'previous_pool' FROM operations o
    WHERE instance_uuid = ?1 AND kind = 'move_disk' AND (state <> 'done' OR o.uuid IN (
        SELECT payload ->> 'operation' FROM events WHERE object_id = ?1 AND level = 'warning'))"""
# The operations that may have given up the data of a disk. The row of an open one differs at each step.
DESTROYERS = """SELECT uuid, COALESCE(finished_at, -?1) FROM operations WHERE instance_uuid = ?2 AND (
    (kind = 'remove_disk' AND params ->> '$.disk.name' = ?3 AND (step = 'change' OR state = 'done'))
    OR (kind = 'restore' AND (step = 'replace' OR state = 'done')
        AND (params -> 'only_disks' IS NULL OR ?3 IN (SELECT value FROM json_each(params, '$.only_disks'))))
    OR (params ->> 'method' IN ('rebuild', 'restore') AND state = 'done' AND NOT EXISTS (
        SELECT 1 FROM json_each(params, '$.disks') WHERE value ->> 'name' = ?3 AND value ->> 'fate' = 'kept')))"""


class DataDisks:
    def __init__(self, world) -> None:
        self._world = world
        self._seen: dict[tuple[str, str], tuple[History, list[tuple]]] = {}  # with `DESTROYERS` then; by uuid and name
        self._checked: tuple = ()  # most steps change neither the ledger, nor a file, nor a domain

    def check(self) -> None:
        if not self._world.has_data_disks:
            return
        specs = [guest.spec for node in self._world.nodes.values() for guest in node.host.guests.values()]
        state = (self._world.db.writes, self._world.invariants.written.files, specs)
        if state == self._checked:
            return
        self._checked = state
        for instance in self._world.db.rows(GUESTS):
            listed = {
                (disk["name"], disk.get("pool", DEFAULT_POOL)): disk["size_gb"]
                for disk in json.loads(instance["data_disks"] or "[]")
            }
            _check_charge(instance, listed)
            host = self._world.node_with(instance["node_id"]).host
            if instance["uuid"] in host.guests:
                listed = _as_switched(instance, listed, host)
                _check_files(instance, listed, host, self._spares(instance["uuid"]))
                self._check_contents(instance, listed, host)

    def check_nothing_is_left(self) -> None:
        """After all deletes, a data disk remains only if an operator has removed a node or ended a clean-up."""
        nodes = self._world.nodes.values()
        has_cancelled = self._world.db.rows("SELECT 1 FROM operations WHERE kind = 'clean' AND cancel_requested_at")
        if has_cancelled or any(node.was_removed for node in nodes):
            return
        for node in nodes:
            for name, uuid in self._world.uuids.items():
                if left := _files(node.host, uuid).keys() - self._spares(uuid):
                    raise Violation("a data disk is left behind", f"{left} of {name} on {node.name}")

    def _spares(self, uuid: str) -> set[tuple[str, str]]:
        return {(name, pool) for name, *pools in self._world.db.rows(SPARES, uuid) for pool in pools}

    def _check_contents(self, instance: Row, listed: dict[tuple[str, str], int], host: Host) -> None:
        """From when a disk is confirmed, it keeps its data until a user or an operator gives that up."""
        uuid = instance["uuid"]
        now = {name: host.pools[pool].files(uuid).get(name) for name, pool in listed}
        for name in sorted(now.keys() | {name for owner, name in self._seen if owner == uuid}):
            file = now.get(name)
            destroyers = list(map(tuple, self._world.db.rows(DESTROYERS, self._world.steps, uuid, name)))
            history, earlier_destroyers = self._seen.pop((uuid, name), ((), None))
            if destroyers == earlier_destroyers and not (file and continues(file.history, history)):
                raise Violation("a data disk has lost its data", f"{name} of {instance['name']} is {file}")
            if file and (history or name not in _unconfirmed(instance)):
                self._seen[uuid, name] = (file.history, destroyers)


def _check_charge(instance: Row, listed: dict[tuple[str, str], int]) -> None:
    surplus = Counter({DEFAULT_POOL: instance["charged_gb"]})
    surplus[instance["pool"]] -= instance["disk_gb"]
    for holding in holdings_of(instance["holdings"]):
        if holding.name.startswith("pool/"):
            surplus[holding.name.removeprefix("pool/")] += holding.amount
    for (_name, pool), size_gb in listed.items():
        surplus[pool] -= size_gb
    move = json.loads(instance["disk_move"] or "{}")
    if move:
        sizes_gb = {ROOT: instance["disk_gb"]} | {name: size_gb for (name, _pool), size_gb in listed.items()}
        spare_pool = move["from_pool" if move["phase"] == "switched" else "to_pool"]
        if surplus[spare_pool] == sizes_gb[move["disk"]]:
            del surplus[spare_pool]
    rescue = json.loads(instance["rescue"] or "{}")
    if rescue and surplus[instance["pool"]] == rescue["disk_gb"]:
        del surplus[instance["pool"]]
    if any(surplus.values()):
        raise Violation("a charge differs from the list of disks", f"{instance['name']}: {listed}, {surplus}")


def _as_switched(instance: Row, listed: dict[tuple[str, str], int], host: Host) -> dict[tuple[str, str], int]:
    """Only while the ledger records a switch may a disk be in another pool than it lists."""
    move = json.loads(instance["disk_move"] or "{}")
    guest = host.guests[instance["uuid"]]
    switching = move["disk"] if move.get("phase") == "switching" else None
    if switching != ROOT and guest.spec.pool != instance["pool"]:
        raise Violation("the ledger names a stale root disk", f"that of {instance['name']} in {instance['pool']}")
    return {
        (name, guest.disk_named(name).pool if name == switching else pool): size_gb
        for (name, pool), size_gb in listed.items()
    }


def _check_files(instance: Row, listed: dict[tuple[str, str], int], host: Host, spares: set) -> None:
    """The file of an unconfirmed disk may be missing or smaller, but no file is ever uncharged."""
    files = {disk: gb for disk, gb in _files(host, instance["uuid"]).items() if disk in listed or disk not in spares}
    defined = {(disk.name, disk.pool): disk.size_gb for disk in host.guests[instance["uuid"]].spec.data_disks}
    found = f"{instance['name']} lists {listed}; {host.name} has the files {files} and defines {defined}"
    if any(size_gb > listed.get(disk, 0) for disk, size_gb in (*files.items(), *defined.items())):
        raise Violation("a data disk is not charged", found)
    for (name, pool), size_gb in listed.items():
        if name not in _unconfirmed(instance) and not size_gb == files.get((name, pool)) == defined.get((name, pool)):
            raise Violation("a confirmed data disk differs from its file", found)


def _unconfirmed(instance: Row) -> list[str]:
    return json.loads(instance["unconfirmed_disks"] or "[]")


def _files(host: Host, uuid: str) -> dict[tuple[str, str], int]:
    return {
        (name, pool_name): file.size_gb
        for pool_name, pool in host.pools.items()
        for name, file in pool.files(uuid).items()
        if name != ROOT
    }
