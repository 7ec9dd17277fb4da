"""RBD images for tests: in a real Ceph, and in a stand-in for its commands that can die after any write."""

import errno
import json
import secrets
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from fleet.model.base.units import GIB
from fleet.storage.rbd import commands
from fleet.storage.rbd.images import RbdImages
from fleet.storage.rbd.volumes import RbdVolumes
from fleet.trial.embedded_ceph.cluster import NODE_USER
from tests.support.storage.ceph import Ceph

GUEST = "00000000-0000-4000-8000-000000000001"
OTHER = "00000000-0000-4000-8000-000000000002"


def images_in(ceph: Ceph, ceph_pool: str) -> RbdImages:
    """Return the images of a new fleet, with a node's key."""
    client = commands.Ceph(config_file=str(ceph.config_file), user=NODE_USER, key_file=str(ceph.key_file))
    return RbdImages(client, ceph_pool, secrets.token_hex(6))


def volumes_of(images: RbdImages, folder: Path, uuid: str = GUEST) -> RbdVolumes:
    return RbdVolumes(images, folder / uuid, "vms", lambda: GIB)


@contextmanager
def opened(qemu_name: str) -> Iterator[None]:
    with subprocess.Popen(["qemu-io", "-f", "raw", qemu_name], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as qemu:
        assert qemu.stdout.read(len("qemu-io")) == b"qemu-io"
        yield
        qemu.communicate(b"quit\n")


class Killed(BaseException):
    pass


@dataclass(eq=False)
class Image:
    size: int = 0
    content: bytes = b""
    parent: "Image | None" = None
    children: list["Image"] = field(default_factory=list)
    snapshots: dict[str, bytes] = field(default_factory=dict)
    inherited: bytes = b""
    locks: int = 0


class FakeCeph:
    """As in Ceph, the directory and the ids are separate objects, so that they can disagree after a kill."""

    config_file = "ceph.conf"
    user = "fleet"

    def __init__(self) -> None:
        self.directory: dict[str, Image] = {}
        self.ids: dict[str, Image] = {}
        self.calls: list[str] = []
        self.writes_left: int | None = None
        self.before: dict[str, Callable[[], object]] = {}  # another node's step ahead of the next such command
        self._lock = threading.RLock()

    def node(self) -> RbdImages:
        images = RbdImages(self, "vms", "standin1")
        images.fill = lambda name, file, *_: self.put(images.location(name), file.read_bytes())
        images.write_blocks = lambda name, blocks: self.put(images.location(name), b"".join(dict(blocks).values()))
        return images

    def put(self, location: str, content: bytes) -> None:
        self._write()
        self._open(location).content = content

    def read(self, location: str) -> bytes:
        image = self._open(location)
        return image.content or image.inherited

    def json(self, program: str, *arguments: str) -> Any:
        return json.loads(self.run(program, *arguments))

    def run(self, program: str, *arguments: str, seconds: float = 0, stdin: bytes = b"", watch: object = None) -> bytes:
        self.before.pop(arguments[0], lambda: None)()
        with self._lock:
            self.calls.append(arguments[0])
            answer = self._answer(arguments)
            if answer is None:
                self._change(list(arguments), stdin)
        return answer if isinstance(answer, bytes) else json.dumps(answer).encode()

    def _answer(self, arguments: tuple[str, ...]) -> Any:
        answer = None
        match arguments:
            case ["ls", _]:
                answer = [location.removeprefix("vms/") for location in self.directory]
            case ["info", location]:
                image = self._open(location)
                answer = {"id": str(id(image)), "size": image.size, "features": []}
                answer["snapshot_count"] = len(image.snapshots) + len(image.children)
                for other, parent in self.directory.items():
                    if parent is image.parent:
                        place = {"pool": "vms", "pool_namespace": "", "image": other.removeprefix("vms/")}
                        answer["parent"] = {**place, "trash": False, "overlap": parent.size}
            case ["du", location]:
                answer = {"images": [{"used_size": len(self._open(location).content)}]}
            case ["status", _]:
                answer = {"watchers": []}
            case ["lock" | "trash", "ls", _]:
                answer = []
            case ["children", _, location]:
                names = {image: other.removeprefix("vms/") for other, image in self.directory.items()}
                children = self._open(location).children
                answer = [{"id": str(id(child)), "pool": "vms", "image": names[child]} for child in children]
            case ["snap", "ls", location]:
                answer = [{"name": name} for name in self._open(location).snapshots]
            case ["export", _, location, "-"]:
                answer = self.read(location)
            case [_, _, "stat2", rados_object]:
                [image] = {image for image in self.ids.values() if rados_object.endswith(f".{id(image)}")}
                answer = f"mtime 2020-01-01T00:00:00.{image.locks:06}+0000".encode()
        return answer

    def _change(self, arguments: list[str], stdin: bytes) -> None:
        match arguments:
            case ["create", *_, size, location]:
                self._create(location, int(size.removesuffix("B")))
            case ["import", *_, location]:
                self._create(location, len(stdin))
                self.put(location, stdin)
            case ["clone", *_, base, location]:
                self._clone(*base.split("@"), location)
            case ["flatten", location]:
                self._flatten(location)
            case ["resize", *_, size, location]:
                self._write()
                self._open(location).size = int(size.removesuffix("B"))
            case ["snap", verb, *_, location]:
                self._snap(verb, *location.split("@"))
            case ["mv", location, target]:
                self._rename(location, target)
            case ["rm", _, location]:
                self._remove(location)
            case [_, _, "rm", rados_object]:
                self._write()
                del self.ids[rados_object.replace("rbd_id.", "vms/")]
            case _:
                raise AssertionError(arguments)

    def _create(self, location: str, size: int) -> Image:
        self._require_free(location)
        self._write()
        self.directory[location] = Image(size)
        self._write()
        self.ids[location] = self.directory[location]
        return self.ids[location]

    def _snap(self, verb: str, location: str, snapshot: str) -> None:
        self._write()
        if verb == "create":
            self._open(location).snapshots[snapshot] = self.read(location)
        else:
            self._open(location).snapshots.pop(snapshot, None)

    def _flatten(self, location: str) -> None:
        clone = self._open(location)
        self.put(location, self.read(location))
        self._write()
        clone.parent.children.remove(clone)
        self._write()
        clone.parent = None

    def _clone(self, parent: str, snapshot: str, location: str) -> None:
        base = self._open(parent)
        if snapshot not in base.snapshots:
            raise OSError(errno.ENOENT, "no snapshot")
        clone = self._create(location, base.size)
        self._write()
        clone.parent = base
        clone.inherited = base.snapshots[snapshot]
        self._write()
        base.children.append(clone)

    def _rename(self, location: str, target: str) -> None:
        image = self._open(location)
        self._require_free(target)
        self._write()
        image.locks += 1
        self.ids[target] = image
        self._write()
        self.directory[target] = self.directory.pop(location)
        self._write()
        del self.ids[location]

    def _remove(self, location: str) -> None:
        image = self.directory.get(location) or self._open(location)
        assert location in self.directory, "this would delete another image through its alias"
        if image.snapshots or image.children:
            raise OSError(errno.ENOTEMPTY, "image has snapshots")
        self._write()
        self.ids.pop(location, None)
        self._write()
        del self.directory[location]
        if image.parent and image in image.parent.children:
            image.parent.children.remove(image)

    def _require_free(self, location: str) -> None:
        if location in self.ids or location in self.directory:
            raise OSError(errno.EEXIST, "exists", location)

    def _open(self, location: str) -> Image:
        if location not in self.ids:
            raise OSError(errno.ENOENT, "missing", location)
        return self.ids[location]

    def _write(self) -> None:
        if self.writes_left == 0:
            raise Killed
        if self.writes_left is not None:
            self.writes_left -= 1
