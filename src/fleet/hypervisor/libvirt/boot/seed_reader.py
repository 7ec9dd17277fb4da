"""Reads a guest's seed back. It still has the host name from before a rename, and the user data after a database loss.

The file belongs to QEMU's user once the guest has started, so libvirt reads it. The guest cannot write to it.
"""

import io
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pycdlib
import yaml
from pycdlib.pycdlibexception import PyCdlibException

from fleet.hypervisor.libvirt.boot.seed_dates import utc_offset_of


@dataclass(frozen=True, slots=True, kw_only=True)
class SeedContent:
    image: bytes
    host_name: str
    user_data: str
    utc_offset_seconds: int | None


def read_seed(lib: Any, domain: Any, path: Path) -> SeedContent | None:
    """None: the domain has no readable seed of fleet's there."""
    try:
        image = domain.blockPeek(str(path), 0, path.stat().st_size)
    except OSError:
        return None
    except lib.libvirtError:
        if not domain.connect().isAlive():
            raise
        return None
    return parse_seed(image)


def parse_seed(image: bytes) -> SeedContent | None:
    """None: it is no seed of fleet's."""
    try:
        disk = pycdlib.PyCdlib()
        disk.open_fp(io.BytesIO(image))
        meta_data = yaml.safe_load(_content(disk, "meta-data"))
        return SeedContent(
            image=image,
            host_name=str(meta_data["local-hostname"]),
            user_data=_content(disk, "user-data").decode(),
            utc_offset_seconds=utc_offset_of(image),
        )
    except (PyCdlibException, yaml.YAMLError, LookupError, TypeError, UnicodeError):  # an operator has replaced it
        return None


def _content(disk: pycdlib.PyCdlib, name: str) -> bytes:
    content = io.BytesIO()
    disk.get_file_from_iso_fp(content, joliet_path=f"/{name}")
    return content.getvalue()
