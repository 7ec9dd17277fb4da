"""The pool's copy of a guest's `FirmwareState`. QEMU uses a local file, because the firmware writes byte by byte.

A rename replaces no image, so each copy has a generation, and the highest counts.
"""

import errno
import hashlib
import re
import zlib
from collections.abc import Iterable
from typing import Final
from uuid import uuid4

from fleet.model.disks import ROOT
from fleet.storage.rbd.names import NVRAM, disk_of
from fleet.storage.rbd.parts import Parts

_COMPLETE: Final = re.compile(re.escape(NVRAM) + r"\d{10}\.\w+")
_UNKNOWN_DIGEST: Final = "restored"


def save(guest: Parts, content: bytes) -> None:
    digest = hashlib.sha256(content).hexdigest()[:16]
    present = guest.listed(anew=True)
    if ROOT not in map(disk_of, present) or _is_newest(digest, present):
        return
    draft = f"{NVRAM}draft.{uuid4().hex}"
    write_packed(guest, draft, content)
    publish(guest, draft, present, digest)
    present = guest.listed(anew=True)
    if all(part.startswith(NVRAM) for part in present):  # a delete has overtaken this call
        delete(guest)
    elif not _is_newest(digest, present):  # the source of a migration can still be at its last copy
        raise OSError(errno.EAGAIN, "another copy was written at the same time")


def write_packed(guest: Parts, part: str, content: bytes) -> None:
    guest.images.write(guest.name(part), zlib.compress(content))


def publish(guest: Parts, part: str, present: Iterable[str], digest: str = _UNKNOWN_DIGEST) -> None:
    """Make this part the newest copy, and remove the copies and drafts among the `present` parts."""
    older = [other for other in present if other.startswith(NVRAM)]
    newest = _newest(older)
    generation = 1 if newest is None else int(newest.split(".")[1]) + 1
    guest.rename(part, f"{NVRAM}{generation:010}.{digest}")
    guest.remove(older)


def load(guest: Parts) -> bytes | None:
    newest = _newest(guest.listed())
    if newest is None:
        return None
    try:
        return zlib.decompress(guest.images.read(guest.name(newest)))
    except zlib.error as error:
        raise OSError(errno.EIO, "the copy of the UEFI variables is damaged", guest.basename(newest)) from error


def delete(guest: Parts) -> None:
    guest.remove(guest.listed(NVRAM, anew=True))


def _is_newest(digest: str, parts: Iterable[str]) -> bool:
    newest = _newest(parts)
    return newest is not None and newest.endswith(digest)


def _newest(parts: Iterable[str]) -> str | None:
    return max(filter(_COMPLETE.fullmatch, parts), default=None)
