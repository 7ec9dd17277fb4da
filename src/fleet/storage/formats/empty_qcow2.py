"""Writes an empty qcow2 file. On a busy node, starting qemu-img would take longer than the rest of a create."""

import os
import struct
from pathlib import Path

from fleet.storage.formats.image_file import BACKING_FORMAT_EXTENSION
from fleet.storage.formats.qcow2 import QCOW2_HEADER, Qcow2Header


def write_empty_qcow2(path: Path, size_bytes: int, base: Path | None = None) -> None:
    """With `base`, whose suffix is .qcow2 or .raw, the file is an overlay on it.

    The file's clusters hold the header, the refcount table, one refcount block and the L1 table.
    """
    cluster = 1 << Qcow2Header().cluster_bits
    l1_entries = -(-size_bytes // (cluster * cluster // 8))  # an L2 table is one cluster of 8-byte entries
    clusters = 3 + -(-l1_entries * 8 // cluster)
    header = Qcow2Header(disk_bytes=size_bytes, l1_entries=l1_entries, l1_offset=3 * cluster, refcounts_offset=cluster)
    backing = b""
    if base is not None:
        base_format = base.suffix[1:].encode()
        base_path = os.fsencode(base)
        # The last eight zeros end the list of extensions.
        extensions = struct.pack(">II8s8x", BACKING_FORMAT_EXTENSION, len(base_format), base_format)
        header = header._replace(backing_offset=QCOW2_HEADER.size + len(extensions), backing_bytes=len(base_path))
        backing = extensions + base_path
    with path.open("wb") as file:
        file.write(QCOW2_HEADER.pack(*header) + backing)
        file.seek(cluster)
        file.write(struct.pack(">Q", 2 * cluster))
        file.seek(2 * cluster)
        file.write(struct.pack(">H", 1) * clusters)  # each cluster has one reference
        file.truncate(clusters * cluster)
        if base is None:  # a guest may never flush a blank data disk, and cannot start if a power cut has damaged it
            os.fsync(file)
