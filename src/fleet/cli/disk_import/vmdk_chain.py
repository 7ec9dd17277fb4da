"""A VMDK with snapshots. Its newest file holds only changes, and names the file that it changes, its parent."""

from dataclasses import replace
from pathlib import Path
from typing import Final

from fleet.cli.disk_import import sparse_vmdk, vmdk
from fleet.storage.formats.image_file import HEAD_BYTES, BadImage

DEPTH_MAX: Final = 255  # as in ESXi
_MERGE: Final = "merge the guest's snapshots in VMware, or clone the disk"


def read_extents(newest: Path) -> tuple[vmdk.Extent, ...]:
    """Return the extents of the file and of all its parents, which must be in the same folder."""
    extents: list[vmdk.Extent] = []
    chain = [newest.resolve()]
    for depth in range(DEPTH_MAX + 1):
        layer = chain[depth]
        extents += [replace(extent, depth=depth) for extent in _own_extents(layer)]
        parent = _parent_of(layer)
        if parent is None:
            return tuple(extents)
        if parent in chain:  # as a linked clone does, whose parent has the same name in another folder
            raise BadImage(f"{layer} is {vmdk.DELTA}")
        chain.append(parent)
    raise BadImage(f"{newest} has more than {DEPTH_MAX} snapshots; {_MERGE}")


def _own_extents(layer: Path) -> tuple[vmdk.Extent, ...]:
    with layer.open("rb") as file:
        head = file.read(HEAD_BYTES)
    if head.startswith(sparse_vmdk.MAGIC):
        header = sparse_vmdk.checked_header(layer)
        vmdk.require_whole_layer(layer, head)
        is_unclean = header.is_unclean
        return (vmdk.Extent(path=layer, kind="SPARSE", sectors=header.sectors, first_sector=0, is_unclean=is_unclean),)
    if not vmdk.is_descriptor(head, layer.stat().st_size):
        raise BadImage(f"{layer} is the parent of a snapshot, but not a VMDK; copy it again")
    return vmdk.read_extents(layer)


def _parent_of(layer: Path) -> Path | None:
    """Only the last part of the parent's path counts. The content id proves that this is the right file."""
    if not vmdk.has_parent(layer):
        return None
    lineage = vmdk.read_lineage(layer)
    if not lineage.parent_name:
        raise BadImage(f"{layer} is {vmdk.DELTA}")
    try:
        parent = vmdk.neighbour(layer, lineage.parent_name)
    except BadImage:
        problem = f"{layer} is only the changes to its parent, {lineage.parent_name}, which is no file in its folder"
        raise BadImage(f"{problem}; copy that there, or {_MERGE}") from None
    if vmdk.read_lineage(parent).content_id != lineage.parent_content_id:
        raise BadImage(f"{layer} does not match its parent, {parent.name}, which is another disk or has changed since")
    return parent
