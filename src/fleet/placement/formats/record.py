"""The binary formats of stored cluster views, decisions, neighbours and mixes (docs/adr/0004).

A record is a magic line and a zlib stream of header length, JSON header and the blobs that the header describes.
A *base* holds a whole cluster view. *Changes* hold the rows that differ since a version, as differences if that version
was marked. The supplies of a base follow it as a record of their own.
Decoding raises ValueError for bytes of another kind.
"""

import json
import re
import struct
import zlib
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from functools import lru_cache
from typing import Any, Final
from uuid import UUID

import numpy as np

from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import Supply
from fleet.model.config.cluster_config import ClusterConfig
from fleet.model.hardware.gpu_inventory import NO_GPUS
from fleet.model.networks.cluster_network import ClusterNetwork
from fleet.model.nodes.node import Offer
from fleet.model.scheduling.decision import Decision
from fleet.model.scheduling.neighbour_rules import NeighbourRules
from fleet.placement import retired_features
from fleet.placement.cluster_view import ClusterView
from fleet.placement.columns import LEDGER, LEDGER_AT, SAMPLE, UNKNOWN, UNLIMITED, Indexes, Ints, LocalCharge, Mask
from fleet.placement.fleet_columns import FleetColumns, NodeAttributes, NodeIndex, SampleColumns
from fleet.placement.formats import document
from fleet.placement.formats.document import inventory_of, read_instance
from fleet.placement.gpus import GpuTable
from fleet.placement.instances import InstanceIndex, InstanceRecord
from fleet.placement.mix import Mix, Shape
from fleet.placement.supplies import SupplyTable

BASE: Final = b"fleet-base-1\n"
CHANGES: Final = b"fleet-changes-1\n"
SUPPLIES: Final = b"fleet-supplies-1\n"
DECISION: Final = b"fleet-decision-1\n"
NEIGHBOURS: Final = b"fleet-neighbours-1\n"
MIX: Final = b"fleet-mix-1\n"
UUID_BYTES: Final = 16
_UUID: Final = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")
LEVEL: Final = 1
STORED_NODES_MAX: Final = 200  # ranked nodes that are stored, and dropped nodes that are shown per reason

_DECISION_FIELDS: Final = ("outcome", "code", "stage", "transient", "strategy", "seed")
_to_json: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False, default=dict).encode
_SAMPLE_AT = LEDGER_AT["sample_at_us"]
_ENDS: Final = {kind: (int(np.iinfo(kind).min), int(np.iinfo(kind).max)) for kind in ("i1", "i2", "i4")}


def pack(values: Ints) -> tuple[str, bytes]:
    """Encode integers in the narrowest type. Its minimum and maximum stand for UNKNOWN and UNLIMITED."""
    kind = _narrowest(values)
    if kind is None:
        unknown = values == UNKNOWN
        unlimited = values == UNLIMITED
        kind = _narrowest(values[~(unknown | unlimited)])
        if kind is not None:
            low, high = _ENDS[kind]
            values = np.where(unknown, low, np.where(unlimited, high, values))
    return kind or "i8", values.astype(f"<{kind or 'i8'}").tobytes()


def _narrowest(values: Ints) -> str | None:
    low, high = (int(values.min()), int(values.max())) if len(values) else (0, 0)
    return next((kind for kind, (least, most) in _ENDS.items() if least < low and high < most), None)


def unpack(kind: str, data: bytes) -> Ints:
    values = np.frombuffer(data, dtype=f"<{kind}").astype(np.int64)
    if kind == "i8":
        return values
    low, high = _ENDS[kind]
    return np.where(values == low, UNKNOWN, np.where(values == high, UNLIMITED, values))


class RecordWriter:
    def __init__(self) -> None:
        self.blobs: list[bytes] = []

    def column(self, values: Ints) -> list[str | int]:
        kind, data = pack(values)
        self.blobs.append(data)
        return [kind, len(data)]

    def finish(self, magic: bytes, header: Mapping[str, Any]) -> bytes:
        text = _to_json(header).encode()
        body = struct.pack("<I", len(text)) + text + b"".join(self.blobs)
        # For a short record, setting up zlib's default tables costs more than compressing it.
        stream = zlib.compressobj(LEVEL, wbits=11, memLevel=4) if len(body) < 2048 else zlib.compressobj(LEVEL)
        return magic + stream.compress(body) + stream.flush()


class RecordReader:
    """Reads the header, then the blobs in the order in which they were written."""

    def __init__(self, magic: bytes, data: bytes) -> None:
        if not data.startswith(magic):
            raise ValueError(f"these {len(data)} bytes are not {magic.decode().strip()}")
        stream = zlib.decompressobj()
        body = stream.decompress(data[len(magic) :])
        if not stream.eof:
            raise ValueError(f"these {len(data)} bytes of {magic.decode().strip()} are truncated")
        self.trailer = stream.unused_data
        (length,) = struct.unpack_from("<I", body)
        self.header: dict[str, Any] = json.loads(body[4 : 4 + length])
        self._body = body
        self._at = 4 + length

    def blob(self, length: int) -> bytes:
        self._at += length
        return self._body[self._at - length : self._at]

    def rest(self) -> bytes:
        return self.blob(len(self._body) - self._at)

    def column(self, described: Sequence[Any]) -> Ints:
        return unpack(described[0], self.blob(described[1]))


def encode_base(view: ClusterView) -> bytes:
    """Encode the whole cluster view, and keep its frame so that later changes are small."""
    frame = view.frame
    writer = RecordWriter()
    view.keep_frame()
    ledger = frame.ledger.copy()
    ledger[_SAMPLE_AT] = _shift(ledger[_SAMPLE_AT], -frame.now_us)
    node_index = frame.nodes
    attributes = [document.nonempty(one, document.ATTRIBUTES) for one in node_index.attributes]
    header = {
        "now_us": frame.now_us,
        "config": frame.config.to_mapping(),
        "names": node_index.names,
        "traits": [[at, form] for at, form in enumerate(attributes) if form],
        "offers": [asdict(offer) for offer in node_index.offers],
        "offering": [[at, node_index.offers[one.offer]] for at, one in enumerate(node_index.attributes) if one.offer],
        "storage_problems": [
            [at, text] for at, one in enumerate(node_index.attributes) if (text := one.storage_problem)
        ],
        "instances": [document.instance_form(instance) for instance in frame.instances.values()],
        "gpus": [[at, document.inventory_form(one)] for at, one in frame.gpus.inventories().items()],
        "node_ids": writer.column(np.array(node_index.node_ids, dtype=np.int64)),
        "ledger": [[name, *writer.column(ledger[at])] for at, name in enumerate(LEDGER)],
        "sample": [[name, *writer.column(frame.sample.matrix[at])] for at, name in enumerate(SAMPLE)],
    }
    if frame.config.networks:
        header["networks"] = document.networks_form(frame.config)
    if offline := [[at, node.offline_pools] for at, node in enumerate(node_index.attributes) if node.offline_pools]:
        header["offline_pools"] = offline
    nearly_full = [
        [at, node.nearly_full_pools] for at, node in enumerate(node_index.attributes) if node.nearly_full_pools
    ]
    if nearly_full:
        header["nearly_full_pools"] = nearly_full
    without_carrier = [
        [at, node.offline_networks] for at, node in enumerate(node_index.attributes) if node.offline_networks
    ]
    if without_carrier:
        header["offline_networks"] = without_carrier
    if pressed := [[at, node.pressed_for] for at, node in enumerate(node_index.attributes) if node.pressed_for]:
        header["pressed"] = pressed
    if held := [[at, node.held_for] for at, node in enumerate(node_index.attributes) if node.held_for]:
        header["held"] = held
    return writer.finish(BASE, header) + _encode_supplies(frame.supplies)


@lru_cache(maxsize=1)  # a node can have a hundred supplies, and plain creates change none between two bases
def _encode_supplies(table: SupplyTable) -> bytes:
    form = _supplies_form(table, table.by_node)
    return RecordWriter().finish(SUPPLIES, form) if form else b""


def encode_changes(view: ClusterView, since_version: int) -> bytes:
    if view.layout_version > since_version:
        raise ValueError(f"nodes or configuration changed after version {since_version} and need a new base")
    frame = view.frame
    before = view.kept_frame(since_version)
    writer = RecordWriter()
    header: dict[str, Any] = {"now_us": frame.now_us, "relative": before is not None}
    # The other nodes of a changed storage all differ by the same amounts. Side by side, they compress to a few bytes.
    rows = np.concatenate((view.rows_changed_since(since_version), view.only_storage_changed_since(since_version)))
    if len(rows):
        header["ledger"] = _differences(writer, rows, frame.ledger, before.ledger if before else None)
    if len(rows := view.samples_changed_since(since_version)):
        header["sample"] = _differences(writer, rows, frame.sample.matrix, before.sample.matrix if before else None)
    if len(rows := view.gpus_changed_since(since_version)):
        header["gpus"] = [[at, document.inventory_form(frame.gpus.inventory(at))] for at in rows.tolist()]
    rows = view.supplies_changed_since(since_version)
    header |= _supplies_form(frame.supplies, rows.tolist(), before.supplies if before else None)
    return writer.finish(CHANGES, header)


def _supplies_form(table: SupplyTable, nodes: Iterable[int], before: SupplyTable | None = None) -> dict[str, Any]:
    """Return the entries of a header for these nodes; none in a fleet without supplies.

    Of a node that had as many supplies `before`, only those that differ are listed, by position.
    """
    whole = []
    changed = []
    for at in nodes:
        now = table.by_node.get(at, ())
        then = before.by_node.get(at, ()) if before else None
        if then is not None and len(then) == len(now):
            changed += [(at, position, supply) for position, supply in enumerate(now) if supply != then[position]]
        else:
            whole.append((at, now))
    form = {"supplies": whole, "changed_supplies": changed, "shared": table.shared}
    return {key: value for key, value in form.items() if value}


def _with_stored_supplies(table: SupplyTable, header: Mapping[str, Any]) -> SupplyTable:
    by_node: dict[int, list[Supply]] = {}
    for at, position, fields in header.get("changed_supplies", []):
        by_node.setdefault(at, list(table.by_node[at]))[position] = Supply(*fields)
    for at, own in header.get("supplies", []):
        by_node[at] = [Supply(*fields) for fields in own]
    return table.replace({at: tuple(own) for at, own in by_node.items()}).with_shared(header.get("shared", {}))


def time_of_changes(changes: bytes) -> int:
    """Return the database time of the cluster view, without decoding its base."""
    return int(RecordReader(CHANGES, changes).header["now_us"])


def append_taken(changes: bytes, taken: LocalCharge) -> bytes:
    """Append a charge as a line of text, so that a batch compresses the changes only once."""
    return changes + " ".join(map(str, taken)).encode() + b"\n"


def with_stock(changes: bytes, at: int, stock: Stock, limit_memory_mb: int) -> bytes:
    """Replace the GPUs and supplies of one node. They go into the header."""
    source = RecordReader(CHANGES, changes)
    writer = RecordWriter()
    writer.blobs.append(source.rest())
    header = source.header
    forms = {"gpus": document.inventory_form(stock.gpus), "supplies": stock.supplies}
    for key, form in forms.items():
        if form:
            header[key] = [*(entry for entry in header.get(key, []) if entry[0] != at), [at, form]]
    if stock.locked_mb:  # it has lowered the limit
        header["memory_limits"] = [*header.get("memory_limits", []), [at, limit_memory_mb]]
    if shared := {supply.shared: supply.used for supply in stock.supplies if supply.shared}:
        header["shared"] = header.get("shared", {}) | shared
    return writer.finish(CHANGES, header) + source.trailer


def with_open(changes: bytes, names: Iterable[str]) -> bytes:
    """Note the cordoned nodes that a decision has taken for open."""
    source = RecordReader(CHANGES, changes)
    writer = RecordWriter()
    writer.blobs.append(source.rest())
    return writer.finish(CHANGES, source.header | {"opened": sorted(names)}) + source.trailer


def _differences(writer: RecordWriter, rows: Indexes, now: Ints, then: Ints | None) -> dict[str, Any]:
    values = now[:, rows] if then is None else now[:, rows] - then[:, rows]
    changed = range(len(values)) if then is None else np.flatnonzero(values.any(axis=1)).tolist()
    steps = writer.column(np.diff(rows, prepend=0))
    return {"rows": steps, "columns": [[at, *writer.column(values[at])] for at in changed]}


@dataclass(frozen=True, slots=True)
class DecodedBase:
    """A base that is decoded once for many decisions."""

    frame: FleetColumns

    @property
    def nodes(self) -> NodeIndex:
        return self.frame.nodes

    def with_changes(self, *changes: bytes) -> ClusterView:
        base = self.frame
        ledger = base.ledger.copy()
        sample = base.sample.matrix.copy()
        now_us = base.now_us
        gpus = base.gpus
        supplies = base.supplies
        opened: list[str] = []
        for blob in changes:
            source = RecordReader(CHANGES, blob)
            header = source.header
            now_us = header["now_us"]
            opened += header.get("opened", [])
            for key, matrix in (("ledger", ledger), ("sample", sample)):
                if key in header:
                    rows = np.cumsum(source.column(header[key]["rows"]))
                    for at, *column in header[key]["columns"]:
                        matrix[at, rows] = source.column(column) + (matrix[at, rows] if header["relative"] else 0)
            for at, limit_mb in header.get("memory_limits", []):
                ledger[LEDGER_AT["limit_memory_mb"], at] = limit_mb
            for line in source.trailer.splitlines():
                LocalCharge(*map(int, line.split())).add_to(ledger)
            gpus = gpus.replace({at: inventory_of(form) for at, form in header.get("gpus", [])})
            supplies = _with_stored_supplies(supplies, header)
        measured = SampleColumns(sample, base.config)
        frame = replace(base, ledger=ledger, sample=measured, now_us=now_us, gpus=gpus, supplies=supplies)
        return ClusterView(frame.with_open(opened) if opened else frame)


def decode_base(base: bytes) -> DecodedBase:
    source = RecordReader(BASE, base)
    header = source.header
    config = ClusterConfig.from_document(header["config"], ignore_unknown=True)
    config = document.with_networks(config, map(ClusterNetwork.model_validate, header.get("networks", [])))
    node_ids = source.column(header["node_ids"]).tolist()
    ledger = _matrix(source, header["ledger"], LEDGER)
    sample = SampleColumns(_matrix(source, header["sample"], SAMPLE), config)
    ledger[_SAMPLE_AT] = _shift(ledger[_SAMPLE_AT], header["now_us"])
    attributes = [NodeAttributes()] * len(node_ids)
    gpus = [NO_GPUS] * len(node_ids)
    for at, form in header["traits"]:
        if "gpu" in form:  # stored(0.1.0-preview): builds before it wrote the GPUs here
            gpus[at] = inventory_of(form.pop("gpu"))
        attributes[at] = NodeAttributes(**form)
    for at, form in header.get("gpus", []):
        gpus[at] = inventory_of(form)
    offers = _offers_in(header)
    for at, code in header.get("offering", []):
        attributes[at] = replace(attributes[at], offer=offers[code])
    for at, problem in header.get("storage_problems", []):
        attributes[at] = replace(attributes[at], storage_problem=problem)
    for at, causes in header.get("offline_pools", []):
        attributes[at] = replace(attributes[at], offline_pools=tuple(map(tuple, causes)))
    for at, pools in header.get("nearly_full_pools", []):
        attributes[at] = replace(attributes[at], nearly_full_pools=tuple(pools))
    for at, names in header.get("offline_networks", []):
        attributes[at] = replace(attributes[at], offline_networks=tuple(names))
    for at, causes in header.get("pressed", []):
        attributes[at] = replace(attributes[at], pressed_for=tuple(causes))
    for at, uuids in header.get("held", []):
        attributes[at] = replace(attributes[at], held_for=tuple(uuids))
    node_index = NodeIndex(header["names"], node_ids, attributes)
    instances = InstanceIndex(map(read_instance, header["instances"]))
    frame = FleetColumns(node_index, ledger, sample, header["now_us"], instances, GpuTable.of(gpus))
    # Without a trailer, the fleet has no supplies, or an earlier build has put them into the header.
    supplies = RecordReader(SUPPLIES, source.trailer).header if source.trailer else header
    return DecodedBase(frame.with_supplies(_with_stored_supplies(SupplyTable(len(frame)), supplies)))


def decode(base: bytes, *changes: bytes) -> ClusterView:
    return decode_base(base).with_changes(*changes)


def _matrix(source: RecordReader, described: Sequence[Sequence[Any]], names: Sequence[str]) -> Ints:
    """Read columns by name. Those that an older version did not write are UNKNOWN; extra ones are skipped."""
    found = {name: source.column(column) for name, *column in described}
    length = len(next(iter(found.values()))) if found else 0
    missing = np.full(length, UNKNOWN, dtype=np.int64)
    return np.array([found.get(name, missing) for name in names], dtype=np.int64).reshape(len(names), length)


def _shift(times: Ints, by: int) -> Ints:
    return np.where(times == UNKNOWN, UNKNOWN, times + by)


@dataclass(frozen=True, slots=True)
class StoredDecision:
    """`ranked` has the first ranked nodes. `dropped` has all dropped nodes, as masks by stage and reason."""

    outcome: str
    code: str | None
    stage: str | None
    transient: bool
    strategy: str
    seed: int
    version: str
    summary: str
    remedy: str
    node_count: int
    ranked_count: int
    ranked: Indexes = field(repr=False)
    counts: Mapping[str, Mapping[str, int]] = field(repr=False)
    dropped: Mapping[str, Mapping[str, Mask]] = field(repr=False)

    def as_dict(self, names: Sequence[str] | None = None) -> dict[str, Any]:
        """Return the JSON form. Without the cluster view's names, nodes appear as indexes."""

        def named(nodes: Indexes) -> list[str | int]:
            return [at if names is None else names[at] for at in nodes[:STORED_NODES_MAX].tolist()]

        form = {
            **{name: getattr(self, name) for name in (*_DECISION_FIELDS, "version", "summary")},
            "nodes": self.node_count,
            "ranked_total": self.ranked_count,
            "ranked": named(self.ranked),
            "counts": self.counts,
            "dropped": {
                stage: {reason: named(np.flatnonzero(mask)) for reason, mask in reasons.items()}
                for stage, reasons in self.dropped.items()
            },
        }
        return {**form, "remedy": self.remedy} if self.remedy else form


def encode_decision(decision: Decision, version: str = "") -> bytes:
    writer = RecordWriter()
    ranked = decision.ranked_indices[:STORED_NODES_MAX].astype(np.int64)
    header: dict[str, Any] = {
        **{name: getattr(decision, name) for name in _DECISION_FIELDS},
        "version": version,
        "summary": decision.summary,
        "remedy": decision.remedy,
        "nodes": decision.node_count,
        "ranked_total": len(decision.ranked_indices),
        "ranked": writer.column(ranked),
        "dropped": [],
    }
    for stage, reasons in decision.evidence.masks().items():
        for reason, mask in reasons.items():
            bits = np.packbits(mask).tobytes()
            writer.blobs.append(bits)
            header["dropped"].append([stage, reason, int(np.count_nonzero(mask)), len(bits)])
    return writer.finish(DECISION, header)


def decode_decision(data: bytes) -> StoredDecision:
    source = RecordReader(DECISION, data)
    header = source.header
    ranked = source.column(header.pop("ranked")).astype(np.intp)
    counts: dict[str, dict[str, int]] = {}
    dropped: dict[str, dict[str, Mask]] = {}
    for stage, reason, count, length in header.pop("dropped"):
        bits = np.frombuffer(source.blob(length), dtype=np.uint8)
        counts.setdefault(stage, {})[reason] = count
        dropped.setdefault(stage, {})[reason] = np.unpackbits(bits, count=header["nodes"]).astype(np.bool_)
    header["node_count"] = header.pop("nodes")
    header["ranked_count"] = header.pop("ranked_total")
    return StoredDecision(**header, ranked=ranked, counts=counts, dropped=dropped)


@lru_cache(maxsize=2)  # the decisions of one second share a mix
def encode_mix(mix: Mix) -> bytes:
    return RecordWriter().finish(MIX, {"shapes": mix})


def decode_mix(data: bytes) -> Mix:
    return tuple((Shape(*fields), weight) for fields, weight in RecordReader(MIX, data).header["shapes"])


def neighbour_bytes(node_index: NodeIndex, instances: Iterable[InstanceRecord]) -> bytes:
    """Encode the neighbours as columns, with each tag and tag set once. Instances with more data are stored as JSON."""
    rows: list[tuple[int, ...]] = []
    uuids = []
    whole = []
    namespaces: dict[str, int] = {}
    pairs: dict[tuple[str, str], int] = {}
    tag_sets: dict[tuple[int, ...], int] = {}
    watchers: dict[NeighbourRules, list[int]] = {}  # the rows of those that have these rules
    for one in instances:
        if not _fits_columns(one, node_index):
            whole.append(document.instance_form(one))
            continue
        namespace = namespaces.setdefault(one.namespace, len(namespaces))
        tags = tuple(pairs.setdefault(pair, len(pairs)) for pair in one.tags.items())
        nodes = [UNKNOWN if node is None else node_index.index[node] for node in (one.node, one.incoming_node)]
        if one.rules is not None:
            watchers.setdefault(one.rules, []).append(len(rows))
        rows.append((namespace, tag_sets.setdefault(tags, len(tag_sets)), *nodes))
        uuids.append(UUID(one.uuid).bytes)
    writer = RecordWriter()
    header = {"whole": whole, "namespaces": list(namespaces), "pairs": list(pairs), "tags": list(tag_sets)}
    header["columns"] = [writer.column(column) for column in np.array(rows, dtype=np.int64).reshape(-1, 4).T]
    if watchers:
        header["rules"] = [(rules.form(), positions) for rules, positions in watchers.items()]
    writer.blobs += uuids
    return writer.finish(NEIGHBOURS, header)


def read_neighbours(data: bytes, node_index: NodeIndex) -> InstanceIndex:
    """Decode `neighbour_bytes`. `node_index` must be that of the same cluster view."""
    source = RecordReader(NEIGHBOURS, data)
    header = source.header
    tag_sets = header["tags"]
    if "pairs" in header:  # stored(0.1.0-preview): builds before it wrote each tag set in full
        tag_sets = [dict(header["pairs"][at] for at in codes) for codes in tag_sets]
    columns = [source.column(described).tolist() for described in header["columns"]]
    found = [
        InstanceRecord(
            uuid=str(UUID(bytes=source.blob(UUID_BYTES))),
            namespace=header["namespaces"][namespace],
            node=None if node == UNKNOWN else node_index.names[node],
            incoming_node=None if incoming == UNKNOWN else node_index.names[incoming],
            tags=tag_sets[tags],
        )
        for namespace, tags, node, incoming in zip(*columns, strict=True)
    ]
    for form, positions in header.get("rules", ()):
        rules = NeighbourRules.parse(form)
        for position in positions:
            found[position] = replace(found[position], rules=rules)
    return InstanceIndex([*found, *(read_instance(form) for form in header["whole"])])


def _fits_columns(one: InstanceRecord, node_index: NodeIndex) -> bool:
    bare = InstanceRecord(one.uuid, one.namespace, one.node, one.incoming_node, one.tags, rules=one.rules)
    return one == bare and all(node in node_index.index for node in one.nodes()) and bool(_UUID.fullmatch(one.uuid))


def _offers_in(header: Mapping[str, Any]) -> list[Offer]:
    forms = [dict(form) for form in header.get("offers", [])]
    # stored(0.5.0): its bases have these fields of the offers in lists of their own.
    for name in ("features", "user_networks", "cpu_features", "same_bridge"):
        for code, values in enumerate(header.get(name, [])):
            forms[code][name] = values
    for code, access in enumerate(header.get("network_access", [])):
        forms[code] |= access
    for form in forms:
        form.setdefault("worker_lacks", retired_features.lacking_in(form.get("features", ())))
    return [Offer.reported(form) for form in forms]
