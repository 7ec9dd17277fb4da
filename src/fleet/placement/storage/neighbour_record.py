"""The binary format of the neighbours that a decision saw."""

import re
from collections.abc import Iterable
from typing import Final
from uuid import UUID

import numpy as np

from fleet.placement.columns import UNKNOWN
from fleet.placement.frame import NodeIndex
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.storage import document
from fleet.placement.storage.document import read_instance
from fleet.placement.storage.record import Source, Writer

NEIGHBOURS: Final = b"fleet-neighbours-1\n"
UUID_BYTES: Final = 16
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")


def neighbour_bytes(roster: NodeIndex, instances: Iterable[InstanceRecord]) -> bytes:
    """Encode the neighbours as columns, with each tag and tag set once. Instances with more data are stored as JSON."""
    rows, uuids, whole = [], [], []
    namespaces: dict[str, int] = {}
    pairs: dict[tuple[str, str], int] = {}
    tag_sets: dict[tuple[int, ...], int] = {}
    for one in instances:
        if not _fits_columns(one, roster):
            whole.append(document.instance_form(one))
            continue
        namespace = namespaces.setdefault(one.namespace, len(namespaces))
        tags = tuple(pairs.setdefault(pair, len(pairs)) for pair in one.tags.items())
        nodes = [UNKNOWN if node is None else roster.index[node] for node in (one.node, one.incoming_node)]
        rows.append((namespace, tag_sets.setdefault(tags, len(tag_sets)), *nodes))
        uuids.append(UUID(one.uuid).bytes)
    writer = Writer()
    header = {"whole": whole, "namespaces": list(namespaces), "pairs": list(pairs), "tags": list(tag_sets)}
    header["columns"] = [writer.column(column) for column in np.array(rows, dtype=np.int64).reshape(-1, 4).T]
    writer.blobs += uuids
    return writer.finish(NEIGHBOURS, header)


def read_neighbours(data: bytes, roster: NodeIndex) -> InstanceIndex:
    """Decode `neighbour_bytes`. `roster` must be that of the same snapshot."""
    source = Source(NEIGHBOURS, data)
    header = source.header
    tag_sets = header["tags"]
    if "pairs" in header:  # older records hold each tag set in full
        tag_sets = [dict(header["pairs"][at] for at in codes) for codes in tag_sets]
    columns = [source.column(described).tolist() for described in header["columns"]]
    found = [
        InstanceRecord(
            uuid=str(UUID(bytes=source.blob(UUID_BYTES))),
            namespace=header["namespaces"][namespace],
            node=None if node == UNKNOWN else roster.names[node],
            incoming_node=None if incoming == UNKNOWN else roster.names[incoming],
            tags=tag_sets[tags],
        )
        for namespace, tags, node, incoming in zip(*columns, strict=True)
    ]
    return InstanceIndex([*found, *(read_instance(form) for form in header["whole"])])


def _fits_columns(one: InstanceRecord, roster: NodeIndex) -> bool:
    bare = InstanceRecord(one.uuid, one.namespace, one.node, one.incoming_node, one.tags)
    return one == bare and all(node in roster.index for node in one.nodes()) and bool(_UUID.fullmatch(one.uuid))
