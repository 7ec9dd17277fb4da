"""What nodes contribute to the cluster's totals: their limits if they are `counted`, otherwise their use.

A NULL limit adds one to `unlimited_*`. A shared storage contributes its disk once, in place of its nodes.
"""

from sqlalchemy import Connection

from fleet.ledger.capacity import storages
from fleet.ledger.db.statements import Record, Sql, each
from fleet.model.capacity.resources import CLUSTER_DIMENSIONS, Amounts
from fleet.model.nodes.node import COUNTED_SAMPLE_AGE_SECONDS, NodeState

COLUMNS = [*(f"{group}_{name}" for group in ("total", "unlimited") for name in CLUSTER_DIMENSIONS), "counted_nodes"]
APPLY = Sql(f"UPDATE cluster_capacity SET {each('# = # + :#', COLUMNS)}, updated_at = {{now}} WHERE id = 1")


def counts(state: str, sample_age_us: int, *, is_hypervisor: bool | None) -> bool:
    """Whether a node should be `counted`."""
    is_recent = sample_age_us < COUNTED_SAMPLE_AGE_SECONDS * 1_000_000
    return state in {NodeState.ACTIVE, NodeState.MISSING} and bool(is_hypervisor) and is_recent


class TotalsChange:
    """Collects the changes of one transaction, so that it can write the cluster's row last."""

    def __init__(self) -> None:
        self._deltas = dict.fromkeys(COLUMNS, 0)
        self.storages: set[str] = set()  # to be recounted

    def replace(self, before: Record | None, after: Record | None) -> None:
        """Note that a node's capacity row changed. None means that the row does not exist."""
        for row, sign in ((before, -1), (after, 1)):
            if row is None:
                continue
            if row["storage"]:
                self.storages.add(row["storage"])
            self._deltas["counted_nodes"] += sign * row["counted"]
            for name in CLUSTER_DIMENSIONS:
                amount = row[f"limit_{name}" if row["counted"] else f"used_{name}"]
                if amount is None:
                    self._deltas[f"unlimited_{name}"] += sign
                elif name != "disk_gb" or not row["storage"]:
                    self._deltas[f"total_{name}"] += sign * amount

    def add_use(self, row: Record | None, added: Amounts) -> None:
        if row is not None:
            used = {f"used_{name}": row[f"used_{name}"] + getattr(added, name) for name in CLUSTER_DIMENSIONS}
            self.replace(row, {**row, **used})

    def apply(self, conn: Connection) -> None:
        for storage in sorted(self.storages):
            before, after = storages.recount(conn, storage)["total_disk_gb"]
            self._deltas["total_disk_gb"] += after - before
        if any(self._deltas.values()):
            APPLY.run(conn, self._deltas)


def update(conn: Connection, before: Record | None, after: Record | None) -> None:
    """Apply the change of a single capacity row."""
    change = TotalsChange()
    change.replace(before, after)
    change.apply(conn)
