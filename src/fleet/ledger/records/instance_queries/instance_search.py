"""Finds the newest instances that match the filters of a list, without reading all instances.

    filters                                          rows that are read
    uuids                                            those instances
    a name, text, tag, sleeping or paused that       those few, from the filter's own index
        at most `FEW` instances have
    else a node                                      the instances of that node
    else a caller's tag that few instances have      those instances
    else                                             the newest of each state, until the page is full

Text that looks like an address is compared with each instance of the last two cases. No index has the addresses that
guests report, and none would order by a part of one.

The statements name their index. MariaDB would choose between them by estimates, and a wrong choice sorts the table.
"""

import re
from collections.abc import Iterator, Sequence
from ipaddress import ip_address
from typing import Any, NamedTuple, TypedDict

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql, each, newest_of_states
from fleet.ledger.records import reached
from fleet.ledger.records.instance_queries.instance_states import (
    ALL_PAUSED,
    ALL_SLEEPING,
    LIVE,
    POWER_STATES,
    SHOWN_STATE,
)
from fleet.model.access.reach import Reach
from fleet.model.lifecycle import PAUSED, SLEEPING

TAG_FILTERS_MAX = 8
UUID_FILTERS_MAX = 100
FEW = 500
UUID_PREFIX_CHARACTERS_MIN = 8

_HAS_TAG = """[AND EXISTS (SELECT 1 FROM instance_tags t WHERE t.instance_uuid = i.uuid
    AND t.tag = :tag_# AND t.value = COALESCE(:value_#, t.value)) IS TRUE]"""  # IS TRUE: MariaDB makes no join of it
_NAME_HAS_TEXT = "INSTR(LOWER(i.name), :search) > 0"
_UUID_HAS_PREFIX = "i.uuid >= :uuid_prefix AND i.uuid < :after_uuid_prefix"
_ADDRESS_PART = re.compile(r"[0-9.]*\.[0-9.]*|[0-9a-f.]*:[0-9a-f:.]*")  # IPv4; IPv6, MAC, or with a port
_HAS_ADDRESS = """INSTR(LOWER(i.name), :address_text) > 0
    OR INSTR(JSON_EXTRACT(i.guest, '$.addresses', '$.ports'), COALESCE(:quoted_address, :address_part)) > 0
    OR EXISTS (SELECT 1 FROM instance_addresses a
        WHERE a.instance_uuid = i.uuid AND (a.address = :address OR INSTR(a.address, :address_part) > 0))"""
MATCHES = f"""
    {reached.within("i.namespace", "i.uuid")}
    [AND i.node_id = (SELECT id FROM nodes WHERE name = :node)] [AND i.name = :name]
    [AND {SHOWN_STATE} = :state] [AND i.state <> :hidden_state] [AND i.uuid IN :uuids]
    [AND LOWER(i.namespace) = :searched_namespace]
    [AND ({_NAME_HAS_TEXT} OR INSTR(i.uuid, :uuid_prefix) = 1)] [AND ({_HAS_ADDRESS})]
    {each(_HAS_TAG, map(str, range(TAG_FILTERS_MAX)), " ")}
    [AND (i.created_at < :at OR (i.created_at = :at AND i.uuid < :uuid))]
"""
NEWEST_FIRST = "ORDER BY i.created_at DESC, i.uuid DESC LIMIT :limit"
_POSITIONS = "SELECT i.created_at AS at, i.uuid FROM instances i"

AMONG = Sql(f"{_POSITIONS} FORCE INDEX (PRIMARY) WHERE 1 = 1 {MATCHES} {NEWEST_FIRST}")
ON_NODE = Sql(f"{_POSITIONS} FORCE INDEX (ix_instances_node_id) WHERE 1 = 1 {MATCHES} {NEWEST_FIRST}")
OF_TAGGED = Sql(f"""
    SELECT i.created_at AS at, i.uuid {reached.from_tagged("instances i FORCE INDEX (PRIMARY)", "i.uuid")}
    {MATCHES} {NEWEST_FIRST}
""")
_IN_CLUSTER = f"{_POSITIONS} FORCE INDEX (ix_instances_state_created_at)"
_IN_NAMESPACE = f"{_POSITIONS} FORCE INDEX (ix_instances_namespace_state_created_at)"

_NAMES = "SELECT i.uuid FROM instances i FORCE INDEX (ix_instances_name) WHERE 1 = 1"
_OWN_NAMES = "SELECT i.uuid FROM instances i FORCE INDEX (ix_instances_namespace_name) WHERE i.namespace = :namespace"
NAMED = Sql(f"{_NAMES} AND i.name = :name LIMIT :limit")
OWN_NAMED = Sql(f"{_OWN_NAMES} AND i.name = :name LIMIT :limit")
# No index orders by a part of a name. A rare text therefore reads a whole index of names, though no row.
_OR_UUID = f"UNION ALL SELECT i.uuid FROM instances i WHERE {_UUID_HAS_PREFIX} LIMIT :limit"
WITH_TEXT = Sql(f"SELECT * FROM ({_NAMES} AND {_NAME_HAS_TEXT} LIMIT :limit) named {_OR_UUID}")
OWN_WITH_TEXT = Sql(f"SELECT * FROM ({_OWN_NAMES} AND {_NAME_HAS_TEXT} LIMIT :limit) named {_OR_UUID}")
TAGGED = Sql("SELECT instance_uuid FROM instance_tags WHERE tag = :tag [AND value = :value] LIMIT :limit")
HALTED = {
    SLEEPING: Sql(f"SELECT i.uuid {ALL_SLEEPING} LIMIT :limit"),
    PAUSED: Sql(f"SELECT i.uuid {ALL_PAUSED} LIMIT :limit"),
}


class Position(NamedTuple):
    """The creation time and uuid of the last row of a page."""

    at_us: int
    uuid: str


class InstanceFilters(TypedDict, total=False):
    state: str | None  # as shown; without it, deleted instances are left out
    node: str | None
    name: str | None
    uuids: Sequence[str]
    # A part of the name or of an address, or at least the uuid's first eight characters. It ignores case, and may
    # follow `NAMESPACE/`.
    search: str
    tags: Sequence[tuple[str, str | None]]  # all must match; None matches any value


def selection_of(reach: Reach | None, cursor: Position | None, filters: Record) -> dict[str, Any]:
    """Return the values of `MATCHES`."""
    values = {**dict.fromkeys(("state", "node", "name", "uuids")), **filters, **reached.values_of(reach)}
    values["at"], values["uuid"] = cursor or (None, None)
    values["hidden_state"] = None if values["state"] else "deleted"
    text = filters.get("search", "").strip().lower()
    values["searched_namespace"] = None
    if "/" in text:
        values["searched_namespace"], _, text = text.partition("/")
    values["search"] = text or None
    values["address_text"] = None
    if _ADDRESS_PART.fullmatch(text):
        values["search"] = None
        values |= _address_values(text)
    values["uuid_prefix"] = text if len(text) >= UUID_PREFIX_CHARACTERS_MIN else None
    tags = iter(filters.get("tags", ()))
    for number in range(TAG_FILTERS_MAX):
        values[f"tag_{number}"], values[f"value_{number}"] = next(tags, (None, None))
    return values


def _address_values(text: str) -> dict[str, str | None]:
    """A whole IP address finds only itself: 192.0.2.1 is no part of 192.0.2.10."""
    try:
        address = None if text.endswith("::") else str(ip_address(text))  # people mean a prefix by `2001:db8::`
    except ValueError:
        address = None
    return {
        "address_text": text,
        "address": address,
        "quoted_address": address and f'"{address}"',
        "address_part": None if address else text,
    }


def positions(db: Database, selection: Record, limit: int) -> list[Position]:
    for uuids in _candidates(db, selection):
        if len(uuids) <= FEW:
            return AMONG.load(Position, db, **{**selection, "uuids": uuids}, limit=limit) if uuids else []
    if selection["node"] is not None:
        return ON_NODE.load(Position, db, **selection, limit=limit)
    if (of_tagged := reached.if_rare(db, "instances", selection)) is not None:
        return OF_TAGGED.load(Position, db, **of_tagged, limit=limit)
    state = selection["state"]
    states = (POWER_STATES.get(state, state),) if state else tuple(LIVE)
    source = _IN_CLUSTER if selection["namespace"] is None else _IN_NAMESPACE
    statement = newest_of_states(f"{source} WHERE i.state = '#' {MATCHES} {NEWEST_FIRST}", states)
    return statement.load(Position, db, **selection, limit=limit)


def _candidates(db: Database, selection: Record) -> Iterator[list[str]]:
    """Yield the instances that single filters allow. A list of more than `FEW` is incomplete."""
    limit = FEW + 1
    is_scoped = selection["namespace"] is not None
    if selection["uuids"] is not None:
        yield selection["uuids"]
    if selection["name"] is not None:
        yield (OWN_NAMED if is_scoped else NAMED).scalars(db, limit=limit, **selection)
    if selection["node"] is not None:
        return
    if selection["state"] in HALTED:
        yield HALTED[selection["state"]].scalars(db, limit=limit)
    for number in range(TAG_FILTERS_MAX):
        if selection[f"tag_{number}"] is not None:
            yield TAGGED.scalars(db, limit=limit, tag=selection[f"tag_{number}"], value=selection[f"value_{number}"])
    if selection["search"] is not None:
        after = selection["search"] + "~"  # sorts after every character of a uuid
        yield (OWN_WITH_TEXT if is_scoped else WITH_TEXT).scalars(db, limit=limit, **selection, after_uuid_prefix=after)
