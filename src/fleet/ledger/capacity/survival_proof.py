"""The second guard of `SURVIVE=node`: the proof that a growth strands no instance must still hold.

The proof is made outside the transaction. The cluster's row numbers the growths, so the guard knows how many the proof
has not seen. A proof by the cheap bound allows some. A growth that needed more than the bound must be seen by all later
proofs. Moves and changes of nodes are not counted: they may use the reserve, before a growth or after it.
"""

from dataclasses import dataclass

from sqlalchemy import Connection

from fleet.ledger.db.statements import Source, Sql
from fleet.ledger.plan import Outdated, Rollback, SurvivalProof

OUTDATED = Outdated("survival proof")

READ = Sql("SELECT growths, last_tight_growth FROM cluster_capacity WHERE id = 1")
GUARD = Sql("""
    UPDATE cluster_capacity SET
        last_tight_growth = CASE WHEN :is_tight = 1 THEN growths + :count ELSE last_tight_growth END,
        growths = growths + :count
    WHERE id = 1 AND growths BETWEEN :seen AND :seen + :unseen_max AND last_tight_growth <= :seen
""")


@dataclass(frozen=True, slots=True)
class Growths:
    growths: int
    last_tight_growth: int


def read(source: Source) -> Growths:
    (found,) = READ.load(Growths, source)
    return found


def check(conn: Connection, proof: SurvivalProof, count: int) -> None:
    """Count the growths of a transaction, or raise `Rollback`."""
    values = {"seen": proof.seen, "unseen_max": proof.unseen_max, "is_tight": proof.is_tight}
    if GUARD.run(conn, values, count=count).rowcount != 1:
        raise Rollback(OUTDATED)
