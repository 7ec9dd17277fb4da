"""Accepts or refuses the shared pools of a node's sample, by the rules of `model/storage/pool_identity.py`.

A row says which pool was last accepted from a node. It also holds while that pool is offline.
"""

from collections.abc import Collection, Mapping
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Record, Sql, each
from fleet.ledger.nodes import offered_pools
from fleet.model.capacity.resources import POOL_PREFIX
from fleet.model.capacity.supply import NO_NODE
from fleet.model.storage.pool_identity import IdentifiedPool, conflict
from fleet.model.storage.storage_pools import PoolSample, resource_name

_FACTS: Final = ("storage", "identity", "devices", "has_declared_total")
# Two nodes may bring their first pools at once, so all comparisons take turns at one row.
LOCK = Sql(
    f"INSERT INTO pool_identities (node_id, name, devices) VALUES ({NO_NODE}, '', '') {{or_update}} storage = ''"
)
# The join leaves out removed nodes, and the pools that a node has given up.
ACCEPTED = Sql(f"""
    SELECT MIN(n.name) AS node, i.name, {each("i.#", _FACTS)} FROM pool_identities i
    JOIN node_resources r ON r.node_id = i.node_id AND r.name = i.name AND r.declared_by <> ''
    JOIN nodes n ON n.id = i.node_id
    GROUP BY i.node_id = :node_id, i.name, {each("i.#", _FACTS)} ORDER BY node, i.name
""")
ONLINE_PEER = Sql("""
    SELECT n.name FROM node_resources r JOIN nodes n ON n.id = r.node_id
    WHERE r.shared = :counter AND r.total > 0 AND r.node_id <> :node_id ORDER BY n.name LIMIT 1
""")
STORE = Sql(f"""
    INSERT INTO pool_identities (node_id, name, {each("#", _FACTS)}) VALUES (:node_id, :name, {each(":#", _FACTS)})
    {{or_update}} {each("# = :#", _FACTS)}
""")
FORGET = Sql("DELETE FROM pool_identities WHERE node_id = :node_id AND name = :name")
FORGET_STORAGES = Sql("DELETE FROM pool_identities WHERE storage IN :storages")


def forget_storages(db: Database, storages: Collection[str]) -> None:
    """The next node that brings such a storage online decides its identity."""
    if storages:
        db.unit(lambda conn: FORGET_STORAGES.run(conn, storages=storages))


def checked(
    conn: Connection, node: Record, earlier: Mapping[str, PoolSample], reported: Mapping[str, PoolSample]
) -> dict[str, PoolSample]:
    """Return the pools of a locked node, the refused pools as offline. An unchanged sample costs no statement."""
    pools = dict(reported)
    changed = sorted(_online(node["name"], reported) - _online(node["name"], earlier))
    for name in reported.keys() - earlier.keys():  # a row from before the node or the pool was removed
        FORGET.run(conn, node_id=node["id"], name=resource_name(name))
    if not changed:
        return pools
    if any(new.identity for new in changed):
        LOCK.run(conn)
    accepted = [_of_row(row) for row in ACCEPTED.all(conn, node_id=node["id"])]
    own = {known.pool: known for known in accepted if known.node == node["name"]}
    with_disks = offered_pools.holding_disks(conn, node["id"]) if own else {}
    for new in sorted(changed, key=lambda new: new.pool not in own):
        sample = reported[new.pool]
        before = own.get(new.pool)
        others = [known for known in accepted if known != before]
        if new.identity and not any(known.storage == new.storage for known in accepted):
            with_folder = ONLINE_PEER.scalars(conn, counter=sample.counter, node_id=node["id"])
            others += [IdentifiedPool(peer, new.pool, new.storage) for peer in with_folder]
        if before and before.storage == new.storage and new.pool in with_disks:
            others.append(before)
        is_established = before is not None and (before.storage, before.identity) == (new.storage, new.identity)
        problem = next(filter(None, (conflict(new, other, is_established=is_established) for other in others)), None)
        if problem:
            cause = f"pool {new.pool} is refused: {problem}"
            pools[new.pool] = PoolSample(storage=new.storage, offline=cause, client_addresses=sample.client_addresses)
        if before and not (problem and (is_established or new.pool in with_disks)):
            FORGET.run(conn, node_id=node["id"], name=resource_name(new.pool))
            accepted.remove(before)
        if new.identity and not problem:
            STORE.run(conn, new._asdict(), node_id=node["id"], name=resource_name(new.pool))
            accepted.append(new)
    return pools


def _online(node: str, pools: Mapping[str, PoolSample]) -> set[IdentifiedPool]:
    return {
        IdentifiedPool(node=node, pool=name, **{fact: getattr(pool, fact) for fact in _FACTS})
        for name, pool in pools.items()
        if not pool.offline
    }


def _of_row(row: Record) -> IdentifiedPool:
    pool = row["name"].removeprefix(POOL_PREFIX)
    return IdentifiedPool(node=row["node"], pool=pool, **{fact: row[fact] for fact in _FACTS})
