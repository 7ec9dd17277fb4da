"""Gives the simulated nodes of a site storage pools whose files have contents, and which several nodes can see."""

from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from fleet.ledger.apply import apply
from fleet.ledger.capacity import disk_charges
from fleet.model.data_disks import as_stored
from fleet.model.disks import DEFAULT_POOL, Disk
from tests.support.rigs.sites import Outage


class PoolFiles:
    """The files of one instance. A place is a shared storage, or `NODE/POOL`."""

    def __init__(self, site: Outage, **storages: dict[str, str]) -> None:
        """Each node has `default`, `bulk` and `fast`. `storages` names those that are shared, by node and pool."""
        self.site = site
        self.storages = storages
        self.contents: dict[tuple[str, str], str] = {}  # by place and disk
        self.aside: dict[tuple[str, str, str], str] = {}  # by place, disk and suffix
        self.uuid = ""
        for node in site.described:
            site.publish(node.name, **self.metrics(node.name))
            driver = site.driver(node.name)
            for call in (
                "create",
                "receive",
                "migrate",
                "install_disk",
                "delete",
                "delete_disk",
                "set_aside",
                "set_aside_disks",
                "set_aside_replacements",
                "put_back_disks",
            ):
                setattr(driver, call, partial(self._call, getattr(driver, call), node.name))

    def metrics(self, node: str, offline: str = "") -> dict[str, Any]:
        shared = self.storages.get(node, {})
        pools = {pool: {"total_gb": 100, "foreign_gb": 0, "storage": shared.get(pool, "")} for pool in ("bulk", "fast")}
        if offline:
            pools[offline]["offline"] = "it is not mounted"
        return {"storage": shared.get(DEFAULT_POOL, ""), "storage_pools": pools}

    def create(self, *data_disks: Disk) -> str:
        """Create the instance on n1, and fill its disks."""
        (self.uuid,) = self.site.fill(1, data_disks=as_stored(data_disks))
        self.contents = dict.fromkeys(self.contents, "own")
        return self.uuid

    def list_disks(self, *data_disks: Disk, unconfirmed: Iterable[str] = ()) -> None:
        """Change the ledger alone."""
        db = self.site.db
        apply(db, [disk_charges.plan_for(db, self.site.instance(self.uuid), data_disks, tuple(unconfirmed))])

    def revive(self, node: str) -> None:
        for _ in range(2):  # an instance returns only after its node has put its disks back
            self.site.revive(node, **self.metrics(node))

    def _place(self, node: str, pool: str) -> str:
        return self.storages.get(node, {}).get(pool, f"{node}/{pool}")

    def _key(self, node: str, disk: Disk) -> tuple[str, str]:
        return self._place(node, disk.pool), disk.name

    def _call(self, simulated: Callable[..., Any], node: str, *args: Any, **kwargs: Any) -> Any:
        simulated(*args, **kwargs)
        return getattr(self, f"_{simulated.__name__}")(node, *args, **kwargs)

    def _create(self, node, spec, _progress):
        for disk in spec.disks:
            self.contents.setdefault(self._key(node, disk), "blank")

    def _receive(self, node, spec, _progress, shared_pools):
        for disk in spec.disks:
            if disk.pool in shared_pools:
                assert self._key(node, disk) in self.contents or disk.name in spec.unconfirmed_disks
            else:
                self.contents[self._key(node, disk)] = "blank"
        return ()

    def _migrate(self, node, spec):
        for disk in self.site.instance(spec.uuid).disks:
            if disk.pool not in spec.shared_pools:
                self.contents[self._key(spec.endpoint.uri, disk)] = self.contents[self._key(node, disk)]

    def _install_disk(self, node, spec, source, *_):
        self.contents |= {self._key(node, disk): "snapshot" for disk in spec.disks if disk.name in source.disks}

    def _delete(self, node, _uuid, pools, keep_disks=False):
        places = () if keep_disks else [self._place(node, pool) for pool in pools]
        self.contents = {key: content for key, content in self.contents.items() if key[0] not in places}

    def _delete_disk(self, node, _uuid, disk):
        self.contents.pop(self._key(node, disk), None)

    def _set_aside(self, node, _uuid, suffix, pool):
        for key in [key for key in self.contents if key[0] == self._place(node, pool)]:
            self.aside[*key, suffix] = self.contents.pop(key)

    def _set_aside_disks(self, node, _uuid, disks, suffix):
        for key in [self._key(node, disk) for disk in disks]:
            if (*key, suffix) not in self.aside:
                self.aside[*key, suffix] = self.contents.pop(key)
        return {disk.name: f"{suffix}/{disk.name}" for disk in disks}

    def _set_aside_replacements(self, node, uuid, displacement, suffix):
        replaced = [
            disk for disk in displacement.set_aside if (*self._key(node, disk), displacement.suffix) in self.aside
        ]
        installed = [disk for disk in (*replaced, *displacement.added) if self._key(node, disk) in self.contents]
        return list(self._set_aside_disks(node, uuid, installed, suffix).values())

    def _put_back_disks(self, node, _uuid, disks, suffix):
        for key in [self._key(node, disk) for disk in disks]:
            if (*key, suffix) in self.aside:
                self.contents[key] = self.aside.pop((*key, suffix))
