"""The nodes' addresses towards their storage, and their blocks. `model/fencing/blocks.py` has the states."""

from collections.abc import Mapping
from ipaddress import ip_address
from typing import Final

from sqlalchemy import Connection

from fleet.ledger.db.database import Database
from fleet.ledger.db.statements import Source, Sql, to_json
from fleet.ledger.records import events
from fleet.model.access.actor import Actor
from fleet.model.fencing.blocks import Block, BlockState
from fleet.model.storage.storage_pools import PoolSample

KEPT_ADDRESSES_MAX: Final = 256

_SELECT: Final = """
    SELECT b.*, n.id AS node_id, n.state AS node_state, c.sample_at, {now} AS read_at FROM node_blocks b
    LEFT JOIN nodes n ON n.name = b.name LEFT JOIN scheduler_node_capacity c ON c.node_id = n.id
"""
GET = Sql(f"{_SELECT} WHERE b.name = :name")
ALL = Sql(f"{_SELECT} ORDER BY b.name")
CURRENT = Sql(f"{_SELECT} WHERE b.state IN ('pending', 'blocked', 'lifting') ORDER BY b.name")
RECORD = Sql("""
    INSERT INTO node_blocks (name, identity, pools, addresses, state, entries, reason)
    VALUES (:name, :identity, :pools, :addresses, 'none', '[]', '')
    {or_update} identity = :identity, pools = :pools, addresses = :addresses, revision = revision + 1
""")
# After the clock has stepped back, the last sample of a dead node would otherwise count as its return.
REQUEST = Sql("""
    UPDATE node_blocks SET state = 'pending', reason = '', request_id = :request_id,
        requested_at = {greatest}({now}, :sample_at), revision = revision + 1
    WHERE name = :name AND request_id <> :request_id
""")
UPDATE = Sql("""
    UPDATE node_blocks SET state = :state, entries = :entries, reason = :reason, requested_at = :requested_at,
        lifts = :lifts, revision = revision + 1
    WHERE name = :name AND revision = :revision
""")
FORGET = Sql("""
    UPDATE node_blocks SET state = 'none', entries = '[]', reason = '', requested_at = NULL, revision = revision + 1
    WHERE state <> 'none' AND NOT (state = 'pending' AND name IN (SELECT name FROM nodes WHERE state = 'deleted'))
""")


def get(source: Source, name: str) -> Block | None:
    return next(iter(GET.load(Block, source, name=name)), None)


def listing(source: Source) -> list[Block]:
    """Return a row for each node that has reported addresses, blocked or not."""
    return ALL.load(Block, source)


def current(source: Source) -> list[Block]:
    return CURRENT.load(Block, source)


def record_addresses(conn: Connection, node: str, old: Mapping[str, PoolSample], new: Mapping[str, PoolSample]) -> None:
    """Follow the pools of a sample. An offline pool may not know all its addresses, so it only adds to them.

    A loopback address is left out: the storage and all its nodes are then on one machine, as in the trial.
    """
    if not any(pool.client_addresses or pool.offline for pool in (*old.values(), *new.values())):
        return
    known = get(conn, node)
    addresses: set[str] = set()
    pools = []
    identity = ""
    for name, pool in sorted(new.items()):
        of_pool = {str(address) for address in map(ip_address, pool.client_addresses) if not address.is_loopback}
        if known and name in known.pools and (pool.offline or not pool.client_addresses):
            of_pool.update(known.addresses[:KEPT_ADDRESSES_MAX])
        if of_pool:
            addresses |= of_pool
            pools.append(name)
        if of_pool and not pool.offline:  # a refused pool may name the wrong cluster
            identity = identity or pool.identity
    if known is None:
        is_changed = bool(addresses)
    else:
        identity = identity or known.identity
        is_changed = (identity, pools, sorted(addresses)) != (known.identity, known.pools, known.addresses)
    if is_changed:
        RECORD.run(conn, name=node, identity=identity, pools=to_json(pools), addresses=to_json(sorted(addresses)))


def add_unknown(conn: Connection, address: str) -> Block:
    """Return a row for an address of no known node."""
    RECORD.run(conn, name=address, identity="", pools="[]", addresses="[]")
    return GET.load(Block, conn, name=address)[0]


def request(db: Database, node: str, request_id: str, by: Actor) -> None:
    """Have the reconciler block a node, if it has addresses. Each new `request_id` needs a new read-back."""
    block = get(db, node)
    if block is None or not block.addresses or block.request_id == request_id:
        return

    def write(conn: Connection) -> None:
        written = REQUEST.run(conn, name=node, request_id=request_id, sample_at=block.sample_at or 0)
        if written.rowcount and block.state is not BlockState.PENDING:
            _record_event(conn, block, BlockState.PENDING, "", by)

    db.unit(write)


def update(conn: Connection, old: Block, new: Block, by: Actor) -> Block | None:
    """Return the stored block. None: the row has changed since `old` was read."""
    written = UPDATE.run(
        conn,
        name=old.name,
        revision=old.revision,
        state=str(new.state),
        entries=to_json(new.entries),
        reason=new.reason,
        requested_at=new.requested_at,
        lifts=new.lifts,
    )
    if not written.rowcount:
        return None
    if new.state is not old.state or new.reason not in {"", old.reason}:
        _record_event(conn, new if new.entries else old, new.state, new.reason, by)
    return get(conn, old.name)


def forget(db: Database) -> None:
    """For a restored ledger, whose blocks may have been lifted since. The reconciler finds the entries that exist."""
    db.unit(FORGET.run)


def _record_event(conn: Connection, block: Block, state: BlockState, reason: str, by: Actor) -> None:
    payload = {"state": str(state), "addresses": block.all_addresses, "reason": reason}
    events.record(conn, "node", block.name, "node block changed", payload, "warning" if reason else "info", by=by)
