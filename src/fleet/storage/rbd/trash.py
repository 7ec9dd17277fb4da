"""Ceph's trash. It is the admin's safety net, so fleet neither empties nor bypasses it. The functions raise OSError."""

from collections.abc import Iterator
from typing import Final

from fleet.model.nodes.findings import Finding, Verdict
from fleet.storage.rbd.images import RbdImages

_ON_REMOVE: Final = "rbd_move_to_trash_on_remove"


def trashed_names(images: RbdImages) -> dict[str, str]:
    """Return the former names of this fleet's images in the trash, by id."""
    rows = images.ceph.json("rbd", "trash", "ls", images.ceph_pool)
    return {row["id"]: row["name"].removeprefix(images.prefix) for row in rows if row["name"].startswith(images.prefix)}


def check_trash(pool: str, images: RbdImages) -> Iterator[Finding]:
    """The pool's list also has the values of the monitors and of the node's own file."""
    options = images.ceph.json("rbd", "config", "pool", "list", images.ceph_pool)
    if not any(option["name"] == _ON_REMOVE and option["value"] == "true" for option in options):
        return
    problem = f"pool {pool}: {_ON_REMOVE} is on, so a deleted disk keeps its space in Ceph's trash, and is no leftover"
    turn_off = f"rbd config pool set {images.ceph_pool} {_ON_REMOVE} false"
    yield Finding("pool", Verdict.WARNING, problem, f"run `{turn_off}`, or let `rbd trash purge schedule` empty it")
