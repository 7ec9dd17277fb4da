"""What the files beside a disk tell: that a snapshot has newer data, or that the guest still runs."""

import re
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from fleet.cli.disk_import import vmdk
from fleet.storage.formats.image_file import BadImage

# These follow the stem of the base's name.
_VMWARE_DELTA: Final = r"-\d{6}-(delta|sesparse)\.vmdk"
_HYPER_V_CHECKPOINT: Final = r"_[0-9a-f-]{36}\.avhdx"
# VMware's files while a guest runs or is suspended: its swap, its saved state, and locks.
_OF_LIVE_GUEST: Final = re.compile(r".*\.(vswp|vmss|vmx\.lck|vmem\.lck)|\.lck-\w+")


def require_no_snapshot(path: Path) -> None:
    """A snapshot freezes its base, and takes all later writes. The base itself does not record that."""
    base = _named_by_guest(path)
    neighbours = _neighbours(base)
    if base.suffix.lower() == ".vmdk":
        children = _vmdk_children(base, neighbours) or _named_after(base, _VMWARE_DELTA, neighbours)
    elif base.suffix.lower() == ".vhdx":
        children = _named_after(base, _HYPER_V_CHECKPOINT, neighbours)
    else:
        return
    if children:
        problem = f"{path} is the base of a snapshot, and lacks the later writes in {children[0].name}"
        remedy = "merge the guest's snapshots, or clone the disk; to import the older state, move it to its own folder"
        raise BadImage(f"{problem}; {remedy}")


def signs_of_use(path: Path) -> list[str]:
    disk = _named_by_guest(path)
    if disk.suffix.lower() != ".vmdk":
        return []
    names = [neighbour.name for neighbour in _neighbours(disk)]
    found = [name for name in names if name == f"{disk.name}.lck" or _OF_LIVE_GUEST.fullmatch(name)]
    return [f"{found[0]} lies beside it"] if found else []


def descriptor_of(flat: Path) -> Path | None:
    """Return the descriptor beside a `-flat.vmdk` file, which records its length."""
    descriptor = _named_by_guest(flat)
    return descriptor if descriptor != flat.resolve() and descriptor.is_file() else None


def _named_by_guest(path: Path) -> Path:
    real = path.resolve()
    return real.with_name(re.sub(r"-flat\.vmdk$", ".vmdk", real.name))


def _neighbours(path: Path) -> list[Path]:
    with suppress(PermissionError):  # a folder can be open for passage only
        return sorted(other for other in path.parent.iterdir() if other != path)
    return []


def _named_after(base: Path, pattern: str, neighbours: Sequence[Path]) -> list[Path]:
    return [other for other in neighbours if re.fullmatch(re.escape(base.stem) + pattern, other.name, re.IGNORECASE)]


def _vmdk_children(base: Path, neighbours: Sequence[Path]) -> list[Path]:
    content_id = vmdk.read_lineage(base).content_id if base.is_file() else None
    names = {other.name for other in neighbours}
    children = []
    for other in neighbours:
        with suppress(OSError):  # another user's file
            if other.suffix.lower() != ".vmdk" or not other.is_file():
                continue
            lineage = vmdk.read_lineage(other)
            # A clone has the content id of its source, so the id counts only if the parent was renamed.
            has_same_id = content_id is not None and lineage.parent_content_id == content_id
            if lineage.parent_name == base.name or (has_same_id and lineage.parent_name not in names):
                children.append(other)
    return children
