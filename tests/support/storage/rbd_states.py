"""The states in which the verbs of `rbd` can leave a guest's root disk or its pool. One verb stands for each group."""

import json
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from tests.support.storage.ceph import Ceph
from tests.support.storage.rbd_images import opened

SNAPSHOT = "nightly"


@dataclass(frozen=True)
class Admin:
    """Each method but `rbd` and `info` leaves one state. `undo` has the steps that end a state again."""

    ceph: Ceph
    image: str  # POOL/NAME of the root disk
    undo: ExitStack

    @property
    def pool(self) -> str:
        return self.image.partition("/")[0]

    @property
    def foreign_name(self) -> str:
        return self.image.replace("/fleet-", "/admin-")

    def rbd(self, *arguments: str) -> str:
        return self.ceph.run("rbd", *arguments)

    def info(self) -> Any:
        return json.loads(self.rbd("info", self.image, "--format", "json"))

    def read(self) -> None:
        self.rbd("du", self.image)

    def snapshot(self) -> None:
        """A backup tool takes each image of the guest, also its markers."""
        guest = self.image.removesuffix("disk")
        for name in self.rbd("ls", self.pool).split():
            if f"{self.pool}/{name}".startswith(guest):
                self.rbd("snap", "create", f"{self.pool}/{name}@{SNAPSHOT}")

    def clone(self) -> None:
        self.rbd("snap", "create", f"{self.image}@{SNAPSHOT}")
        self.rbd("snap", "protect", f"{self.image}@{SNAPSHOT}")
        self.rbd("clone", f"{self.image}@{SNAPSHOT}", self.foreign_name)

    def group(self) -> None:
        self.rbd("group", "create", self.foreign_name)
        self.rbd("group", "image", "add", self.foreign_name, self.image)

    def prepare_migration(self) -> None:
        self.rbd("migration", "prepare", self.image, self.image)

    def rename(self) -> None:
        self.rbd("mv", self.image, self.foreign_name)

    def trash(self) -> None:
        self.rbd("trash", "mv", self.image)

    def remove(self) -> None:
        self.rbd("rm", self.image)

    def grow(self) -> None:
        self.rbd("resize", "--size", "2G", self.image)

    def shrink(self) -> None:
        self.rbd("resize", "--size", "512M", "--allow-shrink", self.image)

    def flatten(self) -> None:
        self.rbd("flatten", self.image)

    def disable_features(self) -> None:
        self.rbd("feature", "disable", self.image, "fast-diff", "object-map", "exclusive-lock")

    def lock(self) -> None:
        self.rbd("lock", "add", self.image, "backup")
        [lock] = json.loads(self.rbd("lock", "ls", self.image, "--format", "json"))
        self.undo.callback(self.rbd, "lock", "rm", self.image, lock["id"], lock["locker"])

    def watch(self) -> None:
        self.undo.enter_context(opened(self.ceph.qemu_name(self.image)))

    def configure(self) -> None:
        self.rbd("image-meta", "set", self.image, "owner", "backup")
        self.rbd("config", "image", "set", self.image, "rbd_qos_iops_limit", "100000")

    def roll_back(self) -> None:
        self.rbd("snap", "create", f"{self.image}@{SNAPSHOT}")
        self.rbd("snap", "rollback", f"{self.image}@{SNAPSHOT}")
        self.rbd("snap", "rm", f"{self.image}@{SNAPSHOT}")

    def trash_base(self) -> None:
        self.rbd("trash", "mv", f"{self.pool}/{self.info()['parent']['image']}")

    def trash_on_remove(self) -> None:
        self.rbd("config", "pool", "set", self.pool, "rbd_move_to_trash_on_remove", "true")
        self.undo.callback(self.rbd, "config", "pool", "rm", self.pool, "rbd_move_to_trash_on_remove")


@dataclass(frozen=True)
class ImageState:
    leave: Callable[[Admin], None]
    needs_stop: bool = False  # Ceph refuses the verb, or the verb is unsafe, while QEMU has the image open
    needs_base: bool = False  # other disks are no clones, because Ceph 16 copies a clone slowly


STATES = {
    "unchanged": ImageState(Admin.read),
    "snapshot": ImageState(Admin.snapshot),
    "clone": ImageState(Admin.clone),
    "group": ImageState(Admin.group),
    "migrating": ImageState(Admin.prepare_migration, needs_stop=True),
    "renamed": ImageState(Admin.rename),
    "trashed": ImageState(Admin.trash),
    "removed": ImageState(Admin.remove, needs_stop=True),
    "grown": ImageState(Admin.grow),
    "shrunk": ImageState(Admin.shrink),
    "flattened": ImageState(Admin.flatten, needs_base=True),
    "features": ImageState(Admin.disable_features),
    "locked": ImageState(Admin.lock, needs_stop=True),
    "watched": ImageState(Admin.watch),
    "configured": ImageState(Admin.configure),
    "rolled_back": ImageState(Admin.roll_back, needs_stop=True),
    "base_trashed": ImageState(Admin.trash_base, needs_base=True),
    "trash_on_remove": ImageState(Admin.trash_on_remove),
}
