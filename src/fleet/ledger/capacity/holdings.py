"""The guard and the release of everything that nodes have beside the four columns (docs/adr/0039).

A change is the difference between what an instance uses before and after it. Every writer of a node's counters holds
that node's capacity row. Shared counters are locked by name, after the storages and before the charges.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any

from sqlalchemy import Connection

from fleet.ledger.capacity import charges, gpus
from fleet.ledger.db.statements import Batch, Sql
from fleet.ledger.nodes import supplies
from fleet.ledger.plan import GuardRefused
from fleet.model.capacity.admission import Charge, Stage
from fleet.model.capacity.resources import LOCKED_MEMORY
from fleet.model.capacity.stock import Stock
from fleet.model.capacity.supply import NO_NODE, CounterKey, Holding, Need, Supply, counter_of, use_of, with_shared_use
from fleet.model.hardware.gpu_inventory import NO_GPUS, is_gpu
from fleet.model.hardware.hardware import with_open_reserves

_KEY = "node_id = :node_id AND name = :name AND part = :part"
# `total` comes with the request, because each node compares a shared counter with its own.
TAKE = Sql(
    f"UPDATE node_resources SET used = used + :amount, updated_at = {{now}} WHERE {_KEY} AND used + :amount <= :total"
)
TAKE_ANYWAY = Sql("""
    INSERT INTO node_resources (node_id, name, part, used, updated_at) VALUES (:node_id, :name, :part, :amount, {now})
    {or_update} used = used + :amount, updated_at = {now}
""")
GIVE_BACK = Sql(f"UPDATE node_resources SET used = {{greatest}}(0, used - :amount), updated_at = {{now}} WHERE {_KEY}")
LOCK_SHARED = Sql(f"SELECT name, used FROM node_resources WHERE node_id = {NO_NODE} AND name = :name {{for_update}}")
SET_HOLDINGS = Sql("UPDATE charges SET holdings = :holdings WHERE id = :id")

Use = Counter[CounterKey]


class LockedStocks:
    """The stocks of some locked nodes. They are read once, however many instances take from them."""

    def __init__(
        self, conn: Connection, needs: Sequence[tuple[int, Need]], held: Iterable[Holding] = (), *, defers: bool = False
    ) -> None:
        """`needs` has the node id of each. `held` is what the instances have so far.

        With `defers`, the guards of several instances share a round trip, and the caller must end with `flush`.
        """
        self._conn = conn
        self._defers = defers
        self._unsent: dict[CounterKey, tuple[int, int]] = {}  # the amount and the total of a guard
        self._opens_reserves = any(need.may_use_reserve for _, need in needs)  # a move is never part of a batch
        wanted = {(node_id, name) for node_id, need in needs for name in (need.name, *need.only_with)}
        choosing_cell = {node_id for node_id, need in needs if need.local}  # that choice looks at the cards too
        cards = gpus.of_nodes(conn, choosing_cell | {node_id for node_id, name in wanted if is_gpu(name)})
        others = supplies.of_nodes(conn, {node_id for node_id, name in wanted if not is_gpu(name)})
        self._stocks = {
            node_id: Stock(others.get(node_id, ()), cards[node_id].inventory() if node_id in cards else NO_GPUS)
            for node_id, _ in wanted
        }
        drawn_on = (one for node_id, own in others.items() for one in own if (node_id, one.name) in wanted)
        used = {supply.shared: supply.used for supply in drawn_on if supply.shared}
        # A single counter has no lock order to keep, and a batch explains no refusal. So its guard is lock enough.
        if not defers or len(used) > 1:
            used = lock_shared(conn, {*used, *(holding.shared for holding in held)})
        self._shared = Counter(used)

    def of_node(self, node_id: int) -> Stock:
        stock = self._stocks.get(node_id, Stock())
        return Stock(with_shared_use(stock.supplies, self._shared), stock.gpus) if self._shared else stock

    def take(self, node_id: int, holder: str, holdings: Sequence[Holding], before: Use, *, guarded: bool) -> bool:
        """Add to the counters what the holdings exceed `before` by. False: a guard refused, and nothing has changed."""
        stock = self.of_node(node_id)
        offered = with_open_reserves(stock.supplies) if self._opens_reserves else stock.supplies
        totals = {counter_of(node_id, supply): supply.total for supply in offered}
        totals |= {CounterKey(node_id, name): total for name, total in stock.gpus.declared_totals().items()}
        added = use_of([(node_id, holdings)]) - before
        # A GPU unit has a guard of its own, and the next admission reads the locked memory from its row.
        can_wait = self._defers and not any(gpus.is_unit(key) or key.name == LOCKED_MEMORY for key in added)
        if can_wait and guarded:
            for key, amount in added.items():
                total = totals.get(key, 0)
                earlier_amount, earlier_total = self._unsent.get(key, (0, total))
                # One guard for the sum, which matches exactly if each instance fits the total of its own node.
                self._unsent[key] = (earlier_amount + amount, min(earlier_total + amount, total))
        else:
            self.flush()
            batch = Batch(self._conn)
            for key, amount in added.items():
                own_statement = TAKE if guarded else TAKE_ANYWAY
                statement = gpus.BIND if gpus.is_unit(key) else own_statement
                statement.into(batch, _values(key, amount, holder), total=totals.get(key, 0))
            taken = [key for key, result in zip(added, batch.send(), strict=True) if result.matched]
            if len(taken) < len(added):
                give_back(self._conn, holder, Counter({key: added[key] for key in taken}))
                return False
        self._stocks[node_id] = stock.taking(holdings, holder)
        self._shared.update({key.name: amount for key, amount in added.items() if key.node_id == NO_NODE})
        return True

    def flush(self) -> None:
        """If another transaction has just filled a shared counter, this raises, and the caller must roll back."""
        batch = Batch(self._conn)
        for key, (amount, total) in self._unsent.items():
            TAKE.into(batch, key._asdict(), amount=amount, total=total)
        self._unsent = {}
        if not all(result.matched for result in batch.send()):
            raise GuardRefused(Stage.NODE)


def lock_shared(conn: Connection, names: Collection[str]) -> dict[str, int]:
    """Lock shared counters, and return their use. The empty name of a node's own supply is skipped."""
    rows = (LOCK_SHARED.first(conn, name=name) for name in sorted(names) if name)
    return {row["name"]: row["used"] for row in rows if row}


def use_by(conn: Connection, held: Iterable[Charge]) -> Use:
    """Return what the charges of one instance use, with their GPUs."""
    return use_of((charge.node_id, (*charge.holdings, *gpus.holdings_of(conn, charge))) for charge in held)


def release(conn: Connection, leaving: Sequence[Charge], staying: Sequence[Charge] = ()) -> None:
    """Give back what some charges of an instance hold, except what its other charge holds of a shared supply too."""
    if leaving:
        kept = use_of((charge.node_id, charge.holdings) for charge in staying)
        give_back(conn, leaving[0].instance_uuid, use_by(conn, leaving) - kept)


def follow_sharing(conn: Connection, node_id: int, changed: Sequence[Supply]) -> None:
    """Move the holdings on a locked node to the counters that these of its supplies have now."""
    counters = {supply.name: supply.shared for supply in changed}

    def followed(charge: Charge) -> tuple[Holding, ...]:
        if charge.node_id != node_id:
            return charge.holdings
        return tuple(holding._replace(shared=counters.get(holding.name, holding.shared)) for holding in charge.holdings)

    outdated = [charge for charge in charges.with_holdings(conn, node_id) if followed(charge) != charge.holdings]
    lock_shared(conn, {holding.shared for charge in outdated for holding in (*charge.holdings, *followed(charge))})
    for charge in outdated:
        uuid = charge.instance_uuid
        held = charges.lock(conn, uuid)
        before = use_of((own.node_id, own.holdings) for own in held)
        after = use_of((own.node_id, followed(own)) for own in held)
        for key, amount in (after - before).items():
            TAKE_ANYWAY.run(conn, _values(key, amount, uuid))
        give_back(conn, uuid, before - after)
        SET_HOLDINGS.run(conn, id=charge.charge_id, holdings=charges.holdings_column(followed(charge)))
        charges.TOUCH_INSTANCE.run(conn, uuid=uuid)


def give_back(conn: Connection, holder: str, use: Use) -> None:
    batch = Batch(conn)
    for key, amount in use.items():
        statement = gpus.UNBIND if gpus.is_unit(key) else GIVE_BACK
        statement.into(batch, _values(key, amount, holder))
    batch.send()


def _values(key: CounterKey, amount: int, holder: str) -> Mapping[str, Any]:
    return {**key._asdict(), "amount": amount, "holder": holder}
